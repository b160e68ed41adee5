//! What all Raft groups of one server process share: metrics, and the channel for events that concern the process.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::error::ServerError;
use super::metrics::Metrics;
use crate::core::raft::NodeId;
use crate::server::handoff::Sender;
use crate::server::threads;

/// Something that a task or thread reports to the [`Server`](super::server::Server).
pub(crate) enum Event {
    /// A warning for the operator.
    Warning(String),
    /// Whether a member of another cluster answers at this peer's address.
    OtherCluster(NodeId, bool),
    /// The server must stop.
    Stop(ServerError),
}

/// The per-process state. Clones share it.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) events: Sender<Event>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Process {
    /// Reports an event. It is dropped if the server has stopped.
    pub(crate) fn report(&self, event: Event) {
        drop(self.events.push(event));
    }

    /// Starts a worker thread. If it fails or panics, the server stops.
    pub(crate) fn spawn(
        &self,
        name: &str,
        work: impl FnOnce() -> Result<(), ServerError> + Send + 'static,
    ) -> io::Result<()> {
        let process = self.clone();
        let run = move || {
            // A server that runs on its owner's runtime has no supervisor to notice a panic.
            let outcome = catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(ServerError::WorkerEnded));
            if let Err(error) = outcome {
                process.report(Event::Stop(error));
            }
        };
        threads::spawn(name, run).map(drop)
    }
}
