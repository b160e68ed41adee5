//! The subcommands of `cargo model`. This folder belongs to the binary, not to the library.

mod all;
pub(crate) mod bugs;
pub(crate) mod check;
pub(crate) mod explore;
pub(crate) mod figures;
pub(crate) mod merge;
pub(crate) mod names;
pub(crate) mod process;
pub(crate) mod replay;
mod report;
mod results;
pub(crate) mod scenarios;
pub(crate) mod sharding;
pub(crate) mod simulate;
pub(crate) mod widen;
