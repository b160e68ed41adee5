//! The failure detector: SWIM gossip among the members, on the gossip lane of their admitted connections.
//!
//! It reports each member's [`Liveness`], and spreads the address that each member has now. Its verdicts are only hints
//! for the [steward](crate::core::host::Repair), which stays safe whatever they say. A frame holds one message of foca, in the
//! postcard format.
//!
//! Each member probes one other member per period, so its traffic does not grow with the cluster. The log lists the
//! members, so there is no exchange of whole lists: a member greets those that its gossip lacks, one per period.

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use foca::{
    AccumulatingRuntime, Foca, Identity as _, Member, NoCustomBroadcast, PeriodicParams, PostcardCodec,
    State, Timer,
};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::addresses::Advertised;
use crate::core::host::admission::Incarnation;
use crate::core::raft::NodeId;
use crate::server::handoff::Publisher;
use crate::server::node::client::Client;
use crate::server::node::membership::liveness::Liveness;

/// The largest message.
pub(super) const MESSAGE_BYTES_MAX: usize = 1400;

/// A longer address is not gossiped. A message has up to three.
const ADDRESS_BYTES_MAX: usize = 300;

/// How many messages may wait for one peer, and for the detector. More are dropped.
const OUTGOING_MAX: usize = 16;
pub(super) const INCOMING_MAX: usize = 1024;

/// For how many election timeouts a suspect can refute the suspicion.
const SUSPICION_ELECTIONS: u32 = 3;

/// To how many members a probe is delegated, and an update is sent at once.
const FAN_OUT: NonZeroUsize = NonZeroUsize::new(3).expect("it is not zero");

/// How often each member passes an update on.
const TRANSMISSIONS: NonZeroU8 = NonZeroU8::new(8).expect("it is not zero");

/// A member as gossip knows it. A restart makes a later identity, which no verdict on an earlier one can affect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    member: u64,
    generation: u64,
    /// How often it has come back from being declared dead in this generation.
    renewals: u64,
    address: String,
}

impl foca::Identity for Identity {
    type Addr = u64;

    fn renew(&self) -> Option<Identity> {
        Some(Identity { renewals: self.renewals + 1, ..self.clone() })
    }

    fn addr(&self) -> u64 {
        self.member
    }

    fn win_addr_conflict(&self, other: &Identity) -> bool {
        (self.generation, self.renewals) > (other.generation, other.renewals)
    }
}

/// The transport's end of the gossip for one peer.
pub(super) struct Outbox {
    pub(super) to: NodeId,
    pub(super) messages: mpsc::Receiver<Vec<u8>>,
    /// Whether the peer runs a release without gossip.
    pub(super) is_old: Arc<AtomicBool>,
}

struct Peer {
    messages: mpsc::Sender<Vec<u8>>,
    is_old: Arc<AtomicBool>,
    first_greeted: Duration,
}

/// One member's failure detector. `F` starts the sender for a peer.
pub(super) struct Gossip<F> {
    foca: Foca<Identity, PostcardCodec, SmallRng, NoCustomBroadcast>,
    effects: AccumulatingRuntime<Identity>,
    /// The timers by their times, each with a number that keeps their order.
    timers: BTreeMap<(Duration, u64), Timer<Identity>>,
    timer_count: u64,
    /// The moment from which time counts. It moves when this process was paused.
    epoch: Instant,
    peers: BTreeMap<NodeId, Peer>,
    connect: F,
    last_greeted: NodeId,
    /// When the suspects were last listed, and those that there were.
    suspects: (Duration, Vec<Member<Identity>>),
    client: Client,
    addresses: (u64, Advertised, Publisher<u64, Advertised>),
}

fn config(election: Duration) -> foca::Config {
    foca::Config {
        probe_period: election / 2,
        probe_rtt: election / 5,
        num_indirect_probes: FAN_OUT,
        max_transmissions: TRANSMISSIONS,
        suspect_to_down_after: SUSPICION_ELECTIONS * election,
        max_packet_size: NonZeroUsize::new(MESSAGE_BYTES_MAX).expect("it is not zero"),
        notify_down_members: true,
        periodic_gossip: Some(PeriodicParams { frequency: election / 2, num_members: FAN_OUT }),
        ..foca::Config::simple()
    }
}

impl<F: Fn(Outbox)> Gossip<F> {
    pub(super) fn new(
        client: Client,
        incarnation: Incarnation,
        advertised: &str,
        addresses: Publisher<u64, Advertised>,
        connect: F,
    ) -> Gossip<F> {
        let member = client.raft_status().id.0;
        let generation = incarnation.generation;
        let address = if advertised.len() <= ADDRESS_BYTES_MAX { advertised } else { "" }.to_owned();
        let identity = Identity { member, generation, renewals: 0, address };
        let random = SmallRng::seed_from_u64(incarnation.token);
        Gossip {
            foca: Foca::new(identity, config(client.timeouts().election), random, PostcardCodec),
            effects: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            timer_count: 0,
            epoch: Instant::now(),
            peers: BTreeMap::new(),
            connect,
            last_greeted: NodeId(0),
            suspects: (Duration::ZERO, Vec::new()),
            client,
            addresses: (0, Advertised::default(), addresses),
        }
    }

