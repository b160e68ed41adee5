//! Reports the links and prefixes of this cluster, and lists the stamps of a prefix.

use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::time::timeout;
use tonic::Status;

use super::{GeoService, refused};
use crate::core::geo::{Change, Phase, Refusal, State, Version, versions};
use crate::core::kv::{KeyRange, View};
use crate::server::api::grpc::budget::Share;
use crate::server::api::grpc::reply::Reply;
use crate::server::api::grpc::walk::Walk;
use crate::server::api::limits::{SHORT_BYTES, SHORT_KEYS};
use crate::server::proto::dkv::{
    GeoStatus, GeoStatusRequest, LinkStatus, PrefixStatus, StampedKey, StampsRequest, StampsResponse,
};

/// How long a follower waits for the leader's view of the links.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

impl GeoService {
    pub(crate) async fn status(&self, request: GeoStatusRequest, share: Arc<Share>) -> Result<Reply, Status> {
        let view = if request.hash { self.member.read().await? } else { self.member.client.view() };
        let state = State::of(&view)?;
        let mut prefixes = Vec::new();
        for space in state.spaces {
            let prefix = String::from_utf8_lossy(&space.prefix).into_owned();
            let phase = match space.phase {
                Phase::Stamping(_) => "stamping",
                Phase::Active => "active",
                Phase::Forgetting => "forgetting",
            };
            let mut hashed = None;
            if request.hash {
                hashed = Some(share.walk(&view, false, move |view| hash(view, &space.prefix)).await?);
            }
            let (hash, keys) = hashed.unzip();
            prefixes.push(PrefixStatus {
                prefix,
                phase: phase.to_owned(),
                tombstones: space.tombstones,
                hash,
                keys,
            });
        }
        let mut links = self.member.client.link_statuses();
        if !links.is_empty() && !self.member.client.role().is_leader {
            links = self.links_at_leader().await.unwrap_or(links);
        }
        Ok(Reply::of(&GeoStatus { id: format!("{:016x}", state.id), prefixes, links }))
    }

    async fn links_at_leader(&self) -> Option<Vec<LinkStatus>> {
        let id = self.member.client.raft_status().leader?;
        let leader =
            self.member.contact(self.member.client.members().into_iter().find(|member| member.id == id)?);
        let mut status = timeout(LEADER_TIMEOUT, leader.status()).await.ok()?.ok()?;
        serde_json::from_value(status.get_mut("links")?.take()).ok()
    }

    pub(crate) async fn stamps(&self, request: StampsRequest, share: Arc<Share>) -> Result<Reply, Status> {
        let view = self.member.read().await?;
        State::of(&view)?.space(request.prefix.as_bytes()).ok_or_else(|| refused(&Refusal::NotReplicated))?;
        let reply = Reply::of(&share.walk(&view, true, move |view| page(view, &request)).await?);
        let reservation = share.reserve(reply.remaining()).await?;
        Ok(reply.with_reservation(reservation))
    }
}

/// Hashes and counts the keys of a prefix. Revisions and tombstones differ between clusters, so they are left out.
fn hash(view: &Walk<'_>, prefix: &[u8]) -> Result<(String, u64), Status> {
    let mut hasher = Sha256::new();
    let mut count = 0;
    for kv in view.range(&KeyRange::From(prefix.into())) {
        let kv = kv?;
        if !kv.key.starts_with(prefix) {
            break;
        }
        for part in [&kv.key[..], &kv.record.value[..]] {
            hasher.update((part.len() as u64).to_be_bytes());
            hasher.update(part);
        }
        count += 1;
    }
    Ok((hasher.finalize()[..8].iter().map(|byte| format!("{byte:02x}")).collect(), count))
}

fn page(view: &Walk<'_>, StampsRequest { prefix, after }: &StampsRequest) -> Result<StampsResponse, Status> {
    let mut keys = Vec::new();
    let mut size_bytes = 0;
    for change in versions(view, prefix.as_bytes().into(), [after, &[0][..]].concat()[..].into()) {
        if keys.len() == SHORT_KEYS || size_bytes >= SHORT_BYTES {
            return Ok(StampsResponse { keys, more: true });
        }
        let Change { key, version: Version { stamp, value } } = change?;
        let is_deleted = value.is_none();
        let value = value.unwrap_or_default().to_vec();
        size_bytes += (key.len() + value.len()) as u64;
        keys.push(StampedKey {
            key: key.to_vec(),
            time: stamp.time,
            origin: stamp.origin,
            is_deleted,
            value,
        });
    }
    Ok(StampsResponse { keys, more: false })
}
