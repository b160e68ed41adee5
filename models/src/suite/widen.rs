//! Searches just beyond the chosen bounds: runs configurations with one budget at a time raised by one.
//!
//! Budgets of 0 are raised too, so every configuration meets every kind of event. The runs have no pinned
//! counts and no required witnesses. Only a violated property fails them.

use std::num::NonZeroUsize;

use dkv::cluster::Shipped;

use crate::bugs::{Injected, active};
use crate::checker::check::run_noting_limits;
use crate::checker::report::{Report, Verdict};
use crate::configurations::Configuration;
use crate::direct::memo::Stepping;
use crate::inputs::budgets::Budget;
use crate::inputs::commands::sequence_of;
use crate::properties::SETUP_IS_ENABLED;
use crate::search::progress::Watch;

/// The result of a run with one raised budget.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// Every property holds in every reachable state.
    Exhausted,
    /// Every property holds in the states visited before the cap.
    Capped {
        /// Whether any visited state had spent the additional unit of the budget.
        is_used: bool,
    },
    /// No reachable state spends the additional unit of the budget.
    NoEffect,
    /// The budget cannot be raised, for this reason.
    CannotRaise(String),
    /// A property is violated. The report has the path.
    Violated,
    /// The run was interrupted.
    Unfinished,
}

/// One run with a raised budget.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Widened {
    /// The raised value, as `--budget` takes it.
    pub count: u8,
    /// The result.
    pub outcome: Outcome,
    /// The report of the search, unless the result was known without one.
    pub report: Option<Report>,
}

/// Searches `configuration` with `budget` raised by one, for at most `cap` transitions, under the bug that is
/// active in this thread. The search never frees its interned values.
#[must_use]
pub fn widen(configuration: &Configuration, budget: Budget, cap: NonZeroUsize, watch: &Watch) -> Widened {
    let count = configuration.budgets_after_setup().get(budget).saturating_add(1);
    let without_search = |outcome| Widened { count, outcome, report: None };
    let wider = match configuration.clone().with(budget, count) {
        Ok(_) if is_never_offered(configuration, budget) => return without_search(Outcome::NoEffect),
        Ok(wider) => Configuration { witnesses: &[], ..wider },
        Err(reason) => return without_search(Outcome::CannotRaise(reason)),
    };

    let run = match active() {
        None => run_noting_limits::<Shipped>,
        Some(_) => run_noting_limits::<Injected>,
    };
    let (report, unreached) = run(&wider, Some(cap), Stepping::Memoised, watch);

    let is_used = !unreached.contains(&budget);
    let outcome = match &report.verdict {
        // The setup steps were written for the original budgets, so their failure is not a bug.
        Verdict::Violated { broken, .. } if broken.property == SETUP_IS_ENABLED => {
            Outcome::CannotRaise(format!("a setup step fails: {}", broken.detail))
        }
        Verdict::Violated { .. } => Outcome::Violated,
        Verdict::Truncated if report.transitions < cap.get() => Outcome::Unfinished,
        Verdict::Truncated => Outcome::Capped { is_used },
        _ if is_used => Outcome::Exhausted,
        _ => Outcome::NoEffect,
    };
    Widened { count, outcome, report: Some(report) }
}

/// Whether the environment has no action that spends `budget`, whatever the replicas do.
fn is_never_offered(configuration: &Configuration, budget: Budget) -> bool {
    match budget {
        Budget::Retries => configuration.commands.iter().all(|command| sequence_of(*command).is_none()),
        Budget::Changes => configuration.changes.is_empty(),
        _ => false,
    }
}
