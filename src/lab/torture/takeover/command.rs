//! Runs `dkv takeover` as a process, so that the command itself is tested and can be killed.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Child;
use tokio::time::timeout;

use crate::cli::supervisor::isolated;
use crate::lab::torture::error::{ClusterError, Error, HarnessError};
use crate::lab::torture::requests::{endpoint, within};
use crate::server::client::call;
use crate::server::proto::dkv::TakeoverStatus;
use crate::server::proto::method;

/// How long a step of the takeover may take once all faults are healed.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout of one request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// With these words a command reports that the stores differ. A retry could hide that, because clients overwrite keys.
const DIFFERENCES: [&str; 2] = ["contents differ", "start again with empty directories"];

/// The program, and the client addresses of both stores.
pub(super) struct Commands {
    pub(super) program: PathBuf,
    pub(super) dkv: Vec<String>,
    pub(super) etcd: Vec<String>,
}

/// A command in progress. Dropping it kills it.
pub(super) struct Running {
    verb: &'static str,
    child: Child,
}

impl Commands {
    pub(super) fn spawn(&self, verb: &'static str, flags: &[&str]) -> Result<Running, HarnessError> {
        let mut command = isolated(&self.program);
        command.args(["takeover", verb, "--endpoints", &self.dkv.join(",")]).args(flags);
        if matches!(verb, "check" | "start") {
            command.args(["--from", &self.etcd.join(",")]);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        Ok(Running { verb, child: command.spawn().map_err(HarnessError::Command)? })
    }

    /// Whether a member of dkv reports this phase.
    pub(super) async fn is_in_phase(&self, member: usize, phase: &str) -> bool {
        let channel = endpoint(&self.dkv[member]).connect_lazy();
        let status = call::<_, TakeoverStatus>(channel, method::takeover::STATUS, ());
        within(REQUEST_TIMEOUT, status).await.is_ok_and(|status| status.phase == phase)
    }
}

impl Running {
    pub(super) fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    pub(super) fn kill(&mut self) {
        // This fails only if the command has already exited.
        self.child.start_kill().ok();
    }

    /// Waits for the exit. If the command has failed, returns what it printed.
    pub(super) async fn failure(self) -> Result<Option<String>, Error> {
        let Ok(output) = timeout(STEP_TIMEOUT, self.child.wait_with_output()).await else {
            return Err(stuck(format!("`dkv takeover {}` has not exited", self.verb)));
        };
        let output = output.map_err(HarnessError::Command)?;
        if output.status.success() {
            return Ok(None);
        }
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed).split_whitespace().collect::<Vec<_>>().join(" ");
        let failure = format!("`dkv takeover {}` fails ({}) {printed}", self.verb, output.status);
        if DIFFERENCES.iter().any(|words| printed.contains(words)) {
            return Err(ClusterError::StoresDiffer(failure).into());
        }
        Ok(Some(failure))
    }
}

/// The finding for a step that has exceeded [`STEP_TIMEOUT`].
pub(super) fn stuck(reason: String) -> Error {
    ClusterError::TakeoverStuck { timeout: STEP_TIMEOUT, reason }.into()
}
