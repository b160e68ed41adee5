//! Removes a member without an operator's request: one that a new process replaces, or one that is scaled away.

use std::sync::{Arc, OnceLock, Weak};

use async_trait::async_trait;

use super::Client;
use crate::core::host::MembershipError;
use crate::core::raft::NodeId;

/// The data groups of a sharded cluster.
#[async_trait]
pub(crate) trait DataGroups: Send + Sync {
    /// Begins or continues to take a member out of all groups. Returns whether it has left them.
    async fn release(self: Arc<Self>, member: NodeId) -> bool;

    /// The replicas of data groups on this member.
    fn local_replicas(&self) -> Vec<Arc<Client>>;
}

/// Why a member is not removed yet. Each cause may pass.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotRemoved {
    #[error("it still has replicas: see `dkv shard list`")]
    HasReplicas,
    #[error("too few of the other voters work to form a quorum")]
    NeededForQuorum,
    #[error("the cluster did not complete the change of members")]
    Unfinished,
}

/// Clones share the data groups, which start after the peer port.
#[derive(Clone)]
pub(crate) struct Remover {
    is_sharded: bool,
    /// The peer port outlives the groups, and must not keep their directories open.
    groups: Arc<OnceLock<Weak<dyn DataGroups>>>,
}

impl Remover {
    pub(crate) fn new(is_sharded: bool) -> Remover {
        Remover { is_sharded, groups: Arc::default() }
    }

    pub(crate) fn set_groups(&self, groups: Weak<impl DataGroups + 'static>) {
        assert!(self.groups.set(groups).is_ok(), "a member starts its data groups once");
    }

    /// The data groups, if the cluster is sharded and they run.
    pub(crate) fn data_groups(&self) -> Option<Arc<dyn DataGroups>> {
        self.groups.get().and_then(Weak::upgrade)
    }

    /// Takes the steps of `dkv member remove`, with the same checks.
    pub(crate) async fn remove(&self, client: &Client, member: NodeId) -> Result<(), NotRemoved> {
        if self.is_sharded {
            let groups = self.data_groups().ok_or(NotRemoved::Unfinished)?;
            if !groups.release(member).await {
                return Err(NotRemoved::HasReplicas);
            }
        }
        match client.remove_member(member).await {
            Ok(()) | Err(MembershipError::NotFound) => Ok(()),
            Err(MembershipError::TooFewStarted) => Err(NotRemoved::NeededForQuorum),
            Err(_) => Err(NotRemoved::Unfinished),
        }
    }
}
