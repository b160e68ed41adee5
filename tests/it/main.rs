//! The integration tests, in one binary.
//!
//! `core`, `sim`, `server`, `cli` and `lab` test the folders of `src` that have these names. The other modules have no
//! counterpart there.

mod applications;
mod cli;
mod core;
mod docs;
mod harness;
mod kit;
mod lab;
mod release;
mod server;
mod sim;
mod tidy;

// `release` never changes, and imports from these three paths and from `server`. Other tests use `crate::kit`.
use self::kit::programs;
mod browser {
    pub(crate) use crate::kit::Guard as Guest;
    pub(crate) use crate::kit::browser::PAGE_TIMEOUT as PATIENCE;
}
mod directory {
    pub(crate) use crate::kit::{Scratch, copy_files as copy};
}
