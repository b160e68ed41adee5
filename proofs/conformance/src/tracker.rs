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

use crate::abstraction::{Cause, DiskState, Names, NodeState, StepRecord, Transition, element_of};
use crate::members::{Change, Members};
use crate::protocol::Protocol;
use crate::spec_step::{Explainer, Explains, Explanation, Finding};
use crate::structure::{Element, FactHashes, Structure};

/// A cluster state and the corresponding specification state.
pub struct Pair<P: Subject> {
    /// The state of the production replicas and their network.
    pub code: State<P>,
    /// The specification state, which also holds the history.
    pub spec: SharedStructure,
}

/// An interned structure with the hash of its content.
#[derive(Clone)]
pub struct SharedStructure {
    structure: Arc<Structure>,
    hash: u64,
}

impl SharedStructure {
    /// The hash of the structure.
    #[must_use]
    pub fn content_hash(&self) -> u64 {
        self.hash
    }
}

impl Deref for SharedStructure {
    type Target = Structure;
    fn deref(&self) -> &Structure {
        &self.structure
    }
}

/// Identifies a member's step: the member, the hash of its state, the event, and the disk's sync mode.
type RecordKey = (usize, u64, (u8, u64, u64), DiskSync);

/// Runs the steps of a model configuration, and tracks the specification state alongside.
pub struct Tracker<P: Subject> {
    configuration: &'static Configuration,
    /// The theory that explains the steps.
    pub explainer: Box<dyn Explains>,
    steps: Steps<P>,
    names: Names<Command>,
    numbers: Map<RecordKey, usize>,
    /// The distinct member steps, each with the hash of its content.
    records: Vec<(StepRecord, u64)>,
    structures: Map<u64, Arc<Structure>>,
    explained: Map<(usize, u64), SharedStructure>,
    fact_hashes: FactHashes,
    /// The hashes of the explained steps, which are comparable across configurations.
    identities: HashSet<u64>,
    /// How often each action of the specification occurred in distinct steps.
    pub actions: BTreeMap<&'static str, u64>,
}

/// An upper bound on the events that `budget` counts. The scripted start of a run may exceed the budget.
fn max_count(configuration: &Configuration, budget: Budget) -> Element {
    let is_counted = |action: &&Action| match action {
        Action::Propose { .. } => budget == Budget::Proposals,
        Action::Fire { timer, .. } => budget == Budget::of_timer(*timer),
        _ => false,
    };
    let before = configuration.prelude.iter().chain(&configuration.opening).filter(is_counted).count();
    configuration.budgets.get(budget).max(element_of(before as u64))
}

/// Whether a configuration needs the `membership` theory.
#[must_use]
pub fn changes_members(configuration: &Configuration) -> bool {
    configuration.initial_voters != configuration.replicas || !configuration.changes.is_empty()
}

