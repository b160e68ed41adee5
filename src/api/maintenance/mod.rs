//! etcd's `Maintenance` service: hashes, alarms, defragmentation and backups.
//!
//! A member answers from its own state, so these calls need no quorum. Alarms are not replicated, so listing
//! them queries every member. The list skips members that are down, and fails if a running member cannot be
//! queried. To defragment, a member takes a snapshot and purges its log.
//!
//! Left out: activating an alarm manually.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message;
use serde::Deserialize;
use tokio::task::JoinSet;
use tonic::Status;

use super::grpc::Deliver;
use super::grpc::budget::Share;
use super::grpc::reply::Reply;
use super::grpc::walk::Walk;
use super::kv::{range as reads, translate as kv};
use super::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    HashKvRequest, HashKvResponse, ResponseHeader, SnapshotRequest, SnapshotResponse,
};
use super::web::page::events::{Contact, StatusError};
use super::{Api, ETCD_VERSION, errors};
use crate::kv::{KeyRange, View};
use crate::machine::{Meta, range_at};
use crate::node::monitor::integrity::REMEDY;
use crate::node::quota::Filling;
use crate::node::{SharedEngine, backup};
use crate::tls::HandshakeError;

/// A backup that has had nothing to send for this long sends an empty message.
const BACKUP_SILENCE: Duration = Duration::from_secs(1);

/// The part of a member's `/status` that decides whether it has an alarm.
#[derive(Deserialize)]
struct Condition {
    id: u64,
    has_room: bool,
    is_store_full: bool,
    /// Absent in release 0.1.0.
    #[serde(default)]
    is_corrupt: bool,
}

/// The alarms of member `id`. The error continues a sentence about the member.
async fn alarms_of(id: u64, contact: &Contact) -> Result<BTreeSet<AlarmType>, String> {
    let status = match contact.status().await {
        Ok(status) => status,
        // `etcdctl endpoint health` lists the alarms. One member that is down must not make all look unhealthy.
        Err(StatusError::Timeout) => return Ok(BTreeSet::new()),
        Err(StatusError::Unreachable(error)) if HandshakeError::find(&error).is_none() => {
            return Ok(BTreeSet::new());
        }
        Err(error) => return Err(error.to_string()),
    };
    let found = Condition::deserialize(status).ok().filter(|found| found.id == id);
    let found = found.ok_or("is not the server that answers at its address")?;
    let no_space = (!found.has_room || found.is_store_full).then_some(AlarmType::Nospace);
    Ok(no_space.into_iter().chain(found.is_corrupt.then_some(AlarmType::Corrupt)).collect())
}

/// The response to `Hash`. Its request is empty.
#[derive(Message)]
pub(crate) struct HashResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint32, required, tag = "2")]
    hash: u32,
}

impl Api {
    /// The hash of the latest revision.
    pub(crate) async fn hash(&self, share: Arc<Share>) -> Result<Reply, Status> {
        let HashKvResponse { header, hash, .. } = self.hash_at(self.client.view(), 0, &share).await?;
        Ok(Reply::of(&HashResponse { header, hash }))
    }

    pub(crate) async fn hash_kv(&self, request: HashKvRequest, share: Arc<Share>) -> Result<Reply, Status> {
        Ok(Reply::of(&self.hash_at(self.client.view(), request.revision, &share).await?))
    }

