//! The bounds of the model, with their pinned counts. The requests are in the notation of `etcd`.

use dkv::takeover::Command;

use super::etcd::Removal;
use crate::configurations::counts::Pinned;

/// The bounds of one search.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// The numbers of states and transitions.
    pub pinned: Pinned,
    /// Whether only `--deep` runs it.
    pub is_deep: bool,
    /// The requests that etcd has executed before the start.
    pub(super) initial: &'static [&'static str],
    /// Whether the search begins after the first copy, and not before it.
    pub(super) is_following: bool,
    /// The requests of a client of etcd, in order.
    pub(super) to_etcd: &'static [&'static str],
    /// The writes of a client of dkv, in order.
    pub(super) to_dkv: &'static [&'static str],
    pub(super) has_watcher: bool,
    /// Whether it also runs the probes that do not depend on a state.
    pub(super) has_single_probes: bool,
    pub(super) removal: Removal,
    /// A change counts about 67 bytes, so 1 gives each change a batch of its own.
    pub(super) batch_bytes: usize,
    pub(super) budget: Budget,
    pub(super) witnesses: &'static [&'static str],
}

/// How often each of these may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    /// The command begins an attempt to switch.
    pub(super) attempts: u8,
    /// The command or the leader runs out of time, and cancels an attempt.
    pub(super) cancels: u8,
    /// The command aborts the takeover.
    pub(super) aborts: u8,
    /// The command starts an aborted takeover again.
    pub(super) starts: u8,
    /// The command dies with a request on its way, or a lift gets no reply.
    pub(super) late_requests: u8,
    /// The leader's session ends at any step.
    pub(super) crashes: u8,
    /// A batch is lost or overtaken.
    pub(super) delayed_batches: u8,
    /// A forwarded write gets no reply.
    pub(super) lost_replies: u8,
    /// A client reads through dkv.
    pub(super) reads: u8,
    /// Another cluster fences etcd.
    pub(super) foreign_fences: u8,
}

impl Budget {
    pub(super) fn spend_on(&mut self, command: &Command) {
        match command {
            Command::Hold { .. } => self.attempts -= 1,
            Command::Cancel { .. } => self.cancels -= 1,
            Command::Abort => self.aborts -= 1,
            Command::Start { .. } => self.starts -= 1,
            _ => panic!("only the leader proposes {command:?}"),
        }
    }
}

const NONE: Budget = Budget {
    attempts: 0,
    cancels: 0,
    aborts: 0,
    starts: 0,
    late_requests: 0,
    crashes: 0,
    delayed_batches: 0,
    lost_replies: 0,
    reads: 0,
    foreign_fences: 0,
};

const BASE: Scenario = Scenario {
    name: "",
    pinned: (0, 0),
    is_deep: false,
    initial: &["put a"],
    is_following: true,
    to_etcd: &[],
    to_dkv: &[],
    has_watcher: false,
    has_single_probes: false,
    removal: Removal::Complete,
    batch_bytes: 1,
    budget: NONE,
    witnesses: &[],
};

