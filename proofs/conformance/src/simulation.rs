//! Explains the steps of `dkv sim` runs, and evaluates all properties on a sample, as [walks](crate::walk) do.
//!
//! A seed gives the same run as in `dkv sim`. Each member's inputs also go to a copy, whose steps can be inspected.
//! No step is skipped until the run exceeds a [`Bound`] of the finite structure. A member whose disk is swapped counts
//! as crashed for good. Findings are not shrunk; `dkv sim --replay SEED --trace` shows the run again.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dkv::cluster::disk::Disk;
use dkv::cluster::random::Random;
use dkv::cluster::{Given, Member, Options, Policies, Shipped};
use dkv::kv;
use dkv::raft::{Configuration, Durable, Limits, NodeId};
use dkv::replica::{Effects, Input, SnapshotPolicy, StateMachine};
use dkv::sim::plan::MEMBERS_MAX;
use dkv::sim::{BriefSessions, Run};
use dkv_models::bugs::{Injected, active};
use dkv_models::properties::NO_PANIC;
use dkv_models::search::progress::Progress;
use dkv_models::support::guard::guarded;
use dkv_proofs::Theory;
use dkv_proofs::finite::Sizes;
use serde::Serialize;
use serde_json::Value;

use crate::abstraction::{Cause, DiskState, Names, NodeState, StepRecord, Transition, element_of};
use crate::members::{Change, Members};
use crate::protocol::Protocol;
use crate::report::{Verdict, to_json};
use crate::spec_step::{Explainer, Explains, FIRST_LEADER, Finding};
use crate::structure::{Element, NODES_MAX, Structure};

const MEMBERS_MIN: u64 = 2;

/// The size of each sort other than the nodes.
#[derive(Clone, Copy, Debug)]
struct Capacity {
    terms: usize,
    indexes: usize,
    values: usize,
    reads: usize,
    writes: usize,
}

/// Enough for the first few hundred steps of most runs.
const FIXED_MEMBERSHIP: Capacity = Capacity { terms: 8, indexes: 32, values: 48, reads: 32, writes: 12 };

/// The `membership` theory has smaller tables, so its sorts can be larger. A sort has at most 255 elements.
const CHANGING_MEMBERSHIP: Capacity =
    Capacity { terms: 20, indexes: 250, values: 250, reads: 120, writes: 24 };

impl Capacity {
    fn sizes(self, nodes: usize) -> Sizes {
        let Capacity { terms, indexes, values, reads, writes } = self;
        let sizes = [
            ("Node", nodes),
            ("Term", terms),
            ("Index", indexes),
            ("Value", values),
            ("Read", reads),
            ("Write", writes),
        ];
        sizes.into_iter().map(|(sort, size)| (sort.to_string(), size)).collect()
    }
}

/// The limit at which the checker stopped following a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bound {
    /// The cluster has one member. It elects itself and confirms reads without the requests that the specification
    /// requires.
    SingleMember,
    /// The membership changed, which the `protocol` theory does not cover.
    Members,
    /// A node id does not fit the bit set of a quorum.
    Nodes,
    /// A term exceeded this number.
    Terms(usize),
    /// A log index exceeded this number.
    Entries(usize),
    /// The logs held more than this many distinct commands.
    Commands(usize),
    /// There were more than this many reads.
    Reads(usize),
    /// A disk had more than this many unsynced writes.
    Writes(usize),
}

impl Bound {
    /// Why checking stopped, for the text report.
    fn reason(self) -> String {
        match self {
            Bound::SingleMember => "the cluster has only one member".to_owned(),
            Bound::Members => "the membership changed".to_owned(),
            Bound::Terms(most) => format!("a term exceeded {most}"),
            Bound::Entries(most) => format!("a log index exceeded {most}"),
            Bound::Writes(most) => format!("a disk had more than {most} unsynced writes"),
            Bound::Nodes | Bound::Commands(_) | Bound::Reads(_) => self.to_string(),
        }
    }
}

/// These strings are keys of the JSON report and must not change.
impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Bound::SingleMember => f.write_str("there is one member, who asks nobody"),
            Bound::Members => f.write_str("members change"),
            Bound::Nodes => write!(f, "there are more than {NODES_MAX} members"),
            Bound::Terms(most) => write!(f, "a term is beyond {most}"),
            Bound::Entries(most) => write!(f, "a log goes beyond index {most}"),
            Bound::Commands(most) => write!(f, "there are more than {most} commands"),
            Bound::Reads(most) => write!(f, "there are more than {most} reads"),
            Bound::Writes(most) => write!(f, "more than {most} writes wait for a disk"),
        }
    }
}

