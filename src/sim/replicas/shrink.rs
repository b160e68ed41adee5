//! Minimises a failing run by delta debugging over its actions (Zeller and Hildebrandt 2002).
//!
//! A first replay drops the actions that have no effect or follow the failure. The passes then remove:
//!
//! 1. Whole rounds, oldest first. Each starts and ends quiescent, so later rounds stay plausible.
//! 2. All actions of one kind, client, member or link.
//! 3. Chunks of decreasing size, first from the end because causes precede effects, then from the start.
//! 4. Initial members, parts of single actions, non-default limits and pairs of actions.
//!
//! The passes run in several orders, and once with automatic delivery and syncing. The shortest result wins.
//! Unless the replay limit is reached, no single action can be removed from it.
//!
//! An action names a message by its position on a link. Removing an earlier action shifts that position,
//! which would derail almost every shorter run. Each [`Step`] therefore keeps a fingerprint of its message.
//! The next replay finds the message by that fingerprint, and skips the step if the message was never sent.
//!
//! Shrinking does not simplify client requests, and ignores failures other than the original one.

mod parts;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use self::parts::{Category, categories, has_position, simpler_actions, without_member};
use super::action::Action;
use super::plan::Plan;
use crate::core::raft::{Limits, NodeId, Timer};
use crate::core::replica::SnapshotPolicy;
use crate::sim::cluster::Options;

/// An action, with the information needed to replay it in a shorter run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The action.
    pub action: Action,
    /// The message that the action affected in the last replay, if any.
    pub(super) message: Option<Fingerprint>,
    pub(super) settling: Settling,
    /// The step's round in the original run.
    pub(super) round: usize,
}

/// A step's relation to settling, in which a replay delivers all messages, syncs all writes and runs all background
/// tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Settling {
    /// The replay does not settle. Deliveries, syncs and tasks need their own steps.
    None,
    /// The replay settles after this step.
    After,
    /// The replay settles only after a later step.
    Later,
    /// The replay added this step while settling.
    Part,
}

/// Identifies a message without storing it. The fields go from the most exact to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    /// The hash of the whole message.
    pub(super) whole: u64,
    /// The hash of the message without the counters that shift when other messages are removed.
    pub(super) gist: u64,
    /// The kind of the message.
    pub(super) kind: u8,
    /// The number of messages of the same kind that were ahead of it on the link.
    pub(super) rank: usize,
}

impl Step {
    fn new(action: Action, round: usize) -> Step {
        Step { action, message: None, settling: Settling::None, round }
    }

    /// Creates a step that a replay adds while settling.
    pub(super) fn added(action: Action) -> Step {
        Step::new(action, 0)
    }
}

/// The result of shrinking.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shrunk {
    /// The plan, which may have fewer members and more default settings than the original.
    pub plan: Plan,
    /// The remaining actions, or `None` if the original actions did not reproduce the failure.
    pub actions: Option<Vec<Action>>,
    /// The number of replays.
    pub tries: u32,
}

/// Shrinks the actions of a failing run, which are grouped by round, in at most `tries_max` replays.
///
/// `fails` [replays](super::replay) a list of steps. If the same failure occurs, it returns the steps that had an
/// effect up to the failure. It returns `Break` to stop shrinking.
pub fn shrink(
    plan: &Plan,
    rounds: Vec<Vec<Action>>,
    fails: impl FnMut(&Plan, &[Step]) -> ControlFlow<(), Option<Vec<Step>>>,
    tries_max: u32,
) -> Shrunk {
    let numbered = rounds.into_iter().enumerate();
    let steps: Vec<Step> = numbered
        .flat_map(|(round, actions)| actions.into_iter().map(move |one| Step::new(one, round)))
        .collect();
    let mut search = Search {
        fails,
        plan: plan.clone(),
        steps: Vec::new(),
        order: ORDERS[0],
        settles_automatically: false,
        tries: 0,
        tries_max,
        is_cancelled: false,
    };

    let is_failing = search.attempt(&steps);
    if is_failing {
        drop(steps);
        search.without_rounds();
        search.run_all_strategies();
    }

    let Search { plan, steps, tries, .. } = search;
    let actions = is_failing.then(|| steps.into_iter().map(|step| step.action).collect());
    Shrunk { plan, actions, tries }
}

/// An order of the passes. Each order reaches a local minimum, and none is best for all failures.
#[derive(Clone, Copy)]
struct Order {
    /// Whether members are removed before chunks.
    members_first: bool,
    /// Whether chunks are first removed from the end.
    from_end_first: bool,
}

/// A result with at most this many actions is good enough to skip the remaining orders.
const SHORT: usize = 8;

const ORDERS: [Order; 4] = [
    Order { members_first: false, from_end_first: true },
    Order { members_first: true, from_end_first: true },
    Order { members_first: false, from_end_first: false },
    Order { members_first: true, from_end_first: false },
];

