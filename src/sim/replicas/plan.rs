//! The parameters sampled from a seed: the cluster's settings and, for each round, the link and disk faults,
//! the workload and the nemesis faults.
//!
//! Rates are sampled per round, and many are zero (swarm testing, Groce et al. 2012). A run without message
//! loss finds different bugs than a run that loses half of its messages.

use crate::core::raft::Limits;
use crate::core::random::Random;
use crate::core::replica::SnapshotPolicy;
use crate::sim::cluster::Options;

/// T, the minimum election timeout.
pub const ELECTION_TIMEOUT_MS: u64 = 1000;
const HEARTBEAT_MS: u64 = 100;

/// A leader's limit on unapplied entries, unless the plan samples a smaller one.
const UNAPPLIED_ENTRIES_MAX: u64 = 400;

/// The log size limit of the clusters that have one. It fits a few dozen commands.
const LOG_BYTES: u64 = 2000;

/// The maximum number of initial members.
pub const MEMBERS_MAX: u64 = 7;

/// The parameters that are fixed for a whole run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The number of initial members.
    pub members: u64,
    /// The number of clients.
    pub clients: u8,
    /// The cluster's settings.
    pub options: Options,
}

/// An inclusive range.
pub(super) type Span = (u64, u64);

/// The latencies and fault rates of the network, the disks and restarts. Rates are per thousand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FaultProfile {
    pub(super) latency_ms: Span,
    /// Whether each link delivers its messages in order, except for delayed ones.
    pub(super) is_fifo: bool,
    pub(super) loss: u64,
    pub(super) duplication: u64,
    pub(super) delay: u64,
    pub(super) delay_ms: Span,
    /// The normal duration of a sync or a background task.
    pub(super) sync_ms: Span,
    /// The rate of syncs that may leave some pending writes unsynced.
    pub(super) partial_sync: u64,
    pub(super) slow_sync: u64,
    pub(super) stuck_sync: u64,
    /// The rate of restarts that are followed by an immediate crash.
    pub(super) crash_at_start: u64,
    /// The rate of restarts that are preceded by a backup of the member's disk.
    pub(super) backups: u64,
    /// The time until a crashed member restarts.
    pub(super) down_ms: Span,
}

/// The parameters of the client workload. Rates are per thousand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) keys: u64,
    pub(super) think_ms: Span,
    pub(super) timeout_ms: Span,
    /// The rate at which a client without a session opens one.
    pub(super) sessions: u64,
    /// The rate of reads among all operations.
    pub(super) reads: u64,
    /// The rate of transactions among writes.
    pub(super) transactions: u64,
    /// The rate of requests that are sent to the leader instead of a random member.
    pub(super) to_leader: u64,
    /// The rate of timeouts at which the client exits and is replaced.
    pub(super) exits: u64,
    /// The rate at which a client leaves its earlier attempts outstanding instead of cancelling them.
    pub(super) hedging: u64,
}

/// A fault or an operator request that the nemesis can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NemesisFault {
    Partition,
    OneWayCut,
    IsolatedLeader,
    Bridge,
    Crash,
    LeaderCrash,
    PowerLoss,
    Pause,
    ClockRate,
    DiskSwap,
    AddLearner,
    Promote,
    Demote,
    Remove,
    RemoveLeader,
    ChangeSeveral,
    Transfer,
    Compact,
}

impl NemesisFault {
    pub(super) const ALL: [NemesisFault; 18] = [
        NemesisFault::Partition,
        NemesisFault::OneWayCut,
        NemesisFault::IsolatedLeader,
        NemesisFault::Bridge,
        NemesisFault::Crash,
        NemesisFault::LeaderCrash,
        NemesisFault::PowerLoss,
        NemesisFault::Pause,
        NemesisFault::ClockRate,
        NemesisFault::DiskSwap,
        NemesisFault::AddLearner,
        NemesisFault::Promote,
        NemesisFault::Demote,
        NemesisFault::Remove,
        NemesisFault::RemoveLeader,
        NemesisFault::ChangeSeveral,
        NemesisFault::Transfer,
        NemesisFault::Compact,
    ];
}

/// The parameters of the nemesis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Nemesis {
    /// The mean time between two faults.
    pub(super) interval_ms: u64,
    /// The rate, per thousand client requests, at which the leader is isolated or crashed shortly afterwards.
    pub(super) fail_busy_leader: u64,
    /// The rate, per thousand, at which the same happens to a leader that was just elected or is about to commit an
    /// entry of an earlier term.
    pub(super) fail_new_leader: u64,
    /// The relative frequency of each fault, in the order of [`NemesisFault::ALL`].
    pub(super) weights: [u64; NemesisFault::ALL.len()],
}

