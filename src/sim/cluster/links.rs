//! The network of a simulated cluster: one FIFO queue for each direction between two members.
//!
//! A message stays queued until it is delivered or dropped. It can also be duplicated or moved to the back. A
//! cut link drops its queued messages and all new ones. Messages are never forged or altered.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::fmt::Debug;
use core::hash::Hash;

use crate::core::raft::NodeId;

/// The behaviour of a network. A checker overrides a rule to inject a bug.
pub trait LinkRules: Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash {
    /// Returns whether a link accepts a message.
    fn carries(is_cut: bool) -> bool {
        !is_cut
    }
}

/// A correct network, which drops a new message only if its link is cut.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FaithfulLinks;

impl LinkRules for FaithfulLinks {}

/// A one-way link: sender and receiver.
pub type Link = (NodeId, NodeId);

/// All links of a cluster, with their queued messages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Links<P> {
    queues: BTreeMap<Link, VecDeque<P>>,
    cut: BTreeSet<Link>,
}

impl<P> Default for Links<P> {
    fn default() -> Links<P> {
        Links { queues: BTreeMap::new(), cut: BTreeSet::new() }
    }
}

impl<P: Clone> Links<P> {
    pub(super) fn send<L: LinkRules>(&mut self, link: Link, packet: P) {
        if L::carries(self.cut.contains(&link)) {
            self.queues.entry(link).or_default().push_back(packet);
        }
    }

    /// Cuts one direction and loses what is on it.
    pub(super) fn cut(&mut self, link: Link) {
        self.cut.insert(link);
        self.queues.remove(&link);
    }

    pub(super) fn restore(&mut self, link: Link) {
        self.cut.remove(&link);
    }

    pub(super) fn restore_all(&mut self) {
        self.cut.clear();
    }

    /// Returns the links that are cut.
    pub fn cuts(&self) -> impl Iterator<Item = Link> + '_ {
        self.cut.iter().copied()
    }

    /// Returns whether `link` is cut.
    #[must_use]
    pub fn is_cut(&self, link: Link) -> bool {
        self.cut.contains(&link)
    }

    /// Returns the non-empty links with their queue lengths, ordered by sender and receiver.
    #[must_use]
    pub fn loaded(&self) -> Vec<(Link, usize)> {
        self.queues
            .iter()
            .filter(|(_, queue)| !queue.is_empty())
            .map(|(link, queue)| (*link, queue.len()))
            .collect()
    }

    /// Returns the messages on a link, oldest first.
    pub fn on(&self, link: Link) -> impl Iterator<Item = &P> {
        self.queues.get(&link).into_iter().flatten()
    }

    /// Returns the number of messages on a link.
    #[must_use]
    pub fn len(&self, link: Link) -> usize {
        self.queues.get(&link).map_or(0, VecDeque::len)
    }

    /// Returns whether no message is in flight.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queues.values().all(VecDeque::is_empty)
    }

    /// Returns the links from one member that have a queue, with its length, which may be zero.
    pub fn from(&self, from: NodeId) -> impl Iterator<Item = (Link, usize)> + '_ {
        let range = (from, NodeId(0))..=(from, NodeId(u64::MAX));
        self.queues.range(range).map(|(link, queue)| (*link, queue.len()))
    }

    /// Takes the message that `position` others would arrive before.
    pub(super) fn take(&mut self, link: Link, position: usize) -> Option<P> {
        self.queues.get_mut(&link)?.remove(position)
    }

    /// Sends a message a second time, after all others. Returns whether there was one.
    pub(super) fn duplicate(&mut self, link: Link, position: usize) -> bool {
        let Some(queue) = self.queues.get_mut(&link) else { return false };
        let copy = queue.get(position).cloned();
        let is_there = copy.is_some();
        queue.extend(copy);
        is_there
    }

    /// Forgets all links of a member that left.
    pub(super) fn forget(&mut self, id: NodeId) {
        self.queues.retain(|(from, to), _| *from != id && *to != id);
        self.cut.retain(|(from, to)| *from != id && *to != id);
    }

    /// Lets every other message on the link overtake the oldest. Returns whether there was one.
    pub(super) fn delay(&mut self, link: Link) -> bool {
        let Some(queue) = self.queues.get_mut(&link) else { return false };
        if !queue.is_empty() {
            queue.rotate_left(1);
        }
        !queue.is_empty()
    }
}
