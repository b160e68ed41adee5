//! The connections of a [paced](super::paced) drill: one for each link and lane.
//!
//! Each follows its bytes with the shipped [`Proof`], as the transport does, and is opened again when that says so. Its
//! receipts arrive at once. What has waited for a connection that ends is lost.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::paced::Paced;
use crate::core::apply::Flushable;
use crate::core::host::lanes::Lane;
use crate::core::host::proof::{Proof, call_back_delay};
use crate::core::host::{Delivery, Rules};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::cluster::links::Link;
use crate::sim::servers::Action;

const LANES: [Lane; 3] = [Lane::Control, Lane::Entries, Lane::Bulk];

/// The largest message that passes a path which loses large packets.
const NARROW_BYTES: u64 = 500;

/// The connections, and their faults.
pub(super) struct Network {
    /// The bytes that a lane carries in a tick, unless its link has a rate of its own.
    pub(super) rate: u64,
    pub(super) rates: BTreeMap<Link, u64>,
    /// The links on which the first member cannot dial the second.
    pub(super) undialable: BTreeSet<Link>,
    /// The member whose paths lose large packets. A connection never gets past one.
    pub(super) narrow: Option<NodeId>,
    connections: BTreeMap<(Link, Lane), Connection>,
}

/// The runs of the two ends of a connection. A member that is down has none.
#[derive(Clone, Copy)]
struct Runs {
    sender: Option<u64>,
    receiver: Option<u64>,
}

struct Connection {
    runs: Runs,
    proof: Proof,
    /// What the sender's host was last told.
    told: Delivery,
    /// For how long the lane has had no connection, if it has none.
    closed_for: Option<Duration>,
    swallows: bool,
    /// What it has carried in all, in this tick, and of its next message.
    read_bytes: u64,
    tick_bytes: u64,
    message_bytes: u64,
}

impl Connection {
    fn new(runs: Runs, proof: Proof, told: Delivery) -> Connection {
        Connection {
            runs,
            proof,
            told,
            closed_for: None,
            swallows: false,
            read_bytes: 0,
            tick_bytes: 0,
            message_bytes: 0,
        }
    }

    fn reopen(&mut self) {
        self.proof.connect();
        *self = Connection::new(self.runs, self.proof.clone(), self.told);
    }
}

impl Network {
    pub(super) fn new() -> Network {
        Network {
            rate: u64::MAX,
            rates: BTreeMap::new(),
            undialable: BTreeSet::new(),
            narrow: None,
            connections: BTreeMap::new(),
        }
    }
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Paced<'_, E, H, M> {
    fn connection(&mut self, link: Link, lane: Lane) -> &mut Connection {
        let (from, to) = link;
        let runs = Runs { sender: self.drill.cluster.run_of(from), receiver: self.drill.cluster.run_of(to) };
        let election = self.drill.cluster.settings().timeouts.election;
        let new = || Connection::new(runs, Proof::new(election), Delivery::Timely);
        let connection = self.network.connections.entry((link, lane)).or_insert_with(new);
        if connection.runs.sender != runs.sender {
            *connection = new();
        } else if connection.runs.receiver != runs.receiver && runs.receiver.is_some() {
            // A new run of the receiver ends the connections to the old one.
            connection.runs = runs;
            connection.reopen();
        }
        connection
    }

    /// From now on the current connection of a lane takes bytes, and passes none on.
    pub(super) fn swallow(&mut self, link: Link, is_hit: impl Fn(Lane) -> bool) {
        for lane in LANES.into_iter().filter(|lane| is_hit(*lane)) {
            self.connection(link, lane).swallows = true;
        }
    }

    /// Ends the connections of a link, and makes further dials on it fail.
    pub(super) fn block_dials(&mut self, link: Link) {
        self.network.undialable.insert(link);
        LANES.into_iter().for_each(|lane| self.close(link, lane));
    }

    fn close(&mut self, link: Link, lane: Lane) {
        self.connection(link, lane).closed_for = Some(Duration::ZERO);
        while let Some(position) =
            { self.drill.cluster.queued(link).position(|(its_lane, _)| its_lane == lane) }
        {
            self.drill.perform(Action::Lose(link, position));
        }
    }

    /// Carries bytes until a message is complete, if one can be in this tick.
    pub(super) fn next_delivery(&mut self) -> Option<Action> {
        for (link @ (from, to), _) in Vec::from_iter(self.drill.cluster.busy_links()) {
            let rate = self.network.rates.get(&link).copied().unwrap_or(self.network.rate);
            let is_narrow = self.network.narrow.is_some_and(|id| id == from || id == to);
            for lane in LANES {
                let first =
                    self.drill.cluster.queued(link).enumerate().find(|(_, (its_lane, _))| *its_lane == lane);
                let Some((position, (_, size_bytes))) = first else { continue };
                let connection = self.connection(link, lane);
                connection.swallows |= is_narrow && size_bytes > NARROW_BYTES;
                if connection.swallows || connection.closed_for.is_some() {
                    continue;
                }

                // A link that was cut has lost the message that was under way.
                let missing_bytes = size_bytes.saturating_sub(connection.message_bytes);
                let more_bytes = missing_bytes.min(rate.saturating_sub(connection.tick_bytes));
                connection.read_bytes += more_bytes;
                connection.tick_bytes += more_bytes;
                connection.message_bytes += more_bytes;
                if connection.message_bytes >= size_bytes {
                    connection.message_bytes = 0;
                    return Some(Action::Deliver(link, position));
                }
            }
        }
        None
    }

    /// Begins a tick, `gap` after the previous one. Checks every connection, and opens those that can be opened.
    pub(super) fn check_connections(&mut self, gap: Duration) {
        for (link @ (from, to), lane) in Vec::from_iter(self.network.connections.keys().copied()) {
            if self.has_stalled(link, lane, gap) {
                self.close(link, lane);
            }
            self.try_to_open(link, lane, gap);

            let connection = self.connection(link, lane);
            connection.tick_bytes = 0;
            let delivery = connection.proof.delivery();
            if lane == Lane::Entries && core::mem::replace(&mut connection.told, delivery) != delivery {
                self.drill.perform(Action::Delivery(from, to, delivery));
            }
        }
    }

    fn has_stalled(&mut self, link: Link, lane: Lane, gap: Duration) -> bool {
        let on_lane = self.drill.cluster.queued(link).filter(|(its_lane, _)| *its_lane == lane);
        let queued_bytes: u64 = on_lane.map(|(_, size_bytes)| size_bytes).sum();
        let Connection { proof, closed_for, read_bytes, message_bytes, .. } = self.connection(link, lane);
        let sent_bytes = *read_bytes + queued_bytes.saturating_sub(*message_bytes);
        closed_for.is_none() && proof.has_stalled::<H>(gap, sent_bytes, *read_bytes)
    }

    fn try_to_open(&mut self, link @ (from, to): Link, lane: Lane, gap: Duration) {
        let delay = call_back_delay::<H>(self.drill.cluster.settings().timeouts.election);
        let can_dial = !self.network.undialable.contains(&link);
        let is_dialled = !self.network.undialable.contains(&(to, from));
        let connection = self.connection(link, lane);
        let Some(closed_for) = &mut connection.closed_for else { return };
        *closed_for += gap;
        let is_called_back = is_dialled && delay.is_some_and(|delay| *closed_for >= delay);
        if can_dial || is_called_back {
            connection.reopen();
            self.drill.perform(Action::Reconnect(from, to));
            self.drill.perform(Action::Reconnect(to, from));
        } else if *closed_for >= connection.proof.least_silence() {
            connection.proof.miss_connection();
        }
    }
}
