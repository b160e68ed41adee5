//! Drives the production procedures, and carries their requests and replies.
//!
//! A request or a reply may be lost or late. Every request but `Run` may also arrive twice.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use super::{Shards, TICK_MS};
use crate::core::auth::Caller;
use crate::core::machine::OpOutcome;
use crate::core::replica::Failure;
use crate::core::shard::{
    Answer, Call, Change, Command, Coordinator, GroupId, Job, Map, Next, Pause, Procedure, Reply, Request,
    Rules, Step, TxnError, control,
};
use crate::sim::isolation::workload::{Operation, Outcome};
use crate::sim::servers::Situation;

/// How long a task waits for the replies of one round.
const ROUND_MS: u64 = 320;

/// After how many pauses a task gives up.
const PAUSES_MAX: u32 = 12;

/// What a task does.
pub(super) enum Work<R> {
    /// Runs a request of a client.
    Client(Box<Operation>, Box<Coordinator<R>>),
    Control(control::Task<R>),
    /// Copies the accounts to a group, if it has older ones.
    CopyAccounts(Option<Call>),
}

pub(super) struct Task<R> {
    work: Work<R>,
    caller: Option<Caller>,
    /// It may be stale.
    map: Map,
    /// The number of steps so far. It tells late replies from current ones.
    round: u32,
    pauses: u32,
    replies: Vec<Option<Reply>>,
}

/// The call of a round that waits for a reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter {
    task: u64,
    round: u32,
    call: usize,
    /// A failure of one copy says nothing about the other.
    is_duplicated: bool,
}

/// A request on its way to a group.
#[derive(Clone)]
pub(super) struct Envelope {
    pub(super) call: Call,
    /// A request without a caller is a member's own.
    pub(super) caller: Option<Caller>,
    pub(super) waiter: Option<Waiter>,
}

pub(super) enum Event {
    Request(Envelope),
    Reply(Waiter, Reply),
    /// Ends a pause, or the wait for the replies of a round.
    Wake {
        task: u64,
        round: u32,
    },
}

/// The result of a task.
#[derive(Debug)]
enum Output {
    Client(Result<Answer, TxnError>),
    Control(control::Outcome),
}

/// The output of a task that ends without a result.
const UNFINISHED: Output = Output::Control(control::Outcome::Unfinished);

pub(super) fn change(change: Change) -> Call {
    (GroupId::META, Request::Propose(Command::Map(change)))
}

impl<R: Rules> Work<R> {
    fn step(&mut self, map: &Map, replies: Vec<Reply>) -> Step<Output> {
        match (self, &replies[..]) {
            (Work::Client(_, coordinator), _) => coordinator.step(map, replies).map(Output::Client),
            (Work::Control(task), _) => task.step(map, replies).map(Output::Control),
            (Work::CopyAccounts(Some(call)), []) => Next::Round(vec![call.clone()]).into(),
            (Work::CopyAccounts(_), [] | [Reply::Done | Reply::Removed]) => {
                Next::Done(Output::Control(control::Outcome::AccountsCopied)).into()
            }
            (Work::CopyAccounts(_), _) => Next::Pause(Pause::Unavailable).into(),
        }
    }

    /// The requests that release what it holds, and its result.
    fn give_up(&self) -> (Vec<Call>, Output) {
        match self {
            Work::Client(_, coordinator) => (coordinator.releases(), Output::Client(coordinator.give_up())),
            Work::Control(task) => (task.releases(), Output::Control(task.give_up())),
            Work::CopyAccounts(_) => (Vec::new(), UNFINISHED),
        }
    }
}

