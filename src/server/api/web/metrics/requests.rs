//! etcd's metrics of requests by type. A scrape derives them from the counts of gRPC calls, so a call pays nothing for them.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::metrics::MetricType;

use super::{Exporter, method_labels};
use crate::server::api::grpc::client_version::ClientVersion;
use crate::server::api::grpc::counters::{Calls, Outcome};
use crate::server::node::metrics::Histogram;
use crate::server::proto::method::{auth, kv, lease, maintenance};

pub(super) fn export(out: &mut Exporter<'_>, calls: &Calls) -> fmt::Result {
    durations(out, calls)?;
    versions(out, calls)
}

/// etcd's name for a request, if it measures that request.
fn request_type(path: &str, outcome: Outcome) -> Option<String> {
    let (_, name) = path.rsplit_once('/')?;
    match path {
        kv::TXN if !outcome.writes => Some("ReadonlyTxn".to_owned()),
        kv::COMPACT => Some("Compaction".to_owned()),
        lease::LEASE_GRANT | lease::LEASE_REVOKE | maintenance::ALARM => Some(name.to_owned()),
        _ if path.starts_with(kv::PREFIX) => Some(name.to_owned()),
        _ if path.starts_with(auth::PREFIX) => Some(format!("Auth{}", name.trim_start_matches("Auth"))),
        _ => None,
    }
}

fn durations(out: &mut Exporter<'_>, calls: &Calls) -> fmt::Result {
    let methods = calls.methods();
    let mut requests = BTreeMap::<_, Vec<_>>::new();
    let mut ranges = BTreeMap::<_, Vec<_>>::new();
    for (path, method) in &methods {
        for (outcome, times) in method.durations_by_outcome() {
            let success = ("success", outcome.is_success.to_string());
            if [kv::RANGE, kv::RANGE_STREAM].contains(&path.as_str()) {
                ranges.entry(vec![success.clone()]).or_default().push(times);
            }
            if let Some(name) = request_type(path, outcome) {
                requests.entry(vec![success, ("type", name)]).or_default().push(times);
            }
        }
    }
    for (name, help, series) in [
        ("etcd_server_request_duration_seconds", "The time of a request, by type and success.", requests),
        (
            "etcd_server_range_duration_seconds",
            "The whole time of a range or a range stream, by success.",
            ranges,
        ),
    ] {
        let sums = Vec::from_iter(series.values().map(|parts| Histogram::sum(parts)));
        out.histograms(name, help, series.into_keys().zip(&sums).collect())?;
    }
    Ok(())
}

fn versions(out: &mut Exporter<'_>, calls: &Calls) -> fmt::Result {
    let mut counts = BTreeMap::<_, u64>::new();
    for (path, method) in calls.methods() {
        let kind = if method_labels(&path)[0].1 == "unary" { "unary" } else { "stream" };
        for version in ClientVersion::all() {
            let count = method.started_by(version);
            // One series of each type exists from the start.
            if count > 0 || version == ClientVersion::UNKNOWN {
                let labels = vec![("client_api_version", version.to_string()), ("type", kind.to_owned())];
                *counts.entry(labels).or_default() += count;
            }
        }
    }
    let help = "Calls started, by type and client_api_version: 3.0 to 3.9, other, or unknown if the client names none.";
    out.family(MetricType::Counter, "etcd_server_client_requests_total", help, Vec::from_iter(counts))
}
