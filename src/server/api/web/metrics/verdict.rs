//! The metrics of a member's verdict. The alerts follow from these alone, so a new finding needs no new rule.

use std::collections::BTreeMap;
use std::fmt;
use std::time::SystemTime;

use prometheus_client::metrics::MetricType::Gauge;

use super::Exporter;
use crate::core::health::Severity;
use crate::server::node::client::Client;
use crate::server::node::monitor::verdict::Reader;

pub(super) fn export(out: &mut Exporter<'_>, client: &Client) -> fmt::Result {
    let verdict = client.verdict(Reader::Anyone);
    out.gauge(
        "dkv_verdict",
        "This member's health: 0 is healthy, 1 a warning, 2 degraded and 3 unavailable.",
        Severity::named(&verdict.name) as u64,
    )?;
    // Two findings may have the same labels, and Prometheus refuses a repeated series.
    let mut samples = BTreeMap::new();
    for finding in verdict.findings {
        let start = humantime::parse_rfc3339(&finding.since).unwrap_or(SystemTime::UNIX_EPOCH);
        let seconds = start.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let labels = vec![
            ("finding", finding.name),
            ("severity", finding.severity),
            ("subject", finding.subject),
            ("remedy", finding.remedy),
        ];
        samples.entry(labels).or_insert(seconds);
    }
    out.family(
        Gauge,
        "dkv_finding_start_timestamp_seconds",
        "When each current finding began, by finding, severity, subject and remedy.",
        samples.into_iter().collect(),
    )
}
