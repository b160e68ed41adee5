//! The report of `dkv sim --report`, which `cargo model merge` reads.
//!
//! `models/src/cli/report.rs` documents the fields. No field depends on time or on the number of threads.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::summary::Finding;
use super::{Campaign, Total, servers};
use crate::sim::split::Shard;

/// The report of one shard as a line of JSON. `whole` is the campaign of all shards together.
pub(crate) fn line(
    whole: &Campaign,
    shard: Shard,
    total: &Total,
    findings: &[Finding],
    servers: &servers::Totals,
    is_interrupted: bool,
) -> String {
    let seen = total.seen();
    let counters = json!({
        "seeds": total.seeds,
        "steps": total.steps,
        "virtual_time_ms": total.time_ms,
        "rounds": total.rounds,
        "committed": total.committed,
        "terms": total.terms,
        "operations": total.work.operations,
        "answered": total.work.answered,
        "reads": total.work.reads,
        "undecided": total.work.undecided,
        "trace_hashes": total.trace_hash_sum,
        "coverage": seen.json(),
        "servers": servers,
    });
    let mut sums = BTreeMap::new();
    flatten("", &counters, &mut sums);
    sums.remove("servers.failure.seed");

    let describe =
        |finding: &Finding| format!("{}\nTo see its steps, run: {}", finding.failure, finding.replay());
    let mut failures: BTreeMap<String, String> =
        findings.iter().map(|finding| (format!("seed {}", finding.seed), describe(finding))).collect();
    if let Some(failure) = &servers.failure {
        failures.insert(format!("server seed {}", failure.seed), failure.to_string());
    }

    let finished = total.seeds + servers.seeds;
    let assigned = whole.part(shard).seeds.saturating_add(whole.of_servers().part(shard).seeds);
    crate::cli::output::json::line(&json!({
        "command": "sim",
        "source": env!("DKV_SOURCE_DIGEST"),
        "options": {
            "seed": whole.first_seed,
            "seeds": whole.seeds,
            "steps": whole.steps,
            "coverage": total.rules.is_some(),
        },
        "shard": shard.to_string(),
        "planned": whole.seeds.saturating_add(whole.of_servers().seeds),
        "finished": finished,
        "truncated": is_interrupted || finished < assigned,
        "failures": failures,
        "results": {},
        "sums": sums,
        "maxima": { "longest_calm_ms": total.longest_calm_ms, "longest_calm_steps": total.longest_calm_steps },
        "never_seen": BTreeSet::from_iter(seen.never()),
        "seen_though_impossible": BTreeSet::from_iter(seen.contradictions()),
    }))
}

/// Collects the counters of nested objects under dotted names, such as `coverage.faults.Crash`.
fn flatten(prefix: &str, object: &Value, sums: &mut BTreeMap<String, u64>) {
    for (key, value) in object.as_object().into_iter().flatten() {
        match value.as_u64() {
            Some(count) => _ = sums.insert(format!("{prefix}{key}"), count),
            None => flatten(&format!("{prefix}{key}."), value, sums),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::campaign::scenario_file::NoScenario;
    use crate::sim::replicas::system::Failure;

    #[test]
    fn failures_and_unfinished_seeds_are_reported() {
        let whole = Campaign { first_seed: 7, seeds: 8, steps: 900, threads: 1 };
        let shard = "1/2".parse().expect("it is a shard");
        let report = |seeds, findings: &[Finding], is_interrupted| -> Value {
            let total = Total { seeds, ..Total::default() };
            let servers = servers::Totals::default();
            let line = line(&whole, shard, &total, findings, &servers, is_interrupted);
            serde_json::from_str(&line).expect("it is JSON")
        };
        assert_eq!(report(4, &[], false)["truncated"], false);
        assert_eq!(report(3, &[], false)["truncated"], true);
        assert_eq!(report(4, &[], true)["truncated"], true);

        let failure = Failure { name: "liveness", detail: "no leader".into(), step: 12 };
        let finding = Finding { seed: 9, steps: 900, failure, scenario: Err(NoScenario::Interrupted) };
        let failed = report(4, &[finding], false);
        let text = failed["failures"]["seed 9"].as_str().expect("the seed is listed");
        assert!(text.contains("no leader") && text.contains("dkv sim --replay 9 --steps 900"), "{text}");
    }
}
