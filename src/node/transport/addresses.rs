//! Where the other members are found.
//!
//! A member says where it is whenever it connects; the cluster [notes](crate::node::membership::metadata) what it and its operators say; and
//! whoever starts a member tells it where others are. After a move each of these can be right while the others are not, so
//! all are tried, in this order. A wrong one does no harm: who is there says who it is.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::handoff::Watch;
use crate::node::membership::metadata::{Roster, address};
use crate::raft::{Index, NodeId};

/// Addresses by member.
pub(crate) type Places = Arc<BTreeMap<NodeId, String>>;

/// What is known of where members are. Clones know the same.
#[derive(Clone)]
pub(crate) struct Addresses {
    /// What each has said when it last connected.
    pub(crate) told: Watch<u64, Places>,
    /// What the cluster notes.
    pub(crate) roster: Watch<Index, Roster>,
    /// What was known when this member started.
    pub(crate) early: Arc<BTreeMap<NodeId, Vec<String>>>,
}

impl Addresses {
    /// Where a member may be, the likeliest first.
    pub(crate) fn of(&self, member: NodeId) -> Vec<String> {
        let told = self.told.latest().value.get(&member).cloned();
        let noted = self.roster.latest().value.note(member).map(|note| note.peer_urls).unwrap_or_default();
        let early = self.early.get(&member).cloned().unwrap_or_default();
        let mut places = Vec::new();
        for url in told.into_iter().chain(noted).chain(early) {
            let place = address(&url).to_owned();
            if !place.is_empty() && !places.contains(&place) {
                places.push(place);
            }
        }
        places
    }
}
