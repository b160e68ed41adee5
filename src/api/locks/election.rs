//! An election is a lock whose holder publishes a value in its key.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use super::queue::{candidates, guarded, lowest, watcher};
use super::{FEATURE, LockService, as_in_etcd, one_key};
use crate::api::errors;
use crate::api::grpc::budget::Share;
use crate::api::grpc::reply::{Field, Reply};
use crate::api::grpc::stream::Writer;
use crate::client::needs_login;
use crate::kv::{Delete, KeyRange, KeyValue, Put, Revision, Target, View};
use crate::machine::watch::Create;
use crate::machine::{Op, Outcome};
use crate::proto::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

/// The field `kv` of [`LeaderResponse`].
const KV: Field = Field { number: 2, keys_only: false };

impl LockService {
    pub(in crate::api) async fn campaign(
        self: Arc<Self>,
        CampaignRequest { name, lease, value }: CampaignRequest,
        memory: OwnedSemaphorePermit,
        writer: Writer,
    ) -> Result<(), Status> {
        let mut candidate = self.join(&name, lease, value, memory).await?;
        let revision = candidate.turn(writer.share()).await?;
        let revision = revision.ok_or_else(|| Status::unknown("election: session is expired"))?;
        let (key, rev) = (candidate.key.to_vec(), candidate.created.0.cast_signed());
        let leader = Some(LeaderKey { name, key, rev, lease: candidate.lease.0 });
        writer.send(&CampaignResponse { header: Some(self.member.header(revision)), leader }).await?;
        candidate.keep();
        Ok(())
    }

    pub(in crate::api) async fn proclaim(
        &self,
        request: ProclaimRequest,
    ) -> Result<ProclaimResponse, Status> {
        self.member.require_history(FEATURE).await?;
        let leader = request.leader.ok_or_else(missing_leader)?;
        let (key, lease) = (one_key(&leader.key)?, self.lease_or_new(leader.lease).await?);
        let put = Op::Put(Put { lease, ..Put::new(leader.key, request.value) });
        let command = guarded(key, Target::CreateRevision(leader.rev), put);
        let response = self.member.submit(&command).await.map_err(as_in_etcd)?;
        if !matches!(response.outcome, Outcome::Txn(txn) if txn.succeeded) {
            return Err(Status::unknown("election: not leader"));
        }
        Ok(ProclaimResponse { header: Some(self.member.header(response.revision)) })
    }

    /// As in etcd, it is no error if the leadership has already ended.
    pub(in crate::api) async fn resign(&self, request: ResignRequest) -> Result<ResignResponse, Status> {
        self.member.require_history(FEATURE).await?;
        let leader = request.leader.ok_or_else(missing_leader)?;
        let key = one_key(&leader.key)?;
        let command = guarded(key.clone(), Target::CreateRevision(leader.rev), Op::Delete(Delete::new(key)));
        Ok(ResignResponse { header: Some(self.member.header(self.member.submit(&command).await?.revision)) })
    }

    pub(in crate::api) async fn leader(
        &self,
        request: LeaderRequest,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let candidates = candidates(&request.name)?;
        self.member.require_history(FEATURE).await?;
        let view = self.member.read().await?;
        let revision = view.position().revision;
        let leader = lowest(view, &candidates, &share, Some).await?;
        Ok(self.leader_reply(revision, leader.ok_or_else(|| Status::unknown("election: no leader"))?))
    }

    /// Sends the leader's key, and sends it again after each change of its value and of the leader.
    pub(in crate::api) async fn observe(
        self: Arc<Self>,
        request: LeaderRequest,
        memory: OwnedSemaphorePermit,
        writer: Writer,
    ) -> Result<(), Status> {
        let candidates = candidates(&request.name)?;
        drop(memory);
        self.member.require_history(FEATURE).await?;
        self.member.read().await?;
        let mut reported = None;
        loop {
            let view = self.member.client.view();
            let revision = view.position().revision;
            let mut leader = match lowest(view, &candidates, writer.share(), Some).await? {
                Some(leader) => Some((revision, leader)),
                None => self.next_put(watcher(candidates.clone(), revision)).await?,
            };
            while let Some((revision, kv)) = leader {
                let next = watcher(KeyRange::One(kv.key.as_slice().into()), revision);
                // After a compaction the same leader may be found again.
                if reported.replace(kv.record.mod_revision) != Some(kv.record.mod_revision) {
                    writer.send_reply(self.leader_reply(revision, kv)).await?;
                }
                leader = self.next_put(next).await?;
            }
        }
    }

    /// Waits for the next event. Returns `None` for a delete or a compaction.
    async fn next_put(&self, watcher: Create) -> Result<Option<(Revision, KeyValue)>, Status> {
        let resumable = |error: Status| if needs_login(&error) { errors::login_outdated() } else { error };
        let Some(event) = self.watches.first_event(vec![watcher]).await.map_err(resumable)? else {
            return Ok(None);
        };
        Ok(event.record.clone().map(|record| (event.revision, KeyValue { key: event.key.clone(), record })))
    }

    fn leader_reply(&self, revision: Revision, leader: KeyValue) -> Reply {
        Reply::of(&LeaderResponse { header: Some(self.member.header(revision)), kv: None })
            .with_list(KV, vec![leader])
    }
}

fn missing_leader() -> Status {
    Status::unknown("\"leader\" field must be provided")
}
