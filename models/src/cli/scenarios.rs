//! `cargo model host`, `machine`, `engine`, `shard`, `geo`, `auth` and `takeover`: each exhausts the scenarios of its
//! model, or looks for its injected bugs.

use std::sync::Arc;

use dkv_models::checker::injection::Finding;
use dkv_models::checker::report::Report;
use dkv_models::search::progress::Watch;
use dkv_models::{auth, engine, geo, host, machine, shard, takeover};
use serde_json::json;

use super::process::{say, stop_when_interrupted};

/// The bugs of one model. The type also stands for that model.
pub(crate) trait Bug: Copy + Send + Sync + 'static {
    const ALL: &[Self];
    /// The model's subcommand.
    const MODEL: &str;

    /// The names of the model's scenarios, and whether each is deep.
    fn scenarios() -> impl Iterator<Item = (&'static str, bool)>;
    fn check(scenario: &str, bug: Option<Self>, watch: &Watch) -> Report;
    /// The pinned numbers of states and transitions.
    fn pinned(scenario: &str) -> (usize, usize);
    fn name(self) -> &'static str;
    /// Without a scenario, only the simulation finds the bug.
    fn scenario(self) -> Option<&'static str>;
    fn find(self, watch: &Watch) -> Option<Finding>;
}

macro_rules! model {
    ($module:ident, $bug:ident, $is_deep:expr) => {
        impl Bug for $module::bugs::$bug {
            const ALL: &[Self] = Self::ALL;
            const MODEL: &str = stringify!($module);

            fn scenarios() -> impl Iterator<Item = (&'static str, bool)> {
                let is_deep: fn(&$module::Scenario) -> bool = $is_deep;
                $module::SCENARIOS.iter().map(move |scenario| (scenario.name, is_deep(scenario)))
            }

            fn check(name: &str, bug: Option<Self>, watch: &Watch) -> Report {
                let scenario = $module::SCENARIOS.iter().find(|scenario| scenario.name == name);
                scenario.expect("the name is from the same list").check(bug, watch)
            }

            fn pinned(name: &str) -> (usize, usize) {
                let scenario = $module::SCENARIOS.iter().find(|scenario| scenario.name == name);
                scenario.expect("the name is from the same list").pinned
            }

            fn name(self) -> &'static str {
                self.name()
            }

            fn scenario(self) -> Option<&'static str> {
                self.scenario().into()
            }

            fn find(self, watch: &Watch) -> Option<Finding> {
                self.find(watch)
            }
        }
    };
}

model!(host, HostBug, |_| false);
model!(machine, MachineBug, |scenario| scenario.is_deep);
model!(engine, EngineBug, |scenario| scenario.is_deep);
model!(auth, AuthBug, |_| false);
model!(geo, GeoBug, |scenario| scenario.is_deep);
model!(shard, ShardBug, |scenario| scenario.is_deep);
model!(takeover, TakeoverBug, |scenario| scenario.is_deep);

#[derive(clap::Args)]
pub(crate) struct Arguments<B: Bug> {
    /// The scenarios to check. The default is all but the deep ones.
    #[arg(value_name = "SCENARIO", value_parser = scenario::<B>, conflicts_with_all = ["bugs", "deep"])]
    scenarios: Vec<&'static str>,
    /// Also check the deep scenarios, if the model has any.
    #[arg(long, conflicts_with_all = ["bug", "bugs"])]
    deep: bool,
    /// Inject this bug, and print the shortest path to its violation.
    #[arg(long, value_name = "NAME", value_parser = bug::<B>, conflicts_with = "bugs")]
    bug: Option<B>,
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

fn scenario<B: Bug>(name: &str) -> Result<&'static str, String> {
    let names = || B::scenarios().map(|(name, _)| name);
    names().find(|known| *known == name).ok_or_else(|| unknown(names()))
}

fn bug<B: Bug>(name: &str) -> Result<B, String> {
    let found = B::ALL.iter().copied().find(|bug| bug.name() == name);
    found.ok_or_else(|| unknown(B::ALL.iter().map(|bug| bug.name())))
}

/// Runs a model's subcommand, and returns the exit status.
pub(crate) fn run<B: Bug>(arguments: &Arguments<B>) -> u8 {
    let watch = Arc::new(Watch::default());
    stop_when_interrupted(&watch);
    let status = match arguments.bug {
        _ if arguments.bugs => find_bugs(B::ALL, arguments.json, &watch),
        // No scenario reaches this bug, so passing them all would mislead.
        Some(bug) if bug.scenario().is_none() && arguments.scenarios.is_empty() => {
            1 - find_bugs(&[bug], arguments.json, &watch)
        }
        _ => check(arguments, &watch),
    };
    if watch.is_stopped() { 3 } else { status }
}

fn check<B: Bug>(Arguments { scenarios, deep, bug, json, .. }: &Arguments<B>, watch: &Watch) -> u8 {
    let is_selected = |&(name, is_deep): &(&'static str, bool)| match (scenarios.is_empty(), bug) {
        (false, _) => scenarios.contains(&name),
        (true, Some(bug)) => bug.scenario() == Some(name),
        (true, None) => *deep || !is_deep,
    };
    if !json {
        say(&Report::head());
    }
    let statuses = B::scenarios().filter(is_selected).take_while(|_| !watch.is_stopped()).map(|(name, _)| {
        let report = B::check(name, *bug, watch);
        say(&if *json { report.json().to_string() } else { report.line() });
        report.status()
    });
    statuses.max().unwrap_or(0)
}

fn find_bugs<B: Bug>(bugs: &[B], json: bool, watch: &Watch) -> u8 {
    let statuses = bugs.iter().take_while(|_| !watch.is_stopped()).map(|bug| {
        let finding = bug.find(watch);
        let name = bug.name();
        let found = finding.as_ref();
        say(&match found {
            _ if json => json!({
                "bug": name,
                "found_in": found.map(|found| &found.place),
                "property": found.map(|found| found.property),
                "detail": found.map(|found| &found.detail),
                "steps": found.and_then(|found| found.steps),
            })
            .to_string(),
            Some(Finding { place, property, steps: Some(steps), .. }) => {
                format!("{name:<30} {place:<21} {steps:>2} steps  {property}")
            }
            Some(Finding { place, property, detail, .. }) => {
                format!("{name:<30} {place:<31} {property}: {detail}")
            }
            None => format!("{name:<30} NOT FOUND"),
        });
        u8::from(found.is_none())
    });
    statuses.max().unwrap_or(0)
}
