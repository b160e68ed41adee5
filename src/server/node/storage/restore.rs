//! Creates a member of a new sharded cluster from a backup, for `dkv snapshot restore --shards`.
//!
//! Every member derives the same map and the same initial state of each group, so the members need not talk. A backup
//! is read once for each group of the member, in bounded memory.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use super::backup::Progress;
use super::bootstrap::{NewMember, create_member_with, random_ids};
use super::contents::remove_member_files;
use super::disk::{Directory, Disk, create_directory_for_owner, sync_parent};
use super::engine::SharedEngine;
use super::files::in_file;
use super::layout::{GROUPS, LOCK};
use super::member_file::{Identity, group_cluster};
use super::snapshots::{CHUNK_BYTES, Put};
use crate::core::auth::Accounts;
use crate::core::kv::{Key, Revision, SESSION_TTL_ENTRIES};
use crate::core::machine::{RowChange, Shipped, commit_rows, write_snapshot};
use crate::core::raft::{Entry, EntryId, NodeId, Payload, Term};
use crate::core::shard::{Change, ChangeError, Command, GroupId, Map, slot_of};
use crate::core::state_machine::StateMachine;

/// Streams the snapshot of a store without keys, with those keys of the backup that a predicate accepts.
pub(crate) type Extract<'a> =
    &'a dyn Fn(&SharedEngine, &dyn Fn(&Key) -> bool, Progress<'_>, Put<'_>) -> io::Result<()>;

/// The groups of a new sharded cluster.
pub(crate) struct Layout {
    map: Map,
    /// The rows of the users and roles, which every group has.
    accounts: Vec<RowChange>,
    /// The store of the meta group.
    pub(crate) meta: SharedEngine,
}

/// An empty store at `revision` without history, after its first command.
fn founded(revision: Revision, command: &Command) -> SharedEngine {
    let empty = SharedEngine::new(SESSION_TTL_ENTRIES).skipping_revisions(revision.0 - Revision::FIRST.0);
    let mut machine: StateMachine<SharedEngine> = StateMachine::open(empty);
    let id = EntryId::new(Term(1), machine.applied().index.next());
    let payload = Payload::Command(command.to_entry().into());
    machine.apply(&Entry { id, payload }).expect("the store is in memory");
    machine.engine().skipping_revisions(0)
}

impl Layout {
    /// Places `groups` data groups on `members`.
    pub(crate) fn new(groups: u16, members: &BTreeSet<NodeId>) -> Result<Layout, ChangeError> {
        let members = Vec::from_iter(members.iter().copied());
        let map = Map::new(groups, &members)?;
        Ok(Layout {
            map,
            accounts: Vec::new(),
            meta: founded(Revision::FIRST, &Command::Map(Change::Found { groups, members })),
        })
    }

    /// Gives the cluster users and roles.
    pub(crate) fn with_accounts(mut self, accounts: &Accounts) -> Layout {
        self.accounts = accounts.to_rows();
        commit_rows(&mut self.meta, self.accounts.clone()).expect("the store is in memory");
        self
    }

    /// Creates the data groups of the member `meta` below `path`, with the keys of a backup. They start at
    /// `revision`, which must follow the backup's. Then streams the snapshot of the meta group.
    ///
    /// This is the `content` of [`create_member_with`] for the meta group. So it runs after the `member` file is written and
    /// before the log is, when no member can start from the directory.
    pub(crate) fn write(
        &self,
        path: &Path,
        meta: &NewMember<'_>,
        extract: Extract<'_>,
        revision: Revision,
        progress: Progress<'_>,
        put: Put<'_>,
    ) -> io::Result<()> {
        // The directory marks the cluster as sharded, even on a member without replicas.
        let groups = path.join(GROUPS);
        create_directory_for_owner(&groups).and_then(|()| sync_parent(&groups)).map_err(in_file(&groups))?;
        let Identity { cluster, member } = meta.identity;
        let own: Vec<GroupId> = self.map.groups_at(member).collect();
        for (done, &group) in (0..).zip(&own) {
            let slots = self.map.initial_slots(group);
            let mut state = founded(revision, &Command::Found(slots.clone()));
            commit_rows(&mut state, self.accounts.clone())?;
            let replica = NewMember {
                identity: Identity { cluster: group_cluster(cluster, group), member },
                members: self.map.groups[&group].founders.iter().copied().collect(),
                state: &state,
                drawn: random_ids()?,
                segment_bytes: meta.segment_bytes,
            };
            let is_own = |key: &Key| slots.contains(slot_of(key));
            let mut progress = |at, size| progress(done * size + at, own.len() as u64 * size);
            let directory = groups.join(group.to_string());
            let disk = Directory::take(&directory).map_err(in_file(&directory))?;
            create_member_with(&disk, &replica, |put| extract(&state, &is_own, &mut progress, put))
                .map_err(in_file(&directory))?;
        }
        write_snapshot::<Shipped, _>(&self.meta, CHUNK_BYTES, put)
    }
}

/// Durably removes the data groups that an unfinished restore has created below `path`. Fails if other files are there.
pub(crate) fn remove_groups(path: &Path) -> io::Result<()> {
    let groups = path.join(GROUPS);
    if !groups.try_exists().map_err(in_file(&groups))? {
        return Ok(());
    }
    let names = Directory::look_at(&groups).and_then(|groups| groups.names()).map_err(in_file(&groups))?;
    for name in names.iter().filter(|name| name.parse::<u16>().is_ok()) {
        let group = groups.join(name);
        remove_group(&group).map_err(in_file(&group))?;
    }
    fs::remove_dir(&groups).and_then(|()| sync_parent(&groups)).map_err(in_file(&groups))
}

fn remove_group(path: &Path) -> io::Result<()> {
    let disk = Directory::take(path)?;
    remove_member_files(&disk)?;
    disk.remove(LOCK)?;
    fs::remove_dir(path)
}
