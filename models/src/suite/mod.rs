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

/// Which runs begin first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// The actor model runs and is reported first. The largest of the rest follow, which keeps all threads busy.
    LargestFirst,
    /// So that what is broken shows soon, and in a world that is easy to read.
    SmallestFirst,
}

/// Checks configurations and layers side by side, so many at a time. Each report is handed on
/// as soon as it is there; they are returned in the order of the configurations, then of the layers. Of those that had not
/// begun when somebody ended the runs there is none.
#[must_use]
pub fn check_all<P: Subject>(
    configurations: &[Configuration],
    layers: &[AuxiliaryModel],
    order: Order,
    states_max: Option<NonZeroUsize>,
    threads: NonZeroUsize,
    watch: &Watch,
    on_report: impl Fn(&Report) + Sync,
) -> Vec<Report> {
    let count = configurations.len();
    let all = configurations.len() + layers.len();
    let mut runs: Vec<usize> = (0..all).collect();
    runs.sort_by_key(|at| match at.checked_sub(count) {
        Some(layer) => layers[layer].cost(),
        // With other bounds the order is much the same.
        None => counts::reviewed(configurations[*at].name).map_or(0, |(_, transitions)| transitions),
    });
    let is_leading = |at: usize| {
        order == Order::LargestFirst && at.checked_sub(count).is_some_and(|layer| layers[layer].has_actors())
    };
    if order == Order::LargestFirst {
        runs.reverse();
        runs.sort_by_key(|at| !is_leading(*at));
    }
    // How many leading reports are still to come, and the reports that wait for them.
    let held = Mutex::new((runs.iter().filter(|at| is_leading(**at)).count(), Vec::new()));
    let left = Mutex::new(runs.into_iter());
    let reports = Mutex::new(Vec::new());
    let bug = active();
    let threads = threads.get().min(all);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !watch.is_stopped() {
                    let next = left.lock().expect("nobody panics with it").next();
                    let Some(at) = next else { return };
                    let run = || match at.checked_sub(count) {
                        Some(layer) => layers[layer].check(states_max, watch),
                        None => run::<P>(&configurations[at], states_max, Stepping::Memoised, watch),
                    };
                    let mut report = with_bug(bug, run);
                    if threads > 1 {
                        report.bytes = None;
                    }
                    let (leading, waiting) = &mut *held.lock().expect("nobody panics with it");
                    if is_leading(at) {
                        on_report(&report);
                        *leading -= 1;
                    } else {
                        waiting.push(report.clone());
                    }
                    if *leading == 0 {
                        waiting.drain(..).for_each(|report| on_report(&report));
                    }
                    reports.lock().expect("nobody panics with it").push((at, report));
                }
            });
        }
    });
    let mut reports = reports.into_inner().expect("nobody panics with it");
    reports.sort_by_key(|(at, _)| *at);
    reports.into_iter().map(|(_, report)| report).collect()
}

/// [`check_all`] under the production rules, or under the injected rules if a bug is active.
#[must_use]
pub fn check_all_under_active_bug(
    configurations: &[Configuration],
    layers: &[AuxiliaryModel],
    order: Order,
    states_max: Option<NonZeroUsize>,
    threads: NonZeroUsize,
    watch: &Watch,
    on_report: &(dyn Fn(&Report) + Sync),
) -> Vec<Report> {
    match active() {
        None => check_all::<Shipped>(configurations, layers, order, states_max, threads, watch, on_report),
        Some(_) => {
            check_all::<Injected>(configurations, layers, order, states_max, threads, watch, on_report)
        }
    }
}
