//! Holds the specification state while one step is explained, applies actions to it, and compares it with the member.
//!
//! [`explain`](crate::explain) and [`members`](crate::members) choose the actions.

use std::fmt;

use crate::abstraction::{DiskState, LogState, NodeState, StepRecord};
use crate::members::Change;
use crate::protocol::{Protocol, Refusal};
use crate::structure::{Element, Structure, Table};

/// The reason why a step of the code could not be explained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The step maps to an action that is not enabled.
    Refused {
        /// The member that took the step.
        node: Element,
        /// The action and its failing guard.
        refusal: Refusal,
    },
    /// The actions are enabled, but afterwards the member differs from the specification state.
    Differs {
        /// The member that differs.
        node: Element,
        /// A description of the difference.
        how: String,
    },
    /// The actions are enabled but violate a proved property, so the proof or this checker is wrong.
    ProvedPropertyViolated {
        /// The invariant, theorem or step property.
        property: String,
        /// The last action.
        action: String,
    },
    /// The step violates a property of the models or the simulator, although the specification allowed it.
    Broken(String),
    /// The step makes a membership change that has no element in the structure yet. This is not a bug: the caller adds
    /// the element and retries.
    UnknownChange {
        /// The leader that appended the change.
        node: Element,
        /// The change.
        change: Change,
    },
}

impl Finding {
    /// Whether the specification rejects the step, as opposed to only the models or the simulator.
    #[must_use]
    pub fn is_rejection(&self) -> bool {
        !matches!(self, Finding::Broken(_) | Finding::UnknownChange { .. })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Finding::Refused { node, refusal: Refusal { action, guard } } => {
                write!(f, "n{node} {action}: guard {guard} does not hold")
            }
            Finding::Differs { node, how } => write!(f, "n{node} differs from the specification: {how}"),
            Finding::ProvedPropertyViolated { property, action } => {
                write!(f, "{property} does not hold after {action}")
            }
            Finding::Broken(what) => write!(f, "the specification allows the step, but {what}"),
            Finding::UnknownChange { node, change } => {
                write!(f, "the finite structure has no element for {change} by n{node}")
            }
        }
    }
}

macro_rules! relations {
    ($relations:ident: $($name:ident)*; of writes: $($of_write:ident)*) => {
        /// The tables of a theory that the checker reads.
        pub(crate) struct $relations {
            $(pub(crate) $name: $crate::structure::Table,)*
            $(pub(crate) $of_write: $crate::structure::Table),*
        }

        impl $relations {
            pub(crate) fn new(protocol: &$crate::protocol::Protocol) -> Result<$relations, String> {
                let find = |name: &str| {
                    protocol.layout.find(name).cloned().ok_or_else(|| format!("the specification has no symbol {name}"))
                };
                Ok($relations {
                    $($name: find(stringify!($name))?,)*
                    $($of_write: find(stringify!($of_write))?),*
                })
            }
        }

        impl $crate::spec_step::HasDisks for $relations {
            fn term(&self) -> &$crate::structure::Table {
                &self.term
            }

            fn surviving(&self) -> &$crate::structure::Table {
                &self.surviving
            }

            fn disk_term(&self) -> &$crate::structure::Table {
                &self.disk_term
            }

            fn of_writes(&self) -> impl Iterator<Item = &$crate::structure::Table> {
                [$(&self.$of_write),*].into_iter()
            }
        }
    };
}
pub(crate) use relations;

relations! { Relations:
    term voted candidate campaigned leads durable_term request_vote vote
    entry payload last matched append_entries leader_commit append_accepted heartbeat term_log
    commit base install_snapshot
    begun read_index confirmed answered;
    of writes: surviving disk_term disk_vote disk_entry disk_payload disk_last disk_base
}

/// The tables about terms and disks that the `protocol` and `membership` theories share.
pub(crate) trait HasDisks {
    fn term(&self) -> &Table;
    fn surviving(&self) -> &Table;
    fn disk_term(&self) -> &Table;
    /// The tables about disks, whose second argument is a write.
    fn of_writes(&self) -> impl Iterator<Item = &Table>;
}

