//! Builds the initial specification state and advances it with each step of the code.
//!
//! Each distinct member step runs once, and each distinct pair of such a step and a specification state is explained
//! once. As in [`dkv_models::direct::memo`], a hash collision in these tables stops the run. Members on random walks
//! are in no table, so their hashes are trusted.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashSet};
use std::mem::take;
use std::ops::Deref;
use std::sync::Arc;

use dkv::raft::{self, NodeId};
use dkv_models::cluster::input::MemberInput;
use dkv_models::cluster::member::{Event, Subject};
use dkv_models::cluster::state::State;
use dkv_models::configurations::{Configuration, DiskSync, Set};
use dkv_models::direct::memo::Stepping;
use dkv_models::direct::steps::Steps;
use dkv_models::inputs::actions::Action;
use dkv_models::inputs::budgets::Budget;
use dkv_models::inputs::commands::Command;
use dkv_models::properties::NO_PANIC;
use dkv_models::support::guard::guarded;
use dkv_models::support::interned::{Map, content_hash};
use dkv_proofs::Theory;
use dkv_proofs::finite::Sizes;

use crate::abstraction::{Cause, Kept, Memory, Moment, Names, Record, small};
use crate::course::{Explainer, Explains, Explanation, Finding};
use crate::members::{Change, Members};
use crate::protocol::Protocol;
use crate::structure::{Element, Meanings, Structure};

/// A moment of the cluster, and of the spec beside it.
pub struct Pair<P: Subject> {
    /// The cluster of the shipped code.
    pub code: State<P>,
    /// What the spec says of it, with its history.
    pub spec: Facts,
}

/// A structure that all who have it share, with the hash of its content.
#[derive(Clone)]
pub struct Facts {
    structure: Arc<Structure>,
    hash: u64,
}

impl Facts {
    /// The hash of its content.
    #[must_use]
    pub fn content_hash(&self) -> u64 {
        self.hash
    }
}

impl Deref for Facts {
    type Target = Structure;
    fn deref(&self) -> &Structure {
        &self.structure
    }
}

/// Which member did what.
type RecordKey = (usize, u64, (u8, u64, u64), DiskSync);

/// Takes steps of a configuration, and explains them.
pub struct Follower<P: Subject> {
    configuration: &'static Configuration,
    /// What explains them.
    pub explainer: Box<dyn Explains>,
    steps: Steps<P>,
    names: Names<Command>,
    numbers: Map<RecordKey, usize>,
    /// Each with a hash of its content.
    records: Vec<(Record, u64)>,
    structures: Map<u64, Arc<Structure>>,
    explained: Map<(usize, u64), Facts>,
    meanings: Meanings,
    /// What was explained, by hashes that are the same in all configurations.
    identities: HashSet<u64>,
    /// How often each action of the spec was taken, in distinct steps.
    pub actions: BTreeMap<&'static str, u64>,
}

/// How often something happens at most, before a run begins too.
fn happens(configuration: &Configuration, budget: Budget) -> Element {
    let is_it = |action: &&Action| match action {
        Action::Propose { .. } => budget == Budget::Proposals,
        Action::Fire { timer, .. } => budget == Budget::of_timer(*timer),
        _ => false,
    };
    let before = configuration.prelude.iter().chain(&configuration.opening).filter(is_it).count();
    configuration.budgets.get(budget).max(small(before as u64))
}

/// Whether it is the theory of membership that explains a configuration.
#[must_use]
pub fn changes_members(configuration: &Configuration) -> bool {
    configuration.founders != configuration.replicas || !configuration.changes.is_empty()
}

/// How many elements each sort needs for all that a configuration lets happen.
#[must_use]
pub fn sizes(configuration: &Configuration) -> Sizes {
    let count = |budget| usize::from(happens(configuration, budget));
    let proposals = count(Budget::Proposals);
    let changes = count(Budget::Changes);
    // One campaign for each timeout, and for each leader that hands over.
    let campaigns = count(Budget::Elections) + count(Budget::Transfers);
    let reads = count(Budget::Reads);
    let writes = match configuration.sync {
        // A record may follow another before the replica has heard of the first.
        DiskSync::Instant => 4,
        DiskSync::Explicit => 2 + proposals + 2 * (campaigns + changes) + count(Budget::Compactions),
    };
    // Every leader begins with a no-op. The founding leader has one only if a read comes first.
    let entries = proposals + count(Budget::Retries) + campaigns + reads.min(1)
        // A change may have a joint phase, and the founding leader's first one waits for a no-op.
        + 2 * changes + changes.min(1);
    let sizes = [
        ("Node", usize::from(configuration.replicas)),
        ("Term", 2 + campaigns),
        ("Index", 1 + entries),
        ("Value", 1 + proposals),
        ("Read", reads.max(1)),
        ("Write", writes),
    ];
    sizes.into_iter().map(|(sort, size)| (sort.to_string(), size)).collect()
}

