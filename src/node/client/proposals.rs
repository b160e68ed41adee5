//! Proposes commands. A [`Proposal`] decides its entry and the type of its reply. The client adds the time and the quota.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Client, clock_micros, meta};
use crate::auth::Caller;
use crate::host::{Reply, Request};
use crate::kv::{Command, Response, View};
use crate::machine::{self, Tables, Usage};
use crate::node::storage::engine::SharedEngine;
use crate::raft::{Bytes, EntryId, Refusal};
use crate::replica::Failure;
use crate::state_machine::Proposal;

/// How often a put that waits for a compaction looks at the store.
const QUOTA_POLL: Duration = Duration::from_millis(10);

/// The outcome of a proposal: the id of its log entry and the store's response, or the failure.
pub type Proposed = Result<(EntryId, Response), Failure>;

impl Client {
    /// Proposes a command and waits for its result. A follower forwards the command to the leader.
    ///
    /// # Errors
    /// After [`Failure::Unknown`] the command may still take effect. That includes a server that stops
    /// meanwhile. After any other failure it has no effect.
    pub async fn propose(&self, command: &Command) -> Proposed {
        let (entry, usage) = self.encode(&machine::Command::Store(command.clone()), &Caller::Anonymous);
        let (id, (response, _)) = self.propose_entry::<machine::Command>(entry, usage).await?;
        Ok((id, response.into_level_1()))
    }

    /// As [`propose`](Client::propose), for any command and on behalf of a caller. The cluster must have
    /// [reached](Client::level) the command's level, because an older member stops at an entry that it cannot read.
    pub(crate) async fn submit<P: Proposal>(
        &self,
        command: &P,
        caller: &Caller,
    ) -> Result<P::Reply, Failure> {
        let (entry, usage) = self.encode(command, caller);
        self.propose_entry::<P>(entry, usage).await.map(|(_, reply)| reply)
    }

    /// As [`submit`](Client::submit), for a member's own work, which the metrics of proposals leave out. The command is
    /// queued before this returns, so calls keep their order.
    pub(crate) fn submit_in_order<P: Proposal>(
        &self,
        command: &P,
    ) -> impl Future<Output = Result<P::Reply, Failure>> + use<P> {
        assert!(!command.needs_quota(), "a command that is queued at once cannot wait for the quota");
        let (entry, _) = self.encode(command, &Caller::Anonymous);
        let outcome = self.enqueue(Request::Propose(entry));
        async move { applied::<P>(outcome.await?).map(|(_, reply)| reply) }
    }

    /// Returns the command's entry, and the store's usage if the quota applies.
    fn encode(&self, command: &impl Proposal, caller: &Caller) -> (Bytes, Option<Usage>) {
        let view = self.latest();
        let entry = command.entry(&*view, caller, clock_micros).expect("the Meta table is in memory");
        (entry.into(), command.needs_quota().then(|| view.usage()))
    }

    /// Proposes an entry that has the reply of a `P`. A `usage` is checked against the quota first.
    pub(in crate::node) async fn propose_entry<P: Proposal>(
        &self,
        entry: Bytes,
        usage: Option<Usage>,
    ) -> Result<(EntryId, P::Reply), Failure> {
        let mut proposal = self.metrics.begin_proposal();
        if let Some(usage) = usage
            && !self.await_quota(usage).await
        {
            return Err(Failure::Refused(Refusal::NoRoom));
        }
        let reply = self.request(Request::Propose(entry)).await?;
        proposal.has_succeeded = true;
        applied::<P>(reply)
    }

    /// Whether the quota admits a put. If history fills the quota and the leader is about to compact it, this waits.
    async fn await_quota(&self, usage: Usage) -> bool {
        let quota_bytes = self.cluster_quota_bytes();
        if usage.total_bytes() < quota_bytes {
            return true;
        }
        if self.used_bytes(&self.latest()) >= quota_bytes {
            return false;
        }
        let has_room = |view: SharedEngine| {
            view.size_bytes() < quota_bytes || meta(&view).compacted == Some(view.position().revision)
        };
        // A sweep frees memory without applying an entry, so it would not wake `view_where`.
        let freed = async {
            while !has_room(self.view()) {
                sleep(QUOTA_POLL).await;
            }
        };
        Box::pin(timeout(self.config.timeouts.patience, freed)).await.is_ok()
    }
}

fn applied<P: Proposal>(reply: Reply) -> Result<(EntryId, P::Reply), Failure> {
    let Reply::Applied(id, response) = reply else { unreachable!("a proposal that succeeds is applied") };
    Ok((id, P::reply(response).ok_or(Failure::Unknown)?))
}
