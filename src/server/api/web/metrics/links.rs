//! The metrics of the links to other clusters. Every member has the counters, and the leader also the state and the lag.

use std::fmt;

use prometheus_client::metrics::MetricType::{Counter, Gauge};

use super::{Exporter, Labels};
use crate::server::node::client::Client;
use crate::server::proto::dkv::LinkStatus;

/// Percent-encodes unusual bytes, because a label value must be UTF-8, and a key need not be.
pub(super) fn encoded_label(name: &'static str, value: &[u8]) -> (&'static str, String) {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"\\%".contains(byte);
    let encode = |byte| if is_plain(byte) { char::from(*byte).to_string() } else { format!("%{byte:02X}") };
    (name, value.iter().map(encode).collect())
}

fn labels(link: &LinkStatus) -> Labels {
    vec![("link", link.name.clone()), encoded_label("prefix", link.prefix.as_bytes())]
}

pub(super) fn export(out: &mut Exporter<'_>, client: &Client) -> fmt::Result {
    let links = client.link_statuses();
    let each = |value: fn(&LinkStatus) -> u64| links.iter().map(|link| (labels(link), value(link))).collect();
    out.family(
        Counter,
        "dkv_geo_merged_total",
        "Puts and deletes merged, by link and prefix. Unusual bytes of a prefix are percent-encoded.",
        each(|link| link.merged),
    )?;
    out.family(
        Counter,
        "dkv_geo_conflicts_total",
        "Pairs of concurrent writes.",
        each(|link| link.conflicts),
    )?;
    out.family(
        Counter,
        "dkv_geo_overwritten_total",
        "Conflicts that this cluster's value lost.",
        each(|link| link.overwritten),
    )?;
    out.family(
        Counter,
        "dkv_geo_state_merges_total",
        "Merges of whole states.",
        each(|link| link.state_merges),
    )?;
    let up = if client.role().is_leader { each(|link| link.problem.is_none().into()) } else { Vec::new() };
    out.family(
        Gauge,
        "dkv_geo_link_up",
        "Whether a link is neither broken nor held, by link and prefix. Only the leader reports this.",
        up,
    )?;
    let lags = links.iter().filter_map(|link| Some((labels(link), link.lag_ms? as f64 / 1e3)));
    out.family(
        Gauge,
        "dkv_geo_lag_seconds",
        "How far this cluster is behind the other. Only the leader reports this.",
        lags.collect(),
    )?;
    let spaces = client.geo().spaces;
    let tombstones =
        spaces.iter().map(|space| (vec![encoded_label("prefix", &space.prefix)], space.tombstones));
    out.family(
        Gauge,
        "dkv_geo_tombstones",
        "Deletes that are kept for other clusters, by prefix.",
        tombstones.collect(),
    )
}
