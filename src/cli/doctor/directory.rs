//! Checks a data directory: by itself, against other directories, and against a running cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use nix::sys::statvfs::statvfs;
use serde::Serialize;

use super::members::RunningCluster;
use super::{Finding, Problem};
use crate::cli::inspect::{self, Content, StoreDamage, StoreState, read, retry_until_stable};
use crate::cli::output::json::EntryJson;
use crate::core::host::admission::LogPosition;
use crate::core::raft::{Bytes, Configuration, Durable, Entry, EntryId, NodeId, Payload};
use crate::server::node::EngineKind;
use crate::server::node::disk::{Directory, Disk, ETCD_DIRECTORY, ETCD_REMEDY, is_etcd_directory};
use crate::server::node::etcd::layout::{Comparison, compare as compare_etcd, existing_directory};
use crate::server::node::member::{self, Identity, Record};
use crate::server::node::membership::admission::saved_positions;
use crate::server::node::storage::bootstrap::{is_recovering, is_unused};
use crate::server::node::storage::contents::{Contents, contents};
use crate::server::node::storage::corruption::{
    Corruption, DEVICE_FAILED, Kind, REPLACE, REPLACE_OR_SALVAGE, mentions, system_remedy,
};
use crate::server::node::storage::unfinished::Unfinished;
use crate::server::node::storage::wal::{OpenError, SEGMENT_BYTES, Summary};

/// How far a file's modification time may be in the future. A file server has its own clock.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(5);

/// A summary of one data directory.
#[derive(Clone, Debug)]
pub(crate) struct DataDirectory {
    pub(super) place: String,
    /// The group, in a sharded cluster.
    group: Option<u16>,
    record: Record,
    engine: EngineKind,
    /// `None` if the log or the store is corrupt.
    store: Option<StoreState>,
    /// The last entry, and the last entry known to be committed. `None` if the log is corrupt.
    ends: Option<(EntryId, EntryId)>,
    /// The configuration at the last committed entry.
    members: Configuration,
    /// Whether the snapshot or the committed log ever lists this member.
    was_member: bool,
    /// This member's durable log position.
    position: LogPosition,
    /// The highest log position that each peer has reported to this member.
    peer_positions: BTreeMap<NodeId, LogPosition>,
}

#[derive(Serialize)]
pub(super) struct DirectoryJson<'a> {
    directory: &'a str,
    member: String,
    cluster: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<u16>,
    engine: String,
    store: Option<StoreState>,
    last: Option<EntryJson>,
    committed: Option<EntryJson>,
}

impl DataDirectory {
    /// The cluster's id. The id of a data group has the number of the group mixed in.
    fn cluster(&self) -> u64 {
        self.record.identity.cluster ^ u64::from(self.group.unwrap_or(0))
    }

    pub(super) fn json(&self) -> DirectoryJson<'_> {
        let cluster = self.cluster();
        let member = self.record.identity.member;
        DirectoryJson {
            directory: &self.place,
            member: format!("{member:x}"),
            cluster: format!("{cluster:016x}"),
            group: self.group,
            engine: self.engine.to_string(),
            store: self.store,
            last: self.ends.map(|(last, _)| last.into()),
            committed: self.ends.map(|(_, committed)| committed.into()),
        }
    }
}

impl fmt::Display for DataDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = &self.place;
        let cluster = self.cluster();
        let member = self.record.identity.member;
        match self.group {
            None | Some(0) => write!(f, "{place}: member {member:x} of cluster {cluster:016x}")?,
            Some(group) => write!(f, "{place}: replica {member:x} of group {group}")?,
        }
        if let Some((last, committed)) = self.ends {
            write!(f, ", last entry {last}, committed at least up to {committed}")?;
        }
        // A directory that has lost its store would look like one of a member in memory.
        self.store.map_or(Ok(()), |store| write!(f, ", engine {}{}", self.engine, store.remark()))
    }
}

/// The directory with the most up-to-date log (§5.4.1), if there are several to compare. Directories of other
/// clusters are ignored, and so are those with an unusable store. `dkv recover` refuses those of sharded clusters.
pub(super) fn furthest<'a>(
    all: &'a [DataDirectory],
    running: Option<&RunningCluster>,
) -> Option<&'a DataDirectory> {
    let cluster = running.map(|running| running.cluster).or_else(|| common_cluster(all))?;
    let own = all.iter().filter(|directory| {
        directory.cluster() == cluster && directory.store.is_some() && directory.group.is_none()
    });
    let ends = own.filter_map(|directory| Some((directory, directory.ends?.0)));
    (ends.clone().count() > 1)
        .then(|| ends.max_by_key(|(_, last)| (last.term, last.index)))?
        .map(|(directory, _)| directory)
}

