//! The summary of a campaign, as text or as one JSON object.

use std::fmt::{Display, Write as _};

use serde::Serialize;

use super::coverage::CoverageJson;
use super::format::{duration, grouped};
use super::scenario_file::{NoScenario, ScenarioFile};
use super::{Campaign, Total, servers, stopwatch};
use crate::cli::output::json;
use crate::sim::replicas::system::Failure;
use crate::sim::replicas::{RECOVERY_MS_MAX, RECOVERY_STEPS_MAX};

/// A failure, with the means to reproduce it.
pub(crate) struct Finding {
    pub(crate) seed: u64,
    /// The length of the run, which a replay must repeat.
    pub(crate) steps: u64,
    pub(crate) failure: Failure,
    /// The scenario file, or why there is none.
    pub(crate) scenario: Result<ScenarioFile, NoScenario>,
}

#[derive(Serialize)]
struct SummaryJson<'a> {
    first_seed: u64,
    seeds_wanted: u64,
    steps_per_seed: u64,
    seeds: u64,
    seeds_in_part: u64,
    interrupted: bool,
    cut_short_by_failures: bool,
    steps: u64,
    virtual_time_ms: u64,
    rounds: u64,
    committed: u64,
    terms: u64,
    operations: u64,
    answered: u64,
    reads: u64,
    undecided: u64,
    longest_calm_ms: u64,
    calm_ms_max: u64,
    longest_calm_steps: u64,
    calm_steps_max: u64,
    trace_hash: String,
    coverage: CoverageJson,
    never_seen: Vec<String>,
    seen_though_impossible: Vec<String>,
    failures: Vec<FindingJson<'a>>,
    servers: &'a servers::Totals,
    speed: SpeedJson,
}

#[derive(Serialize)]
struct SpeedJson {
    threads: u64,
    clock: &'static str,
    elapsed_ms: u64,
    steps_per_second_per_core: u64,
}

#[derive(Serialize)]
struct FindingJson<'a> {
    seed: u64,
    step: u64,
    name: &'a str,
    detail: &'a str,
    replay: String,
    scenario: Option<String>,
    scenario_lines: Option<usize>,
    no_scenario_because: Option<String>,
}

impl Finding {
    /// The command that shows the failure again.
    pub(crate) fn replay(&self) -> String {
        format!("{} --until {} --trace", replay(self.seed, self.steps), self.failure.step)
    }

    fn json(&self) -> FindingJson<'_> {
        let written = self.scenario.as_ref().ok();
        FindingJson {
            seed: self.seed,
            step: self.failure.step,
            name: self.failure.name,
            detail: &self.failure.detail,
            replay: self.replay(),
            scenario: written.map(|written| written.path.display().to_string()),
            scenario_lines: written.map(|written| written.lines),
            no_scenario_because: self.scenario.as_ref().err().map(ToString::to_string),
        }
    }
}

/// The command that replays a seed. It includes the number of steps, which sets the length of fault phases.
pub(crate) fn replay(seed: u64, steps: u64) -> String {
    format!("dkv sim --replay {seed} --steps {steps}")
}

/// The summary as JSON. Only `speed` differs between two campaigns with the same arguments.
pub(crate) fn json(
    campaign: &Campaign,
    total: &Total,
    findings: &[Finding],
    servers: &servers::Totals,
    is_interrupted: bool,
) -> String {
    let seen = total.seen();
    json::line(&SummaryJson {
        first_seed: campaign.first_seed,
        seeds_wanted: campaign.seeds,
        steps_per_seed: campaign.steps,
        seeds: total.seeds,
        seeds_in_part: total.seeds_in_part,
        interrupted: is_interrupted,
        cut_short_by_failures: total.is_cut_short,
        steps: total.steps,
        virtual_time_ms: total.time_ms,
        rounds: total.rounds,
        committed: total.committed,
        terms: total.terms,
        operations: total.work.operations,
        answered: total.work.answered,
        reads: total.work.reads,
        undecided: total.work.undecided,
        longest_calm_ms: total.longest_calm_ms,
        calm_ms_max: RECOVERY_MS_MAX,
        longest_calm_steps: total.longest_calm_steps,
        calm_steps_max: RECOVERY_STEPS_MAX,
        trace_hash: format!("{:016x}", total.trace_hash),
        coverage: seen.json(),
        never_seen: seen.never(),
        seen_though_impossible: seen.contradictions(),
        failures: findings.iter().map(Finding::json).collect(),
        servers,
        speed: SpeedJson {
            threads: campaign.threads,
            clock: stopwatch::clock(),
            elapsed_ms: total.elapsed.as_millis() as u64,
            steps_per_second_per_core: total.steps_per_second(),
        },
    })
}

