//! What the watchers, the lease clients and the compactor observed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use crate::core::raft::Bytes;
use crate::sim::history::Found;

/// The watcher that watches all keys and is never compacted. Its events are the [`Log`].
pub(super) const REFERENCE: usize = 0;

/// The revision of an empty store. It has no events.
pub(super) const EMPTY: u64 = crate::core::kv::Revision::FIRST.0;

/// A put or a delete, as a watcher received it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) revision: u64,
    pub(super) key: Bytes,
    /// `None` for a delete.
    pub(super) current: Option<Found>,
    pub(super) previous: Option<Found>,
    pub(super) lease: i64,
}

/// A response on a watch stream.
#[derive(Clone, Debug)]
pub(super) enum Message {
    /// The watcher has now had every event up to `revision`. A progress report has no events.
    Events { revision: u64, events: Vec<Event> },
    /// The watch has ended, because history begins at this revision.
    Compacted(u64),
}

/// One watch at one member, from its creation to its end.
#[derive(Clone, Debug)]
pub(super) struct Watch {
    pub(super) watcher: usize,
    pub(super) member: usize,
    pub(super) prefix: &'static str,
    pub(super) prev_kv: bool,
    pub(super) start: u64,
    pub(super) messages: Vec<Message>,
}

/// A lease whose grant was acknowledged. Times count from the start of the run.
#[derive(Clone, Debug, Default)]
pub(super) struct Lease {
    pub(super) ttl: Duration,
    /// When the last acknowledged renewal, or else the grant, was sent.
    pub(super) renewed: Duration,
    /// When a revocation was sent.
    pub(super) revoked: Option<Duration>,
    /// When a client first learned that the lease had ended.
    pub(super) ended: Option<Duration>,
    /// The keys that its client tried to attach.
    pub(super) keys: Vec<Bytes>,
    /// The logical time of the grant, until the history has an operation for the lease's end.
    pub(super) granted: Option<u64>,
}

/// All observations of a run.
#[derive(Clone, Debug, Default)]
pub(in crate::lab::torture) struct Observed {
    pub(super) watches: Vec<Watch>,
    /// The revision up to which each watcher has had its events.
    pub(super) positions: BTreeMap<usize, u64>,
    pub(super) leases: BTreeMap<i64, Lease>,
    /// The revisions of the compactions that were sent and not refused.
    pub(super) compactions: BTreeSet<u64>,
    /// Whether all leases ended, and the reference watcher then reached the store's last revision.
    pub(super) is_complete: bool,
    /// Until when a paused member of etcd may take itself for the leader. Only a takeover sets this, before its switch.
    pub(in crate::lab::torture) source_stale_until: Duration,
}

/// The events of the reference watcher.
pub(super) struct Log<'a> {
    /// The revision at which history begins. It is above [`EMPTY`] if the store changed at feature level 1.
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) revisions: BTreeMap<u64, &'a [Event]>,
}

/// The key with this number among those of a lease.
pub(super) fn leased_key(lease: i64, number: u64) -> Bytes {
    Bytes::from(format!("l{lease}.{number}").into_bytes())
}

/// The lease that a key is meant for.
pub(super) fn lease_of(key: &[u8]) -> Option<i64> {
    std::str::from_utf8(key).ok()?.strip_prefix('l')?.split_once('.')?.0.parse().ok()
}

/// Splits events into those of each revision.
pub(super) fn by_revision(events: &[Event]) -> impl Iterator<Item = &[Event]> {
    events.chunk_by(|one, other| one.revision == other.revision)
}

impl Observed {
    /// Whether a member has accepted a watch or a lease, which needs feature level 2.
    pub(in crate::lab::torture) fn has_history(&self) -> bool {
        !self.watches.is_empty() || !self.leases.is_empty()
    }

    /// Records a renewal that has just been acknowledged, unless it has overlapped a pause in etcd.
    ///
    /// A leader of etcd 3.5 that resumes may revoke a lease by the deadline that it had before the pause, although its
    /// successor has renewed the lease. So etcd guarantees only that earlier deadline.
    pub(super) fn renew_lease(&mut self, id: i64, sent: Duration) {
        if sent >= self.source_stale_until
            && let Some(lease) = self.leases.get_mut(&id)
        {
            lease.renewed = sent;
        }
    }

    /// Records that a client has learned of a lease's end.
    pub(super) fn end_lease(&mut self, id: i64, now: Duration) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.ended.get_or_insert(now);
        }
    }

    pub(super) fn log(&self) -> Log<'_> {
        let mut log = Log { first: EMPTY, last: 0, revisions: BTreeMap::new() };
        let watches = self.watches.iter().filter(|watch| watch.watcher == REFERENCE);
        for (position, message) in watches.flat_map(|watch| &watch.messages).enumerate() {
            match message {
                Message::Compacted(first) if position == 0 => {
                    log.first = *first;
                    log.last = first.saturating_sub(1);
                }
                Message::Compacted(_) => {}
                Message::Events { revision, events } => {
                    log.last = log.last.max(*revision);
                    for events in by_revision(events) {
                        log.revisions.entry(events[0].revision).or_insert(events);
                    }
                }
            }
        }
        log
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Event { revision, key, current, previous, .. } = self;
        match current {
            Some(found) => write!(f, "{revision}: put {key:?}={found}")?,
            None => write!(f, "{revision}: delete {key:?}")?,
        }
        previous.iter().try_for_each(|found| write!(f, ", before {found}"))
    }
}

impl fmt::Display for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Watch { watcher, member, prefix, start, .. } = self;
        write!(f, "watcher {watcher} (prefix {prefix:?}, from revision {start}, at member {})", member + 1)
    }
}