/// How the check of a run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The run was checked to its end.
    Complete,
    /// The run exceeded a bound of the checker.
    Stopped(Bound),
    /// A step is not allowed, or violates a property of the simulator.
    Found {
        /// The reason.
        finding: Finding,
        /// The steps up to the finding, with the specification actions that explain them.
        path: Vec<String>,
    },
}

/// The result of checking one simulated run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunReport {
    /// The run's seed.
    pub seed: u64,
    /// The number of explained member steps.
    pub steps: u64,
    /// The number of steps after which all properties were evaluated.
    pub sampled: u64,
    /// How the check ended.
    pub end: End,
}

/// The combined report of several simulated runs.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The number of runs.
    pub runs: usize,
    /// The number of explained member steps.
    pub steps: u64,
    /// The number of steps after which all properties were evaluated.
    pub sampled: u64,
    /// The number of invariants and theorems.
    pub properties: usize,
    /// The number of runs that were checked to their end.
    pub complete: usize,
    /// The number of runs that stopped at each bound.
    pub left: BTreeMap<Bound, usize>,
    /// The overall verdict.
    pub verdict: Verdict,
}

impl Summary {
    /// Combines the results of several runs. `is_truncated` says that some seeds were skipped by an interrupt.
    #[must_use]
    pub fn sum(simulation: &Simulation, all: Vec<RunReport>, is_truncated: bool) -> Summary {
        let mut summary = Summary {
            runs: all.len(),
            steps: 0,
            sampled: 0,
            properties: simulation.properties(),
            complete: 0,
            left: BTreeMap::new(),
            verdict: if is_truncated { Verdict::Truncated } else { Verdict::Explained },
        };
        for RunReport { seed, steps, sampled, end } in all {
            summary.steps += steps;
            summary.sampled += sampled;
            match end {
                End::Complete => summary.complete += 1,
                End::Stopped(bound) => *summary.left.entry(bound).or_default() += 1,
                End::Found { finding, mut path } => {
                    path.insert(0, format!("the run of seed {seed}:"));
                    summary.verdict = Verdict::Found { finding, path };
                }
            }
        }
        summary
    }

    /// Formats the summary, followed by the path to any finding.
    #[must_use]
    pub fn text(&self) -> String {
        let Summary { runs, steps, sampled, properties, complete, left, verdict } = self;
        let mut text = format!(
            "{steps} steps in {runs} runs; {properties} properties evaluated on {sampled} of the steps\n\
             {complete:>7} checked to the end\n"
        );
        for (bound, count) in left {
            let _ = writeln!(text, "{count:>7} stopped because {}", bound.reason());
        }
        text + &verdict.text()
    }

    /// The summary as JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        #[derive(Serialize)]
        struct Json {
            #[serde(rename = "worlds")]
            runs: usize,
            steps: u64,
            #[serde(rename = "judged")]
            sampled: u64,
            properties: usize,
            complete: usize,
            left: BTreeMap<String, usize>,
            outcome: Value,
        }
        let Summary { runs, steps, sampled, properties, complete, .. } = *self;
        let left = self.left.iter().map(|(bound, count)| (bound.to_string(), *count)).collect();
        to_json(Json { runs, steps, sampled, properties, complete, left, outcome: self.verdict.json() })
    }
}

/// Checks simulated runs against the specification.
pub struct Simulation {
    /// The explainer and bootstrapped state for each cluster size, from two members up. Empty if the `membership`
    /// theory is used.
    explainers: Vec<(Explainer, Structure)>,
    properties: usize,
    steps: u64,
    sample_every: u64,
    progress: Arc<Progress>,
}

/// Returns the explainer and bootstrapped state for a cluster that starts with `voters` members and makes `changes`.
fn membership_explainer(voters: u64, changes: &[Change]) -> Result<(Members, Structure), String> {
    let initial = Configuration::of_voters((0..voters).map(NodeId));
    let explainer = Members::new(&CHANGING_MEMBERSHIP.sizes(NODES_MAX), &initial, changes)?;
    let bootstrapped = explainer.bootstrapped().map_err(|finding| finding.to_string())?;
    Ok((explainer, bootstrapped))
}