/// The cluster that most directories belong to.
fn common_cluster(all: &[DataDirectory]) -> Option<u64> {
    let clusters = all.iter().map(DataDirectory::cluster);
    // The first one wins a tie.
    clusters.clone().rev().max_by_key(|cluster| clusters.clone().filter(|other| other == cluster).count())
}

/// The finding for a converted data directory of etcd from which its member would not start.
pub(super) fn changed_etcd_files(place: &str) -> Option<Finding> {
    let is_converted = existing_directory(place.into()) != Path::new(place);
    if !is_converted {
        return None;
    }
    match compare_etcd(Path::new(place)) {
        Ok(Comparison::Same | Comparison::Copied) => return None,
        Ok(Comparison::Changed | Comparison::Removed) => {}
        Err(error) => return Some(unreadable_file(place, &error)),
    }
    let reason = "etcd's files were changed or removed after dkv converted them";
    let remedy = "Start the member. It refuses, and prints the commands that choose which data counts";
    Some(Finding::new(place, Problem::ForeignDirectory, reason, remedy))
}

/// Adds the findings for one directory, and returns its summary if it has a member file.
///
/// # Errors
/// It cannot be read.
pub(super) fn examine(place: &str, findings: &mut Vec<Finding>) -> io::Result<Option<DataDirectory>> {
    if is_etcd_directory(Path::new(place)) {
        let reason = format!("not a dkv data directory: {ETCD_DIRECTORY}");
        findings.push(Finding::new(place, Problem::ForeignDirectory, reason, ETCD_REMEDY));
        return Ok(None);
    }
    let disk = Directory::look_at(Path::new(place))?;
    // A corrupt `member` file is reported below.
    if let Ok(Some(work)) = Unfinished::find(&disk) {
        findings.push(Finding::new(place, Problem::UnfinishedRestore, work.reason(), work.remedy()));
        return Ok(None);
    }
    if is_recovering(&disk).unwrap_or_default() {
        let reason = "a recovery of this directory did not finish";
        let remedy = "Keep the data directory, and start the member. It completes the recovery";
        findings.push(Finding::new(place, Problem::UnfinishedRestore, reason, remedy));
        return Ok(None);
    }
    let record = Record::read(&disk);
    findings.extend(damaged_slot(place, &disk));

    let mut snapshot_bytes = 0;
    let mut found = None;
    let mut store = None;
    let content = retry_until_stable(|| read(&disk));
    match content.and_then(|content| Ok((inspect::verify_store(Path::new(place), &content)?, content))) {
        Ok((verdict, Content { log, durable, committed, .. })) => {
            store = match verdict {
                Ok(state) => Some(state),
                Err(damage) => {
                    findings.push(damaged_store(place, &damage));
                    // The member can do without a store whose content is also in the log and the snapshot file.
                    (!damage.is_needed).then_some(StoreState::None)
                }
            };
            snapshot_bytes = durable.snapshot.size_bytes;
            found = Some((durable, committed));
            // Only a directory that was never used may lack the member file.
            if matches!(record, Ok(None)) && !is_unused(&disk)? {
                findings.push(Finding::new(place, Problem::DamagedBytes, member::GONE, REPLACE_OR_SALVAGE));
            }
            findings.extend(torn_tail(place, &log));
        }
        Err(OpenError::Damaged(corruption)) => findings.push(corrupt_file(place, corruption)),
        Err(OpenError::Disk(error)) => findings.push(unreadable_file(place, &error)),
        Err(OpenError::Missing) => {
            findings.push(missing_log(place, matches!(record, Ok(Some(_)))));
            // No member can run here, so the free space and the clock do not matter.
            return Ok(summarize(place, &disk, record, None, None));
        }
    }

    let available_bytes = free_bytes(place)?;
    let names = disk.names()?;
    findings.extend(lack_of_space(place, available_bytes, snapshot_bytes));
    findings.extend(clock_step(place, &names));
    Ok(summarize(place, &disk, record, found, store))
}

/// The finding for a member file with one corrupt slot.
fn damaged_slot(place: &str, disk: &Directory) -> Option<Finding> {
    // Check twice, because the member may be writing the file.
    let is_damaged = Record::may_be_older(disk) && Record::may_be_older(disk);
    let reason = "one of the two slots in the file `member` is corrupt, from a power failure during a \
                      write or from disk corruption; the other slot may be out of date";
    let remedy = "Start the member; it rewrites the file. If its peers reject it as stale, replace the \
                      member";
    is_damaged.then(|| Finding::new(place, Problem::DamagedBytes, reason, remedy))
}

