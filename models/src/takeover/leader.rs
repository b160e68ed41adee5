//! The leader's sessions. This restates the order of the server's calls, and takes each decision from the production code.

use std::mem;

use dkv::kv::Revision;
use dkv::takeover::{Batcher, Command, Event, Next, Phase, Progress, Step, lease_step};

use super::Checked;
use super::bugs::Injected;
use super::etcd::Etcd;
use super::state::{LeaderAction, Poll, Request, Session, Stage, State, Task};
use super::store::Store;
use crate::machine::{IN_MEMORY, ensure};

/// Ends an attempt. No decision reads the reason, so all have the same.
pub(super) fn cancel(attempt: u32) -> Command {
    Command::Cancel { attempt, reason: String::new() }
}

impl Session {
    fn propose(&mut self, task: Task, command: Command) {
        let place = self.proposals.partition_point(|(other, _)| *other <= task);
        self.proposals.insert(place, (task, command.into()));
    }

    fn propose_steps(&mut self, task: Task, steps: impl IntoIterator<Item = Step>) {
        for step in steps {
            self.propose(task, Command::Step { session: self.id, step });
        }
    }

    fn waits(&self, task: Task) -> bool {
        self.proposals.iter().any(|(other, _)| *other == task)
    }

    /// Goes on after all proposals of [`Task::Keys`] are applied.
    fn next_stage(&mut self, store: &Store, etcd: &Etcd) {
        let state = store.takeover();
        let mut batcher = Batcher::new(store.view()).expect(IN_MEMORY);
        let needs_copy = state.phase == Phase::Copying || store.revision().0 < etcd.compacted;
        match &self.stage {
            Stage::Opening if needs_copy => self.stage = Stage::NeedsSnapshot,
            Stage::Opening | Stage::Ending => {
                let known = store.revision().0;
                self.stage = Stage::Watching { batcher, from: known, known };
            }
            Stage::Preparing(_) if state.clearing.is_some() => self.propose_steps(Task::Keys, [Step::Clear]),
            Stage::Preparing(snapshot) => {
                let mut steps = batches(&mut batcher, snapshot.rows());
                steps.push(batcher.end(snapshot.revision(), Revision(snapshot.compacted)));
                self.propose_steps(Task::Keys, steps);
                self.stage = Stage::Ending;
            }
            Stage::NeedsSnapshot | Stage::Watching { .. } => {}
        }
    }
}

fn batches(batcher: &mut Batcher, events: impl Iterator<Item = Event>) -> Vec<Step> {
    let mut steps = Vec::from_iter(events.filter_map(|event| batcher.push(event)));
    steps.extend(batcher.flush());
    steps
}

impl State {
    /// What the leader can do, without its faults.
    pub(super) fn leader_actions(&self) -> Vec<LeaderAction> {
        let state = self.store.takeover();
        let Some(session) = &self.session else {
            return Vec::from_iter(state.phase.is_running().then_some(LeaderAction::Open));
        };
        let oldest = session.proposals.chunk_by(|one, other| one.0 == other.0).map(|of_task| &of_task[0]);
        let mut actions =
            Vec::from_iter(oldest.map(|(task, command)| LeaderAction::Commit(*task, command.clone())));
        if session.stage != Stage::Opening && state.session != Some(session.id) {
            actions.push(LeaderAction::FindSessionClosed);
        }
        if session.stage == Stage::NeedsSnapshot {
            actions.push(LeaderAction::TakeSnapshot);
        }

        let Stage::Watching { from, known, .. } = session.stage else { return actions };
        if from < self.etcd.compacted {
            actions.push(LeaderAction::FindWatchCompacted);
        } else {
            actions.extend((known + 1..=self.etcd.revision().0).map(LeaderAction::Receive));
        }
        if !session.waits(Task::Accounts) && self.store.accounts_mark() != self.etcd.accounts_mark() {
            actions.push(LeaderAction::CopyAccounts);
        }
        if session.waits(Task::Poll) {
            return actions;
        }
        match &session.poll {
            Poll::Idle => {
                if state.phase == Phase::Switching {
                    actions.extend(self.switch_action(state.attempts, &Progress::Begun));
                }
                if self.store.leases() != self.etcd.leases {
                    actions.push(LeaderAction::ListLeases);
                }
                if self.store.compacted() < self.etcd.compacted.min(self.store.revision().0) {
                    actions.push(LeaderAction::CopyCompaction);
                }
            }
            Poll::Listed(_) => actions.push(LeaderAction::CopyLeases),
            Poll::Fencing(..) => actions.push(LeaderAction::ConfirmFence),
            Poll::Switching(attempt, progress) => actions.extend(self.switch_action(*attempt, progress)),
        }
        actions
    }

