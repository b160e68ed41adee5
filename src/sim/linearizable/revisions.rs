//! Checks the revisions that clients observed, over all keys together.
//!
//! Each command that changes a key owns the next revision. Revisions therefore give the order of changes
//! without a search, even for multi-key transactions. The check has six parts:
//!
//! 1. Each completed write is a change that owns its revision, a no-op that observes its revision, or a
//!    delete that may be either. Values are unique, so reading a value reveals the revision of its put, even
//!    if that put has no response.
//! 2. No two changes own the same revision.
//! 3. For each key, every observation matches the changes up to its revision ([`timeline`](super::timeline)).
//! 4. A linearizable read has no revision, but its result must hold at some revision.
//! 5. If A returned before B was called, A's revision is at most B's, and smaller if B is a change. Each read
//!    is placed at the lowest possible revision.
//! 6. Each revision that the store reached is owned by a known change, or by a write of unknown outcome that
//!    was called early enough.
//!
//! # Completeness
//!
//! If every outcome is known, a history that passes is linearizable. The witness orders changes by revision,
//! and puts each observation after the change that it saw, in call order. With unknown outcomes the check has
//! these gaps:
//!
//! - Writes whose values were never read are only counted. Each key and fact is explained separately, so one
//!   such write may be used in two incompatible explanations.
//! - For such a write, the check only requires that some operation puts each compared value. It ignores the
//!   write's other changes, and whether a deleted key existed.
//! - A value that was compared but never read does not give its put a revision.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use super::timeline::{self, Fact, FactKind, Inconsistency, Owned, Timeline, Unresolved, Walk};
use super::{Start, Violation};
use crate::core::raft::Bytes;
use crate::sim::history::{Doing, Found, Operation, Return};

/// An operation's relation to the sequence of revisions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The operation changed a key, and owns this revision.
    Change(u64),
    /// The operation observed this revision, and changed nothing.
    NoOp(u64),
    /// The operation deleted keys that may not have existed. It either owns this revision or only observed it.
    MaybeChange(u64),
    /// A linearizable read, whose response has no revision.
    Read,
    /// An operation without a response, none of whose values were read. It may or may not have taken effect.
    Unresolved,
}

impl Role {
    fn revision(self) -> Option<u64> {
        match self {
            Role::Change(at) | Role::NoOp(at) | Role::MaybeChange(at) => Some(at),
            Role::Read | Role::Unresolved => None,
        }
    }
}

/// A revision that the store reached, and the operation that proves it. The starting revision has no operation.
type Reached = (u64, Option<usize>);

struct Checker<'a> {
    history: &'a [Operation],
    start: &'a Start,
    /// The calls and returns in time order, as (time, operation, whether it is the return).
    events: Vec<(u64, usize, bool)>,
    roles: Vec<Role>,
    /// Whether each operation took its `then` branch. It is meaningless for an unresolved operation.
    succeeded: Vec<bool>,
    /// For each key and value, the only operation that puts it, and whether the put is in the `then` branch.
    sources: BTreeMap<(&'a Bytes, &'a Bytes), (usize, bool)>,
}

/// Checks the revisions of a well-formed history.
pub(super) fn check(history: &[Operation], start: &Start) -> Result<(), Violation> {
    let mut checker = Checker::new(history, start)?;
    checker.place_read_values()?;
    // Each repetition resolves at least one more delete, so the loop ends.
    while !checker.run_pass()? {}
    Ok(())
}

impl<'a> Checker<'a> {
    /// Orders the calls and returns, and finds the put of each value. Fails if a value is put twice, or if an answer
    /// has a revision from before the start.
    fn new(history: &'a [Operation], start: &'a Start) -> Result<Checker<'a>, Violation> {
        let mut events = Vec::with_capacity(2 * history.len());
        let mut sources = BTreeMap::new();
        for (at, Operation { call, invoked, returned }) in history.iter().enumerate() {
            events.push((*invoked, at, false));
            if let Some((time, _)) = returned {
                events.push((*time, at, true));
            }
            for (step, branch) in
                [true, false].iter().flat_map(|branch| call.steps(*branch).map(|step| (step, *branch)))
            {
                let Doing::Put(key, value) = step else { continue };
                if let Some((other, _)) = sources.insert((key, value), (at, branch)) {
                    let detail = format!("malformed history: {key:?}={value:?} is put twice");
                    return Err(Violation::new(history, [other, at], &detail));
                }
            }
        }