impl Simulation {
    /// Creates a checker that uses the `protocol` theory, for runs with `steps` steps of faults. It evaluates all
    /// properties after one in `sample_every` steps, on average.
    ///
    /// # Errors
    /// If the specification cannot be read.
    pub fn new(steps: u64, sample_every: u64) -> Result<Simulation, String> {
        let spec = Theory::Protocol.read()?;
        let explainer = |members: u64| {
            let nodes = usize::try_from(members).expect("a member count fits in usize");
            let explainer = Explainer::new(Protocol::new(&spec, &FIXED_MEMBERSHIP.sizes(nodes))?)?;
            let bootstrapped = explainer.bootstrapped().map_err(|finding| finding.to_string())?;
            Ok((explainer, bootstrapped))
        };
        let explainers = (MEMBERS_MIN..=MEMBERS_MAX).map(explainer).collect::<Result<Vec<_>, String>>()?;
        let (smallest, _) = &explainers[0];
        let properties = smallest.protocol().properties();
        Ok(Simulation { properties, explainers, steps, sample_every, progress: Arc::default() })
    }

    /// As [`new`](Simulation::new), but uses the `membership` theory.
    ///
    /// # Errors
    /// If the specification cannot be read.
    pub fn of_members(steps: u64, sample_every: u64) -> Result<Simulation, String> {
        let (explainer, _) = membership_explainer(1, &[])?;
        let properties = explainer.protocol().properties();
        Ok(Simulation { explainers: Vec::new(), properties, steps, sample_every, progress: Arc::default() })
    }

    /// The progress of all runs, counted in explained member steps.
    #[must_use]
    pub fn progress(&self) -> &Arc<Progress> {
        &self.progress
    }

    /// The number of invariants and theorems.
    #[must_use]
    pub fn properties(&self) -> usize {
        self.properties
    }

    /// Simulates the run of `seed` and explains its steps, with the active [bug](dkv_models::bugs::with_bug) if there
    /// is one.
    #[must_use]
    pub fn follow(&self, seed: u64) -> RunReport {
        match active() {
            None => self.follow_under::<Shipped, BriefSessions>(seed),
            Some(_) => self.follow_under::<Injected, BriefSessions<Injected>>(seed),
        }
    }

    fn follow_under<P: Policies, K: kv::Rules>(&self, seed: u64) -> RunReport {
        let run = Run::<P, K>::followed(seed, self.steps);
        if self.explainers.is_empty() {
            return self.follow_changing(run, seed);
        }
        let index = run.plan().members.checked_sub(MEMBERS_MIN).and_then(|index| usize::try_from(index).ok());
        match index.and_then(|index| self.explainers.get(index)) {
            Some((explainer, bootstrapped)) => self.explain(run, seed, explainer, bootstrapped, false),
            None => RunReport { seed, steps: 0, sampled: 0, end: End::Stopped(Bound::SingleMember) },
        }
    }

    /// Checks a run by the `membership` theory. Restarts it with a larger structure at each membership change that has
    /// no element yet.
    fn follow_changing<P: Policies, K: kv::Rules>(&self, mut run: Run<P, K>, seed: u64) -> RunReport {
        let mut changes = Vec::new();
        let mut path = Vec::new();
        loop {
            let (explainer, bootstrapped) = match membership_explainer(run.plan().members, &changes) {
                Ok(built) => built,
                Err(why) => {
                    let change = changes.last().map_or(String::new(), |change| format!("{change}: "));
                    let finding = Finding::Differs { node: FIRST_LEADER, how: change + &why };
                    return RunReport { seed, steps: 0, sampled: 0, end: End::Found { finding, path } };
                }
            };
            let report = self.explain(run, seed, &explainer, &bootstrapped, true);
            let End::Found { finding: Finding::UnknownChange { change, .. }, path: so_far } = report.end
            else {
                return report;
            };
            changes.push(change);
            run = Run::followed(seed, self.steps);
            path = so_far;
        }
    }

