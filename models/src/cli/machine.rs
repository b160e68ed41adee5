//! `cargo model machine`: exhausts the scenarios of the state machine's models, or looks for their injected bugs.

use std::sync::Arc;

use dkv_models::checker::report::Report;
use dkv_models::machine::bugs::MachineBug;
use dkv_models::machine::{SCENARIOS, Scenario};
use dkv_models::search::progress::Watch;
use serde_json::json;

use super::process::{say, stop_when_interrupted};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The scenarios to check. The default is all but the deep ones.
    #[arg(value_name = "SCENARIO", value_parser = scenario, conflicts_with_all = ["bugs", "deep"])]
    scenarios: Vec<&'static Scenario>,
    /// Also check the deep scenarios.
    #[arg(long, conflicts_with_all = ["bug", "bugs"])]
    deep: bool,
    /// Inject this bug, and print the shortest path to its violation.
    #[arg(long, value_name = "NAME", value_parser = bug, conflicts_with = "bugs")]
    bug: Option<MachineBug>,
    /// Search for every injected bug.
    #[arg(long)]
    bugs: bool,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

fn unknown(names: impl Iterator<Item = &'static str>) -> String {
    format!("choose one of {}", names.collect::<Vec<_>>().join(", "))
}

fn scenario(name: &str) -> Result<&'static Scenario, String> {
    Scenario::named(name).ok_or_else(|| unknown(SCENARIOS.iter().map(|scenario| scenario.name)))
}

fn bug(name: &str) -> Result<MachineBug, String> {
    let found = MachineBug::ALL.iter().copied().find(|bug| bug.name() == name);
    found.ok_or_else(|| unknown(MachineBug::ALL.iter().map(|bug| bug.name())))
}

/// Returns the exit status.
pub(crate) fn run(arguments: &Arguments) -> u8 {
    let watch = Arc::new(Watch::default());
    stop_when_interrupted(&watch);
    let status = if arguments.bugs { find_bugs(arguments.json, &watch) } else { check(arguments, &watch) };
    if watch.is_stopped() { 3 } else { status }
}

fn check(Arguments { scenarios, deep, bug, json, .. }: &Arguments, watch: &Watch) -> u8 {
    let is_selected = |scenario: &&Scenario| match (scenarios.is_empty(), bug) {
        (false, _) => scenarios.iter().any(|selected| selected.name == scenario.name),
        (true, Some(bug)) => bug.scenario() == scenario.name,
        (true, None) => *deep || !scenario.is_deep,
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

fn find_bugs(json: bool, watch: &Watch) -> u8 {
    let statuses = MachineBug::ALL.iter().take_while(|_| !watch.is_stopped()).map(|bug| {
        let (name, scenario, found) = (bug.name(), bug.scenario(), bug.find(watch));
        say(&match &found {
            _ if json => json!({
                "bug": name,
                "found_in": found.as_ref().map(|_| scenario),
                "property": found.as_ref().map(|(broken, _)| broken.property),
                "detail": found.as_ref().map(|(broken, _)| &broken.detail),
                "steps": found.as_ref().map(|(_, steps)| steps),
            })
            .to_string(),
            Some((broken, steps)) => {
                format!("{name:<24} {scenario:<17} {steps:>2} steps  {}", broken.property)
            }
            None => format!("{name:<24} NOT FOUND"),
        });
        u8::from(found.is_none())
    });
    statuses.max().unwrap_or(0)
}