/// Selects one table from a theory's relations `F`.
pub(crate) type Selector<F = Relations> = fn(&F) -> &Table;

/// Maps steps of the code to the actions of a theory.
pub trait Explains {
    /// The compiled theory.
    fn protocol(&self) -> &Protocol;

    /// Explains a member's step. If `check_properties` is set, evaluates every proved property after each action.
    ///
    /// # Errors
    /// If the specification does not allow the step.
    fn explain(
        &self,
        state: &Structure,
        record: &StepRecord,
        check_properties: bool,
    ) -> Result<Explanation, Finding>;

    /// Compares a member's memory and disk with the specification state.
    ///
    /// # Errors
    /// Describes the first difference.
    fn compare(
        &self,
        state: &Structure,
        node: Element,
        memory: Option<&NodeState>,
        disks: &[DiskState],
    ) -> Result<(), Finding>;

    /// Returns the specification state that matches a bootstrapped cluster, in which all initial members have durably
    /// voted for node 0 and it leads term 1.
    ///
    /// # Errors
    /// If the theory does not allow that election.
    fn bootstrapped(&self) -> Result<Structure, Finding>;
}

/// Explains steps by the `protocol` theory, which has fixed membership.
pub struct Explainer {
    protocol: Protocol,
    facts: Relations,
}

/// A step of the code in terms of the specification.
#[derive(Clone, Debug)]
pub struct Explanation {
    /// The specification state after the step.
    pub state: Structure,
    /// The actions, with their parameters.
    pub actions: Vec<(&'static str, Vec<Element>)>,
}

impl Explainer {
    /// Creates an explainer for a compiled `protocol` theory.
    ///
    /// # Errors
    /// If the specification lacks a symbol that the checker reads.
    pub fn new(protocol: Protocol) -> Result<Explainer, String> {
        Ok(Explainer { facts: Relations::new(&protocol)?, protocol })
    }

    fn step(&self, node: Element, state: &Structure) -> SpecStep<'_> {
        SpecStep::new(&self.protocol, &self.facts, node, state, false)
    }
}

impl Explains for Explainer {
    fn protocol(&self) -> &Protocol {
        &self.protocol
    }

    fn explain(
        &self,
        state: &Structure,
        record: &StepRecord,
        check_properties: bool,
    ) -> Result<Explanation, Finding> {
        let mut step = SpecStep::new(&self.protocol, &self.facts, record.id, state, check_properties);
        step.explain(record)?;
        Ok(step.explanation())
    }

    fn compare(
        &self,
        state: &Structure,
        node: Element,
        memory: Option<&NodeState>,
        disks: &[DiskState],
    ) -> Result<(), Finding> {
        let step = self.step(node, state);
        memory.map_or(Ok(()), |memory| step.compare(memory))?;
        step.compare_disks(disks)
    }

    /// Returns the state in which the code starts: all nodes have voted for the first leader, which has won term 1.
    fn bootstrapped(&self) -> Result<Structure, Finding> {
        let mut state = self.protocol.initial().clone();
        let nodes = self.facts.voted.last_argument();
        for node in nodes.clone() {
            let mut step = self.step(node, &state);
            step.vote_for_first_leader()?;
            state = step.state;
        }
        let mut step = self.step(FIRST_LEADER, &state);
        step.take("become_leader", &[FIRST_LEADER, 1, 0, 0, 0, 0])?;
        Ok(step.state)
    }
}

/// The leader of term 1 in a bootstrapped cluster.
pub(crate) const FIRST_LEADER: Element = 0;

/// The specification's side of one member's step: the state and the actions so far, in a theory with the relations `F`.
pub(crate) struct SpecStep<'a, F = Relations> {
    protocol: &'a Protocol,
    facts: &'a F,
    pub(crate) node: Element,
    state: Structure,
    actions: Vec<(&'static str, Vec<Element>)>,
    check_properties: bool,
}

