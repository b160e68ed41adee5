//! The model of fed watchers. A member of a sharded cluster feeds its watchers with pages of events that it fetches
//! from the data groups.
//!
//! One client has one stream. A data group applies a log, and answers each fetch with the production query for changes.
//! The page may come from any state since the fetch began, or in some scenarios from an earlier one.
//!
//! Liveness is checked as safety. From each state at the end of the log without messages in flight, a fair run must
//! deliver every event and every report of progress.

use std::collections::VecDeque;
use std::time::Duration;

use dkv::codec::{from_bytes, to_bytes};
use dkv::kv::{Revision, View};
use dkv::machine::watch::{Body, Create, Fetch, Message, Page, WatchId, Watchers};
use dkv::machine::{AuthError, Meta, ReferenceEngine, Sizes, Tables};
use dkv::shard::{self, Query, Reply, SLOTS, Slots, slot_of_range};
use stateright::{Model, Property};

use super::bugs::{Injected, MachineBug, with_bug};
use super::checks::{invariants, shown, sizes, violation_of};
use super::reference::{IN_MEMORY, Reference};
use super::script::{self, Member};
use super::subscriber::{Phase, Subscriber, Violation, require};
use super::watch::{WatchRequest, create};
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};

/// A fair run needs fewer rounds than this.
const FAIR_ROUNDS: usize = 12;

/// How often each of these may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    /// A page brings nothing new.
    pub(super) idle_pages: u8,
    pub(super) progress_requests: u8,
    /// The client cancels a watch, and uses its id again.
    pub(super) cancels: u8,
    pub(super) denials: u8,
}

#[derive(Debug)]
pub(super) struct Setup {
    /// The commands that the group has applied at the start, and those that follow.
    pub(super) prefix: &'static [&'static str],
    pub(super) log: &'static [&'static str],
    /// The client has asked for these at the start.
    pub(super) watches: &'static [WatchRequest],
    pub(super) credit: usize,
    /// Whether a replica that lags may answer.
    pub(super) has_lag: bool,
    pub(super) sizes: fn(&mut Sizes),
    pub(super) budget: Budget,
    pub(super) witnesses: &'static [&'static str],
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    /// How many entries of the log the group has applied.
    applied: usize,
    watchers: Watchers<Injected>,
    /// The fetches under way, each with the oldest state that may answer it.
    fetches: Vec<(Fetch, usize)>,
    in_flight: VecDeque<Message>,
    watches: Vec<Subscriber>,
    /// For each watch, the least revision of a report of progress that it is owed.
    owed: Vec<Option<Revision>>,
    budget: Budget,
    /// The witness that the last action has shown.
    shown: Option<&'static str>,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Apply,
    /// The fetch at this position gets a page from the state after so many entries.
    Answer {
        fetch: usize,
        applied: usize,
    },
    Deny {
        fetch: usize,
        error: AuthError,
    },
    Receive,
    RequestProgress,
    Cancel(usize),
}

pub(super) struct FedModel {
    setup: &'static Setup,
    bug: Option<MachineBug>,
    /// The group after the prefix, and after each entry of the log.
    stores: Vec<ReferenceEngine>,
    /// The reference after the whole log.
    log: Reference,
    counters: Counters,
}

impl FedModel {
    pub(super) fn new(setup: &'static Setup, bug: Option<MachineBug>) -> FedModel {
        let mut group = Member::open(ReferenceEngine::with_sizes(sizes(setup.sizes)));
        let mut log = Reference::new();
        let found = shard::Command::Found(Slots::range(0..SLOTS)).to_entry();
        group.apply(&script::entry_after(group.applied(), &found)).expect(IN_MEMORY);
        let mut stores = Vec::new();
        for (at, text) in ["raise"].iter().chain(setup.prefix).chain(setup.log).enumerate() {
            let (id, command) = script::entry(text, log.store.applied());
            log.apply(id, &command);
            // The group has applied `Found` in place of the reference's `raise`.
            if at > 0 {
                script::apply(&mut group, text);
            }
            if at >= setup.prefix.len() {
                stores.push(group.engine().clone());
            }
        }
        FedModel { setup, bug, stores, log, counters: Counters::default() }
    }