impl<P: Subject> Follower<P> {
    /// Members have the bug that is active now. Where members change, `changes` have names.
    ///
    /// # Errors
    /// The spec cannot be read, or a change breaks an axiom of it.
    #[inline(never)]
    pub fn new(configuration: &Configuration, changes: &[Change]) -> Result<Follower<P>, String> {
        let sizes = sizes(configuration);
        let explainer: Box<dyn Explains> = if changes_members(configuration) {
            let founders = (0..u64::from(configuration.founders)).map(NodeId);
            Box::new(Members::new(&sizes, &raft::Configuration::of_voters(founders), changes)?)
        } else {
            let spec = Theory::Protocol.read()?;
            Box::new(Explainer::new(Protocol::new(&spec, &sizes)?)?)
        };
        // Every state names it, and states outlive whoever made them. There are as many as runs.
        let configuration: &'static Configuration = Box::leak(Box::new(configuration.clone()));
        // Random walks of five members meet ever new ones.
        let stepping = match configuration.set {
            Set::Simulation => Stepping::Once,
            Set::Quick | Set::Ci | Set::Deep => Stepping::Memoised,
        };
        Ok(Follower {
            configuration,
            meanings: explainer.protocol().layout.meanings(),
            identities: HashSet::new(),
            explainer,
            steps: Steps::new(configuration, stepping),
            names: Names::of_many_runs(),
            numbers: Map::default(),
            records: Vec::new(),
            structures: Map::default(),
            explained: Map::default(),
            actions: BTreeMap::new(),
        })
    }

    /// The cluster and the spec as a run begins.
    ///
    /// # Errors
    /// What happened before that is none of the protocol's steps, or the founded members are not what it says.
    #[inline(never)]
    pub fn found(&mut self) -> Result<Pair<P>, Finding> {
        let founded = self.explainer.founded()?;
        let mut spec = self.keep(founded);
        let (code, given) = self.steps.found();
        for given in &given {
            spec = self.follow(&spec, given)?;
        }
        for (id, member) in code.members().enumerate() {
            let memory = member.node().map(|node| Memory::of(node, &mut self.names));
            let disks = Kept::all(&member.executor, &mut self.names);
            self.explainer.agree(&spec, small(id as u64), memory.as_ref(), &disks)?;
        }
        Ok(Pair { code, spec })
    }

    /// Everything that may happen next, in a fixed order.
    pub fn enabled(&self, pair: &Pair<P>, actions: &mut Vec<Action>) {
        self.steps.enabled(&pair.code, actions);
    }

    /// The same with names for more changes of members, and nothing remembered.
    ///
    /// # Errors
    /// One of them is none of the protocol's: it breaks an axiom.
    pub fn with(
        configuration: &Configuration,
        changes: &mut Vec<Change>,
        unnamed: impl IntoIterator<Item = (Element, Change)>,
    ) -> Result<Follower<P>, Finding> {
        let mut follower = None;
        for (node, change) in unnamed {
            let how = change.to_string();
            changes.push(change);
            let with_it = Follower::new(configuration, changes);
            follower = Some(with_it.map_err(|why| Finding::Differs { node, how: format!("{how}: {why}") })?);
        }
        Ok(follower.expect("there was something to name"))
    }

    /// Takes a step, and explains it.
    ///
    /// # Errors
    /// It is no step of the protocol.
    #[inline(never)]
    pub fn step(&mut self, pair: &Pair<P>, action: Action) -> Result<Pair<P>, Finding> {
        let (code, given) = self.steps.step(&pair.code, action);
        let spec = match &given {
            Some(given) => self.follow(&pair.spec, given)?,
            None => pair.spec.clone(),
        };
        match &code.violated {
            Some(broken) => Err(Finding::Broken(broken.to_string())),
            None => Ok(Pair { code, spec }),
        }
    }

    /// The actions of the spec that a step is, with every property evaluated after each of them.
    ///
    /// # Errors
    /// It is no step of the protocol, or breaks what is proved of it.
    #[inline(never)]
    pub fn judge(&mut self, pair: &Pair<P>, action: Action) -> Result<Vec<String>, Finding> {
        let (_, given) = self.steps.step(&pair.code, action);
        let Some(given) = given else { return Ok(Vec::new()) };
        let number = self.record(&given);
        let (record, _) = &self.records[number];
        let Explanation { actions, .. } = self.explainer.explain(&pair.spec, record, true)?;
        let protocol = self.explainer.protocol();
        Ok(actions.iter().map(|(action, parameters)| protocol.describe(action, parameters)).collect())
    }