impl<'a, F> SpecStep<'a, F> {
    pub(crate) fn new(
        protocol: &'a Protocol,
        facts: &'a F,
        node: Element,
        state: &Structure,
        check_properties: bool,
    ) -> SpecStep<'a, F> {
        SpecStep { protocol, facts, node, state: state.clone(), actions: Vec::new(), check_properties }
    }

    /// Finishes the step.
    pub(crate) fn explanation(self) -> Explanation {
        Explanation { state: self.state, actions: self.actions }
    }

    pub(crate) fn facts(&self) -> &'a F {
        self.facts
    }

    pub(crate) fn state(&self) -> &Structure {
        &self.state
    }

    /// Takes an action, or fails if one of its guards is false.
    pub(crate) fn take(&mut self, action: &'static str, parameters: &[Element]) -> Result<(), Finding> {
        let protocol = self.protocol;
        let next = protocol.take(action, parameters, &self.state);
        let next = next.map_err(|refusal| Finding::Refused { node: self.node, refusal })?;
        if self.check_properties {
            let of_step = protocol.broken_by_step(action, &self.state, &next);
            if let Some(property) = of_step.into_iter().chain(protocol.broken(&next)).next() {
                let property = property.to_string();
                let action = protocol.describe(action, parameters);
                return Err(Finding::ProvedPropertyViolated { property, action });
            }
        }
        self.state = next;
        self.actions.push((action, parameters.to_vec()));
        Ok(())
    }

    /// Takes an action that establishes `fact` for `tuple`, unless it already holds, as for a repeated message.
    pub(crate) fn take_once(
        &mut self,
        action: &'static str,
        fact: Selector<F>,
        tuple: &[Element],
        parameters: &[Element],
    ) -> Result<(), Finding> {
        if self.holds(fact, tuple) { Ok(()) } else { self.take(action, parameters) }
    }

    pub(crate) fn holds(&self, fact: Selector<F>, tuple: &[Element]) -> bool {
        fact(self.facts()).holds(&self.state, tuple)
    }

    /// Returns the least element that completes `tuple` to a true fact, or 0 if there is none.
    pub(crate) fn least(&self, fact: Selector<F>, tuple: &[Element]) -> Element {
        fact(self.facts()).least(&self.state, tuple).unwrap_or(0)
    }

    /// Returns the least pair of elements that completes `tuple` to a true fact.
    pub(crate) fn least_pair(&self, fact: Selector<F>, tuple: &[Element]) -> Option<(Element, Element)> {
        let table = fact(self.facts());
        let (size, _) = table.arguments[table.arguments.len() - 2];
        (0..size).find_map(|first| {
            let tuple = [tuple, &[first]].concat();
            Some((first, table.least(&self.state, &tuple)?))
        })
    }

    /// The nodes of a quorum.
    pub(crate) fn members(&self, quorum: Element) -> impl Iterator<Item = Element> + use<F> {
        let set = self.protocol.layout.quorums[usize::from(quorum)];
        (0..8).filter(move |node| set >> node & 1 == 1)
    }

    /// Among the quorums that `counts` accepts, returns the one with the fewest members for which `fact` is false. `of`
    /// gives a member's tuple. The action's guard then decides whether that quorum suffices.
    pub(crate) fn best_quorum(
        &self,
        counts: impl Fn(Element) -> bool,
        fact: Selector<F>,
        of: impl Fn(Element) -> Vec<Element>,
    ) -> Element {
        let count = self.protocol.layout.quorums.len() as Element;
        // Count the missing members and not the present ones, because quorums differ in size during membership changes.
        let lacks =
            |quorum: &Element| self.members(*quorum).filter(|node| !self.holds(fact, &of(*node))).count();
        (0..count).filter(|quorum| counts(*quorum)).min_by_key(lacks).unwrap_or(0)
    }

    pub(crate) fn differs(&self, how: String) -> Finding {
        Finding::Differs { node: self.node, how }
    }

    /// Checks that `expected` is the only element that completes `tuple` to a true fact, or that none does if it is
    /// `None`.
    pub(crate) fn expect_only(
        &self,
        fact: Selector<F>,
        tuple: &[Element],
        expected: Option<Element>,
    ) -> Result<(), Finding> {
        let table = fact(self.facts());
        let mut longer = [tuple, &[0]].concat();
        let found: Vec<Element> = table
            .last_argument()
            .filter(|element| {
                longer[tuple.len()] = *element;
                table.holds(&self.state, &longer)
            })
            .collect();
        if found.iter().copied().eq(expected) {
            return Ok(());
        }
        let expected = expected.map_or("none".to_string(), |expected| expected.to_string());
        Err(self.differs(format!(
            "{} {tuple:?} is {found:?} in the spec, and {expected} in the code",
            table.name
        )))
    }

    pub(crate) fn expect_equal<T: PartialEq + fmt::Debug>(
        &self,
        what: &str,
        spec: T,
        code: T,
    ) -> Result<(), Finding> {
        if spec == code {
            return Ok(());
        }
        Err(self.differs(format!("{what} is {spec:?} in the spec, and {code:?} in the code")))
    }
}

