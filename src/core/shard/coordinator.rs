//! Runs one client request, and tries it again while it has had no effect.
//!
//! | request | rounds |
//! |---|---|
//! | within one group | `Run` |
//! | a read over several groups | `Probe`, `Confirm` |
//! | a write over several groups | `Prepare` at the home group, `Prepare` at the others, `Decide`, `Finish` |
//!
//! A write that has met a conflict, or a read that has met several, [queues](super::locks):
//!
//! | request | rounds |
//! |---|---|
//! | within one group | `Enqueue` a ticket, `Turn` until it is granted, `Run` |
//! | over several groups | `Enqueue` and `Turn` in one group after another, `Decide` for a write, `Finish` |
//!
//! Level 2 has no such queues. A write tries again after a pause, and a read repeats `Prepare` until it has its locks.
//!
//! Terms:
//!
//! * A transaction's *home* is the group that decides it.
//! * The home keeps a *record* of a commit until all groups have finished it.
//! * A *ticket* keeps a place in the queue of locks for a request that touches only one group.
//! * A *level* is the cluster's feature level, which says which commands its members may log.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::mem::take;

use super::map::{GroupId, Map};
use super::message::{Command, Part, Query, Reply, Request, Scope, TxnId, Verdict, Vote};
use super::outcome::{Answer, TxnError};
use super::plan::{Choice, Plan, REQUEST_BYTES_MAX, groups_of};
use super::procedure::{Call, Next, Pause, Procedure, Step, propose};
use super::recovery::has_finished;
use super::rules::{Rules, Shipped};
use crate::core::kv::check::TXN_OPS_CEILING;
use crate::core::kv::{self, LeaseId};
use crate::core::machine::{KeyUse, Level, Op, Refusal, Txn, for_each_op};
use crate::core::raft::{self, Index};
use crate::core::replica::Failure;

type Output = Result<Answer, TxnError>;

/// The round whose replies the coordinator waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Idle,
    Running(GroupId),
    Probing,
    /// The second pass of a read, or its `Finish`.
    Reading(Choice),
    Preparing,
    /// The pause before it asks again for its queued locks.
    Queued,
    Deciding(Choice),
    /// The outcome of `Decide` is unknown, so the home group is asked.
    Asking(Choice),
    /// Holds the reply of the home group.
    Finishing(Choice, Reply),
}

/// A lock in one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Held {
    /// The entry that took the lock, or zero if the group has refused and may hold a lock all the same.
    prepared: Index,
    /// The verdicts of the group's compares, once the lock is granted.
    verdicts: Option<Vec<Verdict>>,
}

fn is_granted(lock: Option<&Held>) -> bool {
    lock.is_some_and(|held| held.verdicts.is_some())
}

/// The procedure for one client request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Coordinator<R = Shipped> {
    txn: Txn,
    is_read_only: bool,
    pinned: Option<GroupId>,
    /// How many bytes the request may cover in all groups together.
    bytes_max: u64,
    may_be_stale: bool,
    nonce: u64,
    attempt: u32,
    conflicts: u32,
    /// Whether this attempt takes its locks with `Enqueue`.
    is_queueing: bool,
    /// What ended the last attempt.
    obstacle: TxnError,
    phase: Phase,
    plan: Plan,
    /// For each group of the plan.
    locks: Vec<Option<Held>>,
    rules: PhantomData<R>,
}

impl<R: Rules> Coordinator<R> {
    /// A coordinator for a transaction. No other coordinator may have the same `nonce`.
    #[must_use]
    pub fn new(txn: Txn, nonce: u64) -> Coordinator<R> {
        let mut is_read_only = true;
        for_each_op(&txn, &mut |op| {
            is_read_only &= matches!(op.key_use(), KeyUse::Reads(_) | KeyUse::Nested(_))
        });
        Coordinator {
            txn,
            is_read_only,
            pinned: None,
            bytes_max: REQUEST_BYTES_MAX,
            may_be_stale: false,
            nonce,
            attempt: 0,
            conflicts: 0,
            is_queueing: false,
            obstacle: TxnError::Contended,
            phase: Phase::Idle,
            plan: Plan::default(),
            locks: Vec::new(),
            rules: PhantomData,
        }
    }

