//! `dkv bench`: measures the throughput and latency of a dkv or etcd cluster.

use std::process::ExitCode;

use super::{FAILED, fail, print};
use crate::tools::bench::{Load, Loop, catch_up, compare, failover, measure, report};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    what: What,
}

#[derive(clap::Subcommand, Debug)]
enum What {
    /// Put one key
    Put(Loop),
    /// Read one key, linearizably
    Get(Loop),
    /// Read one key as the asked member has it
    Sget(Loop),
    /// Put a key if it exists, else create it
    Txn(Loop),
    /// One put among nine linearizable reads
    Mixed(Loop),
    /// Start three members of etcd here, then three of dkv, and put the same loads to both
    Compare(compare::Arguments),
    /// Kill the leader of three members here, again and again: how long until something is committed
    Failover(failover::Arguments),
    /// Stop one of three members here for a while: what the others lose when it catches up
    CatchUp(catch_up::Arguments),
}

/// Runs a loop, or a comparison, and prints what it measured; fails if a request did.
pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(FAILED, &error),
    };
    let (load, options) = match &arguments.what {
        What::Put(options) => (Load::Put, options),
        What::Get(options) => (Load::Get, options),
        What::Sget(options) => (Load::Sget, options),
        What::Txn(options) => (Load::Txn, options),
        What::Mixed(options) => (Load::Mixed, options),
        What::Compare(arguments) => return runtime.block_on(until_interrupted(compare::run(arguments))),
        What::Failover(arguments) => return runtime.block_on(until_interrupted(failover::run(arguments))),
        What::CatchUp(arguments) => return runtime.block_on(until_interrupted(catch_up::run(arguments))),
    };
    let measured = match runtime.block_on(measure(load, options)) {
        Ok(measured) => measured,
        Err(error) => return fail(FAILED, &error),
    };
    if let Err(ended) = print(&report(options, &measured)) {
        return ended;
    }
    measured.check().map_or_else(|error| fail(FAILED, &error), |()| ExitCode::SUCCESS)
}

/// Prints what a measurement has to say, unless it is interrupted.
async fn until_interrupted(measurement: impl Future<Output = Result<String, String>>) -> ExitCode {
    let outcome = tokio::select! {
        outcome = measurement => outcome,
        _ = tokio::signal::ctrl_c() => return ExitCode::from(130),
    };
    match outcome {
        Ok(text) => print(&text).map_or_else(|ended| ended, |()| ExitCode::SUCCESS),
        Err(error) => fail(FAILED, &error),
    }
}
