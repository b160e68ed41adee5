//! What a member's directory shows: by itself, beside other directories, and beside a cluster that runs.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use nix::sys::statvfs::statvfs;
use serde_json::{Value, json};

use super::members::Running;
use super::{Finding, Problem};
use crate::node::damage::{Damage, Kind, REPLACE};
use crate::node::disk::{Directory, Disk};
use crate::node::founding::is_unused;
use crate::node::member::{self, Identity, Record};
use crate::node::roll::{Held, told};
use crate::node::wal::{OpenError, SEGMENT_BYTES};
use crate::raft::{Bytes, Configuration, Durable, Entry, EntryId, NodeId, Payload};
use crate::tools::inspect::{Content, look, read};

/// What a file may be written ahead of this machine's clock, where another one keeps the files.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(5);

/// What a member's directory says of itself.
#[derive(Clone, Debug)]
pub(crate) struct Kept {
    pub(super) place: String,
    record: Record,
    /// The last entry of its log, and the last one that is known to be committed; nothing of a log that is damaged.
    ends: Option<(EntryId, EntryId)>,
    /// Who takes part after that one.
    members: Configuration,
    /// Whether the member itself did once, as far as its log goes back.
    took_part: bool,
    /// How much it holds, and how much others have told it that they do.
    held: Held,
    told: BTreeMap<NodeId, Held>,
}

impl Kept {
    pub(crate) fn json(&self) -> Value {
        let Identity { cluster, member } = self.record.identity;
        let entry = |entry: EntryId| json!({ "index": entry.index.0, "term": entry.term.0 });
        json!({
            "directory": self.place,
            "member": format!("{member:x}"),
            "cluster": format!("{cluster:016x}"),
            "last": self.ends.map(|(last, _)| entry(last)),
            "committed": self.ends.map(|(_, committed)| entry(committed)),
        })
    }
}

impl fmt::Display for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Identity { cluster, member } = self.record.identity;
        write!(f, "{}: member {member:x} of cluster {cluster:016x}", self.place)?;
        self.ends.map_or(Ok(()), |(last, committed)| {
            write!(f, ", whose log ends with {last} and is known to be committed up to {committed}")
        })
    }
}

/// The directory with which a new cluster would lose the least, if others of its cluster are here as well: what a majority had is
/// in the log that ends in the latest term, and of these in the longest (§5.4.1). Of another cluster than the one that runs none is of
/// any use.
pub(super) fn furthest<'a>(all: &'a [Kept], running: Option<&Running>) -> Option<&'a Kept> {
    let cluster = running.map(|running| running.cluster).or_else(|| common_cluster(all))?;
    let own = all.iter().filter(|kept| kept.record.identity.cluster == cluster);
    let ends = own.filter_map(|kept| Some((kept, kept.ends?.0)));
    (ends.clone().count() > 1)
        .then(|| ends.max_by_key(|(_, last)| (last.term, last.index)))?
        .map(|(kept, _)| kept)
}

/// The cluster of most of them.
fn common_cluster(all: &[Kept]) -> Option<u64> {
    let clusters = all.iter().map(|kept| kept.record.identity.cluster);
    // Of as many, the first one.
    clusters.clone().rev().max_by_key(|cluster| clusters.clone().filter(|other| other == cluster).count())
}

/// Adds what is wrong with a directory. Returns what it says of itself.
///
/// # Errors
/// It cannot be read.
pub(super) fn examine(place: &str, findings: &mut Vec<Finding>) -> io::Result<Option<Kept>> {
    let disk = Directory::look_at(Path::new(place))?;
    let record = Record::read(&disk);
    let mut find = |problem, reason: String, remedy: &str| {
        findings.push(Finding::new(place, problem, reason, remedy));
    };
    // It may just be being written.
    if Record::may_be_older(&disk) && Record::may_be_older(&disk) {
        let reason = "one of the two places of the file `member` is not intact, and the other one may say how it was before: a power \
                      failure interrupted the last change, or a byte is not what was written";
        let remedy = "Start the member, which writes it anew. If others remember more than it does, they refuse it, and it has to be \
                      replaced";
        find(Problem::DamagedBytes, reason.to_owned(), remedy);
    }
    let (mut snapshot_bytes, mut found) = (0, None);
    match look(|| read(&disk)) {
        Ok(Content { log, durable, committed, .. }) => {
            snapshot_bytes = durable.snapshot.size_bytes;
            found = Some((durable, committed));
            if matches!(record, Ok(None)) && !is_unused(&disk)? {
                find(Problem::DamagedBytes, member::GONE.to_owned(), REPLACE);
            }
            if log.is_torn {
                let reason = format!(
                    "a crash interrupted batch {} in {}, or it is being written now: nobody was told of it",
                    log.next_batch,
                    log.last_file()
                );
                find(Problem::TornTail, reason, "Nothing. The member passes over it when it starts");
            }
        }
        Err(OpenError::Damaged(Damage { kind, file, offset_bytes, reason, remedy })) => {
            let problem = match kind {
                Kind::Altered => Problem::DamagedBytes,
                Kind::Missing => Problem::MissingSegment,
                Kind::Foreign => Problem::ForeignDirectory,
                Kind::OtherVersion => Problem::VersionMismatch,
            };
            find(problem, format!("{file}, byte {offset_bytes}: {reason}"), remedy);
        }
        Err(OpenError::Disk(error)) => {
            let reason = format!("a file cannot be read: {error}");
            find(Problem::DamagedBytes, reason, "Look at the disk, and at whom its files belong to");
        }
        Err(OpenError::Missing) => {
            if let Ok(Some(_)) = record {
                find(Problem::MissingSegment, "its log is gone".to_owned(), REPLACE);
            } else {
                let reason = "there is nothing of a member of dkv in it".to_owned();
                find(Problem::ForeignDirectory, reason, "Name the directory that --data-dir names");
            }
            return Ok(kept(place, &disk, record, None));
        }
    }
    let available = room(place)?;
    let names = disk.names()?;
    let needed = snapshot_bytes.max(SEGMENT_BYTES as u64);
    if available < needed {
        let reason = format!(
            "{} MiB are free, and the member needs {} MiB for the next part of its log or its next snapshot; without, it will \
             refuse writes",
            available >> 20,
            needed.div_ceil(1 << 20)
        );
        let remedy = "Make room on the disk. The member takes writes again by itself";
        find(Problem::FullDisk, reason, remedy);
    }
    if let Some((name, ahead)) = written_ahead(Path::new(place), &names) {
        let reason = format!("{name} was written {} seconds ahead of this machine's clock", ahead.as_secs());
        let remedy = "Correct the clock, and have it follow a time server. No data is in danger: members order nothing by \
                      clocks; but certificates depend on them";
        find(Problem::ClockStep, reason, remedy);
    }
    Ok(kept(place, &disk, record, found))
}

