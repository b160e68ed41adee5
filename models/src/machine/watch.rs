//! The model of watch delivery.
//!
//! Members share a log. Each applies it, sweeps and loads snapshots at its own pace, and runs the production
//! [`Watchers`] at any later moment. A client has one stream to one member. It takes messages slowly, which starves the
//! stream of credit. When its stream breaks, it loses the messages in flight and resumes at any member.
//!
//! Liveness is checked as safety. Repeated calls of `advance` must come to an end, and then a client that has taken all
//! its messages must have every event of its member.
//!
//! Restrictions: a request reaches its member at once, and credit returns when the client takes a message.
//!
//! Reductions: a member without streams moves only while a client is about to connect, because no client could observe
//! it earlier. Once no stream can break any more, its state is forgotten.

use std::collections::VecDeque;
use std::sync::Arc;

use dkv::kv::Revision;
use dkv::machine::Sizes;
use dkv::machine::watch::{Body, Create, Message, StreamId, WatchId, Watchers};
use dkv::machine::{Event, Meta};
use stateright::{Model, Property};

use super::bugs::{Injected, MachineBug, with_bug};
use super::checks::{sizes, violation_of};
use super::reference::{IN_MEMORY, Reference};
use super::stores::{self, Step, Store};
use super::subscriber::{Phase, Subscriber, Violation, require};
use super::{invariants, script, witnesses};
use crate::checker::exhaust::{Counters, Exhaustible};

/// No scenario has enough work for this many calls of `advance` in a row.
const ADVANCES_MAX: usize = 64;

/// How often clients and timers may still act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) disconnects: u8,
    pub(super) progress_requests: u8,
    pub(super) progress_timeouts: u8,
    pub(super) cancels: u8,
}

