//! A start on every directory with up to two stores, with every engine, and with a crash before any write.

use std::collections::{BTreeMap, BTreeSet};

use dkv::checkpoint::is_checkpoint;
use dkv::policy::store::{self, Engine, Header, Listed, Opened, Refusal, Stores, StoresMut};
use dkv::raft::{Durable, Entry, EntryId, Index, Payload, SnapshotMeta, Term};

use super::choices::{Checked, Choices, Counted, for_all};
use super::fixtures::id;

const SIZE_BYTES: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Memory,
    Redb,
    Fjall,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Condition {
    /// The member has run on it.
    Live,
    Copied,
    OfOtherLog,
    Incomplete,
    Damaged,
    Unavailable,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct File {
    kind: Kind,
    applied: EntryId,
    condition: Condition,
}

impl File {
    fn pick(choices: &mut Choices) -> File {
        use Condition::*;
        let kind = choices.pick("kind", &[Kind::Memory, Kind::Redb, Kind::Fjall]);
        let conditions = [Copied, Damaged, Unavailable, Live, OfOtherLog, Incomplete];
        let condition = choices.pick("condition", &conditions[..if kind == Kind::Memory { 3 } else { 6 }]);
        let ends = [id(3), id(1), id(2), EntryId::new(Term(2), Index(3)), id(5)];
        let applied = choices.pick("end", &ends[..if matches!(condition, Live | Copied) { 5 } else { 1 }]);
        File { kind, applied, condition }
    }

    /// Whether the log, which ends at entry 4, continues it.
    fn is_usable(self, log: &Durable<()>) -> bool {
        matches!(self.condition, Condition::Live | Condition::Copied)
            && (log.snapshot.last..=id(4)).contains(&self.applied)
    }

    /// Whether it may have writes that nothing else in the directory has.
    fn stops_start(self) -> bool {
        self.condition == Condition::Unavailable
            || (self.condition == Condition::Live && self.applied > id(4))
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Failure {
    Crashed,
    Unreadable,
    /// A new store was begun while useless ones took space.
    Full,
}

#[derive(Clone, Debug, PartialEq)]
struct Directory {
    configured: Kind,
    files: BTreeMap<u8, File>,
    snapshots: BTreeSet<Index>,
    is_snapshot_intact: bool,
    writes_left: u8,
}

impl Directory {
    fn write(&mut self) -> Result<(), Failure> {
        self.writes_left = self.writes_left.checked_sub(1).ok_or(Failure::Crashed)?;
        Ok(())
    }

    /// Begins a store, and then completes it.
    fn create(&mut self, applied: EntryId) -> Result<(Option<u8>, File), Failure> {
        self.record_engine()?;
        self.write()?;
        let (name, file) = self.files.iter_mut().next_back().expect("it was begun");
        *file = File { applied, condition: Condition::Copied, ..*file };
        Ok((Some(*name), *file))
    }

    fn has_state(&self, log: &Durable<()>) -> bool {
        let has_file = self.is_snapshot_intact && self.snapshots.contains(&log.snapshot.last.index);
        log.snapshot.last == id(0) || has_file || self.files.values().any(|file| file.is_usable(log))
    }
}

impl Stores for Directory {
    type Name = u8;
    type Store = (Option<u8>, File);
    type Error = Failure;

    fn list(&self) -> Result<Vec<Listed<u8>>, Failure> {
        let listed = self.files.iter().map(|(name, file)| Listed {
            name: *name,
            is_configured: file.kind == self.configured,
            image_end: (file.kind == Kind::Memory).then_some(file.applied),
        });
        Ok(listed.collect())
    }

    fn open(&self, name: &u8) -> Opened<Self::Store, Failure> {
        let file @ File { applied, condition, .. } = self.files[name];
        let was_live = condition == Condition::Live;
        let is_of_this_log = condition != Condition::OfOtherLog;
        match condition {
            Condition::Incomplete => Opened::Incomplete,
            Condition::Damaged => Opened::Damaged(Failure::Unreadable),
            Condition::Unavailable => Opened::Unavailable(Failure::Unreadable),
            _ => Opened::Complete(
                (Some(*name), file),
                Header { applied, was_live, is_of_this_log, size_bytes: SIZE_BYTES },
            ),
        }
    }
}

impl StoresMut for Directory {
    fn name_of(&self, store: &Self::Store) -> Option<u8> {
        store.0
    }

    fn convert(&mut self, _: &u8, store: Self::Store) -> Result<Self::Store, Failure> {
        if self.files.len() > 1 { Err(Failure::Full) } else { self.create(store.1.applied) }
    }

    fn build(&mut self, snapshot: Option<&SnapshotMeta>) -> Result<Self::Store, Failure> {
        snapshot.map_or(Ok(()), |snapshot| self.verify(snapshot))?;
        let applied = snapshot.map_or(id(0), |snapshot| snapshot.last);
        if self.configured == Kind::Memory {
            return Ok((None, File { kind: Kind::Memory, applied, condition: Condition::Copied }));
        }
        let is_full = snapshot.is_some() && self.files.values().any(|file| file.applied > id(0));
        if is_full { Err(Failure::Full) } else { self.create(applied) }
    }

    fn verify(&mut self, snapshot: &SnapshotMeta) -> Result<(), Failure> {
        let is_intact = self.is_snapshot_intact && self.snapshots.contains(&snapshot.last.index);
        if is_intact { Ok(()) } else { Err(Failure::Unreadable) }
    }

    fn record_engine(&mut self) -> Result<(), Failure> {
        self.write()?;
        let name = self.files.keys().next_back().map_or(9, |last| last + 9);
        self.files
            .insert(name, File { kind: self.configured, applied: id(0), condition: Condition::Incomplete });
        Ok(())
    }

    fn remove(&mut self, name: &u8) -> Result<(), Failure> {
        self.write().map(|()| _ = self.files.remove(name))
    }

    fn remove_snapshots_after(&mut self, index: Index) -> Result<(), Failure> {
        self.write().map(|()| self.snapshots.retain(|end| *end <= index))
    }
}

/// Runs a start, and compares it with what the best store of the directory calls for. Returns whether it has crashed.
fn start(directory: &mut Directory, log: &Durable<()>, engine: Engine) -> Result<bool, String> {
    let before = directory.clone();
    let outcome = store::open(directory, log, engine);
    ensure!(!before.has_state(log) || directory.has_state(log), "the state is lost in {directory:?}");

    let uses_store = is_checkpoint(&log.snapshot) || engine == Engine::OnDisk;
    let relevant =
        before.files.iter().filter(|(_, file)| uses_store && (file.is_usable(log) || file.stops_start()));
    let best =
        relevant.max_by_key(|(name, file)| (file.kind == before.configured, **name)).map(|(_, file)| *file);
    let expected = match best {
        Some(file) if file.stops_start() => None,
        Some(file) if file.kind != Kind::Memory && engine == Engine::InMemory(SIZE_BYTES - 1) => None,
        Some(file) => Some(file.applied),
        None => (!is_checkpoint(&log.snapshot) && before.is_snapshot_intact).then_some(log.snapshot.last),
    };
    match (outcome, expected) {
        (Err(Refusal::Failed(Failure::Crashed)), Some(_)) => return Ok(true),
        (Err(_), None) => {
            ensure!(*directory == before, "a start that is refused leaves {directory:?}");
        }
        (Ok((name, file)), Some(applied)) => {
            let is_right = file.applied == applied && file.kind == before.configured && file.is_usable(log);
            ensure!(is_right, "the member starts from {file:?}");
            let has_stray_snapshot = directory.snapshots.last() > Some(&log.snapshot.last.index);
            let lacks_snapshot = log.snapshot.size_bytes > 0 && directory.snapshots.is_empty();
            let is_tidy = directory.files.keys().eq(&name) && !has_stray_snapshot && !lacks_snapshot;
            ensure!(is_tidy, "the start leaves {directory:?}");
        }
        (outcome, _) => return Err(format!("the start ends with {outcome:?}, not at {expected:?}")),
    }
    Ok(false)
}

pub(super) fn starts() -> Counted {
    for_all(|choices| -> Checked {
        let mut log = Durable::empty();
        let first = choices.pick("snapshot", &[0, 2]);
        let has_file = first > 0 && choices.flip("it has a file");
        log.snapshot.last = id(first);
        log.snapshot.size_bytes = has_file.into();
        log.purged = id(first);
        log.entries.extend((first + 1..=4).map(|index| Entry { id: id(index), payload: Payload::Noop }));

        let engines = [Engine::OnDisk, Engine::InMemory(SIZE_BYTES), Engine::InMemory(SIZE_BYTES - 1)];
        let kind_of = |engine| if engine == Engine::OnDisk { Kind::Redb } else { Kind::Memory };
        let engine = choices.pick("engine", &engines);
        let mut directory = Directory {
            configured: kind_of(engine),
            files: (0..choices.pick("stores", &[0, 1, 2])).map(|name| (name, File::pick(choices))).collect(),
            snapshots: has_file.then_some(Index(first)).into_iter().chain([Index(3)]).collect(),
            is_snapshot_intact: !has_file || choices.flip("the file is intact"),
            writes_left: choices.pick("crashes after writes", &[u8::MAX, 0, 1, 2, 3, 4, 5, 6]),
        };
        if start(&mut directory, &log, engine)? {
            let engine = choices.pick("next engine", &engines[..2]);
            directory.configured = kind_of(engine);
            directory.writes_left = u8::MAX;
            start(&mut directory, &log, engine)?;
        }
        Ok(())
    })
}