    /// Takes steps as `choose` picks them from what is possible, until it picks none. Returns what happened, with the
    /// actions of the spec below each line, and why the last step is none of the protocol, if it is not.
    pub fn tell(
        &mut self,
        mut choose: impl FnMut(&[Action]) -> Option<Action>,
    ) -> (Vec<String>, Option<Finding>) {
        let mut lines = Vec::new();
        let mut pair = match self.found() {
            Ok(pair) => pair,
            Err(finding) => return (lines, Some(finding)),
        };
        loop {
            let mut possible = Vec::new();
            self.enabled(&pair, &mut possible);
            let Some(action) = choose(&possible) else { return (lines, None) };
            lines.push(action.to_string());
            let judged = self.judge(&pair, action);
            match judged.and_then(|actions| Ok((actions, self.step(&pair, action)?))) {
                Ok((actions, next)) => {
                    lines.extend(actions.into_iter().map(|action| format!("    {action}")));
                    pair = next;
                }
                Err(finding) => return (lines, Some(finding)),
            }
        }
    }

    fn record(&mut self, given: &MemberInput<P>) -> usize {
        let key = (given.id, given.before.content_hash(), given.event.key(), given.sync);
        if let Some(number) = self.numbers.get(&key) {
            return *number;
        }
        let record = record(given, self.configuration, &mut self.names);
        let hash = content_hash(&record);
        self.records.push((record, hash));
        self.numbers.insert(key, self.records.len() - 1);
        self.records.len() - 1
    }

    fn follow(&mut self, spec: &Facts, given: &MemberInput<P>) -> Result<Facts, Finding> {
        let number = self.record(given);
        let key = (number, spec.content_hash());
        if let Some(known) = self.explained.get(&key) {
            return Ok(known.clone());
        }
        let (record, hash) = &self.records[number];
        self.identities.insert(content_hash(&(hash, self.meanings.hash(spec))));
        let Explanation { state, actions } = self.explainer.explain(spec, record, false)?;
        for (action, _) in actions {
            *self.actions.entry(action).or_default() += 1;
        }
        let state = self.keep(state);
        self.explained.insert(key, state.clone());
        Ok(state)
    }

    /// The one structure of this content.
    fn keep(&mut self, structure: Structure) -> Facts {
        let hash = content_hash(&structure);
        let structure = match self.structures.entry(hash) {
            Entry::Occupied(known) => {
                let is_same = **known.get() == structure;
                assert!(is_same, "two structures have the same hash, so the result would be unreliable");
                known.get().clone()
            }
            Entry::Vacant(free) => free.insert(Arc::new(structure)).clone(),
        };
        Facts { structure, hash }
    }

    /// How many distinct steps of members there were, by all that is in them.
    #[must_use]
    pub fn member_steps(&self) -> usize {
        self.records.len()
    }

    /// How many explanations it remembers.
    #[must_use]
    pub fn remembered(&self) -> usize {
        self.explained.len()
    }

    /// What was explained: pairs of what a member shows of its step and a state of the spec, by hashes that are the same in all
    /// configurations.
    pub fn take_explained(&mut self) -> HashSet<u64> {
        take(&mut self.identities)
    }
}

/// Runs the shipped code once more, and writes down what it does.
fn record<P: Subject>(
    given: &MemberInput<P>,
    configuration: &Configuration,
    names: &mut Names<Command>,
) -> Record {
    let before = given.before.node().map(|node| Memory::of(node, names));
    let mut moments = Vec::new();
    let after = given.observe(configuration, &mut |seen| {
        let cause = seen.input.map_or(Cause::Other, |input| Cause::of(input, names));
        let replica = seen.executor.replica().expect("it has just stepped");
        moments.push(Moment::of(cause, replica, seen.effects, names));
    });
    let crashed = match given.event {
        Event::Crash(keep) => Some(small(keep.min(given.before.pending()) as u64)),
        _ => None,
    };
    // A bug may leave on a disk what no disk can restore.
    let disks = after.map_err(|broken| broken.to_string()).and_then(|member| {
        guarded(|| Kept::all(&member.executor, names)).map_err(|detail| format!("{NO_PANIC}: {detail}"))
    });
    let (disks, broken) = match disks {
        Ok(disks) => (disks, None),
        Err(broken) => (Vec::new(), Some(broken)),
    };
    Record { id: small(given.id as u64), crashed, before, moments, disks, broken }
}
