//! Takes over etcd's data from a snapshot file or from a running cluster, and writes snapshots for etcd.

mod bolt;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod scratch;
pub(crate) mod snapshot;