    /// Runs until `incoming` closes. foca's errors concern single messages, which may be lost anyway.
    pub(super) async fn run(mut self, mut incoming: mpsc::Receiver<Vec<u8>>) {
        let period = self.client.timeouts().election / 2;
        let mut greet_at = Duration::ZERO;
        loop {
            let due = self.timers.keys().next().map_or(greet_at, |(at, _)| greet_at.min(*at));
            tokio::select! {
                message = incoming.recv() => match message {
                    Some(message) => drop(self.foca.handle_data(&message, &mut self.effects)),
                    None => return,
                },
                () = sleep_until(self.epoch + due) => {}
            }
            // A member whose own timers run late must not blame its peers. Their answers get time to arrive.
            let lateness = self.epoch.elapsed().saturating_sub(due);
            if lateness > period {
                self.epoch += lateness + period / 2;
            }
            let now = self.epoch.elapsed();
            while let Some(timer) = self.timers.first_entry().filter(|timer| timer.key().0 <= now) {
                drop(self.foca.handle_timer(timer.remove(), &mut self.effects));
            }
            if greet_at <= now {
                greet_at = now + period;
                self.outbid_copies();
                self.repeat_suspicions(now);
                self.greet();
            }
            self.carry_out(now);
            self.publish(now);
        }
    }

    /// Takes a later identity than any that gossip has for this member. A copy of its directory may have run.
    fn outbid_copies(&mut self) {
        let own = self.foca.identity().clone();
        let is_later = |other: &Identity| other.member == own.member && other.win_addr_conflict(&own);
        let later = self.foca.iter_membership_state().map(|member| member.id().clone()).find(is_later);
        if let Some(renewed) = later.and_then(|later| Identity { address: own.address, ..later }.renew()) {
            drop(self.foca.change_identity(renewed, &mut self.effects));
        }
    }

    /// Spreads each suspicion again that has outlasted its time. foca sends an update only a few times. If a dead
    /// connection takes them all, the suspect never hears of it, and so never refutes it.
    fn repeat_suspicions(&mut self, now: Duration) {
        let (listed_at, earlier) = &self.suspects;
        if now < *listed_at + 2 * SUSPICION_ELECTIONS * self.client.timeouts().election {
            return;
        }
        let suspects = self.foca.iter_members().filter(|member| member.state() == State::Suspect);
        let suspects = Vec::from_iter(suspects.cloned());
        // Only a higher incarnation makes it news. The suspect refutes that like any other.
        let renew = |member: &Member<Identity>| {
            Member::new(member.id().clone(), member.incarnation().saturating_add(1), State::Suspect)
        };
        let lasting = suspects.iter().filter(|member| earlier.contains(member));
        drop(self.foca.apply_many(lasting.map(renew), true, &mut self.effects));
        self.suspects = (now, suspects);
    }

    /// Greets the members that are new, and the next one that gossip has as dead or does not know.
    fn greet(&mut self) {
        let roster = self.client.published.roster.latest().value;
        self.peers.retain(|id, _| !roster.has_lost(*id));
        let identities = self.foca.iter_members().map(|member| member.id()).chain([self.foca.identity()]);
        let active: BTreeSet<NodeId> = identities.map(|identity| NodeId(identity.member)).collect();
        let members: BTreeSet<NodeId> = roster.configuration.members().collect();
        let missing = || members.difference(&active).copied();
        self.last_greeted =
            missing().find(|id| *id > self.last_greeted).or_else(|| missing().next()).unwrap_or(NodeId(0));
        for id in missing().filter(|id| *id == self.last_greeted || !self.peers.contains_key(id)) {
            drop(self.foca.announce(Identity { member: id.0, ..Identity::default() }, &mut self.effects));
        }
    }

    fn carry_out(&mut self, now: Duration) {
        while self.effects.to_notify().is_some() {}
        while let Some((after, timer)) = self.effects.to_schedule() {
            self.timer_count += 1;
            self.timers.insert((now + after, self.timer_count), timer);
        }
        while let Some((Identity { member, .. }, message)) = self.effects.to_send() {
            let to = NodeId(member);
            if !self.peers.contains_key(&to) && !self.client.published.roster.latest().value.has_lost(to) {
                let (sender, messages) = mpsc::channel(OUTGOING_MAX);
                let is_old = Arc::<AtomicBool>::default();
                (self.connect)(Outbox { to, messages, is_old: Arc::clone(&is_old) });
                self.peers.insert(to, Peer { messages: sender, is_old, first_greeted: now });
            }
            self.peers.get(&to).into_iter().for_each(|peer| drop(peer.messages.try_send(message.to_vec())));
        }
    }

    fn publish(&mut self, now: Duration) {
        // A member that never answers is dead after as long as a probe and a suspicion would have taken.
        let grace = (SUSPICION_ELECTIONS + 1) * self.client.timeouts().election;
        let silent = self.peers.iter().filter(|(_, peer)| now >= peer.first_greeted + grace);
        let mut liveness: BTreeMap<NodeId, Liveness> = silent.map(|(id, _)| (*id, Liveness::Dead)).collect();
        let mut addresses = BTreeMap::new();
        for member in self.foca.iter_membership_state() {
            let id = NodeId(member.id().member);
            let state = match member.state() {
                State::Alive => Liveness::Alive,
                State::Suspect => Liveness::Suspect,
                State::Down => Liveness::Dead,
            };
            liveness.insert(id, state);
            addresses.insert(id, member.id().address.clone());
        }
        liveness.retain(|id, _| !self.peers.get(id).is_some_and(|peer| peer.is_old.load(Ordering::Relaxed)));
        liveness.insert(NodeId(self.foca.identity().member), Liveness::Alive);
        self.client.report_liveness(liveness);
        let (version, known, publisher) = &mut self.addresses;
        if **known != addresses {
            *version += 1;
            *known = Arc::new(addresses);
            publisher.publish(*version, Arc::clone(known));
        }
    }
}
