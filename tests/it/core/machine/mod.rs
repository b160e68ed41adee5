//! Compares the state machine and its watchers with the naive reference of the models, on long random inputs. The
//! models exhaust short ones. The random inputs run on each storage engine.

#[path = "../../../../models/src/machine/audit.rs"]
mod audit;
mod counts;
mod entries;
mod feed;
mod history;
mod inputs;
mod limits;
#[path = "../../../../models/src/machine/reference.rs"]
mod reference;
#[path = "../../../../models/src/machine/subscriber.rs"]
mod subscriber;
mod watch;

use dkv::kv::{self, Put, SESSION_TTL_ENTRIES};
use dkv::machine::{Command, Machine, Snapshot, TableEngine};
use dkv::node::{EngineKind, SharedEngine};
use proptest::strategy::Strategy;
use proptest::test_runner::TestRunner;

use self::reference::IN_MEMORY;
use crate::kit::cases::{config, size};
use crate::kit::engines::{SMALL_CACHE_BYTES, Stored};

/// The state machine of a server, at level 1.
fn server() -> Machine<SharedEngine> {
    Machine::open(SharedEngine::new(SESSION_TTL_ENTRIES))
}

/// Checks a property with a new engine for each input. The engines on disk are slower, so they get fewer inputs.
fn on_every_engine<S: Strategy>(inputs: &S, check: impl Fn(Stored, S::Value)) {
    for (kind, cases) in [(EngineKind::Memory, 200), (EngineKind::Redb, 40), (EngineKind::Fjall, 10)] {
        let outcome = TestRunner::new(config(size(cases / 4, cases))).run(inputs, |input| {
            check(Stored::new(kind, SMALL_CACHE_BYTES), input);
            Ok(())
        });
        outcome.unwrap_or_else(|error| panic!("{kind}: {error}"));
    }
}

fn put(key: &str) -> Command {
    kv::Command::new(kv::Op::Put(Put::new(key, "value"))).into()
}

fn snapshot_of(machine: &Machine<impl TableEngine>) -> Snapshot {
    Snapshot::from_bytes(&machine.snapshot().expect(IN_MEMORY)).expect("the snapshot was just written")
}
