//! Writes the files of a member from etcd's database.

use std::fs::File;
use std::io;
use std::path::Path;

use xxhash_rust::xxh3::Xxh3;

use super::{CheckRunning, FromEtcdError, Start};
use crate::core::kv::{Batch, Engine, View};
use crate::core::machine::{Meta, Shipped, write_snapshot};
use crate::server::node::SharedEngine;
use crate::server::node::backup::{Progress, throttled};
use crate::server::node::disk::Directory;
use crate::server::node::etcd::layout::DATABASE;
use crate::server::node::etcd::scratch::Scratch;
use crate::server::node::etcd::snapshot;
use crate::server::node::etcd::source::Cluster;
use crate::server::node::member::{self, Record};
use crate::server::node::metadata::Metadata;
use crate::server::node::storage::bootstrap::{NewMember, create_member_with, random_ids};
use crate::server::node::storage::files::in_file;
use crate::server::node::storage::snapshots::CHUNK_BYTES;
use crate::server::node::storage::wal::SEGMENT_BYTES;

pub(super) struct Conversion<'a> {
    pub(super) start: &'a Start,
    pub(super) cluster: Cluster,
    pub(super) database: &'a File,
    pub(super) check_running: CheckRunning<'a>,
}

fn progress(work: &str) -> impl FnMut(u64, u64) {
    throttled(move |done| tracing::info!("converting etcd's data: {work}: {done}"))
}

impl Conversion<'_> {
    /// Creates the member in an empty directory.
    pub(super) fn run(&self, disk: &Directory) -> Result<(), FromEtcdError> {
        let Start { own, extras, .. } = self.start;
        let identity = self.cluster.identity;
        tracing::info!(
            "converting etcd's data: member {:x} of cluster {:x}, with a database of {} MiB",
            identity.member,
            identity.cluster,
            self.database.metadata()?.len().div_ceil(1 << 20)
        );
        let passes: [Progress<'_>; 2] =
            [&mut progress("reading the revisions"), &mut progress("attaching keys to leases")];
        let scratch = Scratch::create(own).map_err(in_file(own))?;
        let converted =
            snapshot::convert(self.database, scratch, extras.engine.cache_bytes, passes, self.check_running)
                .map_err(in_file(Path::new(DATABASE)))?;
        let state = self.with_cluster(converted.view().for_new_cluster())?;

        // Such a member would run out of memory at each start.
        if !extras.engine.is_on_disk() && state.size_bytes() > extras.memory.plan().quota_bytes_max() {
            return Err(FromEtcdError::TooLargeForMemory { size_mib: state.size_bytes().div_ceil(1 << 20) });
        }
        self.create_member(disk, &state)?;

        if converted.detached_keys > 0 {
            let count = converted.detached_keys;
            tracing::warn!("the leases of {count} keys are missing, so these keys will not expire");
        }
        tracing::info!(
            "converted etcd's data at revision {}, with {} keys and {} leases",
            state.position().revision.0,
            state.key_count(),
            state.lease_count()
        );
        Ok(())
    }

    /// Adds etcd's members to a store, and places it at the end of etcd's log.
    fn with_cluster(&self, mut state: SharedEngine) -> io::Result<SharedEngine> {
        let Cluster { members, last, .. } = &self.cluster;
        // Clients such as Patroni take a member for stale if the term of its cluster falls.
        let mut position = state.position();
        position.applied.term = position.applied.term.max(last.term);
        position.applied.index = position.applied.index.max(last.index);
        for (id, member) in members {
            // A sole member may be renamed: etcdutl calls it "default" unless told otherwise, and RKE2 draws a new name
            // after a restore. Several members must all write the same store.
            let name = if members.len() == 1 { &self.start.name } else { &member.name };
            let metadata = Metadata {
                name: name.clone(),
                peer_urls: member.peer_urls().to_vec(),
                told: member.peer_urls().first().cloned().unwrap_or_default(),
                ..Metadata::default()
            };
            let note = Some((*id, metadata.to_awaited_bytes()));
            state.commit(Batch { changes: [], sessions: Vec::new(), note, position })?;
        }
        Ok(state)
    }

    fn create_member(&self, disk: &Directory, state: &SharedEngine) -> io::Result<()> {
        let new = NewMember {
            identity: self.cluster.identity,
            members: self.cluster.members.keys().copied().collect(),
            state,
            drawn: random_ids()?,
            segment_bytes: SEGMENT_BYTES,
        };
        let mut report = progress("writing the store");
        let mut done_bytes = 0;
        let mut hash = Xxh3::new();
        create_member_with(disk, &new, |put| {
            write_snapshot::<Shipped, _>(state, CHUNK_BYTES, |chunk| {
                (self.check_running)()?;
                hash.update(chunk);
                done_bytes += chunk.len() as u64;
                report(done_bytes, state.size_bytes());
                put(chunk)
            })
        })?;
        // etcd's ids do not depend on the snapshot, so they do not keep apart members that were restored from two.
        if new.members.len() > 1 {
            let record = Record::new(new.identity, new.drawn[0]).with_initial_store(hash.digest());
            member::create(disk, &record, Meta::of(state)?.level)?;
            tracing::info!(
                "the restored data has hash {:016x}. A member that logs another hash was restored from another \
                 snapshot, and counts as a member of another cluster",
                hash.digest()
            );
        }
        Ok(())
    }
}
