//! The named configurations of the direct model: their budgets, setup steps and required witnesses.

mod clients;
pub mod counts;
mod crossings;
mod deep;
mod disorder;
mod elections;
mod joint;
mod members;
mod simulation;
mod snapshot_races;
mod snapshots;
mod transfers;

use dkv::raft::{Limits, MemberChange, NodeId, RequestId, Timer};
use dkv::replica::SnapshotPolicy;

use crate::inputs::actions::Action;
use crate::inputs::budgets::{Budget, Counts};
use crate::inputs::commands::{Command, DELETE, NESTED, OPEN_SESSION, tagged};
use crate::inputs::requests;
use crate::properties::witnesses::Witness;

/// When a write is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DiskSync {
    /// Within the step that asked for it.
    Instant,
    /// When an action says so, any number of the oldest writes at a time.
    Explicit,
}

/// How links behave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Network {
    /// In order; a cut loses what is on the link.
    Fifo,
    /// In any order.
    Unordered,
}

/// Which runs a configuration is part of; a larger set holds the smaller ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Set {
    /// Every test run: seconds.
    Quick,
    /// Every change that is merged: minutes.
    Ci,
    /// From time to time: much of an hour.
    Deep,
    /// Too large to be exhausted: for random walks, and no part of any other set.
    Simulation,
}

/// The most reads of a model.
pub const READS_MAX: usize = 4;
/// The number of the proposal by which convergence is shown to go on.
pub const LAST_PROPOSAL: u8 = 15;
/// A search that ends has judged [convergence](crate::direct::converge) from every state, whatever its sample. That is for where it would
/// not end, and for being quick to find what is broken, which the smaller sets are for.
const DEEP_CONVERGE_EVERY: u64 = 1024;
/// What it proposes.
const LAST_COMMAND: Command = 26;

/// A named, bounded world around the shipped code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// Its name.
    pub name: &'static str,
    /// Why it exists.
    pub reason: &'static str,
    /// The smallest set that it is in.
    pub set: Set,
    /// How many replicas.
    pub replicas: u8,
    /// How many of them founded the cluster; the others wait with empty disks.
    pub founders: u8,
    /// When writes are durable.
    pub sync: DiskSync,
    /// Applying, loading and writing snapshots wait for an action; otherwise they belong to the step that asks for them.
    pub late_work: bool,
    /// Who crashed starts with all that it had applied; otherwise with its latest snapshot.
    pub keeps_commit: bool,
    /// How links behave.
    pub network: Network,
    /// Clients may ask any replica, which forwards to the leader; otherwise only a leader.
    pub ask_anybody: bool,
    /// What may happen how often.
    pub budgets: Counts,
    /// States that differ only in who is who count as one; all members must begin equal.
    pub symmetry: bool,
    /// Leaders are asked to hand over to anybody, themselves and learners too; otherwise only to other voters.
    pub any_successor: bool,
    /// What the proposals ask for, in order; letters if there are none.
    pub commands: &'static [Command],
    /// How many proposals a client asks for at once.
    pub together: u8,
    /// Convergence is judged once more for each member, as if it alone went on hearing nobody.
    pub one_stays_deaf: bool,
    /// What operators ask for, in order and from the start again.
    pub changes: &'static [&'static [MemberChange]],
    /// The limits of the replicas.
    pub limits: Limits,
    /// When replicas take snapshots by themselves.
    pub snapshots: SnapshotPolicy,
    /// What has happened when a run begins; after each of them everything has settled.
    pub prelude: Vec<Action>,
    /// What has happened then, one thing after the other: whatever else was on its way still is.
    pub opening: Vec<Action>,
    /// What an exhausted run must have met.
    pub shows: &'static [Witness],
    /// Convergence is judged from every healed and quiet state, and from one of this many others; 0 makes no run.
    pub converge_every: u64,
    /// The distinct states and the transitions of an exhausted run, as they were last [reviewed](counts).
    pub pinned: Option<counts::Pinned>,
}

impl Configuration {
    fn base(name: &'static str, reason: &'static str) -> Configuration {
        Configuration {
            name,
            reason,
            set: Set::Ci,
            replicas: 3,
            founders: 3,
            sync: DiskSync::Instant,
            late_work: false,
            keeps_commit: false,
            network: Network::Fifo,
            ask_anybody: false,
            budgets: Counts::default(),
            symmetry: false,
            any_successor: false,
            commands: &[],
            together: 1,
            one_stays_deaf: false,
            changes: &[],
            limits: Limits::default(),
            snapshots: SnapshotPolicy::default(),
            prelude: Vec::new(),
            opening: Vec::new(),
            shows: &[],
            converge_every: 32,
            pinned: None,
        }
    }

    /// Two members: so few states that convergence is judged from all of them.
    fn pair(name: &'static str, reason: &'static str) -> Configuration {
        Configuration {
            set: Set::Quick,
            replicas: 2,
            founders: 2,
            converge_every: 1,
            ..Configuration::base(name, reason)
        }
    }

