//! Tests of the log on a failing disk. After a fault at any operation, the log either holds every acknowledged write in
//! order, or is refused.

use std::collections::VecDeque;

use super::*;
use crate::core::raft::{Configuration, Entry, Index, NodeId, Payload, Purge, Term};
use crate::core::random::Random;
use crate::server::node::storage::disk::simulated::{Fault, SimulatedDisk};

/// Small, so that a short workload fills several.
pub(super) const SEGMENT: usize = 2048;

pub(super) fn genesis() -> Durable<Bytes> {
    Durable::genesis(NodeId(0), Configuration::of_voters([NodeId(0), NodeId(1), NodeId(2)]))
}

/// A random next write of a node: entries that may replace others, a term and a vote, or a snapshot record and a purge.
pub(super) fn next_write(disk: &Durable<Bytes>, random: &mut Random) -> Write<Bytes> {
    let mut write = Write::default();
    let last = disk.last();
    let snapshot = disk.snapshot.last;
    match random.below(10) {
        0 => {
            let term = disk.hard_state.term.next();
            write.hard_state = Some(HardState { term, voted_for: Some(NodeId(random.below(3))) });
        }
        1 if last.index > snapshot.index => {
            let at = Index(random.between(snapshot.index.0 + 1, last.index.0));
            let to = disk.entry(at).expect("the log holds what follows its snapshot").id;
            let configuration = disk.snapshot.configuration.clone();
            write.snapshot = Some(SnapshotMeta { last: to, configuration, size_bytes: 9, checksum: 9 });
            write.purge = Some(Purge { to, keep_suffix: true });
        }
        _ => {
            let first =
                random.between(last.index.0.saturating_sub(2).max(snapshot.index.0) + 1, last.index.0 + 1);
            let last = first + random.below(3);
            let entry = |index| Entry {
                id: EntryId::new(disk.hard_state.term, Index(index)),
                payload: Payload::Command(Bytes::from(vec![7; random.below(200) as usize])),
            };
            write.entries = (first..=last).map(entry).collect();
        }
    }
    write
}

/// The expected content of a log after each batch that it was given.
struct Written {
    states: Vec<Durable<Bytes>>,
    /// How many of the batches were acknowledged.
    acknowledged: usize,
}

/// Writes batches to a log until it fails or has acknowledged `batches` of them.
fn work(wal: &mut Wal<SimulatedDisk>, start: Durable<Bytes>, batches: usize, random: &mut Random) -> Written {
    let mut written = Written { states: vec![start], acknowledged: 0 };
    while written.acknowledged < batches {
        let mut state = written.states.last().expect("there is a first").clone();
        let mut batch = Vec::new();
        for _ in 0..random.between(1, 3) {
            let write = next_write(&state, random);
            state.apply(write.clone());
            batch.push(write);
        }
        written.states.push(state);
        if wal.append(&batch).is_err() {
            break;
        }
        written.acknowledged += 1;
        // Only some batches get an end marker.
        if random.chance(500) && wal.mark_end().is_err() {
            break;
        }
    }
    written
}

fn open(disk: &SimulatedDisk) -> Result<(Wal<SimulatedDisk>, Durable<Bytes>), OpenError> {
    Wal::open(disk.clone(), SEGMENT)
}

