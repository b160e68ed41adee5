//! Runs one event on one member, using the production replica and the executor of [`dkv::cluster::Member`].
//!
//! The result of [`run`] depends only on the member and the event, so it can be cached. An event is one step
//! of the cluster. The step includes the receipts of an instant disk and whatever the executor reports at
//! once.
//!
//! This file checks what one member can show alone: the step invariants between any two inputs, and that
//! nothing is sent or applied before it is durable. `invariants.rs` checks the whole cluster at the end of
//! the step.
//!
//! With an instant disk, one step can hold two commits of which the first ends a joint phase. Both are
//! checked at the end of the step: the joint phase against both majorities, and the rest against the new one.
//! A check after each receipt would slow down the network configurations. Membership changes are also
//! explored with explicit disks, where each receipt is its own step.

use dkv::cluster::Shipped;
use dkv::cluster::invariants::{Before, applies_only_durable, leaves_only_durable};
use dkv::kv::{self, Response};
use dkv::raft::invariants::{Verdict, check_step};
use dkv::raft::{Index, NodeId, RequestId};
use dkv::replica::{Answer, Reply, Request, StateMachine};

use crate::bugs::Injected;
use crate::cluster::coverage::{self, PreState};
use crate::cluster::member::{ClientAnswer, Effects, Event, Executor, Input, Member, Outcome, Subject};
use crate::configurations::{Configuration, DiskSync};
use crate::inputs::commands::Packet;
use crate::inputs::requests;
use crate::properties::{NO_PANIC, PropertyFailure};
use crate::support::guard::guarded;

/// Implements [`Subject`] for a type, given the rules of its store.
macro_rules! subject {
    ($subject:ty, $store:ty) => {
        impl Subject for $subject {
            type Store = $store;

            fn run(
                configuration: &Configuration,
                sync: DiskSync,
                member: &mut Member<Self>,
                event: &Event,
                outcome: &mut Outcome<Self>,
            ) {
                run(configuration, sync, member, event, outcome);
            }
        }
    };
}

subject!(Shipped, kv::Shipped);
subject!(Injected, Injected);

/// One input of a replica and its effects, as an observer sees them before the effects are executed.
pub struct ObservedInput<'a, P: Subject> {
    /// The input, or `None` if the member has just started.
    pub input: Option<&'a Input>,
    /// The effects that the replica requests.
    pub effects: &'a Effects,
    /// The member, with the replica after the input and the disk before the effects.
    pub executor: &'a Executor<P>,
}

