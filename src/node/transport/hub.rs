//! A transport for members within one process.
//!
//! Left out: admission, because the process knows which members it started; and the forwarding of membership changes,
//! which therefore work only at the leader.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use super::peers::Outgoing;
use super::{Context, Transport, for_each};
use crate::handoff::Sender;
use crate::host::Packet;
use crate::raft::NodeId;

/// A [`Transport`] for members in one process. Give each member a clone of the same hub. Membership changes
/// work only at the leader.
#[derive(Clone, Default)]
pub struct Hub(Arc<Mutex<BTreeMap<NodeId, Sender<Packet>>>>);

impl Hub {
    fn members(&self) -> MutexGuard<'_, BTreeMap<NodeId, Sender<Packet>>> {
        self.0.lock().expect("no holder of the lock panics")
    }

    async fn carry(self, Outgoing { to, packets, .. }: Outgoing) {
        for_each(packets, |packet| {
            if let Some(receiver) = self.members().get(&to) {
                drop(receiver.push(packet));
            }
        })
        .await;
    }
}

impl Transport for Hub {
    async fn connect(self, member: Context) -> Result<(), String> {
        self.members().insert(member.identity.member, member.queues.incoming);
        let carry = move |outgoing| drop(tokio::spawn(self.clone().carry(outgoing)));
        tokio::spawn(for_each(member.queues.outgoing, carry));
        Ok(())
    }
}
