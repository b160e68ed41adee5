//! Counts every call against its client's rate limit, and refuses or delays those that exceed it.
//!
//! Only calls for keys, leases, locks and elections are refused. A refused renewal would end a lease, a refused probe would
//! restart a healthy process, and a refused login or change of a limit would lock the operator out. Those calls pay and
//! never wait. All other calls wait their turn, and then pay.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tonic::Status;

use super::Remote;
use super::budget::Share;
use super::inbound::WindowUse;
use super::trace::Trace;
use crate::core::kv::{EngineError, LeaseId};
use crate::core::machine::{Mode, Principal, RateLimit, Tables};
use crate::core::requests::rates::{Class, Cost, Kind};
use crate::server::api::errors;
use crate::server::api::errors::rules::over_rate;
use crate::server::api::member::rates::Metered;
use crate::server::api::member::{Member, caller};
use crate::server::api::observe::Request;
use crate::server::node::SharedEngine;
use crate::server::proto::method::{auth, cluster, election, health, kv, lease, limits, lock, maintenance};

/// How long a refusal waits before it is sent. A client that retries at once would otherwise send far more requests
/// than it did without a limit, when each one waited for the log.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_millis(10);

/// The keys that `etcdctl endpoint health` and Kubernetes' API server read as a probe.
const PROBED_KEYS: [&[u8]; 2] = [b"health", b"/registry/health"];

/// A key of that name with a larger value belongs to an application, so its reads count.
const PROBED_BYTES_MAX: usize = 1024;

/// The class of a call with one request. A method that is not listed waits its turn, so a new one cannot escape.
fn class_of(request: &Request<'_>) -> Class {
    match request.path {
        kv::RANGE | kv::PUT | kv::DELETE_RANGE | kv::TXN | kv::RANGE_STREAM | kv::COMPACT => Class::Keys,
        election::OBSERVE => Class::Events,
        // `etcdctl endpoint health` lists the alarms, and clients probe a member with `Status`.
        maintenance::ALARM if !request.subject.writes => Class::Liveness,
        health::CHECK | health::WATCH | maintenance::STATUS => Class::Liveness,
        // Clients and `dkv limit list` find the other members with this call.
        cluster::MEMBER_LIST => Class::Liveness,
        path if [lease::PREFIX, lock::PREFIX, election::PREFIX].iter().any(|it| path.starts_with(it)) => {
            Class::Keys
        }
        _ => Class::Other,
    }
}

/// Whether the operator needs a call to lift a limit. Logins wait for their turn to be hashed instead.
fn lifts_limits(request: &Request<'_>) -> bool {
    request.path == auth::AUTHENTICATE || request.path.starts_with(limits::PREFIX)
}

fn cost_of(request: &Request<'_>, class: Class) -> Cost {
    let kind = if request.is_change() { Kind::Write } else { Kind::Read };
    Cost { class, kind: Some(kind), bytes: request.received_bytes }
}

fn principals(user: Option<&str>, certificate: Option<&str>, address: Option<SocketAddr>) -> Vec<Principal> {
    let user = user.map(|name| Principal::User(name.to_owned()));
    let certificate = certificate.map(|name| Principal::Certificate(name.to_owned()));
    let address = address.map(|address| Principal::Address(address.ip().to_canonical()));
    [user, certificate, address].into_iter().flatten().collect()
}

/// The principals that match a caller. A revoked token still names its user, but must not use up that user's rates.
fn identify(trace: &Trace, member: &Member) -> Vec<Principal> {
    let origin = trace.request().origin;
    let user = origin.user().filter(|_| member.knows_caller());
    principals(user, origin.certificate.as_deref(), origin.address)
}

/// A request that exceeds an enforced limit.
pub(crate) struct Excess {
    limit: RateLimit,
    cost: Cost,
    metered: Metered,
}

/// Counts a request, and logs a limit that it exceeds. Unless that is enforced, `keep` gets the payers of its reply.
fn admit(
    trace: &Trace,
    cost: Cost,
    keep: impl FnOnce(&Member, Metered),
) -> Result<Option<Box<Excess>>, Status> {
    caller::with_member(|member| {
        let mut metered = member.admit(|| identify(trace, member), cost)?;
        if let Some(exceeded) = metered.exceeded.take() {
            trace.report_excess(&exceeded.limit);
            if exceeded.limit.mode == Mode::Enforce {
                return Ok(Some(Box::new(Excess { limit: exceeded.limit, cost, metered })));
            }
        }
        keep(member, metered);
        Ok(None)
    })?
}

/// Counts a request and its replies, unless it exceeds an enforced limit.
fn count(trace: &Trace, cost: Cost) -> Result<Option<Box<Excess>>, Status> {
    admit(trace, cost, |member, metered| trace.set_meter(member.meter(metered)))
}

/// Counts a request and its replies, whatever the limits say.
fn pay(trace: &Trace, cost: Cost) -> Result<(), Status> {
    caller::with_member(|member| {
        let metered = member.pay(|| identify(trace, member), cost)?;
        trace.set_meter(member.meter(metered));
        Ok(())
    })?
}

