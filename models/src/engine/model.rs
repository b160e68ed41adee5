//! The model of flushes and copies: one member applies a log or copies a leader's store, and may crash at any step.

use dkv::checkpoint::Fitness;
use stateright::{Model, Property};

use super::bugs::{EngineBug, with_bug};
use super::member::{Member, Store, Work};
use super::rows::Log;
use super::transfer::{Copier, Event, Leader};
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};

/// A copy without writes and faults takes fewer steps than this.
const FAIR_STEPS_MAX: usize = 100;

/// How often each of these actions may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) crashes: u8,
    /// Copies that arrive in one step, where there is no leader.
    pub(super) whole_copies: u8,
    pub(super) lost_answers: u8,
    pub(super) donor_restarts: u8,
    pub(super) stale_announcements: u8,
    /// Entries that reach the follower's log during a copy, as they can from another leader.
    pub(super) appends: u8,
}

/// The bounds of a scenario.
#[derive(Debug)]
pub(super) struct Setup {
    /// The entries that are committed at the start. The member has a checkpoint at the first, and a leader at the last.
    pub(super) prefix: &'static [&'static str],
    /// The choices for each further entry.
    pub(super) entries: &'static [&'static [&'static str]],
    /// If set, the member copies from a leader that keeps this many flushes. Otherwise it applies the log.
    pub(super) kept_flushes: Option<u64>,
    pub(super) budget: Budget,
    pub(super) witnesses: &'static [&'static str],
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    log: Log,
    member: Member,
    copier: Copier,
    leader: Option<Leader>,
    budget: Budget,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Commit(&'static str),
    Member(Work),
    /// The member crashes, and starts from this store.
    Restart(Store),
    WholeCopy,
    Append,
    LeaderFlush,
    LeaderCheckpoint,
    /// The leader restarts. Its donor keeps this many flushes.
    LeaderRestart(u64),
    Announce(u8),
    Copy,
    LoseAnswer,
}

impl State {
    /// The actions that are neither writes nor faults, the most urgent first.
    fn fair_actions(&self) -> impl Iterator<Item = Action> {
        let mark = self.leader.as_ref().map(Leader::mark);
        let announce = mark.filter(|mark| self.moves_goal(*mark)).map(Action::Announce);
        let copy = self.copier.goal.map(|_| Action::Copy);
        self.member.queued_work().map(Action::Member).chain(announce).chain(copy)
    }

    /// Lists the leader's own steps, and the faults that can hit a copy.
    fn list_copy_actions(&self, leader: &Leader, kept_flushes: u64, actions: &mut Vec<Action>) {
        let State { log, member, copier, budget, .. } = self;
        if leader.flushed < log.last() {
            actions.push(Action::LeaderFlush);
        }
        if leader.mark() < log.last() {
            actions.push(Action::LeaderCheckpoint);
        }
        if budget.donor_restarts > 0 {
            actions.push(Action::LeaderRestart(kept_flushes));
        }
        if budget.lost_answers > 0 && copier.is_fetching() {
            actions.push(Action::LoseAnswer);
        }
        if budget.appends > 0 && member.end < log.last() {
            actions.push(Action::Append);
        }
        // A delayed message may announce any earlier checkpoint of the leader.
        if budget.stale_announcements > 0 {
            let stale = leader.checkpoints.iter().filter(|it| **it < leader.mark() && self.moves_goal(**it));
            actions.extend(stale.copied().map(Action::Announce));
        }
    }

    /// Whether an announcement of this checkpoint moves the goal. The host ignores any other.
    fn moves_goal(&self, checkpoint: u8) -> bool {
        checkpoint > self.member.commit() && self.copier.goal != Some(checkpoint)
    }

