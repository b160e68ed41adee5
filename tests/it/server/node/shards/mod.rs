//! Tests of sharded clusters.

mod changes;
mod clusters;