type Observer<'a, P> = &'a mut dyn FnMut(&ObservedInput<'_, P>);

/// Runs `event` on `member` and overwrites `outcome`. A panic becomes a violation in `outcome`, and leaves `member` in
/// an invalid state.
pub fn run<P: Subject>(
    configuration: &Configuration,
    sync: DiskSync,
    member: &mut Member<P>,
    event: &Event,
    outcome: &mut Outcome<P>,
) {
    run_observed(configuration, sync, member, event, outcome, None);
}

/// Like [`run`], but passes every input of the replica to `observer`.
///
/// # Errors
/// The member violated a local invariant or panicked.
pub fn observe<P: Subject>(
    configuration: &Configuration,
    sync: DiskSync,
    member: &mut Member<P>,
    event: &Event,
    observer: Observer<'_, P>,
) -> Result<(), PropertyFailure> {
    let mut outcome = Outcome::default();
    run_observed(configuration, sync, member, event, &mut outcome, Some(observer));
    outcome.verdict
}

/// Runs one event on a member and overwrites `outcome` with the result. A panic becomes a violation of `no_panic`.
#[inline(never)]
fn run_observed<P: Subject>(
    configuration: &Configuration,
    sync: DiskSync,
    member: &mut Member<P>,
    event: &Event,
    outcome: &mut Outcome<P>,
    observer: Option<Observer<'_, P>>,
) {
    outcome.midway = None;
    outcome.verdict = Ok(());
    outcome.sent.clear();
    outcome.told.clear();

    let run = || {
        let before = PreState::of(member);
        let commit_before = member.node().map(|node| node.commit_index());
        let executor = &mut member.executor;
        let has_written = matches!(event, Event::Persisted(_) | Event::Crash(_));
        let mut runner = StepRunner { sync, commit_before, has_written, executor, outcome, observer };
        runner.handle(configuration, event);

        let has_written = runner.has_written;
        outcome.before = member.update_summary(has_written);
        let summary = outcome.before.as_ref().unwrap_or(&member.summary);
        outcome.noted =
            coverage::witnesses_of_step(summary, &before, member, event, &outcome.sent, &outcome.told);
    };

    if let Err(detail) = guarded(run) {
        *outcome =
            Outcome { verdict: Err(PropertyFailure { property: NO_PANIC, detail }), ..Outcome::default() };
    }
}

/// One step of a member in progress.
struct StepRunner<'a, 'o, P: Subject> {
    sync: DiskSync,
    commit_before: Option<Index>,
    /// Whether the contents of the disk may have changed.
    has_written: bool,
    executor: &'a mut Executor<P>,
    outcome: &'a mut Outcome<P>,
    observer: Option<Observer<'o, P>>,
}

impl<P: Subject> StepRunner<'_, '_, P> {
    /// Passes an event to the member's executor or replica, and then processes the inputs that result.
    fn handle(&mut self, configuration: &Configuration, event: &Event) {
        let Configuration { limits, snapshots, .. } = configuration;
        // A member that is down gets no requests, so the fallback id is never used.
        let own = self.executor.replica().map_or(NodeId(0), |replica| replica.node().id());
        let known = |request: &RequestId| requests::known_to(own, *request);
        let input = match event {
            Event::Crash(keep) => return self.executor.crash(*keep),
            Event::Damage => return self.executor.lose_staged(),
            Event::Restart(id) => {
                match self.executor.restart(*id, *limits, *snapshots) {
                    Ok(mut effects) => {
                        let before = Before::started(self.executor.replica().expect("it has just started"));
                        self.check_and_execute(&before, None, &mut effects);
                    }
                    Err(fault) => self.record_fault(&fault),
                }
                return self.drain();
            }
            Event::Work(worker) => {
                self.executor.work(*worker, &mut self.outcome.inputs);
                self.check_fault();
                return self.drain();
            }
            Event::Persisted(count) => {
                self.executor.sync(*count as usize);
                Input::Persisted(*count)
            }
            Event::Packet(packet) => Input::Packet(Packet::clone(packet)),
            Event::Propose(request, command) => {
                Input::Request(Request::Propose(vec![(known(request), *command)]))
            }
            Event::ProposeTogether(first, count) => {
                let numbers = *first..first + count;
                let commands = numbers
                    .map(|number| (known(&requests::proposal(number, 0)), configuration.command(number)));
                Input::Request(Request::Propose(commands.collect()))
            }
            Event::Cancel(request) => Input::Cancel(known(request)),
            Event::Read(request) => Input::Request(Request::Read(known(request))),
            Event::Timeout(timer) => Input::Timeout(*timer),
            Event::Change(request, number) => {
                let changes = configuration.changes[*number].to_vec();
                Input::Request(Request::ChangeMembers(known(request), changes))
            }
            Event::Transfer(request, to) => Input::Request(Request::TransferLeadership(known(request), *to)),
            Event::Compact => Input::Compact,
        };
        self.feed(input);
        self.drain();
    }

    /// Feeds the executor's immediate reports to the replica, until none is left.
    fn drain(&mut self) {
        while let Some(input) = self.outcome.inputs.pop_front() {
            self.feed(input);
        }
    }

    /// Feeds one input to the replica and executes its effects.
    fn feed(&mut self, input: Input) {
        let Some(replica) = self.executor.replica() else { return };
        let before = Before::of(replica, &input);

        // This input may purge entries that were committed in the same step. The ledger has not seen them, so keep a
        // copy of the member that still has them.
        if matches!(input, Input::SnapshotWritten { .. })
            && self.commit_before.is_some_and(|commit| before.vitals.commit > commit)
        {
            self.outcome.midway = Some(Box::new(Member::new(self.executor.clone())));
        }

        let seen = self.observer.is_some().then(|| Box::new(input.clone()));
        if let Some(effects) = &mut self.executor.step(input) {
            self.check_and_execute(&before, seen.as_deref(), effects);
        }
    }

    /// Checks the local invariants, and then executes the effects of one input.
    fn check_and_execute(&mut self, before: &Before, input: Option<&Input>, effects: &mut Effects) {
        if let Some(observer) = &mut self.observer {
            observer(&ObservedInput { input, effects, executor: self.executor });
        }

        let id = before.vitals.id;
        let check = || -> Verdict {
            let replica = self.executor.replica().expect("it has just stepped");
            let disk = self.executor.disk().synced();
            check_step(&before.vitals, replica.node())?;
            before.judge(replica, effects)?;
            effects.messages.iter().try_for_each(|left| leaves_only_durable(replica.node(), left, disk))?;
            applies_only_durable(replica.node(), effects.apply, disk)
        };
        if let Err(violation) = check()
            && self.outcome.verdict.is_ok()
        {
            self.outcome.verdict = Err(PropertyFailure::from(violation));
        }

        let is_persisted = effects.write.is_some() && self.sync == DiskSync::Instant;
        if is_persisted {
            self.outcome.inputs.push_back(Input::Persisted(1));
        }
        self.executor
            .execute(id, effects, &mut self.outcome.inputs, |packet| self.outcome.sent.push(packet.into()));
        if is_persisted {
            self.executor.sync(1);
            self.has_written = true;
        }

        if !effects.answers.is_empty() {
            self.record_answers(id, std::mem::take(&mut effects.answers));
        }
        self.check_fault();
    }

    /// Records the answers to clients. For a read, it also records what the store holds at this moment.
    fn record_answers(&mut self, id: NodeId, answers: Vec<Answer<Response>>) {
        let machine = self.executor.machine();
        for answer in answers {
            let answer = Answer { request: requests::known_as(id, answer.request), ..answer };
            let is_read = matches!(answer.outcome, Ok(Reply::Read { .. }));
            let view = is_read.then(|| (machine.applied(), machine.query(&())));
            self.outcome.told.push(ClientAnswer { answer, view });
        }
    }

    fn check_fault(&mut self) {
        if let Some(fault) = self.executor.fault().map(str::to_owned) {
            self.record_fault(&fault);
        }
    }

    /// Records a fatal error of the replica. It counts as a panic.
    fn record_fault(&mut self, fault: &str) {
        if self.outcome.verdict.is_ok() {
            self.outcome.verdict =
                Err(PropertyFailure { property: NO_PANIC, detail: format!("the replica stopped: {fault}") });
        }
    }
}