    /// Carries out an enabled action, and charges it to the budget.
    fn perform(&mut self, action: Action) {
        let State { log, member, copier, leader, budget } = self;
        match (action, leader) {
            (Action::Commit(command), _) => log.push(command),
            (Action::Member(work), _) => member.perform(work, log),
            (Action::Restart(store), _) => {
                budget.crashes -= 1;
                *member = Member::start(member.mark, member.end, store);
                *copier = Copier::default();
            }
            (Action::WholeCopy, _) => {
                budget.whole_copies -= 1;
                member.accept(log.last(), store_at(log, log.last(), false));
            }
            (Action::Append, _) => {
                budget.appends -= 1;
                member.end += 1;
            }
            (Action::LeaderFlush, Some(leader)) => leader.flush(log),
            (Action::LeaderCheckpoint, Some(leader)) => leader.checkpoint(log),
            (Action::LeaderRestart(kept_flushes), Some(leader)) => {
                budget.donor_restarts -= 1;
                leader.restart(kept_flushes);
            }
            (Action::Announce(checkpoint), Some(leader)) => {
                if checkpoint < leader.mark() {
                    budget.stale_announcements -= 1;
                }
                copier.reach(checkpoint, member);
            }
            (Action::Copy, Some(leader)) => copier.step(leader, member, log, false),
            (Action::LoseAnswer, Some(leader)) => {
                budget.lost_answers -= 1;
                copier.step(leader, member, log, true);
            }
            (_, None) => unreachable!("{action:?} needs a leader"),
        }
    }

    /// Once writes and faults stop, the member must reach the leader's checkpoint. One fair run from this state
    /// checks that.
    fn check_progress(&self) -> Result<(), String> {
        if self.leader.is_none() {
            return Ok(());
        }
        let mut state = self.clone();
        for _ in 0..FAIR_STEPS_MAX {
            let Some(action) = state.fair_actions().next() else { break };
            state.perform(action);
        }
        let State { member, copier, leader, .. } = state;
        if copier.goal.is_some() || leader.is_some_and(|leader| member.applied() < leader.mark()) {
            return Err(format!("without writes and faults the copy stays at {copier:?}"));
        }
        Ok(())
    }

    fn has_store(&self, fitness: Fitness) -> bool {
        self.member.directory().iter().any(|(_, found)| *found == fitness)
    }
}

fn store_at(log: &Log, index: u8, was_live: bool) -> Store {
    Store { rows: log.fold(index), position: (index > 0).then_some(index), was_live }
}

pub(super) struct EngineModel {
    pub(super) setup: &'static Setup,
    pub(super) bug: Option<EngineBug>,
    pub(super) counters: Counters,
}

impl EngineModel {
    fn list_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let State { log, member, leader, budget, .. } = state;
        actions.extend(state.fair_actions());

        // Without a leader, only the member's next entry matters.
        let may_commit = leader.is_some() || log.last() == member.commit();
        let committed = usize::from(log.last()) - self.setup.prefix.len();
        if may_commit && let Some(choices) = self.setup.entries.get(committed) {
            actions.extend(choices.iter().map(|command| Action::Commit(command)));
        }
        if budget.crashes > 0 {
            actions.extend(member.usable_stores().into_iter().map(Action::Restart));
        }

        // With a leader, the member catches up only by copying. Without one, it applies the log itself.
        if let Some((leader, kept_flushes)) = leader.as_ref().zip(self.setup.kept_flushes) {
            state.list_copy_actions(leader, kept_flushes, actions);
            return;
        }
        actions.extend(member.new_work(log).map(Action::Member));
        if budget.whole_copies > 0 && member.commit() < log.last() {
            actions.push(Action::WholeCopy);
        }
    }
}

/// Defines the `always` properties, and a function that says how a state breaks them.
macro_rules! invariants {
    ($($name:ident: |$state:ident| $check:expr;)*) => {
        fn invariants() -> Vec<Property<EngineModel>> {
            vec![$(Property::always(stringify!($name), |model: &EngineModel, $state: &State| {
                with_bug(model.bug, || $check.is_ok())
            })),*]
        }

        fn violations(state: &State) -> Vec<String> {
            [$({ let $state = state; $check }),*].into_iter().filter_map(Result::err).collect()
        }
    };
}

// Every state is checked as a crash point, whatever is left of the budget.
invariants! {
    reads_match: |state| state.member.check_reads(&state.log);
    copy_matches: |state| state.member.check_copies(&state.log);
    store_exists: |state| state.member.check_store_exists();
    replay_matches: |state| state.member.check_replay(&state.log);
    copy_completes: |state| state.check_progress();
}