impl<F: HasDisks> SpecStep<'_, F> {
    /// Takes the actions by which an initial member durably votes for the first leader.
    pub(crate) fn vote_for_first_leader(&mut self) -> Result<(), Finding> {
        if self.node == FIRST_LEADER {
            self.take("campaign", &[FIRST_LEADER, 0, 1, 0, 0])?;
        } else {
            self.take("grant_vote", &[self.node, 0, FIRST_LEADER, 1, 0, 0, 0, 0])?;
        }
        self.write()?;
        self.sync()?;
        if self.node == FIRST_LEADER {
            self.take("request_votes", &[FIRST_LEADER, 1, 0, 0])?;
        }
        self.take("send_vote", &[self.node, 1, FIRST_LEADER])
    }

    /// The term in memory.
    pub(crate) fn term(&self) -> Element {
        self.least(F::term, &[self.node])
    }

    pub(crate) fn survivors(&self) -> Element {
        let all = self.facts().surviving().last_argument();
        all.take_while(|write| self.holds(F::surviving, &[self.node, *write])).count() as Element
    }

    /// Renumbers the `count` surviving writes that start at `oldest`, so that they start at 0.
    pub(crate) fn rename_writes(&mut self, oldest: Element, count: Element) {
        for table in self.facts.of_writes() {
            table.shift_rows(&mut self.state, self.node, oldest, count);
        }
    }

    pub(crate) fn write(&mut self) -> Result<(), Finding> {
        self.take("write", &[self.node, self.survivors()])
    }

    /// Syncs one write, which rules out the oldest post-crash state.
    pub(crate) fn sync(&mut self) -> Result<(), Finding> {
        let survivors = self.survivors();
        let term = self.least(F::disk_term, &[self.node, 1]);
        self.take("sync", &[self.node, 0, 1, term])?;
        self.rename_writes(1, survivors - 1);
        Ok(())
    }
}

