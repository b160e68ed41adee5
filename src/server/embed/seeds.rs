//! Lets the caller of a start ask the seeds of `--join` by itself, and rule out a bootstrap.

use super::plan::Plan;
use crate::server::node::links::Links;

impl Plan {
    /// The addresses of `--join`.
    pub(crate) fn seeds(&self) -> &[String] {
        self.peers.joining.as_ref().map_or(&[], |joining| &joining.seeds)
    }

    /// How the member connects to its peers. Before the start, these links hold no socket.
    pub(crate) fn links(&self) -> Links {
        self.links.clone()
    }

    /// Lets a join go on whatever the free disk space is, because the caller frees space once the member is admitted.
    pub(crate) fn expect_more_disk_space(&mut self) {
        self.expects_disk_space = true;
    }

    /// Makes a first start join a cluster, and never create one.
    pub(crate) fn forbid_bootstrap(&mut self) {
        if let Some(joining) = &mut self.peers.joining {
            joining.bootstraps = false;
        }
    }
}