    fn latest(&self, state: &State) -> Revision {
        self.stores[state.applied].position().revision
    }

    /// The group's answer to a fetch, after `applied` entries of the log. An event may have a previous record only
    /// if the watch asks for it, and it is not compacted.
    fn page(&self, Fetch { selector, from, .. }: &Fetch, applied: usize) -> Result<Page, Violation> {
        let view = &self.stores[applied];
        let keys = selector.keys.clone();
        let query =
            Query::Changes { slot: slot_of_range(&keys), keys, from: Some(*from), prev_kv: selector.prev_kv };
        let reply = shard::answer::<shard::Shipped>(view, &query).expect(IN_MEMORY);
        let slots = slot_of_range(&selector.keys).map(Slots::one).unwrap_or_default();
        let of_feed = Query::Events {
            keys: selector.keys.clone(),
            slots,
            from: Some(*from),
            prev_kv: selector.prev_kv,
            feed: None,
        };
        let shared = shard::answer::<shard::Shipped>(view, &of_feed).expect(IN_MEMORY);
        require!(events_are_correct, shared == reply, "a feed gets {shared:?}, and a watcher {reply:?}");
        // The page usually comes from another member.
        let received = from_bytes::<Reply>(&to_bytes(&reply));
        require!(events_are_correct, received.as_ref() == Ok(&reply), "{reply:?} arrives as {received:?}");
        match reply {
            Reply::Events { events, next } => {
                let compacted = Meta::of(view).expect(IN_MEMORY).compacted;
                let may_have_previous = |revision| selector.prev_kv && Some(revision) > compacted;
                let kept = events.iter().find(|it| it.previous.is_some() && !may_have_previous(it.revision));
                require!(events_are_correct, kept.is_none(), "{kept:?} has a previous record");
                Ok(Page::Events { events, next })
            }
            Reply::Compacted(first) => Ok(Page::Compacted(first)),
            reply => panic!("a group answers a fetch with {reply:?}"),
        }
    }

    /// The client creates this watch of the scenario, for the first time or again.
    fn create(&self, state: &mut State, watch: usize, out: &mut Vec<Message>) {
        let request = create(watch as WatchId, &self.setup.watches[watch]);
        let latest = self.latest(state);
        state.watches[watch] = Subscriber::new(request);
        state.owed[watch] = None;
        state.watchers.create_fed(0, state.watches[watch].request(latest), Ok(latest), out);
    }

    /// The client takes the oldest message in flight, which returns its credit to the stream.
    fn receive(&self, state: &mut State, out: &mut Vec<Message>) -> Result<(), Violation> {
        let message = state.in_flight.pop_front().expect("a message is in flight");
        let watch = message.watch.expect("each fed watcher reports by itself") as usize;
        let revision = message.revision;
        state.watchers.add_credit(0, message.cost);
        let subscriber = &mut state.watches[watch];

        // The client may resume after the revision of a denial, so it must have every event up to that one.
        if let Body::Denied(_) = message.body {
            let is_resumable = subscriber.phase == Phase::Active && revision.next() >= subscriber.next;
            require!(resumable, is_resumable, "{subscriber:?} is denied at {revision:?}");
            subscriber.check_complete(&self.log, revision)?;
            subscriber.phase = Phase::Ended;
            return Ok(());
        }
        subscriber.receive(&message, &self.log, &Meta::of(&self.stores[state.applied]).expect(IN_MEMORY))?;
        match message.body {
            Body::Progress if Some(revision) >= state.owed[watch] => {
                state.shown = state.owed[watch].take().map(|_| "progress_answered");
            }
            Body::Compacted(_) => state.shown = Some("ends_as_compacted"),
            // The client uses the id again at once, so a page for the old watcher may meet the new one.
            Body::Cancelled => {
                state.shown =
                    state.fetches.iter().any(|(it, _)| it.watch as usize == watch).then_some("id_is_reused");
                self.create(state, watch, out);
            }
            _ => {}
        }
        Ok(())
    }