    /// Limits the request to one group. Its ranges then cover only that group's keys, and may name its revisions.
    #[must_use]
    pub fn pinned(self, pinned: Option<GroupId>) -> Coordinator<R> {
        Coordinator { pinned, ..self }
    }

    /// Keeps a write within what the member with the least memory can apply.
    #[cfg(feature = "server")]
    pub(crate) fn within(mut self, limits: crate::core::machine::EntryLimits) -> Coordinator<R> {
        if !self.is_read_only {
            // Each key counts with at least this size.
            let key_bytes = crate::core::machine::Usage::of_key(0, 0);
            self.bytes_max = self.bytes_max.min(limits.loaded_bytes).min(limits.removed_keys * key_bytes);
        }
        self
    }

    /// Lets a read within one group see any replica's state.
    #[must_use]
    pub fn may_be_stale(self, may_be_stale: bool) -> Coordinator<R> {
        Coordinator { may_be_stale, ..self }
    }

    /// Starts as a request that has met so many conflicts. Models reach the queues sooner with it.
    #[must_use]
    pub fn after_conflicts(self, conflicts: u32) -> Coordinator<R> {
        Coordinator { conflicts, ..self }
    }

    /// Whether no branch of the request writes.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// The id of this attempt. Its home is the group with the lowest number.
    fn id(&self) -> TxnId {
        TxnId { home: self.plan.scopes[0].0, nonce: self.nonce, attempt: self.attempt }
    }

    /// Refuses a request that is invalid in any store, or that a sharded cluster cannot run.
    fn check(&self) -> Result<(), TxnError> {
        let mut checked = self
            .txn
            .check_within(TXN_OPS_CEILING)
            .map_err(|refusal| TxnError::Refused(Refusal::Store(refusal)));
        for_each_op(&self.txn, &mut |op| match op {
            // A sharded cluster has no leases.
            Op::Put(put) if put.lease != LeaseId::NONE => checked = Err(TxnError::HasLease),
            // Each group counts its own revisions, so a revision means nothing without its group.
            Op::Range(_, Some(_)) if self.pinned.is_none() => checked = Err(TxnError::NeedsGroup),
            _ => {}
        });
        checked
    }

    fn round(&mut self, phase: Phase, calls: Vec<Call>) -> Step<Output> {
        self.phase = phase;
        Next::Round(calls).into()
    }

    /// Begins an attempt with the cheapest protocol that its groups and its earlier conflicts allow.
    fn begin(&mut self, map: &Map) -> Step<Output> {
        if let Err(error) = self.check() {
            return Next::Done(Err(error)).into();
        }
        let mut scopes = self.route(map);
        if let Some(pinned) = self.pinned
            && let Some(other) = scopes.keys().find(|group| **group != pinned)
        {
            return Next::Done(Err(TxnError::OtherGroup(*other))).into();
        }

        // A request that keeps meeting locks could starve, so it waits for its turn. A read tries longer without
        // locks, because they cost it log entries. At level 2 only a read can wait.
        let has_queues = map.level >= Level::QUEUES;
        let conflicts_max = if self.is_read_only { R::reads_before_locking() } else { 1 };
        let is_contended = self.conflicts >= conflicts_max;
        let waits_for_locks = is_contended && (self.is_read_only || has_queues);
        self.is_queueing = is_contended && has_queues;

        // One group runs a request in one step, which is atomic without locks.
        if scopes.len() == 1
            && !waits_for_locks
            && let Some((group, scope)) = scopes.pop_first()
        {
            return self.run(group, scope);
        }

        self.plan = Plan::new(&self.txn, scopes);
        // A read over several groups needs no locks if a second pass finds its keys unchanged.
        if self.is_read_only && !waits_for_locks {
            let parts = self.plan.parts::<R>(&self.txn);
            let calls = parts.map(|(group, part)| (group, Request::Read(Query::Probe(part)))).collect();
            return self.round(Phase::Probing, calls);
        }

        self.locks = alloc::vec![None; self.plan.scopes.len()];
        self.prepare()
    }

