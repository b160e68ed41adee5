//! Creates a member of a new cluster from an existing store, for `dkv snapshot restore` and `dkv recover`.
//!
//! The member gets a snapshot and an empty log, as if a leader had just sent it that snapshot. All members of the new
//! cluster start after the same entry. The cluster has a new id, so members of the old cluster cannot talk to it.
//!
//! [`create_member`] fills an empty directory, which is marked as an unfinished restore meanwhile.
//!
//! [`replace`] atomically replaces an existing member. It stages the new files under the prefix `recovered-`, and the
//! staged log is the commit point. A crash before that point leaves a few unused files. After it, [`finish`] completes
//! the replacement the next time that the directory is used.
//!
//! ```text
//! member log-5 snapshot-…      recovered-member recovered-snapshot-…
//! member log-5 snapshot-…      recovered-member recovered-snapshot-… recovered-log-1     committed
//! before-recovery/…            recovered-member recovered-snapshot-… recovered           old files archived
//! before-recovery/…            member snapshot-… log-1
//! ```

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use crate::core::apply::replay;
use crate::core::kv::View;
use crate::core::machine::{Meta, Shipped, write_snapshot};
use crate::core::raft::{Bytes, Configuration, Durable, EntryId, HardState, NodeId, Payload, SnapshotMeta};
use crate::core::state_machine::StateMachine;
use crate::core::storage::directory;
use crate::server::node::error::ServerError;
use crate::server::node::runtime::random;
use crate::server::node::storage::applied_hint;
use crate::server::node::storage::contents::{Contents, contents, magic, remove_member_files};
use crate::server::node::storage::corruption::PUT_BACK;
use crate::server::node::storage::disk::Disk;
use crate::server::node::storage::engine::{SharedEngine, start};
use crate::server::node::storage::layout::{self, MEMBER, RESTORING, is_member_file, segment_name};
use crate::server::node::storage::member_file::{self, Identity, Record};
use crate::server::node::storage::snapshots::{CHUNK_BYTES, Put, Snapshots};
use crate::server::node::storage::unfinished::Unfinished;
use crate::server::node::storage::wal::{SEGMENT_MAGIC, Wal, inspect};

/// The subdirectory in which a recovery archives the old files.
pub const BEFORE: &str = "before-recovery";

/// The prefix of staged files.
const STAGED_PREFIX: &str = "recovered-";

/// The name of the new log while the other staged files are renamed.
const COMMITTED_LOG: &str = "recovered";

/// The initial state of one member of a new cluster.
#[derive(Debug)]
pub struct NewMember<'a> {
    /// The ids of the cluster and the member.
    pub identity: Identity,
    /// All voters, including this member.
    pub members: BTreeSet<NodeId>,
    /// The initial store.
    pub state: &'a SharedEngine,
    /// [Random](random_ids) ids for the directory and the log.
    pub drawn: [u64; 2],
    /// The size of the log's segments.
    pub segment_bytes: usize,
}

/// Returns random ids for a [`NewMember`].
///
/// # Errors
/// The operating system provides no random numbers.
pub fn random_ids() -> io::Result<[u64; 2]> {
    Ok([random()?, random()?])
}

/// Creates a member in a directory that is empty, or that an earlier call did not finish.
///
/// # Errors
/// The directory has a member. Or the disk failed or is full, and no member can start from the files that remain.
pub fn create_member<D: Disk>(disk: &D, member: &NewMember<'_>) -> io::Result<()> {
    begin_restore(disk)?;
    write_member(disk, member)?;
    end_restore(disk)
}

/// Durably marks a directory as an unfinished restore. Removes the member's files that an earlier attempt, or a member
/// that was never admitted, has left.
pub(crate) fn begin_restore(disk: &impl Disk) -> io::Result<()> {
    let has_files = disk.names()?.iter().any(|name| name == MEMBER || layout::segment_number(name).is_some());
    let is_repeated = Unfinished::find(disk)? == Some(Unfinished::Restore);
    if has_files && !is_repeated && !is_unused(disk)? {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the directory already has a member"));
    }
    if !is_repeated {
        disk.create(RESTORING)?;
    }
    // An earlier attempt may have been killed before its mark was durable.
    disk.sync_names()?;
    if is_repeated || has_files { remove_member_files(disk) } else { Ok(()) }
}

