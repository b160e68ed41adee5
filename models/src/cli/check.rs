//! `cargo model check`, `difference` and `bench`: exhausts configurations and prints the results.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use clap::Args;
use dkv::cluster::Shipped;
use dkv::sim::split::Shard;
use dkv_models::actors;
use dkv_models::bugs::{Bug, with_bug};
use dkv_models::checker::difference::{Difference, States};
use dkv_models::checker::report::{Report, Verdict, program};
use dkv_models::checker::trace;
use dkv_models::configurations::{self, Configuration, Set};
use dkv_models::direct::memo::Stepping;
use dkv_models::direct::model::Replication;
use dkv_models::inputs::budgets::Budget;
use dkv_models::properties::SETUP_IS_ENABLED;
use dkv_models::search::baseline::{self, Baseline};
use dkv_models::search::progress::{Watch, peak_bytes, per_second, process_seconds, speed_text};
use dkv_models::suite::auxiliary::{self, AuxiliaryModel};
use dkv_models::suite::{Order, check_all_under_active_bug};
use serde::Serialize;
use serde_json::{Value, json};

use super::process::{cores, prepare, say, stop_when_interrupted};
use super::sharding::{Outcome, Plan, Sharding};
use super::{all, names, results};

/// The `--budget` options, which override a configuration's budgets.
#[derive(Args)]
pub(crate) struct Budgets {
    /// Limit how often an event may happen after the setup steps, as in `crashes=2`. Repeatable. The names
    /// are those on the `spent` line of a state.
    #[arg(long = "budget", value_name = "NAME=COUNT", value_parser = trace::budget)]
    budgets: Vec<(Budget, u8)>,
}

impl Budgets {
    /// Applies the overrides to a configuration.
    pub(crate) fn change(&self, configuration: Configuration) -> Result<Configuration, String> {
        let mut budgets = self.budgets.iter();
        budgets
            .try_fold(configuration, |configuration, (budget, number)| configuration.with(*budget, *number))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.budgets.is_empty()
    }

    /// Fails if there are any overrides, because an auxiliary model has fixed bounds.
    pub(crate) fn refuse_for(&self, model: &AuxiliaryModel) -> Result<(), String> {
        match self.budgets.is_empty() {
            true => Ok(()),
            false => {
                Err(format!("--budget applies only to the direct model, and {} has fixed bounds", model.name))
            }
        }
    }
}

/// The options that select the configurations and how to run them.
#[derive(Args)]
pub(crate) struct Selection {
    /// Run only this configuration. Repeatable.
    #[arg(long = "config", value_name = "NAME", value_parser = names::exhaustible)]
    configurations: Vec<&'static str>,
    /// Run the quick set, which a slow test also runs. The default is the CI set.
    #[arg(long, conflicts_with_all = ["deep", "configurations"])]
    quick: bool,
    /// Run the deep set: the CI set and the largest configurations.
    #[arg(long, conflicts_with = "configurations")]
    deep: bool,
    /// Number of configurations to run in parallel. The default is the number of cores.
    #[arg(long, value_name = "COUNT", value_parser = names::threads)]
    threads: Option<NonZeroUsize>,
    /// Run the smallest configurations first, and stop at the first violation.
    #[arg(long)]
    fail_fast: bool,
    /// Inject this bug.
    #[arg(long, value_name = "NAME", value_parser = names::bug)]
    bug: Option<Bug>,
    /// Run the actor model with this property alone. Refinement is then off, so it cannot hide what a bug
    /// does to the property.
    #[arg(long, value_name = "NAME", value_parser = names::property, conflicts_with = "budgets")]
    property: Option<&'static str>,
    #[command(flatten)]
    budgets: Budgets,
}

impl Selection {
    fn set(&self) -> Set {
        match (self.quick, self.deep) {
            (true, _) => Set::Quick,
            (false, true) => Set::Deep,
            (false, false) => Set::Ci,
        }
    }

