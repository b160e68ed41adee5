//! Decides which calls count against a client's rate limit, and refuses those that exceed it.
//!
//! Only calls for keys, leases, locks and elections count. A refused renewal would end a lease, a refused probe would
//! restart a healthy process, and a refused login or change of a limit would lock the operator out.

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tonic::Status;

use super::trace::Trace;
use crate::core::kv::{EngineError, LeaseId};
use crate::core::machine::{Mode, Principal, Tables};
use crate::core::requests::rates::{Exceeded, Kind};
use crate::server::api::errors;
use crate::server::api::errors::rules::over_rate;
use crate::server::api::member::{Member, caller};
use crate::server::api::observe::{Origin, Request};
use crate::server::node::SharedEngine;
use crate::server::proto::method::{election, kv, lease, lock};

/// How long a refusal waits before it is sent. A client that retries at once would otherwise send far more requests
/// than it did without a limit, when each one waited for the log.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_millis(10);

/// The longest time for which a new watcher or a release waits for its client's rate.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The keys that `etcdctl endpoint health` and Kubernetes' API server read as a probe.
const PROBED_KEYS: [&[u8]; 2] = [b"health", b"/registry/health"];

/// A key of that name with a larger value belongs to an application, so its reads count.
const PROBED_BYTES_MAX: usize = 1024;

/// The rate that a call with one request counts against, if any.
fn kind_of(request: &Request<'_>) -> Option<Kind> {
    Some(match request.path {
        kv::PUT | kv::DELETE_RANGE | kv::COMPACT => Kind::Write,
        kv::TXN if request.subject.writes => Kind::Write,
        kv::RANGE | kv::RANGE_STREAM | kv::TXN => Kind::Read,
        lease::LEASE_TIME_TO_LIVE | lease::LEASE_LEASES | election::LEADER => Kind::Read,
        lease::LEASE_GRANT | lease::LEASE_REVOKE | lock::LOCK | lock::UNLOCK => Kind::Write,
        election::CAMPAIGN | election::PROCLAIM | election::RESIGN => Kind::Write,
        _ => return None,
    })
}

/// The principals that match a client. A revoked token still names its user, but must not use up that user's rates.
fn principals(origin: &Origin, is_authorized: bool) -> Vec<Principal> {
    let user = origin.user().filter(|_| is_authorized).map(|name| Principal::User(name.to_owned()));
    let certificate = origin.certificate.as_ref().map(|name| Principal::Certificate(name.to_string()));
    let address = origin.address.map(|address| Principal::Address(address.ip().to_canonical()));
    [user, certificate, address].into_iter().flatten().collect()
}

/// Logs a limit that the call exceeds, and returns it if it is enforced.
fn enforced(trace: &Trace, exceeded: Option<Exceeded>) -> Option<Exceeded> {
    let exceeded = exceeded?;
    trace.report_excess(&exceeded.limit);
    (exceeded.limit.mode == Mode::Enforce).then_some(exceeded)
}

/// What [`check`] leaves to be done before a request runs.
pub(super) enum Doubt {
    /// The request may be a probe, and has not been counted.
    Probe,
    /// The request exceeds an enforced limit.
    Over(Kind, Box<Exceeded>),
}

/// Counts the only request of the current call. `is_authorized` says whether its caller may use the method.
pub(super) fn check(trace: &Trace, is_authorized: bool) -> Result<Option<Doubt>, Status> {
    let request = trace.request();
    let Some(kind) = kind_of(&request) else { return Ok(None) };
    if request.path == kv::RANGE && request.subject.only_key().is_some_and(|key| PROBED_KEYS.contains(&key)) {
        return Ok(caller::with_member(Member::has_rate_limits)??.then_some(Doubt::Probe));
    }
    Ok(count(trace, kind, is_authorized)?.map(|exceeded| Doubt::Over(kind, Box::new(exceeded))))
}