    /// The groups that this attempt asks, each with the slots that the request covers there.
    fn route(&self, map: &Map) -> BTreeMap<GroupId, Scope> {
        // The target of a move serves its slots before the map says so, and the meta group may have no quorum. So a
        // request that was turned away tries the target in every other attempt.
        let may_have_moved = map.level >= Level::QUEUES && self.obstacle == TxnError::Moving;
        if may_have_moved && self.pinned.is_none() && self.attempt % 2 == 1 {
            return groups_of(&self.txn, &map.switched(), self.pinned, self.bytes_max);
        }
        groups_of(&self.txn, map, self.pinned, self.bytes_max)
    }

    /// Sends the whole request to its only group.
    fn run(&mut self, group: GroupId, scope: Scope) -> Step<Output> {
        let txn = self.txn.clone();
        let request = if !self.is_read_only {
            Request::Propose(Command::Run { scope, txn })
        } else if self.may_be_stale && self.attempt == 0 {
            // Only the first attempt may be stale.
            // A replica that lags could refuse every retry for the same old reason.
            Request::StaleRead(Query::Run { scope, txn })
        } else {
            Request::Read(Query::Run { scope, txn })
        };
        self.round(Phase::Running(group), alloc::vec![(group, request)])
    }

    /// Whether this attempt lies within one group, and only keeps a place in the queue there before it runs.
    fn has_ticket(&self) -> bool {
        self.is_queueing && self.plan.scopes.len() == 1
    }

    /// Whether the next round asks each group for its lock.
    fn unprepared(&self) -> Vec<bool> {
        let is_one_by_one = if self.is_queueing {
            // All transactions wait in the order of the groups, so they cannot deadlock.
            R::queues_in_order() || !self.is_read_only
        } else {
            // A write locks its home first. Recovery takes a lock without one at the home for an abort.
            !self.is_read_only && self.locks[0].is_none() && !R::prepares_beside_home()
        };
        let mut is_due: Vec<bool> = self.locks.iter().map(|lock| !is_granted(lock.as_ref())).collect();
        if is_one_by_one && let Some(first) = is_due.iter().position(|is_due| *is_due) {
            is_due[first + 1..].fill(false);
        }
        is_due
    }

    /// The request that takes the lock of a part, or that asks whether the lock `held` is granted by now.
    fn ask_for_lock(&self, mut part: Part, held: Option<&Held>) -> Request {
        let txn = self.id();
        // A repeated `Prepare` finds the lock of the first one, and reports on it.
        if !self.is_queueing {
            return Request::Propose(Command::Prepare { txn, part, is_read_only: self.is_read_only });
        }

        // A ticket needs only the footprint. The `Run` after it brings the transaction.
        let is_ticket = self.has_ticket();
        if is_ticket {
            part.compares = Vec::new();
            part.ops = Vec::new();
        }
        match held {
            None => Request::Propose(Command::Enqueue { txn, part, is_ticket }),
            // The keys of a granted lock do not change, so any replica may answer.
            Some(held) => Request::StaleRead(Query::Turn { txn, index: held.prepared, part }),
        }
    }

    /// Asks for the locks that are due.
    fn prepare(&mut self) -> Step<Output> {
        debug_assert_eq!(
            self.locks.len(),
            self.plan.scopes.len(),
            "each group of the plan has a place for its lock"
        );
        let is_due = self.unprepared();
        let mut calls = Vec::new();
        for (at, (group, part)) in self.plan.parts::<R>(&self.txn).enumerate() {
            if is_due[at] {
                calls.push((group, self.ask_for_lock(part, self.locks[at].as_ref())));
            }
        }
        debug_assert!(!calls.is_empty(), "an attempt prepares only while it lacks a lock");
        self.round(Phase::Preparing, calls)
    }

