//! Answers the members that copy this member's store, or fetch its purged entries.

use std::io;
use std::sync::{Arc, Weak};

use super::calls::Call;
use super::{Client, RaftStatus};
use crate::core::raft::NodeId;
use crate::server::handoff::{Sender, Watch};
use crate::server::node::storage::engine::Stores;
use crate::server::node::storage::engine::copy::{self, Piece, Source};
use crate::server::node::storage::fetch::{Fetch, encode_entries};
use crate::server::node::storage::wal::Archive;

/// The handle that a transport passes fetches to. It keeps no store open after its server has stopped.
#[derive(Clone)]
pub(crate) struct Donations {
    source: Arc<Source>,
    archive: Arc<Archive>,
    stores: Weak<Stores>,
    calls: Sender<Call>,
    status: Watch<u64, Arc<RaftStatus>>,
}

impl Client {
    pub(crate) fn donations(&self) -> Donations {
        let source = Arc::clone(&self.store.source);
        let archive = Arc::clone(&self.store.archive);
        let stores = Weak::clone(&self.store.stores);
        Donations {
            source,
            archive,
            stores,
            calls: self.calls.clone(),
            status: self.published.status.clone(),
        }
    }

    /// The disk space of the purged log segments that this member keeps for its followers.
    pub(crate) fn archive_bytes(&self) -> u64 {
        self.store.archive.size_bytes()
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
            Fetch::Entries(after) => {
                let archive = Arc::clone(&self.archive);
                let stores = self.stores.upgrade().ok_or(io::ErrorKind::NotConnected)?;
                let read = move || {
                    encode_entries(archive.entries_after(&stores.disk, after).unwrap_or_else(|error| {
                        tracing::warn!("cannot read the purged entries that member {to:x} needs: {error}");
                        None
                    }))
                };
                Ok(tokio::task::spawn_blocking(read).await?)
            }
            Fetch::Store(copy::Fetch::Checkpoint(least)) => {
                drop(self.calls.push(Call::Input(crate::core::host::Input::CheckpointWanted(least))));
                Ok(Piece::nothing())
            }
            Fetch::Store(copy::Fetch::After(cursor)) => {
                let source = Arc::clone(&self.source);
                tokio::task::spawn_blocking(move || source.piece(to, cursor)).await?
            }
        }
    }
}
