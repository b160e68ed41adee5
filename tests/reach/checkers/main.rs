//! The checkers that `tests/reach/coverage` and `tests/reach/mutants` measure.
//!
//! | command | effect |
//! |---|---|
//! | `dkv-checkers` | prints the name of each checker, and the modules that it aims at |
//! | `dkv-checkers NAME [SECONDS]` | runs one checker on one thread, and stops a search after this much CPU time |
//!
//! A run ends with a line that holds the verdict, the CPU time in seconds and a detail. The verdict is `passed`,
//! `violated`, `panic`, `witness` or `count`. `DKV_CHECKERS` limits the list to the names with one of its prefixes.
//! With `DKV_LONG_TESTS`, the simulations have as many seeds as in `.ci/run`.

use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, panic, process, thread};

use dkv::host::Shipped;
use dkv::machine::ReferenceEngine;
use dkv::sim::{links, servers, shards};
use dkv_models::checker::report::{Report, Verdict};
use dkv_models::configurations::Set;
use dkv_models::policy;
use dkv_models::properties::NO_PANIC;
use dkv_models::search::progress::Watch;
use dkv_models::suite::auxiliary;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The first seed that `.ci/run` simulates.
const FIRST_SEED: u64 = 1_000_000;

/// One checker for each scenario of a model, except for the deep ones.
macro_rules! model {
    ($model:ident, $modules:literal $(, $is_deep:ident)?) => {
        dkv_models::$model::SCENARIOS.iter()$(.filter(|scenario| !scenario.$is_deep))?.map(|scenario| {
            search(stringify!($model), scenario.name, $modules, |watch| scenario.check(None, watch))
        })
    };
}

/// All checkers. A mutant meets the checkers that name its module earlier than the others.
fn checkers() -> Vec<Checker> {
    let mut all = Vec::new();
    all.extend(policy::CHECKS.iter().map(exhaustive_test));
    all.extend(model!(host, "host"));
    all.extend(model!(machine, "machine", is_deep));
    all.extend(model!(engine, "checkpoint apply", is_deep));
    all.extend(model!(shard, "shard", is_deep));
    all.extend(model!(geo, "geo", is_deep));
    all.extend(model!(auth, "auth state_machine"));
    all.extend(model!(takeover, "takeover", is_deep));
    let of_servers =
        auxiliary::ALL.iter().filter(|model| model.model() == "servers" && model.set == Set::Quick);
    all.extend(of_servers.map(|model| search("servers", model.name, "", |watch| model.check(None, watch))));
    let [seeds, presets] = if env::var_os("DKV_LONG_TESTS").is_some() { [2000, 50] } else { [800, 20] };
    all.extend(simulation(
        "sim-servers",
        "host apply state_machine machine storage requests",
        seeds,
        50,
        simulate_servers,
    ));
    all.extend(simulation("sim-shards", "shard", presets, 5, simulate_shards));
    all.extend(simulation("sim-links", "geo", presets, 5, simulate_links));
    all
}

fn simulate_servers(seed: u64) -> Option<&'static str> {
    let mut run = servers::Run::<_, Shipped>::new(seed, ReferenceEngine::default());
    while run.report().steps < 2000 && run.round() {}
    run.report().violation.as_ref().map(|violation| violation.property.name())
}

fn simulate_shards(seed: u64) -> Option<&'static str> {
    shards::Run::<shards::SmallPages>::new(seed, false).run().violations.first().map(|anomaly| anomaly.name)
}

fn simulate_links(seed: u64) -> Option<&'static str> {
    links::Run::new(seed, false).run().violations.first().map(|anomaly| anomaly.name)
}

/// A verdict and its detail.
type Outcome = (&'static str, String);

struct Checker {
    name: String,
    modules: &'static str,
    run: Box<dyn Fn(&Watch) -> Outcome>,
}

/// A checker that exhausts one scenario of a model.
fn search(
    model: &str,
    scenario: &str,
    modules: &'static str,
    check: impl Fn(&Watch) -> Report + 'static,
) -> Checker {
    let run = move |watch: &Watch| outcome(check(watch));
    Checker { name: format!("{model}:{scenario}"), modules, run: Box::new(run) }
}

fn exhaustive_test(check: &'static policy::Check) -> Checker {
    let run = |_: &Watch| match (check.run)() {
        Ok(count) if count == check.pinned => ("passed", String::new()),
        Ok(count) => ("count", format!("{count} cases are not the pinned count")),
        Err(violation) => ("violated", violation),
    };
    Checker { name: format!("policy:{}", check.name), modules: "storage requests", run: Box::new(run) }
}

fn outcome(Report { verdict, distinct_states, transitions, .. }: Report) -> Outcome {
    match verdict {
        Verdict::Holds => ("passed", String::new()),
        Verdict::Violated { broken, .. } if broken.property == NO_PANIC => ("panic", broken.detail),
        Verdict::Violated { broken, .. } => ("violated", broken.property.to_owned()),
        Verdict::Vacuous(unseen) => ("witness", unseen.join(", ")),
        Verdict::Changed { .. } => (
            "count",
            format!("{distinct_states} states and {transitions} transitions are not the pinned counts"),
        ),
        Verdict::Truncated => ("count", "too many states for the time limit".to_owned()),
    }
}

/// One checker for each batch of seeds. `simulate` returns the property that a seed violates.
fn simulation(
    name: &'static str,
    modules: &'static str,
    count: u64,
    batch: usize,
    simulate: fn(u64) -> Option<&'static str>,
) -> impl Iterator<Item = Checker> {
    let seeds = FIRST_SEED..FIRST_SEED + count;
    seeds.clone().step_by(batch).map(move |first| {
        let end = seeds.end.min(first + batch as u64);
        let run = move |_: &Watch| {
            let found = (first..end).find_map(|seed| Some(format!("{} at seed {seed}", simulate(seed)?)));
            found.map_or(("passed", String::new()), |detail| ("violated", detail))
        };
        Checker { name: format!("{name}:{first}-{}", end - 1), modules, run: Box::new(run) }
    })
}

/// The user and system time of this process. Unlike wall-clock time, it does not depend on the machine's load.
fn cpu_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").expect("Linux has this file");
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / 100.0
}

fn finish(outcome: Outcome) -> ! {
    let (verdict, detail) = outcome;
    println!("{verdict} {:.2} {}", cpu_seconds(), detail.replace('\n', " "));
    process::exit(i32::from(verdict != "passed"))
}

fn main() {
    let Some(name) = env::args().nth(1) else {
        let prefixes = env::var("DKV_CHECKERS").unwrap_or_default();
        for Checker { name, modules, .. } in checkers() {
            if prefixes.is_empty() || prefixes.split_whitespace().any(|prefix| name.starts_with(prefix)) {
                println!("{name} {modules}");
            }
        }
        return;
    };
    let Some(checker) = checkers().into_iter().find(|checker| checker.name == name) else {
        eprintln!("there is no checker named {name}; run without arguments for the list");
        process::exit(2)
    };
    let watch = Arc::new(Watch::default());
    if let Some(limit) = env::args().nth(2) {
        let limit = limit.parse().expect("the limit is a number of seconds");
        let watch = watch.clone();
        thread::spawn(move || {
            while cpu_seconds() < limit {
                thread::sleep(Duration::from_millis(200));
            }
            watch.stop();
        });
    }
    panic::set_hook(Box::new(|panic| finish(("panic", panic.to_string()))));
    finish((checker.run)(&watch))
}