/// Crashes after each operation of several workloads. The log then takes more writes, and is opened once more.
#[test]
fn a_crash_at_any_operation_loses_nothing_that_was_acknowledged() {
    let mut points = 0;
    let mut with_one_more = 0;
    for seed in 0.. {
        let mut operations = u64::MAX;
        for crash_at in 1.. {
            if crash_at > operations {
                break;
            }
            let mut random = Random::new(seed);
            let disk = SimulatedDisk::new();
            let mut wal = Wal::create(disk.clone(), seed, &genesis(), SEGMENT).expect("the disk works");
            let made = disk.operations();
            disk.fail_at(made + crash_at, Fault::PowerLoss);
            let written = work(&mut wal, genesis(), 40, &mut random);
            if written.acknowledged == 40 {
                operations = disk.operations() - made;
            }
            disk.crash(&mut Random::new(crash_at));
            points += 1;

            let (mut wal, found) =
                open(&disk).unwrap_or_else(|error| panic!("seed {seed}, {crash_at}: {error}"));
            let known = written.states.iter().skip(written.acknowledged).position(|state| *state == found);
            let extra = known.unwrap_or_else(|| panic!("seed {seed}, {crash_at}: another log"));
            with_one_more += extra;
            let more = work(&mut wal, found, 5, &mut random);
            assert_eq!(more.acknowledged, 5, "seed {seed}, {crash_at}: the log goes on");
            disk.crash(&mut random);
            let (_, found) =
                open(&disk).unwrap_or_else(|error| panic!("seed {seed}, {crash_at}, again: {error}"));
            assert!(
                more.states.last() == Some(&found),
                "seed {seed}, {crash_at}: another log after it went on"
            );
        }
        if points >= 5_000 {
            break;
        }
    }
    assert!(with_one_more > 0, "a crash sometimes keeps the batch that it interrupts");
}

#[test]
fn after_a_failure_nothing_is_taken_any_more() {
    let mut stopped = 0;
    let operations = 120;
    for fail_at in 1..=operations {
        let disk = SimulatedDisk::new();
        let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect("the disk works");
        disk.fail_at(disk.operations() + fail_at, Fault::Broken);
        let written = work(&mut wal, genesis(), 40, &mut Random::new(fail_at));
        if written.acknowledged == 40 {
            continue;
        }
        stopped += 1;
        let again = wal.append(&[Write::default()]);
        assert!(matches!(again, Err(AppendError::Failed(_))), "operation {fail_at}: the log goes on");
        disk.crash(&mut Random::new(fail_at));
        let (_, found) = open(&disk).unwrap_or_else(|error| panic!("operation {fail_at}: {error}"));
        assert!(written.states[written.acknowledged..].contains(&found), "operation {fail_at}: another log");
    }
    assert!(stopped > operations / 2, "most of these operations are the log's");
}

#[test]
fn a_full_disk_refuses_a_batch_and_takes_it_later() {
    let disk = SimulatedDisk::new();
    let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect("the disk works");
    disk.fail_at(disk.operations() + 1, Fault::Full);
    let entry = |index| Entry {
        id: EntryId::new(Term(1), Index(index)),
        payload: Payload::Command(Bytes::from(vec![7; 500])),
    };
    let mut expected = genesis();
    let mut refused = 0;
    for index in 1..=20 {
        let write = Write { entries: vec![entry(index)], ..Write::default() };
        expected.apply(write.clone());
        while let Err(error) = wal.append(std::slice::from_ref(&write)) {
            assert!(matches!(error, AppendError::Full), "{error}");
            refused += 1;
            disk.free();
        }
    }
    assert_eq!(refused, 1);
    assert_eq!(open(&disk).expect("it is intact").1, expected);
}

fn write_of_entry(index: u64) -> Write<Bytes> {
    let id = EntryId::new(Term(1), Index(index));
    let entry = Entry { id, payload: Payload::Command(Bytes::from(vec![7; 500])) };
    Write { entries: vec![entry], ..Write::default() }
}

/// A log of three segments on a disk that has no space for a fourth. The last segment purges all entries.
fn purged_log_on_a_full_disk() -> (SimulatedDisk, Wal<SimulatedDisk>, Durable<Bytes>) {
    let disk = SimulatedDisk::new();
    disk.limit_to(3 * SEGMENT + SEGMENT / 2);
    let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect("the disk works");
    let mut state = genesis();
    while wal.segment() < 3 {
        let write = write_of_entry(state.last().index.0 + 1);
        state.apply(write.clone());
        wal.append(&[write]).expect("the disk works");
    }
    let to = state.last();
    let snapshot = Some(SnapshotMeta { last: to, ..state.snapshot.clone() });
    let write = Write { snapshot, purge: Some(Purge { to, keep_suffix: true }), ..Write::default() };
    state.apply(write.clone());
    wal.append(&[write]).expect("the disk works");
    assert!(prepare_spare(&disk, SEGMENT).is_err_and(|error| is_full(&error)));
    (disk, wal, state)
}