    /// Carries out an action, and sends the messages and fetches that result from it.
    fn perform(&self, state: &mut State, action: Action) -> Result<(), Violation> {
        let mut out = Vec::new();
        match action {
            Action::Apply => state.applied += 1,
            Action::Answer { fetch, applied } => {
                let (fetch, _) = state.fetches.remove(fetch);
                let page = self.page(&fetch, applied)?;
                let has_events = matches!(&page, Page::Events { events, .. } if !events.is_empty());
                state.watchers.feed(fetch, page, Duration::ZERO, &mut out);
                state.shown =
                    (has_events && out.is_empty() && !state.in_flight.is_empty()).then_some("starved");
            }
            Action::Deny { fetch, error } => {
                state.budget.denials -= 1;
                let running = state.watchers.count();
                let (fetch, _) = state.fetches.remove(fetch);
                state.watchers.feed(fetch, Page::Denied(error), Duration::ZERO, &mut out);

                // A missing permission concerns one watcher. The other errors concern the caller, and so the whole
                // stream.
                let expected = if error == AuthError::PermissionDenied { 1 } else { running };
                let ended = out.iter().filter(|message| message.body == Body::Denied(error)).count();
                let is_right = ended == expected && state.watchers.count() == running - ended;
                require!(ends_only_with_reason, is_right, "{error:?} ends {ended} of {running} watchers");
                state.shown = (ended > 1).then_some("token_ends_all");
            }
            Action::Receive => self.receive(state, &mut out)?,
            Action::RequestProgress => {
                state.budget.progress_requests -= 1;
                state.owed = vec![Some(self.latest(state)); state.owed.len()];
                state.watchers.request_progress(0, &self.stores[0]);
            }
            Action::Cancel(watch) => {
                state.budget.cancels -= 1;
                state.watches[watch].cancel();
                state.watchers.cancel(0, watch as WatchId, &self.stores[0], &mut out);
            }
        }
        self.send(state, out)
    }

    /// Puts the messages in flight, and starts the fetches that are due.
    fn send(&self, state: &mut State, out: Vec<Message>) -> Result<(), Violation> {
        let oldest = if self.setup.has_lag { 0 } else { state.applied };
        state.in_flight.extend(out);
        state.fetches.extend(std::iter::from_fn(|| state.watchers.next_fetch()).map(|fetch| (fetch, oldest)));
        state.fetches.sort_by_key(|(fetch, _)| fetch.watch);

        // A watcher that has a turn may send although the credit is used up. So each turn allows one such message.
        let mut used = 0;
        let mut beyond = 0;
        for message in &state.in_flight {
            let needs_credit = matches!(message.body, Body::Events { .. } | Body::Progress);
            if needs_credit && used >= self.setup.credit {
                beyond += 1;
            }
            used += message.cost;
        }
        require!(
            credit_is_respected,
            beyond <= self.stores[0].sizes().turns_max,
            "{beyond} messages exceed the credit"
        );

        // The end of one turn must start the next. If adding no credit starts a fetch, the watchers missed a wake-up.
        let fetching = state.fetches.len();
        let running = state.watchers.count();
        let mut polled = state.watchers.clone();
        polled.add_credit(0, 0);
        require!(
            everything_is_delivered,
            polled.next_fetch().is_none(),
            "{fetching} of {running} watchers fetch, and a turn is free"
        );
        Ok(())
    }

    /// Answers every fetch and takes every message, for a number of rounds. Then no event and no report of progress
    /// may be missing.
    fn run_fairly(&self, state: &mut State) -> Result<(), Violation> {
        for _ in 0..FAIR_ROUNDS {
            while !state.in_flight.is_empty() {
                self.perform(state, Action::Receive)?;
            }
            for fetch in (0..state.fetches.len()).rev() {
                self.perform(state, Action::Answer { fetch, applied: state.applied })?;
            }
        }
        for (watch, owed) in state.watches.iter().zip(&state.owed) {
            watch.check_complete(&self.log, self.latest(state))?;
            require!(
                everything_is_delivered,
                owed.is_none() || watch.phase != Phase::Active,
                "progress is not reported"
            );
        }
        Ok(())
    }

