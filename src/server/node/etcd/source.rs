//! Decides whether a member can start from a data directory of etcd.
//!
//! dkv takes its state from etcd's database, and cannot compare logs with etcd's other members. That is safe in two cases:
//!
//! * The log only adds the first members, as after `etcdutl snapshot restore`. No member has written anything with the
//!   help of this one, so those that are in this state can continue together.
//! * The member is alone, and its database has every write of its log.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;

use super::bolt::{Database, corrupt};
use super::wal::Log;
use crate::core::raft::{EntryId, Index, NodeId, Term};
use crate::server::node::member::Identity;

/// The highest term and index that are accepted. They leave the new cluster enough of both.
const POSITION_MAX: u64 = 1 << 62;

/// A member, as etcd describes it in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Deserialize)]
pub(crate) struct Member {
    id: u64,
    /// Is empty until the member has started.
    #[serde(default)]
    pub(crate) name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
}

impl Member {
    fn parse(json: &[u8]) -> io::Result<Member> {
        serde_json::from_slice(json).map_err(|error| corrupt(format_args!("a member is malformed: {error}")))
    }

    pub(crate) fn peer_urls(&self) -> &[String] {
        self.peer_urls.as_deref().unwrap_or_default()
    }
}

/// What a data directory of etcd holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Source {
    log: Option<Log>,
    /// The last entry that the database has applied, which etcd calls the consistent index.
    applied_index: u64,
    /// Whether the database has a key, a lease, a user or a member.
    has_data: bool,
    /// All members that the database or the log lists.
    pub(crate) members: BTreeMap<NodeId, Member>,
}

/// The cluster that a member continues.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Cluster {
    pub(crate) identity: Identity,
    /// The voters, including this member.
    pub(crate) members: BTreeMap<NodeId, Member>,
    /// The end of etcd's log.
    pub(crate) last: EntryId,
}

/// Why a member cannot start from a directory.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("its write-ahead log is missing. If etcd had a --wal-dir, pass the same one")]
    NoLog,
    #[error("its database and its write-ahead log do not belong together")]
    Mismatch,
    #[error("its member is not in its own list of members, so it was removed or has not caught up")]
    NotListed,
    #[error("it is one of {0} members, and the others may have later writes")]
    SeveralMembers(usize),
    #[error(
        "its database ends at entry {applied}, but its log has writes up to entry {written}. Start etcd on it, \
         put any key, stop etcd with SIGTERM, and start dkv again"
    )]
    UnappliedWrites { applied: u64, written: u64 },
}

impl Source {
    /// Reads the database, if there is one, and the log in `wal_directory`.
    pub(crate) fn read(database: Option<&File>, wal_directory: &Path) -> io::Result<Source> {
        let mut source = Source { log: Log::read(wal_directory)?, ..Source::default() };
        // The restore of etcd 3.4 lists the members only in the log.
        for (id, json) in source.log.iter().flat_map(|log| &log.added) {
            source.members.insert(*id, Member::parse(json)?);
        }
        let Some(file) = database else { return Ok(source) };
        let database = Database::open(file)?;
        for bucket in ["key", "lease", "authUsers", "members"] {
            source.has_data |= !database.is_empty(bucket)?;
        }
        database.for_each_if_any("members", &mut |_, json| {
            let member = Member::parse(json)?;
            source.members.insert(NodeId(member.id), member);
            Ok(())
        })?;
        database.for_each_if_any("meta", &mut |key, value| {
            if key == b"consistent_index" {
                source.applied_index = u64::from_be_bytes(value.try_into().map_err(corrupt)?);
            }
            Ok(())
        })?;
        Ok(source)
    }

    /// The member that the directory belongs to, if it is known.
    pub(crate) fn own(&self) -> Option<&Member> {
        self.members.get(&NodeId(self.log.as_ref()?.member))
    }

