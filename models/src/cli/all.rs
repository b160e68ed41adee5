//! `cargo model check --all`: the scenarios that it adds to a set, and its table.

use dkv_models::auth::bugs::AuthBug;
use dkv_models::checker::report::Report;
use dkv_models::configurations::Set;
use dkv_models::engine::bugs::EngineBug;
use dkv_models::geo::bugs::GeoBug;
use dkv_models::host::bugs::HostBug;
use dkv_models::machine::bugs::MachineBug;
use dkv_models::search::progress::Watch;
use dkv_models::shard::bugs::ShardBug;
use dkv_models::suite::auxiliary::{self, AuxiliaryModel};
use dkv_models::takeover::bugs::TakeoverBug;
use serde_json::Value;

use super::scenarios::Bug;

/// The scenarios of the models that have their own subcommands. Their names are `MODEL/SCENARIO`, because two models
/// may use the same name.
pub(crate) fn scenarios(set: Set) -> Vec<AuxiliaryModel> {
    let models = [
        of::<HostBug>,
        of::<MachineBug>,
        of::<EngineBug>,
        of::<ShardBug>,
        of::<GeoBug>,
        of::<AuthBug>,
        of::<TakeoverBug>,
    ];
    models.into_iter().flat_map(|of| of()).filter(|scenario| scenario.set <= set).collect()
}

fn of<B: Bug>() -> Vec<AuxiliaryModel> {
    let check = |name: &str, watch: &Watch| B::check(split(name).1, None, watch);
    let scenario = |(name, is_deep)| {
        let set = if is_deep { Set::Deep } else { Set::Ci };
        AuxiliaryModel::of_scenario(format!("{}/{name}", B::MODEL).leak(), set, B::pinned(name), check)
    };
    B::scenarios().map(scenario).collect()
}

/// Splits a report's name into its model and its configuration.
pub(crate) fn split(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or_else(|| (auxiliary::named(name).map_or("direct", |it| it.model()), name))
}

/// The header of the table.
pub(crate) fn head() -> String {
    format!("{:<9} {:<32} {:>11} {:>8}  verdict", "model", "configuration", "states", "seconds")
}

fn line(model: &str, configuration: &str, states: usize, seconds: f64, verdict: &str) -> String {
    format!("{model:<9} {configuration:<32} {states:>11} {seconds:>8.2}  {verdict}")
}

/// The row of one configuration.
pub(crate) fn row(report: &Report) -> String {
    let (model, configuration) = split(report.name);
    line(model, configuration, report.distinct_states, report.seconds, &report.verdict_text())
}

/// The last row. `seconds` is the time of the whole run.
pub(crate) fn total(reports: &[Report], not_begun: usize, seconds: f64) -> String {
    let names = |status| reports.iter().filter(move |report| report.status() == status).map(|it| it.name);
    let failed: Vec<_> = names(1).collect();
    let problems = [
        (failed.len(), format!("FAILED ({})", failed.join(", "))),
        (names(3).count(), "TRUNCATED".to_owned()),
        (not_begun, "not started".to_owned()),
    ];
    let problems: Vec<_> = problems
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, text)| format!("{count} {text}"))
        .collect();
    let verdict = if problems.is_empty() { "exhausted, all hold".to_owned() } else { problems.join(", ") };
    let states = reports.iter().map(|report| report.distinct_states).sum();
    line("total", &format!("{} configurations", reports.len() + not_begun), states, seconds, &verdict)
}

/// A report as JSON, with the model in a separate field.
pub(crate) fn json(report: &Report) -> Value {
    let mut json = report.json();
    let (model, name) = split(report.name);
    json["model"] = model.into();
    json["name"] = name.into();
    json
}
