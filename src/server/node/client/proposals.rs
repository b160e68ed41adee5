//! Proposes commands. A [`Proposal`] decides its entry and the type of its reply. The client adds the time and the quota.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Client, clock_micros, meta};
use crate::core::auth::Caller;
use crate::core::host::{Reply, Request};
use crate::core::kv::{Command, Response, View};
use crate::core::machine::{self, Tables};
use crate::core::raft::{Bytes, EntryId, Refusal};
use crate::core::replica::Failure;
use crate::core::requests::quota::Verdict;
use crate::core::state_machine::Proposal;
use crate::server::node::storage::engine::SharedEngine;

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
        let (entry, verdict) = self.encode(&machine::Command::Store(command.clone()), &Caller::Anonymous);
        let (id, (response, _)) = self.propose_entry::<machine::Command>(entry, verdict).await?;
        // Level 1 has no such outcome, and its stand-in would look like a success.
        if let machine::Outcome::OverQuota(_) = response.outcome {
            return Err(Failure::Refused(Refusal::NoRoom));
        }
        Ok((id, response.into_level_1()))
    }

    /// As [`propose`](Client::propose), for any command and on behalf of a caller. The cluster must have
    /// [reached](Client::level) the command's level, because an older member stops at an entry that it cannot read.
    pub(crate) async fn submit<P: Proposal>(
        &self,
        command: &P,
        caller: &Caller,
    ) -> Result<P::Reply, Failure> {
        let (entry, verdict) = self.encode(command, caller);
        self.propose_entry::<P>(entry, verdict).await.map(|(_, reply)| reply)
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

    /// Returns the command's entry, and the verdict of the quota.
    fn encode(&self, command: &impl Proposal, caller: &Caller) -> (Bytes, Verdict) {
        let view = self.latest();
        let entry = command.entry(&*view, caller, clock_micros).expect("the Meta table is in memory");
        (entry.into(), if command.needs_quota() { self.verdict(&view) } else { Verdict::Admit })
    }

    /// Proposes an entry that has the reply of a `P`, if the quota admits it.
    pub(in crate::server::node) async fn propose_entry<P: Proposal>(
        &self,
        entry: Bytes,
        mut verdict: Verdict,
    ) -> Result<(EntryId, P::Reply), Failure> {
        let mut proposal = self.metrics.begin_proposal();
        if verdict == Verdict::Wait {
            verdict = Box::pin(self.await_verdict()).await;
        }
        if verdict == Verdict::Refuse {
            return Err(Failure::Refused(Refusal::NoRoom));
        }
        let reply = self.request(Request::Propose(entry)).await?;
        proposal.has_succeeded = true;
        applied::<P>(reply)
    }

    /// What the quota says about a put.
    fn verdict(&self, view: &SharedEngine) -> Verdict {
        self.config.quota.current().decide(view.usage(), view.position().revision, || meta(view).compacted)
    }

    /// Waits for another verdict than to wait, for at most the request timeout.
    async fn await_verdict(&self) -> Verdict {
        // A sweep frees memory without applying an entry, so it would not wake `view_where`.
        let decided = async {
            loop {
                sleep(QUOTA_POLL).await;
                let verdict = self.verdict(&self.latest());
                if verdict != Verdict::Wait {
                    return verdict;
                }
            }
        };
        timeout(self.config.timeouts.patience, decided).await.unwrap_or(Verdict::Refuse)
    }
}

fn applied<P: Proposal>(reply: Reply) -> Result<(EntryId, P::Reply), Failure> {
    let Reply::Applied(id, response) = reply else { unreachable!("a proposal that succeeds is applied") };
    Ok((id, P::reply(response).ok_or(Failure::Unknown)?))
}