    /// Notes the locks in the replies to [`prepare`](Self::prepare). Returns the replies that refuse one.
    fn note_locks(&mut self, replies: Vec<Reply>) -> Vec<Reply> {
        let asked = self.unprepared().into_iter().enumerate().filter(|(_, is_asked)| *is_asked);
        let mut refusals = Vec::new();
        for ((at, _), reply) in asked.zip(replies) {
            match reply {
                Reply::Prepared { index, verdicts } => {
                    self.locks[at] = Some(Held { prepared: index, verdicts })
                }
                // The lock is still queued.
                Reply::Waiting(_) => {}
                refusal => {
                    // The group may hold a lock all the same, and then it must be told of the abort.
                    let may_hold = self.locks[at].is_some() || refusal == Reply::Failed(Failure::Unknown);
                    self.locks[at] = may_hold.then_some(Held { prepared: Index::ZERO, verdicts: None });
                    refusals.push(refusal);
                }
            }
        }
        refusals
    }

    /// Decides after a round of [`prepare`](Self::prepare) whether to abort, to wait,
    /// to lock further groups or to go on.
    fn prepared(&mut self, replies: Vec<Reply>) -> Step<Output> {
        let asked = replies.len();
        let refusals = self.note_locks(replies);
        // A transaction takes effect in all its groups or in none, so one refusal ends the attempt.
        if !R::may_commit(asked - refusals.len(), asked) || self.locks[0].is_none() {
            return self.fail(refusals.first());
        }

        // Only an injected bug gets here with a refusal.
        if refusals.is_empty() {
            // A lock is queued behind another transaction's. The attempt keeps its place, and asks again.
            if self.locks.iter().flatten().any(|held| held.verdicts.is_none()) {
                self.phase = Phase::Queued;
                self.obstacle = TxnError::Contended;
                return Next::Pause(if self.is_queueing { Pause::Turn } else { Pause::Conflict }).into();
            }
            // The locks so far are granted, and further groups have not been asked yet.
            if self.locks.iter().any(Option::is_none) {
                return self.prepare();
            }
        }

        // The ticket has its turn, and holds back later locks while the request runs.
        if self.has_ticket() {
            let (group, scope) = self.plan.scopes[0].clone();
            return self.run(group, scope);
        }
        self.decide()
    }

    /// Chooses the operations to run from the verdicts of all groups, and commits to them.
    fn decide(&mut self) -> Step<Output> {
        let verdicts = self.locks.iter().map(|lock| lock.as_ref().and_then(|held| held.verdicts.as_deref()));
        // No group may refuse its part after the commit. So a put that needs a missing key is refused here.
        let Some(choice) = self.plan.choose(&self.txn, verdicts.map(Option::unwrap_or_default)) else {
            return self.fail(Some(&Reply::Refused(Refusal::Store(kv::Refusal::KeyNotFound))));
        };
        let txn = self.id();
        let record = self.record(&choice);

        // A read changes nothing, so it needs no record. Each group reads and unlocks.
        if self.is_read_only {
            let calls = record.into_iter().map(|vote| propose(vote.group, Command::Finish { txn, vote }));
            return self.round(Phase::Reading(choice), calls.collect());
        }

        // The write commits when the home logs its record. Recovery may abort it until then, so only an injected bug
        // answers the client earlier.
        let decide = alloc::vec![propose(txn.home, Command::Decide { txn, record })];
        if R::answers_before_decision()
            && let Some(answer) = self.answer(&choice, alloc::vec![Reply::Done; self.locks.len()])
        {
            return Step { background: decide, next: Next::Done(Ok(answer)) };
        }
        self.round(Phase::Deciding(choice), decide)
    }

    /// What each group must do for this choice. The home comes first.
    fn record(&self, choice: &Choice) -> Vec<Vote> {
        let votes = self.plan.scopes.iter().zip(&self.locks).map(|((group, scope), lock)| Vote {
            group: *group,
            prepared: lock.as_ref().map_or(Index::ZERO, |held| held.prepared),
            chosen: self.plan.chosen(scope, choice),
        });
        votes.collect()
    }