/// Removes the mark of [`begin_restore`]. This is the commit point, so all other changes must be durable.
pub(crate) fn end_restore(disk: &impl Disk) -> io::Result<()> {
    disk.remove(RESTORING)?;
    disk.sync_names()
}

fn write_member<D: Disk>(disk: &D, member: &NewMember<'_>) -> io::Result<()> {
    let state = member.state.for_new_cluster();
    create_member_with(disk, member, |put| write_snapshot::<Shipped, _>(&state, CHUNK_BYTES, put))
}

/// Writes a member's files, with the snapshot that `content` streams. The member's `state` gives only its position and
/// its level. The caller marks the data directory as [`Unfinished`] meanwhile.
pub(crate) fn create_member_with<D: Disk>(
    disk: &D,
    member: &NewMember<'_>,
    content: impl FnOnce(Put<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let NewMember { identity, members, state, drawn: [directory, log], segment_bytes } = member;
    // The `member` file comes first: with it and without a log no member starts, but without both a new one would.
    member_file::create(disk, &Record::new(*identity, *directory), Meta::of(*state)?.level)?;
    let last = state.position().applied;
    let voters = Configuration::of_voters(members.iter().copied());
    // A log that starts before the first entry names no snapshot, so it needs no file.
    let (size_bytes, checksum) =
        if last == EntryId::ZERO { (0, 0) } else { Snapshots::new(disk).write(last, &voters, content)? };
    let base = Durable {
        hard_state: HardState { term: last.term, voted_for: None },
        snapshot: SnapshotMeta { last, configuration: Arc::new(voters), size_bytes, checksum },
        purged: last,
        entries: VecDeque::new(),
    };
    Wal::create(disk, *log, &base, *segment_bytes).map(drop)
}

/// Atomically replaces the directory's member. The old files move to [`BEFORE`], which must exist and be empty.
///
/// # Errors
/// The disk failed or is full. The directory is unchanged, or its next use completes the replacement.
pub fn replace<D: Disk>(disk: &D, member: &NewMember<'_>) -> io::Result<()> {
    if disk.names()?.iter().any(|name| name == COMMITTED_LOG) {
        let reason = format!(
            "recovery needs the file name {COMMITTED_LOG:?}: move that file out of the data directory"
        );
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
    }
    let staged = Staged(disk);
    // An attempt that was interrupted before its commit point has left files, which must not become the member's.
    staged.clear()?;
    if let Err(error) = write_member(&staged, member) {
        drop(staged.clear());
        return Err(error);
    }
    finish(disk)
}

/// Prepares a directory for use. Completes a [`replace`] that was interrupted after its commit point. Removes the files
/// of a member that was [never admitted](is_unused), so that it starts afresh with its current settings.
///
/// # Errors
/// The disk failed, and the call can be repeated. Or a restore into the directory did not finish.
pub fn finish(disk: &impl Disk) -> io::Result<()> {
    finish_replacement(disk)?;
    Unfinished::refuse(disk)?;
    // An earlier release has started a member here. The mark would count again if that member lost its `member` file,
    // and a repeated restore would then remove its log.
    if disk.names()?.iter().any(|name| name == RESTORING) {
        end_restore(disk)?;
    }
    if is_unused(disk)? {
        remove_member_files(disk)?;
    }
    Ok(())
}

/// The part of [`finish`] that completes a [`replace`]. It reads none of the old member's files.
pub(crate) fn finish_replacement(disk: &impl Disk) -> io::Result<()> {
    let names = disk.names()?;
    if names.contains(&staged_log()) {
        archive_old_files(disk, &names)?;
    }
    if is_recovering(disk)? {
        install_staged_files(disk)?;
    }
    Ok(())
}

/// The name of the staged log, whose creation is the commit point.
fn staged_log() -> String {
    format!("{STAGED_PREFIX}{}", segment_name(1))
}

/// Moves the member's files among `names` to [`BEFORE`].
fn archive_old_files(disk: &impl Disk, names: &[String]) -> io::Result<()> {
    // A mark that the old member has ignored would count again for the new one, which has never started.
    let is_mark = |name: &str| Unfinished::ALL.iter().any(|work| work.mark() == name);
    for name in names.iter().filter(|name| is_member_file(name) || is_mark(name)) {
        disk.rename(name, &format!("{BEFORE}/{name}"))?;
    }
    disk.sync_names()?;
    // This step is repeated as long as the log has its staged name, and would then archive the new files too. So the
    // log loses that name before any of them gets its own.
    disk.rename(&staged_log(), COMMITTED_LOG)?;
    disk.sync_names()
}

/// Gives the staged files their final names.
fn install_staged_files(disk: &impl Disk) -> io::Result<()> {
    for name in Staged(disk).names()? {
        disk.rename(&format!("{STAGED_PREFIX}{name}"), &name)?;
    }
    disk.sync_names()?;
    // A directory with a log counts as recovered, so the log gets its name after all other names are durable.
    disk.rename(COMMITTED_LOG, &segment_name(1))?;
    disk.sync_names()
}

/// Whether a recovery has reached its commit point and is not finished.
pub(crate) fn is_recovering(disk: &impl Disk) -> io::Result<bool> {
    let names = disk.names()?;
    if names.contains(&staged_log()) {
        return Ok(true);
    }
    if !names.iter().any(|name| name == COMMITTED_LOG) {
        return Ok(false);
    }
    // A user's file may have the same name. Ours is a segment, and the only one in the directory.
    if names.iter().any(|name| layout::segment_number(name).is_some()) {
        return Ok(false);
    }
    match magic(disk, COMMITTED_LOG) {
        Ok(magic) => Ok(magic == *SEGMENT_MAGIC),
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => Ok(false),
        // The file may be the member's only log, so the directory must not pass for one without a recovery.
        Err(error) => Err(error),
    }
}

/// The first file that dkv did not write, if the directory holds no member. A new member must not be created there.
///
/// # Errors
/// The directory cannot be read.
pub fn foreign_file(disk: &impl Disk) -> io::Result<Option<String>> {
    Ok(match contents(disk)? {
        Contents::Foreign(name) => Some(name),
        Contents::Empty | Contents::Member | Contents::Unfinished(_) => None,
    })
}

/// Whether the directory has an empty log and its member was never admitted. Such a member has promised nothing.
///
/// # Errors
/// The directory cannot be read.
pub fn is_unused(disk: &impl Disk) -> io::Result<bool> {
    let log = || inspect(disk, |_| ()).ok().map(|(_, durable)| durable);
    Ok(directory::is_unused(Record::read(disk)?.as_ref(), log))
}

/// The staged files of a directory, under their final names.
struct Staged<'a, D>(&'a D);

