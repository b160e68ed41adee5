//! The first tests for mutants of `src/core/kv`: the store and its codec, without a cluster.
//!
//! This crate builds in half the time of `all.rs`, which then gets the survivors.
#![allow(
    dead_code,
    missing_docs,
    unreachable_pub,
    unused_imports,
    reason = "each module is linted in its own crate"
)]

extern crate alloc;
extern crate self as dkv;

#[path = "../../src/core"]
mod core {
    pub mod codec;
    pub mod kv;
    pub mod raft;
    pub mod replica;
}
// The paths by which the tests know these modules.
pub use self::core::*;

#[path = "../it/kit"]
mod kit {
    pub(crate) mod cases;
}
// The models' tests import it from here.
use self::kit::cases;

#[path = "../it/core/kv.rs"]
mod store_values;
#[path = "../../models/tests/it/tree.rs"]
mod tree;
