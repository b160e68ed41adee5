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

/// The outcome of a proposal: its entry and the store's response, or the failure.
pub type Proposed = Result<(EntryId, Response), Failure>;

/// A summary of a member's Raft state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The member's id.
    pub id: NodeId,
    /// Its term.
    pub term: Term,
    /// The leader, which may be this member.
    pub leader: Option<NodeId>,
    /// The last index in its log.
    pub last: Index,
    /// Its commit index.
    pub commit: Index,
    /// The latest configuration in its log.
    pub configuration: Configuration,
}

pub use self::RaftStatus as Standing;

/// A handle to a server. Clones lead to the same server.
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
    /// Proposes a command and waits until it is applied on this member. A follower forwards it to the leader.
    ///
    /// # Errors
    /// The failure says whether the command may still take effect. It is unknown if the server stops meanwhile.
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
            other => unreachable!("a proposal is answered with {other:?}"),
        })
    }

    /// A linearizable read: a view with everything that was committed before the call.
    ///
    /// # Errors
    /// No leader confirmed the commit index in time.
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

    /// A view of this member's store, which may be behind the cluster.
    #[must_use]
    pub fn view(&self) -> SharedEngine {
        self.view.latest().value
    }

    /// A view of this member's store once it has reached a revision. Returns nothing after the request timeout.
    pub async fn view_after(&self, least: Revision) -> Option<SharedEngine> {
        let end = Instant::now() + self.request_timeout;
        let mut seen = self.view.latest();
        while seen.value.position().revision < least {
            seen = timeout_at(end, self.view.reached(seen.version.next())).await.ok()?.ok()?;
        }
        Some(seen.value)
    }

    /// Whether this member's disk has space for new writes. A leader without space resigns.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.has_space.latest().value
    }

    /// How much of its quota this member uses.
    #[must_use]
    pub fn filling(&self) -> Filling {
        Filling::of(self.view().size_bytes(), self.quota_bytes)
    }

    /// How much memory this member's keys and values may take.
    #[must_use]
    pub fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// The replica's state in detail. Returns nothing if the server is stopping or overloaded.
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

    /// The peers that this member refused at their last attempt, or at whose address it found another cluster, each
    /// with an explanation.
    #[must_use]
    pub fn refused(&self) -> BTreeMap<NodeId, String> {
        self.refusals().into_iter().map(|(member, refusal)| (member, refusal.to_string())).collect()
    }

    /// The server's counters.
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
