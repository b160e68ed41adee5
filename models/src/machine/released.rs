//! Compares the released functions that apply an entry with the state machine. dkv itself does not call them.

use dkv::codec::from_bytes;
use dkv::machine::{self, Machine, Outcome, ReferenceEngine};
use dkv::raft::{Bytes, Entry};
use dkv::sim::isolation::Anomaly;
use dkv::state_machine::{Proposal, Response};
use dkv::{auth, geo, shard};

use super::entry::{Applied, Input};
use super::{IN_MEMORY, ensure};

/// Whether a released function has returned the response of the state machine. It leaves the reply of a part encoded.
fn is_same(found: &machine::Response, expected: &Response) -> bool {
    let is_reply = match (&found.outcome, expected) {
        (_, Response::Machine(response)) => found == response,
        (_, Response::Geo(revision, reply)) => {
            found.revision == *revision && geo::Reply::of(found).as_ref() == Some(&**reply)
        }
        (Outcome::Shard(bytes), Response::Shard(revision, reply)) => {
            found.revision == *revision && from_bytes::<shard::Reply>(bytes).as_ref() == Ok(&**reply)
        }
        _ => false,
    };
    let unwrapped = machine::Command::reply(expected.clone()).unwrap_or_else(|| (found.clone(), None));
    is_reply && geo::unwrap(found.clone()) == unwrapped
}

/// The state machine has applied `entry`, which holds `input`, to `before`, with the result `expected`. Each
/// released function that can apply this entry must give the same result.
pub(super) fn check(
    before: &ReferenceEngine,
    input: &Input,
    entry: &Entry<Bytes>,
    expected: &Applied,
) -> Result<(), Anomaly> {
    let compare = |name: &str, apply: &dyn Fn(&mut Machine) -> Option<machine::Response>| {
        let mut machine: Machine = Machine::open(before.clone());
        let found = apply(&mut machine);
        let is_right = match (&found, &expected.response) {
            (Some(found), Some(expected)) => is_same(found, expected),
            (found, expected) => found.is_none() && expected.is_none(),
        };
        ensure!(released_functions_match, is_right, "{name} gives {found:?}, not {:?}", expected.response);
        ensure!(
            released_functions_match,
            *machine.engine() == expected.engine,
            "{name} leaves another store"
        );
        Ok(())
    };
    compare("auth::apply_entry", &|it| {
        auth::apply_entry::<auth::Shipped, _, _>(it, entry).expect(IN_MEMORY)
    })?;
    compare("geo::apply_entry", &|it| geo::apply_entry::<geo::Shipped, _, _>(it, entry).expect(IN_MEMORY))?;
    compare("shard::apply_entry", &|it| {
        shard::apply_entry::<shard::Shipped, _, _>(it, entry).expect(IN_MEMORY)
    })?;

    // The remaining functions check no permissions, and stamp no keys.
    let is_plain = !auth::Summary::of(before).expect(IN_MEMORY).is_enabled
        && geo::State::of(before).expect(IN_MEMORY).spaces.is_empty();
    match input {
        Input::Empty | Input::Machine(_) if is_plain => {
            compare("Machine::apply_entry", &|it| it.apply_entry(entry).expect(IN_MEMORY))
        }
        Input::Shard(command) if is_plain => {
            let mut machine: Machine = Machine::open(before.clone());
            let found =
                shard::apply::<shard::Shipped, _, _>(&mut machine, entry.id, command).expect(IN_MEMORY);
            let reply = expected.response.clone().and_then(shard::Command::reply);
            let is_right = Some(&found) == reply.as_ref() && *machine.engine() == expected.engine;
            ensure!(
                released_functions_match,
                is_right,
                "shard::apply gives {found:?} for {reply:?}, or another store"
            );
            Ok(())
        }
        _ => Ok(()),
    }
}
