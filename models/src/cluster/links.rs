//! The packets in flight between two members, and sets of links.
//!
//! [`crate::direct::environment`] decides which packets may be lost, duplicated or reordered.

use std::hash::{Hash, Hasher};

use crate::configurations::Network;
use crate::inputs::actions::{Kind, kind_of};
use crate::inputs::commands::Packet;
use crate::support::interned::{Interned, Shared};

/// Some of the links of a cluster, each known by its [position](crate::cluster::state::State::link).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LinkSet(pub(crate) u32);

impl LinkSet {
    /// No link.
    pub const NONE: LinkSet = LinkSet(0);

    /// Whether it has none.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub(crate) fn contains(self, link: usize) -> bool {
        self.0 >> link & 1 != 0
    }

    pub(crate) fn set(&mut self, link: usize, is_in: bool) {
        self.0 = self.0 & !(1 << link) | u32::from(is_in) << link;
    }

    /// The positions, in order.
    #[inline]
    pub(crate) fn iter(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let link = (!self.is_empty()).then(|| self.0.trailing_zeros() as usize)?;
            self.0 &= self.0 - 1;
            Some(link)
        })
    }
}

/// What is on one link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Queue {
    /// Oldest first; in the order of their hashes where links keep no order.
    pub packets: Vec<Shared<Packet>>,
    /// The kind of the first.
    pub kind: Option<Kind>,
    /// How many of them are equal to the one before, where links keep no order.
    copies: u32,
    /// What is left without the oldest, where links are in order and what is on them is remembered.
    pub rest: Link,
}

impl Queue {
    /// A queue of these packets, the oldest first; `rest` is it without that.
    pub(crate) fn of(network: Network, packets: Vec<Shared<Packet>>, rest: Link) -> Queue {
        let mut queue = Queue { packets: Vec::with_capacity(packets.len()), kind: None, copies: 0, rest };
        packets.into_iter().for_each(|packet| queue.push(network, packet));
        queue
    }

    /// The positions of packets that differ.
    pub fn positions(&self) -> impl Iterator<Item = (u8, Kind)> + '_ {
        let is_first = |at: usize| self.copies == 0 || at == 0 || self.packets[at - 1] != self.packets[at];
        let distinct = (0..self.packets.len()).filter(move |at| is_first(*at));
        distinct.map(|at| (u8::try_from(at).expect("few packets wait"), kind_of(&self.packets[at])))
    }

    /// How many packets differ, where links keep no order.
    pub(crate) fn distinct(&self) -> u32 {
        u32::try_from(self.packets.len()).expect("few packets wait") - self.copies
    }

    /// One more packet is on the link.
    #[inline]
    pub(crate) fn push(&mut self, network: Network, packet: Shared<Packet>) {
        let mut at = self.packets.len();
        if network == Network::Unordered && at > 0 {
            let hash = packet.content_hash();
            at = self.packets.partition_point(|other| other.content_hash() <= hash);
            self.copies += u32::from(at > 0 && self.packets[at - 1] == packet);
        }
        if at == 0 {
            self.kind = Some(kind_of(&packet));
        }
        self.packets.insert(at, packet);
    }

    /// Takes the packet at a position off the link.
    ///
    /// # Panics
    /// There is none.
    pub(crate) fn take(&mut self, position: u8) -> Shared<Packet> {
        let packet = self.packets.remove(usize::from(position));
        self.copies -= u32::from(self.copies > 0 && self.packets.contains(&packet));
        self.kind = self.packets.first().map(|first| kind_of(first));
        packet
    }
}

/// One direction between two members, and what is on it, if anything is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link(pub Option<Interned<Queue>>);

impl Link {
    /// What is on it, unless it is idle.
    #[must_use]
    pub fn queue(self) -> Option<&'static Queue> {
        self.0.map(Interned::value)
    }

    /// The hash of what is on it; 0 if it is idle.
    #[must_use]
    #[inline]
    pub fn content_hash(self) -> u64 {
        Interned::hash_or_zero(self.0)
    }
}

/// One word, where a derived hash writes two.
impl Hash for Link {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.content_hash());
    }
}
