//! Counts the results of the checks of `/livez` and `/readyz`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use prometheus_client::metrics::MetricType;

use super::Exporter;

#[derive(Debug, Default)]
struct Results {
    passes: bool,
    successes: u64,
    errors: u64,
}

/// The results by probe and check.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<BTreeMap<(&'static str, &'static str), Results>>);

impl Probes {
    pub(crate) fn count(&self, probe: &'static str, check: &'static str, passes: bool) {
        let mut all = self.0.lock().expect("no holder panics");
        let results = all.entry((probe, check)).or_default();
        results.passes = passes;
        results.successes += u64::from(passes);
        results.errors += u64::from(!passes);
    }

    pub(super) fn export(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let mut latest = Vec::new();
        let mut totals = Vec::new();
        for (&(probe, check), results) in &*self.0.lock().expect("no holder panics") {
            let labels = vec![("type", probe.to_owned()), ("name", check.to_owned())];
            for (status, count) in [("success", results.successes), ("error", results.errors)] {
                totals.push(([&labels[..], &[("status", status.to_owned())]].concat(), count));
            }
            latest.push((labels, u64::from(results.passes)));
        }
        out.family(
            MetricType::Gauge,
            "etcd_server_healthcheck",
            "The latest result of a check of /livez or /readyz, by type and name.",
            latest,
        )?;
        out.family(
            MetricType::Counter,
            "etcd_server_healthchecks_total",
            "Results of the checks of /livez and /readyz, by type, name and status.",
            totals,
        )
    }
}
