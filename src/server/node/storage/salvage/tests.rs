//! Damages a member's files in many places, and compares each salvage with the states that the member has had.

use std::ops::Range;

use super::*;
use crate::core::codec::to_bytes;
use crate::core::kv::{Command, KeyRange, KeyValue, Op, Put, SESSION_TTL_ENTRIES};
use crate::core::machine::{Shipped, write_snapshot};
use crate::core::raft::{Entry, Purge, Term};
use crate::core::random::Random;
use crate::core::state_machine::StateMachine;
use crate::server::node::storage::applied_hint::AppliedHint;
use crate::server::node::storage::bootstrap::{NewMember, finish_replacement, read_survivor, replace};
use crate::server::node::storage::disk::simulated::{Fault, SimulatedDisk};
use crate::server::node::storage::disk::{Disk, DiskFile};
use crate::server::node::storage::layout::{archive_name, segment_name, segment_number, snapshot_name};
use crate::server::node::storage::snapshots::{CHUNK_BYTES, Snapshots};
use crate::server::node::storage::wal::inspect;

const SEGMENT_BYTES: usize = 1024;
const LAST: u64 = 60;
const OLD: Identity = Identity { cluster: 1, member: NodeId(3) };

fn id(index: u64) -> EntryId {
    EntryId::new(Term(1 + index / 25), Index(index))
}

fn entry(index: u64) -> Entry<Bytes> {
    let put = Put::new(format!("{}", index % 7).as_str(), format!("value {index}").as_str());
    Entry { id: id(index), payload: Payload::Command(Bytes::from(to_bytes(&Command::new(Op::Put(put))))) }
}

/// The store after this many entries.
fn reference(count: u64) -> SharedEngine {
    let mut machine: StateMachine<_> = StateMachine::open(SharedEngine::new(SESSION_TTL_ENTRIES));
    for index in 1..=count {
        machine.apply(&entry(index)).expect("the entry is valid");
    }
    machine.engine().clone()
}

fn keys(store: &SharedEngine) -> Vec<KeyValue> {
    store.range(&KeyRange::all()).collect::<Result<_, _>>().expect("the store is in memory")
}

/// A member that has applied [`LAST`] entries, one in each batch. Five entries after each of `snapshots`, it has
/// written that snapshot and purged its log.
fn member(snapshots: &[u64]) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let mut record = Record::new(OLD, 5);
    record.start.generation = 1;
    record.write(&&disk).expect("the disk works");
    let voters = Configuration::of_voters([1, 2, 3].map(NodeId));
    let genesis = Durable::genesis(NodeId(1), voters.clone());
    let mut wal = Wal::create(&disk, 7, &genesis, SEGMENT_BYTES).expect("the disk works");
    for index in 1..=LAST {
        let mut write = Write { entries: vec![entry(index)], ..Write::default() };
        if let Some(&at) = snapshots.iter().find(|at| **at + 5 == index) {
            let (size_bytes, checksum) = Snapshots::new(&disk)
                .write(id(at), &voters, |put| write_snapshot::<Shipped, _>(&reference(at), CHUNK_BYTES, put))
                .expect("the disk works");
            let configuration = Arc::new(voters.clone());
            write.snapshot = Some(SnapshotMeta { last: id(at), configuration, size_bytes, checksum });
            // The log keeps all its segments only while it purges nothing.
            write.purge = Some(Purge { to: EntryId::ZERO, keep_suffix: true });
        }
        wal.append(&[write]).expect("the disk works");
        wal.mark_end().expect("the disk works");
    }
    let (mut hint, _) = AppliedHint::open(&&disk, 7).expect("the disk works");
    hint.set(id(LAST));
    for name in disk.names().expect("it has names") {
        disk.open(&name).and_then(|mut file| file.sync()).expect("the disk works");
    }
    disk
}