    fn switch_action(&self, attempt: u32, progress: &Progress) -> Option<LeaderAction> {
        match progress.next::<Injected>(attempt, self.store.view()).expect(IN_MEMORY) {
            Next::Await(_) => None,
            next => Some(LeaderAction::Switch(attempt, next)),
        }
    }

    pub(super) fn leader_faults(&self) -> Vec<LeaderAction> {
        let mut actions = Vec::new();
        let Some(session) = &self.session else { return actions };
        if self.budget.crashes > 0 {
            actions.push(LeaderAction::Crash);
        }
        // The loss of the last proposal only ends the session, as a crash does.
        if self.budget.delayed_batches > 0 && matches!(session.proposals[..], [_, (Task::Keys, _), ..]) {
            actions.push(LeaderAction::DelayBatch);
        }
        let is_switching = matches!(session.poll, Poll::Fencing(..) | Poll::Switching(..));
        if self.budget.cancels > 0 && is_switching && !session.waits(Task::Poll) {
            actions.push(LeaderAction::TimeOut);
        }
        actions
    }

    /// A leader that has nothing to do has caught up, and holds no writes.
    pub(super) fn check_idle_leader(&self) -> Checked {
        let phase = Phase::of(self.store.view()).expect(IN_MEMORY);
        let has_caught_up = phase == Phase::Following && self.store.revision() == self.etcd.revision();
        let is_stuck = phase.is_running() && !has_caught_up && self.leader_actions().is_empty();
        ensure!(leader_is_never_stuck, !is_stuck, "the leader is idle while {}", phase.name());
        Ok(())
    }

