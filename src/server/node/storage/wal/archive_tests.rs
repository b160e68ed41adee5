//! Tests of the recycling of segments and of the archive.

use std::sync::Arc;

use super::tests::{SEGMENT, genesis, next_write};
use super::*;
use crate::core::raft::{Entry, Index, Payload, Purge, Term};
use crate::core::random::Random;
use crate::server::node::storage::disk::simulated::{Fault, SimulatedDisk};

const WORKS: &str = "the disk works";

/// A log that is driven as a server drives it, with every entry that it has purged.
struct Log {
    disk: SimulatedDisk,
    wal: Wal<SimulatedDisk>,
    archive: Arc<Archive>,
    state: Durable<Bytes>,
    purged: Vec<Entry<Bytes>>,
    /// How many segments were filled with zeros.
    zeroed: usize,
}

impl Log {
    fn new(budget_segments: usize) -> Log {
        let disk = SimulatedDisk::new();
        let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect(WORKS);
        let archive = wal.open_archive().expect(WORKS);
        wal.set_archive_budget((budget_segments * SEGMENT) as u64).expect(WORKS);
        Log { disk, wal, archive, state: genesis(), purged: Vec::new(), zeroed: 0 }
    }

    fn restart(&mut self) {
        let (wal, state) = Wal::open(self.disk.clone(), SEGMENT).expect("the log is intact");
        self.wal = wal;
        self.state = state;
        self.archive = self.wal.open_archive().expect(WORKS);
    }

    fn try_write(&mut self, write: Write<Bytes>) -> Option<()> {
        let to = write.purge.map_or(Index::ZERO, |purge| purge.to.index);
        self.purged.extend(self.state.entries.iter().take_while(|entry| entry.id.index <= to).cloned());
        self.state.apply(write.clone());
        self.wal.append(&[write]).ok()?;
        self.wal.mark_end().ok()?;
        self.zeroed += usize::from(!self.disk.names().ok()?.iter().any(|name| name == SPARE));
        prepare_spare(&self.disk, SEGMENT).ok()
    }

    fn write(&mut self, write: Write<Bytes>) {
        self.try_write(write).expect(WORKS);
    }

    fn purge(&mut self, to: EntryId, keep_suffix: bool) {
        let snapshot = Some(SnapshotMeta { last: to, ..self.state.snapshot.clone() });
        self.write(Write { snapshot, purge: Some(Purge { to, keep_suffix }), ..Write::default() });
    }

    /// Appends entries, of which a segment takes about ten, and purges all of them.
    fn cycle(&mut self, entries: u64) {
        for _ in 0..entries {
            let id = EntryId::new(Term(1), self.state.last().index.next());
            let entry = Entry { id, payload: Payload::Command(Bytes::from(vec![id.index.0 as u8; 140])) };
            self.write(Write { entries: vec![entry], ..Write::default() });
        }
        self.purge(self.state.last(), true);
    }

    fn names(&self, prefix: &str) -> Vec<String> {
        self.disk.names().expect(WORKS).into_iter().filter(|name| name.starts_with(prefix)).collect()
    }

    /// Whether the files lead from this entry to the purge point. Whatever they yield must be the committed entries.
    fn reaches_back_to(&self, mut after: Index) -> bool {
        while let Ok(Some(entries)) = self.archive.entries_after(&self.disk, after) {
            let Some(last) = entries.last() else { return after == self.state.purged.index };
            let expected = self.purged.iter().skip_while(|entry| entry.id.index <= after);
            assert!(entries.iter().eq(expected.take(entries.len())), "wrong entries after {after}");
            after = last.id.index;
        }
        false
    }

    /// The number of purged entries from which a follower can catch up.
    fn reach(&self) -> usize {
        (0..self.state.purged.index.0).filter(|after| self.reaches_back_to(Index(*after))).count()
    }
}

