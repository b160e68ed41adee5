//! What the incoming connections of a group tell its outgoing ones about each peer.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Mutex;

use tokio::sync::{mpsc, oneshot, watch};

use crate::core::host::address::Address;
use crate::core::host::admission::Incarnation;
use crate::core::raft::NodeId;
use crate::server::node::transport::peers::Lane;
use crate::server::tls::Stream;

/// How many calls back from one peer may be under way.
pub(super) const CALL_BACKS_MAX: usize = 64;

/// The contacts of a group. Only members and admitted peers get one.
#[derive(Default)]
pub(super) struct Contacts(Mutex<BTreeMap<NodeId, Contact>>);

impl Contacts {
    pub(super) fn of(&self, peer: NodeId) -> Contact {
        self.0.lock().expect("no holder panics").entry(peer).or_default().clone()
    }

    /// Drops the contact with a member that was removed.
    pub(super) fn forget(&self, peer: NodeId) {
        self.0.lock().expect("no holder panics").remove(&peer);
    }

    /// Gives a connection that a peer has opened to the earliest who waits for one. Otherwise it is closed.
    pub(super) fn take_call_back(&self, peer: NodeId, stream: Stream) {
        let Some(contact) = self.0.lock().expect("no holder panics").get(&peer).cloned() else { return };
        contact.0.send_if_modified(|state| {
            state.waiting.retain(|waiter| !waiter.is_closed());
            drop(state.waiting.pop_front().map(|waiter| waiter.send(stream)));
            false
        });
    }
}

/// The contact with one peer. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Contact(watch::Sender<State>);

#[derive(Default)]
struct State {
    incarnation: Option<Incarnation>,
    /// How often the peer has connected with another incarnation than before.
    restarts: u64,
    lanes: BTreeMap<Lane, Arrivals>,
    /// Sends a request for a call back on the peer's latest control connection.
    requests: Option<mpsc::Sender<()>>,
    /// Those who wait for a call back, the earliest first.
    waiting: VecDeque<oneshot::Sender<Stream>>,
    /// Set while the control lane runs on a call back: the address that the peer's certificate names.
    call_back_address: Option<Address>,
}

/// The peer's connections on one lane.
#[derive(Clone, Copy, Default)]
struct Arrivals {
    count: u64,
    is_latest_open: bool,
}

impl State {
    fn arrivals(&self, lane: Lane) -> Arrivals {
        self.lanes.get(&lane).copied().unwrap_or_default()
    }
}

/// What was known of a peer at some moment.
#[derive(Clone, Copy)]
pub(super) struct Sighting {
    restarts: u64,
    control_connections: u64,
}

/// An incoming connection. Dropping it notes that the connection has ended.
pub(super) struct Presence {
    contact: Contact,
    lane: Lane,
    number: u64,
    seen: Sighting,
}

impl Presence {
    /// Completes when the connection is certainly unused. A proxy may keep it open nevertheless.
    pub(super) async fn superseded(&self) {
        // The previous connection may still deliver its last packets.
        let is_old = |state: &State| state.arrivals(self.lane).count >= self.number + 2;
        self.contact.wait_for(|state| state.restarts != self.seen.restarts || is_old(state)).await;
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.contact.0.send_modify(|state| {
            let arrivals = state.lanes.entry(self.lane).or_default();
            if arrivals.count != self.number {
                return;
            }
            arrivals.is_latest_open = false;
            if self.lane == Lane::Control {
                state.requests = None;
                state.waiting.clear();
            }
        });
    }
}

impl Contact {
    async fn wait_for(&self, holds: impl FnMut(&State) -> bool) {
        self.0.subscribe().wait_for(holds).await.map(drop).expect("this contact is a sender");
    }

    /// Notes an admitted connection from the peer. `requests` asks for calls back on it, if it can do that.
    pub(super) fn arrive(
        &self,
        incarnation: Incarnation,
        lane: Lane,
        requests: Option<mpsc::Sender<()>>,
    ) -> Presence {
        let mut number = 0;
        self.0.send_modify(|state| {
            let previous = state.incarnation.replace(incarnation);
            state.restarts += u64::from(previous.is_some_and(|previous| previous != incarnation));
            number = state.arrivals(lane).count + 1;
            state.lanes.insert(lane, Arrivals { count: number, is_latest_open: true });
            if lane == Lane::Control {
                state.requests = requests;
                // Their requests may be lost with the previous connection.
                state.waiting.clear();
            }
        });
        Presence { contact: self.clone(), lane, number, seen: self.seen() }
    }

    pub(super) fn seen(&self) -> Sighting {
        let state = self.0.borrow();
        Sighting { restarts: state.restarts, control_connections: state.arrivals(Lane::Control).count }
    }

    /// Completes when the peer has started again. The connections to its previous run are then dead.
    pub(super) async fn restarted(&self, since: Sighting) {
        self.wait_for(|state| state.restarts != since.restarts).await;
    }

    /// Completes when the peer has opened a control connection, so that a dial is likely to succeed too.
    pub(super) async fn returned(&self, since: Sighting) {
        let has_connected = |state: &State| state.arrivals(Lane::Control).count != since.control_connections;
        self.wait_for(|state| state.restarts != since.restarts || has_connected(state)).await;
    }

    /// Whether the peer's latest connections on these lanes have all ended.
    pub(super) fn is_closed(&self, lanes: &[Lane]) -> bool {
        is_closed(&self.0.borrow(), lanes)
    }

    /// Completes when [`is_closed`](Contact::is_closed) holds.
    pub(super) async fn closed(&self, lanes: &[Lane]) {
        self.wait_for(|state| is_closed(state, lanes)).await;
    }

    /// Completes when the peer can be asked for a call back.
    pub(super) async fn can_call_back(&self) {
        self.wait_for(|state| state.requests.is_some()).await;
    }

    /// Asks the peer to open a connection, and waits for it. The caller limits the wait.
    pub(super) async fn ask_for_call_back(&self) -> io::Result<Stream> {
        let (waiter, stream) = oneshot::channel();
        self.0.send_if_modified(|state| {
            state.waiting.retain(|waiter| !waiter.is_closed());
            let has_room = state.waiting.len() < CALL_BACKS_MAX;
            if has_room && state.requests.as_ref().is_some_and(|requests| requests.try_send(()).is_ok()) {
                state.waiting.push_back(waiter);
            }
            false
        });
        stream.await.map_err(|_| io::ErrorKind::NotConnected.into())
    }

    pub(super) fn call_back_address(&self) -> Option<Address> {
        self.0.borrow().call_back_address.clone()
    }

    /// Completes when the control lane runs on a call back.
    pub(super) async fn calls_back(&self) {
        self.wait_for(|state| state.call_back_address.is_some()).await;
    }

    /// Returns whether the control lane was on a call back before.
    pub(super) fn set_call_back_address(&self, address: Option<Address>) -> bool {
        let mut was_set = false;
        self.0.send_modify(|state| {
            was_set = std::mem::replace(&mut state.call_back_address, address).is_some()
        });
        was_set
    }
}

fn is_closed(state: &State, lanes: &[Lane]) -> bool {
    lanes.iter().all(|lane| !state.arrivals(*lane).is_latest_open)
}