#[test]
fn a_log_that_has_filled_its_disk_frees_its_purged_segments() {
    let (disk, mut wal, mut state) = purged_log_on_a_full_disk();
    assert!(wal.reclaim().expect("the disk works"));
    assert_eq!(open(&disk).expect("it is intact").1, state);
    for _ in 0..8 {
        let write = write_of_entry(state.last().index.0 + 1);
        state.apply(write.clone());
        wal.append(&[write]).expect("the purged segments have made space");
        let spare_bytes = disk.open(SPARE).and_then(|spare| spare.length_bytes()).ok();
        assert!(spare_bytes.is_none_or(|bytes| bytes == SEGMENT as u64), "a spare of {spare_bytes:?} bytes");
    }
    assert_eq!(open(&disk).expect("it is intact").1, state);
}

#[test]
fn a_crash_while_a_full_disk_is_freed_loses_nothing() {
    for operation in 1.. {
        let (disk, mut wal, state) = purged_log_on_a_full_disk();
        disk.fail_at(disk.operations() + operation, Fault::PowerLoss);
        let is_complete = wal.reclaim().is_ok();
        disk.crash(&mut Random::new(operation));
        let (mut wal, found) = open(&disk).unwrap_or_else(|error| panic!("operation {operation}: {error}"));
        assert_eq!(found, state, "operation {operation}");
        if is_complete {
            break;
        }
        wal.reclaim().expect("the disk works");
        prepare_spare(&disk, SEGMENT).unwrap_or_else(|error| panic!("operation {operation}: {error}"));
    }
}

/// After a change of any byte, the log is refused or complete. Only a change in its last batch may drop that batch.
#[test]
fn a_changed_byte_is_noticed() {
    let disk = SimulatedDisk::new();
    let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect("the disk works");
    let written = work(&mut wal, genesis(), 25, &mut Random::new(3));
    let complete = &written.states[25];
    let shorter = &written.states[24];
    let (summary, _) = inspect(&disk, |_| ()).expect("it is intact");
    assert!(summary.segment_count() >= 2, "there is a segment behind another");
    let mut refused = 0;
    let mut short = 0;
    for segment in &summary.segments {
        let name = segment_name(segment.number);
        let is_last = segment.number == summary.segments.back().expect("there are some").number;
        let length = if is_last { summary.end_bytes } else { SEGMENT };
        for at in 0..length {
            disk.damage(&name, |bytes| bytes[at] ^= 0x10);
            match inspect(&disk, |_| ()) {
                Ok((_, found)) if found == *complete => {}
                Ok((_, found)) => {
                    assert!(is_last && found == *shorter, "{name} at {at}: a wrong log");
                    short += 1;
                }
                Err(OpenError::Damaged(damage)) => {
                    assert!(damage.file >= name, "{damage}: {name} at {at}");
                    refused += 1;
                }
                Err(error) => panic!("{name} at {at}: {error}"),
            }
            disk.damage(&name, |bytes| bytes[at] ^= 0x10);
        }
    }
    assert!(refused > SEGMENT / 2 && short > 16, "{refused} refused, {short} short");
    assert_eq!(inspect(&disk, |_| ()).expect("it is as it was").1, *complete);
}