/// The finding for a store that is missing or corrupt.
fn damaged_store(place: &str, damage: &StoreDamage) -> Finding {
    let problem = if damage.is_missing { Problem::MissingSegment } else { Problem::DamagedBytes };
    Finding::new(place, problem, &damage.reason, damage.remedy())
}

/// The finding for a log that ends with an incomplete batch.
fn torn_tail(place: &str, log: &Summary) -> Option<Finding> {
    if !log.is_torn {
        return None;
    }
    let reason = format!(
        "batch {} in {} is incomplete (after a crash, or still being written) and was never \
                     acknowledged",
        log.next_batch,
        log.last_file()
    );
    Some(Finding::new(place, Problem::TornTail, reason, "Nothing. The member ignores the batch at startup"))
}

/// The finding for a file that the member would refuse at startup.
fn corrupt_file(place: &str, corruption: Corruption) -> Finding {
    let Corruption { kind, file, offset_bytes, reason, remedy } = corruption;
    let problem = match kind {
        Kind::Altered => Problem::DamagedBytes,
        Kind::Missing => Problem::MissingSegment,
        Kind::Foreign => Problem::ForeignDirectory,
        Kind::OtherVersion => Problem::VersionMismatch,
    };
    Finding::new(place, problem, format!("{file}, byte {offset_bytes}: {reason}"), remedy)
}

/// The finding for a file that cannot be read.
fn unreadable_file(place: &str, error: &io::Error) -> Finding {
    let reason = error.to_string();
    let Some(remedy) = system_remedy(&reason) else {
        let remedy = "Check the disk, and the owner and permissions of the files";
        return Finding::new(place, Problem::DamagedBytes, reason, remedy);
    };
    let problem = if mentions(&reason, DEVICE_FAILED) { Problem::DamagedBytes } else { Problem::NoAccess };
    // The error's text may contain the remedy, which would then be printed twice.
    Finding::new(place, problem, reason.replace(&format!(". {remedy}"), ""), remedy)
}

/// The finding for a directory without a log. Only a member file shows that it once had one.
fn missing_log(place: &str, has_member_file: bool) -> Finding {
    if has_member_file {
        Finding::new(place, Problem::MissingSegment, "the write-ahead log is missing", REPLACE_OR_SALVAGE)
    } else {
        Finding::new(
            place,
            Problem::ForeignDirectory,
            "not a dkv data directory",
            "Pass the member's --data-dir",
        )
    }
}

/// The finding for a disk that has no space for the next log segment, or for another snapshot of this size.
fn lack_of_space(place: &str, available_bytes: u64, snapshot_bytes: u64) -> Option<Finding> {
    let needed_bytes = snapshot_bytes.max(SEGMENT_BYTES as u64);
    if available_bytes >= needed_bytes {
        return None;
    }
    let reason = format!(
        "{} MiB are free, but the next log segment or snapshot needs {} MiB; the member will reject writes",
        available_bytes >> 20,
        needed_bytes.div_ceil(1 << 20)
    );
    let remedy = "Free space on the disk. The member then accepts writes again without a restart";
    Some(Finding::new(place, Problem::FullDisk, reason, remedy))
}

/// The finding for a file that was modified in the future of this machine's clock.
fn clock_step(place: &str, names: &[String]) -> Option<Finding> {
    let (name, ahead) = written_ahead(Path::new(place), names)?;
    let reason = format!(
        "the modification time of {name} is {} seconds ahead of this machine's clock",
        ahead.as_secs()
    );
    let remedy = "Synchronize the clock with a time server. Data is not at risk, because dkv does not \
                      order writes by time, but certificate checks need a correct clock";
    Some(Finding::new(place, Problem::ClockStep, reason, remedy))
}

/// As [`examine`], for a data group. A replica that has not joined its group yet has an empty directory.
pub(super) fn examine_replica(place: &str, findings: &mut Vec<Finding>) -> io::Result<Option<DataDirectory>> {
    let is_empty = matches!(contents(&Directory::look_at(Path::new(place))?), Ok(Contents::Empty));
    if is_empty { Ok(None) } else { examine(place, findings) }
}

