//! Where the keys are.

pub(crate) mod local;
pub(crate) mod sharded;
