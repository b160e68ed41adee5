//! Budgets: how often a configuration allows each kind of action, and how much of that a run has spent.
//!
//! The spent amounts are part of the state, so a bound never cuts off a state that another order of the same
//! actions reaches. Deliveries, syncs, restarts and heals follow from other actions and have no budget.

use std::fmt;
use std::str::FromStr;

use dkv::raft::Timer;

/// A kind of action whose number a configuration limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Budget {
    /// Client proposals, not counting retries.
    Proposals,
    /// Retries of a session's commands.
    Retries,
    /// Reads by clients.
    Reads,
    /// Requests that their clients cancel.
    GiveUps,
    /// Election timers that fire.
    Elections,
    /// `LeaderFresh` timers that fire, after which a member may vote for another candidate.
    Staleness,
    /// Check-quorum timers that fire.
    QuorumChecks,
    /// Heartbeat timers that fire.
    Heartbeats,
    /// Transfer timers that fire and abort a leadership transfer.
    TransferTimers,
    /// Partitions of one replica from all others.
    Partitions,
    /// Cuts of one directed link.
    Cuts,
    /// Crashes.
    Crashes,
    /// Snapshots that an operator asks for.
    Compactions,
    /// Membership changes.
    Changes,
    /// Leadership transfers.
    Transfers,
    /// Packets that are duplicated.
    Duplicates,
    /// Packets that are lost.
    Drops,
    /// Incoming snapshots that are corrupted.
    Damages,
}

impl Budget {
    /// Every budget, in the order of declaration.
    pub const ALL: [Budget; 18] = [
        Budget::Proposals,
        Budget::Retries,
        Budget::Reads,
        Budget::GiveUps,
        Budget::Elections,
        Budget::Staleness,
        Budget::QuorumChecks,
        Budget::Heartbeats,
        Budget::TransferTimers,
        Budget::Partitions,
        Budget::Cuts,
        Budget::Crashes,
        Budget::Compactions,
        Budget::Changes,
        Budget::Transfers,
        Budget::Duplicates,
        Budget::Drops,
        Budget::Damages,
    ];

    /// The budget's name, as in `--budget` and in the `spent` line of a state.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The budget that limits how often `timer` fires.
    #[must_use]
    pub fn of_timer(timer: Timer) -> Budget {
        match timer {
            Timer::Election => Budget::Elections,
            Timer::LeaderFresh => Budget::Staleness,
            Timer::CheckQuorum => Budget::QuorumChecks,
            Timer::Heartbeat => Budget::Heartbeats,
            Timer::Transfer => Budget::TransferTimers,
        }
    }
}

/// Parses a [name](Budget::name).
impl FromStr for Budget {
    type Err = String;

    fn from_str(text: &str) -> Result<Budget, String> {
        let names = || Budget::ALL.map(Budget::name).join(", ");
        let named = Budget::ALL.into_iter().find(|budget| budget.name() == text);
        named.ok_or_else(|| format!("unknown budget `{text}`; choose one of {}", names()))
    }
}

/// A count for every budget. It is padded with zeros to whole words, because every state hash reads it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Counts([u8; WORDS * size_of::<u64>()]);

/// The number of words that hold one byte per budget.
const WORDS: usize = Budget::ALL.len().div_ceil(size_of::<u64>());

impl Counts {
    /// Creates counts from pairs. All other budgets get 0.
    #[must_use]
    pub fn of(numbers: &[(Budget, u8)]) -> Counts {
        let mut counts = Counts::default();
        for (budget, number) in numbers {
            counts.0[*budget as usize] = *number;
        }
        counts
    }

    /// The count for a budget.
    #[must_use]
    pub fn get(&self, budget: Budget) -> u8 {
        self.0[budget as usize]
    }

    /// Returns these counts with one of them replaced.
    #[must_use]
    pub fn with(mut self, budget: Budget, number: u8) -> Counts {
        self.0[budget as usize] = number;
        self
    }

    /// Increments a count and returns its new value.
    pub fn spend(&mut self, budget: Budget) -> u8 {
        self.0[budget as usize] += 1;
        self.0[budget as usize]
    }

    /// The budgets whose count is still below its limit in `bounds`.
    #[must_use]
    #[inline]
    pub fn left_of(&self, bounds: &Counts) -> Left {
        Left(std::array::from_fn(|at| self.0[at] < bounds.0[at]))
    }

    /// The counts as words, for hashing.
    #[must_use]
    #[inline]
    pub fn words(&self) -> [u64; WORDS] {
        let (words, _) = self.0.as_chunks();
        std::array::from_fn(|at| u64::from_le_bytes(words[at]))
    }
}

/// The set of budgets that are not exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left([bool; size_of::<Counts>()]);

impl Left {
    /// Whether `budget` is not exhausted.
    #[must_use]
    pub fn has(&self, budget: Budget) -> bool {
        self.0[budget as usize]
    }

    /// Whether every budget is exhausted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0 == [false; _]
    }
}

/// Lists the counts that are not 0, such as `2 proposals, 1 crashes`.
impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let used = Budget::ALL.iter().filter(|budget| self.get(**budget) > 0);
        let list: Vec<String> =
            used.map(|budget| format!("{} {}", self.get(*budget), budget.name())).collect();
        f.write_str(if list.is_empty() { "nothing" } else { "" })?;
        f.write_str(&list.join(", "))
    }
}
