//! The tests that run against each mutant of `src/raft`, `src/replica` and `src/kv`.
//!
//! Every mutant needs a build, so the core and its quick tests form one crate that recompiles incrementally. The
//! models and the command line are omitted because they are slow to build. The feature `thorough` adds slower tests
//! for mutants that survive the quick ones. `stages` runs the tests, and `run` drives cargo-mutants.
//! `tests/README.md` lists the equivalent mutants.
#![allow(
    dead_code,
    missing_docs,
    unreachable_pub,
    unused_imports,
    reason = "each module is linted in its own crate"
)]

extern crate alloc;
extern crate self as dkv;

#[cfg(feature = "thorough")]
#[path = "../../src/apply/mod.rs"]
pub mod apply;
#[cfg(feature = "thorough")]
#[path = "../../src/auth/mod.rs"]
pub mod auth;
#[cfg(feature = "thorough")]
#[path = "../../src/checkpoint/mod.rs"]
pub mod checkpoint;
#[path = "../../src/cluster/mod.rs"]
pub mod cluster;
#[path = "../../src/codec/mod.rs"]
pub mod codec;
#[cfg(feature = "thorough")]
#[path = "../../src/geo/mod.rs"]
pub mod geo;
#[cfg(feature = "thorough")]
#[path = "../../src/host/mod.rs"]
pub mod host;
#[path = "../../src/kv/mod.rs"]
pub mod kv;
#[cfg(feature = "thorough")]
#[path = "../../src/machine/mod.rs"]
pub mod machine;
#[cfg(feature = "thorough")]
#[path = "../../src/policy/mod.rs"]
pub mod policy;
#[path = "../../src/raft/mod.rs"]
pub mod raft;
#[path = "../../src/random.rs"]
mod random;
#[cfg(feature = "thorough")]
#[path = "../../src/recording/mod.rs"]
pub mod recording;
#[path = "../../src/replica/mod.rs"]
pub mod replica;
#[cfg(feature = "thorough")]
#[path = "../../src/shard/mod.rs"]
pub mod shard;
#[cfg(feature = "thorough")]
#[path = "../../src/sim/mod.rs"]
pub mod sim;
#[cfg(feature = "thorough")]
#[path = "../../src/state_machine/mod.rs"]
pub mod state_machine;
#[cfg(feature = "thorough")]
#[path = "../../src/takeover/mod.rs"]
pub mod takeover;

/// The parts of the tests' kit that start no process.
#[path = "../it/kit"]
mod kit {
    pub(crate) mod cases;
    pub(crate) mod documents;
}
// The models' tests import it from here.
use self::kit::cases;

#[path = "../it/scenarios/catalogue.rs"]
mod catalogue;
#[path = "../it/formats.rs"]
mod formats;
#[path = "../it/invariants.rs"]
mod invariants;
#[path = "../it/memory.rs"]
mod memory;
#[path = "../it/paper/mod.rs"]
mod paper;
#[cfg(feature = "thorough")]
#[path = "../../models/tests/it/quorum.rs"]
mod quorum;
#[cfg(feature = "thorough")]
#[path = "../../models/tests/it/reference/mod.rs"]
mod reference;
#[cfg(feature = "thorough")]
#[path = "../it/regressions.rs"]
mod regressions;
#[path = "../it/replica.rs"]
mod replica_promises;
#[path = "../it/store_values.rs"]
mod store_values;
#[cfg(feature = "thorough")]
#[path = "../../models/tests/it/tree.rs"]
mod tree;
#[path = "../it/values.rs"]
mod values;
#[cfg(feature = "thorough")]
mod worlds;
