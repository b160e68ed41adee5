//! The guards of an unsharded cluster.

pub(crate) mod deletes;
pub(crate) mod estimate;
pub(crate) mod txn_level_1;
pub(crate) mod visits;