    /// The selected configurations of the direct model. Fails if an option does not apply to a selected model.
    fn configurations(&self) -> Result<Vec<Configuration>, String> {
        for model in self.auxiliary_models() {
            self.budgets.refuse_for(&model)?;
            if self.bug.is_some() {
                names::require_replicas(&model)?;
            }
        }
        if self.property.is_some() {
            self.configurations.iter().try_for_each(|name| names::require_actors(name))?;
            return Ok(Vec::new());
        }
        // Filtering the full list runs a configuration once, even if it is named twice.
        let is_wanted = |configuration: &Configuration| self.configurations.contains(&configuration.name);
        let wanted: Vec<_> = match self.configurations.is_empty() {
            true => configurations::of_set(self.set()),
            false => configurations::all().into_iter().filter(is_wanted).collect(),
        };
        wanted.into_iter().map(|configuration| self.budgets.change(configuration)).collect()
    }

    /// The selected auxiliary models. With `--budget`, or with `--bug` but no `--property`, a set includes none.
    fn auxiliary_models(&self) -> Vec<AuxiliaryModel> {
        let is_wanted = |model: &AuxiliaryModel| match self.configurations.as_slice() {
            [] if self.property.is_some() => {
                model.set <= self.set()
                    && if self.bug.is_some() { model.has_replicas() } else { model.has_actors() }
            }
            [] => model.set <= self.set() && self.bug.is_none() && self.budgets.is_empty(),
            names => names.contains(&model.name),
        };
        auxiliary::ALL.into_iter().filter(is_wanted).map(|model| model.checking(self.property)).collect()
    }

    fn threads(&self) -> NonZeroUsize {
        self.threads.unwrap_or_else(cores)
    }

    /// The options that determine the results of these configurations. `--states-max` and `--fail-fast` can
    /// only truncate a run, which its report says.
    fn options(&self, names: &[&str]) -> Value {
        let budgets = self.budgets.budgets.iter().map(|(budget, count)| (budget.name(), *count));
        json!({
            "configurations": names,
            "bug": self.bug.map(Bug::name),
            "property": self.property,
            "budgets": budgets.collect::<BTreeMap<_, _>>(),
        })
    }
}

/// The relative cost of a configuration, from its pinned transitions. Other budgets keep much the same ratios.
fn pinned_cost(name: &str, models: &[AuxiliaryModel]) -> u64 {
    match models.iter().find(|model| model.name == name) {
        Some(model) => model.cost() as u64,
        None => configurations::named(name).and_then(|it| it.pinned).map_or(0, |(_, steps)| steps as u64),
    }
}

fn outcome(report: &Report) -> Outcome {
    let failure = match &report.verdict {
        Verdict::Holds | Verdict::Truncated => None,
        Verdict::Vacuous(_) | Verdict::Changed { .. } => Some(report.verdict_text()),
        Verdict::Violated { broken, .. } => Some(broken.to_string()),
    };
    Outcome { name: report.name, json: report.json(), failure, is_finished: report.status() != 3 }
}

/// The results of all selected configurations.
struct Run {
    reports: Vec<Report>,
    /// The configurations that had not started when the run was stopped.
    not_begun: Vec<&'static str>,
    seconds: f64,
    core_seconds: f64,
}

/// What `check --json` prints.
#[derive(Serialize)]
struct RunJson<'a> {
    distinct_states: usize,
    seconds: f64,
    core_seconds: f64,
    states_per_second: Option<f64>,
    peak_bytes: Option<u64>,
    truncated: bool,
    not_begun: &'a [&'a str],
    configurations: Vec<Value>,
}

impl Run {
    fn states(&self) -> usize {
        self.reports.iter().map(|report| report.distinct_states).sum()
    }

    /// Distinct states per core-second, or `None` if the run was too short to time.
    fn speed(&self) -> Option<f64> {
        per_second(self.states() as f64, self.core_seconds)
    }

    fn summary(&self) -> String {
        let peak = peak_bytes().map_or(String::new(), |bytes| format!(", peak memory {} MiB", bytes >> 20));
        let not_begun = match self.not_begun.len() {
            0 => String::new(),
            count => format!("{count} not started\n"),
        };
        let failed = self.reports.iter().filter(|report| report.status() == 1).map(|report| report.name);
        let failed = match failed.collect::<Vec<_>>()[..] {
            [] => String::new(),
            [only] => format!("\n{only} did not pass"),
            ref names => format!("\n{} did not pass: {}", names.len(), names.join(", ")),
        };
        format!(
            "{not_begun}{} distinct states in {:.1} s and {:.1} core-seconds: {} states/s per core{peak}{failed}",
            self.states(),
            self.seconds,
            self.core_seconds,
            speed_text(self.speed())
        )
    }