        events.sort_unstable();
        let mut checker =
            Checker { history, start, events, roles: Vec::new(), succeeded: Vec::new(), sources };
        for (at, operation) in history.iter().enumerate() {
            let role =
                operation.returned.as_ref().map_or(Role::Unresolved, |(_, answer)| role(operation, answer));
            checker.roles.push(role);
            checker.succeeded.push(operation.returned.as_ref().is_some_and(|(_, answer)| answer.succeeded));
            let earliest = start.revision + u64::from(matches!(role, Role::Change(_)));
            if let Some(revision) = role.revision().filter(|revision| *revision < earliest) {
                let detail = format!(
                    "revision {revision} is too old for a history that starts at revision {}",
                    start.revision
                );
                return Err(Violation::new(history, [at], &detail));
            }
        }
        Ok(checker)
    }

    /// Runs one pass of the checks. Returns `false` if the pass resolved deletes in a way that requires another pass.
    fn run_pass(&mut self) -> Result<bool, Violation> {
        let owned = self.owned()?;
        let floors = self.floors();
        let unresolved = self.unresolved(&floors);
        let mut timelines = BTreeMap::new();
        let mut all = Walk::default();
        for (key, facts) in self.facts(&owned, &floors) {
            let none = Unresolved::default();
            let unresolved = unresolved.get(key).unwrap_or(&none);
            let walk = timeline::walk(&owned, unresolved, self.start.keys.get(key), facts);
            let walk = walk.map_err(|Inconsistency { operations, detail }| {
                self.violation(operations, &format!("key {key:?} is inconsistent: {detail}"))
            })?;
            timelines.insert(key, walk.timeline);
            all.claims.extend(walk.claims);
            all.forced.extend(walk.forced);
            all.held.extend(walk.held);
        }

        let claims: BTreeSet<u64> = all.claims.into_iter().collect();
        all.held.sort_unstable();
        if self.resolve_deletes(all.forced, &claims, &all.held, unresolved.is_empty())? {
            return Ok(false);
        }
        self.check_failures(&all.held)?;
        let (reached, floors) = self.check_order(&timelines)?;
        self.check_gaps(&owned, &claims, reached, &floors)?;
        Ok(true)
    }

    fn violation(&self, operations: impl IntoIterator<Item = usize>, detail: &str) -> Violation {
        Violation::new(self.history, operations, detail)
    }

    /// Matches each value that was read with its put. This gives a revision to a put that has no response.
    fn place_read_values(&mut self) -> Result<(), Violation> {
        for (reader, key, found) in values_read(self.history) {
            let Found { value, mod_revision, .. } = found;
            if *mod_revision <= self.start.revision {
                // The value predates the history. `timeline::walk` compares it with the initial state.
                continue;
            }
            let Some((writer, branch)) = self.sources.get(&(key, value)).copied() else {
                return Err(self.violation([reader], &format!("{key:?}={value:?} was never put")));
            };
            let initial = self.start.keys.get(key);
            let detail = match self.roles[writer] {
                _ if initial.is_some_and(|found| found.value == *value) => {
                    "that value was put before the history began"
                }
                Role::Unresolved => {
                    self.roles[writer] = Role::Change(*mod_revision);
                    self.succeeded[writer] = branch;
                    continue;
                }
                _ if self.succeeded[writer] != branch => "its put is in the branch that was not taken",
                Role::Change(own) if own == *mod_revision => continue,
                _ => "its put is at another revision",
            };
            let detail = format!("{key:?} was read as {found}, but {detail}");
            return Err(self.violation([writer, reader], &detail));
        }
        Ok(())
    }

    /// The revisions that known changes have taken. Fails if two changes have the same one.
    fn owned(&self) -> Result<Owned, Violation> {
        let mut owners = Vec::new();
        for (at, role) in self.roles.iter().enumerate() {
            if let Role::Change(revision) = *role {
                owners.push((revision, at));
            }
        }
        owners.sort_unstable();
        if let Some(pair) = owners.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            let detail = format!("two changes have revision {}", pair[0].0);
            return Err(self.violation([pair[0].1, pair[1].1], &detail));
        }
        Ok(Owned::new(self.start.revision, owners.into_iter().map(|(revision, _)| revision).collect()))
    }

    /// Returns each operation's floor: the highest revision in a response that preceded its call. Reads without a
    /// revision are ignored.
    fn floors(&self) -> Vec<u64> {
        let mut floors = vec![0; self.history.len()];
        let mut reached = self.start.revision;
        for (_, at, is_return) in &self.events {
            if *is_return {
                reached = reached.max(self.roles[*at].revision().unwrap_or(0));
            } else {
                floors[*at] = reached;
            }
        }
        floors
    }

    /// Lists, for each key, the puts and deletes that operations with an unknown outcome may have made.
    fn unresolved(&self, floors: &[u64]) -> BTreeMap<&'a Bytes, Unresolved> {
        let mut unresolved: BTreeMap<&Bytes, Unresolved> = BTreeMap::new();
        let calls = self.events.iter().filter(|(_, at, _)| self.roles[*at] == Role::Unresolved);
        for (invoked, at, _) in calls {
            let mut put = BTreeSet::new();
            let mut deleted = BTreeSet::new();
            for step in self.possible_steps(*at) {
                match step {
                    Doing::Put(key, _) => put.insert(key),
                    Doing::Delete(key) => deleted.insert(key),
                    Doing::Get(_) => false,
                };
            }
            // The calls are in time order, so the floors are pushed in ascending order.
            for key in put {
                unresolved.entry(key).or_default().put_floors.push(floors[*at]);
            }
            for key in deleted {
                let of_key = unresolved.entry(key).or_default();
                of_key.delete_floors.push(floors[*at]);
                of_key.first_delete_invoked.get_or_insert(*invoked);
            }
        }
        unresolved
    }

    /// The steps that an operation with an unknown outcome may have run. `then` is impossible if it needs a value that
    /// was never put, and `otherwise` is impossible without comparisons.
    fn possible_steps(&self, at: usize) -> impl Iterator<Item = Doing<'a>> {
        let call = &self.history[at].call;
        let may_exist = |(key, value): &(Bytes, Option<Bytes>)| {
            let Some(value) = value else { return true };
            let initial = self.start.keys.get(key);
            initial.is_some_and(|found| found.value == *value) || self.sources.contains_key(&(key, value))
        };
        let may_hold = call.compares().iter().all(may_exist);
        let may_fail = !call.compares().is_empty();
        let steps = |branch, is_possible: bool| is_possible.then(|| call.steps(branch)).into_iter().flatten();
        steps(true, may_hold).chain(steps(false, may_fail))
    }

    fn may_change(&self, at: usize) -> bool {
        self.possible_steps(at).any(|step| !matches!(step, Doing::Get(_)))
    }

    /// Collects the facts that the history states about each key.
    fn facts(&self, owned: &Owned, floors: &[u64]) -> BTreeMap<&'a Bytes, Vec<Fact<'a>>> {
        let mut facts: BTreeMap<&Bytes, Vec<Fact<'_>>> = BTreeMap::new();
        for (by, operation) in self.history.iter().enumerate() {
            for key in operation.call.keys() {
                facts.entry(key).or_default();
            }
            let mut add = |key: &'a Bytes, revision, kind| {
                facts.entry(key).or_default().push(Fact { revision, kind, by });
            };
            let role = self.roles[by];
            let Some(own) = role.revision() else {
                for (key, found) in read_results(operation) {
                    // Whatever revision the read saw, the value was current at the revision of its put.
                    if let Some(found) = found {
                        add(key, found.mod_revision.max(self.start.revision), FactKind::Present(found));
                    }
                }
                continue;
            };

            // A change observes the revision before its own. A delete that may be a no-op is treated as observing its
            // own revision. That is sound: the keys that it did not delete are unchanged, and it can only have reported
            // the deleted ones as absent, or it would be a known change.
            let base = if matches!(role, Role::Change(_)) { own - 1 } else { own };
            let is_maybe_change = matches!(role, Role::MaybeChange(_));
            let succeeded = self.succeeded[by];
            let deletes = |key| operation.call.steps(succeeded).any(|step| step == Doing::Delete(key));
            for (key, value) in operation.call.compares() {
                match value {
                    Some(value) if succeeded => {
                        add(key, base, FactKind::Equals(value, self.floor_of(key, value, floors)))
                    }
                    None if succeeded => add(key, base, FactKind::Absent),
                    _ if is_maybe_change && deletes(key) => {}
                    value => add(key, base, FactKind::MaybeDiffers(value.as_ref())),
                }
            }

            let mut results = read_results(operation);
            let mut written: Vec<&Bytes> = Vec::new();
            for step in operation.call.steps(succeeded) {
                match step {
                    Doing::Put(key, value) => add(key, own, FactKind::Put(value)),
                    Doing::Delete(key) if base < own => add(key, own, FactKind::Delete),
                    Doing::Delete(key) if is_maybe_change && floors[by] < own && owned.is_gap(own) => {
                        add(key, own, FactKind::MaybeDelete);
                    }
                    Doing::Delete(key) => add(key, own, FactKind::Absent),
                    Doing::Get(key) => {
                        // A get observes the transaction's own earlier writes.
                        let revision = if written.contains(&key) { own } else { base };
                        if let Some((_, found)) = results.next() {
                            add(key, revision, found.as_ref().map_or(FactKind::Absent, FactKind::Present));
                        }
                    }
                }
                if !matches!(step, Doing::Get(_)) {
                    written.push(step.key());
                }
            }
        }
        facts
    }

    /// The floor of the write that puts this value, if that write is unresolved.
    fn floor_of(&self, key: &'a Bytes, value: &'a Bytes, floors: &[u64]) -> Option<u64> {
        let (writer, _) = *self.sources.get(&(key, value))?;
        (self.roles[writer] == Role::Unresolved).then(|| floors[writer])
    }

    /// Decides which of the deletes that may be no-ops were changes.
    ///
    /// If only such deletes explain why keys disappeared at a revision, one of them owns it. The owner must explain all
    /// of those keys. Among several candidates, one that must be a change is preferred. Otherwise the earliest call is
    /// chosen, because the owner must follow every operation that returned before its call. That free choice is not
    /// made if the history has unresolved writes, which may explain the same facts.
    ///
    /// The other deletes at an owned revision were no-ops, and so were those at a revision that no delete can own.
    ///
    /// Returns whether another pass is needed. It is if a decided delete reported that one of several comparisons
    /// failed, because the state that they observed has become known.
    fn resolve_deletes(
        &mut self,
        mut forced: Vec<(u64, Vec<usize>)>,
        claims: &BTreeSet<u64>,
        held: &[usize],
        is_all_known: bool,
    ) -> Result<bool, Violation> {
        let mut owners = BTreeMap::new();
        forced.sort_unstable();
        for same in forced.chunk_by(|one, other| one.0 == other.0) {
            let (revision, deletes) = &same[0];
            let explains_all = |at: &usize| same.iter().all(|(_, deletes)| deletes.contains(at));
            let candidates: Vec<usize> = deletes.iter().copied().filter(explains_all).collect();
            let must = |at: usize| self.must_change(at, held);
            let Some(owner) =
                candidates.iter().copied().min_by_key(|at| (!must(*at), self.history[*at].invoked))
            else {
                let detail = format!("two changes have revision {revision}");
                return Err(
                    self.violation(same.iter().flat_map(|(_, deletes)| deletes.iter().copied()), &detail)
                );
            };
            if is_all_known || candidates.len() == 1 || must(owner) {
                owners.insert(*revision, owner);
            }
        }

        let mut needs_another_pass = false;
        for at in 0..self.roles.len() {
            let Role::MaybeChange(own) = self.roles[at] else { continue };
            self.roles[at] = match owners.get(&own) {
                Some(owner) if *owner == at => Role::Change(own),
                None if claims.contains(&own) => continue,
                _ => Role::NoOp(own),
            };
            needs_another_pass |= !self.succeeded[at] && self.history[at].call.compares().len() > 1;
        }
        Ok(needs_another_pass)
    }

    /// Whether a delete must be a change to explain its failed comparison. That is so if it expects some of the keys
    /// that it deletes to be absent, and all its other comparisons held. One of those keys must then have existed.
    fn must_change(&self, at: usize, held: &[usize]) -> bool {
        let held = held.partition_point(|by| *by <= at) - held.partition_point(|by| *by < at);
        let missing = self.absence_compares(at);
        missing > 0 && missing + held == self.history[at].call.compares().len()
    }

    /// For a transaction whose comparisons failed, counts those that expect a key to be absent which the transaction
    /// then deletes.
    fn absence_compares(&self, at: usize) -> usize {
        let Operation { call, .. } = &self.history[at];
        let deletes = |key| call.steps(false).any(|step| step == Doing::Delete(key));
        let missing = call.compares().iter().filter(|(key, value)| value.is_none() && deletes(key));
        if self.succeeded[at] { 0 } else { missing.count() }
    }

    /// Checks that each transaction that reported a failed comparison has one that may have failed. `held` is sorted,
    /// and lists an operation once for each of its comparisons that certainly held.
    fn check_failures(&self, held: &[usize]) -> Result<(), Violation> {
        for same in held.chunk_by(|one, other| one == other) {
            let at = same[0];
            if same.len() == self.history[at].call.compares().len() {
                return Err(self.violation(
                    [at],
                    "a transaction reported a failed comparison, but all its comparisons held",
                ));
            }
        }
        Ok(())
    }

    /// Checks that the revisions respect real time. Returns the highest revision reached, and each operation's floor
    /// with reads taken into account.
    ///
    /// In call order, each read without a revision is placed at the lowest revision that is at least its floor and at
    /// which its whole result held. This greedy choice is complete. A read only bounds later operations from below, so
    /// a lower revision never rules out more. The read's own bounds come from earlier calls, so by induction no valid
    /// placement is lower.
    fn check_order(
        &self,
        timelines: &BTreeMap<&'a Bytes, Timeline>,
    ) -> Result<(Reached, Vec<u64>), Violation> {
        let mut floors = vec![0; self.history.len()];
        let mut placed: Vec<u64> = self.roles.iter().map(|role| role.revision().unwrap_or(0)).collect();
        let mut floor: Reached = (self.start.revision, None);
        let mut highest = floor;
        for (_, at, is_return) in self.events.iter().copied() {
            if is_return {
                floor = floor.max((placed[at], Some(at)));
                continue;
            }
            floors[at] = floor.0;
            let role = self.roles[at];
            let is_after = match role {
                Role::Change(own) => floor.0 < own,
                Role::NoOp(own) | Role::MaybeChange(own) => floor.0 <= own,
                Role::Read => {
                    placed[at] = self.lowest_revision(at, floor, timelines)?;
                    true
                }
                Role::Unresolved => true,
            };
            if !is_after {
                let detail = format!(
                    "revision {} {} by an operation that was called after the store reached revision {}",
                    placed[at],
                    if matches!(role, Role::Change(_)) { "was written" } else { "was observed" },
                    floor.0
                );
                return Err(self.violation(floor.1.into_iter().chain([at]), &detail));
            }
            highest = highest.max((placed[at], Some(at)));
        }
        Ok((highest, floors))
    }

    /// The lowest revision, at least `floor`, at which a read's whole result held.
    fn lowest_revision(
        &self,
        read: usize,
        floor: Reached,
        timelines: &BTreeMap<&'a Bytes, Timeline>,
    ) -> Result<u64, Violation> {
        let returned = self.history[read].returned.as_ref().map_or(u64::MAX, |(time, _)| *time);
        let mut revision = floor.0;
        loop {
            let before = revision;
            for (key, found) in read_results(&self.history[read]) {
                let lowest = timelines
                    .get(key)
                    .and_then(|of_key| of_key.lowest_revision(found.as_ref(), revision, returned));
                revision = lowest.ok_or_else(|| {
                    let detail = match found {
                        Some(found) => format!("{key:?}={found} was no longer current"),
                        None => format!("{key:?} was not absent"),
                    };
                    let detail = format!(
                        "{detail} at or after revision {revision}, the earliest possible for this read"
                    );
                    self.violation(floor.1.into_iter().chain([read]), &detail)
                })?;
            }
            if revision == before {
                return Ok(revision);
            }
        }
    }

    /// Checks that each revision up to the highest reached can have an owner.
    ///
    /// An unresolved write may own any revision above its floor. The nth gap in ascending order therefore needs at
    /// least n such writes with lower floors. The candidate sets are nested, so this also suffices, by Hall's theorem.
    fn check_gaps(
        &self,
        owned: &Owned,
        claims: &BTreeSet<u64>,
        reached: Reached,
        floors: &[u64],
    ) -> Result<(), Violation> {
        let (highest, by) = reached;
        let calls = self.events.iter().filter(|(_, at, _)| self.roles[*at] == Role::Unresolved);
        let fillers: Vec<u64> =
            calls.filter(|(_, at, _)| self.may_change(*at)).map(|(_, at, _)| floors[*at]).collect();
        let mut gap = owned.gap_after(self.start.revision);
        let mut filled = 0;
        while gap <= highest {
            if !claims.contains(&gap) {
                if fillers.partition_point(|floor| *floor < gap) <= filled {
                    let detail = format!(
                        "the store reached revision {highest}, but no operation can have written revision {gap}"
                    );
                    return Err(self.violation(by, &detail));
                }
                filled += 1;
            }
            gap = owned.gap_after(gap);
        }
        Ok(())
    }
}