fn summarize(
    place: &str,
    disk: &Directory,
    record: io::Result<Option<Record>>,
    found: Option<(Durable<Bytes>, EntryId)>,
    store: Option<StoreState>,
) -> Option<DataDirectory> {
    let engine = inspect::engine(disk).unwrap_or_default();
    let group = inspect::group_of(Path::new(place));
    // An unreadable member file is already reported.
    let record = record.unwrap_or_default()?;
    let place = place.to_owned();
    let peer_positions = saved_positions(disk);
    let Some((durable, committed)) = found else {
        let members = Configuration::default();
        let position = LogPosition::default();
        return Some(DataDirectory {
            place,
            group,
            record,
            engine,
            store,
            ends: None,
            members,
            was_member: false,
            position,
            peer_positions,
        });
    };
    let member = record.identity.member;
    let is_in = |entry: &Entry<Bytes>| match &entry.payload {
        Payload::Configuration(members) => members.contains(member),
        Payload::Noop | Payload::Command(_) => false,
    };
    let was_member =
        durable.snapshot.configuration.contains(member) || durable.committed_up_to(committed).any(is_in);
    let ends = Some((durable.last(), committed));
    let members = durable.configuration_after(committed).clone();
    Some(DataDirectory {
        place,
        group,
        record,
        engine,
        store,
        ends,
        members,
        was_member,
        position: LogPosition::by(&durable),
        peer_positions,
    })
}

/// The free space of a directory's file system.
fn free_bytes(place: &str) -> io::Result<u64> {
    let found = statvfs(place)?;
    #[allow(clippy::useless_conversion, reason = "the block count has 32 bits on macOS")]
    let blocks = u64::from(found.blocks_available());
    Ok(blocks * found.fragment_size())
}

/// The file that was written furthest ahead of the clock, if one was.
fn written_ahead(path: &Path, names: &[String]) -> Option<(String, Duration)> {
    let ahead = names.iter().filter_map(|name| {
        let written = path.join(name).metadata().and_then(|metadata| metadata.modified()).ok()?;
        Some((name.clone(), written.duration_since(SystemTime::now()).ok()?))
    });
    ahead.filter(|(_, ahead)| *ahead > CLOCKS_APART_MAX).max_by_key(|(_, ahead)| *ahead)
}

impl DataDirectory {
    /// Whether the member was removed, according to its own log or to a directory that has committed more.
    fn was_removed(&self, all: &[DataDirectory]) -> bool {
        let Identity { cluster, member } = self.record.identity;
        let committed = |directory: &DataDirectory| directory.ends.map(|(_, committed)| committed.index);
        let knows = |directory: &&DataDirectory| {
            directory.record.identity.cluster == cluster && committed(directory) >= committed(self)
        };
        self.was_member && all.iter().filter(knows).any(|directory| !directory.members.contains(member))
    }
}

/// Adds the findings from comparing the directories with each other and with the running cluster.
pub(super) fn compare(all: &[DataDirectory], running: Option<&RunningCluster>, findings: &mut Vec<Finding>) {
    let expected = running.map(|running| running.cluster).or_else(|| common_cluster(all));
    for directory in all {
        let DataDirectory { place, record, ends, position, .. } = directory;
        let own = directory.cluster();
        let member = record.identity.member;
        if Some(own) != expected {
            let reason = format!(
                "the directory belongs to member {member:x} of cluster {own:016x}, but the other members \
                 are in cluster {:016x}",
                expected.unwrap_or_default()
            );
            let remedy = "Start the member with its own data directory. If this one predates a recovery or \
                          a restore from backup, it is obsolete: delete it";
            findings.push(Finding::new(place, Problem::ForeignDirectory, reason, remedy));
            continue;
        }
        let is_out = |running: &RunningCluster| !running.members.contains(&member.0);
        // A member deletes the directory of a replica that has moved away.
        let is_replica = directory.group.is_some_and(|group| group > 0);
        if !is_replica && running.map_or_else(|| directory.was_removed(all), is_out) {
            let reason =
                format!("the directory belongs to member {member:x}, which was removed from the cluster");
            let remedy = "Delete the directory. To run a member here again, start it with --replace";
            findings.push(Finding::new(place, Problem::ForeignDirectory, reason, remedy));
            continue;
        }
        let others = all.iter().filter(|other| {
            other.place != *place && other.record.identity.cluster == record.identity.cluster
        });
        let refusal =
            others.filter_map(|DataDirectory { place: other, record: others, peer_positions, .. }| {
                let is_same = others.identity == record.identity;
                let known = if is_same { others.start } else { *others.others.get(&member)? };
                // The position of a corrupt log is unknown.
                let reported =
                    peer_positions.get(&member).copied().filter(|_| ends.is_some()).unwrap_or_default();
                Some((other, record.refusal(known, reported, *position)?))
            });
        if let Some((other, reason)) = { refusal }.next() {
            findings.push(Finding::new(
                place,
                Problem::StaleMember,
                format!("{reason} (according to {other})"),
                REPLACE,
            ));
        }
    }
}
