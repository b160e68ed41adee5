//! etcd's `Maintenance` service: status, hashes, alarms, defragmentation and backups.
//!
//! A member answers from its own state, so these calls need no quorum. To defragment, a member takes a snapshot and
//! purges its log.

mod alarms;
mod downgrade;
mod schedule;

use std::sync::Arc;

use tonic::Status;

pub(crate) use self::downgrade::downgrade;
use super::admin::diagnostics;
use super::backend::{Backend, EtcdSnapshots, Routing, named_revision, readable};
use super::errors;
use super::grpc::Deliver;
use super::grpc::budget::Share;
use super::grpc::reply::Reply;
use super::grpc::walk::Walk;
use super::member::Member;
use crate::core::kv::{KeyRange, Revision, View};
use crate::core::machine::{Meta, range_at};
use crate::core::raft::NodeId;
use crate::server::node::{SharedEngine, backup};
use crate::server::proto::{
    DefragmentRequest, DefragmentResponse, DowngradeInfo, EtcdVersion, FullStatusResponse, HashKvRequest,
    HashKvResponse, HashResponse, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse,
    StatusRequest,
};

pub(crate) struct MaintenanceService {
    pub(crate) member: Arc<Member>,
    pub(crate) backend: Backend,
    pub(crate) etcd_version: EtcdVersion,
    pub(crate) omissions: alarms::Omissions,
    /// Is set if `Snapshot` answers in etcd's format.
    pub(crate) etcd_snapshots: Option<Arc<EtcdSnapshots>>,
}

impl MaintenanceService {
    pub(crate) async fn status(&self, _request: StatusRequest) -> Result<FullStatusResponse, Status> {
        let status = self.member.client.raft_status();
        let view = self.member.client.view();
        let bytes = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let [db_size, db_size_in_use] =
            crate::server::node::quota::db_sizes(self.member.client.engine_monitor(), &view).map(bytes);
        let position = view.position();
        Ok(FullStatusResponse {
            header: Some(self.member.header(position.revision)),
            version: self.etcd_version.to_string(),
            storage_version: self.etcd_version.without_patch().to_string(),
            downgrade_info: Some(DowngradeInfo::default()),
            leader: status.leader.map_or(0, |leader| leader.0),
            // The view may be newer than the status.
            raft_index: status.commit.max(position.applied.index).0,
            raft_term: status.term.0,
            raft_applied_index: position.applied.index.0,
            errors: self.status_errors(),
            is_learner: !status.configuration.is_voter(status.id),
            db_size,
            db_size_in_use,
            db_size_quota: bytes(self.member.client.cluster_quota_bytes()),
        })
    }

    pub(crate) async fn move_leader(&self, request: MoveLeaderRequest) -> Result<MoveLeaderResponse, Status> {
        let client = &self.member.client;
        let target = NodeId(request.target_id);
        // Writes wait during a transfer, and one to such a voter would last until its timeout.
        if client.is_silent_voter(target).await {
            let label = client.label(target);
            return Err(Status::failed_precondition(format!(
                "member {label} is not responding, so it cannot become the leader: start it, or choose another voter"
            )));
        }
        client.move_leader(target).await.map_err(errors::not_moved)?;
        Ok(MoveLeaderResponse { header: Some(self.member.header(Revision(0))) })
    }

    /// The hash of the latest revision.
    pub(crate) async fn hash(&self, share: Arc<Share>) -> Result<Reply, Status> {
        let HashKvResponse { header, hash, .. } = self.hash_at(self.member.client.view(), 0, &share).await?;
        Ok(Reply::of(&HashResponse { header, hash }))
    }

    pub(crate) async fn hash_kv(
        &self,
        request: HashKvRequest,
        routing: Routing,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let view = self.backend.view_for_hash(&routing).await?;
        Ok(Reply::of(&self.hash_at(view, request.revision, &share).await?))
    }

    /// A hash of the keys at one revision. Unlike etcd's, it leaves out the history, so a compaction does not change it
    /// and release 0.1.0 computes the same one.
    async fn hash_at(
        &self,
        view: SharedEngine,
        revision: i64,
        share: &Share,
    ) -> Result<HashKvResponse, Status> {
        let named = named_revision(revision);
        let revision = readable(&view, named)?;
        let header = self.member.header(view.position().revision);
        let compact_revision = Meta::of(&view)?.compacted.map_or(-1, |compacted| compacted.0.cast_signed());
        let hash = move |view: &Walk<'_>| Ok(backup::hash_of(range_at(view, &KeyRange::all(), revision))?);
        let hash = share.walk(&view, false, hash).await?;
        Ok(HashKvResponse {
            header: Some(header),
            hash,
            compact_revision,
            hash_revision: revision.0.cast_signed(),
        })
    }

    pub(crate) async fn defragment(&self, _request: DefragmentRequest) -> Result<DefragmentResponse, Status> {
        for (_, client) in self.backend.local_groups().into_iter().skip(1) {
            client.defragment().await.map_err(errors::failed)?;
        }
        let Err(failure) = self.member.client.defragment().await else {
            return Ok(DefragmentResponse { header: None });
        };
        let reason = self.member.client.metrics().snapshot_faults.of_writing();
        Err(reason.map_or_else(|| errors::failed(failure), Status::internal))
    }

    pub(crate) fn snapshot(
        &self,
        _request: SnapshotRequest,
        asks_for_backup: bool,
    ) -> Result<impl FnOnce(Deliver<'_, SnapshotResponse>) -> Result<(), Status> + use<>, Status> {
        let as_etcd = self.etcd_snapshots.clone().filter(|_| !asks_for_backup);
        let (write, revision) = self.backend.backup(as_etcd)?;
        let header = self.member.header(revision);
        let storage_version = self.etcd_version.without_patch();
        Ok(move |deliver: Deliver<'_, SnapshotResponse>| {
            write(&mut |blob, remaining_bytes| {
                let header = Some(header.clone());
                let blob = blob.to_vec();
                let version = storage_version.to_string();
                deliver(&SnapshotResponse { header, remaining_bytes, blob, version })
            })
        })
    }

    /// The `errors` of this member's status response.
    fn status_errors(&self) -> Vec<String> {
        let status = self.member.client.raft_status();
        let no_leader = status.leader.is_none().then(|| "etcdserver: no leader".to_owned());
        let mut problems = diagnostics::problems(&self.member, &self.backend);
        for state in self.backend.shards().into_iter().flat_map(|shards| shards.local_states()) {
            problems.is_store_full |= state.lacks_space;
            problems
                .stalls
                .extend(state.problems.iter().map(|problem| format!("group {}: {problem}", state.group)));
        }
        let corrupt =
            self.member.client.integrity().alarm().map(|_| format!("memberID:{} alarm:CORRUPT", status.id.0));
        no_leader.into_iter().chain(corrupt).chain(problems.status_errors(status.id.0)).collect()
    }
}