fn kept(
    place: &str,
    disk: &Directory,
    record: io::Result<Option<Record>>,
    found: Option<(Durable<Bytes>, EntryId)>,
) -> Option<Kept> {
    // What is wrong with the record itself has been said.
    let (record, place, told) = (record.unwrap_or_default()?, place.to_owned(), told(disk));
    let Some((durable, committed)) = found else {
        let (members, held) = (Configuration::default(), Held::default());
        return Some(Kept { place, record, ends: None, members, took_part: false, held, told });
    };
    let member = record.identity.member;
    let is_in = |entry: &Entry<Bytes>| match &entry.payload {
        Payload::Configuration(members) => members.contains(member),
        Payload::Noop | Payload::Command(_) => false,
    };
    let took_part =
        durable.snapshot.configuration.contains(member) || durable.committed_up_to(committed).any(is_in);
    let (ends, members) = (Some((durable.last(), committed)), durable.configuration_after(committed).clone());
    Some(Kept { place, record, ends, members, took_part, held: Held::by(&durable), told })
}

/// How many bytes are free where a directory is.
fn room(place: &str) -> io::Result<u64> {
    let found = statvfs(place)?;
    Ok(found.blocks_available() * found.fragment_size())
}

/// The file that was written furthest ahead of the clock, if one was.
fn written_ahead(path: &Path, names: &[String]) -> Option<(String, Duration)> {
    let ahead = names.iter().filter_map(|name| {
        let written = path.join(name).metadata().and_then(|metadata| metadata.modified()).ok()?;
        Some((name.clone(), written.duration_since(SystemTime::now()).ok()?))
    });
    ahead.filter(|(_, ahead)| *ahead > CLOCKS_APART_MAX).max_by_key(|(_, ahead)| *ahead)
}

impl Kept {
    /// Whether it is the directory of a member that was removed, as it says itself or one of these that knows more: it took part,
    /// and no longer does.
    fn was_removed(&self, all: &[Kept]) -> bool {
        let Identity { cluster, member } = self.record.identity;
        let committed = |kept: &Kept| kept.ends.map(|(_, committed)| committed.index);
        let knows =
            |kept: &&Kept| kept.record.identity.cluster == cluster && committed(kept) >= committed(self);
        self.took_part && all.iter().filter(knows).any(|kept| !kept.members.contains(member))
    }
}

/// Adds what only several of them show: directories with their names, and the cluster of the members that run.
pub(super) fn compare(all: &[Kept], running: Option<&Running>, findings: &mut Vec<Finding>) {
    let expected = running.map(|running| running.cluster).or_else(|| common_cluster(all));
    for kept in all {
        let Kept { place, record, ends, held, .. } = kept;
        let Identity { cluster: own, member } = record.identity;
        if Some(own) != expected {
            let reason = format!(
                "it is that of member {member:x} of cluster {own:016x}, and the others are of {:016x}",
                expected.unwrap_or_default()
            );
            let remedy = "Start the member with its own directory. If the cluster began anew, by a recovery or from a backup, \
                          what was before is of no use: remove it";
            findings.push(Finding::new(place, Problem::ForeignDirectory, reason, remedy));
            continue;
        }
        let is_out = |running: &Running| !running.members.contains(&member.0);
        if running.map_or_else(|| kept.was_removed(all), is_out) {
            let reason = format!("it is that of member {member:x}, which was removed from the cluster");
            let remedy = "Remove it. To have a member here again, add one with `dkv member add`, which begins with nothing";
            findings.push(Finding::new(place, Problem::ForeignDirectory, reason, remedy));
            continue;
        }
        let others = all.iter().filter(|other| other.place != *place && other.record.identity.cluster == own);
        let refusal = others.filter_map(|Kept { place: other, record: others, told, .. }| {
            let is_same = others.identity == record.identity;
            let known = if is_same { others.start } else { *others.others.get(&member)? };
            // What a damaged log held is not known.
            let told = told.get(&member).copied().filter(|_| ends.is_some()).unwrap_or_default();
            Some((other, record.refused_after(known, told, *held)?))
        });
        if let Some((other, reason)) = { refusal }.next() {
            findings.push(Finding::new(
                place,
                Problem::StaleMember,
                format!("{reason}, in {other}"),
                REPLACE,
            ));
        }
    }
}
