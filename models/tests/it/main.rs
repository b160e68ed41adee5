//! The tests of the models, one module per subject.
//!
//! They form one binary, because each test binary would compile the cluster with the injected rules again.

mod bounds;
#[path = "../../../tests/it/browser.rs"]
mod browser;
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
mod layout;
mod machine;
mod memo;
mod old_paths;
mod paths;
mod refinement;
mod shard_model;
mod shards;
mod simulation;
mod small_models;
mod symmetry;
mod trace_format;
mod traces;
