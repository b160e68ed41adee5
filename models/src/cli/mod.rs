//! The subcommands of `cargo model`. This folder belongs to the binary, not to the library.

pub(crate) mod check;
pub(crate) mod figures;
pub(crate) mod names;
pub(crate) mod replay;
