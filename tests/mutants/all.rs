//! The tests that run against each mutant of `raft`, `replica` and `kv` in `src/core`.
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
#[path = "../../src/core/mod.rs"]
mod core;
#[cfg(feature = "thorough")]
#[path = "../../src/sim/mod.rs"]
pub mod sim;

#[cfg(not(feature = "thorough"))]
#[path = "../../src/core"]
mod core {
    pub mod codec;
    pub mod kv;
    pub mod raft;
    pub(crate) mod random;
    pub mod replica;
}
#[cfg(not(feature = "thorough"))]
#[path = "../../src/sim"]
mod sim {
    pub mod cluster;
}

// The paths by which the tests know these modules.
pub use self::core::*;
pub use self::sim::cluster;

/// The parts of the tests' kit that start no process.
#[path = "../it/kit"]
mod kit {
    pub(crate) mod cases;
    pub(crate) mod documents;
}
// The models' tests import it from here.
use self::kit::cases;

#[path = "../it/sim/scenarios/catalogue.rs"]
mod catalogue;
#[path = "../it/docs/formats.rs"]
mod formats;
#[path = "../it/core/raft/invariants.rs"]
mod invariants;
#[path = "../it/core/raft/payload_copies.rs"]
mod memory;
#[path = "../it/core/raft/paper/mod.rs"]
mod paper;
#[cfg(feature = "thorough")]
#[path = "../../models/tests/it/quorum.rs"]
mod quorum;
#[cfg(feature = "thorough")]
#[path = "../../models/tests/it/reference/mod.rs"]
mod reference;
#[cfg(feature = "thorough")]
#[path = "../it/core/regressions.rs"]
mod regressions;
#[path = "../it/core/replica/mod.rs"]
mod replica_promises;
#[path = "../it/core/kv.rs"]
mod store_values;
#[cfg(feature = "thorough")]
#[path = "../../models/tests/it/tree.rs"]
mod tree;
#[path = "../it/core/raft/value_types.rs"]
mod values;
#[cfg(feature = "thorough")]
mod worlds;
