//! Tests of the Raft core.

mod invariants;
mod paper;
mod payload_copies;
mod value_types;
