//! Why a server does not start, or stops by itself.

use std::io;

use crate::codec::kv::ApplyError;
use crate::raft::{EntryId, NodeId};

const REJOIN: &str = "Its data directory is of no further use. To bring the machine back, add it as a new member and \
                      start it with an empty directory";

/// Why a server does not start, or stops by itself.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The disk failed, or a file is corrupt.
    #[error(transparent)]
    Storage(#[from] io::Error),
    /// A snapshot cannot be loaded.
    #[error("snapshot {last}: {source}")]
    Snapshot {
        /// The last entry in the snapshot.
        last: EntryId,
        /// What went wrong.
        source: io::Error,
    },
    /// A committed entry cannot be applied.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// A peer refuses this member's data directory as stale.
    #[error(
        "member {peer:x} does not let it take part: {reason}. It may have promised something that it does not remember. \
         Put back the directory that it last ran with; if that is gone, remove the member from the cluster and let a new \
         one join in its place, with an empty directory"
    )]
    Refused {
        /// The peer.
        peer: NodeId,
        /// The peer's explanation.
        reason: String,
    },
    /// This member has applied its own removal.
    #[error("it was removed from the cluster. {REJOIN}")]
    Removed,
    /// This peer has applied this member's removal.
    #[error("member {0:x} says that it was removed from the cluster. {REJOIN}")]
    RemovedAtPeer(NodeId),
    /// This member would bootstrap a cluster, but another cluster answers at the address of an initial member.
    #[error(
        "it would found a cluster, and at {0} runs a member of another one. To join that, `dkv member add` comes first, \
         and --initial-cluster-state existing; to found one beside it, choose other addresses, or stop all members of \
         that one first"
    )]
    ClusterExists(String),
    /// A [`Transport`](super::transport::Transport) from outside this crate did not connect.
    #[error("{0}")]
    Transport(String),
    /// A worker thread ended without an error.
    #[error("a thread of the server ended")]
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
