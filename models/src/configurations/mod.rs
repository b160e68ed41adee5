//! The named configurations of the direct model: their budgets, setup steps and required witnesses.

mod clients;
pub mod counts;
mod crossings;
mod deep;
mod disorder;
mod elections;
mod joint;
mod members;
mod replication;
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

/// When a disk write becomes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DiskSync {
    /// In the step that issues the write.
    Instant,
    /// At an [`Action::Sync`], which completes any number of the oldest pending writes.
    Explicit,
}

/// The order in which a link delivers packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Network {
    /// In the order of sending. Cutting a link drops the packets on it.
    Fifo,
    /// In any order.
    Unordered,
}

/// The set that a configuration runs in. Each set includes the ones declared before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Set {
    /// Small configurations, which a test also runs.
    Quick,
    /// The configurations that CI checks for every merge.
    Ci,
    /// The largest configurations that can be exhausted.
    Deep,
    /// Configurations that are too large to exhaust. Only random walks use them.
    Simulation,
}

/// The maximum number of reads on one path.
pub const READS_MAX: usize = 4;
/// The number of the extra proposal that the convergence check commits to show that the cluster makes progress.
pub const LAST_PROPOSAL: u8 = 15;
/// The sampling interval of the [convergence](crate::direct::converge) check in the deep set. An exhausted search
/// covers every state whatever the interval. The sample only catches searches that would never end and finds violations
/// sooner, and the smaller sets do both.
const DEEP_CONVERGE_EVERY: u64 = 1024;
/// The command of [`LAST_PROPOSAL`].
const LAST_COMMAND: Command = 26;

/// A named instance of the direct model: a cluster, its budgets, its setup steps and its required witnesses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// The name on the command line and in traces.
    pub name: &'static str,
    /// What the configuration explores, as `cargo model list` prints it.
    pub reason: &'static str,
    /// The smallest set that includes the configuration.
    pub set: Set,
    /// The number of replicas.
    pub replicas: u8,
    /// The number of replicas that bootstrap the cluster. The others start with empty disks and wait to be added.
    pub initial_voters: u8,
    /// When disk writes become durable.
    pub sync: DiskSync,
    /// Whether applying entries, and loading and writing snapshots, are separate actions. Otherwise that work completes
    /// in the step that requests it.
    pub late_work: bool,
    /// Whether a member restarts with everything that it had applied. Otherwise it restarts from its latest snapshot.
    pub keeps_commit: bool,
    /// The order in which links deliver packets.
    pub network: Network,
    /// Whether clients may also send requests to followers, which forward them to the leader.
    pub ask_followers: bool,
    /// How often each kind of action may happen, including the setup steps.
    pub budgets: Counts,
    /// Whether states that differ only by a permutation of member ids count as one. All members must start equal.
    pub symmetry: bool,
    /// Whether a leadership transfer may target any member, including a learner or the leader itself. Otherwise it
    /// targets only other voters.
    pub any_successor: bool,
    /// The commands of the proposals, in order. A proposal beyond this list puts a letter.
    pub commands: &'static [Command],
    /// The number of proposals that a client submits in one batch.
    pub batch_size: u8,
    /// Whether the convergence check also runs once for each member, with that member unable to receive.
    pub checks_deaf_member: bool,
    /// The membership changes that the operator requests, in order. The list repeats after its last change.
    pub changes: &'static [&'static [MemberChange]],
    /// The replicas' flow-control limits.
    pub limits: Limits,
    /// When replicas take snapshots without an operator's request.
    pub snapshots: SnapshotPolicy,
    /// The first setup steps. The cluster quiesces after each of them.
    pub prelude: Vec<Action>,
    /// The setup steps after the prelude. The cluster does not quiesce, so their messages stay in flight.
    pub opening: Vec<Action>,
    /// The witnesses that an exhausted run must reach.
    pub witnesses: &'static [Witness],
    /// Convergence is checked from every healed, quiescent state, and from one in this many other states. 0 turns the
    /// check off.
    pub converge_every: u64,
    /// The [pinned](counts) numbers of distinct states and transitions of an exhausted run.
    pub pinned: Option<counts::Pinned>,
}

impl Configuration {
    /// Leaks a copy, because every state refers to its configuration and may outlive the search. The leak is small: a
    /// run makes only a few copies.
    pub(crate) fn leaked(&self) -> &'static Configuration {
        Box::leak(Box::new(self.clone()))
    }

    /// The command of proposal `number`, counted from 1.
    #[must_use]
    pub fn command(&self, number: u8) -> Command {
        if number == LAST_PROPOSAL {
            return LAST_COMMAND;
        }
        self.commands.get(usize::from(number) - 1).copied().unwrap_or(number)
    }

    /// The command that `request` proposed, or `None` if it is not a proposal.
    #[must_use]
    pub fn asked(&self, request: RequestId) -> Option<Command> {
        let number = requests::proposal_of(request)?;
        Some(self.command(u8::try_from(number).expect("proposals are few")))
    }

    /// The index in [`changes`](Configuration::changes) of the operator's change `number`, counted from 0.
    #[must_use]
    pub fn change(&self, number: usize) -> usize {
        number % self.changes.len()
    }

    /// The membership changes that `request` asked for. Empty for any other kind of request.
    #[must_use]
    pub fn asked_change(&self, request: RequestId) -> &'static [MemberChange] {
        requests::change_of(request).map_or(&[], |number| self.changes[self.change(number)])
    }
}