/// The keys of a watch in the notation of [`script`], and its first revision. The keys may be followed by `no-put`,
/// `no-delete`, `no-prev`, and `quiet` for no periodic progress.
pub(super) type WatchRequest = (&'static str, Option<u64>);

pub(super) fn create(id: WatchId, request: &WatchRequest) -> Create {
    let (text, start) = request;
    let mut create = Create::new(script::keys(text.split(' ').next().unwrap_or_default()));
    create.id = Some(id);
    create.start = start.map(Revision);
    create.progress_notify = !text.contains("quiet");
    let selector = &mut create.selector;
    selector.no_put = text.contains("no-put");
    selector.no_delete = text.contains("no-delete");
    selector.prev_kv = !text.contains("no-prev");
    create
}

#[derive(Debug)]
pub(super) struct Setup {
    /// The commands that every member has applied at the start, and those that follow.
    pub(super) prefix: &'static [&'static str],
    pub(super) log: &'static [&'static str],
    pub(super) members: usize,
    /// The watches of each client, which it creates in this order. All clients start at member 0.
    pub(super) clients: &'static [&'static [WatchRequest]],
    /// The credit of a stream. A message costs 64 bytes, and each record in it 66.
    pub(super) credit: usize,
    pub(super) sizes: fn(&mut Sizes),
    pub(super) budget: Budget,
    pub(super) witnesses: &'static [&'static str],
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Member {
    /// Its position in the model's list of stores.
    store: usize,
    watchers: Arc<Watchers<Injected>>,
    /// Whether the contract of [`Watchers::advance`] requires a call.
    must_advance: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Client {
    member: Option<usize>,
    stream: StreamId,
    in_flight: VecDeque<Message>,
    watches: Vec<Subscriber>,
    /// The member's revision when the client sent a progress request that has no answer yet.
    progress_request: Option<Revision>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    members: Vec<Member>,
    clients: Vec<Client>,
    budget: Budget,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Store {
        member: usize,
        step: Step,
        next: usize,
    },
    Advance {
        member: usize,
    },
    ProgressTimeout {
        member: usize,
    },
    /// `seen` is the highest revision that the member has reported, for example in the answer to a forwarded write.
    Create {
        client: usize,
        watch: usize,
        seen: Revision,
    },
    Cancel {
        client: usize,
        watch: usize,
    },
    RequestProgress {
        client: usize,
    },
    Receive {
        client: usize,
    },
    Disconnect {
        client: usize,
    },
    Connect {
        client: usize,
        member: usize,
    },
}

pub(super) struct WatchModel {
    setup: &'static Setup,
    bug: Option<MachineBug>,
    stores: Vec<Store>,
    /// The reference after the whole log.
    log: Reference,
    counters: Counters,
}

impl WatchModel {
    pub(super) fn new(setup: &'static Setup, bug: Option<MachineBug>) -> WatchModel {
        let mut log = Reference::new();
        for text in setup.prefix.iter().chain(setup.log) {
            let (id, command) = script::entry(text, log.store.applied());
            log.apply(id, &command);
        }
        let stores = with_bug(bug, || stores::reachable(setup.prefix, setup.log, sizes(setup.sizes)));
        WatchModel { setup, bug, stores, log, counters: Counters::default() }
    }

    fn store(&self, state: &State, member: usize) -> &Store {
        &self.stores[state.members[member].store]
    }

    /// Carries out an action, puts its messages in flight, and checks the clients of the member that has acted.
    fn perform(&self, state: &mut State, action: Action) -> Result<(), Violation> {
        let number = state.member_of(action);
        let revision = self.store(state, number).revision;
        let messages = self.act(state, number, action)?;

        for message in messages {
            let client = state.clients.iter_mut().find(|client| client.stream == message.stream);
            client.expect("a closed stream gets no message").in_flight.push_back(message);
        }

        for client in state.clients.iter().filter(|client| client.member == Some(number)) {
            client.check_credit(self.setup.credit)?;
            // The member has nothing more to send, and the client has taken everything. So nothing may be missing.
            if !state.members[number].must_advance && client.in_flight.is_empty() {
                client.check_complete(&self.log, revision)?;
            }
        }

        state.forget_unobservable_members();
        Ok(())
    }

    /// Applies an action to member `number` and its client. Returns the messages that the member sends.
    fn act(&self, state: &mut State, number: usize, action: Action) -> Result<Vec<Message>, Violation> {
        let State { members, clients, budget, .. } = state;
        let Member { store, watchers, must_advance } = &mut members[number];
        let Store { machine, meta, revision, .. } = &self.stores[*store];
        let view = machine.engine();
        let mut out = Vec::new();

        // Any action may give the watchers work. Only `advance` can say that none is left.
        *must_advance = true;
        match action {
            Action::Store { next, .. } => *store = next,
            Action::Advance { .. } => {
                *must_advance = Arc::make_mut(watchers).advance(view, &mut out).expect(IN_MEMORY);

                // Without further input, repeated calls must come to an end.
                if *must_advance {
                    let mut alone = Watchers::clone(watchers);
                    let ends =
                        (0..ADVANCES_MAX).any(|_| !alone.advance(view, &mut Vec::new()).expect(IN_MEMORY));
                    require!(everything_is_delivered, ends, "the watchers stay busy for ever");
                }
            }
            Action::ProgressTimeout { .. } => {
                budget.progress_timeouts -= 1;
                Arc::make_mut(watchers).notify_progress(&mut out);
            }
            Action::Create { client, watch, seen } => {
                let Client { stream, watches, .. } = &mut clients[client];
                let request = watches[watch].request(seen.max(*revision));
                Arc::make_mut(watchers).create(*stream, request, view, seen, &mut out).expect(IN_MEMORY);
            }
            Action::Cancel { client, watch } => {
                budget.cancels -= 1;
                clients[client].watches[watch].cancel();
                Arc::make_mut(watchers).cancel(clients[client].stream, watch as WatchId, view, &mut out);
            }
            Action::RequestProgress { client } => {
                budget.progress_requests -= 1;
                clients[client].progress_request = Some(*revision);
                Arc::make_mut(watchers).request_progress(clients[client].stream, view);
            }
            Action::Receive { client } => {
                let message = clients[client].in_flight.pop_front().expect("a message is in flight");
                Arc::make_mut(watchers).add_credit(message.stream, message.cost);
                clients[client].receive(&message, &self.log, meta)?;
            }
            Action::Disconnect { client } => {
                budget.disconnects -= 1;
                Arc::make_mut(watchers).close(clients[client].stream);
                clients[client].disconnect(self.setup.clients.len());
            }
            Action::Connect { client, member } => {
                clients[client].member = Some(member);
                Arc::make_mut(watchers).open(clients[client].stream, self.setup.credit);
            }
        }
        Ok(out)
    }

    /// Lists what the members can do.
    fn member_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (member, Member { store, watchers, must_advance }) in state.members.iter().enumerate() {
            // A member that no client can observe can take its steps later, with the same result.
            if is_observable(&state.clients, member) {
                for &(step, next) in &self.stores[*store].steps {
                    actions.push(Action::Store { member, step, next });
                }
            }

            let has_client = state.clients.iter().any(|client| client.member == Some(member));
            if !has_client {
                continue;
            }
            if *must_advance {
                actions.push(Action::Advance { member });
            }
            if state.budget.progress_timeouts > 0 && watchers.count() > 0 {
                actions.push(Action::ProgressTimeout { member });
            }
        }
    }

    /// Lists what one client can do.
    fn client_actions(&self, state: &State, client: usize, actions: &mut Vec<Action>) {
        let Client { member, in_flight, watches, progress_request, .. } = &state.clients[client];
        let budget = state.budget;
        let Some(member) = *member else {
            actions.extend((0..state.members.len()).map(|member| Action::Connect { client, member }));
            return;
        };

        if let Some(watch) = watches.iter().position(|watch| watch.phase == Phase::Unsent) {
            let revision = self.store(state, member).revision;
            actions.push(Action::Create { client, watch, seen: revision });
            // A watch without a start begins after the highest revision that its member has reported. That may be
            // one which the member has not applied yet.
            let (_, start) = self.setup.clients[client][watch];
            if start.is_none() && revision < self.log.revision() {
                actions.push(Action::Create { client, watch, seen: revision.next() });
            }
        }

        let active = (0..watches.len()).filter(|watch| watches[*watch].phase == Phase::Active);
        let is_watching = active.clone().next().is_some();
        if budget.cancels > 0 {
            actions.extend(active.map(|watch| Action::Cancel { client, watch }));
        }
        // The state remembers only one open request for progress.
        if is_watching && budget.progress_requests > 0 && progress_request.is_none() {
            actions.push(Action::RequestProgress { client });
        }
        if !in_flight.is_empty() {
            actions.push(Action::Receive { client });
        }
        if is_watching && budget.disconnects > 0 {
            actions.push(Action::Disconnect { client });
        }
    }

    /// Whether the next `advance` of some member sends such a message.
    fn sends(&self, state: &State, is_such: impl Fn(&Message, &Meta) -> bool) -> bool {
        state.members.iter().any(|Member { store, watchers, .. }| {
            let Store { machine, meta, .. } = &self.stores[*store];
            let mut out = Vec::new();
            let advance = || Watchers::clone(watchers).advance(machine.engine(), &mut out);
            with_bug(self.bug, advance).expect(IN_MEMORY);
            out.iter().any(|message| is_such(message, meta))
        })
    }

    fn sends_events(&self, state: &State, are_such: fn(&[Arc<Event>], &Meta) -> bool) -> bool {
        self.sends(
            state,
            |message, meta| matches!(&message.body, Body::Events { events, .. } if are_such(events, meta)),
        )
    }
}

