//! A transport for members within one process.
//!
//! Left out: admission, because the process knows which members it started; and the forwarding of membership changes,
//! which therefore work only at the leader.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use super::peers::Outgoing;
use super::{Context, FetchCall, Transport, for_each};
use crate::core::host::{Packet, PeerLevels};
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::server::handoff::Sender;
use crate::server::node::client::donations::Donations;

/// A [`Transport`] for members in one process. Give each member a clone of the same hub. Membership changes
/// work only at the leader.
#[derive(Clone, Default)]
pub struct Hub(Arc<Mutex<BTreeMap<NodeId, Member>>>);

struct Member {
    incoming: Sender<Packet>,
    peer_levels: Sender<(NodeId, PeerLevels)>,
    levels: PeerLevels,
    donations: Donations,
}

impl Hub {
    fn members(&self) -> MutexGuard<'_, BTreeMap<NodeId, Member>> {
        self.0.lock().expect("no holder of the lock panics")
    }

    fn join(&self, id: NodeId, own: Member) {
        let mut members = self.members();
        for (peer, other) in members.iter().filter(|(peer, _)| **peer != id) {
            other.peer_levels.push((id, own.levels)).ok();
            own.peer_levels.push((*peer, other.levels)).ok();
        }
        members.insert(id, own);
    }

    async fn carry(self, Outgoing { to, packets, .. }: Outgoing) {
        for_each(packets, |packet| {
            if let Some(receiver) = self.members().get(&to) {
                drop(receiver.incoming.push(packet));
            }
        })
        .await;
    }
}

impl Transport for Hub {
    async fn connect(self, member: Context) -> Result<(), String> {
        let id = member.identity.member;
        let levels = PeerLevels { agreed: member.client.max_level(), readable: Level::LATEST };
        let donations = member.client.donations();
        let own = Member {
            incoming: member.queues.incoming,
            peer_levels: member.queues.peer_levels,
            levels,
            donations,
        };
        self.join(id, own);
        let hub = self.clone();
        tokio::spawn(for_each(member.queues.fetches, move |FetchCall { donor, fetch, responder }| {
            if let Some(donations) = hub.members().get(&donor).map(|donor| donor.donations.clone()) {
                tokio::spawn(async move { responder.answer(donations.answer(id, fetch).await) });
            }
        }));
        let carry = move |outgoing| drop(tokio::spawn(self.clone().carry(outgoing)));
        tokio::spawn(for_each(member.queues.outgoing, carry));
        Ok(())
    }
}