    fn json(&self, report: fn(&Report) -> Value) -> Value {
        let run = RunJson {
            distinct_states: self.states(),
            seconds: self.seconds,
            core_seconds: self.core_seconds,
            states_per_second: self.speed(),
            peak_bytes: peak_bytes(),
            truncated: self.is_truncated(),
            not_begun: &self.not_begun,
            configurations: self.reports.iter().map(report).collect(),
        };
        serde_json::to_value(run).expect("every key is a string")
    }

    fn is_truncated(&self) -> bool {
        !self.not_begun.is_empty() || self.reports.iter().any(|report| report.status() == 3)
    }

    /// The exit status. A failure takes precedence over a truncation.
    fn status(&self) -> u8 {
        match self.reports.iter().any(|report| report.status() == 1) {
            true => 1,
            false if self.is_truncated() => 3,
            false => 0,
        }
    }
}

/// Exhausts the selected configurations, and with `is_all` the scenarios of all other models. Returns the exit status.
pub(crate) fn check(
    selection: &Selection,
    is_all: bool,
    sharding: &Sharding,
    json: bool,
    states_max: Option<NonZeroUsize>,
    save: Option<&Path>,
) -> Result<u8, String> {
    let mut wanted = selection.configurations()?;
    let mut models = selection.auxiliary_models();
    if is_all {
        models.extend(all::scenarios(selection.set()));
    }
    prepare(save)?;
    sharding.prepare()?;

    let names: Vec<&str> = wanted.iter().map(|it| it.name).chain(models.iter().map(|it| it.name)).collect();
    let options = selection.options(&names);
    let planned = names.len();
    let assigned = sharding.shard.select(names, |name| pinned_cost(name, &models));
    wanted.retain(|configuration| assigned.contains(&configuration.name));
    models.retain(|model| assigned.contains(&model.name));

    if !json {
        say(&if is_all { all::head() } else { Report::head() });
    }
    let run = run(selection, &wanted, &models, states_max, |report| {
        if !json {
            say(&row(report, selection, is_all));
        }
        if let Some(folder) = save {
            save_trace(report, folder);
        }
    });
    say(&match (json, is_all) {
        (true, true) => run.json(all::json).to_string(),
        (true, false) => run.json(Report::json).to_string(),
        (false, true) => all::total(&run.reports, run.not_begun.len(), run.seconds),
        (false, false) => run.summary(),
    });

    let plan = Plan { command: "check", options, planned, assigned: assigned.len() };
    sharding.finish(plan, run.reports.iter().map(outcome))?;
    print_hints(&run, selection, sharding, json, save);
    Ok(run.status())
}

/// The table row of a report. A pass of the actor model also names the properties that it checked.
fn row(report: &Report, selection: &Selection, is_all: bool) -> String {
    if is_all {
        return all::row(report);
    }
    if report.verdict == Verdict::Holds && is_actor_model(report) {
        let properties = selection.property.map_or(actors::PROPERTIES.join(", "), str::to_owned);
        return format!("{}: {properties}", report.line());
    }
    report.line()
}

/// Saves the counterexample of a report, if it has one, and prints how to replay it.
fn save_trace(report: &Report, folder: &Path) {
    let Verdict::Violated { trace, .. } = &report.verdict else { return };
    match trace.as_ref().map(|trace| trace.save(folder, report.name)) {
        Some(Ok(path)) => tell!("run `{} replay {}` to see each step", program(), path.display()),
        Some(Err(error)) => tell!("cannot save the trace: {error}"),
        None => tell!(
            "the trace for {} was not saved: `replay` cannot reproduce this kind of violation",
            report.name
        ),
    }
}

