//! The calls to one member of etcd, as the user of `--takeover-user-file` or `--takeover-cert-file`.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tonic::{Request, Status};

use super::capped::Capped;
use crate::core::kv::{LeaseId, Revision};
use crate::core::machine::FOREIGN_REVISION_MAX;
use crate::core::takeover::{AccountsMark, Alarm};
use crate::server::api::errors;
use crate::server::client::{
    Connection, Dialer, LinkAccess, Login, call, call_continued, call_each, call_streaming, cause, is_denied,
};
use crate::server::outside::{Boundary, Responses};
use crate::server::proto::{self, AlarmAction, AlarmType, EtcdVersion, ResponseHeader, method};

/// How long etcd may take for a call of the takeover itself.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The bytes that may be in flight on one stream. A watch that is not read must leave room for the other calls.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 * STREAM_WINDOW_BYTES;

/// More than the reply to any write that a member admits.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// The most that a list of leases, users or keys may have.
const LIST_BYTES_MAX: usize = 64 << 20;

/// The most that any other answer to the takeover itself may have. Many such calls run at once.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// etcd sends a snapshot in chunks of 32 KiB.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// The first release with the fixes for etcd's issues 18089 and 19179.
const FIRST_WITH_ALL_DELETES: EtcdVersion = EtcdVersion::new(5, 18);

/// How many leases are looked up at once.
const LOOKUPS_MAX: usize = 64;

/// How much of etcd's error message is kept.
const MESSAGE_CHARS_MAX: usize = 240;

/// A connection to a member of etcd. After a panic of its client every call fails, so the next probe replaces it.
pub(crate) struct Etcd {
    pub(crate) url: String,
    /// The cluster id that the answers must have.
    pub(crate) cluster: u64,
    boundary: Boundary,
    connection: Connection,
}

impl Etcd {
    /// Connects with the files as they are now.
    pub(crate) async fn connect(url: &str, cluster: u64, access: &LinkAccess) -> Result<Etcd, Status> {
        let access = access.clone();
        let address = url.to_owned();
        let prepared =
            spawn_blocking(move || prepare(address, &access)).await.map_err(|_| errors::stopped())?;
        let (endpoint, login) = prepared.map_err(Status::unavailable)?;
        let boundary = Boundary::new("etcd");
        let endpoint = endpoint.with(|http2| http2.executor(boundary.clone()));
        let connect = async {
            boundary.call(endpoint.connect()).await?.map_err(|error| Status::unavailable(cause(&error)))
        };
        let connection = login.over(url, in_time(connect).await?);
        Ok(Etcd { url: url.to_owned(), cluster, boundary, connection })
    }

    fn limited(&self, bytes_max: usize) -> Connection {
        self.connection.clone().with_response_limit(bytes_max)
    }

    async fn call_within<I, O>(&self, bytes_max: usize, method: &'static str, request: I) -> Result<O, Status>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        self.boundary.call(call::<I, O>(self.limited(bytes_max), method, request)).await?
    }

    /// Makes one call for a client. The caller limits its time.
    pub(crate) async fn call<I, O>(&self, method: &'static str, request: I) -> Result<O, Status>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        self.call_within(RESPONSE_BYTES_MAX, method, request).await
    }

    /// Makes one call within [`ANSWER_TIMEOUT`].
    pub(crate) async fn ask<I, O>(&self, method: &'static str, request: I) -> Result<O, Status>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        in_time(self.call_within(ANSWER_BYTES_MAX, method, request)).await
    }

    /// As [`ask`](Etcd::ask), for an answer that may be long.
    pub(crate) async fn list<I, O>(&self, method: &'static str, request: I) -> Result<O, Status>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        in_time(self.call_within(LIST_BYTES_MAX, method, request)).await
    }

    /// Reads keys within [`ANSWER_TIMEOUT`].
    pub(crate) async fn range(&self, request: proto::RangeRequest) -> Result<proto::RangeResponse, Status> {
        self.list::<_, Capped<_>>(method::kv::RANGE, request).await?.whole()
    }

    /// Starts the download of a snapshot. The caller limits its time.
    pub(crate) async fn snapshot(&self) -> Result<Responses<proto::SnapshotResponse>, Status> {
        let request = Request::new(proto::SnapshotRequest {});
        let connection = self.limited(CHUNK_BYTES_MAX);
        self.boundary.open(call_streaming(connection, method::maintenance::SNAPSHOT, request)).await
    }

