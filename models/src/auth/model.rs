//! The states, actions and properties of the model of requests that race with changes of the accounts.

use dkv::auth::{self, Access, Caller, ROOT, Summary, WatchGuard};
use dkv::codec::to_bytes;
use dkv::kv::{KeyRange, Put, View};
use dkv::machine::watch::{Body, Create, Watchers};
use dkv::machine::{Command, OpOutcome, Outcome, ReferenceEngine, Snapshot};
use dkv::raft::{Entry, EntryId, Payload, Term};
use dkv::sim::links::raise;
use dkv::state_machine::{Proposal, RuleSet, StateMachine, authorize_entry};
use stateright::{Model, Property};

use super::bugs::{AuthBug, Injected, with_bug};
use super::requests::{Admin, LEASE, Request, Rights, USER, setup};
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};
use crate::machine::{IN_MEMORY, invariants, shown};

const KEYS: [&str; 2] = ["a", "b"];

#[derive(Debug)]
pub(super) struct Races {
    pub(super) budget: Budget,
    pub(super) witnesses: &'static [&'static str],
}

/// How often each of these may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) changes: u8,
    pub(super) requests: u8,
    pub(super) watches: u8,
    pub(super) root_writes: u8,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct State {
    machine: StateMachine<ReferenceEngine, RuleSet<Injected, Injected>>,
    watchers: Watchers,
    guard: WatchGuard<Injected>,
    token: Caller,
    rights: Rights,
    /// A request that was allowed when it was sent.
    pending: Option<Request>,
    budget: Budget,
    /// The witness that the last action has shown.
    shown: Option<&'static str>,
    violation: Option<(&'static str, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Change(Admin),
    RootWrites(&'static str),
    Send(Request),
    Apply,
    Watch {
        is_open_ended: bool,
    },
    /// The watchers see the latest state.
    Deliver,
    LoadSnapshot,
}

/// Takes one from a budget. Returns `None` if nothing is left.
fn spend(left: &mut u8) -> Option<()> {
    *left = left.checked_sub(1)?;
    Some(())
}

impl State {
    fn apply(&mut self, command: Vec<u8>) -> Outcome {
        let id = EntryId::new(Term(1), self.machine.applied().index.next());
        let entry = Entry { id, payload: Payload::Command(command.into()) };
        let response = self.machine.apply(&entry).expect(IN_MEMORY);
        let (response, _) = response.and_then(Command::reply).expect("a command has a response");
        response.outcome
    }

    /// Records a violation unless the user has this access to the key at this moment.
    fn require(&mut self, access: Access, key: &[u8]) {
        if !self.rights.allow(access, key) {
            let property =
                if access == Access::Read { "only_permitted_reads" } else { "only_permitted_writes" };
            self.violation =
                Some((property, format!("{access:?} of {} under {:?}", key.escape_ascii(), self.rights)));
        }
    }

    /// Applies the user's request. The rights at this moment must allow every key that it changes or returns,
    /// whatever they were when it was sent.
    fn apply_request(&mut self, request: Request) {
        let records =
            |state: &State| KEYS.map(|key| state.machine.engine().get(key.as_bytes()).expect(IN_MEMORY));
        let before = records(self);
        let outcome = self.apply(self.token.wrap(&to_bytes(&request.command())));

        // The request was allowed when it was sent. If it changes no key, it counts as overtaken.
        self.shown = Some("revocation_overtakes_write");
        for ((key, before), after) in KEYS.into_iter().zip(before).zip(records(self)) {
            if before != after {
                self.shown = Some("user_writes");
                self.require(Access::Write, key.as_bytes());
                // A further key on a lease keeps the owner of `b` from revoking it.
                if after.is_some_and(|after| after.record.lease == LEASE) {
                    self.require(Access::Write, b"b");
                }
            }
        }
        let Outcome::Txn(txn) = outcome else { return };
        for outcome in txn.outcomes {
            let returned = match outcome {
                OpOutcome::Range(range) => range.kvs,
                OpOutcome::Put(put) => Vec::from_iter(put.prev_kv),
                _ => Vec::new(),
            };
            for kv in &returned {
                self.require(Access::Read, &kv.key);
            }
        }
    }

    /// Advances the watchers. The user must have the right to read every key that an event reveals.
    fn deliver(&mut self) {
        let mut messages = Vec::new();
        self.guard.advance(&mut self.watchers, self.machine.engine(), &mut messages).expect(IN_MEMORY);
        for message in messages {
            if let Body::Events { events, .. } = message.body {
                self.shown = Some("event_is_delivered");
                for event in events.iter() {
                    self.require(Access::Read, &event.key);
                }
            } else if let Body::Denied(_) = message.body {
                self.shown = Some("watcher_is_ended");
            }
        }
    }

    /// Carries out an action. Returns `None` if it is not enabled.
    fn perform(&mut self, action: Action) -> Option<()> {
        let root = Caller::Certificate(ROOT.to_owned());
        match action {
            Action::Change(admin) => {
                spend(&mut self.budget.changes)?;
                self.apply(auth::Command::Change(root, admin.change()).to_entry());
                self.rights.follow(admin);
            }
            Action::RootWrites(key) => {
                spend(&mut self.budget.root_writes)?;
                self.apply(root.wrap(&to_bytes(&Command::Put(Put::new(key, ROOT)))));
            }
            Action::Send(request) => {
                spend(&mut self.budget.requests)?;
                let entry = self.token.wrap(&to_bytes(&request.command())).into();

                // A server checks a request before it proposes it. One that fails here never reaches the log.
                authorize_entry::<Injected>(self.machine.engine(), &entry).ok()?;
                self.pending = Some(request);
            }
            Action::Apply => {
                let request = self.pending.take()?;
                self.apply_request(request);
            }
            Action::Watch { is_open_ended } => {
                spend(&mut self.budget.watches)?;
                let keys = if is_open_ended { KeyRange::From("a".into()) } else { KeyRange::One("a".into()) };
                let view = self.machine.engine();
                self.guard
                    .create(&mut self.watchers, 0, Create::new(keys), view, &mut Vec::new())
                    .expect(IN_MEMORY);
                self.deliver();
            }
            Action::Deliver if self.watchers.count() == 0 => return None,
            Action::Deliver => self.deliver(),
            Action::LoadSnapshot => {
                let snapshot = Snapshot::from_bytes(&self.machine.snapshot().expect(IN_MEMORY));
                self.machine.restore(snapshot.expect("a snapshot decodes")).expect(IN_MEMORY);
            }
        }
        Some(())
    }
}

pub(super) struct AuthModel {
    scenario: &'static Races,
    bug: Option<AuthBug>,
    counters: Counters,
}

impl AuthModel {
    pub(super) fn new(scenario: &'static Races, bug: Option<AuthBug>) -> AuthModel {
        AuthModel { scenario, bug, counters: Counters::default() }
    }
}

impl Model for AuthModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State {
            machine: StateMachine::default(),
            watchers: Watchers::default(),
            guard: WatchGuard::default(),
            token: Caller::default(),
            rights: Rights::INITIAL,
            pending: None,
            budget: self.scenario.budget,
            shown: None,
            violation: None,
        };

        // Both keys exist from the start, and `b` has a lease.
        state.apply(raise().to_vec());
        state.apply(to_bytes(&Command::Grant { id: LEASE, ttl_seconds: 60 }));
        state.apply(to_bytes(&Command::Put(Put::new("a", ROOT))));
        state.apply(to_bytes(&Command::Put(Put { lease: LEASE, ..Put::new("b", ROOT) })));
        for change in setup() {
            state.apply(auth::Command::Change(Caller::Anonymous, change).to_entry());
        }

        // The user logs in, and opens a stream for watches.
        let issued = Summary::of(state.machine.engine()).expect(IN_MEMORY).version;
        state.token = Caller::Token { user: USER.to_owned(), issued };
        state.watchers.open(0, 1 << 20);
        state.guard.open(0, state.token.clone());
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.counters.expand() && state.violation.is_none() {
            actions.extend(Admin::ALL.map(Action::Change));
            actions.extend(KEYS.map(Action::RootWrites));
            actions.extend(Request::ALL.map(Action::Send));
            actions.extend([false, true].map(|is_open_ended| Action::Watch { is_open_ended }));
            actions.extend([Action::Apply, Action::Deliver, Action::LoadSnapshot]);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = State { shown: None, ..state.clone() };
        with_bug(self.bug, || next.perform(action))?;
        self.counters.count(usize::from(next.budget != state.budget));
        Some(next)
    }

    fn properties(&self) -> Vec<Property<AuthModel>> {
        let all = shown!(user_writes revocation_overtakes_write event_is_delivered watcher_is_ended);
        let invariants = invariants!(only_permitted_writes only_permitted_reads);
        invariants.into_iter().chain(witnesses(all, self.scenario.witnesses)).collect()
    }
}

impl Exhaustible for AuthModel {
    const KINDS: &'static [&'static str] = &["free", "budgeted"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