    /// Itself, until the process ends: every state names it, and states outlive what made them. There are as many as runs.
    pub(crate) fn kept(&self) -> &'static Configuration {
        Box::leak(Box::new(self.clone()))
    }

    /// What the `number`-th proposal asks for, from 1.
    #[must_use]
    pub fn command(&self, number: u8) -> Command {
        if number == LAST_PROPOSAL {
            return LAST_COMMAND;
        }
        self.commands.get(usize::from(number) - 1).copied().unwrap_or(number)
    }

    /// The command that a request asked for, if it was a proposal.
    #[must_use]
    pub fn asked(&self, request: RequestId) -> Option<Command> {
        let number = requests::proposal_of(request)?;
        Some(self.command(u8::try_from(number).expect("proposals are few")))
    }

    /// The position in the list of the `number`-th change that an operator asks for, from 0.
    #[must_use]
    pub fn change(&self, number: usize) -> usize {
        number % self.changes.len()
    }

    /// What a request asked to change, if it was about members.
    #[must_use]
    pub fn asked_change(&self, request: RequestId) -> &'static [MemberChange] {
        requests::change_of(request).map_or(&[], |number| self.changes[self.change(number)])
    }
}

use Budget::*;
use Witness::*;

const AFTER_A_CUT_WITH_TWO: &[Witness] = &[
    CommitsWhileOneIsCutOff,
    CutOffLeaderHasUncommittedTail,
    HealedWithEqualLogs,
    ClientIsAnswered,
    AppendRefused,
];
const AFTER_A_CUT_ON_DISKS: &[Witness] = &[
    CommitsWhileOneIsCutOff,
    CutOffLeaderHasUncommittedTail,
    HealedWithEqualLogs,
    ClientIsAnswered,
    CommittedBeforeTheLeaderSynced,
];
const AFTER_A_CUT_WITH_TWO_ON_DISKS: &[Witness] = &[
    CommitsWhileOneIsCutOff,
    CutOffLeaderHasUncommittedTail,
    HealedWithEqualLogs,
    ClientIsAnswered,
    AppendRefused,
    CommittedBeforeTheLeaderSynced,
];

/// A session, and two requests of it.
const SESSION: &[Command] = &[OPEN_SESSION, tagged(1), tagged(2)];

/// A snapshot of these models takes two chunks.
const CHUNK_BYTES: u32 = 100;

/// A learner, and then most voters leave in one change.
const REPLACEMENT: &[&[MemberChange]] = &[
    &[MemberChange::AddLearner(NodeId(3))],
    &[MemberChange::Promote(NodeId(3)), MemberChange::Remove(NodeId(1)), MemberChange::Remove(NodeId(2))],
];

/// Actions as they are printed, one in each line.
fn actions(lines: &str) -> Vec<Action> {
    lines.lines().map(|line| line.trim().parse().expect("an action as it is printed")).collect()
}

/// The vote of n2 makes n1 a leader, of whom nobody has heard yet.
fn n1_is_elected() -> Vec<Action> {
    actions(
        "fire LeaderFresh of n2
         fire Election of n1
         deliver PreVote n1→n2
         deliver PreVoteResponse n2→n1
         deliver RequestVote n1→n2
         deliver RequestVoteResponse n2→n1",
    )
}

/// Every member was stopped and started: nobody leads, and no leader is fresh.
fn all_restarted(replicas: usize) -> Vec<Action> {
    let crashes = (0..replicas).map(|id| Action::Crash { id, keep: 0 });
    crashes.chain((0..replicas).map(|id| Action::Restart { id })).collect()
}

/// Nobody on one side hears anybody on the other.
fn divided(one: &[usize], other: &[usize]) -> Vec<Action> {
    let pairs = one.iter().flat_map(|from| other.iter().map(move |to| (*from, *to)));
    pairs.flat_map(|(from, to)| [Action::Cut { from, to }, Action::Cut { from: to, to: from }]).collect()
}

/// A leader that nobody hears has asked for a change of members, and one of the others takes it to be gone.
fn unheard_change() -> Vec<Action> {
    vec![
        Action::Propose { at: 0 },
        Action::Partition { id: 0 },
        Action::Propose { at: 0 },
        Action::Change { at: 0 },
        Action::Fire { id: 2, timer: Timer::LeaderFresh },
    ]
}

/// Every configuration, smallest first.
#[must_use]
pub fn all() -> Vec<Configuration> {
    let mut all = replication();
    all.extend(elections::elections());
    all.extend(clients::clients());
    all.extend(snapshots::snapshots());
    all.extend(snapshot_races::snapshot_races());
    all.extend(members::members());
    all.extend(joint::joint());
    all.extend(transfers::transfers());
    all.extend(disorder::disorder());
    all.extend(crossings::crossings());
    all.extend(deep::deep());
    all.extend(simulation::simulation());
    for configuration in &mut all {
        configuration.pinned = counts::reviewed(configuration.name);
        if configuration.set == Set::Deep && configuration.converge_every > 1 && !configuration.one_stays_deaf
        {
            configuration.converge_every = DEEP_CONVERGE_EVERY;
        }
    }
    all
}

