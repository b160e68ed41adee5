//! The scenarios of the model, and their pinned counts.

mod old_copies;

use dkv::machine::Sizes;

use self::Step::*;
use crate::configurations::counts::Pinned;

/// What a client or an operator does. The numbers are regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Put(usize, &'static str),
    Delete(usize, &'static str),
    /// Root proposes a command in the notation of [`script`](crate::machine::script).
    Run(usize, &'static str),
    Compact(usize),
    /// A region tidies, although that is not due.
    Tidy(usize),
    /// Turns authentication on. A `Put` or a `Delete` is then denied.
    Enable(usize),
    /// Links two regions in both directions.
    Link(usize, usize),
    Unlink(usize, usize),
    UnlinkPrefix(usize, usize, &'static str),
    /// Only the first region ends the link.
    Drop(usize, usize),
    Forget(usize, &'static str),
    /// A region begins a new Raft term.
    Restart(usize),
    /// An operator copies a region's data directories.
    Copy(usize),
    /// The region starts from that copy, and keeps its id.
    Rollback(usize),
    /// As `Rollback`, and the directories that the copy replaces become the copy.
    Exchange(usize),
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
pub(super) struct Script {
    pub(super) regions: usize,
    /// The regions at feature level 4. The others are at level 2, which links as level 3 does.
    pub(super) with_epochs: &'static [usize],
    /// The prefixes of every link.
    pub(super) prefixes: &'static [&'static str],
    /// The steps that lead to the initial state.
    pub(super) setup: &'static [Step],
    pub(super) steps: &'static [Step],
    /// What a writer's clock may show. Each write chooses anew, so clocks tie and run backwards.
    pub(super) clocks: &'static [u64],
    /// How far each step advances those clocks.
    pub(super) clock_step: u64,
    /// How many batches may stay in the network, and arrive any number of times or never.
    pub(super) delayed: usize,
    /// Whether leaders may revisit tombstones between the steps, and not only at the end.
    pub(super) has_revisits: bool,
    pub(super) sizes: fn(&mut Sizes),
    /// Whether no write is concurrent with the end of a link, so that each key must end with its highest stamp.
    pub(super) is_strict: bool,
    /// The keys of the prefix `/` that every order must end with, if all end with the same.
    pub(super) final_keys: Option<&'static [&'static str]>,
    pub(super) witnesses: &'static [&'static str],
}

#[derive(Debug)]
pub(super) enum Bounds {
    Script(Script),
    /// The number of an operator's commands.
    Links(u8),
}

/// One of the models with its bounds.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// Whether only `--deep` checks it.
    pub is_deep: bool,
    /// The numbers of states and transitions.
    pub pinned: Pinned,
    pub(super) bounds: Bounds,
}

const fn quick(name: &'static str, pinned: Pinned, script: Script) -> Scenario {
    Scenario { name, is_deep: false, pinned, bounds: Bounds::Script(script) }
}

const fn deep(name: &'static str, pinned: Pinned, script: Script) -> Scenario {
    Scenario { name, is_deep: true, pinned, bounds: Bounds::Script(script) }
}

const BASE: Script = Script {
    regions: 3,
    with_epochs: &[],
    prefixes: &["/"],
    setup: &[Link(0, 1), Link(0, 2), Link(1, 2), Settle],
    steps: &[],
    clocks: &[10, 20],
    clock_step: 0,
    delayed: 0,
    has_revisits: false,
    sizes: |sizes| sizes.keys_per_step = 1,
    is_strict: true,
    final_keys: None,
    witnesses: &["ends_without_tombstones"],
};

const PAIR: Script = Script { regions: 2, setup: &[Link(0, 1), Settle], clocks: &[10], ..BASE };