    /// Runs one simulation and explains each member step, until the run ends, exceeds a bound or yields a finding.
    fn explain<P: Policies, K: kv::Rules>(
        &self,
        mut run: Run<P, K>,
        seed: u64,
        explainer: &dyn Explains,
        bootstrapped: &Structure,
        may_change: bool,
    ) -> RunReport {
        let mut report = RunReport { seed, steps: 0, sampled: 0, end: End::Complete };
        let mut shadow = Shadow {
            explainer,
            spec: bootstrapped.clone(),
            copies: run.system().cluster().members().clone(),
            may_change,
            names: Names::of_one_run(),
            options: run.plan().options.clone(),
            history: Vec::new(),
        };
        if let Err(finding) = shadow.compare() {
            report.end = End::Found { finding, path: Vec::new() };
            return report;
        }

        let mut random = Random::new(seed);
        loop {
            let advanced = guarded(|| run.advance(1));
            for (id, given) in run.take_given() {
                let check_properties = random.below(self.sample_every) == 0;
                if let Err(end) = shadow.step(id, given, check_properties) {
                    report.end = end;
                    return report;
                }
                report.steps += 1;
                self.progress.expanded.fetch_add(1, Ordering::Relaxed);
                report.sampled += u64::from(check_properties);
            }
            debug_assert!(
                advanced.is_err() || shadow.matches_originals(run.system().cluster().members()),
                "a member and its copy must produce the same output from the same input"
            );
            let broken = match &advanced {
                Ok(_) => run.system().failure().map(ToString::to_string),
                Err(panic) => Some(format!("{NO_PANIC}: {panic}")),
            };
            if let Some(broken) = broken {
                report.end = shadow.found(Finding::Broken(broken));
                return report;
            }
            if advanced == Ok(false) {
                return report;
            }
        }
    }
}

/// The shadow of a simulated cluster: copies of its members, and the specification state.
struct Shadow<'a, M: StateMachine, P: Policies> {
    explainer: &'a dyn Explains,
    spec: Structure,
    copies: BTreeMap<NodeId, Member<M, P>>,
    may_change: bool,
    names: Names<M::Command>,
    options: Options,
    history: Vec<ExplainedStep<M>>,
}

/// A member, its input, and the specification actions that explain its step.
type ExplainedStep<M> = (NodeId, Given<M>, Vec<(&'static str, Vec<Element>)>);

impl<M: StateMachine, P: Policies> Shadow<'_, M, P> {
    /// Compares every member with the specification state.
    fn compare(&mut self) -> Result<(), Finding> {
        for (id, member) in &self.copies {
            let memory = member.replica().map(|replica| NodeState::of(replica.node(), &mut self.names));
            let disks = DiskState::all(member, &mut self.names);
            self.explainer.compare(&self.spec, element_of(id.0), memory.as_ref(), &disks)?;
        }
        Ok(())
    }

    fn matches_originals(&self, members: &BTreeMap<NodeId, Member<M, P>>) -> bool {
        self.copies.iter().all(|(id, copy)| {
            members.get(id).is_none_or(|member| {
                member.replica() == copy.replica() && member.disk().synced() == copy.disk().synced()
            })
        })
    }

    /// Feeds a member's input to its copy, and explains the copy's step.
    fn step(&mut self, id: NodeId, given: Given<M>, check_properties: bool) -> Result<(), End> {
        let record = self.record(id, &given).map_err(End::Stopped)?;
        let explained = self.explainer.explain(&self.spec, &record, check_properties);
        match explained {
            Ok(explanation) => {
                self.spec = explanation.state;
                self.history.push((id, given, explanation.actions));
                Ok(())
            }
            Err(finding) => {
                self.history.push((id, given, Vec::new()));
                Err(self.found(finding))
            }
        }
    }

    /// Repeats a member's step on its copy and records it. Fails if the step exceeds a bound of the finite instance.
    fn record(&mut self, id: NodeId, given: &Given<M>) -> Result<StepRecord, Bound> {
        if id.0 >= NODES_MAX as u64 {
            return Err(Bound::Nodes);
        }
        let Options { limits, snapshots, late_work, keeps_commit, .. } = self.options;
        // A new member starts with an empty disk.
        let joined = || Member::new(Disk::new(Durable::empty()), late_work).remembering(keeps_commit);
        let may_change = self.may_change;
        let member = if may_change {
            self.copies.entry(id).or_insert_with(joined)
        } else {
            self.copies.get_mut(&id).ok_or(Bound::Members)?
        };
        let names = &mut self.names;
        let capacity = if may_change { CHANGING_MEMBERSHIP } else { FIXED_MEMBERSHIP };
        let before = member.replica().map(|replica| NodeState::of(replica.node(), names));
        let writes_kept = match given {
            Given::Crash(keep) => Some(element_of((*keep).min(member.disk().pending()) as u64)),
            _ => None,
        };

        let mut copy = ShadowMember {
            id,
            member,
            names,
            may_change,
            capacity,
            transitions: Vec::new(),
            inputs: VecDeque::new(),
        };
        // If the original panicked, so does the copy.
        let done = guarded(|| copy.take(given, limits, snapshots));
        let transitions = copy.transitions;
        let (disks, broken) = match done {
            Ok(disks) => (disks?, None),
            Err(panic) => (Vec::new(), Some(format!("{NO_PANIC}: {panic}"))),
        };

        let outgrown = [
            (self.names.commands() >= capacity.values, Bound::Commands(capacity.values - 1)),
            (self.names.reads() > capacity.reads, Bound::Reads(capacity.reads)),
            (disks.len() > capacity.writes, Bound::Writes(capacity.writes - 1)),
        ];
        match outgrown.into_iter().find(|(is_outgrown, _)| *is_outgrown) {
            Some((_, bound)) => Err(bound),
            None => Ok(StepRecord { id: element_of(id.0), writes_kept, before, transitions, disks, broken }),
        }
    }

    fn found(&self, finding: Finding) -> End {
        let mut path = Vec::new();
        for (id, given, actions) in &self.history {
            path.push(format!("{id} {given}"));
            let describe = |(name, parameters): &(&str, Vec<Element>)| {
                format!("    {}", self.explainer.protocol().describe(name, parameters))
            };
            path.extend(actions.iter().map(describe));
        }
        End::Found { finding, path }
    }
}

/// The copy of a member while it processes one input of the original.
struct ShadowMember<'a, M: StateMachine, P: Policies> {
    id: NodeId,
    member: &'a mut Member<M, P>,
    names: &'a mut Names<M::Command>,
    may_change: bool,
    capacity: Capacity,
    transitions: Vec<Transition>,
    inputs: VecDeque<Input<M::Command, M::Response>>,
}