use Budget::*;
use Witness::*;

/// The defaults: three voters in the CI set, with instant disks, FIFO links and no budgets.
fn base(name: &'static str, reason: &'static str) -> Configuration {
    Configuration {
        name,
        reason,
        set: Set::Ci,
        replicas: 3,
        initial_voters: 3,
        sync: DiskSync::Instant,
        late_work: false,
        keeps_commit: false,
        network: Network::Fifo,
        ask_followers: false,
        budgets: Counts::default(),
        symmetry: false,
        any_successor: false,
        commands: &[],
        batch_size: 1,
        checks_deaf_member: false,
        changes: &[],
        limits: Limits::default(),
        snapshots: SnapshotPolicy::default(),
        prelude: Vec::new(),
        opening: Vec::new(),
        witnesses: &[],
        converge_every: 32,
        pinned: None,
    }
}

/// Two voters, in the quick set. There are so few states that convergence is checked from each one.
fn pair(name: &'static str, reason: &'static str) -> Configuration {
    Configuration { set: Set::Quick, replicas: 2, initial_voters: 2, converge_every: 1, ..base(name, reason) }
}

// The witnesses of propose, partition and heal: with at least two proposals, with slow disks, and with both.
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

/// Opens a session and sends two requests in it.
const SESSION: &[Command] = &[OPEN_SESSION, tagged(1), tagged(2)];

/// A chunk size that splits the models' snapshots in two.
const CHUNK_BYTES: u32 = 100;

/// Adds a learner, then promotes it and removes two of the three original voters in one change.
const REPLACEMENT: &[&[MemberChange]] = &[
    &[MemberChange::AddLearner(NodeId(3))],
    &[MemberChange::Promote(NodeId(3)), MemberChange::Remove(NodeId(1)), MemberChange::Remove(NodeId(2))],
];

/// Joins groups of configurations, keeping their order.
fn flatten<const N: usize>(groups: [Vec<Configuration>; N]) -> Vec<Configuration> {
    groups.into_iter().flatten().collect()
}

/// Parses one action per line, in the syntax of traces.
fn actions(lines: &str) -> Vec<Action> {
    lines.lines().map(|line| line.trim().parse().expect("each line is an action")).collect()
}

/// n1 wins an election with the vote of n2. Its first messages as leader are still in flight.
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

/// A cold start: every member crashes and restarts, so there is no leader and no member trusts one.
fn all_restarted(replicas: usize) -> Vec<Action> {
    let crashes = (0..replicas).map(|id| Action::Crash { id, keep: 0 });
    crashes.chain((0..replicas).map(|id| Action::Restart { id })).collect()
}

/// Cuts all links between two groups of members, in both directions.
fn cut_between(one: &[usize], other: &[usize]) -> Vec<Action> {
    let pairs = one.iter().flat_map(|from| other.iter().map(move |to| (*from, *to)));
    pairs.flat_map(|(from, to)| [Action::Cut { from, to }, Action::Cut { from: to, to: from }]).collect()
}

/// The leader is cut off and appends a command and a membership change. Then n2 stops trusting it.
fn isolated_change() -> Vec<Action> {
    vec![
        Action::Propose { at: 0 },
        Action::Partition { id: 0 },
        Action::Propose { at: 0 },
        Action::Change { at: 0 },
        Action::Fire { id: 2, timer: Timer::LeaderFresh },
    ]
}

/// All configurations, in the order in which `counts.txt` lists them and the bug search tries them.
#[must_use]
pub fn all() -> Vec<Configuration> {
    let mut all = flatten([
        replication::all(),
        elections::all(),
        clients::all(),
        snapshots::all(),
        snapshot_races::all(),
        members::all(),
        joint::all(),
        transfers::all(),
        disorder::all(),
        crossings::all(),
        deep::all(),
        simulation::all(),
    ]);

    for configuration in &mut all {
        configuration.pinned = counts::pinned(configuration.name);

        // The check with a deaf member relies on the sample, so such a configuration keeps its own interval.
        let is_sampled = configuration.converge_every > 1;
        if configuration.set == Set::Deep && is_sampled && !configuration.checks_deaf_member {
            configuration.converge_every = DEEP_CONVERGE_EVERY;
        }
    }
    all
}

/// The configuration with this name.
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
        let new = base("new", "has no row");
        let known = Configuration { pinned: Some((2, 1)), ..new.clone() };
        let sampled = Configuration { set: Set::Simulation, ..new.clone() };
        let selected = select(vec![new, known, sampled], Set::Simulation);
        let pinned: Vec<_> = selected.iter().map(|configuration| configuration.pinned).collect();
        assert_eq!(pinned, [Some(counts::MISSING), Some((2, 1)), None]);
    }
}
