//! Applies entries of every encoding and nesting to the whole state machine.

use dkv::auth::{self, AuthError, Caller, Change, ROOT};
use dkv::codec::kv::ApplyError;
use dkv::codec::{from_bytes, to_bytes};
use dkv::kv::{self, ClientId, KeyRange, LeaseId, Revision, View};
use dkv::machine::{self, Command, Outcome, Refusal, Table, Tables};
use dkv::raft::{Entry, EntryId, Payload};
use dkv::state_machine::{Response, StateMachine};
use dkv::{geo, shard};
use proptest::collection::vec;
use proptest::prelude::*;

use super::put;
use crate::kit::cases::{config, size};
use crate::kit::engines::{TERM, raise};
use crate::kit::random_commands;

fn try_apply(state: &mut StateMachine, bytes: Vec<u8>) -> Result<Option<Response>, ApplyError> {
    let id = EntryId::new(TERM, state.applied().index.next());
    state.apply(&Entry { id, payload: Payload::Command(bytes.into()) })
}

fn apply(state: &mut StateMachine, command: &Command) -> Option<Response> {
    try_apply(state, to_bytes(command)).expect("the command is valid")
}

fn at_level_2() -> StateMachine {
    let mut state = StateMachine::default();
    apply(&mut state, &raise());
    state
}

proptest! {
    #![proptest_config(config(size(128, 1024)))]

    /// The store evaluates a command in a session, and the machine evaluates the same command without one. The leased
    /// puts in between attach keys, which both must detach.
    #[test]
    fn the_machine_and_the_store_agree_on_puts_and_deletes(steps in vec((
        proptest::option::of(random_commands::put()),
        prop_oneof![3 => random_commands::put().prop_map(kv::Op::Put), 1 => random_commands::delete().prop_map(kv::Op::Del)],
    ), 1..40)) {
        let mut machine = at_level_2();
        apply(&mut machine, &Command::Grant { id: LeaseId(1), ttl_seconds: 5 });
        apply(&mut machine, &kv::Command::new(kv::Op::OpenSession).into());
        let mut store = machine.clone();
        let client = ClientId(machine.applied().index.0);
        for ((leased, op), sequence) in steps.into_iter().zip(1..) {
            if let Some(leased) = leased.map(Command::Put) {
                prop_assert_eq!(apply(&mut machine, &leased), apply(&mut store, &leased));
            }
            let expected = apply(&mut store, &kv::Command::tagged(client, sequence, op.clone()).into());
            prop_assert_eq!(apply(&mut machine, &kv::Command::new(op).into()), expected);
            let [found, expected] = [machine.engine(), store.engine()].map(|view| {
                let rows = Table::ALL.map(|table| Vec::from_iter(view.rows(table, "".into())));
                (view.position(), Vec::from_iter(view.range(&KeyRange::all())), rows)
            });
            prop_assert_eq!(found, expected);
        }
    }
}

/// Authentication is on, and the user `guest` has no role.
fn with_users() -> StateMachine {
    let mut state = at_level_2();
    let add = |name: &str| Change::AddUser { name: name.to_owned(), password: None };
    let grant = Change::GrantRole { user: ROOT.to_owned(), role: ROOT.to_owned() };
    for change in [add(ROOT), add("guest"), Change::AddRole(ROOT.to_owned()), grant, Change::Enable] {
        assert_eq!(
            apply_result(&mut state, auth::Command::Change(Caller::Anonymous, change).to_entry()),
            ApplyResult::Evaluated
        );
    }
    state
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum ApplyResult {
    Evaluated,
    Denied(AuthError),
    Undecodable,
}

fn apply_result(state: &mut StateMachine, bytes: Vec<u8>) -> ApplyResult {
    match try_apply(state, bytes) {
        Ok(Some(Response::Machine(machine::Response {
            outcome: Outcome::Refused(Refusal::Auth(error)),
            ..
        }))) => ApplyResult::Denied(error),
        Ok(_) => ApplyResult::Evaluated,
        Err(_) => ApplyResult::Undecodable,
    }
}

#[test]
fn the_caller_of_a_wrapped_command_is_checked_even_if_the_command_is_undecodable() {
    use ApplyResult::{Denied, Evaluated, Undecodable};
    let [root, guest] = [ROOT, "guest"].map(|name| Caller::Certificate(name.to_owned()));
    let timed = |inner: &[u8]| geo::Command::Write { clock: 1, command: inner.into() }.to_entry();
    let put = to_bytes(&put("a"));
    let tick = to_bytes(&Command::Tick(0));
    let purge = shard::Command::Purge.to_entry();
    let nameless = Denied(AuthError::NoUserName);
    // Each entry is listed with two results: unwrapped, and wrapped as a command of root.
    let entries = [
        (put.clone(), nameless, Evaluated),
        (timed(&put), nameless, Evaluated),
        (tick.clone(), Evaluated, Evaluated),
        (timed(&tick), nameless, Evaluated),
        (purge.clone(), Evaluated, Evaluated),
        (geo::Command::Tidy(1).to_entry(), Evaluated, Evaluated),
        (root.wrap(&put), Evaluated, Undecodable),
        (timed(&root.wrap(&put)), nameless, Undecodable),
        (timed(&timed(&put)), nameless, Undecodable),
        (timed(&purge), nameless, Undecodable),
        (timed(&put)[..9].to_vec(), Undecodable, Undecodable),
        (root.wrap(&put)[..9].to_vec(), Undecodable, Undecodable),
        (put[..9].to_vec(), Undecodable, Undecodable),
        (Vec::new(), Undecodable, Undecodable),
    ];
    for (entry, bare, as_root) in entries {
        let found = [entry.clone(), root.wrap(&entry), guest.wrap(&entry)]
            .map(|it| apply_result(&mut with_users(), it));
        assert_eq!(found, [bare, as_root, Denied(AuthError::PermissionDenied)], "{entry:?}");
    }
}

#[test]
fn the_replies_of_shards_and_links_travel_within_a_response_of_the_machine() {
    let conflict = shard::Reply::Conflict;
    let id = geo::Reply::Id(9);
    let responses = [
        (Outcome::Shard(to_bytes(&conflict).into()), Response::Shard(Revision(7), conflict.into())),
        (Outcome::Geo(to_bytes(&id).into()), Response::Geo(Revision(7), id.into())),
    ];
    for (outcome, response) in responses {
        let bytes = to_bytes(&response);
        let outer = from_bytes::<machine::Response>(&bytes).expect("the response decodes");
        assert_eq!((outer.revision, outer.outcome), (Revision(7), outcome));
        assert_eq!(from_bytes(&bytes), Ok(response));
    }
}
