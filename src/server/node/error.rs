//! Why a server does not start, or stops by itself.

use std::io;

use crate::core::codec::kv::ApplyError;
use crate::core::raft::{EntryId, NodeId};

const REJOIN: &str = "This data directory can no longer be used. To rejoin, start the member with --replace and an empty data directory";

/// The reason why a server failed to start or stopped by itself.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The disk failed, or a file is corrupt.
    #[error(transparent)]
    Storage(#[from] io::Error),
    /// A snapshot cannot be loaded.
    #[error("cannot load snapshot {last}: {source}")]
    Snapshot {
        /// The last entry in the snapshot.
        last: EntryId,
        /// The cause.
        source: io::Error,
    },
    /// A committed entry cannot be applied.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// A peer refuses this member's data directory as stale.
    #[error(
        "member {peer:x} refused this member: {reason}. This member may have lost votes or acknowledged \
         entries. Restore the data directory that it last ran with. If that directory is gone, start the \
         member with --replace and an empty data directory"
    )]
    Refused {
        /// The peer.
        peer: NodeId,
        /// The peer's explanation.
        reason: String,
    },
    /// This member has applied its own removal.
    #[error("this member was removed from the cluster. {REJOIN}")]
    Removed,
    /// The peer with this id reports that this member was removed.
    #[error("member {0:x} reports that this member was removed from the cluster. {REJOIN}")]
    RemovedAtPeer(NodeId),
    /// This member was about to bootstrap a cluster, but a member of another cluster runs at this address.
    #[error(
        "cannot bootstrap a cluster: a member of another cluster is running at {0}. To join that cluster, \
         run `dkv member add` and start with --initial-cluster-state existing. To bootstrap a separate \
         cluster, use other addresses or first stop all members of the running one. Initial members must \
         agree on --initial-cluster, --initial-cluster-token and --shards"
    )]
    ClusterExists(String),
    /// A [`Transport`](super::transport::Transport) from outside this crate did not connect.
    #[error("{0}")]
    Transport(String),
    /// A worker thread stopped without reporting an error.
    #[error("a worker thread of the server stopped unexpectedly")]
    WorkerEnded,
}

impl From<ServerError> for io::Error {
    fn from(error: ServerError) -> io::Error {
        match error {
            ServerError::Storage(error) => error,
            error => io::Error::other(error),
        }
    }
}