/// Salvages, checks that the member has had that state and that any loss is reported, and returns the last index.
fn salvaged(disk: &SimulatedDisk) -> Option<(u64, Findings)> {
    let operations = disk.operations();
    let outcome = salvage(&AnyDisk::new(disk.clone()));
    assert_eq!(disk.operations(), operations, "a salvage only reads");
    let (Survivor { last, state, .. }, findings) = match outcome {
        Ok(found) => found,
        Err(error) => {
            assert!(error.to_string().starts_with("nothing can be salvaged"), "{error}");
            return None;
        }
    };
    let expected = reference(last.index.0);
    assert_eq!((state.position(), keys(&state)), (expected.position(), keys(&expected)));
    let lost = findings.loss.map_or(0, |loss| loss.entries_min);
    assert_eq!(last.index.0 + lost, LAST, "{findings:?}");
    Some((last.index.0, findings))
}

fn last_of(disk: &SimulatedDisk) -> Option<u64> {
    salvaged(disk).map(|(last, _)| last)
}

/// The file and the bytes of the batch of each entry, without its padding.
fn places(disk: &SimulatedDisk) -> Vec<(u64, String, Range<usize>)> {
    let mut places = Vec::new();
    inspect(&disk, |batch| {
        let Some(write) = batch.writes.first() else { return };
        let end = batch.offset_bytes + 16 + to_bytes(&batch.writes.to_vec()).len();
        places.push((write.entries[0].id.index.0, batch.file.to_owned(), batch.offset_bytes..end));
    })
    .expect("the log is intact");
    places
}

fn segments(disk: &SimulatedDisk) -> Vec<String> {
    disk.names().expect("it has names").into_iter().filter(|name| segment_number(name).is_some()).collect()
}

/// The last entry before the first one after `snapshot` that is lost with these bytes.
fn expected(disk: &SimulatedDisk, snapshot: u64, name: &str, lost: Range<usize>) -> Option<u64> {
    let mut hit = places(disk).into_iter().filter(|(index, file, bytes)| {
        *index > snapshot && file == name && bytes.start < lost.end && lost.start < bytes.end
    });
    Some(hit.next().map_or(LAST, |(index, ..)| index - 1)).filter(|last| *last > 0)
}

#[test]
fn an_intact_member_is_salvaged_as_it_is_recovered() {
    let disk = member(&[30]);
    let (survivor, findings) = salvage(&AnyDisk::new(disk.clone())).expect("it is intact");
    let recovered = read_survivor(&disk).expect("it is intact");
    assert!(findings.damages.is_empty() && findings.loss.is_none(), "{findings:?}");
    assert_eq!((survivor.identity, survivor.last), (recovered.identity, recovered.last));
    assert_eq!((survivor.committed, survivor.configuration), (recovered.committed, recovered.configuration));
}

#[test]
fn a_flipped_bit_costs_only_the_entries_from_its_batch_on() {
    for snapshots in [&[][..], &[30]] {
        let disk = member(snapshots);
        assert!(segments(&disk).len() > 3);
        for name in segments(&disk) {
            // Every byte of the header, and several of each batch.
            for at in (0..40).chain((40..SEGMENT_BYTES).step_by(7)) {
                let expected = expected(&disk, snapshots.first().copied().unwrap_or(0), &name, at..at + 1);
                disk.damage(&name, |bytes| bytes[at] ^= 1);
                let found = salvaged(&disk);
                assert_eq!(found.as_ref().map(|(last, _)| *last), expected, "{name}, byte {at}");
                if let Some((_, findings)) = found.filter(|_| inspect(&disk, |_| ()).is_err()) {
                    assert!(findings.damages.iter().any(|damage| damage.file == name), "{at}: {findings:?}");
                }
                disk.damage(&name, |bytes| bytes[at] ^= 1);
            }
        }
    }
}

#[test]
fn a_cut_overwritten_or_missing_segment_costs_only_the_entries_from_there_on() {
    let intact = member(&[30]);
    for name in segments(&intact) {
        for at in (0..SEGMENT_BYTES).step_by(61) {
            let disk = member(&[30]);
            disk.damage(&name, |bytes| bytes.truncate(at));
            assert_eq!(last_of(&disk), expected(&intact, 30, &name, at..SEGMENT_BYTES), "{name} cut at {at}");
            let disk = member(&[30]);
            disk.damage(&name, |bytes| bytes[..at].fill(0xAA));
            assert_eq!(last_of(&disk), expected(&intact, 30, &name, 0..at), "{name} up to {at}");
        }
        let disk = member(&[30]);
        disk.remove(&name).expect("the disk works");
        assert_eq!(last_of(&disk), expected(&intact, 30, &name, 0..SEGMENT_BYTES), "without {name}");
    }
}

