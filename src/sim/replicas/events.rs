//! The event queue of a simulation, ordered by virtual time.

use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::action::ClientNumber;
use crate::core::raft::NodeId;
use crate::sim::cluster::Worker;
use crate::sim::cluster::links::Link;

/// A scheduled event. It is ignored if it no longer applies when it is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// The message with this ticket is delivered, or dropped if `is_lost`.
    Message { link: Link, ticket: u64, is_lost: bool },
    /// A member's disk completes a sync.
    Sync(NodeId),
    /// A member's background worker completes its next task.
    Work(NodeId, Worker),
    /// An idle client starts an operation, or retries a failed one.
    ClientReady(ClientNumber),
    /// A client's timeout for this operation expires.
    ClientTimeout { client: ClientNumber, operation: u64 },
    /// A crashed member restarts.
    Restart(NodeId),
    /// Cut links are restored.
    Restore(Vec<Link>),
    /// The nemesis injects its next fault.
    Nemesis,
    /// The nemesis isolates or crashes the leader while it has entries to replicate.
    FailLeader,
    /// The operator removes members that lost their disk.
    Repair,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Item {
    time_ms: u64,
    /// Orders the events of one millisecond. It is random, except for messages that must keep their order.
    tie: u64,
    event: Event,
}

impl Ord for Item {
    /// Reverses the order, because `BinaryHeap` pops its largest item first.
    fn cmp(&self, other: &Item) -> Ordering {
        (other.time_ms, other.tie).cmp(&(self.time_ms, self.tie))
    }
}

impl PartialOrd for Item {
    fn partial_cmp(&self, other: &Item) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The scheduled events, earliest first.
#[derive(Clone, Debug, Default)]
pub(super) struct EventQueue {
    items: BinaryHeap<Item>,
}

impl EventQueue {
    pub(super) fn add(&mut self, time_ms: u64, tie: u64, event: Event) {
        self.items.push(Item { time_ms, tie, event });
    }

    pub(super) fn next_ms(&self) -> Option<u64> {
        self.items.peek().map(|item| item.time_ms)
    }

    pub(super) fn pop(&mut self) -> Option<Event> {
        self.items.pop().map(|item| item.event)
    }

    pub(super) fn clear(&mut self) {
        self.items.clear();
    }
}