/// In one term: what happens to entries.
fn replication() -> Vec<Configuration> {
    // From every state: this is what replication is for.
    let base = |name, reason| Configuration { converge_every: 1, ..Configuration::base(name, reason) };
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 1), (Heartbeats, 1)]),
            shows: AFTER_A_CUT_WITH_TWO,
            one_stays_deaf: true,
            ..base("quick", "propose, partition and heal, with a convergence check from every state")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Heartbeats, 1)]),
            shows: AFTER_A_CUT_ON_DISKS,
            ..base("quick-disk", "propose, partition and heal with slow disks")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 3), (Partitions, 1), (Heartbeats, 1)]),
            // Until a follower has answered once it is sent one append at a time.
            prelude: vec![Action::Propose { at: 0 }],
            shows: AFTER_A_CUT_WITH_TWO_ON_DISKS,
            ..base("quick-pipeline", "several appends in flight, some of them lost")
        },
        Configuration {
            limits: Limits { append_entries_max: 1, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 4), (Cuts, 2), (Heartbeats, 2)]),
            // Three appends are lost at once.
            prelude: [
                &[Action::Propose { at: 0 }, Action::Cut { from: 0, to: 1 }],
                &[Action::Propose { at: 0 }; 3][..],
            ]
            .concat(),
            shows: &[AppendRefused, ClientIsAnswered],
            ..Configuration::pair("quick-lost-again", "retransmitted appends are lost again")
        },
        Configuration {
            set: Set::Quick,
            replicas: 2,
            founders: 1,
            // As many as a command and a change of members have together, less one.
            limits: Limits { append_bytes_max: 50, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 3), (Changes, 1), (Partitions, 1), (Heartbeats, 2)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![
                Action::Partition { id: 1 },
                Action::Propose { at: 0 },
                Action::Change { at: 0 },
                Action::Propose { at: 0 },
                Action::Heal,
            ],
            shows: &[ClientIsAnswered],
            ..base(
                "quick-uneven-entries",
                "a small, a large and a small entry that do not fit into one append",
            )
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 2), (Heartbeats, 2)]),
            shows: AFTER_A_CUT_WITH_TWO,
            one_stays_deaf: true,
            ..base("replication", "overlapping and successive partitions that lose responses")
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 1), (Heartbeats, 1)]),
            shows: AFTER_A_CUT_WITH_TWO_ON_DISKS,
            ..base("disk", "acknowledgement and commit under every order of disk syncs")
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Cuts, 2), (Heartbeats, 2)]),
            shows: AFTER_A_CUT_WITH_TWO,
            ..base("one-way", "one-way link failures")
        },
        Configuration {
            ask_anybody: true,
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 1), (Heartbeats, 1)]),
            shows: AFTER_A_CUT_WITH_TWO,
            ..base("forwarding", "requests forwarded by followers, with lost requests and responses")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Heartbeats, 1), (Crashes, 1)]),
            shows: AFTER_A_CUT_ON_DISKS,
            ..base(
                "quick-cut-crash",
                "a member crashes during a partition and restarts before or after it heals",
            )
        },
        Configuration {
            replicas: 4,
            founders: 4,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Heartbeats, 1)]),
            shows: AFTER_A_CUT_ON_DISKS,
            ..base("four", "an even number of voters: half is not a majority")
        },
    ]
}

/// The configuration of a name.
#[must_use]
pub fn named(name: &str) -> Option<Configuration> {
    all().into_iter().find(|configuration| configuration.name == name)
}

/// The configurations of a set. One that can be exhausted and has no row in `counts.txt` is pinned to
/// [`counts::MISSING`], so that checking the set fails.
#[must_use]
pub fn of_set(set: Set) -> Vec<Configuration> {
    select(all(), set)
}

fn select(mut configurations: Vec<Configuration>, set: Set) -> Vec<Configuration> {
    configurations.retain(|configuration| configuration.set <= set);
    for configuration in configurations.iter_mut().filter(|it| it.set != Set::Simulation) {
        configuration.pinned.get_or_insert(counts::MISSING);
    }
    configurations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_pins_impossible_counts_for_a_missing_row() {
        let new = Configuration::base("new", "has no row");
        let known = Configuration { pinned: Some((2, 1)), ..new.clone() };
        let sampled = Configuration { set: Set::Simulation, ..new.clone() };
        let selected = select(vec![new, known, sampled], Set::Simulation);
        let pinned: Vec<_> = selected.iter().map(|configuration| configuration.pinned).collect();
        assert_eq!(pinned, [Some(counts::MISSING), Some((2, 1)), None]);
    }
}
