//! Changes the budgets of a configuration.
//!
//! A budget counts from the start of a run, so these methods run the configuration's prelude to see what it spends.

use dkv::cluster::Shipped;

use crate::configurations::{Configuration, LAST_PROPOSAL, READS_MAX, named};
use crate::direct::environment;
use crate::direct::memo::{Memo, Stepping};
use crate::inputs::budgets::{Budget, Counts};
use crate::properties::witnesses::Witness;

/// The largest allowed budget. Counts are single bytes, and the convergence run spends beyond the budget.
const SPENT_MAX: u8 = 100;

impl Configuration {
    /// What the setup steps spend of each budget.
    #[must_use]
    fn spent_before(&self) -> Counts {
        environment::initial_state(&mut Memo::<Shipped>::new(Stepping::Memoised), self.leaked()).spent
    }

    /// What the setup steps leave of each budget, as [`with`](Configuration::with) takes it.
    pub(crate) fn budgets_after_setup(&self) -> Counts {
        let before = self.spent_before();
        Counts::of(&Budget::ALL.map(|it| (it, self.budgets.get(it).saturating_sub(before.get(it)))))
    }

    /// The witnesses that the configuration of this name requires, if a lowered budget has waived them.
    pub(crate) fn waived_witnesses(&self) -> &'static [Witness] {
        if self.pinned.is_some() || !self.witnesses.is_empty() {
            return &[];
        }
        let is_lowered = |original: &Configuration| {
            Budget::ALL.into_iter().any(|budget| self.budgets.get(budget) < original.budgets.get(budget))
        };
        named(self.name).filter(is_lowered).map_or(&[], |original| original.witnesses)
    }

    /// Returns this configuration with `number` actions of `budget` allowed after the setup steps.
    ///
    /// The result has no pinned counts. A lowered budget also waives the witnesses, which may no longer be reachable.
    ///
    /// # Errors
    /// A state cannot count that many actions.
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
        let witnesses = if bound < self.budgets.get(budget) { &[] } else { self.witnesses };
        // A transfer names its target, which breaks the symmetry.
        let symmetry = self.symmetry && (budget != Budget::Transfers || number == 0);
        Ok(Configuration {
            budgets: self.budgets.with(budget, bound),
            witnesses,
            symmetry,
            pinned: None,
            ..self
        })
    }

    /// The budgets that differ from those of the named configuration, as [`with`](Configuration::with) takes them.
    #[must_use]
    pub fn changed(&self) -> Vec<(Budget, u8)> {
        if self.pinned.is_some() {
            // Changing a budget removes the pinned counts, so nothing has changed. This shortcut matters because every
            // bug search starts with this call.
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

    /// The budgets that were changed to a value above 0.
    pub(crate) fn raised(&self) -> Vec<Budget> {
        let raised = self.changed().into_iter().filter(|(_, number)| *number > 0);
        raised.map(|(budget, _)| budget).collect()
    }
}
