//! How the entries of this member reach its peers, as of the host's latest sample.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

pub(crate) use crate::core::host::Lag;
use crate::core::raft::NodeId;

#[derive(Debug, Default)]
pub(crate) struct PeerProgress {
    /// The lag of each other voter, if this member leads and has measured it.
    pub(crate) lags: Vec<Lag>,
    /// The peers that answer and yet get no entries, each with the time at which that was noticed.
    pub(crate) blocked: BTreeMap<NodeId, Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct SharedPeerProgress(Mutex<PeerProgress>);

impl SharedPeerProgress {
    pub(crate) fn lock(&self) -> MutexGuard<'_, PeerProgress> {
        self.0.lock().expect("no holder panics")
    }
}
