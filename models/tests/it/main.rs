//! The tests of the models, one module per subject.
//!
//! They form one binary, because each test binary would compile the cluster with the injected rules again.

mod all_models;
mod bounds;
mod bugs;
mod convictions;
mod cycles;
mod difference;
mod engine;
mod executions;
mod explorer;
mod gate;
mod headline;
mod histories;
mod host;
mod isolation;
mod layout;
mod link_merges;
mod machine;
mod memo;
mod mistakes;
mod old_paths;
mod paths;
mod policy;
mod quorum;
mod recorded;
mod reference;
mod refinement;
mod scenarios;
mod seeds;
mod shard_model;
mod shards;
mod shrinking;
mod simulation;
mod small_models;
mod symmetry;
mod trace_format;
mod traces;
mod tree;

/// The parts of the root package's test kit that do not need its binary.
#[path = "../../../tests/it/kit"]
#[allow(dead_code, reason = "these tests need only a part of each file")]
mod kit {
    pub(crate) mod browser;
    pub(crate) mod cases;
    pub(crate) mod guard;
    pub(crate) mod http;
    pub(crate) mod programs;
    pub(crate) mod turns;
    pub(crate) mod wait;
}

use self::kit::{cases, programs};

/// The tests search with the allocator of the checker's binary, which is faster than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
