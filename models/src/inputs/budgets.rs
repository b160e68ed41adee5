//! Budgets: how often a configuration allows each kind of action, and how much of that a run has spent.
//!
//! The spent amounts are part of the state, so a bound never cuts off a state that another order of the same
//! actions reaches. Deliveries, syncs, restarts and heals follow from other actions and have no budget.

use std::fmt;
use std::str::FromStr;

use dkv::raft::Timer;

/// Something that a configuration bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Budget {
    /// Commands that clients propose, each once.
    Proposals,
    /// Commands of a session that its client sends again.
    Retries,
    /// Reads by clients.
    Reads,
    /// Clients that give up.
    GiveUps,
    /// Election timers that fire.
    Elections,
    /// Timers after which a leader is not fresh any more.
    Staleness,
    /// Leaders' checks of their quorum.
    QuorumChecks,
    /// Heartbeat timers that fire.
    Heartbeats,
    /// Transfers that are given up.
    TransferTimers,
    /// Partitions of one replica from all others.
    Partitions,
    /// Cuts of one direction.
    Cuts,
    /// Crashes.
    Crashes,
    /// Snapshots that an operator asks for.
    Compactions,
    /// Changes of members.
    Changes,
    /// Transfers of leadership.
    Transfers,
    /// Packets that arrive and stay on the link.
    Duplicates,
    /// Packets that are lost.
    Drops,
    /// Snapshots that are damaged while they arrive.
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

    /// Its name, as a state says what is spent.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The budget of a timer's firings.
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

/// Reads a [name](Budget::name).
impl FromStr for Budget {
    type Err = String;

    fn from_str(text: &str) -> Result<Budget, String> {
        let names = || Budget::ALL.map(Budget::name).join(", ");
        let named = Budget::ALL.into_iter().find(|budget| budget.name() == text);
        named.ok_or_else(|| format!("unknown budget `{text}`; choose one of {}", names()))
    }
}

/// A number for every budget, and zeros that make whole words of them: every hash of a state reads these.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Counts([u8; WORDS * size_of::<u64>()]);

/// As many as have room for a byte of each budget.
const WORDS: usize = Budget::ALL.len().div_ceil(size_of::<u64>());

impl Counts {
    /// These numbers, and 0 for all others.
    #[must_use]
    pub fn of(numbers: &[(Budget, u8)]) -> Counts {
        let mut counts = Counts::default();
        for (budget, number) in numbers {
            counts.0[*budget as usize] = *number;
        }
        counts
    }

    /// The number of a budget.
    #[must_use]
    pub fn get(&self, budget: Budget) -> u8 {
        self.0[budget as usize]
    }

    /// The same with another number for one budget.
    #[must_use]
    pub fn with(mut self, budget: Budget, number: u8) -> Counts {
        self.0[budget as usize] = number;
        self
    }

    /// One more is used. Returns the new number.
    pub fn spend(&mut self, budget: Budget) -> u8 {
        self.0[budget as usize] += 1;
        self.0[budget as usize]
    }

    /// The budgets of which not everything is used.
    #[must_use]
    #[inline]
    pub fn left_of(&self, bounds: &Counts) -> Left {
        Left(std::array::from_fn(|at| self.0[at] < bounds.0[at]))
    }

    /// All numbers in a few words, for a hash.
    #[must_use]
    #[inline]
    pub fn words(&self) -> [u64; WORDS] {
        let (words, _) = self.0.as_chunks();
        std::array::from_fn(|at| u64::from_le_bytes(words[at]))
    }
}

/// Budgets of which something is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left([bool; size_of::<Counts>()]);

impl Left {
    /// Whether something is left of this one.
    #[must_use]
    pub fn has(&self, budget: Budget) -> bool {
        self.0[budget as usize]
    }

    /// Whether nothing is left of anything.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0 == [false; _]
    }
}

/// The numbers that are not 0: `2 proposals, 1 crashes`.
impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let used = Budget::ALL.iter().filter(|budget| self.get(**budget) > 0);
        let list: Vec<String> =
            used.map(|budget| format!("{} {}", self.get(*budget), budget.name())).collect();
        f.write_str(if list.is_empty() { "nothing" } else { "" })?;
        f.write_str(&list.join(", "))
    }
}
