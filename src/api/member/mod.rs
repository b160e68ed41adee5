//! The guards of a member.

pub(crate) mod corruption;
pub(crate) mod leadership;
pub(crate) mod levels;
pub(crate) mod methods;
