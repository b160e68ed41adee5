//! The metrics of quotas and rate limits. The labels name rules and never clients, so the number of rules bounds them.

use std::fmt;

use prometheus_client::metrics::MetricType::{Counter, Gauge};

use super::links::encoded_label;
use super::{Exporter, Labels};
use crate::core::machine::{Mode, QuotaState, RateLimit};
use crate::server::api::member::Member;
use crate::server::proto::dkv;

fn mode_label(mode: Mode) -> (&'static str, String) {
    ("mode", if mode == Mode::Enforce { "enforce" } else { "log-only" }.to_owned())
}

fn rate_labels(limit: RateLimit) -> Labels {
    let dkv::Principal { kind, name } = limit.principal.into();
    vec![("kind", kind), encoded_label("name", name.as_bytes()), mode_label(limit.mode)]
}

/// Rules that cannot be read are left out here. The member logs that error, and the calls that need them return it.
pub(super) fn export(out: &mut Exporter<'_>, member: &Member) -> fmt::Result {
    let mut used = Vec::new();
    let mut limits = Vec::new();
    let mut exceeded = Vec::new();
    for QuotaState { quota, usage, .. } in QuotaState::all(&*member.client.latest()).unwrap_or_default() {
        let prefix = encoded_label("prefix", &quota.prefix);
        for (resource, amount, limit) in
            [("keys", usage.keys, quota.keys_max), ("bytes", usage.bytes, quota.bytes_max)]
        {
            let labels = vec![prefix.clone(), ("resource", resource.to_owned())];
            // The encoder refuses the highest integers.
            limits.extend(limit.map(|limit| (labels.clone(), limit.min(i64::MAX.cast_unsigned()))));
            used.push((labels, amount));
        }
        exceeded.push((vec![prefix, mode_label(quota.mode)], usage.exceeded));
    }
    out.family(
        Gauge,
        "dkv_prefix_quota_used",
        "The keys or bytes under a quota, by prefix and resource.",
        used,
    )?;
    out.family(Gauge, "dkv_prefix_quota_limit", "The limits of a quota, by prefix and resource.", limits)?;
    out.family(
        Counter,
        "dkv_prefix_quota_exceeded_total",
        "Writes over a quota, by prefix and mode. Every member reports those of the whole cluster.",
        exceeded,
    )?;
    let rates = member.rate_limits().unwrap_or_default().into_iter();
    out.family(
        Counter,
        "dkv_rate_limit_exceeded_total",
        "Requests over a rate limit at this member, by the kind, name and mode of the limit.",
        rates.map(|(limit, exceeded)| (rate_labels(limit), exceeded)).collect(),
    )
}
