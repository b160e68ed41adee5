//! The model configurations that `cargo conform` checks.

use dkv_models::configurations::{self, Configuration};

/// How long the search of a configuration takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Size {
    /// Takes seconds. Every test run includes these.
    Quick,
    /// Takes up to a minute. CI includes these.
    Full,
}

/// The model configurations that are searched exhaustively, with the largest last.
pub const EXHAUSTIVE: &[(&str, Size)] = &[
    ("quick-transfer", Size::Quick),
    ("two", Size::Quick),
    ("quick-removal", Size::Quick),
    ("quick-learner", Size::Quick),
    ("quick-disk", Size::Quick),
    ("quick-pre-vote", Size::Quick),
    ("quick-snapshot", Size::Quick),
    ("quick-late-work", Size::Quick),
    ("quick-overwrite", Size::Quick),
    ("quick", Size::Quick),
    ("follower-reads", Size::Quick),
    ("quick-election", Size::Quick),
    ("crash", Size::Full),
    ("quick-kept-commit", Size::Full),
    ("disk", Size::Full),
    ("two-removals", Size::Full),
    ("removal", Size::Full),
    ("removal-crash", Size::Full),
    ("replication", Size::Full),
    ("read-disk", Size::Full),
    ("kept-entries", Size::Full),
    ("late-work-election", Size::Full),
    ("reads", Size::Full),
];

/// The model configurations for random walks, which are too large for an exhaustive search.
pub const WALKS: &[&str] = &[
    "five-members",
    "five-elections",
    "five-cuts",
    "five-clients",
    "five-snapshots",
    "five-late-work",
    "five-disorder",
];

/// Returns the configurations up to the size `most`.
///
/// # Panics
/// If the models lack one of them.
#[must_use]
pub fn of_size(most: Size) -> Vec<Configuration> {
    let named = |name| configurations::named(name).expect("the models define every listed configuration");
    EXHAUSTIVE.iter().filter(|(_, size)| *size <= most).map(|(name, _)| named(name)).collect()
}