/// The end marker shows that the last batch was durable.
#[test]
fn a_change_in_the_last_batch_is_noticed_once_its_end_is_marked() {
    let disk = SimulatedDisk::new();
    let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect("the disk works");
    let entry = Entry { id: EntryId::new(Term(1), Index(1)), payload: Payload::Noop };
    wal.append(&[Write { entries: vec![entry], ..Write::default() }]).expect("the disk works");
    let first = inspect(&disk, |_| ()).expect("it is intact").0.end_bytes;
    let state = open(&disk).expect("it is intact").1;
    for _ in 0..3 {
        wal.mark_end().expect("the disk works");
        drop(open(&disk).expect("it is intact"));
    }
    let (summary, found) = inspect(&disk, |_| ()).expect("it is intact");
    assert_eq!((summary.end_bytes, summary.next_batch, summary.is_torn, found), (first, 3, false, state));
    let name = summary.last_file();
    for at in segment::HEADER_BYTES..first {
        disk.damage(&name, |bytes| bytes[at] ^= 1);
        let padding = matches!(inspect(&disk, |_| ()), Ok((summary, _)) if summary.next_batch == 3);
        assert!(padding || matches!(open(&disk), Err(OpenError::Damaged(_))), "byte {at}");
        disk.damage(&name, |bytes| bytes[at] ^= 1);
    }
}

#[test]
fn a_segment_that_is_missing_or_foreign_is_noticed() {
    let disk = SimulatedDisk::new();
    assert!(matches!(open(&disk), Err(OpenError::Missing)));
    let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect("the disk works");
    let entry = |index| Entry {
        id: EntryId::new(Term(1), Index(index)),
        payload: Payload::Command(Bytes::from(vec![7; 600])),
    };
    for index in 1..=6 {
        let write = Write { entries: vec![entry(index)], ..Write::default() };
        wal.append(&[write]).expect("the disk works");
    }
    let names = disk.names().expect("it has names");
    assert_eq!(names.len(), 3, "{names:?}");
    let other = SimulatedDisk::new();
    Wal::create(other.clone(), 2, &genesis(), SEGMENT).expect("the disk works");
    assert!(Wal::create(disk.clone(), 2, &genesis(), SEGMENT).is_err(), "there is a log already");

    disk.rename(&names[1], "elsewhere").expect("it is there");
    let missing = open(&disk).expect_err("a segment is missing").to_string();
    assert!(missing.contains("segment 2 is missing"), "{missing}");
    disk.rename("elsewhere", &names[1]).expect("it is there");
    assert!(open(&disk).is_ok());
    disk.rename(&names[0], &names[1]).expect("it is there");
    let foreign = open(&disk).expect_err("a segment has another's name").to_string();
    assert!(foreign.contains("the header belongs to segment 1"), "{foreign}");
}

/// The number of files stays bounded, because purged segments are recycled.
#[test]
fn segments_that_were_purged_are_used_again() {
    let disk = SimulatedDisk::new();
    let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect("the disk works");
    let mut state = genesis();
    let mut most = 0;
    for index in 1..=400 {
        let id = EntryId::new(Term(1), Index(index));
        let mut write = Write {
            entries: vec![Entry { id, payload: Payload::Command(Bytes::from(vec![7; 100])) }],
            ..Write::default()
        };
        if index % 10 == 0 {
            let to = EntryId::new(Term(1), Index(index - 5));
            let configuration = state.snapshot.configuration.clone();
            write.snapshot = Some(SnapshotMeta { last: to, configuration, size_bytes: 9, checksum: 9 });
            write.purge = Some(Purge { to, keep_suffix: true });
        }
        state.apply(write.clone());
        wal.append(&[write]).expect("the disk works");
        most = most.max(disk.names().expect("it has names").len());
    }
    assert!(most <= 4, "{most} files at once");
    assert_eq!(open(&disk).expect("it is intact").1, state);
    let held: VecDeque<_> = (396..=400).map(Index).collect();
    assert_eq!(state.entries.iter().map(|entry| entry.id.index).collect::<VecDeque<_>>(), held);
}

/// The log guarantees nothing on a disk that acknowledges a sync without doing it.
#[test]
fn a_disk_that_lies_loses_what_was_acknowledged() {
    let loses = |seed| {
        let disk = SimulatedDisk::new();
        let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect("the disk works");
        disk.fail_at(disk.operations() + 20, Fault::Lie);
        let written = work(&mut wal, genesis(), 10, &mut Random::new(seed));
        disk.crash(&mut Random::new(seed));
        open(&disk).map_or(true, |(_, found)| !written.states[written.acknowledged..].contains(&found))
    };
    assert!((0..50).any(loses));
}

