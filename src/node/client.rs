//! The handle through which any task sends requests to a server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::group::driver::Call;
use super::membership::admission::Refusals;
use super::monitor::metrics::Metrics;
use super::monitor::quota::Filling;
use super::monitor::stalls::Stall;
use super::monitor::status::Status;
use super::storage::engine::SharedEngine;
use crate::codec::to_bytes;
use crate::handoff::{Refused, Sender, Watch, answer};
use crate::host::admission::PEERS_MAX;
use crate::host::metadata::{Metadata, Roster};
use crate::host::{Outcome, Reply, Request};
use crate::kv::{Command, Response, Revision, View};
use crate::raft::{Bytes, Configuration, EntryId, Index, Node, NodeId, Refusal, Rules, Term};
use crate::replica::Failure;

/// How many members a cluster can have, learners included.
pub(crate) const MEMBERS_MAX: usize = PEERS_MAX + 1;

/// The outcome of a proposal: the id of its log entry and the store's response, or the failure.
pub type Proposed = Result<(EntryId, Response), Failure>;

/// A summary of a member's Raft state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The member's id.
    pub id: NodeId,
    /// The current term.
    pub term: Term,
    /// The known leader, which may be this member.
    pub leader: Option<NodeId>,
    /// The index of the last log entry.
    pub last: Index,
    /// The commit index.
    pub commit: Index,
    /// The latest configuration in the log, which may be uncommitted.
    pub configuration: Configuration,
}

pub use self::RaftStatus as Standing;

/// A handle for sending requests to a running [`Server`](super::server::Server). Clones refer to the same
/// server.
#[derive(Clone)]
pub struct Client {
    pub(super) roster: Watch<Index, Roster>,
    /// The metadata of the initial members, used until they have announced themselves.
    pub(super) initial_members: Arc<BTreeMap<NodeId, Metadata>>,
    pub(super) request_timeout: Duration,
    pub(super) calls: Sender<Call>,
    pub(super) view: Watch<Index, SharedEngine>,
    pub(super) status: Watch<u64, RaftStatus>,
    pub(super) has_space: Watch<u64, bool>,
    pub(super) stalls: Watch<u64, Vec<Stall>>,
    pub(super) quota_bytes: u64,
    pub(super) refusals: Watch<u64, Refusals>,
    pub(super) metrics: Arc<Metrics>,
}

impl Client {
    /// Proposes a command and waits for its result. A follower forwards the command to the leader.
    ///
    /// # Errors
    /// After [`Failure::Unknown`] the command may still take effect. That includes a server that stops
    /// meanwhile. After any other failure it has no effect.
    pub async fn propose(&self, command: &Command) -> Proposed {
        let mut proposal = self.metrics.begin_proposal();
        let outcome = if command.op.may_put() && self.filling() == Filling::Full {
            Err(Failure::Refused(Refusal::NoRoom))
        } else {
            self.request(Request::Propose(Bytes::from(to_bytes(command)))).await
        };
        proposal.has_succeeded = outcome.is_ok();
        outcome.map(|reply| match reply {
            Reply::Applied(id, response) => (id, response),
            other => unreachable!("unexpected reply to a proposal: {other:?}"),
        })
    }

    /// Performs a linearizable read. Returns a view that contains every write committed before the call.
    ///
    /// # Errors
    /// No leader confirmed the read within the request timeout, or the server is overloaded or stopping.
    pub async fn read(&self) -> Result<SharedEngine, Failure> {
        self.request(Request::Read).await?;
        Ok(self.view())
    }

    /// Takes a snapshot, purges the log, and waits until their old files are gone.
    pub(crate) async fn defragment(&self) -> Result<(), Failure> {
        self.request(Request::Defragment).await.map(drop)
    }

    /// Hands a request to the host and waits for its outcome.
    pub(crate) async fn request(&self, request: Request) -> Outcome {
        let (responder, outcome) = answer();
        self.calls.push(Call::Request(request, responder)).map_err(|refused| match refused {
            Refused::Full(_) => Failure::Refused(Refusal::Busy),
            Refused::Closed(_) => Failure::Refused(Refusal::NotLeader { hint: None }),
        })?;
        outcome.await.unwrap_or(Err(Failure::Unknown))
    }

    /// Returns a view of this member's store without contacting the leader. The view may be stale.
    #[must_use]
    pub fn view(&self) -> SharedEngine {
        self.view.latest().value
    }

    /// Waits until this member's store has reached revision `least`, and returns a view of it. Returns `None`
    /// after the request timeout, or if the server stops.
    pub async fn view_after(&self, least: Revision) -> Option<SharedEngine> {
        let end = Instant::now() + self.request_timeout;
        let mut seen = self.view.latest();
        while seen.value.position().revision < least {
            seen = timeout_at(end, self.view.reached(seen.version.next())).await.ok()?.ok()?;
        }
        Some(seen.value)
    }

    /// Whether this member's disk has free space for writes. A leader with a full disk transfers leadership.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.has_space.latest().value
    }

    /// How much of its quota this member uses.
    #[must_use]
    pub fn filling(&self) -> Filling {
        Filling::of(self.view().size_bytes(), self.quota_bytes)
    }

    /// The quota for this member's keys and values, in bytes.
    #[must_use]
    pub fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// Returns the detailed Raft status. Returns `None` if the server is stopping or overloaded.
    pub async fn status(&self) -> Option<Status> {
        let (responder, status) = answer();
        self.calls.push(Call::Status(responder)).ok()?;
        status.await.ok()
    }

    /// The peers that this member refused at their last attempt, or at whose address it found another cluster.
    pub(crate) fn refusals(&self) -> Refusals {
        let (mut refusals, roster) = (self.refusals.latest().value, self.roster.latest().value);
        refusals.retain(|member, _| !roster.has_lost(*member));
        refusals
    }

    /// The peers that this member does not accept, each with the reason. Either the peer's latest handshake
    /// was refused, or a member of another cluster runs at its address.
    #[must_use]
    pub fn refused(&self) -> BTreeMap<NodeId, String> {
        self.refusals().into_iter().map(|(member, refusal)| (member, refusal.to_string())).collect()
    }

    /// The server's metrics.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// A summary of this member's Raft state.
    #[must_use]
    pub fn standing(&self) -> RaftStatus {
        self.status.latest().value
    }
}

impl RaftStatus {
    pub(super) fn of<R: Rules>(node: &Node<Bytes, R>) -> RaftStatus {
        RaftStatus {
            id: node.id(),
            term: node.term(),
            leader: node.leader(),
            last: node.log().last().index,
            commit: node.commit_index(),
            configuration: node.configuration().clone(),
        }
    }

    /// Whether this is still the node's status. Allocates nothing.
    pub(super) fn describes<R: Rules>(&self, node: &Node<Bytes, R>) -> bool {
        let RaftStatus { id: _, term, leader, last, commit, configuration } = self;
        (*term, *leader, *last, *commit, configuration)
            == (
                node.term(),
                node.leader(),
                node.log().last().index,
                node.commit_index(),
                node.configuration(),
            )
    }
}