    /// Chooses the reads from the verdicts of the first pass. The second pass runs them, unless a group's keys have
    /// changed since its revision in the first.
    fn probed(&mut self, replies: &[Reply]) -> Step<Output> {
        let mut probes = Vec::new();
        for reply in replies {
            let Reply::Probed { revision, verdicts } = reply else { return self.fail(Some(reply)) };
            probes.push((*revision, &verdicts[..]));
        }

        let choice = self.plan.choose(&self.txn, probes.iter().map(|(_, verdicts)| *verdicts));
        let choice = choice.expect("only a put can be invalid");
        let calls = self.plan.parts::<R>(&self.txn).zip(probes).map(|((group, part), (since, _))| {
            let chosen = self.plan.chosen(&part.scope, &choice);
            (group, Request::Read(Query::Confirm { part, chosen, since }))
        });
        let calls = calls.collect();
        self.round(Phase::Reading(choice), calls)
    }

    /// Ends a read over several groups. Its results are consistent only if every group has confirmed or kept its keys,
    /// so any other reply ends the attempt.
    fn read(&mut self, choice: &Choice, replies: Vec<Reply>) -> Step<Output> {
        match replies.iter().find(|reply| !matches!(reply, Reply::Finished { .. })) {
            Some(refusal) => self.fail(Some(refusal)),
            None => Next::Done(self.answer(choice, replies).ok_or(TxnError::Unknown)).into(),
        }
    }

    /// Takes the home's reply to `Decide`, or to the `Abort` that asks for the outcome.
    /// `may_ask` is true for the former.
    fn decided(&mut self, choice: Choice, reply: Reply, may_ask: bool) -> Step<Output> {
        let txn = self.id();
        match reply {
            // The transaction has committed, and the home has run its part. The other groups follow.
            Reply::Finished { .. } | Reply::Committed(_) => {
                let others = self.record(&choice).into_iter().skip(1);
                let calls = others.map(|vote| propose(vote.group, Command::Finish { txn, vote })).collect();
                self.round(Phase::Finishing(choice, reply), calls)
            }
            // `Decide` may still arrive. `Abort` settles it: the home returns the record, or rules out a commit.
            Reply::Failed(Failure::Unknown) if may_ask => {
                self.round(Phase::Asking(choice), alloc::vec![propose(txn.home, Command::Abort(txn))])
            }
            // `Decide` will never be applied, so another attempt is safe.
            Reply::Failed(_) if may_ask => self.fail(Some(&reply)),
            // The home has neither the lock nor a record. Either the transaction was aborted, or another member has
            // finished it and deleted the record. Only an injected bug tries again, and may run it twice.
            Reply::Done | Reply::Removed if R::missing_record_means_aborted() => self.fail(None),
            // In both cases, no commit needs the locks that are left.
            Reply::Done | Reply::Removed => self.end(Err(TxnError::Unknown)),
            // The transaction may have committed, so its locks must stay for recovery.
            _ => Next::Done(Err(TxnError::Unknown)).into(),
        }
    }

    /// The transaction has committed. A group that has not answered keeps its lock until recovery finishes it.
    fn finished(&self, choice: &Choice, at_home: Reply, mut replies: Vec<Reply>) -> Step<Output> {
        debug_assert!(
            matches!(at_home, Reply::Finished { .. } | Reply::Committed(_)),
            "the other groups finish only after the home has committed"
        );
        let txn = self.id();
        // The record must outlive every lock. Without it, recovery would take a lock that is left for an abort.
        let mut background = Vec::new();
        if R::may_forget(replies.iter().all(has_finished)) {
            background.push(propose(txn.home, Command::Forget(txn)));
        }

        // If the client needs results that a group has not returned, it cannot be answered despite the commit.
        replies.insert(0, at_home);
        Step { background, next: Next::Done(self.answer(choice, replies).ok_or(TxnError::Unknown)) }
    }

    /// Joins the replies of all groups. Returns `None` if the outcome needs results that a group has not returned.
    fn answer(&self, choice: &Choice, replies: Vec<Reply>) -> Option<Answer> {
        let results = self.plan.scopes.iter().zip(replies).map(|((group, _), reply)| match reply {
            Reply::Finished { revision, outcomes } => ((*group, Some(revision)), Some(outcomes)),
            _ => ((*group, None), None),
        });
        let (revisions, outcomes): (Vec<_>, Vec<_>) = results.unzip();
        Some(Answer { outcome: self.plan.join(&self.txn, choice, outcomes.into_iter())?, revisions })
    }