/// Returns the enforced limit that the request exceeds. Otherwise its replies will count too.
fn count(trace: &Trace, kind: Kind, is_authorized: bool) -> Result<Option<Exceeded>, Status> {
    let request = trace.request();
    let identify = || principals(request.origin, is_authorized);
    let metered = caller::with_member(|member| member.meter(identify, kind, request.received_bytes))??;
    if let Some(meter) = metered.meter {
        trace.meter.get_or_init(|| meter);
    }
    Ok(enforced(trace, metered.exceeded))
}

/// Lets a probe or a release go on, and refuses any other request that is over its limit.
pub(super) async fn resolve(trace: &Trace, doubt: Doubt, is_authorized: bool) -> Result<(), Status> {
    let exceeded = match doubt {
        Doubt::Probe if has_small_value(&trace.request()).await? => None,
        Doubt::Probe => count(trace, Kind::Read, is_authorized)?,
        Doubt::Over(kind, exceeded) if is_release(&trace.request()).await? => {
            return delay(trace, kind, exceeded.wait).await;
        }
        Doubt::Over(_, exceeded) => Some(*exceeded),
    };
    exceeded.map_or(Ok(()), |exceeded| Err(over_rate(&exceeded.limit.principal)))
}

/// Answers a question about the latest view on another thread, because that may read the disk.
async fn look_up(
    question: impl FnOnce(&SharedEngine) -> Result<bool, EngineError> + Send + 'static,
) -> Result<bool, Status> {
    let view = caller::with_member(|member| member.client.latest())?;
    Ok(spawn_blocking(move || question(&view)).await.map_err(|_| errors::stopped())??)
}

async fn has_small_value(request: &Request<'_>) -> Result<bool, Status> {
    let key = request.subject.only_key().unwrap_or_default().to_vec();
    look_up(move |view| {
        Ok(view.index_get(&key)?.is_none_or(|(_, row)| row.value_bytes() <= PROBED_BYTES_MAX))
    })
    .await
}

/// Whether a request gives up a lease, a lock or a leadership. Its refusal would make other clients wait.
async fn is_release(request: &Request<'_>) -> Result<bool, Status> {
    let is_delete = match request.path {
        lease::LEASE_REVOKE => return Ok(true),
        lock::UNLOCK | election::RESIGN | kv::DELETE_RANGE => true,
        _ => request.subject.starts_with_delete(),
    };
    // etcd's clients release with a plain delete. The key of a candidate ends with its lease, in hexadecimal.
    let lease_in = |key: &[u8]| {
        let last = key.rsplit(|byte| *byte == b'/').next()?;
        i64::from_str_radix(str::from_utf8(last).ok()?, 16)
            .ok()
            .map(LeaseId)
            .filter(|id| *id != LeaseId::NONE)
    };
    let Some(key) = request.subject.only_key().filter(|_| is_delete) else { return Ok(false) };
    let Some(lease) = lease_in(key) else { return Ok(false) };
    let key = key.to_vec();
    look_up(move |view| Ok(view.index_get(&key)?.is_some_and(|(_, row)| row.lease() == lease))).await
}

/// Takes one read or write from the current caller's rates, without any bytes.
fn take_request(trace: &Trace, kind: Kind) -> Result<Option<Exceeded>, Status> {
    let metered = caller::with_member(|member| {
        member.meter(|| principals(trace.request().origin, member.knows_caller()), kind, 0)
    });
    Ok(metered??.exceeded)
}

/// Slows a request that is over its limit, but must not be refused.
async fn delay(trace: &Trace, kind: Kind, wait: Duration) -> Result<(), Status> {
    sleep(wait.min(DELAY_MAX)).await;
    if wait <= DELAY_MAX {
        take_request(trace, kind)?;
    }
    Ok(())
}

/// Counts a new watcher as a read. One over the rate is delayed and never refused: it may resume a running watch, and
/// clients do not retry a watcher that is cancelled.
pub(crate) async fn pace_watcher(trace: &Trace) -> Result<(), Status> {
    match enforced(trace, take_request(trace, Kind::Read)?) {
        Some(exceeded) => delay(trace, Kind::Read, exceeded.wait).await,
        None => Ok(()),
    }
}
