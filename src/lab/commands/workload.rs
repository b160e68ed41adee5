//! `dkv workload`: runs a deterministic workload and prints the SHA-256 of the resulting snapshot.
//!
//! The exams, which are the frozen cross-language test vectors, are workloads with fixed parameters.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::cli::output::{FAILED, USAGE, fail, print, sha256};
use crate::sim::cluster::workload::{Scenario, Workload, WorkloadError};

#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Seed of the operation generator
    #[arg(long)]
    seed: u64,
    /// Number of operations, at most 4294967295; each takes about 0.7 KB of memory
    #[arg(long)]
    ops: u64,
    /// Number of distinct keys, at least 1
    #[arg(long)]
    keys: u64,
    /// default (5 replicas), partition (5, two cut off for a time), normal (3) or fault (3, one down for a
    /// time)
    #[arg(long, value_parser = Scenario::from_name)]
    scenario: Scenario,
    /// Also write the snapshot bytes to this file
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let Arguments { seed, ops, keys, scenario, ref out } = *arguments;
    // A path that cannot be written is told before the work and not after it.
    if let Some(path) = out
        && let Err(error) = fs::OpenOptions::new().create(true).truncate(false).write(true).open(path)
    {
        return fail(FAILED, &format_args!("cannot write {}: {error}", path.display()));
    }
    let bytes = match (Workload { seed, ops, keys, scenario }).run() {
        Ok(bytes) => bytes,
        Err(error @ WorkloadError::Invalid(_)) => return fail(USAGE, &error),
        Err(error @ WorkloadError::Broken(_)) => return fail(FAILED, &error),
    };
    if let Some(path) = out
        && let Err(error) = fs::write(path, &bytes)
    {
        return fail(FAILED, &format_args!("cannot write {}: {error}", path.display()));
    }
    match print(&format!("{}\n", sha256(&bytes))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(status) => status,
    }
}