/// The parameters of one fault phase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Round {
    pub(super) profile: FaultProfile,
    pub(super) load: Load,
    pub(super) nemesis: Nemesis,
}

impl Round {
    /// Samples a round. Most rounds are a random mix of faults. The others target situations that a random mix rarely
    /// reaches.
    pub(super) fn sample(random: &mut Random) -> Round {
        let profile = FaultProfile::sample(random);
        let load = Load::sample(random);
        let nemesis = Nemesis::sample(random);
        match random.below(10) {
            0 | 1 => Round::with_short_lived_leaders(random),
            2 => Round::with_membership_changes(random),
            _ => Round { profile, load, nemesis },
        }
    }

    /// A round with frequent membership changes, short-lived leaders and long message delays. For example, a snapshot
    /// chunk may reach a member that has since become leader.
    fn with_membership_changes(random: &mut Random) -> Round {
        let Round { profile, load, .. } = Round::with_short_lived_leaders(random);
        let delay_ms = (ELECTION_TIMEOUT_MS / 2, 2 * ELECTION_TIMEOUT_MS);
        let profile = FaultProfile { delay: random.between(0, 300), delay_ms, ..profile };
        Round { profile, load, nemesis: Nemesis::with_membership_changes(random) }
    }

    /// A round with a healthy network, busy clients and short-lived leaders. Overwriting an entry that is on a majority
    /// takes several leaders in a row that each fail at the right moment (Figure 8 of the Raft paper).
    fn with_short_lived_leaders(random: &mut Random) -> Round {
        let latency_ms = (1, *random.pick(&[5, 30, 100]));
        let down_ms = (1, *random.pick(&[100, 1000, 3000]));
        let profile = FaultProfile { latency_ms, down_ms, sync_ms: (0, 3), ..FaultProfile::healthy() };
        let load = Load {
            sessions: 500,
            reads: 100,
            to_leader: 950,
            think_ms: (0, *random.pick(&[10, 100])),
            timeout_ms: (1000, 2000),
            ..Load::sample(random)
        };
        let fail_busy_leader = random.between(0, 200);
        let fail_new_leader = random.between(300, 900);
        let nemesis = Nemesis {
            interval_ms: ELECTION_TIMEOUT_MS,
            fail_busy_leader,
            fail_new_leader,
            weights: [0; NemesisFault::ALL.len()],
        };
        Round { profile, load, nemesis }
    }
}

impl Plan {
    /// Samples a plan.
    #[must_use]
    pub fn sample(random: &mut Random) -> Plan {
        let members = *random.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5, 5, 6, MEMBERS_MAX]);
        Plan { members, clients: random.between(1, 6) as u8, options: options(random) }
    }
}

/// Samples the options of the cluster. Snapshots are mostly frequent, so that short runs reach them.
fn options(random: &mut Random) -> Options {
    let seed = random.next_u64();
    Options {
        seed,
        limits: limits(random, seed),
        snapshots: SnapshotPolicy {
            every_entries: *random.pick(&[5, 5, 20, 100, 1000]),
            keep_entries: *random.pick(&[0, 0, 3, 20]),
            by_size: seed.is_multiple_of(3),
            log_bytes: if seed.is_multiple_of(5) { LOG_BYTES } else { 0 },
        },
        election_timeout_ms: ELECTION_TIMEOUT_MS,
        heartbeat_ms: HEARTBEAT_MS,
        late_work: random.chance(500),
        keeps_commit: seed.is_multiple_of(4),
        ..Options::default()
    }
}

/// Samples Raft's limits. Most are either the default or small enough for a short run to reach.
fn limits(random: &mut Random, seed: u64) -> Limits {
    let default = Limits::default();
    // With one entry per append, followers pass through the most intermediate states while they catch up.
    let is_narrow = random.chance(300);
    let mut small_or = |large: u64, small: Span| {
        if random.chance(500) { large } else { random.between(small.0, small.1) }
    };
    Limits {
        append_entries_max: if is_narrow {
            1
        } else {
            small_or(u64::from(default.append_entries_max), (1, 3)) as u32
        },
        append_bytes_max: small_or(default.append_bytes_max, (1, 200)),
        inflight_appends_max: small_or(u64::from(default.inflight_appends_max), (1, 4)) as u32,
        inflight_bytes_max: small_or(default.inflight_bytes_max, (1, 400)),
        // Clients that time out and retry would fill an unbounded queue. Keep the limit low enough that runs reach it.
        unapplied_entries_max: small_or(UNAPPLIED_ENTRIES_MAX, (4, 40)),
        waiting_reads_max: small_or(u64::from(default.waiting_reads_max), (1, 4)) as u32,
        remembered_forwards_max: if seed.is_multiple_of(7) { 2 } else { default.remembered_forwards_max },
        chunk_bytes_max: small_or(u64::from(default.chunk_bytes_max), (30, 300)) as u32,
        eager_commit: small_or(1, (0, 1)) == 1,
    }
}

