//! What a start waits for. The member's ports and its supervisor report that.

use std::sync::Arc;
use std::{fmt, io};

use tokio::sync::watch;

use super::plan::Plan;
use super::sockets::ClientSocket;
use crate::server::api::{Reason, StartingPort, Workers};

/// How far a start has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The member waits for these seeds of `--bootstrap-expect`, which may include its own address.
    Seeds(Vec<String>),
    Joining,
    #[default]
    Loading,
}

impl Stage {
    /// The stage in which the member finds out who it is.
    pub(super) fn first(plan: &Plan) -> Stage {
        match &plan.peers.joining {
            _ if plan.is_restart() || plan.settings.is_founder => Stage::Loading,
            Some(joining) if joining.bootstraps => Stage::Seeds(joining.seeds.clone()),
            _ => Stage::Joining,
        }
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Stage::Seeds(seeds) => write!(f, "waiting for all seeds to form a cluster: {}", seeds.join(", ")),
            Stage::Joining => f.write_str("waiting for a running cluster to add this member"),
            Stage::Loading => f.write_str("loading the store"),
        }
    }
}

/// Answers on these sockets with the current stage, until the result is dropped.
pub(super) fn answer_with_stage(
    sockets: &[ClientSocket],
    stage: watch::Receiver<Stage>,
    workers: &Workers,
) -> io::Result<Vec<StartingPort>> {
    let reason: Reason =
        Arc::new(move || format!("this member has not started yet; it is {}", *stage.borrow()));
    let open = |socket: &ClientSocket| {
        StartingPort::open(&socket.listener, socket.credentials.clone(), Arc::clone(&reason), workers)
    };
    sockets.iter().map(open).collect()
}
