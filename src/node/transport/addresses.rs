//! The candidate addresses of a peer.
//!
//! There are three sources: the address that the peer advertised when it last connected, its replicated
//! [metadata](crate::host::metadata), and this member's settings. After a move, any one of them may be the
//! only correct one, so all are tried in this order. A wrong address does no harm, because the handshake
//! names both members.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::handoff::Watch;
use crate::host::address::Address;
use crate::host::metadata::Roster;
use crate::raft::{Index, NodeId};

/// The address that each peer advertised when it last connected.
pub(super) type Advertised = Arc<BTreeMap<NodeId, String>>;

/// The known addresses of the peers. Clones share them.
#[derive(Clone)]
pub(super) struct Addresses {
    pub(super) advertised: Watch<u64, Advertised>,
    pub(super) roster: Watch<Index, Roster>,
    /// What was known when this member started.
    pub(super) initial: Arc<BTreeMap<NodeId, Vec<String>>>,
}

impl Addresses {
    /// The addresses of a peer, the most likely first.
    pub(super) fn of(&self, member: NodeId) -> Vec<Address> {
        let advertised = self.advertised.latest().value.get(&member).cloned();
        let replicated =
            self.roster.latest().value.note(member).map(|note| note.peer_urls).unwrap_or_default();
        let initial = self.initial.get(&member).cloned().unwrap_or_default();
        let mut addresses = Vec::new();
        for url in advertised.into_iter().chain(replicated).chain(initial) {
            let address = Address::of(&url);
            if !address.as_str().is_empty() && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }
}