    /// A hash of the keys at one revision. Unlike etcd's, it leaves out the history, so a compaction does not change it
    /// and release 0.1.0 computes the same one.
    pub(crate) async fn hash_at(
        &self,
        view: SharedEngine,
        revision: i64,
        share: &Share,
    ) -> Result<HashKvResponse, Status> {
        let named = kv::revision(revision);
        let (revision, header) = (reads::readable(&view, named)?, self.header(view.position().revision));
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

    /// Whether the disk or a store of this member is full: it does not lead then, or refuses puts.
    pub(crate) fn lacks_space(&self) -> bool {
        self.local_groups().iter().any(|(_, client)| !client.has_room() || client.filling() == Filling::Full)
    }

    /// The alarms of all members. A running member that cannot be asked may have one, so the list is then an error.
    async fn all_alarms(&self) -> Result<Vec<AlarmMember>, Status> {
        // A member without a name has been added, but has never run.
        let started = self.client.members().into_iter().filter(|member| !member.note.name.is_empty());
        let queries = started.map(|member| {
            let (id, name, contact) = (member.id.0, member.note.name.clone(), self.contact(member));
            async move { (id, name, alarms_of(id, &contact).await) }
        });
        let mut answers = queries.collect::<JoinSet<_>>().join_all().await;
        answers.sort();
        if let Some(shards) = &self.shards {
            for (member, states) in shards.states_of_members().await {
                let answer = answers.iter_mut().find(|(id, ..)| *id == member.0);
                if let Some((.., answer)) = answer.filter(|_| states.iter().any(|state| state.lacks_space)) {
                    *answer = Ok(answer.iter().flatten().copied().chain([AlarmType::Nospace]).collect());
                }
            }
        }
        if answers.iter().all(|(_, _, answer)| answer.is_ok()) {
            let alarms = answers.into_iter().flat_map(|(member_id, _, answer)| {
                answer.into_iter().flatten().map(move |alarm| AlarmMember { member_id, alarm: alarm.into() })
            });
            return Ok(alarms.collect());
        }
        let lines =
            answers.into_iter().map(|(id, name, answer)| match answer.map(|mut all| all.pop_last()) {
                Ok(Some(AlarmType::Corrupt)) => format!("member {id:x} ({name}) has the alarm CORRUPT"),
                Ok(Some(_)) => format!("member {id:x} ({name}) has the alarm NOSPACE"),
                Ok(None) => format!("member {id:x} ({name}) has no alarm"),
                Err(reason) => format!("member {id:x} ({name}) {reason}"),
            });
        // Clients would retry `Unavailable` until their deadline, and then hide this message.
        let lines = lines.collect::<Vec<_>>().join("; ");
        Err(Status::failed_precondition(format!("the list of alarms is incomplete: {lines}")))
    }

    pub(crate) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Status> {
        if request.action != i32::from(AlarmAction::Get) {
            super::auth::require(&self.client.view(), crate::auth::Need::Root)?;
        }
        let is_any = request.alarm == i32::from(AlarmType::None);
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self.all_alarms().await?,
            Ok(AlarmAction::Deactivate) if request.alarm == i32::from(AlarmType::Corrupt) => {
                return Err(Status::failed_precondition(format!("CORRUPT cannot be disarmed. {REMEDY}")));
            }
            // It ends when there is room, and not before.
            Ok(AlarmAction::Deactivate) => Vec::new(),
            Ok(AlarmAction::Activate) if is_any => Vec::new(),
            Ok(AlarmAction::Activate) => {
                return Err(Status::unimplemented(
                    "alarms cannot be activated manually: they follow disk and quota usage, and the corruption checks",
                ));
            }
            Err(_) => {
                return Err(Status::invalid_argument(format!("unknown alarm action {}", request.action)));
            }
        };
        let alarms = alarms.into_iter().filter(|alarm| is_any || alarm.alarm == request.alarm).collect();
        let header = self.header(self.client.view().position().revision);
        Ok(AlarmResponse { header: Some(header), alarms })
    }

    pub(crate) async fn defragment(&self, _request: DefragmentRequest) -> Result<DefragmentResponse, Status> {
        let Err(failure) = self.client.defragment().await else {
            return Ok(DefragmentResponse { header: None });
        };
        let reason = self.client.metrics().snapshot_faults.of_writing();
        Err(reason.map_or_else(|| errors::failed(failure), Status::internal))
    }

    /// The `errors` of this member's status response.
    pub(crate) fn status_errors(&self) -> Vec<String> {
        let status = self.client.standing();
        let no_leader = status.leader.is_none().then(|| "etcdserver: no leader".to_owned());
        let mut problems = self.problems();
        for state in self.shards.iter().flat_map(|shards| shards.local_states()) {
            problems.is_store_full |= state.lacks_space;
            problems
                .stalls
                .extend(state.problems.iter().map(|problem| format!("group {}: {problem}", state.group)));
        }
        let corrupt =
            self.client.integrity().alarm().map(|_| format!("memberID:{} alarm:CORRUPT", status.id.0));
        no_leader.into_iter().chain(corrupt).chain(problems.status_errors(status.id.0)).collect()
    }

    /// Sends a backup of this member's store.
    pub(crate) fn snapshot(
        &self,
        _request: SnapshotRequest,
    ) -> Result<impl FnOnce(Deliver<'_, SnapshotResponse>) -> Result<(), Status> + use<>, Status> {
        let (view, configuration) = (self.client.view(), self.client.standing().configuration);
        super::auth::require(&view, crate::auth::Need::Root)?;
        let (cluster, header) = (self.cluster, self.header(view.position().revision));
        Ok(move |send: Deliver<'_, SnapshotResponse>| {
            // As in etcd, the checksum at the end does not count.
            let remaining = Cell::new(backup::content_bytes(&view, &configuration)?);
            let (send, sent_at) = (RefCell::new(send), Cell::new(Instant::now()));
            let send = |blob: &[u8]| {
                remaining.set(remaining.get().saturating_sub(blob.len() as u64));
                let (header, blob, version) = (Some(header.clone()), blob.to_vec(), ETCD_VERSION.to_owned());
                let sent = send.borrow_mut()(&SnapshotResponse {
                    header,
                    remaining_bytes: remaining.get(),
                    blob,
                    version,
                });
                sent_at.set(Instant::now());
                sent
            };
            // Counting keys and skipping compacted history may take minutes. An empty message shows the client that the
            // member is working, and it fails if the client has gone.
            let step = |_| sent_at.get().elapsed() < BACKUP_SILENCE || send(&[]).is_ok();
            let end = backup::write_content(&Walk::new(&view, &step), cluster, &configuration, send)?;
            remaining.set(0);
            end.iter().try_for_each(|piece| send(piece))
        })
    }
}
