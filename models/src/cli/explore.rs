//! `cargo model explore`: serves a model in stateright's Explorer.

use dkv_models::shard::Scenario;
use dkv_models::suite::auxiliary;
use dkv_models::{configurations, explorer, takeover};

use super::check::Budgets;
use super::names::{self, ExplorableBug};
use super::process::say;

/// The configuration that the Explorer shows by default.
const DEFAULT: &str = "actors-conflict-wide";

/// Serves the Explorer until the process ends.
pub(crate) fn explore(
    name: Option<&str>,
    bug: Option<ExplorableBug>,
    property: Option<&'static str>,
    budgets: &Budgets,
    address: &str,
) -> Result<(), String> {
    let cannot_serve = |error| format!("cannot serve at {address}: {error}");
    let takeover_bug = if let Some(ExplorableBug::Takeover(bug)) = bug { Some(bug) } else { None };
    let name = name.or(takeover_bug.map(|bug| bug.scenario()));
    if let Some(scenario) = name.and_then(takeover::Scenario::named) {
        if bug.is_some() != takeover_bug.is_some() || property.is_some() || !budgets.is_empty() {
            return Err(foreign_options(scenario.name, "takeover"));
        }
        return explorer::serve_takeover(scenario, takeover_bug, address, &say).map_err(cannot_serve);
    }

    let (bug, shard_bug) = match bug {
        Some(ExplorableBug::Consensus(bug)) => (Some(bug), None),
        Some(ExplorableBug::Shard(bug)) => (None, Some(bug)),
        Some(ExplorableBug::Takeover(bug)) => {
            return Err(foreign_bug(bug.name(), "takeover", bug.scenario()));
        }
        None => (None, None),
    };

    let name = name.or(shard_bug.map(|bug| bug.scenario()));
    if let Some(scenario) = name.and_then(Scenario::named) {
        if bug.is_some() || property.is_some() || !budgets.is_empty() {
            return Err(foreign_options(scenario.name, "shard"));
        }
        return explorer::serve_shard(scenario, shard_bug, address, &say).map_err(cannot_serve);
    } else if let Some(bug) = shard_bug {
        return Err(foreign_bug(bug.name(), "shard", bug.scenario()));
    }

    // Saved counterexamples and budgets belong to the direct model.
    let suggests_direct_model = bug.is_some() || !budgets.is_empty();
    let defaults_to_actors = property.is_some() || !suggests_direct_model;
    let name = name.or(defaults_to_actors.then_some(DEFAULT));
    if property.is_some()
        && let Some(name) = name
    {
        names::require_actors(name)?;
    }

    let served = if let Some(model) = name.and_then(auxiliary::named) {
        budgets.refuse_for(&model)?;
        if bug.is_some() {
            names::require_replicas(&model)?;
        }
        explorer::serve_actors(&model.checking(property), bug, address, say)
    } else {
        let saved = bug.and_then(explorer::saved_path_of).map(|trace| trace.configuration);
        let chosen =
            name.and_then(configurations::named).or(saved).or_else(|| configurations::named("replication"));
        explorer::serve(budgets.change(chosen.expect("`replication` exists"))?, bug, address, say)
    };
    served.map_err(cannot_serve)
}

fn foreign_options(scenario: &str, model: &str) -> String {
    format!(
        "{scenario} is a scenario of the {model} model, which takes only its own bugs, and no --property or --budget"
    )
}

fn foreign_bug(bug: &str, model: &str, scenario: &str) -> String {
    format!("{bug} is a bug of the {model} model; use a scenario such as {scenario}")
}