impl<D: Disk> Staged<'_, D> {
    fn clear(&self) -> io::Result<()> {
        self.names()?.iter().try_for_each(|name| self.remove(name))
    }
}

impl<D: Disk> Disk for Staged<'_, D> {
    type File = D::File;

    fn names(&self) -> io::Result<Vec<String>> {
        let names = self.0.names()?;
        let names = names.iter().filter_map(|name| name.strip_prefix(STAGED_PREFIX));
        Ok(names.filter(|name| is_member_file(name)).map(str::to_owned).collect())
    }

    fn open(&self, name: &str) -> io::Result<D::File> {
        self.0.open(&format!("{STAGED_PREFIX}{name}"))
    }

    fn create(&self, name: &str) -> io::Result<D::File> {
        self.0.create(&format!("{STAGED_PREFIX}{name}"))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(&format!("{STAGED_PREFIX}{from}"), &format!("{STAGED_PREFIX}{to}"))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(&format!("{STAGED_PREFIX}{name}"))
    }

    fn sync_names(&self) -> io::Result<()> {
        self.0.sync_names()
    }
}

/// What one member's directory holds of a lost cluster.
#[derive(Debug)]
pub struct Survivor {
    /// Whose directory it is.
    pub identity: Identity,
    /// The latest configuration in the member's log.
    pub configuration: Configuration,
    /// The last entry that is known to be committed.
    pub committed: EntryId,
    /// The last entry of its log.
    pub last: EntryId,
    /// The last entry that the member had applied, if its log has lost it.
    pub lost: Option<EntryId>,
    /// The store after all entries of the log.
    pub state: SharedEngine,
}

/// Reads a member's directory and applies every entry of its log.
///
/// # Errors
/// The directory holds no member, is corrupt, or cannot be read.
pub fn read_survivor<D: Disk>(disk: &D) -> io::Result<Survivor> {
    Unfinished::refuse(disk)?;
    let Some(Record { identity, .. }) = Record::read(disk)? else {
        let has_log = disk.names()?.iter().any(|name| layout::segment_number(name).is_some());
        let reason = if has_log {
            format!("the file `member` is missing. {PUT_BACK}")
        } else {
            "not a data directory: the file `member` is missing".to_owned()
        };
        return Err(io::Error::new(io::ErrorKind::NotFound, reason));
    };
    let hint = applied_hint::Found::read(disk);
    let (summary, durable) = inspect(disk, |_| ()).map_err(io::Error::other)?;
    let known = hint.in_log(summary.log);
    Survivor::after_log(identity, start::inspect(disk, summary.log, &durable)?, &durable, known)
}