/// Prints what to do next after a violation, changed counts or an undetected bug.
fn print_hints(run: &Run, selection: &Selection, sharding: &Sharding, json: bool, save: Option<&Path>) {
    let has_path = |report: &Report| matches!(report.verdict, Verdict::Violated { trace: Some(_), .. });
    if save.is_none() && run.reports.iter().any(has_path) {
        tell!("add `--save FOLDER` to save the counterexample for `replay`");
    }

    let is_changed = |report: &&Report| matches!(report.verdict, Verdict::Changed { .. });
    let is_violated = run.reports.iter().any(|report| matches!(report.verdict, Verdict::Violated { .. }));
    // Prefer a configuration of the direct model, because `difference` takes no other.
    let cost = |report: &&Report| (configurations::named(report.name).is_none(), report.distinct_states);
    match (selection.bug, run.reports.iter().filter(is_changed).min_by_key(cost)) {
        // A bug that violates a property also changes counts, so advice on counts would mislead. JSON has the verdicts.
        (None, _) if is_violated || json => {}
        (None, Some(smallest)) => tell!("{}", on_changed_counts(smallest.name)),
        // Another shard may detect the bug, so `merge` says this for a sharded run.
        (Some(bug), _) if run.status() == 0 && sharding.shard == Shard::WHOLE => {
            tell!("{bug} was injected, but the selected configurations did not detect it")
        }
        (Some(bug), Some(_)) => {
            tell!("{bug} changes the state counts of some configurations without violating a property there")
        }
        _ => {}
    }
}

fn is_actor_model(report: &Report) -> bool {
    auxiliary::named(report.name).is_some_and(|model| model.has_actors())
}

/// Advice on what to do when the counts of `name` differ from the pinned ones.
fn on_changed_counts(name: &str) -> String {
    let program = program();
    let (find, write) = match auxiliary::named(name) {
        None if name.contains('/') => (
            String::new(),
            format!("update the counts in models/src/{} and run `{}`", all::split(name).0, results::COMMAND),
        ),
        Some(_) => (
            String::new(),
            format!("update the counts in models/src/suite/auxiliary.rs and run `{}`", results::COMMAND),
        ),
        None => (
            format!(
                " `{program} difference {name} FILE` finds the first new state (models/src/direct/README.md, \"When a pinned count changes\")."
            ),
            format!("run `{program} accept` to pin the new counts"),
        ),
    };
    format!(
        "The reachable states have changed. If that is unintended, it is a bug that no property detects.{find} If it is intended, {write}."
    )
}

/// Writes the states of a configuration to a new file, and returns the exit status.
pub(crate) fn write_states(configuration: &Configuration, path: &Path) -> Result<u8, String> {
    let cannot = |error| format!("cannot write {}: {error}", path.display());
    let file = File::create_new(path).map_err(cannot)?;
    let watch = Arc::new(Watch::default());
    stop_when_interrupted(&watch);
    let states = watch.narrating(|| States::of::<Shipped>(configuration, &watch));
    let written = states.as_ref().map(|states| states.write(configuration, &file));
    if !matches!(written, Some(Ok(()))) {
        fs::remove_file(path).map_err(cannot)?;
    }
    let Some(states) = states else { return Ok(explain_unfinished(configuration, &watch)) };
    written.transpose().map_err(cannot)?;
    say(&format!("{}: wrote the {} states of {}", path.display(), states.count(), configuration.name));
    Ok(0)
}

/// Compares the states of a configuration with those in a file, and returns the exit status.
pub(crate) fn difference(configuration: &Configuration, path: &Path) -> Result<u8, String> {
    let states = File::open(path).and_then(|file| States::read(configuration, &file));
    let states = states.map_err(|error| format!("cannot compare with {}: {error}", path.display()))?;
    let watch = Arc::new(Watch::default());
    stop_when_interrupted(&watch);
    match watch.narrating(|| states.difference::<Shipped>(configuration, &watch)) {
        Difference::Unknown => Ok(explain_unfinished(configuration, &watch)),
        Difference::NothingNew { missing } => {
            let count = states.count();
            // Standard output is reserved for the trace.
            tell!("no new states; {missing} of the {count} old states are no longer reachable");
            Ok(0)
        }
        Difference::New { trace, state } => {
            let what = if trace.actions.is_empty() {
                "The initial state is already new: the state's layout or the setup steps have changed"
            } else {
                "The nearest state that the old code did not reach"
            };
            let remarks = state.lines().map(|line| format!("# {line}\n"));
            say(&format!("# {what}:\n{}{trace}", remarks.collect::<String>()));
            Ok(1)
        }
    }
}

