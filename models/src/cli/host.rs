//! `cargo model host`: exhausts the scenarios of the host model, or looks for its injected bugs.

use std::sync::Arc;

use dkv_models::checker::report::Report;
use dkv_models::host::bugs::HostBug;
use dkv_models::host::{SCENARIOS, Scenario};
use dkv_models::search::progress::Watch;
use serde::Serialize;

use super::process::{say, stop_when_interrupted};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The scenarios to check. The default is all of them.
    #[arg(value_name = "SCENARIO", value_parser = scenario, conflicts_with = "bugs")]
    scenarios: Vec<&'static Scenario>,
    /// Inject this bug, and print the shortest path to its violation.
    #[arg(long, value_name = "NAME", value_parser = bug, conflicts_with = "bugs")]
    bug: Option<HostBug>,
    /// Search for every injected bug of the host, with the model or the simulation.
    #[arg(long)]
    bugs: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct BugJson<'a> {
    bug: &'a str,
    found_in: Option<&'a str>,
    property: Option<&'a str>,
    detail: Option<&'a str>,
}

fn unknown(names: impl Iterator<Item = &'static str>) -> String {
    format!("choose one of {}", names.collect::<Vec<_>>().join(", "))
}

fn scenario(name: &str) -> Result<&'static Scenario, String> {
    let found = SCENARIOS.iter().find(|scenario| scenario.name == name);
    found.ok_or_else(|| unknown(SCENARIOS.iter().map(|scenario| scenario.name)))
}

fn bug(name: &str) -> Result<HostBug, String> {
    let found = HostBug::ALL.iter().copied().find(|bug| bug.name() == name);
    found.ok_or_else(|| unknown(HostBug::ALL.iter().map(|bug| bug.name())))
}

/// Returns the exit status.
pub(crate) fn run(arguments: &Arguments) -> u8 {
    let watch = Arc::new(Watch::default());
    stop_when_interrupted(&watch);
    let status = match arguments.bug {
        _ if arguments.bugs => find_bugs(HostBug::ALL, arguments.json, &watch),
        // No scenario reaches this bug, so passing them all would mislead.
        Some(bug) if bug.scenario().is_none() && arguments.scenarios.is_empty() => {
            1 - find_bugs(&[bug], arguments.json, &watch)
        }
        _ => check(arguments, &watch),
    };
    if watch.is_stopped() { 3 } else { status }
}

fn check(Arguments { scenarios, bug, json, .. }: &Arguments, watch: &Watch) -> u8 {
    let is_selected = |scenario: &&Scenario| match (scenarios.is_empty(), bug) {
        (false, _) => scenarios.iter().any(|selected| selected.name == scenario.name),
        (true, Some(bug)) => bug.scenario() == Some(scenario.name),
        (true, None) => true,
    };
    if !json {
        say(&Report::head());
    }
    let statuses = SCENARIOS.iter().filter(is_selected).take_while(|_| !watch.is_stopped()).map(|scenario| {
        let report = scenario.check(*bug, watch);
        say(&if *json { report.json().to_string() } else { report.line() });
        report.status()
    });
    statuses.max().unwrap_or(0)
}

fn find_bugs(bugs: &[HostBug], json: bool, watch: &Watch) -> u8 {
    let statuses = bugs.iter().take_while(|_| !watch.is_stopped()).map(|bug| {
        let (finding, bug) = (bug.find(watch), bug.name());
        let found = finding.as_ref();
        let (found_in, detail) = (found.map(|found| &*found.place), found.map(|found| &*found.detail));
        let line = BugJson { bug, found_in, property: found.map(|found| found.property), detail };
        say(&match found {
            _ if json => serde_json::to_string(&line).expect("strings serialize"),
            Some(found) => format!("{bug:<30} {:<21} {}: {}", found.place, found.property, found.detail),
            None => format!("{bug:<30} NOT FOUND"),
        });
        u8::from(found.is_none())
    });
    statuses.max().unwrap_or(0)
}