impl Excess {
    /// Waits for the request's turn, and counts it. Returns the payers of its reply.
    async fn wait(self, member: &Member) -> Result<Metered, Status> {
        let Excess { limit, cost, mut metered } = self;
        let payer = member.wait_for_turn(&limit, &metered.client, cost).await?;
        metered.payers.extend(payer);
        Ok(metered)
    }

    /// Waits for the request's turn, and counts it and its replies.
    pub(crate) async fn wait_and_count(self, trace: &Trace) -> Result<(), Status> {
        let member = caller::member()?;
        let metered = self.wait(&member).await?;
        trace.set_meter(member.meter(metered));
        Ok(())
    }
}

/// What [`check`] leaves to be done before a request runs.
pub(super) enum Doubt {
    /// The request may be a probe, and has not been counted.
    Probe,
    Over(Box<Excess>),
}

/// Counts the only request of the current call.
pub(super) fn check(trace: &Trace) -> Result<Option<Doubt>, Status> {
    let request = trace.request();
    if request.path == kv::RANGE && request.subject.only_key().is_some_and(|key| PROBED_KEYS.contains(&key)) {
        return Ok(caller::with_member(Member::has_rate_limits)??.then_some(Doubt::Probe));
    }
    let cost = cost_of(&request, class_of(&request));
    if cost.class == Class::Liveness || lifts_limits(&request) {
        return pay(trace, cost).map(|()| None);
    }
    Ok(count(trace, cost)?.map(Doubt::Over))
}

/// Lets a probe go on, and refuses or delays a request that is over its limit. `is_authorized` says whether its caller
/// may use the method.
pub(super) async fn resolve(
    trace: &Trace,
    share: &Share,
    doubt: Doubt,
    is_authorized: bool,
) -> Result<(), Status> {
    let request = trace.request();
    let excess = match doubt {
        Doubt::Probe if has_small_value(&request).await? => {
            return pay(trace, cost_of(&request, Class::Liveness));
        }
        Doubt::Probe => count(trace, cost_of(&request, Class::Keys))?,
        Doubt::Over(excess) => Some(excess),
    };
    let Some(excess) = excess else { return Ok(()) };
    // A call that fails anyway must not take the turn of one that does not.
    let may_wait = is_authorized && (excess.cost.class != Class::Keys || is_release(&request).await?);
    if !may_wait {
        return Err(over_rate(&excess.limit.principal));
    }
    let _place = share.waiting_place().ok_or_else(errors::too_many)?;
    excess.wait_and_count(trace).await?;
    // The caller may have lost its rights meanwhile.
    caller::admit().await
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

/// Counts a new watcher as a read. One over the rate is delayed and not refused: it may resume a running watch, and
/// clients do not retry a watcher that is cancelled. Its bytes count with the stream's [events](count_events).
pub(crate) async fn pace_watcher(trace: &Trace, window: &WindowUse) -> Result<(), Status> {
    let cost = Cost { class: Class::Keys, kind: Some(Kind::Read), bytes: 0 };
    if let Some(excess) = admit(trace, cost, |_, _| ())? {
        // The requests behind this one would fill the window, and the connection's renewals could then not be sent.
        if window.is_above_half() {
            return Err(over_rate(&excess.limit.principal));
        }
        let member = caller::member()?;
        excess.wait(&member).await?;
    }
    Ok(())
}

/// Counts the events that a stream sends next. If the client is over its rate, they must [wait](Excess::wait_and_count).
pub(crate) fn count_events(trace: &Trace) -> Result<Option<Box<Excess>>, Status> {
    count(trace, Cost { class: Class::Events, kind: None, bytes: trace.take_unpaid_bytes() })
}

/// Counts the bytes of the renewals that a stream has received, and of their replies. They are no writes, because a client
/// cannot renew less often.
pub(crate) fn pay_for_renewals(trace: &Trace) -> Result<(), Status> {
    pay(trace, Cost { class: Class::Liveness, kind: None, bytes: trace.take_unpaid_bytes() })
}

/// Counts a request that was too large, malformed or late as a read, and delays its error like a refusal.
pub(super) async fn pay_for_unreadable(trace: &Trace) -> Result<(), Status> {
    if caller::with_member(Member::has_rate_limits)?? {
        let bytes = trace.request().received_bytes;
        pay(trace, Cost { class: Class::Keys, kind: Some(Kind::Read), bytes })?;
        sleep(REFUSAL_DELAY).await;
    }
    Ok(())
}

/// Counts a request for a monitoring route as a probe. Its reply has no keys, and does not count.
pub(crate) fn pay_for_page(member: &Member, remote: &Remote) {
    let identify = || principals(None, remote.certificate.as_deref(), remote.address);
    // A probe must be answered even if the limits cannot be read. The member logs that error.
    drop(member.pay(identify, Cost { class: Class::Liveness, kind: Some(Kind::Read), bytes: 0 }));
}
