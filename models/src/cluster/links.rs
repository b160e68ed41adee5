//! The packets in flight between two members, and sets of links.
//!
//! [`crate::direct::environment`] decides which packets may be lost, duplicated or reordered.

use std::hash::{Hash, Hasher};

use crate::configurations::Network;
use crate::inputs::actions::{Kind, kind_of};
use crate::inputs::commands::Packet;
use crate::support::interned::{Interned, Shared};

/// A set of directed links, with one bit for each [link index](crate::cluster::state::State::link).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LinkSet(pub(crate) u32);

impl LinkSet {
    /// The empty set.
    pub const NONE: LinkSet = LinkSet(0);

    /// Whether the set is empty.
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

    /// The link indexes, in ascending order.
    #[inline]
    pub(crate) fn iter(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let link = (!self.is_empty()).then(|| self.0.trailing_zeros() as usize)?;
            self.0 &= self.0 - 1;
            Some(link)
        })
    }
}

/// The packets in flight on one link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Queue {
    /// Oldest first on FIFO links. Unordered links sort them by hash, so that equal multisets are equal states.
    pub packets: Vec<Shared<Packet>>,
    /// The kind of the first packet.
    pub kind: Option<Kind>,
    /// The number of packets that equal their predecessor. Always 0 on FIFO links.
    copies: u32,
    /// This queue without its oldest packet, so that a delivery needs no lookup. Set only for interned FIFO queues.
    pub rest: Link,
}

impl Queue {
    /// Creates a queue from packets, oldest first. `rest` is the same queue without the oldest packet.
    pub(crate) fn of(network: Network, packets: Vec<Shared<Packet>>, rest: Link) -> Queue {
        let mut queue = Queue { packets: Vec::with_capacity(packets.len()), kind: None, copies: 0, rest };
        for packet in packets {
            queue.push(network, packet);
        }
        queue
    }

    /// The position and kind of each distinct packet. Equal packets lead to the same state, so one of them is enough.
    pub fn positions(&self) -> impl Iterator<Item = (u8, Kind)> + '_ {
        let is_first = |at: usize| self.copies == 0 || at == 0 || self.packets[at - 1] != self.packets[at];
        let distinct = (0..self.packets.len()).filter(move |at| is_first(*at));
        distinct.map(|at| (u8::try_from(at).expect("few packets wait"), kind_of(&self.packets[at])))
    }

    /// The number of distinct packets on an unordered link.
    pub(crate) fn distinct(&self) -> u32 {
        u32::try_from(self.packets.len()).expect("few packets wait") - self.copies
    }

    /// Adds a packet.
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

    /// Removes and returns the packet at `position`.
    ///
    /// # Panics
    /// There is no such packet.
    pub(crate) fn take(&mut self, position: u8) -> Shared<Packet> {
        let packet = self.packets.remove(usize::from(position));
        self.copies -= u32::from(self.copies > 0 && self.packets.contains(&packet));
        self.kind = self.packets.first().map(|first| kind_of(first));
        packet
    }
}

/// The interned queue of one directed link, or `None` if the link is idle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link(pub Option<Interned<Queue>>);

impl Link {
    /// The queue, unless the link is idle.
    #[must_use]
    pub fn queue(self) -> Option<&'static Queue> {
        self.0.map(Interned::value)
    }

    /// The hash of the queue, or 0 if the link is idle.
    #[must_use]
    #[inline]
    pub fn content_hash(self) -> u64 {
        Interned::hash_or_zero(self.0)
    }
}

/// Writes one word. A derived implementation would write two.
impl Hash for Link {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.content_hash());
    }
}
