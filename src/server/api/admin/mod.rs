//! dkv's own services for operators. Each has one file, and [`geo`](super::geo) has the links between clusters.

pub(crate) mod breakdown;
pub(crate) mod diagnostics;
pub(super) mod limits;
pub(crate) mod settings;
pub(crate) mod shards;
