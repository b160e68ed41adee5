//! `cargo model simulate`: random walks through the direct model.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use dkv_models::bugs::{Bug, with_bug};
use dkv_models::checker::report::program;
use dkv_models::checker::simulate::{self, Bound, simulate_under_active_bug};
use dkv_models::configurations::{self, Configuration, Set};
use dkv_models::search::progress::Watch;
use serde_json::json;

use super::names;
use super::process::{cores, prepare, refuse, say, stop_when_interrupted};
use super::sharding::{Outcome, Plan, Sharding};

/// The arguments of `cargo model simulate`.
#[derive(Args)]
pub(crate) struct Simulation {
    /// The configurations to walk, from any set. The default is the simulation set.
    #[arg(value_name = "CONFIG", value_parser = names::direct)]
    configurations: Vec<&'static str>,
    /// Random seed. A seed gives the same walks on any number of threads.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Steps per configuration. Walks in progress finish. A run that has missed a witness continues for up to
    /// ten times as many steps.
    #[arg(long, value_name = "COUNT", default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    steps: u64,
    /// Run each configuration for this many seconds instead of a number of steps.
    #[arg(long, value_name = "COUNT", conflicts_with = "steps", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Inject this bug.
    #[arg(long, value_name = "NAME", value_parser = names::bug)]
    bug: Option<Bug>,
    /// Number of threads. The default is the number of cores.
    #[arg(long, value_name = "COUNT", value_parser = names::threads)]
    threads: Option<NonZeroUsize>,
    /// Print one JSON object with the reports.
    #[arg(long)]
    json: bool,
    /// Save counterexamples in this folder, for `replay`.
    #[arg(long, value_name = "FOLDER")]
    save: Option<PathBuf>,
    #[command(flatten)]
    sharding: Sharding,
}

impl Simulation {
    fn configurations(&self) -> Vec<Configuration> {
        let is_wanted = |configuration: &Configuration| match self.configurations.as_slice() {
            [] => configuration.set == Set::Simulation,
            names => names.contains(&configuration.name),
        };
        configurations::all().into_iter().filter(is_wanted).collect()
    }

    fn plan(&self, assigned: usize) -> Plan {
        let names: Vec<&str> = self.configurations().iter().map(|configuration| configuration.name).collect();
        let options = json!({
            "configurations": names,
            "seed": self.seed,
            "steps": self.seconds.is_none().then_some(self.steps),
            "seconds": self.seconds,
            "bug": self.bug.map(Bug::name),
        });
        Plan { command: "simulate", options, planned: names.len(), assigned }
    }

    /// Runs the walks of each selected configuration in turn, and returns the exit status.
    pub(crate) fn run(&self) -> u8 {
        if let Err(error) = prepare(self.save.as_deref()).and_then(|()| self.sharding.prepare()) {
            return refuse(error);
        }
        let watch = Arc::new(Watch::default());
        stop_when_interrupted(&watch);
        let bound = self
            .seconds
            .map_or(Bound::Steps(self.steps), |seconds| Bound::Time(Duration::from_secs(seconds)));
        let threads = self.threads.unwrap_or_else(cores);
        if !self.json {
            say(&simulate::Report::head());
        }

        let mut reports = Vec::new();
        // A configuration stays in one shard, because its last walk depends on the steps and witnesses of all
        // earlier walks. All configurations have the same bound, and so about the same cost.
        let configurations = self.sharding.shard.select(self.configurations(), |_| 1);
        for configuration in &configurations {
            if watch.is_stopped() {
                break;
            }
            let walks = || simulate_under_active_bug(configuration, self.seed, bound, threads, &watch);
            let report = with_bug(self.bug, walks);
            if !self.json {
                say(&report.line());
            }
            match self.save.as_deref().map(|folder| report.save(folder)) {
                None if report.violation.is_some() => {
                    tell!("add `--save FOLDER` to save the counterexample for `replay`")
                }
                None | Some(Ok(None)) => {}
                Some(Ok(Some(path))) => {
                    tell!("run `{} replay {}` to see each step", program(), path.display())
                }
                Some(Err(error)) => tell!("cannot save the trace: {error}"),
            }
            reports.push(report);
        }

        if self.json {
            say(&simulate::json(&reports).to_string());
        } else if reports.len() > 1 {
            say(&simulate::summary(&reports));
        }
        if let Err(error) = self.sharding.finish(self.plan(configurations.len()), reports.iter().map(outcome))
        {
            return refuse(error);
        }

        let has_status = |status| reports.iter().any(|report| report.status() == status);
        if has_status(1) {
            1
        } else if has_status(3) || watch.is_stopped() {
            3
        } else {
            0
        }
    }
}

fn outcome(report: &simulate::Report) -> Outcome {
    let failure = (report.status() == 1).then(|| match &report.violation {
        Some(violation) => violation.broken.to_string(),
        None => format!("witnesses not reached: {}", report.unseen.join(", ")),
    });
    Outcome { name: report.name, json: report.json(), failure, is_finished: !report.is_interrupted }
}
