//! Answers the members that copy this member's store.

use std::io;
use std::sync::Arc;

use super::calls::Call;
use super::{Client, RaftStatus};
use crate::handoff::{Sender, Watch};
use crate::node::storage::engine::copy::{Fetch, Piece, Source};
use crate::raft::NodeId;

/// The handle that a transport passes fetches to. It keeps no store open after its server has stopped.
#[derive(Clone)]
pub(crate) struct Donations {
    source: Arc<Source>,
    calls: Sender<Call>,
    status: Watch<u64, Arc<RaftStatus>>,
}

impl Client {
    pub(crate) fn donations(&self) -> Donations {
        let source = Arc::clone(&self.store.source);
        Donations { source, calls: self.calls.clone(), status: self.published.status.clone() }
    }
}

impl Donations {
    /// The encoded answer to a fetch.
    ///
    /// # Errors
    /// `to` is not a member, or the store cannot be read.
    pub(crate) async fn answer(&self, to: NodeId, fetch: Fetch) -> io::Result<Vec<u8>> {
        if !self.status.latest().value.configuration.contains(to) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        match fetch {
            Fetch::Checkpoint(least) => {
                drop(self.calls.push(Call::Input(crate::host::Input::CheckpointWanted(least))));
                Ok(Piece::nothing())
            }
            Fetch::After(cursor) => {
                let source = Arc::clone(&self.source);
                tokio::task::spawn_blocking(move || source.piece(to, cursor)).await?
            }
        }
    }
}