    /// A fair run must deliver everything. After two periods without events, a second one must report progress to
    /// every watch that has asked for that.
    fn check_liveness(&self, mut state: State) -> Result<(), Violation> {
        self.run_fairly(&mut state)?;
        (0..2).for_each(|_| state.watchers.notify_progress(&mut Vec::new()));
        for (owed, (request, _)) in state.owed.iter_mut().zip(self.setup.watches) {
            *owed = (!request.contains("quiet")).then(|| self.log.revision());
        }
        self.run_fairly(&mut state)
    }
}

impl Model for FedModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let count = self.setup.watches.len();
        let mut out = Vec::new();
        let mut state = State {
            applied: 0,
            watchers: Watchers::default(),
            fetches: Vec::new(),
            in_flight: VecDeque::new(),
            watches: vec![Subscriber::new(Create::new(script::keys("*"))); count],
            owed: vec![None; count],
            budget: self.setup.budget,
            shown: None,
            violation: None,
        };
        state.violation = violation_of(|| {
            state.watchers.open_fed_with_sizes(0, self.setup.credit, self.stores[0].sizes());
            (0..count).for_each(|watch| self.create(&mut state, watch, &mut out));
            self.send(&mut state, out)?;
            (0..count).try_for_each(|_| self.perform(&mut state, Action::Receive))
        });
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if !self.counters.expand() || state.violation.is_some() {
            return;
        }
        let Budget { progress_requests, cancels, denials, .. } = state.budget;
        if state.applied < self.setup.log.len() {
            actions.push(Action::Apply);
        }
        for (fetch, (_, oldest)) in state.fetches.iter().enumerate() {
            actions.extend((*oldest..=state.applied).map(|applied| Action::Answer { fetch, applied }));
            let errors = [AuthError::PermissionDenied, AuthError::InvalidToken, AuthError::NoUserName];
            if denials > 0 {
                actions.extend(errors.map(|error| Action::Deny { fetch, error }));
            }
        }
        if !state.in_flight.is_empty() {
            actions.push(Action::Receive);
        }
        if progress_requests > 0 {
            actions.push(Action::RequestProgress);
        }
        if cancels > 0 {
            actions.extend((0..state.watches.len()).map(Action::Cancel));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = State { shown: None, ..state.clone() };

        // A page without a new revision only leads to another fetch, so such pages have a budget.
        if let Action::Answer { fetch, applied } = action
            && let (Fetch { from, .. }, _) = &state.fetches[fetch]
            && self.stores[applied].position().revision < *from
        {
            next.budget.idle_pages = state.budget.idle_pages.checked_sub(1)?;
        }
        let step = || {
            self.perform(&mut next, action)?;
            let is_quiescent = next.applied == self.setup.log.len() && next.in_flight.is_empty();
            if is_quiescent { self.check_liveness(next.clone()) } else { Ok(()) }
        };
        next.violation = with_bug(self.bug, || violation_of(step));
        self.counters.count(usize::from(matches!(action, Action::Answer { .. } | Action::Deny { .. })));
        Some(next)
    }

    fn properties(&self) -> Vec<Property<FedModel>> {
        let invariants = invariants! {
            ordered no_gap no_duplicates atomic resumable events_are_correct progress_follows_events
            progress_never_goes_back ends_only_with_reason credit_is_respected everything_is_delivered no_panic
        };
        let all = shown!(starved progress_answered ends_as_compacted id_is_reused token_ends_all);
        invariants.into_iter().chain(witnesses(all, self.setup.witnesses)).collect()
    }
}

impl Exhaustible for FedModel {
    const KINDS: &'static [&'static str] = &["other", "page"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