/// Whether a client is connected to this member, or is about to connect.
fn is_observable(clients: &[Client], member: usize) -> bool {
    clients.iter().any(|client| client.member.is_none_or(|connected| connected == member))
}

impl State {
    /// The member at which an action takes place.
    fn member_of(&self, action: Action) -> usize {
        match action {
            Action::Store { member, .. }
            | Action::Advance { member }
            | Action::ProgressTimeout { member }
            | Action::Connect { member, .. } => member,
            Action::Create { client, .. }
            | Action::Cancel { client, .. }
            | Action::RequestProgress { client }
            | Action::Receive { client }
            | Action::Disconnect { client } => self.clients[client].member.expect("the client is connected"),
        }
    }

    /// Once no stream can break, no client can reach another member. Resetting those members merges equivalent states.
    fn forget_unobservable_members(&mut self) {
        if self.budget.disconnects > 0 {
            return;
        }
        for (number, member) in self.members.iter_mut().enumerate() {
            if !is_observable(&self.clients, number) {
                *member = Member::default();
            }
        }
    }
}

impl Client {
    /// The stream breaks. The client's next stream gets an id that none of the `client_count` clients has used.
    fn disconnect(&mut self, client_count: usize) {
        self.watches.iter_mut().for_each(Subscriber::disconnect);
        self.member = None;
        self.in_flight.clear();
        self.progress_request = None;
        self.stream += client_count as StreamId;
    }

