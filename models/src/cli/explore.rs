//! `cargo model explore`: serves a model in stateright's Explorer.

use dkv_models::bugs::Bug;
use dkv_models::suite::auxiliary;
use dkv_models::{configurations, explorer};

use super::check::Budgets;
use super::names;
use super::process::say;

/// What the Explorer shows by default.
const DEFAULT: &str = "actors-conflict-wide";

/// Serves the Explorer until the process ends.
pub(crate) fn explore(
    name: Option<&str>,
    bug: Option<Bug>,
    property: Option<&'static str>,
    budgets: &Budgets,
    address: &str,
) -> Result<(), String> {
    // Saved counterexamples and budgets belong to the direct model.
    let name = name.or((property.is_some() || bug.is_none() && budgets.is_empty()).then_some(DEFAULT));
    name.filter(|_| property.is_some()).map(names::require_actors).transpose()?;
    let served = if let Some(layer) = name.and_then(auxiliary::named) {
        budgets.refuse_for(&layer)?;
        explorer::serve_actors(&layer.checking(property), bug, address, say)
    } else {
        let saved = bug.and_then(explorer::saved_path_of).map(|trace| trace.configuration);
        let chosen =
            name.and_then(configurations::named).or(saved).or_else(|| configurations::named("replication"));
        explorer::serve(budgets.change(chosen.expect("it is one of them"))?, bug, address, say)
    };
    served.map_err(|error| format!("cannot serve at {address}: {error}"))
}
