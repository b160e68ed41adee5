//! Serves a configuration, or the actor, shard or takeover model, in stateright's Explorer.
//!
//! The Explorer shows states as text, the verdicts at each state, a sequence diagram of the path, and links
//! to saved traces. To exhaust a configuration use `cargo model check`, which is a hundred times faster.

pub mod counterexamples;
pub mod walkthrough;

use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::path::Path;
use std::{fs, io};

use dkv::cluster::Shipped;
use dkv::raft::Raft;
use stateright::Model;

use crate::bugs::{Bug, Injected, inject_everywhere, with_bug};
use crate::checker::exhaust::nearest_violation;
use crate::checker::report::program;
use crate::checker::trace::Trace;
use crate::cluster::diagram::Drawn;
use crate::cluster::member::Subject;
use crate::configurations::Configuration;
use crate::direct::memo::Stepping;
use crate::direct::model::Replication;
use crate::explorer::counterexamples::CounterexampleBrowser;
use crate::shard::Scenario;
use crate::shard::bugs::ShardBug;
use crate::suite::auxiliary::AuxiliaryModel;
use crate::takeover::bugs::TakeoverBug;
use crate::takeover::{self, TakeoverModel};

/// The directory of the saved traces, which `cargo model bugs --save` writes.
pub const TRACES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/traces");

/// Reads the saved traces in `folder`, sorted by name. Files that do not parse are skipped.
///
/// # Errors
/// The folder or one of its traces cannot be read.
pub fn saved_paths(folder: &Path) -> io::Result<Vec<(String, Trace)>> {
    let mut traces = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let Some(name) = path.file_stem().and_then(|stem| stem.to_str()) else { continue };
        if path.extension().is_some_and(|extension| extension == "trace")
            && let Ok(trace) = fs::read_to_string(&path)?.parse()
        {
            traces.push((name.to_owned(), trace));
        }
    }
    traces.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(traces)
}

/// The saved trace of a bug, if it has one.
#[must_use]
pub fn saved_path_of(bug: Bug) -> Option<Trace> {
    let path = Path::new(TRACES).join(bug.name()).with_extension("trace");
    fs::read_to_string(path).ok()?.parse().ok()
}

/// Serves the Explorer until the process ends. It first passes its URL and the links to saved traces to `say`.
///
/// # Errors
/// The address is invalid or cannot be bound.
pub fn serve(
    configuration: Configuration,
    bug: Option<Bug>,
    address: &str,
    say: impl Fn(&str),
) -> io::Result<()> {
    serve_dyn(configuration, bug, address, &say)
}

/// The body of [`serve`]. It is not generic, so only this crate compiles it.
fn serve_dyn(
    configuration: Configuration,
    bug: Option<Bug>,
    address: &str,
    say: &dyn Fn(&str),
) -> io::Result<()> {
    let address = bindable(address)?;
    match bug {
        None => {
            show_saved_paths(address, say)?;
            guide(&configuration, bug, address).iter().for_each(|line| say(line));
            run::<Shipped>(configuration, address);
        }
        Some(bug) => {
            // The Explorer steps and checks on its own threads, so the bug must be active on all threads.
            inject_everywhere(bug).map_err(|other| {
                io::Error::other(format!("the bug {other} is already injected in this process"))
            })?;
            guide(&configuration, Some(bug), address).iter().for_each(|line| say(line));
            run::<Injected>(configuration, address);
        }
    }
    Ok(())
}

/// [`serve`] for the actor model. That model has no saved traces, so with a bug a short search first looks for a path
/// to its violation.
///
/// # Errors
/// The address is invalid or cannot be bound.
///
/// # Panics
/// The model [has no actors](AuxiliaryModel::has_actors), or there is a bug and the model [has no
/// replicas](AuxiliaryModel::has_replicas).
pub fn serve_actors(
    auxiliary: &AuxiliaryModel,
    bug: Option<Bug>,
    address: &str,
    say: impl Fn(&str),
) -> io::Result<()> {
    serve_actors_dyn(auxiliary, bug, address, &say)
}

/// The body of [`serve_actors`]. It is not generic, so only this crate compiles it.
fn serve_actors_dyn(
    auxiliary: &AuxiliaryModel,
    bug: Option<Bug>,
    address: &str,
    say: &dyn Fn(&str),
) -> io::Result<()> {
    let name = auxiliary.name;
    let Some(bug) = bug else {
        let address = bindable(address)?;
        show_saved_paths(address, say)?;
        say(&format!("{name} at http://{address}"));
        match auxiliary.servers() {
            Some(servers) => _ = servers.checker().serve(address),
            None => _ = auxiliary.actors::<Raft>().checker().serve(address),
        }
        return Ok(());
    };
    let model = || with_bug(Some(bug), || auxiliary.actors::<Injected>());
    let found = nearest_violation(model(), None);
    let address = bindable(address)?;
    say(&format!("{name} with {bug} at http://{address}: {}", bug.summary()));
    say(&match found.and_then(|path| Some((path.last_state().broken()?, path.encode(&model())))) {
        Some((property, choices)) => {
            format!("{:<36} {property} http://{address}/#/steps/{choices}", bug.name())
        }
        None => format!(
            "a short search found no violation in this model; try `{} explore --bug {bug}`",
            program()
        ),
    });
    model().checker().serve(address);
    Ok(())
}

