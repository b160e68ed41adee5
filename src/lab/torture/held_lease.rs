//! A lease that a client renews in time at one member, and that must therefore survive.
//!
//! It has no keys, so its end takes no revision and the history does not need it.

use std::time::Duration;

use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::churn::RETRY_PAUSE;
use super::regions::WRITE_TIMEOUT;
use super::requests::{endpoint, within};
use super::service::SERVICE_TIMEOUT;
use crate::server::client::{call, call_bidirectional};
use crate::server::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, method,
};

/// One large write takes 4 s on the small share of `uneven-shares`. A renewal may wait behind one, but not behind two.
pub(super) const TTL: Duration = Duration::from_secs(6);
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// Dropping this abandons the lease.
pub(super) struct HeldLease {
    channel: Channel,
    id: i64,
    _renewals: JoinSet<()>,
}

/// Repeats a request until it succeeds, for up to [`SERVICE_TIMEOUT`].
async fn persist<T>(request: impl AsyncFn() -> Result<T, Status>) -> Result<T, Status> {
    let deadline = Instant::now() + SERVICE_TIMEOUT;
    loop {
        match within(WRITE_TIMEOUT, request()).await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}

/// Opens a stream with its first renewal. The stream ends when the sender is dropped.
async fn open(
    channel: Channel,
    id: i64,
) -> Result<(UnboundedSender<LeaseKeepAliveRequest>, Streaming<LeaseKeepAliveResponse>), Status> {
    let (renewals, receiver) = mpsc::unbounded_channel();
    renewals.send(LeaseKeepAliveRequest { id }).expect("the receiver exists");
    let requests = UnboundedReceiverStream::new(receiver);
    Ok((renewals, call_bidirectional(channel, method::lease::LEASE_KEEP_ALIVE, requests).await?))
}

/// Renews a lease until the stream ends. A renewal does not wait for the answer to the previous one, which may be slow.
async fn renew(channel: Channel, id: i64) -> Option<()> {
    let (renewals, mut responses) = open(channel, id).await.ok()?;
    let mut ticks = interval_at(Instant::now() + RENEWAL_INTERVAL, RENEWAL_INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => renewals.send(LeaseKeepAliveRequest { id }).ok()?,
            response = responses.message() => response.ok()?.map(drop)?,
        }
    }
}

async fn renew_forever(channel: Channel, id: i64) {
    loop {
        renew(channel.clone(), id).await;
        sleep(RETRY_PAUSE).await;
    }
}

impl HeldLease {
    /// Grants a lease at the member with this client address, and begins to renew it there.
    pub(super) async fn grant(address: &str) -> Result<HeldLease, Status> {
        let channel = endpoint(address).connect_lazy();
        let grant = async || {
            let request = LeaseGrantRequest { ttl: TTL.as_secs().cast_signed(), id: 0 };
            call::<_, LeaseGrantResponse>(channel.clone(), method::lease::LEASE_GRANT, request).await
        };
        let id = persist(grant).await?.id;
        let renewals = JoinSet::from_iter([renew_forever(channel.clone(), id)]);
        Ok(HeldLease { channel, id, _renewals: renewals })
    }

    /// Whether the cluster still renews the lease.
    pub(super) async fn is_alive(&self) -> Result<bool, Status> {
        persist(async || {
            let (_renewals, mut responses) = open(self.channel.clone(), self.id).await?;
            let response =
                responses.message().await?.ok_or_else(|| Status::unavailable("the stream ended"))?;
            Ok(response.ttl > 0)
        })
        .await
    }
}