    pub(super) fn lead(&mut self, action: LeaderAction) -> Checked {
        let session = self.session.get_or_insert_with(|| {
            // A number that nothing refers to is as good as one that was never used.
            let late = self.late.iter().filter_map(|request| match request {
                Request::Proposal(command) => session_of(command),
                _ => None,
            });
            let used = Vec::from_iter(late.chain(self.store.takeover().session));
            let id = (1..u64::MAX).find(|id| !used.contains(id)).expect("few numbers are in use");
            Session { id, stage: Stage::Opening, poll: Poll::Idle, proposals: Vec::new() }
        });
        let etcd = &self.etcd;
        let compacted = Revision(etcd.compacted);
        match action {
            LeaderAction::Open => session.propose(Task::Keys, Command::Open(session.id)),
            LeaderAction::TakeSnapshot => {
                session
                    .propose_steps(Task::Keys, [Step::Begin { compacted, accounts: etcd.accounts.clone() }]);
                session.stage = Stage::Preparing(etcd.clone());
            }
            LeaderAction::Receive(last) => {
                let Stage::Watching { batcher, from, known } = &mut session.stage else {
                    panic!("it has no watch")
                };
                let steps = batches(batcher, etcd.events(*from..=last));
                *from = last + 1;
                *known = last;
                session.propose_steps(Task::Keys, steps);
            }
            LeaderAction::FindWatchCompacted => {
                self.end_session();
                self.shown = Some("compaction_passes_follower");
            }
            LeaderAction::FindSessionClosed => self.end_session(),
            LeaderAction::Commit(task, command) => self.answer(task, &command)?,
            LeaderAction::DelayBatch => {
                self.budget.delayed_batches -= 1;
                let (_, batch) = session.proposals.remove(0);
                self.late.insert(Request::Proposal(batch));
            }
            LeaderAction::ListLeases => session.poll = Poll::Listed(etcd.leases.clone()),
            LeaderAction::CopyLeases => {
                let Poll::Listed(leases) = mem::replace(&mut session.poll, Poll::Idle) else {
                    panic!("it has no list")
                };
                session.propose_steps(Task::Poll, lease_step(self.store.view(), &leases).expect(IN_MEMORY));
            }
            LeaderAction::CopyCompaction => {
                session.propose(Task::Poll, Command::Compact(compacted.min(self.store.revision())))
            }
            LeaderAction::CopyAccounts => {
                session.propose_steps(Task::Accounts, [Step::Accounts(etcd.accounts.clone())])
            }
            LeaderAction::Switch(attempt, next) => self.continue_attempt(attempt, next),
            LeaderAction::ConfirmFence => {
                let Poll::Fencing(attempt, alarm) = session.poll else { panic!("it has sent no fence") };
                session.poll = Poll::Switching(attempt, Progress::Fenced);
                self.raise(alarm);
            }
            LeaderAction::TimeOut => {
                self.budget.cancels -= 1;
                let (Poll::Fencing(attempt, _) | Poll::Switching(attempt, _)) = session.poll else {
                    panic!("it is not switching")
                };
                if let Poll::Fencing(_, alarm) = mem::replace(&mut session.poll, Poll::Idle) {
                    self.late.insert(Request::Raise(alarm));
                }
                session.propose(Task::Poll, cancel(attempt));
            }
            LeaderAction::Crash => {
                self.budget.crashes -= 1;
                self.end_session();
            }
        }
        Ok(())
    }

    fn continue_attempt(&mut self, attempt: u32, next: Next) {
        let session = self.session.as_mut().expect("only a session switches");
        match next {
            Next::Fence(alarm) => session.poll = Poll::Fencing(attempt, alarm),
            Next::Survey => {
                session.poll = Poll::Switching(attempt, Progress::Surveyed(self.etcd.survey()));
                self.surveyed = self.etcd.accounts_mark();
            }
            Next::Await(_) => {}
            Next::Propose(step) => session.propose_steps(Task::Poll, [step]),
            Next::Cancel(_) => {
                session.poll = Poll::Idle;
                session.propose(Task::Poll, cancel(attempt));
                self.shown = Some("survey_cancels");
            }
            Next::Stop => session.poll = Poll::Idle,
        }
    }

    /// Applies the oldest proposal of a task, which then goes on.
    fn answer(&mut self, task: Task, command: &Command) -> Checked {
        let is_accepted = self.commit(command)?;
        let session = self.session.as_mut().expect("only a session proposes");
        session.proposals.remove(session.proposals.partition_point(|(other, _)| *other < task));
        if !is_accepted || self.successor.is_some() {
            self.end_session();
        } else if task == Task::Keys && !session.waits(task) {
            session.next_stage(&self.store, &self.etcd);
        }
        Ok(())
    }

    /// Whatever the session has sent stays on its way.
    fn end_session(&mut self) {
        let session = self.session.take().expect("a session ends once");
        self.late.extend(session.proposals.into_iter().map(|(_, command)| Request::Proposal(command)));
        if let Poll::Fencing(_, alarm) = session.poll {
            self.late.insert(Request::Raise(alarm));
        }
    }
}

fn session_of(command: &Command) -> Option<u64> {
    match command {
        Command::Open(session) | Command::Step { session, .. } => Some(*session),
        _ => None,
    }
}
