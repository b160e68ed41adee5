//! An election is a lock whose holder publishes a value in its key.

use std::sync::Arc;

use tonic::Status;

use super::queue::candidates;
use super::{FEATURE, LockService, as_in_etcd, one_key};
use crate::core::auth::Need;
use crate::core::kv::{KeyValue, Put, Revision, View};
use crate::core::machine::Outcome;
use crate::core::machine::lock::{self, Observation, Observer};
use crate::server::api::errors::takeover::require_serving;
use crate::server::api::grpc::budget::{Held, Share};
use crate::server::api::grpc::reply::{Field, Reply};
use crate::server::api::grpc::stream::Writer;
use crate::server::api::grpc::throttle::count_events;
use crate::server::api::grpc::walk::Walk;
use crate::server::api::member::caller::{self, HeldKeys};
use crate::server::proto::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

/// The field `kv` of [`LeaderResponse`].
const KV: Field = Field { number: 2, keys_only: false };

impl LockService {
    pub(in crate::server::api) async fn campaign(
        self: Arc<Self>,
        CampaignRequest { name, lease, value }: CampaignRequest,
        memory: Held,
        writer: Writer,
    ) -> Result<(), Status> {
        let mut call = self.join(&name, lease, value, memory).await?;
        let revision = call.turn(writer.share()).await?;
        let revision = revision.ok_or_else(|| Status::unknown("election: session is expired"))?;
        let key = call.candidate.key.to_vec();
        let rev = call.candidate.created.0.cast_signed();
        let leader = Some(LeaderKey { name, key, rev, lease: call.lease.0 });
        writer.send(&CampaignResponse { header: Some(self.member.header(revision)), leader }).await?;
        call.keep();
        Ok(())
    }

    pub(in crate::server::api) async fn proclaim(
        &self,
        request: ProclaimRequest,
    ) -> Result<ProclaimResponse, Status> {
        self.member.require_history(FEATURE).await?;
        let leader = request.leader.ok_or_else(missing_leader)?;
        one_key(&leader.key)?;
        let lease = self.lease_or_new(leader.lease).await?;
        let command = lock::proclaim(Put { lease, ..Put::new(leader.key, request.value) }, leader.rev);
        let response = self.member.submit(&command).await.map_err(as_in_etcd)?;
        if !matches!(response.outcome, Outcome::Txn(txn) if txn.succeeded) {
            return Err(Status::unknown("election: not leader"));
        }
        Ok(ProclaimResponse { header: Some(self.member.header(response.revision)) })
    }

    /// As in etcd, it is no error if the leadership has already ended.
    pub(in crate::server::api) async fn resign(
        &self,
        request: ResignRequest,
    ) -> Result<ResignResponse, Status> {
        self.member.require_history(FEATURE).await?;
        let leader = request.leader.ok_or_else(missing_leader)?;
        one_key(&leader.key)?;
        let command = lock::resign(leader.key.into(), leader.rev);
        Ok(ResignResponse { header: Some(self.member.header(self.member.submit(&command).await?.revision)) })
    }

    pub(in crate::server::api) async fn leader(
        &self,
        request: LeaderRequest,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let candidates = candidates(&request.name)?;
        self.member.require_history(FEATURE).await?;
        let view = self.member.read_keys().await?;
        let revision = view.position().revision;
        caller::require(&view, Need::Read(&candidates))?;
        let leader = share.walk(&view, true, move |view| Ok(lock::holder(view, &candidates)?)).await?;
        Ok(self.leader_reply(revision, leader.ok_or_else(|| Status::unknown("election: no leader"))?))
    }

    /// Sends the leader's key, and sends it again after each change of its value and of the leader.
    pub(in crate::server::api) async fn observe(
        self: Arc<Self>,
        request: LeaderRequest,
        memory: Held,
        writer: Writer,
    ) -> Result<(), Status> {
        let candidates = candidates(&request.name)?;
        drop(memory);
        self.member.require_history(FEATURE).await?;
        self.member.read_keys().await?;
        caller::hold(HeldKeys { read: candidates.clone(), written: None })?;
        let mut observer = Observer::default();
        loop {
            let view = self.member.client.view();
            let candidates = candidates.clone();
            require_serving(&view)?;
            caller::require(&view, Need::Read(&candidates))?;
            let look = move |view: &Walk<'_>| {
                let mut observer = observer.clone();
                Ok((Some(observer.take_view(view, &candidates)?), observer))
            };
            let mut next;
            (next, observer) = writer.share().walk(&view, true, look).await?;
            // An old view would keep replaced values alive.
            drop(view);
            while let Some(Observation { leader, watcher }) = next {
                if let Some((revision, leader)) = leader {
                    if let Some(excess) = count_events(&writer.trace)? {
                        excess.wait_and_count(&writer.trace).await?;
                    }
                    writer.send_reply(self.leader_reply(revision, leader)).await?;
                }
                let event = self.watches.first_event(vec![watcher]).await?;
                next = event.and_then(|event| observer.take_event(&event));
            }
        }
    }

    fn leader_reply(&self, revision: Revision, leader: KeyValue) -> Reply {
        Reply::of(&LeaderResponse { header: Some(self.member.header(revision)), kv: None })
            .with_list(KV, vec![leader])
    }
}

fn missing_leader() -> Status {
    Status::unknown("\"leader\" field must be provided")
}
