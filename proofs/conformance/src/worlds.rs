//! The model configurations that `cargo conform` checks.

use dkv_models::configurations::{self, Configuration};

/// How much time a world takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Size {
    /// Seconds, in every test run.
    Quick,
    /// A minute, for every merge.
    Full,
}

/// Worlds that are exhausted, by their names among the models' configurations: the largest last.
pub const WORLDS: &[(&str, Size)] = &[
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

/// Where random walks go: more of everything than can be exhausted.
pub const WALKS: &[&str] = &[
    "five-members",
    "five-elections",
    "five-cuts",
    "five-clients",
    "five-snapshots",
    "five-late-work",
    "five-disorder",
];

/// The configurations of a set; a larger one holds the smaller.
///
/// # Panics
/// The models do not have one.
#[must_use]
pub fn of_size(most: Size) -> Vec<Configuration> {
    let named = |name| configurations::named(name).expect("a test looks every name up");
    WORLDS.iter().filter(|(_, size)| *size <= most).map(|(name, _)| named(name)).collect()
}