struct Search<F> {
    fails: F,
    plan: Plan,
    /// The shortest failing list so far.
    steps: Vec<Step>,
    order: Order,
    /// Whether `steps` omits deliveries, syncs and tasks, and leaves them to the replay's settling.
    settles_automatically: bool,
    tries: u32,
    tries_max: u32,
    /// Whether `fails` has asked to stop.
    is_cancelled: bool,
}

impl<F: FnMut(&Plan, &[Step]) -> ControlFlow<(), Option<Vec<Step>>>> Search<F> {
    /// Shrinks the current steps once with automatic settling and once in each [`Order`], and keeps the shortest
    /// result.
    fn run_all_strategies(&mut self) {
        let plan = self.plan.clone();
        let steps = self.steps.clone();
        let tries_max = self.tries_max;
        let mut best_plan = plan.clone();
        let mut best_steps = steps.clone();

        let strategies = 1 + ORDERS.len() as u32;
        for (left, order) in (1..=strategies).rev().zip(core::iter::once(None).chain(ORDERS.map(Some))) {
            self.plan = plan.clone();
            self.steps = steps.clone();
            // Each remaining strategy gets an equal share of the remaining replays.
            self.tries_max = self.tries + (tries_max - self.tries) / left;
            match order {
                Some(order) => {
                    self.order = order;
                    self.run();
                }
                None => self.run_with_settling(),
            }

            if self.steps.len() < best_steps.len() {
                best_plan = self.plan.clone();
                best_steps = self.steps.clone();
            }
            if best_steps.len() <= SHORT || self.is_cancelled {
                break;
            }
        }

        self.plan = best_plan;
        self.steps = best_steps;
    }

    /// Repeats all passes until none of them changes the steps, or no replays are left.
    fn run(&mut self) {
        loop {
            let before = self.steps.clone();
            self.without_categories();
            if self.order.members_first {
                self.without_members();
            }
            self.without_chunks(self.order.from_end_first);
            self.without_chunks(!self.order.from_end_first);
            self.without_members();
            self.simplify_all();
            self.default_options();
            if self.steps == before {
                self.without_pairs();
            }
            if self.steps == before || self.must_stop() {
                return;
            }
        }
    }

    /// Shrinks the requests, timeouts and faults while the replay settles automatically, and then shrinks the full
    /// list. If the failure does not depend on the order of messages and syncs, this escapes the interleaving of the
    /// original run.
    fn run_with_settling(&mut self) {
        let is_automatic = |action: &Action| {
            has_position(action) || matches!(action, Action::Sync { .. } | Action::Work { .. })
        };
        let is_driving = |step: &&Step| !is_automatic(&step.action);
        let driving: Vec<Step> = self.steps.iter().filter(is_driving).cloned().collect();
        let is_removed: [fn(&Step) -> bool; 3] = [
            |step| matches!(step.action, Action::Timeout { .. }),
            |step| matches!(step.action, Action::Timeout { timer: Timer::Heartbeat, .. }),
            |_| false,
        ];
        // Also try without settling after calls, because a call that is answered at once is never retried.
        let defers_settling: [fn(&Step) -> bool; 2] =
            [|_| false, |step| matches!(step.action, Action::Call { .. })];

        self.settles_automatically = true;
        let is_failing = is_removed.into_iter().any(|is_removed| {
            defers_settling.into_iter().any(|defers_settling| {
                let steps = driving.iter().filter(|step| !is_removed(step)).map(|step| {
                    let settling = if defers_settling(step) { Settling::Later } else { Settling::After };
                    Step { settling, ..step.clone() }
                });
                let steps: Vec<Step> = steps.collect();
                self.attempt(&steps)
            })
        });
        if is_failing {
            self.run();
        }

        self.settles_automatically = false;
        let steps = self.steps.clone();
        if is_failing && self.attempt(&steps) {
            for step in &mut self.steps {
                step.settling = Settling::None;
            }
            self.run();
        }
    }

    fn must_stop(&self) -> bool {
        self.is_cancelled || self.tries >= self.tries_max
    }

    /// Replays `steps`, and adopts the result if the failure recurs.
    fn attempt(&mut self, steps: &[Step]) -> bool {
        let plan = self.plan.clone();
        self.attempt_in(plan, steps)
    }

    /// Tries `steps` under `plan`. Returns whether they still fail, in which case the steps that the run kept become
    /// the best result.
    fn attempt_in(&mut self, plan: Plan, steps: &[Step]) -> bool {
        if self.must_stop() {
            return false;
        }
        self.tries += 1;
        let mut kept = match (self.fails)(&plan, steps) {
            ControlFlow::Continue(Some(kept)) => kept,
            ControlFlow::Continue(None) => return false,
            ControlFlow::Break(()) => {
                self.is_cancelled = true;
                return false;
            }
        };
        if self.settles_automatically {
            kept.retain(|step| step.settling != Settling::Part);
        }
        self.plan = plan;
        self.steps = kept;
        true
    }