#[test]
fn a_busy_log_zeroes_no_segment() {
    for budget_segments in [0, 6] {
        let mut log = Log::new(budget_segments);
        (0..10).for_each(|_| log.cycle(45));
        let zeroed = log.zeroed;
        let segment = log.wal.segment();
        (0..20).for_each(|_| log.cycle(45));
        assert!(log.wal.segment() > segment + 80);
        assert_eq!(log.zeroed, zeroed);
        assert_eq!(log.names("archive-").len(), budget_segments);
        assert_eq!(log.archive.size_bytes(), (budget_segments * SEGMENT) as u64);
    }
}

#[test]
fn a_log_that_shrinks_or_idles_frees_its_segments() {
    let mut log = Log::new(0);
    log.cycle(300);
    (0..3).for_each(|_| log.cycle(20));
    assert!(log.names("log-").len() <= 6, "{:?}", log.names(""));
    log.cycle(300);
    assert!(log.wal.reclaim().expect(WORKS));
    assert_eq!(log.names(""), [segment_name(log.wal.segment()), SPARE.to_owned()]);
    assert!(!log.wal.reclaim().expect(WORKS));
}

#[test]
fn only_the_final_version_of_an_overwritten_entry_is_read() {
    for seed in 0..20 {
        let mut log = Log::new(1000);
        let mut random = Random::new(seed);
        (0..150).for_each(|_| log.write(next_write(&log.state, &mut random)));
        assert!(log.names("archive-").len() > 5);
        assert_eq!(log.reach(), log.purged.len(), "seed {seed}");
        log.restart();
        assert_eq!(log.reach(), log.purged.len(), "seed {seed}, after a restart");
    }
}

#[test]
fn a_crash_at_any_operation_leaves_a_log_and_no_wrong_entry() {
    let mut reached = 0;
    for crash_at in 1..500 {
        let mut log = Log::new(3);
        let mut random = Random::new(crash_at % 4);
        log.disk.fail_at(log.disk.operations() + crash_at, Fault::PowerLoss);
        while log.try_write(next_write(&log.state, &mut random)).is_some() {}
        log.disk.crash(&mut Random::new(crash_at));
        log.restart();
        reached += log.reach();
    }
    assert!(reached > 0);
}

#[test]
fn entries_before_an_installed_snapshot_are_not_read() {
    let mut log = Log::new(1000);
    (0..3).for_each(|_| log.cycle(45));
    let id = EntryId::new(Term(1), log.state.last().index.next());
    log.write(Write { entries: vec![Entry { id, payload: Payload::Noop }], ..Write::default() });
    // That entry was not committed. The snapshot ends at its index, so the indexes have no gap.
    log.write(Write { hard_state: Some(HardState { term: Term(2), voted_for: None }), ..Write::default() });
    log.purge(EntryId { term: Term(2), ..id }, false);
    assert_eq!(log.reach(), 0);
    log.restart();
    log.wal.set_archive_budget(u64::MAX).expect(WORKS);
    assert_eq!((log.reach(), log.names("archive-").len()), (0, 0));
}

#[test]
fn a_damaged_or_missing_file_yields_no_wrong_entry_and_stops_nothing() {
    let mut log = Log::new(1000);
    let mut random = Random::new(1);
    (0..100).for_each(|_| log.write(next_write(&log.state, &mut random)));
    let name = log.names("archive-")[2].clone();
    let mut noticed = 0;
    for at in 0..SEGMENT {
        log.disk.damage(&name, |bytes| bytes[at] ^= 1);
        noticed += usize::from(!log.reaches_back_to(Index::ZERO));
        log.disk.damage(&name, |bytes| bytes[at] ^= 1);
    }
    assert!(noticed > SEGMENT / 2, "{noticed}");

    let count = log.names("archive-").len();
    log.disk.remove(&name).expect(WORKS);
    assert!((1..log.purged.len()).contains(&log.reach()));
    log.restart();
    assert_eq!(log.names("archive-").len(), count - 3, "the files before the gap are removed");
    log.disk.remove(&log.names("archive-")[0]).expect(WORKS);
    log.wal.set_archive_budget(0).expect("a missing file is no failure");
    assert_eq!((log.reach(), log.names("archive-").len(), log.archive.size_bytes()), (0, 0, 0));
}
