//! Adds what only the API knows to the [observations](crate::core::health::Observations) of a member: its clients' calls,
//! the rate limits, the takeover, and the data groups.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::observe::Closure;
use super::router::Router;
use crate::core::health::Observations;
use crate::core::machine::Mode;
use crate::server::node::metrics::DROPPED_AUDIT_LINES;
use crate::server::proto::dkv;

/// Makes this API a source of its member's verdict, for as long as it exists.
pub(super) fn contribute(router: &Arc<Router>) {
    let weak = Arc::downgrade(router);
    router.member.client.metrics().health.set_observer(Box::new(move |observations| {
        if let Some(router) = weak.upgrade() {
            observe(&router, observations);
        }
    }));
}

fn observe(router: &Router, observations: &mut Observations) {
    let Router { member, intake, .. } = router;
    let calls = &intake.calls;
    let now = Instant::now();
    observations.writes = calls.writes.observe(now);
    observations.reads = calls.reads.observe(now);
    observations.memory.refused_calls = intake.budget.refused_calls.get();
    observations.rejected_connections = calls.closures.count(Closure::ConnectionLimit);
    observations.closed_connections =
        calls.closures.count(Closure::Memory) + calls.closures.count(Closure::Http2Limit);
    // The count is of the whole process, which may embed other members too.
    if calls.observers.audit.is_some() {
        observations.dropped_audit_lines = DROPPED_AUDIT_LINES.load(Ordering::Relaxed);
    }
    observations.has_open_peer_port = member.has_open_peer_port();
    observations.takeover = router.takeover.observe();
    // Limits that cannot be read fail the calls that need them, which is a symptom.
    for (limit, exceeded) in member.rate_limits().unwrap_or_default() {
        if limit.mode == Mode::Enforce {
            observations.rate_limits.insert(dkv::Principal::from(limit.principal).to_string(), exceeded);
        }
    }
    if let Some(shards) = router.backend.shards() {
        shards.observe(observations);
    }
}