/// What a task's result tells its client: an answer, a refusal, or nothing certain.
fn outcome(output: Output) -> Outcome {
    match output {
        Output::Client(Ok(Answer { outcome, revisions })) => {
            let rows = outcome.outcomes.into_iter().flat_map(|outcome| match outcome {
                OpOutcome::Range(range) => range.kvs,
                _ => Vec::new(),
            });
            Outcome::Answered {
                succeeded: outcome.succeeded,
                rows: rows.collect(),
                spans_groups: revisions.len() > 1,
            }
        }
        Output::Client(Err(TxnError::Unknown)) | Output::Control(_) => Outcome::Unknown,
        Output::Client(Err(_)) => Outcome::Refused,
    }
}

impl<R: Rules> Shards<R> {
    fn schedule(&mut self, delay_ms: u64, event: Event) {
        let number = self.next_number();
        self.events.insert((self.now_ms + delay_ms, number), event);
    }

    /// Sends a request or a reply over the network.
    fn transmit(&mut self, event: Event) {
        if self.random.chance(self.rates.loss) {
            return self.count(Situation::MessageLost);
        }

        // A delayed message may arrive after its round has timed out.
        let delay_ms_max = if self.random.chance(self.rates.delay) { 2 * ROUND_MS } else { 3 * TICK_MS };
        let delay_ms = self.random.below(delay_ms_max);
        self.schedule(delay_ms, event);
    }

    /// Sends a member's own request, whose reply does not matter.
    pub(super) fn send(&mut self, call: Call) {
        self.send_as(call, None, None);
    }

    /// Sends a request as `caller`, and sometimes schedules a duplicate of it.
    fn send_as(&mut self, call: Call, caller: Option<Caller>, waiter: Option<Waiter>) {
        self.remember(&call);
        let (_, request) = &call;
        // A second `Run` would run its transaction again. All other requests must tolerate a duplicate.
        let is_run = matches!(request, Request::Propose(Command::Run { .. }));
        let is_duplicated = !is_run && self.random.chance(self.rates.duplication);
        let waiter = waiter.map(|waiter| Waiter { is_duplicated, ..waiter });
        let envelope = Envelope { call, caller, waiter };
        if is_duplicated {
            self.count(Situation::RequestDuplicated);
            let delay_ms = self.random.below(ROUND_MS);
            self.schedule(delay_ms, Event::Request(envelope.clone()));
        }
        self.transmit(Event::Request(envelope));
    }

    pub(super) fn reply(&mut self, waiter: Option<Waiter>, reply: Reply) {
        let Some(waiter) = waiter else { return };

        // The other copy of a duplicated request may still take effect.
        let is_unknown = waiter.is_duplicated && matches!(reply, Reply::Failed(_));
        self.transmit(Event::Reply(waiter, if is_unknown { Reply::Failed(Failure::Unknown) } else { reply }));
    }

    /// Handles an event of a task, or keeps a request for its group.
    pub(super) fn handle(&mut self, event: Event) {
        match event {
            Event::Request(envelope) => self.arrived.push(envelope),
            Event::Reply(Waiter { task: id, round, call, .. }, reply) => {
                self.trace(format_args!("task {id} gets for call {call} of round {round}: {reply:?}"));
                self.count_reply(&reply);
                let Some(task) = self.tasks.get_mut(&id).filter(|task| task.round == round) else { return };

                // Of the replies to a duplicated request, the first counts.
                task.replies[call].get_or_insert(reply);
                if task.replies.iter().all(Option::is_some) {
                    self.advance(id);
                }
            }
            Event::Wake { task, round } => {
                if self.tasks.get(&task).is_some_and(|task| task.round == round) {
                    self.advance(task);
                }
            }
        }
    }

    fn count_reply(&mut self, reply: &Reply) {
        self.count(match reply {
            Reply::Conflict => Situation::Conflict,
            Reply::NotOwner => Situation::WrongGroupAsked,
            Reply::Removed => Situation::RemovedGroupAsked,
            Reply::Committed(_) => Situation::CommitFound,
            Reply::Prepared { verdicts: None, .. } => Situation::ReaderQueued,
            _ => return,
        });
    }