#[test]
fn garbage_over_the_end_of_the_log_is_reported_without_a_hint() {
    let disk = member(&[30]);
    disk.remove("committed").expect("the disk works");
    let (_, name, last) = places(&disk).pop().expect("the log has entries");
    disk.damage(&name, |bytes| bytes[last.start..].fill(0xAA));
    let (survivor, findings) = salvage(&AnyDisk::new(disk)).expect("the rest is intact");
    assert_eq!(survivor.last, id(LAST - 1));
    assert!(findings.loss.is_some(), "{findings:?}");
}

#[test]
fn an_older_snapshot_or_the_archive_replaces_a_damaged_snapshot() {
    let disk = member(&[20, 40]);
    disk.rename(&segment_name(1), &archive_name(1, Index(1))).expect("the disk works");
    for snapshot in [40, 20] {
        disk.damage(&snapshot_name(id(snapshot)), |bytes| bytes[70] ^= 1);
        let (last, findings) = salvaged(&disk).expect("the entries are left");
        assert!(last == LAST && findings.loss.is_none(), "{findings:?}");
        assert!(findings.damages.iter().any(|damage| damage.file == snapshot_name(id(snapshot))));
    }
    disk.remove(&archive_name(1, Index(1))).expect("the disk works");
    assert_eq!(last_of(&disk), None);
}

#[test]
fn a_snapshot_without_a_log_is_used_and_reported_as_unverified() {
    let disk = member(&[30]);
    segments(&disk).iter().for_each(|name| disk.remove(name).expect("the disk works"));
    let (last, findings) = salvaged(&disk).expect("the snapshot is left");
    assert_eq!((last, findings.unverified), (30, Some(snapshot_name(id(30)))));
}

#[test]
fn a_log_without_an_intact_header_is_read() {
    for (at, has_hint) in [(0, false), (33, false), (9, true)] {
        let disk = member(&[]);
        segments(&disk).iter().for_each(|name| disk.damage(name, |bytes| bytes[at] ^= 1));
        if !has_hint {
            disk.remove("committed").expect("the disk works");
        }
        assert_eq!(last_of(&disk), Some(LAST), "byte {at}");
    }
}

#[test]
fn a_segment_of_a_later_version_is_refused() {
    let disk = member(&[]);
    disk.damage(&segment_name(2), |bytes| {
        bytes[7] = b'2';
        let checksum = crate::core::codec::crc32c(&bytes[..32]);
        bytes[32..36].copy_from_slice(&checksum.to_le_bytes());
    });
    let error = salvage(&AnyDisk::new(disk)).expect_err("its entries may be intact").to_string();
    assert!(error.contains("unsupported log format version 02"), "{error}");
}

/// The `member` file is corrupt, so the old member cannot even be read in the usual way.
#[test]
fn a_crash_leaves_the_damaged_member_or_the_salvaged_one() {
    let new = Identity { cluster: 2, member: NodeId(1) };
    for crash_at in 1.. {
        let disk = member(&[30]);
        disk.damage(MEMBER, |bytes| bytes.fill(0xAA));
        let (Survivor { identity, state, .. }, _) =
            salvage(&AnyDisk::new(disk.clone())).expect("the log is left");
        assert_eq!(identity, UNKNOWN);
        let members = [new.member].into();
        let member = NewMember { identity: new, members, state: &state, drawn: [3, 4], segment_bytes: 512 };
        disk.fail_at(disk.operations() + crash_at, Fault::PowerLoss);
        let outcome = replace(&disk, &member);
        disk.crash(&mut Random::new(crash_at));
        finish_replacement(&disk).expect("the power is back");
        assert_eq!(last_of(&disk), Some(LAST));
        if outcome.is_ok() {
            assert_eq!(read_survivor(&disk).expect("it is new").identity, new);
            break;
        }
    }
}
