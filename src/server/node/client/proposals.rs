//! Proposes commands. A [`Proposal`] decides its entry and the type of its reply. The client adds the time and the quota.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::sync::MutexGuard;
use tokio::time::{sleep, timeout};

use super::{Client, OVERSIZED, clock_micros, meta};
use crate::core::auth::Caller;
use crate::core::codec::limits::ENTRY_BYTES_MAX;
use crate::core::geo::Stamp;
use crate::core::host::{Reply, Request};
use crate::core::kv::{Command, Response, View};
use crate::core::machine::Op;
use crate::core::machine::{self, Tables};
use crate::core::raft::{Bytes, EntryId, Refusal};
use crate::core::replica::Failure;
use crate::core::requests::quota::Verdict;
use crate::core::state_machine::Proposal;
use crate::server::node::quota::deletes;
use crate::server::node::storage::engine::SharedEngine;

/// How often a put that waits for a compaction looks at the store.
const QUOTA_POLL: Duration = Duration::from_millis(10);

/// Kubernetes' API server puts a revision at this key before each compaction.
pub(crate) const COMPACTION_KEY: &[u8] = b"compact_rev_key";
const REVISION_DIGITS_MAX: usize = 20;

/// The pause between two warnings of oversized entries. A link or a move of slots repeats its proposal.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The outcome of a proposal: the id of its log entry and the store's response, or the failure.
pub type Proposed = Result<(EntryId, Response), Failure>;

impl Client {
    /// Proposes a command and waits for its result. A follower forwards the command to the leader.
    ///
    /// # Errors
    /// After [`Failure::Unknown`] the command may still take effect. That includes a server that stops
    /// meanwhile. After any other failure it has no effect. A command whose encoding exceeds 16,777,148 bytes fails with
    /// [`Refusal::InvalidProposal`].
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

    /// As [`submit`](Client::submit), for a client's command. It may pass a quota that only a compaction can relieve.
    pub(crate) async fn submit_of_client(
        &self,
        command: &machine::Command,
        caller: &Caller,
    ) -> Result<(machine::Response, Option<Stamp>), Failure> {
        let (entry, mut verdict) = self.encode(command, caller);
        if verdict == Verdict::Refuse && self.holds_history() && precedes_compaction(command) {
            verdict = Verdict::Admit;
        }
        self.propose_entry::<machine::Command>(entry, verdict).await.map(|(_, reply)| reply)
    }

    /// As [`submit`](Client::submit), for a member's own work, which the metrics of proposals leave out. The command is
    /// queued before this returns, so calls keep their order.
    pub(crate) fn submit_in_order<P: Proposal>(
        &self,
        command: &P,
    ) -> impl Future<Output = Result<P::Reply, Failure>> + use<P> {
        assert!(!command.needs_quota(), "a command that is queued at once cannot wait for the quota");
        let (entry, _) = self.encode(command, &Caller::Anonymous);
        let entry_bytes = entry.len();
        let outcome = self.enqueue(Request::Propose(entry));
        async move {
            let reply = outcome.await.inspect_err(|failure| warn_if_oversized(*failure, entry_bytes))?;
            applied::<P>(reply).map(|(_, reply)| reply)
        }
    }

    /// The size of a command's entry. This encodes the command.
    pub(crate) fn entry_bytes(&self, command: &impl Proposal, caller: &Caller) -> usize {
        self.encode(command, caller).0.len()
    }

    /// Returns the command's entry, and the verdict of the quota.
    fn encode(&self, command: &impl Proposal, caller: &Caller) -> (Bytes, Verdict) {
        let view = self.latest();
        let entry = command.entry(&*view, caller, clock_micros).expect("the Meta table is in memory");
        (entry.into(), if command.needs_quota() { self.quota_verdict(&view) } else { Verdict::Admit })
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
        let entry_bytes = entry.len();
        let outcome = self.request(Request::Propose(entry)).await;
        let reply = outcome.inspect_err(|failure| warn_if_oversized(*failure, entry_bytes))?;
        proposal.has_succeeded = true;
        applied::<P>(reply)
    }

    /// What the quota says about a put.
    fn quota_verdict(&self, view: &SharedEngine) -> Verdict {
        self.config.quota.decide(view.usage(), view.position().revision, || meta(view).compacted)
    }

    /// The most keys that a delete may have without a [turn](deletes).
    pub(crate) fn small_delete_keys(&self) -> u64 {
        let is_in_memory = !self.config.engine.is_on_disk();
        deletes::small_keys(self.config.quota.current(), self.latest().usage(), is_in_memory)
    }

    /// Waits for the turn of a larger delete. The turn lasts until the result is dropped.
    pub(crate) async fn delete_turn(&self) -> Result<MutexGuard<'_, ()>, Failure> {
        let quota = &self.config.quota;
        let patience = self.config.timeouts.patience;
        let turn = timeout(patience, self.config.range_deletes.lock()).await;
        let turn = turn.map_err(|_| Failure::Refused(Refusal::Busy))?;
        let must_wait = || deletes::await_compaction(quota.current(), self.latest().usage());
        // If no compaction comes, only a delete can help.
        let deadline = Instant::now() + patience / 2;
        while !self.config.engine.is_on_disk() && must_wait() && Instant::now() < deadline {
            sleep(QUOTA_POLL).await;
        }
        Ok(turn)
    }

    /// Waits for another verdict than to wait, for at most the request timeout.
    async fn await_verdict(&self) -> Verdict {
        // A sweep frees memory without applying an entry, so it would not wake `view_where`.
        let decided = async {
            loop {
                sleep(QUOTA_POLL).await;
                let verdict = self.quota_verdict(&self.latest());
                if verdict != Verdict::Wait {
                    return verdict;
                }
            }
        };
        timeout(self.config.timeouts.patience, decided).await.unwrap_or(Verdict::Refuse)
    }
}

/// Whether a command is the transaction that Kubernetes' API server needs before each compaction.
fn precedes_compaction(command: &machine::Command) -> bool {
    let machine::Command::Txn(txn) = command else { return false };
    let [Op::Put(put)] = &txn.then[..] else { return false };
    let is_revision = put.value.len() <= REVISION_DIGITS_MAX;
    put.key.as_slice() == COMPACTION_KEY && is_revision && !txn.otherwise.iter().any(Op::may_grow)
}

/// Logs the size of an entry that was refused for it. A [`Failure`] cannot carry the size, and a member's own work
/// has no client to tell.
fn warn_if_oversized(failure: Failure, entry_bytes: usize) {
    static WARNED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    if failure != OVERSIZED {
        return;
    }
    let mut warned_at = WARNED_AT.lock().expect("no holder panics");
    if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
        *warned_at = Some(Instant::now());
        tracing::warn!(
            "refused a log entry of {entry_bytes} bytes, because the limit is {ENTRY_BYTES_MAX}: a request, a link or a \
             move of slots has a key or a value of several MiB"
        );
    }
}

fn applied<P: Proposal>(reply: Reply) -> Result<(EntryId, P::Reply), Failure> {
    let Reply::Applied(id, response) = reply else { unreachable!("a proposal that succeeds is applied") };
    Ok((id, P::reply(response).ok_or(Failure::Unknown)?))
}
