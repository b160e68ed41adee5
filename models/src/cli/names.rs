//! Parses arguments: counts, and the names of configurations, auxiliary models and bugs.
//!
//! The error for an unknown name suggests the closest names.

use std::num::NonZeroUsize;

use dkv_models::actors::PROPERTIES;
use dkv_models::bugs::Bug;
use dkv_models::configurations::{self, Configuration, Set};
use dkv_models::shard::{self, bugs::ShardBug};
use dkv_models::suite::auxiliary::{self, AuxiliaryModel};
use dkv_models::takeover::{self, bugs::TakeoverBug};

/// The minimum Jaro similarity of a suggested name. 0 means nothing in common, and 1 means equal.
const SIMILARITY_MIN: f64 = 0.75;
/// The maximum number of suggested names.
const NEAREST_MAX: usize = 3;
/// The maximum value of `--threads`.
const THREADS_MAX: usize = 1_024;

/// Parses the name of a configuration of the direct model.
pub(crate) fn direct(wanted: &str) -> Result<&'static str, String> {
    if auxiliary::named(wanted).is_some() {
        return Err(
            "this command takes only configurations of the direct model; use `check --config` for this model"
                .to_owned(),
        );
    }
    configuration(wanted, &[])
}

/// Parses the name of a configuration of the direct or actor model, or of a scenario of the shard or takeover model.
pub(crate) fn explorable(wanted: &str) -> Result<&'static str, String> {
    if auxiliary::named(wanted).is_some_and(|model| !model.has_actors()) {
        return Err(
            "the Explorer shows only the direct, actor, shard and takeover models; use `check --config` for this model"
                .to_owned(),
        );
    }
    let actors = auxiliary::ALL.iter().filter(|model| model.has_actors());
    let scenarios = shard::SCENARIOS.iter().map(|scenario| scenario.name);
    let (scenarios, others): (Vec<_>, Vec<_>) =
        scenarios.partition(|name| shard::Scenario::named(name).is_some());
    if others.contains(&wanted) {
        return Err("the Explorer cannot show this scenario; `cargo model shard` checks it".to_owned());
    }
    let scenarios = scenarios.into_iter().chain(takeover::SCENARIOS.iter().map(|scenario| scenario.name));
    configuration(wanted, &actors.map(|model| model.name).chain(scenarios).collect::<Vec<_>>())
}

/// A bug that the Explorer can show.
#[derive(Clone, Copy)]
pub(crate) enum ExplorableBug {
    Consensus(Bug),
    Shard(ShardBug),
    Takeover(TakeoverBug),
}

/// Parses the name of a bug of consensus, of sharding or of a takeover.
pub(crate) fn explorable_bug(wanted: &str) -> Result<ExplorableBug, String> {
    if let Some(bug) = TakeoverBug::ALL.iter().find(|bug| bug.name() == wanted) {
        return Ok(ExplorableBug::Takeover(*bug));
    }
    match ShardBug::ALL.iter().find(|bug| bug.name() == wanted) {
        Some(bug) => Ok(ExplorableBug::Shard(*bug)),
        None => bug(wanted).map(ExplorableBug::Consensus),
    }
}

/// Parses the name of an exhaustible configuration or of an auxiliary model.
pub(crate) fn exhaustible(wanted: &str) -> Result<&'static str, String> {
    if configurations::named(wanted).is_some_and(|configuration| configuration.set == Set::Simulation) {
        return Err("this configuration is too large to exhaust; use `simulate`".to_owned());
    }
    configuration(wanted, &auxiliary::ALL.map(|model| model.name))
}

/// Parses the name of an exhaustible configuration of the direct model.
pub(crate) fn exhaustible_direct(wanted: &str) -> Result<&'static str, String> {
    exhaustible(wanted).and_then(direct)
}

/// Looks up `wanted` among the configurations and `others`.
fn configuration(wanted: &str, others: &[&'static str]) -> Result<&'static str, String> {
    let all = configurations::all();
    let names: Vec<&str> =
        all.iter().map(|Configuration { name, .. }| *name).chain(others.iter().copied()).collect();
    names.iter().find(|name| **name == wanted).copied().ok_or_else(|| {
        format!("unknown configuration{}; `cargo model list` shows all", nearest(wanted, &names))
    })
}

/// Parses the name of a property of the actor model.
pub(crate) fn property(wanted: &str) -> Result<&'static str, String> {
    let found = PROPERTIES.into_iter().find(|name| *name == wanted);
    found.ok_or_else(|| format!("the actor model's properties are {}", PROPERTIES.join(", ")))
}

/// Refuses `--property` for a configuration of another model.
pub(crate) fn require_actors(name: &str) -> Result<(), String> {
    match auxiliary::named(name).is_some_and(|model| model.has_actors()) {
        true => Ok(()),
        false => Err(format!(
            "--property applies only to the actor model, and {name} is not one of its configurations"
        )),
    }
}

/// Refuses `--bug` for a model that cannot run with a consensus bug.
pub(crate) fn require_replicas(model: &AuxiliaryModel) -> Result<(), String> {
    match (model.has_replicas(), model.has_actors()) {
        (true, _) => Ok(()),
        (false, true) => Err(format!("--bug needs bare replicas, and {} runs whole servers", model.name)),
        (false, false) => Err(format!("--bug needs production replicas, and {} has none", model.name)),
    }
}

/// Parses the name of a consensus bug.
pub(crate) fn bug(wanted: &str) -> Result<Bug, String> {
    Bug::from_name(wanted).ok_or_else(|| {
        let names: Vec<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        format!("unknown bug{}; `cargo model list --bugs` shows all", nearest(wanted, &names))
    })
}

/// Parses a positive count.
pub(crate) fn count(text: &str) -> Result<NonZeroUsize, String> {
    text.parse().map_err(|_| "expected an integer of at least 1".to_owned())
}

/// Parses a thread count. It is limited because each thread has its own memory, and an interrupt waits for all threads.
pub(crate) fn threads(text: &str) -> Result<NonZeroUsize, String> {
    let threads = text.parse().ok().filter(|threads: &NonZeroUsize| threads.get() <= THREADS_MAX);
    threads.ok_or_else(|| format!("expected an integer from 1 to {THREADS_MAX}"))
}

/// A "did you mean" suffix with the closest names, or an empty string if none is close.
fn nearest(wanted: &str, names: &[&str]) -> String {
    let mut near: Vec<(f64, &str)> = names.iter().map(|name| (strsim::jaro(wanted, name), *name)).collect();
    near.retain(|(similarity, _)| *similarity >= SIMILARITY_MIN);
    near.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    let near: Vec<&str> = near.into_iter().take(NEAREST_MAX).map(|(_, name)| name).collect();
    if near.is_empty() { String::new() } else { format!(" (did you mean {}?)", near.join(", ")) }
}