    pub(super) fn spawn(&mut self, work: Work<R>, job: Option<Job>, caller: Option<Caller>, map: Map) {
        let id = self.next_number();
        if let Some(job) = job {
            self.jobs.insert(id, job);
        }
        if let Work::Client(operation, _) = &work {
            self.trace(format_args!("task {id} runs T{}", operation.invoked));
        }
        self.tasks.insert(id, Task { work, caller, map, round: 0, pauses: 0, replies: Vec::new() });
        self.advance(id);
    }

    /// Takes one step of a task. The outcome of each call without a reply is unknown.
    fn advance(&mut self, id: u64) {
        let Some(mut task) = self.tasks.remove(&id) else { return };
        if self.random.chance(self.rates.kill) {
            self.trace(format_args!("task {id} is killed"));
            self.count(if matches!(task.work, Work::Client(..)) {
                Situation::CoordinatorKilled
            } else {
                Situation::ProcedureKilled
            });
            return self.end(id, task, UNFINISHED);
        }
        let replies = task.replies.drain(..).map(|reply| reply.unwrap_or(Reply::Failed(Failure::Unknown)));
        let Step { background, next } = task.work.step(&task.map, replies.collect());
        background.into_iter().for_each(|call| self.send_as(call, task.caller.clone(), None));
        task.round += 1;
        let round = task.round;
        let wait_ms = match next {
            Next::Done(output) => return self.end(id, task, output),
            Next::Pause(_) if task.pauses == PAUSES_MAX => {
                let (releases, output) = task.work.give_up();
                releases.into_iter().for_each(|call| self.send(call));
                return self.end(id, task, output);
            }
            Next::Pause(pause) => self.begin_pause(&mut task, pause),
            Next::Round(calls) => self.send_round(id, &mut task, calls),
        };
        self.schedule(wait_ms, Event::Wake { task: id, round });
        self.tasks.insert(id, task);
    }

    /// Returns how many milliseconds the task pauses.
    fn begin_pause(&mut self, task: &mut Task<R>, pause: Pause) -> u64 {
        if pause == Pause::Moved {
            task.map.clone_from(&self.map);
        }
        task.pauses += 1;
        let pause_ms = pause.duration(task.pauses - 1, self.random.next_u64()).as_millis() as u64;
        match (pause, &task.work) {
            // Safety must not depend on a pause, so these are cut short.
            (Pause::Grace | Pause::NoRoom, _) => self.random.below(pause_ms / 8),
            // The replicas here answer at once, so the task does their waiting.
            (Pause::Turn, Work::Client(_, coordinator)) => {
                if task.pauses.is_multiple_of(3) {
                    coordinator.renewals().into_iter().for_each(|call| self.send(call));
                }
                TICK_MS * u64::from(task.pauses)
            }
            _ => pause_ms,
        }
    }

    /// Sends the calls of a task's next round. Returns how many milliseconds the task waits for the replies.
    fn send_round(&mut self, id: u64, task: &mut Task<R>, calls: Vec<Call>) -> u64 {
        task.replies = vec![None; calls.len()];
        for (at, call) in calls.into_iter().enumerate() {
            let waiter = Waiter { task: id, round: task.round, call: at, is_duplicated: false };
            self.send_as(call, task.caller.clone(), Some(waiter));
        }
        if task.replies.is_empty() { 0 } else { ROUND_MS }
    }

    /// Gives a task's result to the control plane or to the workload.
    fn end(&mut self, id: u64, Task { work, map, .. }: Task<R>, output: Output) {
        if let (Some(job), Output::Control(outcome)) = (self.jobs.remove(&id), &output) {
            self.ended.push(control::Input::Ended(job, *outcome));
        }
        let Work::Client(operation, _) = work else { return };
        self.trace(format_args!("T{} ends: {output:?}", operation.invoked));
        let seen = self.workload.complete(*operation, outcome(output));
        self.idle_clients.push((map, seen));
    }
}