    fn attempt_without(&mut self, is_removed: impl Fn(usize, &Step) -> bool) -> bool {
        if self.must_stop() {
            return false;
        }
        let numbered = self.steps.iter().enumerate();
        let rest: Vec<Step> =
            numbered.filter(|(at, step)| !is_removed(*at, step)).map(|(_, step)| step.clone()).collect();
        rest.len() < self.steps.len() && self.attempt(&rest)
    }

    /// Removes all steps of one [`Category`] at a time, in the order of the categories.
    fn without_categories(&mut self) {
        let all: BTreeSet<Category> = self.steps.iter().flat_map(categories).collect();
        for one in all {
            self.attempt_without(|_, step| categories(step).contains(&one));
        }
    }

    /// Removes initial members, the last first. Member 0 stays, because it is the initial leader.
    fn without_members(&mut self) {
        for id in (1..self.plan.members).rev().map(NodeId) {
            let members = self.plan.members;
            let without = |step: &Step| {
                let action = without_member(&step.action, id, members)?;
                Some(Step { action, ..step.clone() })
            };
            let steps: Vec<Step> = self.steps.iter().filter_map(without).collect();
            self.attempt_in(Plan { members: members - 1, ..self.plan.clone() }, &steps);
        }
    }

    /// Removes runs of consecutive rounds, halving their length, oldest first. Most failures are caused by the last
    /// round, or by state that an earlier round left behind.
    fn without_rounds(&mut self) {
        let rounds = |steps: &[Step]| steps.iter().map(|step| step.round).collect::<BTreeSet<usize>>();
        let mut length = rounds(&self.steps).len() - usize::from(!self.steps.is_empty());
        while length > 0 && !self.must_stop() {
            let left: Vec<usize> = rounds(&self.steps).into_iter().collect();
            for chunk in left.chunks(length) {
                self.attempt_without(|_, step| chunk.contains(&step.round));
            }
            length /= 2;
        }
    }

    /// Removes chunks of steps, halving their size after each sweep through the list.
    fn without_chunks(&mut self, is_from_end: bool) {
        let mut size = self.steps.len() / 2;
        while size > 0 && !self.must_stop() {
            let mut done = 0;
            while done < self.steps.len() && !self.must_stop() {
                let length = self.steps.len();
                let start = if is_from_end { length.saturating_sub(done + size) } else { done };
                let end = if is_from_end { length - done } else { done + size };
                // After a removal, the next chunk has moved into this position.
                if !self.attempt_without(|at, _| (start..end).contains(&at)) {
                    done += size;
                }
            }
            size /= 2;
        }
    }

    /// Replaces options with their defaults.
    fn default_options(&mut self) {
        let default = Limits::default();
        let changes: [fn(&mut Options, Limits); 12] = [
            |options, default| options.limits = default,
            |options, _| options.snapshots = SnapshotPolicy::default(),
            |options, _| options.seed = 0,
            |options, default| options.limits.append_entries_max = default.append_entries_max,
            |options, default| options.limits.append_bytes_max = default.append_bytes_max,
            |options, default| options.limits.inflight_appends_max = default.inflight_appends_max,
            |options, default| options.limits.inflight_bytes_max = default.inflight_bytes_max,
            |options, default| options.limits.unapplied_entries_max = default.unapplied_entries_max,
            |options, default| options.limits.waiting_reads_max = default.waiting_reads_max,
            |options, default| options.limits.remembered_forwards_max = default.remembered_forwards_max,
            |options, default| options.limits.chunk_bytes_max = default.chunk_bytes_max,
            |options, default| options.limits.eager_commit = default.eager_commit,
        ];
        for change in changes {
            let mut plan = self.plan.clone();
            change(&mut plan.options, default);
            if plan != self.plan {
                let steps = self.steps.clone();
                self.attempt_in(plan, &steps);
            }
        }
    }

    /// Removes pairs of steps, such as a request and its response, or a cut and its restore.
    fn without_pairs(&mut self) {
        let mut second = self.steps.len();
        while second > 1 {
            second -= 1;
            let mut first = second;
            while first > 0 {
                first -= 1;
                if self.must_stop() {
                    return;
                }
                if self.attempt_without(|at, _| at == first || at == second) {
                    second = second.min(self.steps.len());
                    break;
                }
            }
        }
    }

    /// Replaces the remaining actions with simpler ones.
    fn simplify_all(&mut self) {
        for at in (0..self.steps.len()).rev() {
            while self.simplify(at) {}
        }
    }

