//! Runs the proof, its mutants and witnesses, the driver's tests and the thread interleavings.
//!
//! Without a solver, the tests that need one print that they were skipped. If `CI` is set, they fail instead.

mod driver;
mod executions;
mod interleavings;
mod mutants;
#[path = "../../../tests/it/kit/programs.rs"]
mod programs;
mod proof;
mod quorums;
mod ties;
#[path = "../../../tests/it/kit/wait.rs"]
#[allow(dead_code, reason = "these tests need only a part of the file")]
mod wait;

use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use dkv_proofs::Theory;
use dkv_proofs::solver::Solver;
use dkv_proofs::spec::Spec;

fn spec_of(theory: Theory) -> Spec {
    theory.read().expect("the spec is well formed")
}

/// Opens the solver, or reports the test as skipped if there is none.
fn solver() -> Option<Solver> {
    let solver = Solver::open(Path::new(&Solver::default_program()));
    solver
        .inspect_err(|error| programs::skip(&format!("needs a solver, so NOTHING WAS PROVED: {error}")))
        .ok()
}

fn threads() -> NonZeroUsize {
    thread::available_parallelism().unwrap_or(NonZeroUsize::MIN)
}

/// Maps `work` over `items` with one thread per core. The results are in no particular order.
fn parallel_map<'a, T: Sync, U: Send>(items: &'a [T], work: impl Fn(&'a T) -> U + Sync) -> Vec<U> {
    let next = AtomicUsize::new(0);
    let worker = || {
        let mut done = Vec::new();
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
            done.push(work(item));
        }
        done
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads().get()).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a worker does not panic")).collect()
    })
}