/// The `--budget` options that reproduce the budgets of `configuration`.
pub(crate) fn budget_options(configuration: &Configuration) -> String {
    let changed = configuration.changed().into_iter();
    changed.map(|(budget, number)| format!(" --budget {}={number}", budget.name())).collect()
}

/// Prints why a search did not finish, and returns the exit status.
fn explain_unfinished(configuration: &Configuration, watch: &Watch) -> u8 {
    if watch.is_stopped() {
        tell!("interrupted");
    } else {
        let name = configuration.name;
        let budgets = budget_options(configuration);
        tell!("a property is violated; run `{} check --config {name}{budgets}` for details", program());
    }
    3
}

/// Measures the speed of the selected configurations, and returns the exit status.
///
/// Each baseline is measured right before the run that it is compared with, because a shared machine's speed varies.
pub(crate) fn bench(selection: &Selection) -> Result<u8, String> {
    let wanted = selection.configurations()?;
    let known = wanted.iter().filter_map(|configuration| configuration.pinned);
    let states = known.map(|(states, _)| states).max().unwrap_or(0);
    let compare = |what: &str, speed: f64, baseline: &Baseline| {
        let share = 100.0 * speed / baseline.speed();
        say(&format!("{what}: {speed:.0} states/s, {share:.0} % of the baseline"));
    };

    // Stateright's checker is measured only for a single configuration. A whole set would need too much time and
    // memory.
    if let [only] = &wanted[..] {
        tell!(
            "measuring stateright's checker on the baseline and then on {}; neither run reports progress",
            only.name
        );
        let baseline = baseline::of_stateright(states);
        say(&baseline.to_string());
        let model = Replication::<Shipped>::new(only.clone(), Stepping::Memoised);
        let speed = baseline::under_stateright(model).speed();
        compare(&format!("{}, {}", only.name, baseline.checker), speed, &baseline);
    }

    let baseline = baseline::of_the_search(states);
    say(&baseline.to_string());
    let run = run(selection, &wanted, &selection.auxiliary_models(), None, |report| {
        if report.status() != 0 {
            say(&report.line());
        }
    });
    say(&format!("all selected models: {}", run.summary()));
    if run.status() == 3 {
        return Ok(3);
    }
    if let Some(speed) = run.speed() {
        compare("all selected models", speed, &baseline);
    }

    // The auxiliary models use stateright's checker, so also report the direct model separately.
    let direct = || run.reports.iter().filter(|report| auxiliary::named(report.name).is_none());
    let states: usize = direct().map(|report| report.distinct_states).sum();
    if states < run.states()
        && let Some(speed) = per_second(states as f64, direct().map(|report| report.core_seconds).sum())
    {
        compare("the direct model only", speed, &baseline);
    }
    Ok(run.status())
}

/// Runs the configurations and models, with progress on standard error. An interrupt stops the run early.
fn run(
    selection: &Selection,
    wanted: &[Configuration],
    models: &[AuxiliaryModel],
    states_max: Option<NonZeroUsize>,
    on_report: impl Fn(&Report) + Sync,
) -> Run {
    let watch = Arc::new(Watch::capped(states_max));
    stop_when_interrupted(&watch);
    let start = Instant::now();
    let start_core = process_seconds();
    let threads = selection.threads();
    let mut not_begun: Vec<&str> = wanted.iter().map(|configuration| configuration.name).collect();
    not_begun.extend(models.iter().map(|model| model.name));

    let order = if selection.fail_fast { Order::SmallestFirst } else { Order::LargestFirst };
    let on_report = |report: &Report| {
        on_report(report);
        // A failed setup step, like changed counts, does not show what is wrong. Keep looking for a real violation.
        if selection.fail_fast
            && matches!(&report.verdict, Verdict::Violated { broken, .. } if broken.property != SETUP_IS_ENABLED)
        {
            watch.stop();
        }
    };
    let reports = watch.narrating(|| {
        let check =
            || check_all_under_active_bug(wanted, models, order, states_max, threads, &watch, &on_report);
        with_bug(selection.bug, check)
    });

    let seconds = start.elapsed().as_secs_f64();
    let core_seconds = process_seconds().zip(start_core).map_or(seconds, |(end, start)| end - start);
    not_begun.retain(|name| reports.iter().all(|report| report.name != *name));
    Run { reports, not_begun, seconds, core_seconds }
}