    /// The cluster to continue, or `None` if etcd has never been a member here. `is_forced` says that the operator gives
    /// up the other members with `--force-new-cluster`.
    pub(crate) fn decide(&self, is_forced: bool) -> Result<Option<Cluster>, Refusal> {
        let Some(log) = &self.log else {
            // etcd creates its database before it joins, and leaves it behind if that fails.
            return if self.has_data { Err(Refusal::NoLog) } else { Ok(None) };
        };
        let own = NodeId(log.member);
        let has_run = log.last_index > log.initial_entries;
        let mut members = self.members.clone();
        if !has_run {
            // Some releases of etcd leave the members of the old cluster in a restored database.
            members.retain(|id, _| log.added.contains_key(id));
        }
        if is_forced {
            members.retain(|id, _| *id == own);
        }

        if !members.contains_key(&own) {
            return Err(Refusal::NotListed);
        }
        // A learner counts too. It could not follow, because its own directory is refused.
        if has_run && members.len() > 1 {
            return Err(Refusal::SeveralMembers(members.len()));
        }
        let positions = 1..=POSITION_MAX;
        if !positions.contains(&log.last_index) || !positions.contains(&log.last_term) {
            return Err(Refusal::Mismatch);
        }
        // etcd applies only entries that its log has, so a database beyond the log has another history.
        if self.applied_index > log.last_index {
            return Err(Refusal::Mismatch);
        }
        // etcd acknowledges a write when its log has it, and commits its database later.
        if self.applied_index.max(log.initial_entries) < log.last_write {
            return Err(Refusal::UnappliedWrites { applied: self.applied_index, written: log.last_write });
        }
        Ok(Some(Cluster {
            identity: Identity { cluster: log.cluster, member: own },
            members,
            last: EntryId::new(Term(log.last_term), Index(log.last_index)),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The directory of member 1, after a restore and so many writes.
    fn source(members: u64, writes: u64) -> Source {
        let ids = (1..=members).map(NodeId);
        let last_index = members + writes;
        let log = Log {
            cluster: 9,
            member: 1,
            last_index,
            last_term: 1,
            last_write: last_index,
            initial_entries: members,
            added: ids.clone().map(|id| (id, Vec::new())).collect(),
        };
        let members = ids.map(|id| (id, Member::default())).collect();
        Source { log: Some(log), applied_index: last_index, has_data: true, members }
    }

    fn voters(source: &Source, is_forced: bool) -> Result<usize, Refusal> {
        source.decide(is_forced).map(|cluster| cluster.map_or(0, |cluster| cluster.members.len()))
    }

    #[test]
    fn several_members_continue_only_if_they_have_written_nothing() {
        assert_eq!(voters(&source(3, 0), false), Ok(3));
        assert_eq!(voters(&source(3, 1), false), Err(Refusal::SeveralMembers(3)));
        assert_eq!(voters(&source(3, 1), true), Ok(1));
        assert_eq!(voters(&source(1, 5), false), Ok(1));
    }

    #[test]
    fn no_flag_drops_a_write_that_only_the_log_has() {
        for is_forced in [false, true] {
            let with = |applied_index| voters(&Source { applied_index, ..source(1, 5) }, is_forced);
            assert_eq!(with(5), Err(Refusal::UnappliedWrites { applied: 5, written: 6 }));
            assert_eq!(with(7), Err(Refusal::Mismatch));
            assert_eq!(voters(&Source { log: None, ..source(1, 5) }, is_forced), Err(Refusal::NoLog));
        }
        assert_eq!(Source::default().decide(false), Ok(None));
    }

    #[test]
    fn a_restore_has_the_members_of_its_log() {
        let mut restored = source(2, 0);
        restored.members.insert(NodeId(77), Member::default());
        assert_eq!(voters(&restored, false), Ok(2));
        restored.members.remove(&NodeId(1));
        assert_eq!(voters(&restored, true), Err(Refusal::NotListed));
    }
}
