//! Takes over etcd's data: from a snapshot file, or from a running cluster.

mod bolt;
pub(crate) mod import;
pub(crate) mod scratch;
pub(crate) mod snapshot;