impl Survivor {
    /// Applies every entry of `log` that follows `state`. The entry `known` is committed.
    pub(super) fn after_log(
        identity: Identity,
        state: SharedEngine,
        log: &Durable<Bytes>,
        known: EntryId,
    ) -> io::Result<Survivor> {
        let mut store = StateMachine::<_>::open(state);
        let mut configuration = replay(&mut store, log, known, |_| Ok::<_, ServerError>(()))?.configuration;
        let committed = store.applied();

        // The lost members may have committed and acknowledged any later entry, so the recovery keeps them all.
        for entry in log.entries.iter().filter(|entry| entry.id.index > committed.index) {
            if let Payload::Configuration(later) = &entry.payload {
                configuration.clone_from(later);
            }
            store.apply(entry).map_err(io::Error::other)?;
        }
        Ok(Survivor {
            identity,
            configuration,
            committed,
            last: log.last(),
            lost: if log.covers(known) { None } else { Some(known) },
            state: store.engine().clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::codec::to_bytes;
    use crate::core::kv::{Command, Op};
    use crate::core::raft::{Entry, Index, Term, Write};
    use crate::core::random::Random;
    use crate::server::node::storage::disk::Directory;
    use crate::server::node::storage::disk::simulated::{Fault, SimulatedDisk};

    const SEGMENT_BYTES: usize = 512;

    const OLD: Identity = Identity { cluster: 1, member: NodeId(3) };
    const NEW: Identity = Identity { cluster: 2, member: NodeId(1) };

    /// The disk of one member of three, with a few puts in several segments.
    fn survivor() -> SimulatedDisk {
        let disk = SimulatedDisk::new();
        let start = crate::core::host::admission::Incarnation { directory: 5, generation: 2, token: 9 };
        Record { identity: OLD, start, others: [].into() }.write(&&disk).expect("the disk works");
        let genesis = Durable::genesis(NodeId(1), Configuration::of_voters([1, 2, 3].map(NodeId)));
        let mut wal = Wal::create(&disk, 7, &genesis, SEGMENT_BYTES).expect("the disk works");
        for index in 1..=20 {
            let put = crate::core::kv::Put::new(format!("{index}").as_str(), "value");
            let payload = Payload::Command(Bytes::from(to_bytes(&Command::new(Op::Put(put)))));
            let entries = vec![Entry { id: EntryId::new(Term(1), Index(index)), payload }];
            wal.append(&[Write { entries, ..Write::default() }]).expect("the disk works");
        }
        disk
    }

    fn reopen(disk: &SimulatedDisk) -> (Identity, usize, u64, Index) {
        let Survivor { identity, configuration, state, last, .. } =
            read_survivor(&disk).expect("it is sound");
        (identity, configuration.members().count(), state.position().revision.0, last.index)
    }

    /// Whatever a crash interrupts, the member is the old one with all it had, or the new one.
    #[test]
    fn a_member_is_replaced_as_a_whole_or_not_at_all() {
        let old = (OLD, 3, 21, Index(20));
        let new = (NEW, 1, 21, Index(20));
        let replace = |disk: &SimulatedDisk| {
            let Survivor { state, .. } = read_survivor(&disk).expect("it is sound");
            let members = [NodeId(1)].into();
            let member = NewMember {
                identity: NEW,
                members,
                state: &state,
                drawn: [3, 4],
                segment_bytes: SEGMENT_BYTES,
            };
            super::replace(&disk, &member)
        };
        let mut olds = 0;
        let mut news = 0;
        for crash_at in 1.. {
            let disk = survivor();
            disk.fail_at(disk.operations() + crash_at, Fault::PowerLoss);
            let outcome = replace(&disk);
            if outcome.is_ok() {
                break;
            }
            disk.crash(&mut Random::new(crash_at));
            assert_eq!(contents(&disk).expect("the power is back"), Contents::Member);
            finish(&disk).expect("the power is back");
            let found = reopen(&disk);
            assert!(found == old || found == new, "crash at {crash_at}: {found:?}");
            if found == old {
                olds += 1;
                // It can be tried again.
                replace(&disk).expect("the disk works");
            } else {
                news += 1;
            }
            assert_eq!(reopen(&disk), new);
            let kept = disk.names().expect("it has names");
            let kept = kept.iter().filter(|name| name.starts_with(&format!("{BEFORE}/log-")));
            assert!(kept.count() > 2, "what was there is kept");
        }
        assert!(olds > 10 && news > 10, "{olds} and {news}");
    }

    fn restore(disk: &SimulatedDisk, state: &SharedEngine) -> io::Result<()> {
        let members = [NodeId(1)].into();
        let member = NewMember { identity: NEW, members, state, drawn: [3, 4], segment_bytes: SEGMENT_BYTES };
        create_member(&disk, &member)
    }

    /// The second crash interrupts the removal of what the first one has left.
    #[test]
    fn an_interrupted_restore_is_refused_by_name_and_can_be_repeated() {
        let Survivor { state, .. } = read_survivor(&survivor()).expect("it is sound");
        let restored = (NEW, 1, 21, Index(20));
        let mut refusals = 0;
        for first in 1..40 {
            for second in 1..40 {
                let disk = SimulatedDisk::new();
                disk.create(".keep").and_then(|_| disk.sync_names()).expect("the disk works");
                let mut is_marked = false;
                for crash_at in [first, second] {
                    disk.fail_at(disk.operations() + crash_at, Fault::PowerLoss);
                    let outcome = restore(&disk, &state);
                    disk.crash(&mut Random::new(first * 100 + second));
                    // The first two operations create the mark.
                    is_marked |= crash_at > 2;
                    match finish(&disk) {
                        Err(error) => {
                            assert!(outcome.is_err(), "a finished restore stays so");
                            assert!(error.to_string().starts_with("a restore into"), "{error}");
                            assert!(read_survivor(&disk).is_err());
                            refusals += 1;
                        }
                        Ok(()) if is_marked => {
                            assert_eq!(reopen(&disk), restored, "crashes at {first} and {second}");
                            break;
                        }
                        Ok(()) => assert_eq!(disk.names().expect("it has names"), [".keep"]),
                    }
                }
                if contents(&disk).expect("the disk works") != Contents::Member {
                    restore(&disk, &state).expect("the disk works");
                }
                assert_eq!(reopen(&disk), restored);
                assert!(disk.open(".keep").is_ok());
            }
        }
        assert!(refusals > 100, "{refusals}");
    }

    #[test]
    fn a_start_removes_a_mark_that_no_longer_counts() {
        let disk = survivor();
        disk.create(RESTORING).expect("the disk works");
        finish(&disk).expect("the member has started before");
        assert!(disk.open(RESTORING).is_err());
    }

    #[test]
    fn a_restore_removes_no_member_that_has_started() {
        let disk = survivor();
        let Survivor { state, .. } = read_survivor(&disk).expect("it is sound");
        restore(&disk, &state).expect_err("the directory has a member");
        disk.create(RESTORING).expect("the disk works");
        restore(&disk, &state).expect_err("the member has started");
        finish(&disk).expect("the mark does not count");
        assert_eq!(reopen(&disk), (OLD, 3, 21, Index(20)));
    }

    #[test]
    fn a_recovery_that_cannot_read_its_log_does_not_pass_for_finished() {
        let path = std::env::temp_dir().join(format!("dkv-unreadable-recovery-{}", std::process::id()));
        let directory = Directory::take(&path).expect("the directory is new");
        // No user can open a link to itself.
        std::os::unix::fs::symlink(COMMITTED_LOG, path.join(COMMITTED_LOG)).expect("the disk works");
        let finished = finish(&directory);
        std::fs::remove_dir_all(&path).expect("the directory exists");
        assert!(finished.is_err_and(|error| error.to_string().contains("/recovered")));
    }

    #[test]
    fn a_full_disk_leaves_a_member_as_it_was() {
        let disk = survivor();
        let names = disk.names().expect("it has names");
        disk.fail_at(disk.operations() + 4, Fault::Full);
        let Survivor { state, .. } = read_survivor(&disk).expect("it is sound");
        let member = NewMember {
            identity: NEW,
            members: [NodeId(1)].into(),
            state: &state,
            drawn: [3, 4],
            segment_bytes: SEGMENT_BYTES,
        };
        assert!(super::replace(&disk, &member).is_err());
        assert_eq!(disk.names().expect("it has names"), names);
    }
}
