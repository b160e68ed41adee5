//! Injects network faults in front of any transport.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::sleep;

use super::peers::{Outgoing, WAITING_PACKETS_MAX};
use super::{Context, Transport, for_each};
use crate::core::host::Packet;
use crate::core::raft::NodeId;
use crate::core::random::Random;
use crate::server::handoff::{Receiver, Sender, queue};
use crate::server::node::error::ServerError;

/// The fault rates of a link, per thousand packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkProfile {
    /// The packets per thousand that are dropped.
    pub loss: u64,
    /// The packets per thousand that are duplicated.
    pub doubling: u64,
    /// The packets per thousand that are delayed, which reorders them.
    pub delay: u64,
    /// The longest delay.
    pub delay_max: Duration,
}

#[derive(Default)]
struct Network {
    profile: LinkProfile,
    /// The directions that carry nothing.
    cuts: BTreeSet<(NodeId, NodeId)>,
}

/// The network faults of [`Faulty`] transports. They can be changed at any time, and clones share them.
#[derive(Clone, Default)]
pub struct Faults(Arc<Mutex<Network>>);

impl Faults {
    fn network(&self) -> MutexGuard<'_, Network> {
        self.0.lock().expect("no holder of the lock panics")
    }

    /// Sets the fault rates of all links.
    pub fn set(&self, profile: LinkProfile) {
        self.network().profile = profile;
    }

    /// Drops all packets from `from` to `to`. The other direction is not affected.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.network().cuts.insert((from, to));
    }

    /// Restores all cut links.
    pub fn heal(&self) {
        self.network().cuts.clear();
    }

    /// The fault rates of a link, or nothing if it is cut.
    fn on(&self, from: NodeId, to: NodeId) -> Option<LinkProfile> {
        let network = self.network();
        (!network.cuts.contains(&(from, to))).then_some(network.profile)
    }
}

/// Wraps a transport and injects faults into the packets that it sends.
pub struct Faulty<T> {
    /// The wrapped transport.
    pub transport: T,
    /// The faults to inject.
    pub faults: Faults,
    /// The seed for choosing the affected packets.
    pub seed: u64,
}

impl<T: Transport> Transport for Faulty<T> {
    async fn connect(self, member: Context) -> Result<(), String> {
        self.try_connect(member).await.map_err(|error| error.to_string())
    }

    async fn try_connect(self, mut member: Context) -> Result<(), ServerError> {
        let from = member.identity.member;
        let faults = self.faults;
        let mut seed = self.seed << 32;
        let (disturbed, outgoing) = queue(usize::MAX);
        let all = std::mem::replace(&mut member.queues.outgoing, outgoing);
        tokio::spawn(for_each(all, move |Outgoing { to, lane, packets }| {
            let (through, rest) = queue(WAITING_PACKETS_MAX);
            seed += 1;
            tokio::spawn(disturb(from, to, packets, through, faults.clone(), Random::new(seed)));
            drop(disturbed.push(Outgoing { to, lane, packets: rest }));
        }));
        self.transport.try_connect(member).await
    }
}

async fn disturb(
    from: NodeId,
    to: NodeId,
    packets: Receiver<Packet>,
    through: Sender<Packet>,
    faults: Faults,
    mut random: Random,
) {
    for_each(packets, |packet| {
        let Some(profile) = faults.on(from, to).filter(|profile| !random.chance(profile.loss)) else {
            return;
        };
        let copy = random.chance(profile.doubling).then(|| packet.clone());
        for packet in copy.into_iter().chain([packet]) {
            if random.chance(profile.delay) {
                let delay = profile.delay_max.mul_f64(random.below(1000) as f64 / 1000.0);
                let through = through.clone();
                tokio::spawn(async move {
                    sleep(delay).await;
                    drop(through.push(packet));
                });
            } else {
                drop(through.push(packet));
            }
        }
    })
    .await;
}
