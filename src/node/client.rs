//! What may be asked of a server, from any task.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::codec::to_bytes;
use crate::handoff::{Refused, Responder, Sender, Watch, answer};
use crate::kv::{Command, Response, Revision, View};
use crate::raft::{Bytes, Configuration, EntryId, Index, Node, NodeId, Refusal, Rules, Term};
use crate::replica::Failure;

use crate::node::group::driver::Asked;
use crate::node::membership::metadata::{Note, Roster};
use crate::node::monitor::metrics::Metrics;
use crate::node::monitor::quota::Filling;
use crate::node::monitor::status::Status;
use crate::node::storage::engine::SharedEngine;

/// What became of a command: its entry and the store's response, or why there is none.
pub type Proposed = Result<(EntryId, Response), Failure>;

/// How a server sees its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Its own id.
    pub id: NodeId,
    /// Its term.
    pub term: Term,
    /// Whom it follows, itself if it leads.
    pub leader: Option<NodeId>,
    /// The end of its log.
    pub last: Index,
    /// What it knows to be committed.
    pub commit: Index,
    /// Who takes part.
    pub configuration: Configuration,
}

/// A way to a server; clones lead to the same one.
#[derive(Clone)]
pub struct Client {
    /// Who takes part, and what is noted of them.
    pub(super) roster: Watch<Index, Roster>,
    /// What was known of members when this server started, for as long as nothing is noted of them.
    pub(super) founders: Arc<BTreeMap<NodeId, Note>>,
    /// How long a request waits for somebody who leads.
    pub(super) patience: Duration,
    pub(super) asked: Sender<Asked>,
    pub(super) view: Watch<Index, SharedEngine>,
    pub(super) standing: Watch<u64, Standing>,
    /// Whether there is room on the disk for more than what is under way.
    pub(super) room: Watch<u64, bool>,
    /// How much memory its keys may take.
    pub(super) quota_bytes: u64,
    /// Who may not take part, and why.
    pub(super) refused: Watch<u64, BTreeMap<NodeId, String>>,
    pub(super) metrics: Arc<Metrics>,
}

/// Whether a request had no effect because of who leads, or leads no more, or has something to finish first.
fn is_about_leaders(failure: Failure) -> bool {
    let refusals = matches!(
        failure,
        Failure::Refused(
            Refusal::NotLeader { .. }
                | Refusal::TermChanged { .. }
                | Refusal::Transferring
                | Refusal::ChangeInProgress
        )
    );
    refusals || failure == Failure::Lost
}

/// A server that takes no more, because too much waits or because it stops.
fn not_taken<T>(refused: Refused<T>) -> Failure {
    match refused {
        Refused::Full(_) => Failure::Refused(Refusal::Busy),
        Refused::Closed(_) => Failure::Refused(Refusal::NotLeader { hint: None }),
    }
}

impl Client {
    /// Has a command applied, wherever the leader is.
    ///
    /// # Errors
    /// The failure says what that means for its effect. A server that stops meanwhile leaves it unknown.
    pub async fn propose(&self, command: &Command) -> Proposed {
        let _pending = self.metrics.begin_proposal();
        let fits = || !command.op.may_put() || self.filling() < Filling::Full;
        let outcome = if fits() {
            let command = Bytes::from(to_bytes(command));
            self.ask(|responder| Asked::Propose(command.clone(), responder)).await
        } else {
            Err(Failure::Refused(Refusal::NoRoom))
        };
        self.metrics.proposals_failed.add(u64::from(outcome.is_err()));
        outcome
    }

    /// The store with everything that was committed when this was called, wherever the leader is.
    ///
    /// # Errors
    /// Nobody confirmed what is committed.
    pub async fn read(&self) -> Result<SharedEngine, Failure> {
        self.ask(Asked::Read).await?;
        Ok(self.view())
    }

    /// Asks once.
    ///
    /// # Errors
    /// The server takes no more.
    pub(super) fn push(&self, asked: Asked) -> Result<(), Failure> {
        self.asked.push(asked).map_err(not_taken)
    }

    /// Asks, and again whenever somebody else may lead: what was refused or lost has no effect and never will.
    pub(super) async fn ask<T>(
        &self,
        ask: impl Fn(Responder<Result<T, Failure>>) -> Asked,
    ) -> Result<T, Failure> {
        let end = Instant::now() + self.patience;
        loop {
            let seen = self.standing.latest().version;
            let (responder, outcome) = answer();
            self.push(ask(responder))?;
            let failure = match outcome.await.unwrap_or(Err(Failure::Unknown)) {
                Err(failure) if is_about_leaders(failure) => failure,
                outcome => return outcome,
            };
            if !matches!(timeout_at(end, self.standing.reached(seen + 1)).await, Ok(Ok(_))) {
                return Err(failure);
            }
        }
    }

    /// The store as far as this server has come, which may be behind.
    #[must_use]
    pub fn view(&self) -> SharedEngine {
        self.view.latest().value
    }

    /// The store as far as this server has come, once that is at least this revision. Nothing if that takes longer than a
    /// request may.
    pub async fn view_after(&self, least: Revision) -> Option<SharedEngine> {
        let end = Instant::now() + self.patience;
        let mut seen = self.view.latest();
        while seen.value.position().revision < least {
            seen = timeout_at(end, self.view.reached(seen.version.next())).await.ok()?.ok()?;
        }
        Some(seen.value)
    }

    /// Whether there is room on the disk of this server for what clients want written. If not, it does not lead for long.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.room.latest().value
    }

    /// How much the keys of this server take of what they may.
    #[must_use]
    pub fn filling(&self) -> Filling {
        Filling::of(self.view().size_bytes(), self.quota_bytes)
    }

    /// How much memory the keys of this server may take.
    #[must_use]
    pub fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// The replica in detail. Nothing from a server that stops, or has too much to do.
    pub async fn status(&self) -> Option<Status> {
        let (responder, status) = answer();
        self.asked.push(Asked::Describe(responder)).ok()?;
        status.await.ok()
    }

    /// Members that this one does not let take part since they last tried, or in whose place it found one of another cluster, and
    /// why.
    #[must_use]
    pub fn refused(&self) -> BTreeMap<NodeId, String> {
        let (mut refused, roster) = (self.refused.latest().value, self.roster.latest().value);
        refused.retain(|member, _| !roster.has_lost(*member));
        refused
    }

    /// What the server has counted.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// How the server sees its cluster.
    #[must_use]
    pub fn standing(&self) -> Standing {
        self.standing.latest().value
    }
}

impl Standing {
    pub(super) fn of<R: Rules>(node: &Node<Bytes, R>) -> Standing {
        Standing {
            id: node.id(),
            term: node.term(),
            leader: node.leader(),
            last: node.log().last().index,
            commit: node.commit_index(),
            configuration: node.configuration().clone(),
        }
    }
}