/// The size that each sort needs to cover every run of a configuration.
#[must_use]
pub fn sizes(configuration: &Configuration) -> Sizes {
    let count = |budget| usize::from(max_count(configuration, budget));
    let proposals = count(Budget::Proposals);
    let changes = count(Budget::Changes);
    // Each election timeout and each leadership transfer starts at most one campaign.
    let campaigns = count(Budget::Elections) + count(Budget::Transfers);
    let reads = count(Budget::Reads);
    let writes = match configuration.sync {
        // A replica may submit another write before it has handled the receipt for the previous one.
        DiskSync::Instant => 4,
        DiskSync::Explicit => 2 + proposals + 2 * (campaigns + changes) + count(Budget::Compactions),
    };
    // Every elected leader appends a no-op. The first leader does so only if a read arrives before any proposal.
    let entries = proposals + count(Budget::Retries) + campaigns + reads.min(1)
        // A change takes two entries if it has a joint phase. The first leader also needs a no-op before a change.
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

impl<P: Subject> Tracker<P> {
    /// Creates a tracker whose members have the active bug, if any. `changes` are the membership changes that get
    /// elements.
    ///
    /// # Errors
    /// If the specification cannot be read, or a change violates one of its axioms.
    #[inline(never)]
    pub fn new(configuration: &Configuration, changes: &[Change]) -> Result<Tracker<P>, String> {
        let sizes = sizes(configuration);
        let explainer: Box<dyn Explains> = if changes_members(configuration) {
            let initial_voters = (0..u64::from(configuration.initial_voters)).map(NodeId);
            Box::new(Members::new(&sizes, &raft::Configuration::of_voters(initial_voters), changes)?)
        } else {
            let spec = Theory::Protocol.read()?;
            Box::new(Explainer::new(Protocol::new(&spec, &sizes)?)?)
        };
        // Every state refers to the configuration and may outlive the tracker. This leaks one copy per tracker.
        let configuration: &'static Configuration = Box::leak(Box::new(configuration.clone()));
        // Random walks of five members rarely repeat a member state, so memoising would only use memory.
        let stepping = match configuration.set {
            Set::Simulation => Stepping::Once,
            Set::Quick | Set::Ci | Set::Deep => Stepping::Memoised,
        };
        Ok(Tracker {
            configuration,
            fact_hashes: explainer.protocol().layout.fact_hashes(),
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

    /// Returns the pair in which every run starts.
    ///
    /// # Errors
    /// If a step of the scripted start is not allowed, or the members differ from the specification state afterwards.
    #[inline(never)]
    pub fn initial_pair(&mut self) -> Result<Pair<P>, Finding> {
        let bootstrapped = self.explainer.bootstrapped()?;
        let mut spec = self.intern(bootstrapped);
        let (code, given) = self.steps.initial_state();
        for given in &given {
            spec = self.follow(&spec, given)?;
        }
        for (id, member) in code.members().enumerate() {
            let memory = member.node().map(|node| NodeState::of(node, &mut self.names));
            let disks = DiskState::all(&member.executor, &mut self.names);
            self.explainer.compare(&spec, element_of(id as u64), memory.as_ref(), &disks)?;
        }
        Ok(Pair { code, spec })
    }

    /// Appends the enabled actions of the model to `actions`, in a fixed order.
    pub fn enabled(&self, pair: &Pair<P>, actions: &mut Vec<Action>) {
        self.steps.enabled(&pair.code, actions);
    }

    /// Adds the `unknown` membership changes to `changes`, and returns a new tracker that has elements for them.
    ///
    /// # Errors
    /// If a change violates an axiom.
    pub fn with_changes(
        configuration: &Configuration,
        changes: &mut Vec<Change>,
        unknown: impl IntoIterator<Item = (Element, Change)>,
    ) -> Result<Tracker<P>, Finding> {
        let mut tracker = None;
        for (node, change) in unknown {
            let how = change.to_string();
            changes.push(change);
            let extended = Tracker::new(configuration, changes);
            tracker = Some(extended.map_err(|why| Finding::Differs { node, how: format!("{how}: {why}") })?);
        }
        Ok(tracker.expect("at least one change is unknown"))
    }

    /// Takes a step of the model and explains it.
    ///
    /// # Errors
    /// If the specification does not allow the step, or the step violates a property of the models.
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

    /// Explains a step without the cache, and evaluates every proved property after each action. Returns the formatted
    /// actions.
    ///
    /// # Errors
    /// If the specification does not allow the step, or a proved property is violated.
    #[inline(never)]
    pub fn check_properties(&mut self, pair: &Pair<P>, action: Action) -> Result<Vec<String>, Finding> {
        let (_, given) = self.steps.step(&pair.code, action);
        let Some(given) = given else { return Ok(Vec::new()) };
        let number = self.record(&given);
        let (record, _) = &self.records[number];
        let Explanation { actions, .. } = self.explainer.explain(&pair.spec, record, true)?;
        let protocol = self.explainer.protocol();
        Ok(actions.iter().map(|(action, parameters)| protocol.describe(action, parameters)).collect())
    }

    /// Takes the steps that `choose` picks from the enabled ones, until it picks none or a step fails. Returns the
    /// formatted steps, each followed by its specification actions, and the finding if a step failed.
    pub fn replay(
        &mut self,
        mut choose: impl FnMut(&[Action]) -> Option<Action>,
    ) -> (Vec<String>, Option<Finding>) {
        let mut lines = Vec::new();
        let mut pair = match self.initial_pair() {
            Ok(pair) => pair,
            Err(finding) => return (lines, Some(finding)),
        };
        loop {
            let mut possible = Vec::new();
            self.enabled(&pair, &mut possible);
            let Some(action) = choose(&possible) else { return (lines, None) };
            lines.push(action.to_string());
            let checked = self.check_properties(&pair, action);
            match checked.and_then(|actions| Ok((actions, self.step(&pair, action)?))) {
                Ok((actions, next)) => {
                    lines.extend(actions.into_iter().map(|action| format!("    {action}")));
                    pair = next;
                }
                Err(finding) => return (lines, Some(finding)),
            }
        }
    }

    /// Returns the position in `records` of the member's step, and records the step first if it is new.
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

    /// Returns the specification state that the member's step leads to from `spec`. The result is cached, so only the
    /// first call for a step and a state looks for the actions that explain it.
    fn follow(&mut self, spec: &SharedStructure, given: &MemberInput<P>) -> Result<SharedStructure, Finding> {
        let number = self.record(given);
        let key = (number, spec.content_hash());
        if let Some(known) = self.explained.get(&key) {
            return Ok(known.clone());
        }
        let (record, hash) = &self.records[number];
        self.identities.insert(content_hash(&(hash, self.fact_hashes.hash(spec))));
        let Explanation { state, actions } = self.explainer.explain(spec, record, false)?;
        for (action, _) in actions {
            *self.actions.entry(action).or_default() += 1;
        }
        let state = self.intern(state);
        self.explained.insert(key, state.clone());
        Ok(state)
    }

    /// Interns a structure, so that equal states share one allocation.
    fn intern(&mut self, structure: Structure) -> SharedStructure {
        let hash = content_hash(&structure);
        let structure = match self.structures.entry(hash) {
            Entry::Occupied(known) => {
                let is_same = **known.get() == structure;
                assert!(is_same, "two structures have the same hash, so the result would be unreliable");
                known.get().clone()
            }
            Entry::Vacant(free) => free.insert(Arc::new(structure)).clone(),
        };
        SharedStructure { structure, hash }
    }

    /// The number of distinct member steps, by the member's full state and its input.
    #[must_use]
    pub fn member_steps(&self) -> usize {
        self.records.len()
    }

    /// The number of cached explanations.
    #[must_use]
    pub fn cached(&self) -> usize {
        self.explained.len()
    }

    /// Takes the hashes of the explained pairs of an abstract member step and a specification state. They are
    /// comparable across configurations.
    pub fn take_explained(&mut self) -> HashSet<u64> {
        take(&mut self.identities)
    }
}

/// Records a member's step in the specification's vocabulary, where nodes, terms, indexes and commands are small
/// numbers, or *elements* ([`crate::abstraction`]). `element_of` converts a number to one.
///
/// The model has already taken the step, but a step may handle several inputs, and the model does not keep the states
/// between them. So the step runs again on a copy of the member, with an observer that sees each input.
fn record<P: Subject>(
    given: &MemberInput<P>,
    configuration: &Configuration,
    names: &mut Names<Command>,
) -> StepRecord {
    let before = given.before.node().map(|node| NodeState::of(node, names));
    let mut transitions = Vec::new();
    let after = given.observe(configuration, &mut |seen| {
        let cause = seen.input.map_or(Cause::Other, |input| Cause::of(input, names));
        let replica = seen.executor.replica().expect("a member that took a step is running");
        transitions.push(Transition::of(cause, replica, seen.effects, names));
    });
    // After a crash, `writes_kept` is the number of unsynced writes that survived. `keep` may exceed those pending.
    let writes_kept = match given.event {
        Event::Crash(keep) => Some(element_of(keep.min(given.before.pending()) as u64)),
        _ => None,
    };
    // An injected bug may leave a disk that panics when it is restored.
    let disks = after.map_err(|broken| broken.to_string()).and_then(|member| {
        guarded(|| DiskState::all(&member.executor, names)).map_err(|detail| format!("{NO_PANIC}: {detail}"))
    });
    let (disks, broken) = match disks {
        Ok(disks) => (disks, None),
        Err(broken) => (Vec::new(), Some(broken)),
    };
    StepRecord { id: element_of(given.id as u64), writes_kept, before, transitions, disks, broken }
}
