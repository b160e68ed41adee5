//! Keeps a lease alive at any member, for `lease keep-alive` and `lock`.

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

use super::output::warn;
use super::request::HexLease;
use crate::server::client::{ClientError, Endpoints, Failover, call, request_timeout, requiring_leader};
use crate::server::proto::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, method};

/// A lease is renewed this often per time to live, so that it survives a renewal that fails.
const RENEWALS_PER_TTL: u32 = 3;

#[derive(Debug, thiserror::Error)]
pub(super) enum RenewalError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("lease {0} may have expired: no member renewed it in time")]
    Late(HexLease),
    #[error("lease {0} has expired or was revoked")]
    Ended(HexLease),
}

pub(super) struct Renewals<'a> {
    members: &'a Endpoints,
    failover: Failover<'a>,
    id: HexLease,
    margin: Duration,
    /// When the last acknowledged renewal was sent, and for how long the lease certainly lives from then.
    latest: Option<(Instant, Duration)>,
}

impl<'a> Renewals<'a> {
    /// The renewals fail `margin` before the lease can expire.
    pub(super) fn new(
        failover: Failover<'a>,
        members: &'a Endpoints,
        id: HexLease,
        margin: Duration,
    ) -> Self {
        Renewals { members, failover, id, margin, latest: None }
    }

    /// Renews the lease when that is due, and returns its time to live.
    pub(super) async fn next(&mut self) -> Result<i64, RenewalError> {
        if let Some((renewed, ttl)) = self.latest {
            sleep_until(renewed + ttl / RENEWALS_PER_TTL).await;
        }
        loop {
            let sent = Instant::now();
            let answer = timeout(self.attempt_limit()?, self.renew()).await;
            match answer.unwrap_or_else(|_| Err(self.failover.timed_out())) {
                Ok(..=0) => return Err(RenewalError::Ended(self.id)),
                Ok(ttl) => {
                    self.failover.succeeded();
                    // Renewing early does no harm, and this keeps the sums in range.
                    let seconds = u32::try_from(ttl).unwrap_or(u32::MAX);
                    self.latest = Some((sent, Duration::from_secs(seconds.into())));
                    return Ok(ttl);
                }
                Err(error) => {
                    if let Some(error) = self.failover.recover(error).await? {
                        warn(&format_args!("{error}; reconnecting"));
                    }
                }
            }
        }
    }

    /// A silent member must leave time to ask another.
    fn attempt_limit(&self) -> Result<Duration, RenewalError> {
        let Some((renewed, ttl)) = self.latest else { return Ok(request_timeout()) };
        let usable = ttl.saturating_sub(self.margin);
        let left = usable.checked_sub(renewed.elapsed()).ok_or(RenewalError::Late(self.id))?;
        Ok(left.min(usable / RENEWALS_PER_TTL).min(request_timeout()))
    }

    /// Renews the lease once, on a stream of one request.
    async fn renew(&mut self) -> Result<i64, ClientError> {
        let request = requiring_leader(LeaseKeepAliveRequest { id: self.id.0 });
        let response = call::<LeaseKeepAliveRequest, LeaseKeepAliveResponse>(
            self.failover.channel().await?,
            method::lease::LEASE_KEEP_ALIVE,
            request,
        );
        Ok(response.await.map_err(|status| self.members.failed(status))?.ttl)
    }
}
