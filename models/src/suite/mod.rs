//! Runs a set of configurations and auxiliary models in parallel.

pub mod auxiliary;
pub mod widen;

use std::num::NonZeroUsize;
use std::sync::Mutex;

use dkv::cluster::Shipped;

use crate::bugs::{Injected, active, with_bug};
use crate::checker::check::run;
use crate::checker::report::Report;
use crate::cluster::member::Subject;
use crate::configurations::{Configuration, counts};
use crate::direct::memo::Stepping;
use crate::search::progress::Watch;
use crate::suite::auxiliary::AuxiliaryModel;

/// The order in which runs start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// The actor model runs and is reported first. The largest of the rest follow, which keeps all threads busy.
    LargestFirst,
    /// The smallest run first, so a violation shows up early and has a simple counterexample.
    SmallestFirst,
}

/// Checks configurations and auxiliary models on up to `threads` threads, and passes each report to `on_report`.
/// Returns the reports in the order of `configurations`, then of `models`. A run that had not started when `watch` was
/// stopped has no report.
#[must_use]
pub fn check_all<P: Subject>(
    configurations: &[Configuration],
    models: &[AuxiliaryModel],
    order: Order,
    states_max: Option<NonZeroUsize>,
    threads: NonZeroUsize,
    watch: &Watch,
    on_report: impl Fn(&Report) + Sync,
) -> Vec<Report> {
    // Runs are numbered through the configurations and then through the models.
    let model_at = |at: usize| at.checked_sub(configurations.len()).map(|index| &models[index]);
    let cost = |at: usize| match model_at(at) {
        Some(model) => model.cost(),
        // Changed budgets give much the same order as the pinned ones.
        None => counts::pinned(configurations[at].name).map_or(0, |(_, transitions)| transitions),
    };
    let has_priority =
        |at: usize| order == Order::LargestFirst && model_at(at).is_some_and(AuxiliaryModel::has_actors);

    let mut runs: Vec<usize> = (0..configurations.len() + models.len()).collect();
    runs.sort_by_key(|at| cost(*at));
    if order == Order::LargestFirst {
        runs.reverse();
        runs.sort_by_key(|at| !has_priority(*at));
    }

    let threads = threads.get().min(runs.len());
    let priority_runs = runs.iter().filter(|at| has_priority(**at)).count();
    let queue = Mutex::new(ReportQueue { priority_runs, waiting: Vec::new() });
    let not_started = Mutex::new(runs.into_iter());
    let reports = Mutex::new(Vec::new());
    let bug = active();
    let work = || {
        while !watch.is_stopped() {
            let next = not_started.lock().expect("no thread panics with the lock").next();
            let Some(at) = next else { return };
            let mut report = with_bug(bug, || match model_at(at) {
                Some(model) => model.check(states_max, watch),
                None => run::<P>(&configurations[at], states_max, Stepping::Memoised, watch),
            });
            // Parallel runs share the process, so its growth measures none of them.
            if threads > 1 {
                report.bytes = None;
            }

            queue.lock().expect("no thread panics with the lock").push(&report, has_priority(at), &on_report);
            reports.lock().expect("no thread panics with the lock").push((at, report));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });

    let mut reports = reports.into_inner().expect("no thread panics with the lock");
    reports.sort_by_key(|(at, _)| *at);
    reports.into_iter().map(|(_, report)| report).collect()
}

/// Holds back the other reports until all runs with priority have been reported.
struct ReportQueue {
    /// The number of runs with priority that have not been reported yet.
    priority_runs: usize,
    waiting: Vec<Report>,
}

impl ReportQueue {
    fn push(&mut self, report: &Report, has_priority: bool, on_report: &impl Fn(&Report)) {
        if has_priority {
            on_report(report);
            self.priority_runs -= 1;
        } else {
            self.waiting.push(report.clone());
        }

        if self.priority_runs == 0 {
            for report in self.waiting.drain(..) {
                on_report(&report);
            }
        }
    }
}

/// [`check_all`] under the production rules, or under the injected rules if a bug is active.
#[must_use]
pub fn check_all_under_active_bug(
    configurations: &[Configuration],
    models: &[AuxiliaryModel],
    order: Order,
    states_max: Option<NonZeroUsize>,
    threads: NonZeroUsize,
    watch: &Watch,
    on_report: &(dyn Fn(&Report) + Sync),
) -> Vec<Report> {
    match active() {
        None => check_all::<Shipped>(configurations, models, order, states_max, threads, watch, on_report),
        Some(_) => {
            check_all::<Injected>(configurations, models, order, states_max, threads, watch, on_report)
        }
    }
}
