//! The candidate addresses of a peer.
//!
//! There are four sources: the address that the peer advertised when it last connected, the one that gossip has, its
//! replicated [metadata](crate::core::host::metadata), and this member's settings. After a move, any one of them may be the
//! only correct one, so all are tried in this order. A wrong address does no harm, because the handshake
//! names both members.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::core::host::address::Address;
use crate::core::host::metadata::{Metadata, Roster};
use crate::core::raft::{Index, NodeId};
use crate::server::handoff::Watch;

/// The address that each peer advertised when it last connected.
pub(super) type Advertised = Arc<BTreeMap<NodeId, String>>;

/// The known addresses of the peers. Clones share them.
#[derive(Clone)]
pub(super) struct Addresses {
    pub(super) advertised: Watch<u64, Advertised>,
    pub(super) gossiped: Watch<u64, Advertised>,
    pub(super) roster: Watch<Index, Roster>,
    /// What was known when this member started.
    pub(super) initial: Arc<BTreeMap<NodeId, Vec<String>>>,
    /// For a data group, the addresses that the meta group knows. A replica has the name of its member there.
    pub(super) of_first_group: Option<Arc<Addresses>>,
}

impl Addresses {
    /// The addresses of a peer, the most likely first.
    pub(super) fn of(&self, member: NodeId) -> Vec<Address> {
        let advertised = self.advertised.latest().value.get(&member).cloned();
        let gossiped = self.gossiped.latest().value.get(&member).cloned();
        let Metadata { name, peer_urls: replicated, .. } =
            self.roster.latest().value.note(member).unwrap_or_default();
        let of_process =
            self.of_first_group.iter().flat_map(|first| first.of_named(&name)).map(|it| it.to_string());
        let initial = self.initial.get(&member).cloned().unwrap_or_default();
        let mut addresses = Vec::new();
        for url in advertised.into_iter().chain(gossiped).chain(replicated).chain(of_process).chain(initial) {
            let address = Address::of(&url);
            if !address.as_str().is_empty() && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    fn of_named(&self, name: &str) -> Vec<Address> {
        let members = self.roster.latest().value.list(&BTreeMap::new());
        let named = members.iter().find(|member| !name.is_empty() && member.note.name == name);
        named.map_or(Vec::new(), |member| self.of(member.id))
    }
}