/// The summary as text.
pub(crate) fn text(campaign: &Campaign, total: &Total, findings: &[Finding], is_interrupted: bool) -> String {
    let mut text = String::new();
    let last_seed = campaign.first_seed.wrapping_add(campaign.seeds - 1);
    let mut seeds = format!("{} ({} to {last_seed})", grouped(total.seeds), campaign.first_seed);
    if total.seeds < campaign.seeds {
        let _ = write!(seeds, " of {}", grouped(campaign.seeds));
    }
    if total.seeds_in_part > 0 {
        let _ = write!(seeds, ", {} more unfinished", total.seeds_in_part);
    }
    if total.is_cut_short {
        let _ = write!(seeds, "; stopped after {} failures", findings.len());
    }
    if is_interrupted {
        seeds.push_str("; interrupted");
    }
    line(&mut text, "seeds", seeds);
    line(&mut text, "steps", format!("{} ({} per seed)", grouped(total.steps), grouped(campaign.steps)));
    let rate = grouped(total.steps_per_second());
    let threads = if campaign.threads == 1 { "thread" } else { "threads" };
    let took = format!("{} {threads}, {:.1} s", campaign.threads, total.elapsed.as_secs_f64());
    line(&mut text, "speed", format!("{rate} steps/s per core, {took}"));
    text.push_str(&activity(total));
    line(&mut text, "never seen", named(&total.seen().never()));
    let contradictions = total.seen().contradictions();
    if !contradictions.is_empty() {
        line(&mut text, "impossible", format!("but seen: {}", named(&contradictions)));
    }
    line(&mut text, "trace hash", format!("{:016x}", total.trace_hash));
    line(
        &mut text,
        "failures",
        if findings.is_empty() { "none".into() } else { grouped(findings.len() as u64) },
    );
    for finding in findings {
        let Finding { seed, failure, .. } = finding;
        let _ = writeln!(text, "\nseed {seed} failed at step {}: {}", failure.step, failure.name);
        let _ = writeln!(text, "  {}", failure.detail);
        let _ = writeln!(text, "  replay    {}", finding.replay());
        let _ = match &finding.scenario {
            Ok(ScenarioFile { path, lines }) => {
                writeln!(text, "  scenario  {} ({lines} lines)", path.display())
            }
            Err(reason) => writeln!(text, "  scenario  none: {reason}"),
        };
    }
    text
}

/// The lines that count what the runs did.
pub(crate) fn activity(total: &Total) -> String {
    let mut text = String::new();
    line(&mut text, "virtual time", duration(total.time_ms));
    line(&mut text, "rounds", format!("{} (faults, then recovery)", grouped(total.rounds)));
    let calm = format!("{} ms (limit {} ms)", grouped(total.longest_calm_ms), grouped(RECOVERY_MS_MAX));
    let steps = grouped(total.longest_calm_steps);
    let most = grouped(RECOVERY_STEPS_MAX);
    line(&mut text, "max recovery", format!("{calm}; {steps} steps (limit {most})"));
    line(&mut text, "committed", format!("{} entries", grouped(total.committed)));
    line(&mut text, "terms", format!("{} with a leader", grouped(total.terms)));
    let operations = grouped(total.work.operations);
    let answered = grouped(total.work.answered);
    let operations = format!("{operations}, {answered} answered ({} reads)", grouped(total.work.reads));
    line(&mut text, "operations", operations);
    let undecided = format!(
        "{} rounds (revision check passed, value search hit its limit)",
        grouped(total.work.undecided)
    );
    line(&mut text, "undecided", undecided);
    text
}

fn line(text: &mut String, name: &str, value: impl Display) {
    let _ = writeln!(text, "{name:<13} {value}");
}

/// Names, or that there are none.
fn named(names: &[String]) -> String {
    if names.is_empty() { "nothing".into() } else { names.join(", ") }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn found() -> (Campaign, Total, Vec<Finding>) {
        let campaign = Campaign { first_seed: 7, seeds: 5, steps: 900, threads: 1 };
        let failure = Failure { name: "liveness", detail: "nobody \"leads\"".into(), step: 12_345 };
        let total =
            Total { seeds: 3, is_cut_short: true, failures: vec![(9, failure.clone())], ..Total::default() };
        let scenario = Ok(ScenarioFile { path: "runs/seed-9.scn".into(), lines: 12 });
        let finding = Finding { seed: 9, steps: 900, failure, scenario };
        (campaign, total, vec![finding])
    }

    #[test]
    fn a_failure_is_told_with_the_command_that_shows_it_again() {
        let (campaign, total, findings) = found();
        let text = text(&campaign, &total, &findings, false);
        let told = "seed 9 failed at step 12345: liveness\n  nobody \"leads\"\n  \
                    replay    dkv sim --replay 9 --steps 900 --until 12345 --trace\n  scenario  runs/seed-9.scn (12 lines)\n";
        assert!(text.ends_with(told), "{text}");
        assert!(text.contains("3 (7 to 11) of 5; stopped after 1 failures"), "{text}");
    }

    #[test]
    fn a_failure_is_an_object_too() {
        let (campaign, total, mut findings) = found();
        let parse = |findings: &[Finding]| -> Value {
            serde_json::from_str(&super::json(&campaign, &total, findings, &servers::Totals::default(), true))
                .expect("it is JSON")
        };
        let object = parse(&findings);
        assert_eq!(object["interrupted"], true);
        let expected = json!([{
            "seed": 9, "step": 12345, "name": "liveness", "detail": "nobody \"leads\"",
            "replay": "dkv sim --replay 9 --steps 900 --until 12345 --trace", "scenario": "runs/seed-9.scn",
            "scenario_lines": 12,
            "no_scenario_because": null,
        }]);
        assert_eq!(object["failures"], expected);
        findings[0].scenario = Err(NoScenario::Interrupted);
        assert_eq!(parse(&findings)["failures"][0]["no_scenario_because"], "interrupted");
    }
}
