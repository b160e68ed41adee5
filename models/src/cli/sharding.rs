//! `--shard` and `--report`, as `check`, `bugs` and `simulate` take them.

use std::fs;
use std::hash::{DefaultHasher, Hasher as _};
use std::path::PathBuf;

use clap::Args;
use dkv::sim::split::Shard;
use serde_json::Value;

use super::report::Report;

/// The source that a report depends on. `build.rs` leaves the binary's files out of its digest, because an edit
/// to one would otherwise rebuild the library.
const SOURCE: [&str; 11] = [
    env!("DKV_SOURCE_DIGEST"),
    include_str!("../main.rs"),
    include_str!("all.rs"),
    include_str!("bugs.rs"),
    include_str!("check.rs"),
    include_str!("names.rs"),
    include_str!("process.rs"),
    include_str!("report.rs"),
    include_str!("scenarios.rs"),
    include_str!("sharding.rs"),
    include_str!("simulate.rs"),
];

/// The keys of a `--json` result that measure time or memory.
const MEASUREMENTS: [&str; 7] =
    ["seconds", "core_seconds", "total_seconds", "states_per_second", "steps_per_second", "bytes", "memo"];

#[derive(Args)]
pub(crate) struct Sharding {
    /// Run only part I of N. Every part needs the same other options.
    #[arg(long, value_name = "I/N", default_value_t = Shard::WHOLE)]
    pub(crate) shard: Shard,
    /// Write a report for `merge` to this file.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

/// The result of one configuration or bug.
pub(crate) struct Outcome {
    pub(crate) name: &'static str,
    /// Its object in the output of `--json`.
    pub(crate) json: Value,
    pub(crate) failure: Option<String>,
    pub(crate) is_finished: bool,
}

/// What identifies a run, and how it is divided.
pub(crate) struct Plan {
    pub(crate) command: &'static str,
    /// An object with the options that determine the results.
    pub(crate) options: Value,
    /// The number of configurations or bugs in all shards.
    pub(crate) planned: usize,
    /// The number in this shard.
    pub(crate) assigned: usize,
}

impl Sharding {
    /// Empties the report file. A bad path then fails before the work, and a killed run leaves no older report.
    pub(crate) fn prepare(&self) -> Result<(), String> {
        self.write("")
    }

    /// Writes the report if `--report` was given.
    pub(crate) fn finish(&self, plan: Plan, outcomes: impl Iterator<Item = Outcome>) -> Result<(), String> {
        let mut hasher = DefaultHasher::new();
        for text in SOURCE {
            hasher.write(text.as_bytes());
        }

        let mut report = Report {
            command: plan.command.to_owned(),
            source: format!("{:016x}", hasher.finish()),
            options: serde_json::from_value(plan.options).expect("the options are an object"),
            shard: self.shard.to_string(),
            planned: plan.planned as u64,
            ..Report::default()
        };
        for Outcome { name, mut json, failure, is_finished } in outcomes {
            if let Some(fields) = json.as_object_mut() {
                fields.retain(|key, _| !MEASUREMENTS.contains(&key.as_str()));
            }
            report.results.insert(name.to_owned(), json);
            if let Some(failure) = failure {
                report.failures.insert(name.to_owned(), failure);
            }
            report.finished += u64::from(is_finished);
        }
        report.truncated = report.finished < plan.assigned as u64;
        self.write(&format!("{}\n", report.line()))
    }

    fn write(&self, text: &str) -> Result<(), String> {
        let Some(path) = &self.report else { return Ok(()) };
        fs::write(path, text).map_err(|error| format!("cannot write the report {}: {error}", path.display()))
    }
}