/// [`serve`] for the shard model. With a bug, a short search first looks for a path to its violation.
///
/// # Errors
/// The address is invalid or cannot be bound.
pub fn serve_shard(
    scenario: &'static Scenario,
    bug: Option<ShardBug>,
    address: &str,
    say: &dyn Fn(&str),
) -> io::Result<()> {
    let found = bug.and_then(|_| nearest_violation(scenario.model(bug), None));
    let model = scenario.model(bug);
    let address = bindable(address)?;
    say(&format!("{} at http://{address}", scenario.name));
    if let Some(bug) = bug {
        let found = found.and_then(|path| Some((path.last_state().broken()?, path.encode(&model))));
        say(&link_to(found, bug.name(), bug.scenario(), address));
    }
    model.checker().serve(address);
    Ok(())
}

/// [`serve`] for the takeover model. With a bug, a short search first looks for a path to its violation.
///
/// # Errors
/// The address is invalid or cannot be bound.
pub fn serve_takeover(
    scenario: &'static takeover::Scenario,
    bug: Option<TakeoverBug>,
    address: &str,
    say: &dyn Fn(&str),
) -> io::Result<()> {
    let found = bug.and_then(|_| nearest_violation(TakeoverModel::new(scenario, bug), None));
    let model = TakeoverModel::new(scenario, bug);
    let address = bindable(address)?;
    say(&format!("{} at http://{address}", scenario.name));
    if let Some(bug) = bug {
        let found = found.and_then(|path| Some((path.last_state().broken()?, path.encode(&model))));
        say(&link_to(found, bug.name(), bug.scenario(), address));
    }
    model.checker().serve(address);
    Ok(())
}

/// The line for a bug. `found` has the violated property and the encoded path to it.
fn link_to(found: Option<(&str, String)>, bug: &str, scenario: &str, address: SocketAddr) -> String {
    match found {
        Some((property, choices)) => format!("{bug:<36} {property} http://{address}/#/steps/{choices}"),
        None => format!("a short search found no violation here; try the scenario {scenario}"),
    }
}

/// Binds and releases `address`, and returns it with the port resolved. The Explorer's server panics if it cannot bind,
/// and does not report which port it got.
fn bindable(address: impl ToSocketAddrs) -> io::Result<SocketAddr> {
    TcpListener::bind(address)?.local_addr()
}

/// Serves the saved traces of all bugs on a free port of the same IP address, and prints a link to each violation.
fn show_saved_paths(beside: SocketAddr, say: impl Fn(&str)) -> io::Result<()> {
    let traces = saved_paths(Path::new(TRACES)).unwrap_or_default();
    let address = bindable((beside.ip(), 0))?;
    let browser = CounterexampleBrowser::new(traces.into_iter().map(|(_, trace)| trace));
    for (trace, fragment) in browser.links() {
        let name = trace.bug.map_or("", Bug::name);
        say(&format!("{name:<36} {:<28} http://{address}{fragment}", trace.property));
    }
    std::thread::spawn(move || browser.checker().serve(address));
    Ok(())
}

/// The lines to print when the Explorer starts: its URL and, with a bug, how to see the violation. That is a link if
/// this server can show the bug's saved trace, and otherwise a command to run.
#[must_use]
pub fn guide(configuration: &Configuration, bug: Option<Bug>, address: SocketAddr) -> Vec<String> {
    let here = configuration.name;
    let program = program();
    let Some(bug) = bug else { return vec![format!("{here} at http://{address}")] };
    let path = match saved_path_of(bug) {
        // A link encodes each step as an index among the enabled actions, so it is valid only for the same budgets.
        Some(trace)
            if trace.configuration.name == here && trace.configuration.budgets == configuration.budgets =>
        {
            let fragment = with_bug(Some(bug), || trace.play::<Injected>().fragment());
            format!("{:<36} {} http://{address}{fragment}", bug.name(), trace.property)
        }
        Some(trace) => {
            let there = trace.configuration.name;
            format!(
                "the bug's saved trace needs {there} with its default budgets; run `{program} explore --bug {bug}`"
            )
        }
        None if bug.detected_by().is_empty() => {
            "this bug violates no property, so it has no saved trace".to_owned()
        }
        None if Path::new(TRACES).join(bug.name()).with_extension("scn").exists() => {
            format!(
                "this bug is saved as a simulation scenario, which the Explorer cannot show; run `{program} replay {bug}`"
            )
        }
        None => format!(
            "this bug has no saved trace; run `{program} bugs {bug} --save models/traces` to search for one"
        ),
    };
    vec![format!("{here} with {bug} at http://{address}: {}", bug.summary()), path]
}

fn run<P: Subject>(configuration: Configuration, address: SocketAddr) {
    let model = Replication::<P>::new(configuration, Stepping::Memoised).itemised();
    let _ = model.checker().serve(address);
}
