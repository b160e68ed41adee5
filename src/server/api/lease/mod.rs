//! etcd's `Lease` service. Every member serves all of it.
//!
//! A grant, a revocation and a renewal are log entries. The [host](crate::core::host) keeps the timers and proposes
//! expiries. During a takeover, etcd does both.

mod keep_alive;

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use tonic::Status;

use self::keep_alive::Renewals;
use super::backend::Backend;
use super::errors;
use super::grpc::budget::Share;
use super::grpc::reply::Reply;
use super::grpc::walk::{Walk, try_without_disk};
use super::limits::{SHORT_BYTES, SHORT_KEYS};
use super::member::{Member, caller};
use crate::core::auth::{Access, Need, Shipped, permits};
use crate::core::kv::{LeaseId, View};
use crate::core::machine::{Command, Lease};
use crate::server::node::SharedEngine;
use crate::server::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

/// The name of the feature in the error at level 1.
const FEATURE: &str = "a lease";

/// The number of the field `keys` in [`LeaseTimeToLiveResponse`].
const KEYS_FIELD: u32 = 5;

/// The most memory that one lease takes while the list of leases is encoded.
const LISTED_LEASE_BYTES: usize = 24;

pub(crate) struct LeaseService {
    member: Arc<Member>,
    backend: Backend,
    renewals: Renewals,
}

impl LeaseService {
    pub(super) fn new(member: Arc<Member>, backend: Backend) -> LeaseService {
        LeaseService { member, backend, renewals: Renewals::default() }
    }

    pub(super) async fn grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
        self.member.require_history(FEATURE).await?;
        // Like the quota, this is checked before the proposal, so grants in flight can exceed the limit.
        if let Some(leases_max) = self.member.client.reached_leases_max() {
            return Err(errors::too_many_leases(leases_max));
        }
        let id = if request.id == 0 { random_id()? } else { LeaseId(request.id) };
        // As in etcd, a lease must be able to outlast an election.
        let seconds_min = (self.member.client.timeouts().election * 3 / 2).as_millis().div_ceil(1000).max(1);
        let ttl = request.ttl.max(i64::try_from(seconds_min).unwrap_or(i64::MAX));
        let response = self.member.submit(&Command::Grant { id, ttl_seconds: ttl.unsigned_abs() }).await?;
        self.member.client.metrics().activity.lease_ttls.add(Duration::from_secs(ttl.unsigned_abs()));
        Ok(LeaseGrantResponse {
            header: Some(self.member.header(response.revision)),
            id: id.0,
            ttl,
            error: String::new(),
        })
    }

    pub(super) async fn revoke(
        &self,
        request: LeaseRevokeRequest,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        self.member.require_history(FEATURE).await?;
        let revision = self.backend.revoke(LeaseId(request.id), &share).await?;
        Ok(Reply::of(&LeaseRevokeResponse { header: Some(self.member.header(revision)) }))
    }

    /// Answers from this member's timer, after a linearizable read. The timer has then seen every acknowledged
    /// renewal.
    pub(super) async fn time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        self.member.require_history(FEATURE).await?;
        let id = LeaseId(request.id);
        let view = self.member.read_keys().await?;
        let header = Some(self.member.header(view.position().revision));
        caller::require(&view, Need::User)?;
        if request.keys {
            require_leases(&view, Access::Read, &[id], &share).await?;
        }
        let unknown = LeaseTimeToLiveResponse { header, id: id.0, ttl: -1, ..Default::default() };
        let Some((ttl, granted_ttl)) = self.seconds(id, &share).await? else {
            return Ok(Reply::of(&unknown));
        };
        let response = LeaseTimeToLiveResponse { ttl, granted_ttl, ..unknown };
        if request.keys { with_keys(&response, view, id, &share).await } else { Ok(Reply::of(&response)) }
    }

    /// The seconds that a lease has left, and those that it was granted.
    async fn seconds(&self, id: LeaseId, share: &Share) -> Result<Option<(i64, i64)>, Status> {
        if let Some(found) = self.member.ask_etcd(|etcd| async move { etcd.time_to_live(id).await }).await? {
            return Ok((found.granted_ttl > 0).then_some((found.ttl, found.granted_ttl)));
        }
        let client = &self.member.client;
        let Some(remaining) = client.lease_remaining(id).await.map_err(errors::failed)? else {
            return Ok(None);
        };
        let lease = share.walk(&client.view(), true, move |view| Ok(Lease::get(view, id)?)).await?;
        Ok(lease.map(|lease| (remaining.as_secs().cast_signed(), lease.ttl_seconds.cast_signed())))
    }

    /// Lists the leases, the next to expire first.
    pub(super) async fn leases(&self, share: Arc<Share>) -> Result<Reply, Status> {
        self.member.require_history(FEATURE).await?;
        let view = self.member.read_keys().await?;
        let caller = caller::current();
        share.walk(&view, true, move |view| Ok(permits::<Shipped>(view, &caller, Need::AllLeases)?)).await?;
        let revision = view.position().revision;
        let header = Some(self.member.header(revision));
        let ids = match self.member.ask_etcd(|etcd| async move { etcd.leases().await }).await? {
            Some(ids) => ids,
            None => self.member.client.leases().await.map_err(errors::failed)?,
        };
        let reservation = share.reserve(within_limit(ids.len() * LISTED_LEASE_BYTES, &share)?).await?;
        let is_short = ids.len() <= SHORT_KEYS;
        let encode = move || {
            let leases = ids.into_iter().map(|id| LeaseStatus { id: id.0 }).collect();
            Ok(Reply::of(&LeaseLeasesResponse { header, leases }).with_reservation(reservation))
        };
        share.compute(is_short, encode).await
    }
}