/// Classifies a completed operation.
fn role(operation: &Operation, answer: &Return) -> Role {
    let Some(revision) = answer.revision else { return Role::Read };
    let steps = || operation.call.steps(answer.succeeded);
    if steps().any(|step| matches!(step, Doing::Put(..))) {
        return Role::Change(revision);
    }
    // Collect what the operation's own comparisons and gets reveal about whether each key existed.
    let mut existence: Vec<(&Bytes, bool)> = Vec::new();
    match operation.call.compares() {
        compares if answer.succeeded => {
            existence.extend(compares.iter().map(|(key, value)| (key, value.is_some())));
        }
        [(key, None)] => existence.push((key, true)),
        _ => {}
    }
    let mut results = answer.found.iter();
    let mut deleted = Vec::new();
    for step in steps() {
        match step {
            Doing::Delete(key) => deleted.push(key),
            Doing::Get(key) => {
                let found = results.next().is_some_and(|(_, found)| found.is_some());
                if !deleted.contains(&key) {
                    existence.push((key, found));
                }
            }
            Doing::Put(..) => {}
        }
    }
    let existed = |key: &&Bytes| existence.iter().find(|(of, _)| of == key).map(|(_, existed)| *existed);
    if deleted.iter().any(|key| existed(key) == Some(true)) {
        Role::Change(revision)
    } else if deleted.iter().all(|key| existed(key) == Some(false)) {
        Role::NoOp(revision)
    } else {
        Role::MaybeChange(revision)
    }
}

/// The keys that an operation read, each with its result.
fn read_results(operation: &Operation) -> impl Iterator<Item = (&Bytes, &Option<Found>)> {
    let results = operation.returned.iter().flat_map(|(_, answer)| &answer.found);
    results.map(|(key, found)| (key, found))
}

/// Each read that found a key, as (operation, key, result).
fn values_read(history: &[Operation]) -> impl Iterator<Item = (usize, &Bytes, &Found)> {
    let all = history.iter().enumerate();
    all.flat_map(|(at, operation)| {
        read_results(operation).filter_map(move |(key, found)| found.as_ref().map(|found| (at, key, found)))
    })
}