    /// Passes a message to its watch. One without a watch answers a progress request, and goes to all watches.
    fn receive(&mut self, message: &Message, log: &Reference, meta: &Meta) -> Result<(), Violation> {
        let Some(watch) = message.watch else {
            // The answer must be at least as recent as the member was when the client asked.
            let asked = self.progress_request.take();
            let reported = message.revision;
            let is_current = asked.is_some_and(|asked| asked <= reported);
            require!(
                progress_never_goes_back,
                is_current,
                "a request at {asked:?} is answered with {reported:?}"
            );
            return self.watches.iter_mut().try_for_each(|watch| watch.receive(message, log, meta));
        };
        self.watches[watch as usize].receive(message, log, meta)
    }

    /// The last message with events may exceed the credit, but the messages before it must have left some.
    fn check_credit(&self, credit: usize) -> Result<(), Violation> {
        let last = self.in_flight.iter().rposition(|message| matches!(message.body, Body::Events { .. }));
        let used: usize = self.in_flight.iter().take(last.unwrap_or(0)).map(|message| message.cost).sum();
        require!(
            credit_is_respected,
            used < credit,
            "events follow {used} bytes on a stream with credit {credit}"
        );
        Ok(())
    }

    /// Whether a watch has got beyond `revision`, or starts beyond it.
    fn needs_later_than(&self, revision: Revision) -> bool {
        self.watches.iter().any(|watch| watch.phase == Phase::Active && watch.next > revision.next())
    }

    /// Checks a client whose member is at `revision` and has nothing more to send.
    fn check_complete(&self, log: &Reference, revision: Revision) -> Result<(), Violation> {
        // A member that is behind one of the watches must withhold its progress, which would go backwards.
        let is_answered = self.progress_request.is_none() || self.needs_later_than(revision);
        require!(everything_is_delivered, is_answered, "a progress request has no answer");
        self.watches.iter().try_for_each(|watch| watch.check_complete(log, revision))
    }
}

impl Model for WatchModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let Setup { members, clients, credit, budget, .. } = *self.setup;
        let mut members = vec![Member::default(); members];
        let subscriber = |(id, request): (WatchId, &WatchRequest)| Subscriber::new(create(id, request));
        let client = |(stream, watches): (StreamId, &&[WatchRequest])| {
            Arc::make_mut(&mut members[0].watchers).open(stream, credit);
            let watches = (0..).zip(*watches).map(subscriber).collect();
            Client { member: Some(0), stream, in_flight: VecDeque::new(), watches, progress_request: None }
        };
        let clients = (0..).zip(clients).map(client).collect();
        vec![State { members, clients, budget, violation: None }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if !self.counters.expand() || state.violation.is_some() {
            return;
        }
        self.member_actions(state, actions);
        for client in 0..state.clients.len() {
            self.client_actions(state, client, actions);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.counters.count(match action {
            Action::Store { .. } => 0,
            Action::Advance { .. } | Action::ProgressTimeout { .. } => 1,
            _ => 2,
        });
        let mut next = state.clone();
        next.violation = with_bug(self.bug, || violation_of(|| self.perform(&mut next, action)));
        Some(next)
    }

    fn format_action(&self, action: &Action) -> String {
        match *action {
            Action::Store { member, step, next } => {
                format!("member {member} {step}, and is at {:?}", self.stores[next].revision)
            }
            Action::Advance { member } => format!("member {member} advances its watchers"),
            Action::ProgressTimeout { member } => format!("member {member} sends periodic progress"),
            Action::Create { client, watch, seen } => match self.setup.clients[client][watch] {
                (keys, Some(start)) => {
                    format!("client {client} creates or resumes its watch of {keys} from rev{start}")
                }
                (keys, None) => {
                    format!("client {client} creates or resumes its watch of {keys}; the member saw {seen:?}")
                }
            },
            Action::Cancel { client, watch } => format!("client {client} cancels watch {watch}"),
            Action::RequestProgress { client } => format!("client {client} requests progress"),
            Action::Receive { client } => format!("client {client} takes a message"),
            Action::Disconnect { client } => format!("the stream of client {client} breaks"),
            Action::Connect { client, member } => format!("client {client} connects to member {member}"),
        }
    }

    fn properties(&self) -> Vec<Property<WatchModel>> {
        let mut properties = invariants! {
            ordered no_gap no_duplicates atomic resumable events_are_correct progress_follows_events
            progress_never_goes_back ends_only_with_reason credit_is_respected everything_is_delivered no_panic
        };
        properties.extend(witnesses(all_witnesses(), self.setup.witnesses));
        properties
    }
}