impl SpecStep<'_> {
    // --- disks -------------------------------------------------------------------------------

    /// Crashes the node. Its disk keeps the state of write `kept`, and its state machine the entries up to `store`.
    pub(crate) fn crash(&mut self, kept: Element, store: Element) -> Result<(), Finding> {
        let disk = [self.node, kept];
        let term = self.least(|facts| &facts.disk_term, &disk);
        let last = self.least(|facts| &facts.disk_last, &disk);
        let (base, tag) = self.least_pair(|facts| &facts.disk_base, &disk).unwrap_or((0, 0));
        // The action restores the commit index up to the compaction point anyway.
        let store = if store > base { store } else { 0 };
        self.take("crash", &[self.node, kept, term, last, store, base, tag])?;
        self.rename_writes(kept, 1);
        Ok(())
    }

    // --- reading the specification state -----------------------------------------------------

    pub(crate) fn last(&self) -> Element {
        self.least(|facts| &facts.last, &[self.node])
    }

    /// The term of the entry at `index`.
    pub(crate) fn term_at(&self, index: Element) -> Element {
        self.least(|facts| &facts.entry, &[self.node, index])
    }

    /// The compaction point and its commit tag.
    pub(crate) fn base(&self) -> (Element, Element) {
        self.least_pair(|facts| &facts.base, &[self.node]).unwrap_or((0, 0))
    }

    /// If the node is a candidate, returns the index and term of the last entry that it campaigned with, and the commit
    /// tag of any snapshot that has replaced its log since.
    pub(crate) fn campaign(&self) -> Option<[Element; 3]> {
        let node = self.node;
        let term = self.term();
        let (last, last_term) = self.least_pair(|facts| &facts.campaigned, &[node, term])?;
        let replaced = self.facts().candidate.least(&self.state, &[node, term, last, last_term])?;
        Some([last, last_term, replaced])
    }

    /// The commit index.
    pub(crate) fn commit(&self) -> Element {
        let facts = self.facts();
        let is_committed = |index: &Element| facts.commit.least(&self.state, &[self.node, *index]).is_some();
        facts.last.last_argument().rev().find(is_committed).unwrap_or(0)
    }

    /// The commit tag of `index`: the lowest term whose leader the node knows to have committed it.
    pub(crate) fn commit_tag(&self, index: Element) -> Element {
        self.least(|facts| &facts.commit, &[self.node, index])
    }

    // --- comparing it with the member --------------------------------------------------------

    /// Compares the node's memory with the specification state.
    pub(crate) fn compare(&self, memory: &NodeState) -> Result<(), Finding> {
        let node = self.node;
        self.expect_only(|facts| &facts.term, &[node], Some(memory.term))?;
        self.expect_only(|facts| &facts.voted, &[node], memory.vote)?;
        self.expect_only(|facts| &facts.leads, &[node], memory.leads.then_some(memory.term))?;
        self.expect_only(|facts| &facts.durable_term, &[node], Some(memory.durable_term))?;
        self.expect_equal("the candidate flag", self.campaign().is_some(), memory.votes.is_some())?;
        self.expect_equal("the commit index", self.commit(), memory.commit)?;
        self.expect_equal("the compaction point", self.base().0, memory.log.base)?;
        let tables: [Selector; 3] = [|facts| &facts.last, |facts| &facts.entry, |facts| &facts.payload];
        self.compare_log(tables, &[node], &memory.log)
    }

    /// Compares the disk's possible post-crash states with those in the specification state.
    pub(crate) fn compare_disks(&self, disks: &[DiskState]) -> Result<(), Finding> {
        self.expect_equal(
            "the number of possible post-crash states",
            usize::from(self.survivors()),
            disks.len(),
        )?;
        for (write, kept) in (0..).zip(disks) {
            let disk = [self.node, write];
            self.expect_only(|facts| &facts.disk_term, &disk, Some(kept.term))?;
            self.expect_only(|facts| &facts.disk_vote, &disk, kept.vote)?;
            let base = self.least_pair(|facts| &facts.disk_base, &disk).map(|(base, _)| base);
            self.expect_equal("the compaction point on disk", base, Some(kept.log.base))?;
            let tables: [Selector; 3] =
                [|facts| &facts.disk_last, |facts| &facts.disk_entry, |facts| &facts.disk_payload];
            self.compare_log(tables, &disk, &kept.log)?;
        }
        Ok(())
    }

    /// Compares a log with the specification's, from the compaction point on.
    fn compare_log(&self, tables: [Selector; 3], owner: &[Element], log: &LogState) -> Result<(), Finding> {
        let [last, entry, payload] = tables;
        self.expect_only(last, owner, Some(log.last()))?;
        self.expect_only(entry, &[owner, &[log.base]].concat(), Some(log.base_term))?;
        for (index, (term, value)) in (log.base + 1..).zip(&log.entries) {
            let at = [owner, &[index]].concat();
            self.expect_only(entry, &at, Some(*term))?;
            let carried = payload(self.facts()).get(&self.state, &at);
            self.expect_equal(&format!("the content of entry {index}"), carried, *value)?;
        }
        Ok(())
    }
}
