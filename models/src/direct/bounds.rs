//! Changes the budgets of a configuration.
//!
//! A budget counts from the start of a run, so these methods run the configuration's prelude to see what it spends.

use dkv::cluster::Shipped;

use crate::configurations::{Configuration, LAST_PROPOSAL, READS_MAX, named};
use crate::direct::environment;
use crate::direct::memo::{Memo, Stepping};
use crate::inputs::budgets::{Budget, Counts};
use crate::properties::witnesses::Witness;

/// The most that a budget may be; the runs that judge convergence go on from there, and count what they do.
const SPENT_MAX: u8 = 100;

impl Configuration {
    /// What of the budgets is spent when a run begins.
    #[must_use]
    fn spent_before(&self) -> Counts {
        environment::found(&mut Memo::<Shipped>::new(Stepping::Memoised), self.kept()).spent
    }

    /// What the setup steps leave of each budget, as [`with`](Configuration::with) takes it.
    pub(crate) fn budgets_after_setup(&self) -> Counts {
        let before = self.spent_before();
        Counts::of(&Budget::ALL.map(|it| (it, self.budgets.get(it).saturating_sub(before.get(it)))))
    }

    /// The witnesses that the configuration of this name requires, if a lowered budget has waived them.
    pub(crate) fn waived_witnesses(&self) -> &'static [Witness] {
        if self.pinned.is_some() || !self.shows.is_empty() {
            return &[];
        }
        let is_lowered = |original: &Configuration| {
            Budget::ALL.into_iter().any(|budget| self.budgets.get(budget) < original.budgets.get(budget))
        };
        named(self.name).filter(is_lowered).map_or(&[], |original| original.shows)
    }

    /// The same world, in which something may happen so often once the run has begun. Nobody has counted its states, and with
    /// less than it had it need not meet what it exists for.
    ///
    /// # Errors
    /// A state has no room for so much.
    pub fn with(self, budget: Budget, number: u8) -> Result<Configuration, String> {
        let most = match budget {
            Budget::Proposals => LAST_PROPOSAL - 1,
            Budget::Reads => READS_MAX as u8,
            _ => SPENT_MAX,
        };
        let before = self.spent_before().get(budget);
        let room = most.saturating_sub(before);
        if number > room {
            return Err(format!("at most {room} {} are possible in {}", budget.name(), self.name));
        }
        let bound = before + number;
        let shows = if bound < self.budgets.get(budget) { &[] } else { self.shows };
        // An operator who names a successor tells members apart.
        let symmetry = self.symmetry && (budget != Budget::Transfers || number == 0);
        Ok(Configuration { budgets: self.budgets.with(budget, bound), shows, symmetry, pinned: None, ..self })
    }

    /// The bounds that are not those of the configuration of this name, as [`with`](Configuration::with) takes them.
    #[must_use]
    pub fn changed(&self) -> Vec<(Budget, u8)> {
        if self.pinned.is_some() {
            // Whoever changes a bound takes the counts away. This is asked at the begin of every search for a bug.
            return Vec::new();
        }
        let original = named(self.name).map_or(self.budgets, |original| original.budgets);
        let is_changed = |budget: &Budget| original.get(*budget) != self.budgets.get(*budget);
        let changed: Vec<_> = Budget::ALL.into_iter().filter(is_changed).collect();
        if changed.is_empty() {
            return Vec::new();
        }
        let before = self.spent_before();
        changed.into_iter().map(|budget| (budget, self.budgets.get(budget) - before.get(budget))).collect()
    }

    /// Bounds that somebody changed to more than nothing.
    pub(crate) fn raised(&self) -> Vec<Budget> {
        let raised = self.changed().into_iter().filter(|(_, number)| *number > 0);
        raised.map(|(budget, _)| budget).collect()
    }
}
