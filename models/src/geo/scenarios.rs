//! The scenarios of the model, and their pinned counts.

use self::Step::{Backup, Delete, Lag, Link, Put, Restore, Settle, Unlink};

/// What a client or an operator does. The numbers are regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Put(usize, &'static str),
    Delete(usize, &'static str),
    /// Links two regions in both directions.
    Link(usize, usize),
    Unlink(usize, usize),
    /// One member of a region stops applying entries, and still answers pulls.
    Lag(usize),
    Backup(usize),
    /// Replaces a region by the backup.
    Restore(usize),
    /// Merges and tidies in one fixed order, until nothing is left to do.
    Settle,
}

/// A script. Between its steps, any region may merge from any linked one and collect tombstones.
/// A region that does not merge is cut off.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// Whether only `--deep` checks it.
    pub is_deep: bool,
    /// The numbers of states and transitions.
    pub pinned: (usize, usize),
    /// The steps that lead to the initial state.
    pub(super) setup: &'static [Step],
    pub(super) script: &'static [Step],
    /// What a writer's clock may show. Each write chooses anew, so clocks tie and run backwards.
    pub(super) clocks: &'static [u64],
    /// How many batches may stay in the network, and arrive any number of times or never.
    pub(super) delayed: usize,
    /// Whether no link ends, so that each key must end with its highest stamp.
    pub(super) is_strict: bool,
    pub(super) witnesses: &'static [&'static str],
}

const BASE: Scenario = Scenario {
    name: "",
    is_deep: false,
    pinned: (0, 0),
    setup: &[Link(0, 1), Link(0, 2), Link(1, 2), Settle],
    script: &[],
    clocks: &[10, 20],
    delayed: 0,
    is_strict: true,
    witnesses: &["ends_without_tombstones"],
};

/// All scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario { name: "geo-conflict", pinned: (5_359, 11_697), script: &[Put(0, "/a"), Put(1, "/a")], ..BASE },
    Scenario {
        name: "geo-delete",
        pinned: (26_925, 75_198),
        setup: &[Link(0, 1), Link(0, 2), Link(1, 2), Put(0, "/a"), Settle],
        script: &[Delete(0, "/a"), Put(1, "/a")],
        ..BASE
    },
    Scenario {
        name: "geo-chain",
        pinned: (23_031, 52_880),
        setup: &[Link(0, 1), Link(1, 2), Put(0, "/a"), Settle],
        script: &[Delete(0, "/a"), Delete(1, "/a"), Put(2, "/a")],
        clocks: &[10, 20, 30],
        ..BASE
    },
    Scenario {
        name: "geo-batches",
        pinned: (149_455, 550_102),
        setup: &[Link(0, 1), Link(1, 2), Settle],
        script: &[Put(0, "/a"), Put(0, "/b"), Delete(1, "/a")],
        clocks: &[10],
        delayed: 1,
        witnesses: &["ends_without_tombstones", "batch_is_stale"],
        ..BASE
    },
    Scenario {
        name: "geo-lagging-member",
        pinned: (8_922, 23_127),
        setup: &[Link(0, 1), Link(1, 2), Put(0, "/a"), Settle],
        script: &[Delete(0, "/a"), Put(0, "/b"), Lag(0), Put(0, "/a")],
        clocks: &[10],
        ..BASE
    },
    Scenario {
        name: "geo-first-link",
        pinned: (153_317, 475_877),
        setup: &[Put(0, "/a"), Put(0, "/b"), Put(1, "/b"), Link(0, 1), Link(1, 2)],
        script: &[Delete(0, "/b")],
        clocks: &[10],
        ..BASE
    },
    Scenario {
        name: "geo-restore",
        pinned: (21_373, 61_164),
        setup: &[Link(0, 1), Link(1, 2), Put(0, "/a"), Settle, Backup(0)],
        script: &[Delete(0, "/a"), Restore(0), Put(0, "/b"), Link(0, 1)],
        is_strict: false,
        ..BASE
    },
    Scenario {
        name: "geo-lost-region",
        pinned: (3_729, 9_657),
        setup: &[Link(0, 1), Link(1, 2), Settle, Put(0, "/a"), Backup(0), Put(0, "/b")],
        script: &[Unlink(0, 1), Delete(1, "/a"), Restore(0), Link(0, 1)],
        clocks: &[10],
        is_strict: false,
        ..BASE
    },
    Scenario {
        name: "geo-relink",
        pinned: (1_824, 4_217),
        setup: &[Link(0, 1), Link(1, 2), Put(0, "/a"), Settle, Unlink(0, 1), Put(0, "/a")],
        script: &[Delete(2, "/a"), Link(0, 1)],
        clocks: &[0, 10],
        is_strict: false,
        ..BASE
    },
    Scenario {
        name: "geo-three-writers",
        is_deep: true,
        pinned: (2_552_682, 8_542_247),
        script: &[Put(0, "/a"), Put(1, "/a"), Put(2, "/b")],
        ..BASE
    },
];
