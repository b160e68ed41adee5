//! `dkv up`: runs a cluster on this machine.

use std::process::ExitCode;

use super::{FAILED, fail};
use crate::tools::up;
pub(super) use crate::tools::up::Arguments;

/// Runs the cluster until it is interrupted.
pub(super) fn run(arguments: &Arguments) -> ExitCode {
    up::run(arguments).map_or_else(|reason| fail(FAILED, &reason), |()| ExitCode::SUCCESS)
}
