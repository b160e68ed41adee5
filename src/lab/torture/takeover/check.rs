//! What a takeover adds to the checks of a history. Members from `nodes` on are etcd's.

use std::fmt;

use serde::Serialize;

use crate::lab::torture::checker::Finding;
use crate::lab::torture::history::{Entry, LEASE_END, PROBE};
use crate::sim::history::Call;

/// The answered operations of the clients.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Work {
    writes: u64,
    /// Only the reads that are checked as linearizable.
    reads: u64,
}

/// What happened in a takeover.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct TakeoverActivity {
    /// The attempts to finish.
    pub(super) attempts: u64,
    /// The attempts whose fence was seen, and after which etcd took writes again.
    pub(super) cancelled: u64,
    /// A logical time after the switch, if there was one.
    pub(super) switched_by: Option<u64>,
    etcd: Work,
    dkv_following: Work,
    dkv_switched: Work,
}

/// Whether a member of etcd acknowledged this write to a client.
fn is_direct_write(entry: &Entry, nodes: usize) -> bool {
    let is_write = matches!(entry.operation.call, Call::Write { .. });
    is_write && entry.member >= nodes && entry.client != LEASE_END && entry.operation.returned.is_some()
}

/// The latest logical time that is known to precede the switch, because etcd took a write after it.
fn before_switch(entries: &[Entry], nodes: usize) -> u64 {
    let writes = entries.iter().filter(|entry| is_direct_write(entry, nodes));
    writes.map(|entry| entry.operation.invoked).max().unwrap_or_default()
}

/// Marks the reads of etcd that may have begun after the switch as serializable, because a fenced etcd answers from its
/// last state. Also allows a restarted member of etcd to go back, which only dkv rules out.
pub(super) fn allow_stale_reads(entries: &mut [Entry], nodes: usize) {
    let before_switch = before_switch(entries, nodes);
    for entry in entries.iter_mut().filter(|entry| entry.member >= nodes) {
        let is_late_read =
            matches!(entry.operation.call, Call::Read(_)) && entry.operation.invoked > before_switch;
        if is_late_read || entry.serializable.is_some() {
            entry.serializable = Some(None);
        }
    }
}

impl TakeoverActivity {
    fn is_after_switch(&self, entry: &Entry) -> bool {
        self.switched_by.is_some_and(|time| entry.operation.invoked > time)
    }

    /// Counts the work of each store. An operation of dkv that is close to the switch counts for neither phase.
    pub(super) fn count(&mut self, entries: &[Entry], nodes: usize) {
        let before_switch = before_switch(entries, nodes);
        for entry in entries.iter().filter(|entry| entry.client < PROBE && entry.serializable.is_none()) {
            let work = match entry.operation.returned {
                Some(_) if entry.member >= nodes => &mut self.etcd,
                Some((returned, _)) if returned < before_switch => &mut self.dkv_following,
                Some(_) if self.is_after_switch(entry) => &mut self.dkv_switched,
                _ => continue,
            };
            match entry.operation.call {
                Call::Read(_) => work.reads += 1,
                Call::Write { .. } => work.writes += 1,
            }
        }
    }

    /// Finds a write that etcd took after the switch.
    pub(super) fn check_fence(&self, entries: &[Entry], nodes: usize) -> Option<Finding> {
        let at =
            entries.iter().position(|entry| is_direct_write(entry, nodes) && self.is_after_switch(entry))?;
        let finding = Finding::new("etcd took a write after the switch", entries[at].operation.to_string());
        Some(Finding { entries: vec![at], ..finding })
    }

    /// A run shows nothing unless etcd has served, and dkv has both before and after the switch.
    pub(super) fn check_enough(&self) -> Option<Finding> {
        let all = [self.etcd, self.dkv_following, self.dkv_switched];
        let is_idle = all.iter().any(|work| work.writes == 0 || work.reads == 0);
        is_idle.then(|| Finding::new("a store did no work in a phase of the takeover", self.to_string()))
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} writes and {} reads", self.writes, self.reads)
    }
}

impl fmt::Display for TakeoverActivity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TakeoverActivity { attempts, cancelled, switched_by, etcd, dkv_following, dkv_switched } = self;
        let result = if switched_by.is_some() { "switched" } else { "not switched" };
        write!(
            f,
            "{result} after {attempts} attempts, {cancelled} cancelled behind the fence; etcd answered {etcd}; \
             dkv answered {dkv_following} before the switch, {dkv_switched} after it"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::torture::checker;
    use crate::lab::torture::checker::tests::entry;

    const NODES: usize = 1;
    const DKV: usize = 0;
    const ETCD: usize = 1;

    fn write(time: u64, member: usize, revision: u64) -> Entry {
        entry(time, time + 1, member, None, revision)
    }

    fn read(time: u64, member: usize, revision: u64) -> Entry {
        Entry { serializable: None, ..entry(time, time + 1, member, Some(None), revision) }
    }

    /// Whether the checker accepts these operations after a write to each store.
    fn is_accepted(later: &[Entry]) -> bool {
        let mut entries = [&[write(1, ETCD, 2), write(3, DKV, 3)], later].concat();
        allow_stale_reads(&mut entries, NODES);
        checker::check(&entries).0.is_empty()
    }

    #[test]
    fn only_a_fenced_etcd_may_be_stale() {
        assert!(is_accepted(&[read(5, ETCD, 2)]));
        assert!(!is_accepted(&[read(5, DKV, 2)]));
        assert!(!is_accepted(&[read(5, ETCD, 2), write(7, ETCD, 4)]));
        assert!(!is_accepted(&[read(5, ETCD, 4)]));
    }

    #[test]
    fn etcd_may_take_no_write_after_the_switch() {
        let activity = TakeoverActivity { switched_by: Some(3), ..TakeoverActivity::default() };
        assert!(activity.check_fence(&[write(1, ETCD, 2), write(4, DKV, 3)], NODES).is_none());
        assert!(activity.check_fence(&[write(1, ETCD, 2), write(4, ETCD, 3)], NODES).is_some());
    }

    #[test]
    fn every_phase_needs_reads_and_writes() {
        let is_enough = |entries: &[Entry]| {
            let mut activity = TakeoverActivity { switched_by: Some(9), ..TakeoverActivity::default() };
            activity.count(entries, NODES);
            activity.check_enough().is_none()
        };
        let all = [
            write(1, DKV, 2),
            read(3, DKV, 2),
            read(5, ETCD, 2),
            write(7, ETCD, 3),
            write(10, DKV, 4),
            read(12, DKV, 4),
        ];
        assert!(is_enough(&all));
        for missing in 0..all.len() {
            assert!(!is_enough(&[&all[..missing], &all[missing + 1..]].concat()), "{missing}");
        }
    }
}