/// On a copy-on-write file system even a write into a preallocated segment can fail for lack of space.
#[test]
fn a_failed_overwrite_names_its_cause_at_every_later_write() {
    let disk = SimulatedDisk::new();
    let mut wal = Wal::create(&disk, 1, &genesis(), SEGMENT).expect("the disk works");
    wal.fail(explain_overwrite(io::ErrorKind::StorageFull.into()));
    let error = wal.append(&[Write::default()]).expect_err("the log has failed").to_string();
    assert!(error.contains("copy-on-write") && error.contains("Free some space"), "{error}");
}

/// Linux keeps what a failed sync has not stored, and a restart without a reboot reads it.
#[test]
fn a_restart_after_a_failure_builds_only_on_what_is_durable() {
    for fail_at in 1..=120 {
        let mut random = Random::new(fail_at);
        let disk = SimulatedDisk::new();
        let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect("the disk works");
        disk.fail_at(disk.operations() + fail_at, Fault::Broken);
        work(&mut wal, genesis(), 40, &mut random);
        disk.fail_at(0, Fault::Broken);

        let (mut wal, found) = open(&disk).unwrap_or_else(|error| panic!("operation {fail_at}: {error}"));
        let more = work(&mut wal, found, 2, &mut random);
        assert_eq!(more.acknowledged, 2, "operation {fail_at}: the log goes on");
        disk.crash(&mut random);
        let (_, found) = open(&disk).unwrap_or_else(|error| panic!("operation {fail_at}, again: {error}"));
        assert!(more.states.last() == Some(&found), "operation {fail_at}: another log after the power cut");
    }
}

/// A disk whose directory cannot be synced for lack of space, as on a thin volume.
struct FullDirectory(SimulatedDisk);

impl Disk for FullDirectory {
    type File = <SimulatedDisk as Disk>::File;

    fn names(&self) -> io::Result<Vec<String>> {
        self.0.names()
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        self.0.open(name)
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        self.0.create(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        let has_second_segment = self.names()?.contains(&segment_name(2));
        if has_second_segment { Err(io::ErrorKind::StorageFull.into()) } else { self.0.sync_names() }
    }
}

#[test]
fn a_log_does_not_go_on_with_a_segment_whose_successor_has_its_name() {
    let disk = FullDirectory(SimulatedDisk::new());
    let mut wal = Wal::create(&disk, 1, &genesis(), SEGMENT).expect("the disk works");
    let error = (1..).find_map(|index| wal.append(&[write_of_entry(index)]).err());
    assert!(matches!(error, Some(AppendError::Failed(_))), "{error:?}");
}

/// The two batches differ only in their first sector, which is all that the disk has of the first one.
#[test]
fn a_second_torn_batch_does_not_complete_the_first() {
    let write = |first_byte: u8| {
        let mut command = vec![7; 600];
        command[0] = first_byte;
        let payload = Payload::Command(Bytes::from(command));
        Write { entries: vec![Entry { id: EntryId::new(Term(1), Index(1)), payload }], ..Write::default() }
    };
    let mut with_second = genesis();
    with_second.apply(write(2));
    for fail_at in 1..=4 {
        for seed in 0..50 {
            let disk = SimulatedDisk::new();
            let mut wal = Wal::create(disk.clone(), 1, &genesis(), SEGMENT).expect("the disk works");
            let (name, offset) = wal.end();
            wal.append(&[write(1)]).expect("the disk works");
            // The simulated disk counts sectors from the start of a write.
            disk.damage(&name, |bytes| bytes[offset + 512..].fill(0));
            let (mut wal, found) = open(&disk).expect("the batch is only torn");
            assert!(found == genesis());

            disk.fail_at(disk.operations() + fail_at, Fault::PowerLoss);
            drop(wal.append(&[write(2)]));
            disk.crash(&mut Random::new(seed));
            let (_, found) = open(&disk).expect("the batch is only torn");
            assert!(found == genesis() || found == with_second, "operation {fail_at}, seed {seed}");
        }
    }
}