impl Model for EngineModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut log = Log::default();
        for command in self.setup.prefix {
            log.push(command);
        }
        let mark = log.last().min(1);
        vec![State {
            member: Member::start(mark, mark, store_at(&log, mark, true)),
            copier: Copier::default(),
            leader: self.setup.kept_flushes.map(|kept_flushes| Leader::new(&log, kept_flushes)),
            budget: self.setup.budget,
            log,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.counters.expand() {
            with_bug(self.bug, || self.list_actions(state, actions));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        with_bug(self.bug, || next.perform(action));
        self.counters.count(usize::from(next.budget != state.budget));
        Some(next)
    }

    fn format_action(&self, action: &Action) -> String {
        let text = match *action {
            Action::Commit(command) => return format!("`{command}` is committed"),
            Action::Announce(checkpoint) => return format!("Raft announces checkpoint {checkpoint}"),
            Action::Restart(Store { position, .. }) => {
                return format!("the member crashes, and starts from a store at {}", position.unwrap_or(0));
            }
            Action::Member(Work::Flushed(0)) => "the overlay learns of a flush",
            Action::Member(Work::Flushed(skipped)) => {
                return format!("the overlay learns of {} flushes", skipped + 1);
            }
            Action::Member(Work::Apply) => "the member applies an entry",
            Action::Member(Work::Freeze) => "the member freezes its changes",
            Action::Member(Work::Checkpoint) => "the member freezes its changes for a checkpoint",
            Action::Member(Work::Flush) => "the member's flusher writes a batch",
            Action::Member(Work::SyncMark) => "a mark becomes durable, and the member's log is purged",
            Action::Member(Work::Switch) => "the member switches to its copy",
            Action::Member(Work::RemoveOldStore) => "the member removes its old store",
            Action::WholeCopy => "the member accepts a copy of the latest state",
            Action::Append => "an entry reaches the member's log",
            Action::LeaderFlush => "the leader flushes",
            Action::LeaderCheckpoint => "the leader takes a checkpoint",
            Action::LeaderRestart(_) => "the leader restarts",
            Action::Copy => "the copy takes a step: a request, or the host's answer to its report",
            Action::LoseAnswer => "the leader's answer to a request is lost",
        };
        text.to_owned()
    }

    fn properties(&self) -> Vec<Property<EngineModel>> {
        let all = vec![
            Property::sometimes("delete_under_two_layers", |_, state: &State| {
                state.member.hides_row_under_two_layers()
            }),
            Property::sometimes("replays_after_checkpoint", |_, State { member, .. }: &State| {
                member.mark > 0 && member.applied() < member.end
            }),
            Property::sometimes("late_flush_message", |_, state: &State| state.member.has_late_message()),
            Property::sometimes("old_store_is_behind", |_, state: &State| state.has_store(Fitness::Behind)),
            Property::sometimes("copy_is_uninstalled", |_, state: &State| {
                state.has_store(Fitness::Uninstalled)
            }),
            Property::sometimes("two_usable_stores", |_, state: &State| {
                state.member.usable_stores().len() > 1
            }),
            Property::sometimes("two_accepted_copies", |_, state: &State| state.member.accepted_copies() > 1),
            Property::sometimes("installed_during_writes", |_, state: &State| {
                state.copier.is_installing_after(Event::ChangesBetweenRows)
            }),
            Property::sometimes("installed_after_overflow", |_, state: &State| {
                state.copier.is_installing_after(Event::Overflow)
            }),
            Property::sometimes("installed_after_donor_restart", |_, state: &State| {
                state.copier.is_installing_after(Event::DonorRestart)
            }),
            Property::sometimes("installed_at_requested_checkpoint", |_, state: &State| {
                state.copier.is_installing_after(Event::NewerCheckpoint)
            }),
            Property::sometimes("installed_after_decline", |_, state: &State| {
                state.copier.is_installing_after(Event::Declined)
            }),
        ];
        invariants().into_iter().chain(witnesses(all, self.setup.witnesses)).collect()
    }
}

impl Exhaustible for EngineModel {
    const KINDS: &'static [&'static str] = &["free", "budgeted"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        let violations = with_bug(self.bug, || violations(state));
        (!violations.is_empty()).then(|| violations.join("; "))
    }
}