    /// Starts a watch whose responses have at most `bytes_max`. The caller limits its time.
    pub(crate) async fn watch(
        &self,
        request: Request<proto::WatchRequest>,
        bytes_max: usize,
    ) -> Result<Responses<Capped<proto::WatchResponse>>, Status> {
        let connection = self.limited(bytes_max);
        self.boundary
            .open(call_continued(connection, method::watch::WATCH, request, tokio_stream::pending))
            .await
    }

    /// The revision in a header. A connection reconnects by itself, so each answer must show its cluster.
    pub(crate) fn revision_of(&self, header: Option<&ResponseHeader>) -> Result<Revision, Status> {
        let header = header.filter(|header| header.cluster_id == self.cluster);
        let header =
            header.ok_or_else(|| Status::unavailable("another cluster answers at etcd's address"))?;
        // Replies and waits compute with this number.
        match u64::try_from(header.revision) {
            Ok(revision @ ..=FOREIGN_REVISION_MAX) => Ok(Revision(revision)),
            _ => Err(Status::internal(format!("etcd reports the impossible revision {}", header.revision))),
        }
    }

    /// Makes a linearizable read at a revision, where 0 is the latest.
    async fn read_at(&self, revision: Revision) -> Result<Option<ResponseHeader>, Status> {
        let revision = revision.0.cast_signed();
        let request = proto::RangeRequest { key: vec![0], revision, count_only: true, ..Default::default() };
        let response: proto::RangeResponse = self.ask(method::kv::RANGE, request).await?;
        Ok(response.header)
    }

    /// A revision that has every write which etcd acknowledged before the call.
    pub(crate) async fn revision(&self) -> Result<Revision, Status> {
        self.revision_of(self.read_at(Revision(0)).await?.as_ref())
    }

    /// Whether a revision is still in etcd's history.
    pub(crate) async fn has_revision(&self, revision: Revision) -> Result<bool, Status> {
        match self.read_at(revision).await {
            Err(error) if is_compacted(&error) => Ok(false),
            read => read.map(|_| true),
        }
    }

    /// Whether this release may leave out deletes when a watch passes the revision of a compaction.
    pub(crate) async fn loses_deletes(&self) -> Result<bool, Status> {
        let status: proto::StatusResponse = self.ask(method::maintenance::STATUS, ()).await?;
        Ok(status.version.parse().ok() < Some(FIRST_WITH_ALL_DELETES))
    }

    /// The state of the users and roles. This call passes through etcd's log, so it also shows a quorum.
    pub(crate) async fn accounts(&self) -> Result<AccountsMark, Status> {
        let status: proto::AuthStatusResponse = self.ask(method::auth::AUTH_STATUS, ()).await?;
        self.revision_of(status.header.as_ref())?;
        Ok(AccountsMark { revision: status.auth_revision.saturating_sub(1), is_enabled: status.enabled })
    }

    pub(crate) async fn alarms(&self) -> Result<Vec<Alarm>, Status> {
        self.alarm(proto::AlarmRequest::default()).await
    }

    /// Raises or disarms a fence.
    pub(crate) async fn set_fence(&self, action: AlarmAction, fence: Alarm) -> Result<(), Status> {
        let alarm = AlarmType::Corrupt.into();
        self.alarm(proto::AlarmRequest { action: action.into(), member_id: fence.member, alarm })
            .await
            .map(drop)
    }

    async fn alarm(&self, request: proto::AlarmRequest) -> Result<Vec<Alarm>, Status> {
        let response: proto::AlarmResponse = self.ask(method::maintenance::ALARM, request).await?;
        self.revision_of(response.header.as_ref())?;
        let convert = |found: &proto::AlarmMember| Alarm {
            member: found.member_id,
            is_corrupt: found.alarm == i32::from(AlarmType::Corrupt),
        };
        Ok(response.alarms.iter().map(convert).collect())
    }

    /// Fails unless etcd refuses a write. The write revokes the lease 0, which never exists.
    pub(crate) async fn check_fenced(&self) -> Result<(), Status> {
        match self.ask::<_, ()>(method::lease::LEASE_REVOKE, proto::LeaseRevokeRequest { id: 0 }).await {
            Err(error) if is_fenced(&error) => Ok(()),
            Err(error) if error.code() != tonic::Code::NotFound => Err(error),
            _ => Err(Status::failed_precondition("etcd takes writes in spite of the fence")),
        }
    }