impl<M: StateMachine, P: Policies> ShadowMember<'_, M, P> {
    /// Processes `given`, and returns the disk's possible post-crash states afterwards.
    fn take(
        &mut self,
        given: &Given<M>,
        limits: Limits,
        snapshots: SnapshotPolicy,
    ) -> Result<Vec<DiskState>, Bound> {
        match given {
            Given::Start => {
                let effects = self.member.restart(self.id, limits, snapshots);
                self.record_and_execute(Cause::Other, effects.expect("the original member started"))?;
            }
            Given::Input(input) => {
                if let Input::Persisted(count) = input {
                    self.member.sync(*count as usize);
                }
                self.inputs.push_back(input.clone());
            }
            Given::Work(worker) => _ = self.member.work(*worker, &mut self.inputs),
            Given::Crash(keep) => self.member.crash(*keep),
        }
        while let Some(input) = self.inputs.pop_front() {
            let cause = Cause::of(&input, self.names);
            let Some(effects) = self.member.step(input) else { break };
            self.record_and_execute(cause, effects)?;
        }
        Ok(DiskState::all(self.member, self.names))
    }

    /// Records one input's transition and executes its effects, unless the node has exceeded a bound.
    fn record_and_execute(
        &mut self,
        cause: Cause,
        mut effects: Effects<M::Command, M::Response>,
    ) -> Result<(), Bound> {
        let replica = self.member.replica().expect("a member that took a step is running");
        let node = replica.node();
        let log = node.log();
        if !self.may_change && log.configuration().0 > log.snapshot().last.index {
            return Err(Bound::Members);
        }
        let Capacity { terms, indexes, .. } = self.capacity;
        if node.term().0 >= terms as u64 {
            return Err(Bound::Terms(terms - 1));
        }
        if log.last().index.0 >= indexes as u64 {
            return Err(Bound::Entries(indexes - 1));
        }
        self.transitions.push(Transition::of(cause, replica, &effects, self.names));
        self.member.execute(self.id, &mut effects, &mut self.inputs, |_| {});
        Ok(())
    }
}