/// All scenarios.
pub static SCENARIOS: &[Scenario] = &[
    // From the start to the switch, with a write on each store, a compaction and a crash.
    Scenario {
        name: "takeover-whole",
        pinned: (57_109, 114_939),
        to_etcd: &["put a", "compact"],
        to_dkv: &["put b"],
        is_following: false,
        budget: Budget { attempts: 1, crashes: 1, ..NONE },
        witnesses: &["compaction_passes_follower", "dead_leader_switches", "dkv_takes_write"],
        ..BASE
    },
    // An empty etcd, another cluster's fence, and stores that cannot start.
    Scenario {
        name: "takeover-empty",
        pinned: (781, 1_523),
        initial: &[],
        to_etcd: &["compact"],
        to_dkv: &["put a"],
        is_following: false,
        has_single_probes: true,
        budget: Budget { attempts: 1, foreign_fences: 1, ..NONE },
        witnesses: &["survey_cancels", "dkv_takes_write"],
        ..BASE
    },
    // The first copy of a compacted etcd, with a lost batch and a crash.
    Scenario {
        name: "takeover-copy",
        pinned: (19_857, 25_604),
        initial: &["put a", "put b", "txn put a, put c", "compact", "put d"],
        to_etcd: &["put e"],
        is_following: false,
        budget: Budget { crashes: 1, delayed_batches: 1, ..NONE },
        witnesses: &["revision_is_divided", "late_proposal_counts", "copy_ends"],
        ..BASE
    },
    // The only batch of the first copy is lost.
    Scenario {
        name: "takeover-lost-batch",
        pinned: (47, 47),
        is_following: false,
        budget: Budget { delayed_batches: 1, attempts: 1, ..NONE },
        witnesses: &["switches"],
        ..BASE
    },
    // A watch brings revisions that need several batches, with a lost batch and a crash.
    Scenario {
        name: "takeover-batches",
        pinned: (5_945, 10_001),
        to_etcd: &["put b", "txn put a, delete b, put c, put d", "delete a"],
        batch_bytes: 100,
        budget: Budget { crashes: 1, delayed_batches: 1, ..NONE },
        witnesses: &["revision_is_divided", "late_proposal_counts"],
        ..BASE
    },
    // A compaction passes the follower, with a read and a crash.
    Scenario {
        name: "takeover-compaction",
        pinned: (10_669, 22_206),
        initial: &["grant 1 for 5", "txn put a lease 1, put b"],
        to_etcd: &["delete a", "put c", "compact"],
        budget: Budget { crashes: 1, reads: 1, ..NONE },
        witnesses: &["compaction_passes_follower", "clear_is_divided", "mirror_is_read"],
        ..BASE
    },
    // A snapshot still has the compacted rows.
    Scenario {
        name: "takeover-old-rows",
        pinned: (4_660, 8_823),
        initial: &["put a", "put b"],
        to_etcd: &["delete a", "txn put a, put b", "compact", "delete b"],
        removal: Removal::Pending,
        budget: Budget { crashes: 1, ..NONE },
        witnesses: &["copy_ends"],
        ..BASE
    },
    // An older etcd removes the deletes of the compacted revision.
    Scenario {
        name: "takeover-old-etcd",
        pinned: (14_421, 30_073),
        initial: &["txn put a, put b, put c"],
        to_etcd: &["delete a", "compact", "txn delete b, put c", "compact", "put a"],
        removal: Removal::WithLastDeletes,
        budget: Budget { crashes: 1, ..NONE },
        witnesses: &["copy_ends"],
        ..BASE
    },
    // A watcher of dkv meets a new copy and a sweep.
    Scenario {
        name: "takeover-watcher",
        pinned: (681, 1_426),
        to_etcd: &["put b", "delete b", "put a", "compact"],
        has_watcher: true,
        budget: NONE,
        witnesses: &["watcher_is_ended"],
        ..BASE
    },
    // A new copy begins at the next revision of a watcher, with a crash.
    Scenario {
        name: "takeover-prev-kv",
        pinned: (5_145, 11_126),
        to_etcd: &["put a", "compact", "delete a"],
        has_watcher: true,
        budget: Budget { crashes: 1, ..NONE },
        witnesses: &["watcher_is_ended"],
        ..BASE
    },
    // Three writes on both stores, a lost reply and a cancelled attempt.
    Scenario {
        name: "takeover-writes",
        pinned: (7_191, 21_014),
        to_etcd: &["put a"],
        to_dkv: &["put a", "delete a"],
        budget: Budget { attempts: 1, cancels: 1, lost_replies: 1, ..NONE },
        witnesses: &["write_meets_fence", "write_is_late", "dkv_takes_write"],
        ..BASE
    },
    // A read, a watcher and a write on each store around the switch, with a crash.
    Scenario {
        name: "takeover-reads",
        pinned: (19_993, 54_106),
        to_etcd: &["put a"],
        to_dkv: &["put a"],
        has_watcher: true,
        budget: Budget { attempts: 1, crashes: 1, reads: 1, ..NONE },
        witnesses: &["mirror_is_read", "read_spans_switch"],
        ..BASE
    },
    // Two attempts, a timeout, and crashes of the leader and of the command.
    Scenario {
        name: "takeover-fences",
        pinned: (12_626, 32_438),
        to_etcd: &["put a"],
        budget: Budget { attempts: 2, cancels: 1, late_requests: 1, crashes: 1, ..NONE },
        witnesses: &["fence_is_late", "lift_is_late", "later_attempt_switches"],
        ..BASE
    },
    // An abort and a new start between two attempts, with a crash of the command.
    Scenario {
        name: "takeover-abort",
        pinned: (2_085, 4_674),
        to_etcd: &["put a"],
        budget: Budget { attempts: 2, aborts: 1, starts: 1, late_requests: 1, ..NONE },
        witnesses: &["fence_is_late", "copy_ends", "later_attempt_switches"],
        ..BASE
    },
    // An abort and a new start during a copy, with a compaction and a read.
    Scenario {
        name: "takeover-aborted-copy",
        pinned: (16_170, 30_939),
        initial: &["txn put a, put b", "compact"],
        to_etcd: &["delete a", "put b", "compact"],
        is_following: false,
        budget: Budget { aborts: 1, starts: 1, reads: 1, ..NONE },
        witnesses: &["clear_is_divided", "mirror_is_read"],
        ..BASE
    },
    // A lease is revoked and granted again, while a key moves between two leases.
    Scenario {
        name: "takeover-leases",
        pinned: (5_934, 17_885),
        initial: &["grant 1 for 5"],
        to_etcd: &["revoke 1", "grant 1 for 7"],
        to_dkv: &["put a lease 1", "grant 2 for 9", "put a lease 2"],
        budget: Budget { attempts: 1, ..NONE },
        witnesses: &["lease_ends", "dkv_takes_write"],
        ..BASE
    },
    // A dead leader's copy of a lease arrives late.
    Scenario {
        name: "takeover-late-leases",
        pinned: (633, 1_127),
        to_etcd: &["grant 1 for 5", "revoke 1", "grant 1 for 7"],
        budget: Budget { attempts: 1, crashes: 1, ..NONE },
        witnesses: &["late_proposal_counts", "lease_ends", "switches"],
        ..BASE
    },
    // etcd's users change during two attempts.
    Scenario {
        name: "takeover-accounts",
        pinned: (3_657, 8_741),
        initial: &["password root", "password app"],
        to_etcd: &["enable", "password app", "disable", "password app"],
        budget: Budget { attempts: 2, ..NONE },
        witnesses: &["survey_cancels", "later_attempt_switches"],
        ..BASE
    },
    // Two attempts and two crashes, with a write on each store and a lost reply.
    Scenario {
        name: "takeover-two-crashes",
        pinned: (69_021, 178_985),
        to_etcd: &["put a"],
        to_dkv: &["put a"],
        is_deep: true,
        budget: Budget { attempts: 2, crashes: 2, lost_replies: 1, ..NONE },
        witnesses: &["dead_leader_switches", "later_attempt_switches"],
        ..BASE
    },
    // A write on each store, two attempts, a lost reply, a timeout, and crashes of the leader and of the command.
    Scenario {
        name: "takeover-all-faults",
        pinned: (157_762, 478_495),
        to_etcd: &["put a"],
        to_dkv: &["put b"],
        is_deep: true,
        budget: Budget { attempts: 2, cancels: 1, late_requests: 1, crashes: 1, lost_replies: 1, ..NONE },
        witnesses: &["later_attempt_switches"],
        ..BASE
    },
    // A lease with a key through a compaction, a crash and the switch.
    Scenario {
        name: "takeover-leases-wide",
        pinned: (42_364, 88_762),
        to_etcd: &["grant 1 for 5", "put a lease 1", "compact", "revoke 1"],
        is_deep: true,
        budget: Budget { attempts: 1, crashes: 1, ..NONE },
        witnesses: &["lease_ends", "switches"],
        ..BASE
    },
    // Two compactions pass the follower, with a read and a crash.
    Scenario {
        name: "takeover-compaction-wide",
        pinned: (141_801, 338_890),
        initial: &["grant 1 for 5", "txn put a lease 1, put b"],
        to_etcd: &["delete a", "put c", "compact", "delete b", "compact"],
        is_deep: true,
        budget: Budget { crashes: 1, reads: 1, ..NONE },
        witnesses: &["compaction_passes_follower", "clear_is_divided", "mirror_is_read"],
        ..BASE
    },
    // A watcher of dkv meets a new copy, a sweep and the switch.
    Scenario {
        name: "takeover-watcher-wide",
        pinned: (52_822, 138_730),
        to_etcd: &["put b", "delete b", "put a", "compact"],
        to_dkv: &["put a"],
        is_deep: true,
        has_watcher: true,
        budget: Budget { attempts: 1, ..NONE },
        witnesses: &["watcher_is_ended", "dkv_takes_write"],
        ..BASE
    },
];