    /// All leases that etcd granted before the call, unless they have ended.
    pub(crate) async fn leases(&self) -> Result<Vec<LeaseId>, Status> {
        // A member lists its own leases, so it must first catch up. A proxy might pass the calls to two members.
        let reader = self.read_at(Revision(0)).await?.map(|header| header.member_id);
        let list: proto::LeaseLeasesResponse = self.list(method::lease::LEASE_LEASES, ()).await?;
        self.revision_of(list.header.as_ref())?;
        if list.header.map(|header| header.member_id) != reader {
            return Err(Status::unavailable(
                "several members answer at one address: name etcd's own addresses",
            ));
        }
        Ok(list.leases.iter().map(|lease| LeaseId(lease.id)).collect())
    }

    pub(crate) async fn time_to_live(&self, id: LeaseId) -> Result<proto::LeaseTimeToLiveResponse, Status> {
        self.ask(method::lease::LEASE_TIME_TO_LIVE, proto::LeaseTimeToLiveRequest { id: id.0, keys: false })
            .await
    }

    /// The granted time to live of those of these leases that exist.
    pub(crate) async fn granted(self: &Arc<Self>, ids: &[LeaseId]) -> Result<BTreeMap<LeaseId, u64>, Status> {
        let mut granted = BTreeMap::new();
        for ids in ids.chunks(LOOKUPS_MAX) {
            let lookups = ids.iter().map(|&id| {
                let etcd = Arc::clone(self);
                async move { etcd.time_to_live(id).await }
            });
            let mut lookups = JoinSet::from_iter(lookups);
            while let Some(found) = lookups.join_next().await {
                let lease = found.map_err(|_| errors::stopped())??;
                if lease.granted_ttl > 0 {
                    granted.insert(LeaseId(lease.id), lease.granted_ttl.cast_unsigned());
                }
            }
        }
        Ok(granted)
    }

    /// Renews leases, and returns the time to live of each, or 0 if it does not exist.
    pub(crate) async fn renew(&self, ids: &[LeaseId]) -> Result<Vec<u64>, Status> {
        let requests = ids.iter().map(|id| proto::LeaseKeepAliveRequest { id: id.0 }).collect();
        let renewals = call_each(self.limited(ANSWER_BYTES_MAX), method::lease::LEASE_KEEP_ALIVE, requests);
        let responses: Vec<proto::LeaseKeepAliveResponse> = self.boundary.call(renewals).await??;
        let ttl = |response: &proto::LeaseKeepAliveResponse| {
            self.revision_of(response.header.as_ref())?;
            Ok(response.ttl.max(0).cast_unsigned())
        };
        responses.iter().map(ttl).collect()
    }
}

/// Reads the credentials for a URL. It blocks its thread.
fn prepare(url: String, access: &LinkAccess) -> Result<(Dialer, Login), String> {
    let mut config = None;
    if url.starts_with("https://") {
        let tls = access
            .tls
            .as_ref()
            .ok_or("https needs `dkv serve --takeover-trusted-ca-file` on every member")?;
        config = Some(tls.config().map_err(|error| error.to_string())?);
    }
    let endpoint = Dialer::new(&url, config).map_err(|error| error.to_string())?;
    let endpoint = endpoint.with(|http2| {
        http2
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
    });
    let Some(file) = &access.user else { return Ok((endpoint, Login::default())) };
    let user = file.read().map_err(|error| error.to_string())?;
    Ok((endpoint, Login::of(user)))
}

async fn in_time<T>(work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let silent = |_| Status::deadline_exceeded(format!("no answer for {} s", ANSWER_TIMEOUT.as_secs()));
    timeout(ANSWER_TIMEOUT, work).await.map_err(silent)?
}

/// Whether etcd has refused a write because of a `CORRUPT` alarm. Such a write has no effect.
pub(crate) fn is_fenced(error: &Status) -> bool {
    error.message() == "etcdserver: corrupt cluster"
}

pub(crate) fn is_compacted(error: &Status) -> bool {
    error.message() == errors::compacted().message()
}

/// Describes a failed call for the operator.
pub(crate) fn explain(error: &Status) -> String {
    let message = error.message().chars().filter(|one| !one.is_control()).take(MESSAGE_CHARS_MAX).collect();
    match error.source() {
        Some(source) => cause(source),
        None if is_denied(error) => format!(
            "{message}: every member needs a user with the role root in etcd, from `dkv serve --takeover-user-file` \
             or --takeover-cert-file"
        ),
        None => message,
    }
}