/// The situations that a scenario can require, to show that its search is not vacuous.
fn all_witnesses() -> Vec<Property<WatchModel>> {
    vec![
        Property::sometimes("revision_with_two_events", |model: &WatchModel, state| {
            model.sends_events(state, |events, _| {
                events.windows(2).any(|pair| pair[0].revision == pair[1].revision)
            })
        }),
        Property::sometimes("message_with_two_revisions", |model: &WatchModel, state| {
            model.sends_events(state, |events, _| {
                events.windows(2).any(|pair| pair[0].revision < pair[1].revision)
            })
        }),
        Property::sometimes("compacted_event_before_sweep", |model: &WatchModel, state| {
            model.sends_events(state, |events, meta| events[0].revision < meta.first_event)
        }),
        Property::sometimes("delete_without_previous", |model: &WatchModel, state| {
            model.sends_events(state, |events, _| events[0].record.is_none() && events[0].previous.is_none())
        }),
        Property::sometimes("ends_as_compacted", |model: &WatchModel, state| {
            model.sends(state, |message, _| matches!(message.body, Body::Compacted(_)))
        }),
        Property::sometimes("starved", |_, state: &State| {
            state.members.iter().any(|member| !member.must_advance && member.watchers.count_behind() > 0)
        }),
        Property::sometimes("watcher_ahead_of_member", |model: &WatchModel, state| {
            let is_ahead =
                |client: &Client, member| client.needs_later_than(model.store(state, member).revision);
            state.clients.iter().any(|client| client.member.is_some_and(|member| is_ahead(client, member)))
        }),
        Property::sometimes("events_after_resuming_elsewhere", |_, state: &State| {
            let has_events = |message: &Message| matches!(message.body, Body::Events { .. });
            state
                .clients
                .iter()
                .any(|client| client.member == Some(1) && client.in_flight.iter().any(has_events))
        }),
        Property::sometimes("progress_answered", |model: &WatchModel, state| {
            model.sends(state, |message, _| message.body == Body::Progress)
        }),
        Property::sometimes("progress_withheld", |_, state: &State| {
            let is_unanswered = |client: &Client| {
                client.progress_request.is_some()
                    && client.in_flight.iter().all(|message| message.watch.is_some())
            };
            let is_idle =
                |client: &Client| client.member.is_some_and(|member| !state.members[member].must_advance);
            state.clients.iter().any(|client| is_unanswered(client) && is_idle(client))
        }),
        Property::sometimes("periodic_progress", |_, state: &State| {
            let mut in_flight = state.clients.iter().flat_map(|client| &client.in_flight);
            in_flight.any(|message| message.body == Body::Progress && message.watch.is_some())
        }),
    ]
}

impl Exhaustible for WatchModel {
    const KINDS: &'static [&'static str] = &["store", "watchers", "client"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