/// Checks that the caller may access all keys of these leases.
async fn require_leases(
    view: &SharedEngine,
    access: Access,
    ids: &[LeaseId],
    share: &Share,
) -> Result<(), Status> {
    let caller = caller::current();
    let ids = ids.to_vec();
    let check = move |view: &Walk<'_>| {
        Ok(ids.iter().try_for_each(|id| permits::<Shipped>(view, &caller, Need::Lease(access, *id)))?)
    };
    // Only a user without the role root is checked against the keys.
    match try_without_disk(view, &check) {
        Some(outcome) => outcome,
        None => share.walk(view, true, check).await,
    }
}

/// A positive id. With 63 random bits, members need not agree on who uses which.
fn random_id() -> Result<LeaseId, Status> {
    let bits =
        getrandom::u64().map_err(|error| Status::internal(format!("cannot choose a lease id: {error}")))?;
    Ok(LeaseId((bits >> 1).max(1).cast_signed()))
}

/// Encodes `response` with the keys of a lease.
async fn with_keys(
    response: &LeaseTimeToLiveResponse,
    view: SharedEngine,
    id: LeaseId,
    share: &Share,
) -> Result<Reply, Status> {
    let mut bytes = response.encode_to_vec();
    let limit_bytes = share.limits().connection_reserved_bytes();
    let length = share.walk(&view, true, move |view| keys_length(view, id, limit_bytes)).await?;
    let is_short = length <= SHORT_BYTES as usize / 16 && !view.is_on_disk();
    let reservation = share.reserve(within_limit(length, share)?).await?;
    let encode = move || {
        bytes.reserve_exact(length);
        for key in Lease::keys(&view, id) {
            let key = key?;
            encode_key(KEYS_FIELD, WireType::LengthDelimited, &mut bytes);
            encode_varint(key.len() as u64, &mut bytes);
            bytes.extend_from_slice(&key);
        }
        Ok(Reply::encoded(bytes.into()).with_reservation(reservation))
    };
    share.compute(is_short, encode).await
}

/// The encoded length of a lease's keys, or some length above the limit.
fn keys_length(view: &Walk<'_>, id: LeaseId, limit_bytes: usize) -> Result<usize, Status> {
    let mut length = 0;
    for key in Lease::keys(view, id) {
        let key_bytes = key?.len();
        length += 1 + encoded_len_varint(key_bytes as u64) + key_bytes;
        if length > limit_bytes {
            break;
        }
    }
    Ok(length)
}

fn within_limit(bytes: usize, share: &Share) -> Result<usize, Status> {
    let limit_bytes = share.limits().connection_reserved_bytes();
    if bytes > limit_bytes {
        let limit = limit_bytes >> 20;
        return Err(Status::resource_exhausted(format!("the list would exceed the limit of {limit} MiB")));
    }
    Ok(bytes)
}
