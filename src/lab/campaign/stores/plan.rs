//! The sizes and the steps of a seed.
//!
//! Each step has its own random numbers, and does nothing if it is not possible at its time. Any subset of the steps is
//! therefore a valid run.

use std::fmt;
use std::time::Duration;

use super::disk::Fault;
use crate::core::random::Random;
use crate::server::node::storage::engine::{EngineKind, Options};
use crate::sim::servers::Turns;

/// One seed in so many also runs on real files, whose syncs make it several times slower.
const REAL_FILES_EVERY: u64 = 8;

/// Everything that determines a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) steps: u64,
    /// The steps that run, if not all.
    pub(crate) only: Option<Turns>,
}

/// Where a member keeps its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Files {
    Simulated,
    /// fjall needs them.
    Real,
}

impl Files {
    /// Draws an engine. It takes as many random numbers for both kinds of files.
    pub(super) fn engine(self, random: &mut Random) -> EngineKind {
        use EngineKind::{Fjall, Memory, Redb};
        match self {
            Files::Simulated => *random.pick(&[Memory, Memory, Redb, Redb, Redb, Redb]),
            Files::Real => *random.pick(&[Memory, Redb, Fjall, Fjall, Fjall, Fjall]),
        }
    }
}

impl fmt::Display for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Files::Simulated => "a simulated disk",
            Files::Real => "real files",
        })
    }
}

/// The settings of a run. They are small, so that a few steps fill segments, caches and pieces.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub(super) first_engine: EngineKind,
    pub(super) segment_bytes: usize,
    pub(super) cache_bytes: u64,
    pub(super) archive_bytes: u64,
    /// The size of the pieces of a copy and of a snapshot.
    pub(super) piece_bytes: u64,
    pub(super) history_seed: u64,
}

impl Sizes {
    pub(super) fn options(&self, kind: EngineKind) -> Options {
        Options { cache_bytes: self.cache_bytes, full_disk_pause: Duration::ZERO, ..Options::new(kind) }
    }
}

/// What a step does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Append,
    /// Appends entries that a later leader replaces.
    AppendUncommitted,
    Apply,
    Flush,
    /// Takes a snapshot or a checkpoint, and purges the log.
    Snapshot,
    Sweep,
    /// Moves some values out of their rows.
    MoveValues,
    Rewrite,
    BeginRead,
    EndRead,
    PrepareSpare,
    ReclaimLog,
    ReadArchive,
    UpdateMemberFile,
    ReceiveSnapshot,
    Copy,
    /// Frees all space that the member can free.
    Shrink,
    Restart,
    Restore,
    Recover,
}

/// Each action, and its share of the steps.
const ACTIONS: [(Action, u64); 20] = [
    (Action::Append, 40),
    (Action::AppendUncommitted, 4),
    (Action::Apply, 24),
    (Action::Flush, 14),
    (Action::Snapshot, 10),
    (Action::Sweep, 4),
    (Action::MoveValues, 4),
    (Action::Rewrite, 12),
    (Action::BeginRead, 4),
    (Action::EndRead, 3),
    (Action::PrepareSpare, 6),
    (Action::ReclaimLog, 6),
    (Action::ReadArchive, 6),
    (Action::UpdateMemberFile, 4),
    (Action::ReceiveSnapshot, 2),
    (Action::Copy, 8),
    (Action::Shrink, 1),
    (Action::Restart, 6),
    (Action::Restore, 1),
    (Action::Recover, 1),
];

/// One step of a run.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) number: u64,
    pub(super) action: Action,
    /// A fault, and how many operations that it could hit pass first. It may strike in a later step.
    pub(super) fault: Option<(Fault, u64)>,
    pub(super) random: Random,
}

impl Plan {
    /// The random numbers of one part of the run. The steps have the streams from 2 on.
    fn stream(&self, number: u64) -> Random {
        let base = Random::new(self.seed).next_u64();
        Random::new(Random::new(base ^ number).next_u64())
    }

    pub(super) fn files(&self) -> &'static [Files] {
        if self.seed.is_multiple_of(REAL_FILES_EVERY) {
            &[Files::Simulated, Files::Real]
        } else {
            &[Files::Simulated]
        }
    }

    pub(super) fn sizes(&self, files: Files) -> Sizes {
        let mut random = self.stream(0);
        Sizes {
            first_engine: files.engine(&mut random),
            segment_bytes: *random.pick(&[2 << 10, 8 << 10, 32 << 10]),
            cache_bytes: *random.pick(&[32 << 10, 256 << 10, 1 << 20]),
            archive_bytes: *random.pick(&[0, 64 << 10, 1 << 20]),
            piece_bytes: *random.pick(&[4 << 10, 32 << 10, 1 << 20]),
            history_seed: random.next_u64(),
        }
    }

    /// The random numbers of the power cut that ends the run.
    pub(super) fn last_random(&self) -> Random {
        self.stream(1)
    }

    /// The numbers of the steps that run.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        (0..self.steps).filter(|number| self.only.as_ref().is_none_or(|only| only.contains(*number)))
    }

    pub(super) fn step(&self, number: u64) -> Step {
        let mut random = self.stream(2 + number);
        let action = draw_action(&mut random);
        // Long work needs a process that lives for a while, so some seeds have few faults.
        let mut permille = *self.stream(0).pick(&[20, 100, 300]);
        // These steps are rare, and have many operations.
        if matches!(action, Action::ReceiveSnapshot | Action::Restart | Action::Restore | Action::Recover) {
            permille = 500;
        }
        let fault = *random.pick(&Fault::ALL);
        let passing_max = *random.pick(&[1, 4, 12, 40]);
        let passing = random.below(passing_max);
        let fault = random.chance(permille).then_some((fault, passing));
        Step { number, action, fault, random }
    }

    /// The command that prints this run.
    pub(super) fn command(&self) -> String {
        let Plan { seed, steps, only } = self;
        let only = only.as_ref().map(|only| format!(" --only {only}")).unwrap_or_default();
        format!("dkv sim stores --seed {seed} --steps {steps}{only} --trace")
    }
}

fn draw_action(random: &mut Random) -> Action {
    let mut ticket = random.below(ACTIONS.iter().map(|(_, share)| share).sum());
    for (action, share) in ACTIONS {
        if ticket < share {
            return action;
        }
        ticket -= share;
    }
    unreachable!("the ticket is below the sum of the shares")
}
