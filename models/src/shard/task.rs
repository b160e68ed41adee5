//! A production procedure, and the calls of its current round. This stands in for the server's driver.

use dkv::machine::{Txn, TxnOutcome};
use dkv::shard::{
    Call, Coordinator, GroupId, Map, Move, Mover, Next, Procedure, Recovery, Reply, Step, TxnError, TxnId,
};

use super::bugs::Injected;
use super::history::without_revisions;
use crate::support::hashed::Hashed;

/// What a task works on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Role {
    Client(usize),
    Recovery(TxnId, GroupId),
    Mover(u64),
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Work {
    Coordinator(Box<Coordinator<Injected>>),
    Recovery(Recovery<Injected>),
    Mover(Mover),
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Progress {
    Sent,
    /// A copy is in the network or has applied, so the call can no longer fail without effect.
    Doubled,
    Replied(Hashed<Reply>),
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Task {
    pub(super) role: Role,
    work: Work,
    /// Empty before a coordinator's first step, and while it pauses.
    pub(super) round: Vec<(Hashed<Call>, Progress)>,
}

/// A task after an event.
#[derive(Default)]
pub(super) struct Stepped {
    /// `None` if it has ended.
    pub(super) task: Option<Hashed<Task>>,
    pub(super) background: Vec<Hashed<Call>>,
    /// A coordinator's result. At a pause, this is the result if it gave up.
    pub(super) result: Option<Result<TxnOutcome, TxnError>>,
}

impl Task {
    pub(super) fn coordinator(client: usize, txn: Txn, is_contended: bool) -> Task {
        let work = Work::Coordinator(Box::new(
            Coordinator::new(txn, client as u64 + 1).after_conflicts(is_contended.into()),
        ));
        Task { role: Role::Client(client), work, round: Vec::new() }
    }

    pub(super) fn recovery(txn: TxnId, group: GroupId) -> Task {
        let work = Work::Recovery(Recovery::new(txn, group));
        Task { role: Role::Recovery(txn, group), work, round: Vec::new() }
    }

    pub(super) fn mover(intent: &Move) -> Task {
        Task {
            role: Role::Mover(intent.epoch),
            work: Work::Mover(Mover::new(intent.clone())),
            round: Vec::new(),
        }
    }

    /// The calls that have no reply yet, with their positions in the round.
    pub(super) fn pending(&self) -> impl Iterator<Item = (usize, &Hashed<Call>, &Progress)> {
        let calls = self.round.iter().enumerate().map(|(at, (call, progress))| (at, call, progress));
        calls.filter(|(.., progress)| !matches!(progress, Progress::Replied(_)))
    }

    /// Steps the procedure if its round is complete. Only a coordinator stops at a pause: it may go on with another
    /// map.
    pub(super) fn advance(mut self, map: &Map) -> Stepped {
        let mut stepped = Stepped::default();
        while self.pending().next().is_none() {
            let replies = self.round.drain(..).filter_map(|(_, progress)| match progress {
                Progress::Replied(reply) => Some(Reply::clone(&reply)),
                _ => None,
            });
            let replies = replies.collect();
            let has_ended = match &mut self.work {
                Work::Recovery(it) => send(it.step(map, replies), &mut self.round, &mut stepped).is_some(),
                Work::Mover(it) => {
                    let is_complete = send(it.step(map, replies), &mut self.round, &mut stepped);
                    assert!(
                        is_complete != Some(false) && !it.give_up(),
                        "a move is complete unless its mover gives up"
                    );
                    is_complete.is_some()
                }
                // At a pause the client may give up, so the model also checks the result that it would then get.
                Work::Coordinator(it) => {
                    let step = it.step(map, replies);
                    let given_up = matches!(step.next, Next::Pause(_)).then(|| it.give_up());
                    let output = send(step, &mut self.round, &mut stepped);
                    let has_ended = output.is_some();
                    let result = output.or(given_up);
                    stepped.result = result.map(|result| result.map(|it| without_revisions(it.outcome)));
                    has_ended
                }
            };
            if has_ended {
                return stepped;
            } else if stepped.result.is_some() {
                break;
            }
        }
        Stepped { task: Some(self.into()), ..stepped }
    }
}

/// Sends the calls of a step. Returns the procedure's output if it has ended.
fn send<T>(step: Step<T>, round: &mut Vec<(Hashed<Call>, Progress)>, stepped: &mut Stepped) -> Option<T> {
    stepped.background.extend(step.background.into_iter().map(Hashed::from));
    match step.next {
        Next::Round(calls) => round.extend(calls.into_iter().map(|call| (call.into(), Progress::Sent))),
        Next::Done(output) => return Some(output),
        _ => {}
    }
    None
}