    /// A command for each group that may hold a lock of this attempt.
    fn to_holders(&self, command: fn(TxnId) -> Command) -> Vec<Call> {
        let held = self.plan.scopes.iter().zip(&self.locks).filter(|(_, lock)| lock.is_some());
        held.map(|((group, _), _)| propose(*group, command(self.id()))).collect()
    }

    /// Ends the request, and releases its locks.
    fn end(&self, output: Output) -> Step<Output> {
        Step { background: self.releases(), next: Next::Done(output) }
    }

    /// Ends an attempt that can never commit, and tries again if that may help.
    fn fail(&mut self, reply: Option<&Reply>) -> Step<Output> {
        let (obstacle, pause) = match reply {
            // The request itself is at fault.
            Some(Reply::Refused(refusal)) => (TxnError::Refused(*refusal), None),
            Some(Reply::TooLarge) => (TxnError::TooLarge, None),
            // The map is stale, or the slots are frozen for a move.
            Some(Reply::NotOwner | Reply::Removed) => (TxnError::Moving, Some(Pause::Moved)),
            // The group is overloaded or full. The client learns that at once, and a retry adds no load.
            Some(Reply::Failed(failure @ Failure::Refused(raft::Refusal::Busy | raft::Refusal::NoRoom))) => {
                (TxnError::Unavailable(*failure), None)
            }
            // The entry is too large, and would be in every attempt.
            Some(Reply::Failed(failure @ Failure::Refused(raft::Refusal::InvalidProposal))) => {
                (TxnError::Unavailable(*failure), None)
            }
            // The call was a read, or it could only take a lock. So the request is known to have had no effect.
            Some(Reply::Failed(Failure::Unknown)) => {
                (TxnError::Unavailable(Failure::Lost), Some(Pause::Unavailable))
            }
            Some(Reply::Failed(failure)) => (TxnError::Unavailable(*failure), Some(Pause::Unavailable)),
            // Another transaction is in the way, or recovery has released a lock of this one.
            _ => (TxnError::Contended, Some(Pause::Conflict)),
        };

        // The next attempt has another id, so the late messages of this one cannot touch its locks.
        let background = self.releases();
        self.plan = Plan::default();
        self.locks = Vec::new();
        self.obstacle = obstacle;
        self.attempt += 1;
        self.conflicts += u32::from(obstacle == TxnError::Contended);
        Step { background, next: pause.map_or(Next::Done(Err(obstacle)), Next::Pause) }
    }
}

impl<R: Rules> Procedure for Coordinator<R> {
    type Output = Output;

    /// Passes the replies of the last round to the phase that sent it. Without a round under way, begins an attempt.
    fn step(&mut self, map: &Map, mut replies: Vec<Reply>) -> Step<Output> {
        let mut only = || replies.pop().expect("the round had one call");
        match take(&mut self.phase) {
            Phase::Idle => self.begin(map),
            Phase::Running(group) => match only() {
                Reply::Ran { revision, outcome } => {
                    self.end(Ok(Answer { outcome, revisions: alloc::vec![(group, Some(revision))] }))
                }
                // The write may have taken effect, so another attempt could run it twice.
                Reply::Failed(Failure::Unknown) if !self.is_read_only => self.end(Err(TxnError::Unknown)),
                refusal => self.fail(Some(&refusal)),
            },
            Phase::Probing => self.probed(&replies),
            Phase::Reading(choice) => self.read(&choice, replies),
            Phase::Preparing => self.prepared(replies),
            Phase::Queued => self.prepare(),
            Phase::Deciding(choice) => self.decided(choice, only(), true),
            Phase::Asking(choice) => self.decided(choice, only(), false),
            Phase::Finishing(choice, at_home) => self.finished(&choice, at_home, replies),
        }
    }

    fn give_up(&self) -> Output {
        Err(self.obstacle)
    }

    fn releases(&self) -> Vec<Call> {
        self.to_holders(Command::Abort)
    }

    fn renewals(&self) -> Vec<Call> {
        // Only a lock from `Enqueue` can be renewed.
        if self.is_queueing { self.to_holders(Command::Renew) } else { Vec::new() }
    }
}