/// All scenarios.
pub const SCENARIOS: &[Scenario] = &[
    quick("geo-conflict", (5_359, 11_697), Script { steps: &[Put(0, "/a"), Put(1, "/a")], ..BASE }),
    quick(
        "geo-delete",
        (26_925, 75_198),
        Script {
            setup: &[Link(0, 1), Link(0, 2), Link(1, 2), Put(0, "/a"), Settle],
            steps: &[Delete(0, "/a"), Put(1, "/a")],
            ..BASE
        },
    ),
    quick(
        "geo-chain",
        (23_031, 52_880),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Put(0, "/a"), Settle],
            steps: &[Delete(0, "/a"), Delete(1, "/a"), Put(2, "/a")],
            clocks: &[10, 20, 30],
            ..BASE
        },
    ),
    quick(
        "geo-batches",
        (333_909, 1_231_998),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Settle],
            steps: &[Put(0, "/a"), Put(0, "/b"), Delete(1, "/a")],
            clocks: &[10],
            delayed: 1,
            witnesses: &["ends_without_tombstones", "batch_is_stale"],
            ..BASE
        },
    ),
    quick(
        "geo-lagging-member",
        (8_922, 23_127),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Put(0, "/a"), Settle],
            steps: &[Delete(0, "/a"), Put(0, "/b"), Lag(0), Put(0, "/a")],
            clocks: &[10],
            ..BASE
        },
    ),
    quick(
        "geo-first-link",
        (157_671, 486_900),
        Script {
            setup: &[Put(0, "/a"), Put(0, "/b"), Put(1, "/b"), Link(0, 1), Link(1, 2)],
            steps: &[Delete(0, "/b")],
            clocks: &[10],
            ..BASE
        },
    ),
    quick(
        "geo-restore",
        (21_373, 61_164),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Put(0, "/a"), Settle, Backup(0)],
            steps: &[Delete(0, "/a"), Restore(0), Put(0, "/b"), Link(0, 1)],
            is_strict: false,
            ..BASE
        },
    ),
    quick(
        "geo-lost-region",
        (6_418, 16_972),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Settle, Put(0, "/a"), Backup(0), Put(0, "/b")],
            steps: &[Unlink(0, 1), Delete(1, "/a"), Restore(0), Link(0, 1)],
            clocks: &[10],
            is_strict: false,
            ..BASE
        },
    ),
    quick(
        "geo-relink",
        (1_824, 4_217),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Put(0, "/a"), Settle, Unlink(0, 1), Put(0, "/a")],
            steps: &[Delete(2, "/a"), Link(0, 1)],
            clocks: &[0, 10],
            is_strict: false,
            ..BASE
        },
    ),
    quick(
        "geo-full-batches",
        (249, 441),
        Script {
            steps: &[Run(0, "txn put /a, put /b, put /c"), Delete(0, "/b"), Delete(1, "/a")],
            sizes: |sizes| sizes.batch_bytes = 8,
            witnesses: &["batch_ends_early", "batch_has_two_keys"],
            ..PAIR
        },
    ),
    quick(
        "geo-full-copies",
        (379, 604),
        Script {
            setup: &[Run(0, "txn put /a, put /c, put /e"), Run(1, "txn put /b, put /c"), Link(0, 1)],
            steps: &[Delete(0, "/c")],
            sizes: |sizes| sizes.batch_bytes = 8,
            witnesses: &["batch_ends_early", "batch_has_two_keys"],
            ..PAIR
        },
    ),
    quick(
        "geo-partial-merges",
        (17_152, 42_583),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Run(0, "txn put /a, put /b"), Settle],
            steps: &[Run(0, "txn put /a, delete /b, put /c"), Put(1, "/b")],
            sizes: |sizes| sizes.replaced_bytes_per_merge = 1,
            witnesses: &["merge_is_partial"],
            ..BASE
        },
    ),
    quick(
        "geo-partial-copies",
        (2_830, 5_273),
        Script {
            setup: &[
                Link(0, 1),
                Run(0, "txn put /a, put /b, put /c, put /d, put /e"),
                Settle,
                Backup(0),
                Run(1, "txn delete /a../d, put /e"),
                Settle,
                Restore(0),
            ],
            steps: &[Link(0, 1), Put(1, "/b")],
            sizes: |sizes| {
                sizes.keys_per_step = 2;
                sizes.replaced_bytes_per_merge = 1;
            },
            is_strict: false,
            final_keys: Some(&["/b", "/d", "/e"]),
            witnesses: &["merge_is_partial"],
            ..PAIR
        },
    ),
    quick(
        "geo-long-copies",
        (2_132, 4_105),
        Script {
            setup: &[
                Link(0, 1),
                Run(0, "txn put /a, put /b, put /c, put /d, put /e"),
                Settle,
                Backup(0),
                Run(1, "txn delete /a../c, put /c, delete /d, put /e"),
                Settle,
                Restore(0),
            ],
            steps: &[Link(0, 1), Put(0, "/f")],
            sizes: |sizes| sizes.keys_per_step = 2,
            is_strict: false,
            final_keys: Some(&["/c", "/e", "/f"]),
            witnesses: &["batch_has_two_keys"],
            ..PAIR
        },
    ),
    quick(
        "geo-many-conflicts",
        (910, 1_543),
        Script {
            steps: &[
                Run(0, "txn put /b, put /a, put /c"),
                Run(1, "txn put /a, put /b"),
                Run(1, "delete /c"),
                Delete(0, "/c"),
            ],
            clocks: &[10, 20],
            sizes: |sizes| sizes.listed_conflicts_max = 1,
            witnesses: &["batch_has_two_keys"],
            ..PAIR
        },
    ),
    quick(
        "geo-prefixes",
        (5_591, 14_806),
        Script {
            prefixes: &["/", "0"],
            setup: &[Run(0, "txn put ., put /, put 0, put 1"), Link(0, 1), Settle],
            steps: &[Put(1, "0"), Run(0, "txn put 0a, delete /, put 1"), Run(1, "delete *")],
            ..PAIR
        },
    ),
    quick(
        "geo-unlink-prefix",
        (17, 23),
        Script {
            prefixes: &["/", "0"],
            setup: &[Link(0, 1), Run(0, "txn put /a, put 0a, put 0b"), Delete(0, "0b"), Settle],
            steps: &[UnlinkPrefix(0, 1, "0"), Forget(0, "0"), Run(0, "txn delete /a, put 0c")],
            is_strict: false,
            final_keys: Some(&[]),
            ..PAIR
        },
    ),
    quick(
        "geo-transactions",
        (1_210, 2_746),
        Script {
            setup: &[Link(0, 1), Put(0, "/a"), Settle],
            steps: &[
                Run(0, "old txn put /b, put /c, delete /c.."),
                Run(1, "txn if /b version>0 then (put /c, delete *) else put /a same-value"),
                Compact(0),
                Run(0, "new put /a"),
            ],
            ..PAIR
        },
    ),
    quick(
        "geo-leases",
        (3_031, 5_170),
        Script {
            setup: &[
                Run(0, "grant 1"),
                Run(0, "txn put /a lease 1, put /b lease 1, put x lease 1"),
                Link(0, 1),
            ],
            steps: &[Put(1, "/a"), Run(0, "revoke 1")],
            ..PAIR
        },
    ),
    quick(
        "geo-users",
        (171, 245),
        Script {
            steps: &[Enable(0), Put(0, "/denied"), Run(0, "put /a"), Put(1, "/b"), Run(0, "delete /a")],
            final_keys: Some(&["/b"]),
            ..PAIR
        },
    ),
    quick(
        "geo-terms",
        (501, 804),
        Script {
            steps: &[Put(0, "/a"), Restart(0), Put(0, "/b"), Restart(0), Delete(0, "/a")],
            clocks: &[0, 10],
            clock_step: 2,
            sizes: |sizes| {
                sizes.keys_per_step = 1;
                sizes.gaps_max = 1;
            },
            ..PAIR
        },
    ),
    quick(
        "geo-rollback",
        (34, 51),
        Script {
            setup: &[
                Link(0, 1),
                Restart(0),
                Put(0, "/a"),
                Restart(0),
                Put(0, "/a"),
                Settle,
                Copy(0),
                Put(0, "/lost"),
                Settle,
            ],
            steps: &[
                Rollback(0),
                Put(0, "/x"),
                Restart(0),
                Put(0, "/y"),
                Unlink(0, 1),
                Forget(0, "/"),
                Settle,
                Link(0, 1),
            ],
            clock_step: 10,
            sizes: |sizes| sizes.gaps_max = 2,
            is_strict: false,
            final_keys: Some(&["/a", "/lost", "/x", "/y"]),
            witnesses: &["rollback_is_noticed"],
            ..PAIR
        },
    ),
    quick(
        "geo-rollback-merges",
        (16, 17),
        Script {
            setup: &[Link(0, 1), Settle, Copy(1), Put(0, "/a"), Settle, Rollback(1)],
            steps: &[Put(1, "/b")],
            clocks: &[10],
            is_strict: false,
            final_keys: Some(&["/a", "/b"]),
            ..PAIR
        },
    ),
    quick(
        "geo-rollback-relay",
        (318, 686),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Settle, Copy(1), Put(0, "/a"), Settle, Rollback(1)],
            steps: &[Put(1, "/b")],
            clocks: &[10],
            is_strict: false,
            final_keys: Some(&["/a", "/b"]),
            ..BASE
        },
    ),
    quick(
        "geo-restore-stamping",
        (314, 669),
        Script {
            setup: &[Run(0, "txn put /a, put /b"), Link(0, 1)],
            steps: &[Backup(0), Settle, Delete(1, "/b"), Settle, Restore(0), Link(0, 1)],
            is_strict: false,
            final_keys: Some(&["/a"]),
            ..PAIR
        },
    ),
    quick(
        "geo-collected-cursor",
        (457, 1_098),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Run(1, "txn put /a, put /b"), Settle],
            steps: &[Drop(1, 2), Delete(1, "/a"), Link(1, 2)],
            clocks: &[10],
            final_keys: Some(&["/b"]),
            ..BASE
        },
    ),
    quick(
        "geo-revisit",
        (1_709, 4_399),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Put(2, "/0"), Settle, Put(0, "/a"), Put(0, "/b")],
            steps: &[Delete(2, "/a")],
            clocks: &[10],
            has_revisits: true,
            witnesses: &["tombstone_is_revisited"],
            ..BASE
        },
    ),
    quick(
        "geo-shared-copies",
        (6_825, 18_462),
        Script {
            setup: &[
                Link(0, 1),
                Run(0, "txn put /a, put /b, put /c"),
                Settle,
                Unlink(0, 1),
                Delete(1, "/a"),
                Tidy(1),
            ],
            steps: &[Link(0, 1), Put(0, "/b")],
            delayed: 1,
            sizes: |sizes| sizes.keys_per_step = 2,
            is_strict: false,
            final_keys: Some(&["/b", "/c"]),
            witnesses: &["batch_ends_early", "batch_is_stale"],
            ..PAIR
        },
    ),
    quick(
        "geo-forget",
        (1_149, 1_943),
        Script {
            setup: &[
                Link(0, 1),
                Run(0, "txn put /a, put /b"),
                Put(0, "/a"),
                Settle,
                Drop(0, 1),
                Forget(0, "/"),
            ],
            steps: &[Put(0, "/c"), Settle, Link(0, 1), Delete(0, "/c")],
            is_strict: false,
            final_keys: Some(&["/a", "/b"]),
            ..PAIR
        },
    ),
    quick(
        "geo-two-deletes",
        (11_177, 24_203),
        Script {
            setup: &[Link(0, 1), Run(0, "txn put /a, put /b"), Settle],
            steps: &[Run(1, "txn put /c, put /b"), Run(0, "delete *"), Put(1, "/a")],
            clocks: &[10, 20],
            witnesses: &["ends_without_tombstones", "batch_ends_early"],
            ..PAIR
        },
    ),
    quick(
        "geo-lost-and-rewritten",
        (13_642, 35_664),
        Script {
            setup: &[Link(0, 1), Link(1, 2), Settle, Put(0, "/a"), Backup(0), Put(0, "/b")],
            steps: &[Unlink(0, 1), Put(1, "/a"), Delete(1, "/a"), Restore(0), Link(0, 1)],
            clocks: &[10],
            has_revisits: true,
            is_strict: false,
            ..BASE
        },
    ),
    quick("geo-epochs", (3_831, 6_657), old_copies::TERMS),
    quick("geo-old-feed", (4_869, 11_241), old_copies::FEED),
    quick("geo-old-writes", (11_795, 26_102), old_copies::WRITES),
    quick("geo-old-deletes", (3_573, 7_075), old_copies::DELETES),
    quick("geo-old-twice", (18_107, 28_485), old_copies::TWICE),
    quick("geo-old-leases", (18_124, 33_241), old_copies::LEASES),
    quick("geo-old-before-link", (29, 35), old_copies::BEFORE_LINK),
    Scenario { name: "geo-links", is_deep: false, pinned: (4_708, 13_242), bounds: Bounds::Links(6) },
    deep(
        "geo-three-writers",
        (2_552_682, 8_542_247),
        Script { steps: &[Put(0, "/a"), Put(1, "/a"), Put(2, "/b")], ..BASE },
    ),
    deep("geo-old-all-pairs", (234_548, 755_824), old_copies::ALL_PAIRS),
];
