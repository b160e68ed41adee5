//! Keeps a member's process in a desired state, and restarts it when it exits.

use std::process::ExitStatus;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::{Error, Process, Startup};

/// The pause before a restart.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// A member that exits this many times in a row before it serves clients is not restarted.
const FAILED_STARTS_MAX: u32 = 3;

/// How long a member may take to stop before it is killed.
const STOP_GRACE: Duration = Duration::from_secs(60);

/// The state that a process should be in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Desired {
    /// Running, and restarted if it exits.
    Running,
    /// Killed until it is desired to run again.
    Killed,
    /// Killed for good, because it is no longer a member.
    Removed,
    /// Stopped for good.
    Stopped,
}

/// What happened to a supervised process.
#[derive(Debug)]
pub(crate) enum Change {
    /// The member serves clients, and says so in this sentence.
    Serving { message: String },
    /// The member exited and will be restarted.
    Restarting(ExitStatus),
    /// The member exited too often during startup and will not be restarted.
    GivenUp(ExitStatus),
    /// The process cannot be supervised and will not be restarted.
    Failed(Error),
    /// The cluster has added the member as a spare.
    Added,
    /// The cluster cannot add the spare yet, for this reason.
    NotAdded(String),
    /// The cluster has removed the member, which will not be restarted.
    Removed,
}

/// Keeps `process` in the `desired` state and sends each change with the member's name. Returns when the process is
/// stopped or given up.
pub(crate) async fn keep_running(
    mut process: Process,
    mut desired: watch::Receiver<Desired>,
    changes: mpsc::UnboundedSender<(String, Change)>,
) {
    let name = process.name().to_owned();
    let send = |change| drop(changes.send((name.clone(), change)));
    let mut failed_starts = 0;
    while other_than(Desired::Killed, &mut desired).await == Desired::Running {
        let run = async {
            process.start()?;
            failed_starts = match process.startup().await? {
                Some(Startup::Exited(status) | Startup::ListenFailed { status, .. }) => {
                    failed_starts += 1;
                    return Ok(status);
                }
                Some(Startup::Serving { message }) => {
                    send(Change::Serving { message });
                    0
                }
                None => unreachable!("the process was just started"),
            };
            Ok(process.wait().await?.expect("the process is running"))
        };
        tokio::select! {
            exit = run => match exit {
                Err(error) => return send(Change::Failed(error)),
                Ok(status) if failed_starts == FAILED_STARTS_MAX => return send(Change::GivenUp(status)),
                Ok(status) => {
                    send(Change::Restarting(status));
                    sleep(RESTART_DELAY).await;
                }
            },
            next = other_than(Desired::Running, &mut desired) => match next {
                Desired::Killed | Desired::Removed => process.kill().await,
                _ => process.stop(STOP_GRACE).await,
            },
        }
    }
}

/// Waits until the desired state differs from `state`. A closed channel means [`Desired::Stopped`].
async fn other_than(state: Desired, desired: &mut watch::Receiver<Desired>) -> Desired {
    desired.wait_for(|desired| *desired != state).await.map_or(Desired::Stopped, |desired| *desired)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::supervisor::tests::script;

    #[tokio::test]
    async fn a_member_that_never_serves_is_given_up() {
        let desired = watch::Sender::new(Desired::Running);
        let (sender, mut receiver) = mpsc::unbounded_channel();
        keep_running(script("exit 1"), desired.subscribe(), sender).await;
        let changes: Vec<_> = std::iter::from_fn(|| Some(receiver.try_recv().ok()?.1)).collect();
        let expected =
            matches!(changes[..], [Change::Restarting(_), Change::Restarting(_), Change::GivenUp(_)]);
        assert!(expected, "{changes:?}");
    }
}
