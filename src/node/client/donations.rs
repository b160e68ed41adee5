//! Answers the members that copy this member's store.

use std::io;
use std::sync::Arc;

use crate::handoff::{Sender, Watch};
use crate::node::client::RaftStatus;
use crate::node::group::driver::Call;
use crate::node::storage::engine::copy::{Fetch, Piece, Source};
use crate::raft::NodeId;

/// The handle that a transport passes fetches to. It keeps no store open after its server has stopped.
#[derive(Clone)]
pub(crate) struct Donations {
    pub(crate) source: Arc<Source>,
    pub(crate) calls: Sender<Call>,
    pub(crate) status: Watch<u64, Arc<RaftStatus>>,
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