    /// Replaces one action with its simplest variant that still fails. Returns `false` if there is none.
    fn simplify(&mut self, at: usize) -> bool {
        let Some(step) = self.steps.get(at).cloned().filter(|_| !self.must_stop()) else { return false };
        simpler_actions(&step.action).into_iter().any(|action| {
            let message = step.message.filter(|_| !has_position(&action));
            let mut steps = self.steps.clone();
            steps[at] = Step { action, message, ..step };
            self.attempt(&steps)
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::sim::cluster::links::Link;

    fn sync(id: u64) -> Action {
        Action::Sync { id: NodeId(id), count: 1 }
    }

    fn plan() -> Plan {
        Plan { members: 1, clients: 1, options: Options::default() }
    }

    /// A replay that fails if the steps contain `wanted` as a subsequence.
    fn needs(wanted: &[Action]) -> impl Fn(&Plan, &[Step]) -> ControlFlow<(), Option<Vec<Step>>> + '_ {
        |_, steps| {
            let mut left = wanted.iter().peekable();
            for step in steps {
                left.next_if(|action| **action == step.action);
            }
            ControlFlow::Continue(left.peek().is_none().then(|| steps.to_vec()))
        }
    }

    #[test]
    fn needed_actions_are_kept_in_order() {
        let noise = (0..500).map(|at| sync(at % 7));
        let needed = [Action::Compact(NodeId(1)), sync(8), Action::Join(NodeId(9)), sync(8)];
        let mut actions: Vec<Action> = noise.collect();
        for (at, action) in [40, 90, 300, 444].into_iter().zip(&needed) {
            actions.insert(at, action.clone());
        }
        let shrunk = shrink(&plan(), vec![actions], needs(&needed), 10_000);
        assert_eq!(shrunk.actions.as_deref(), Some(&needed[..]));
        assert!(shrunk.tries < 300, "{}", shrunk.tries);
    }

    #[test]
    fn a_passing_run_has_no_result_and_replays_are_bounded() {
        let actions: Vec<Action> = (0..100).map(sync).collect();
        let nothing = shrink(&plan(), vec![actions.clone()], |_, _| ControlFlow::Continue(None), 50);
        assert_eq!((nothing.actions, nothing.tries), (None, 1));
        let all = actions.clone();
        let shrunk = shrink(&plan(), vec![actions], needs(&all), 50);
        assert_eq!((shrunk.actions, shrunk.tries), (Some(all), 50));
    }

    #[test]
    fn stopping_early_keeps_the_progress_so_far() {
        let actions: Vec<Action> = (0..100).map(sync).collect();
        let needed = [sync(99)];
        let needs = needs(&needed);
        let mut tries = 0;
        let until = |plan: &Plan, steps: &[Step]| {
            tries += 1;
            if tries > 40 { ControlFlow::Break(()) } else { needs(plan, steps) }
        };
        let shrunk = shrink(&plan(), vec![actions], until, 10_000);
        assert_eq!(shrunk.tries, 41);
        let actions = shrunk.actions.expect("it fails");
        assert!(actions.len() < 100 && actions.contains(&needed[0]), "{actions:?}");
    }

    #[test]
    fn whole_rounds_are_removed_first() {
        let mut rounds: Vec<Vec<Action>> =
            (0..100).map(|_| (0..1000).map(|at| sync(at % 7)).collect()).collect();
        let needed = [Action::Compact(NodeId(1)), Action::Join(NodeId(9))];
        rounds[30].push(needed[0].clone());
        rounds[99].push(needed[1].clone());
        let needs = needs(&needed);
        let mut long_tries = 0;
        let counted = |plan: &Plan, steps: &[Step]| {
            long_tries += u32::from(steps.len() > 5_000);
            needs(plan, steps)
        };
        let shrunk = shrink(&plan(), rounds, counted, 10_000);
        assert_eq!(shrunk.actions.as_deref(), Some(&needed[..]));
        assert!(long_tries < 25, "{long_tries}");
    }

    #[test]
    fn lists_within_actions_become_shorter() {
        let links: Vec<Link> = (1..6).map(|to| (NodeId(0), NodeId(to))).collect();
        let cuts = |_: &Plan, steps: &[Step]| {
            let needed = (NodeId(0), NodeId(3));
            let is_cut = |step: &Step| matches!(&step.action, Action::Cut(links) if links.contains(&needed));
            ControlFlow::Continue(steps.iter().any(is_cut).then(|| steps.to_vec()))
        };
        let shrunk = shrink(&plan(), vec![Vec::from([sync(1), Action::Cut(links)])], cuts, 100);
        assert_eq!(shrunk.actions, Some(vec![Action::Cut(Vec::from([(NodeId(0), NodeId(3))]))]));
    }
}
