//! What brings packets from one member to the others: [TCP](crate::node::transport::tcp::Tcp), or a [`Hub`] where all are in one process.
//!
//! A server hands over queues and waits for nobody at their other ends. Whatever takes from them may lose packets, double
//! them, keep them for a while and let them overtake each other; the replica sees to it that nothing depends on one.
//! [`Faulty`] does all that on purpose, in front of any transport.
//!
//! Left out, in a hub: who may take part (`roll.rs`), for a process knows whom it has started; and changes of members, but at
//! the leader.

pub(crate) mod addresses;
pub(crate) mod handshake;
pub mod links;
pub(crate) mod peers;
#[doc(hidden)]
pub mod rpc;
pub mod tcp;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::sleep;

use crate::handoff::{Receiver, Sender, Watch, queue};
use crate::node::client::Client;
use crate::node::group::driver::PassedOn;
use crate::node::membership::admission::{Duty, Held};
use crate::node::membership::member_file::{Identity, Start};
use crate::node::monitor::metrics::Metrics;
use crate::node::server::News;
use crate::node::transport::peers::{Outgoing, Packet, WAITING_PACKETS_MAX};
use crate::raft::NodeId;
use crate::random::Random;

/// Connects a member with the others.
pub trait Transport: Send {
    /// Asks all that can be reached whether the member may take part. From then on packets are carried, until the runtime
    /// ends.
    ///
    /// # Errors
    /// One of them says that it may not, and why.
    fn connect(self, member: Newcomer) -> impl Future<Output = Result<(), String>> + Send;
}

/// A member that is about to take part: who it is, and the ends of its queues.
pub struct Newcomer {
    pub(crate) identity: Identity,
    pub(crate) start: Start,
    pub(crate) held: Held,
    /// How much it holds since then, while it leads.
    pub(crate) holds: Watch<Held, ()>,
    /// Where others find it.
    pub(crate) place: String,
    /// Where others may be that it knows of.
    pub(crate) others: BTreeMap<NodeId, Vec<String>>,
    /// What it has for the others: for each the ends of its queues, as soon as there is something for it.
    pub(crate) outgoing: Receiver<Outgoing>,
    /// Changes of members that another one is to carry out, which leads.
    pub(crate) passed_on: Receiver<PassedOn>,
    /// Where what the others have for it goes.
    pub(crate) packets: Sender<Packet>,
    /// Who comes, for the member to decide.
    pub(crate) arrivals: Sender<Duty>,
    /// To ask it on behalf of others.
    pub(crate) client: Client,
    /// For its operator.
    pub(crate) news: Sender<News>,
    /// How long the others may take to answer.
    pub(crate) patience: Duration,
    /// Where what is exchanged with them is counted.
    pub(crate) metrics: Arc<Metrics>,
}

/// Members of one process. Clones are the same hub.
#[derive(Clone, Default)]
pub struct Hub(Arc<Mutex<BTreeMap<NodeId, Sender<Packet>>>>);

impl Hub {
    fn members(&self) -> MutexGuard<'_, BTreeMap<NodeId, Sender<Packet>>> {
        self.0.lock().expect("nobody panics with it")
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
    async fn connect(self, member: Newcomer) -> Result<(), String> {
        self.members().insert(member.identity.member, member.packets);
        tokio::spawn(for_each(member.outgoing, move |outgoing| {
            drop(tokio::spawn(self.clone().carry(outgoing)))
        }));
        Ok(())
    }
}

/// Does something with each value that comes, until no more can.
pub(crate) async fn for_each<T>(mut values: Receiver<T>, mut act: impl FnMut(T)) {
    let mut batch = Vec::new();
    while values.take(&mut batch).await.is_ok() {
        batch.drain(..).for_each(&mut act);
    }
}

/// How packets fare, each by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weather {
    /// Of a thousand, so many are lost.
    pub loss: u64,
    /// So many arrive twice.
    pub doubling: u64,
    /// So many are kept for a while, and others overtake them.
    pub delay: u64,
    /// For at most so long.
    pub delay_max: Duration,
}

#[derive(Default)]
struct Network {
    weather: Weather,
    /// From whom to whom nothing gets.
    cuts: BTreeSet<(NodeId, NodeId)>,
}

/// What goes wrong between members, which may change at any time. Clones are the same.
#[derive(Clone, Default)]
pub struct Faults(Arc<Mutex<Network>>);

impl Faults {
    fn network(&self) -> MutexGuard<'_, Network> {
        self.0.lock().expect("nobody panics with it")
    }

    /// From now on packets fare like this.
    pub fn set(&self, weather: Weather) {
        self.network().weather = weather;
    }

    /// Nothing gets from the first to the second any more.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.network().cuts.insert((from, to));
    }

    /// Whatever was cut carries again.
    pub fn heal(&self) {
        self.network().cuts.clear();
    }

    /// How packets fare on a way; nothing if it is cut.
    fn on(&self, way: (NodeId, NodeId)) -> Option<Weather> {
        let network = self.network();
        (!network.cuts.contains(&way)).then_some(network.weather)
    }
}

/// A transport, and what goes wrong in front of it.
pub struct Faulty<T> {
    /// What carries the packets that are left.
    pub transport: T,
    /// What goes wrong.
    pub faults: Faults,
    /// From which it is drawn whom it concerns.
    pub seed: u64,
}

impl<T: Transport> Transport for Faulty<T> {
    async fn connect(self, mut member: Newcomer) -> Result<(), String> {
        let (from, faults, mut seed) = (member.identity.member, self.faults, self.seed << 32);
        let (disturbed, outgoing) = queue(usize::MAX);
        let all = std::mem::replace(&mut member.outgoing, outgoing);
        tokio::spawn(for_each(all, move |Outgoing { to, lane, packets }| {
            let (through, rest) = queue(WAITING_PACKETS_MAX);
            seed += 1;
            tokio::spawn(disturb((from, to), packets, through, faults.clone(), Random::new(seed)));
            drop(disturbed.push(Outgoing { to, lane, packets: rest }));
        }));
        self.transport.connect(member).await
    }
}

async fn disturb(
    way: (NodeId, NodeId),
    mut packets: Receiver<Packet>,
    through: Sender<Packet>,
    faults: Faults,
    mut random: Random,
) {
    let mut batch = Vec::new();
    while packets.take(&mut batch).await.is_ok() {
        for packet in batch.drain(..) {
            let Some(weather) = faults.on(way).filter(|weather| !random.chance(weather.loss)) else {
                continue;
            };
            let copy = random.chance(weather.doubling).then(|| packet.clone());
            for packet in copy.into_iter().chain([packet]) {
                if random.chance(weather.delay) {
                    let delay = weather.delay_max.mul_f64(random.below(1000) as f64 / 1000.0);
                    let through = through.clone();
                    tokio::spawn(async move {
                        sleep(delay).await;
                        drop(through.push(packet));
                    });
                } else {
                    drop(through.push(packet));
                }
            }
        }
    }
}
