//! Carries packets between members: over [TCP or QUIC](tcp::Tcp), or through a [`Hub`] within one process.
//!
//! A server only pushes to queues and never waits for the transport. A transport may lose, duplicate, delay and reorder
//! packets, because the replica depends on no single packet. [`Faulty`] does all of that on purpose.

mod addresses;
mod applications;
pub(crate) mod calls;
pub(crate) mod discovery;
mod failures;
mod faulty;
mod frame;
mod gossip;
pub(crate) mod handshake;
pub(crate) mod hashes;
mod hub;
mod inquiries;
pub mod links;
mod opening;
pub(crate) mod peers;
pub(crate) mod presence;
pub(crate) mod quic;
mod receipts;
pub(crate) mod requests;
#[doc(hidden)]
pub mod rpc;
pub(crate) mod survey;
pub mod tcp;
pub(crate) mod token;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

/// The name in release 0.1.0.
#[doc(hidden)]
pub use self::Context as Newcomer;
/// The name in release 0.1.0.
#[doc(hidden)]
pub use self::faulty::LinkProfile as Weather;
pub use self::faulty::{Faults, Faulty, LinkProfile};
pub use self::hub::Hub;
use self::peers::Outgoing;
use super::client::Client;
use super::error::ServerError;
use super::membership::admission;
use super::process::Process;
use super::storage::fetch::Fetch;
use crate::core::host::admission::{Identity, Incarnation, LogPosition};
use crate::core::host::{Outcome, Packet, PeerLevels};
use crate::core::raft::{MemberChange, NodeId};
use crate::server::handoff::{Receiver, Responder, Sender, Watch};

/// Connects a member with its peers.
pub trait Transport: Send {
    /// Asks every reachable peer to admit the member, and starts background tasks that carry its packets.
    ///
    /// # Errors
    /// A peer refused the member. The message gives the reason.
    fn connect(self, member: Context) -> impl Future<Output = Result<(), String>> + Send;

    /// Like [`connect`](Transport::connect), but with a typed error. The server calls this method.
    ///
    /// # Errors
    /// A peer refused the member.
    fn try_connect(self, member: Context) -> impl Future<Output = Result<(), ServerError>> + Send
    where
        Self: Sized,
    {
        let connected = self.connect(member);
        async { connected.await.map_err(ServerError::Transport) }
    }
}

/// The identity and the queues of a member, which the server passes to its [`Transport`].
pub struct Context {
    pub(crate) identity: Identity,
    pub(crate) incarnation: Incarnation,
    /// The position of its log when it started.
    pub(crate) position: LogPosition,
    /// Its advertised peer URL.
    pub(crate) advertised: String,
    /// The addresses of its peers, as known at the start.
    pub(crate) peers: BTreeMap<NodeId, Vec<String>>,
    /// How long to wait for a peer that does not answer.
    pub(crate) connect_timeout: Duration,
    pub(crate) queues: GroupQueues,
    /// Serves the RPCs of peers.
    pub(crate) client: Client,
    pub(crate) admission: Sender<admission::Command>,
    /// Asks the transport to tell the peers that this start was refused. It answers when they know.
    pub(crate) withdrawals: Receiver<Responder<()>>,
    pub(crate) process: Process,
}

/// The transport's ends of one group's queues.
pub(crate) struct GroupQueues {
    /// Takes the packets that arrive.
    pub(crate) incoming: Sender<Packet>,
    /// Takes a peer's feature levels, before the packets of its connection.
    pub(crate) peer_levels: Sender<(NodeId, PeerLevels)>,
    /// Yields a queue for each peer and lane, when the group first uses it.
    pub(crate) outgoing: Receiver<Outgoing>,
    pub(crate) changes: Receiver<ForwardedChange>,
    pub(crate) fetches: Receiver<FetchCall>,
    /// The member's durable position while it leads.
    pub(crate) leader_position: Watch<LogPosition, ()>,
}

/// A configuration change on its way to the leader.
pub(crate) struct ForwardedChange {
    pub(crate) leader: NodeId,
    pub(crate) changes: Vec<MemberChange>,
    pub(crate) responder: Responder<Outcome>,
}

/// A request for the next piece of another member's store, or for its purged entries.
pub(crate) struct FetchCall {
    pub(crate) donor: NodeId,
    pub(crate) fetch: Fetch,
    pub(crate) responder: Responder<io::Result<Vec<u8>>>,
}

/// Calls `act` for each value in a queue, until the queue is closed.
async fn for_each<T>(mut values: Receiver<T>, mut act: impl FnMut(T)) {
    let mut batch = Vec::new();
    while values.take(&mut batch).await.is_ok() {
        batch.drain(..).for_each(&mut act);
    }
}