/// Samples a rate per thousand. Half of the rates are zero. The others are at most `most`, and biased towards low
/// values.
fn rate(random: &mut Random, most: u64) -> u64 {
    if random.chance(500) {
        return 0;
    }
    let bound = random.between(1, most);
    random.between(1, bound)
}

impl FaultProfile {
    /// Samples the delays and fault rates of the network and the disks for one round.
    pub(super) fn sample(random: &mut Random) -> FaultProfile {
        let slowest_ms = *random.pick(&[2, 10, 50, 200]);
        let delay_ms = random.between(ELECTION_TIMEOUT_MS / 2, 5 * ELECTION_TIMEOUT_MS);
        FaultProfile {
            latency_ms: (1, slowest_ms),
            is_fifo: random.chance(500),
            loss: rate(random, 300),
            duplication: rate(random, 200),
            delay: rate(random, 200),
            delay_ms: (ELECTION_TIMEOUT_MS / 2, delay_ms),
            sync_ms: (0, *random.pick(&[0, 2, 20, 100])),
            partial_sync: rate(random, 800),
            slow_sync: rate(random, 100),
            stuck_sync: rate(random, 20),
            crash_at_start: rate(random, 500),
            backups: rate(random, 300),
            down_ms: (1, *random.pick(&[50, 500, 3000, 10_000])),
        }
    }

    /// A profile with low latencies and no faults.
    pub(super) fn healthy() -> FaultProfile {
        FaultProfile {
            latency_ms: (1, 5),
            is_fifo: true,
            loss: 0,
            duplication: 0,
            delay: 0,
            delay_ms: (0, 0),
            sync_ms: (0, 2),
            partial_sync: 0,
            slow_sync: 0,
            stuck_sync: 0,
            crash_at_start: 0,
            backups: 0,
            down_ms: (1, 1),
        }
    }
}

impl Load {
    /// Samples the clients' pace and mix of operations for one round.
    pub(super) fn sample(random: &mut Random) -> Load {
        let think_ms = *random.pick(&[1, 10, 100, 500]);
        let timeout_ms = *random.pick(&[50, 300, 1000, 4000]);
        Load {
            keys: random.between(1, 6),
            think_ms: (0, think_ms),
            timeout_ms: (timeout_ms / 2, timeout_ms),
            sessions: *random.pick(&[0, 500, 1000]),
            reads: *random.pick(&[0, 200, 500, 800]),
            transactions: *random.pick(&[0, 200, 500]),
            to_leader: *random.pick(&[0, 500, 900]),
            exits: rate(random, 300),
            hedging: rate(random, 1000),
        }
    }
}

impl Nemesis {
    /// Samples how often faults are injected in one round, and of which kinds. About half of the kinds are left out.
    pub(super) fn sample(random: &mut Random) -> Nemesis {
        let interval_ms = *random.pick(&[100, 300, 1000, 3000]);
        let weights = NemesisFault::ALL.map(|fault| match fault {
            _ if random.chance(500) => 0,
            NemesisFault::PowerLoss | NemesisFault::DiskSwap => 1,
            _ => random.between(2, 10),
        });
        Nemesis {
            interval_ms,
            fail_busy_leader: rate(random, 300),
            fail_new_leader: rate(random, 900),
            weights,
        }
    }

    /// A nemesis that mostly changes the membership, and often fails the leader.
    fn with_membership_changes(random: &mut Random) -> Nemesis {
        let weights = NemesisFault::ALL.map(|fault| match fault {
            NemesisFault::AddLearner | NemesisFault::Promote | NemesisFault::ChangeSeveral => 5,
            NemesisFault::Demote | NemesisFault::Remove | NemesisFault::RemoveLeader => 2,
            NemesisFault::Transfer => 4,
            NemesisFault::Partition | NemesisFault::Crash | NemesisFault::IsolatedLeader => 2,
            _ => 0,
        });
        Nemesis {
            interval_ms: *random.pick(&[50, 200, 600]),
            fail_busy_leader: 50,
            fail_new_leader: random.between(0, 600),
            weights,
        }
    }

    /// Picks a fault by weight. Returns `None` if all weights are zero.
    pub(super) fn pick(&self, random: &mut Random) -> Option<NemesisFault> {
        let sum: u64 = self.weights.iter().sum();
        let mut left = random.below(sum.max(1));
        for (fault, weight) in NemesisFault::ALL.into_iter().zip(self.weights) {
            if left < weight {
                return Some(fault);
            }
            left -= weight;
        }
        None
    }
}
