//! The protocol's safety decisions, each a small function that cites its source.
//!
//! The default methods are the protocol, and [`Raft`] uses all of them. The checkers override one method at a
//! time to show that they detect the resulting bug. A rule is therefore a predicate, the update of one field,
//! or the routing of a message. Rules take plain values rather than a node, so each can be compared directly
//! with the sentence of the paper that it implements.

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use core::fmt::Debug;
use core::hash::Hash;

use super::message::MessageKind;
use super::types::{Configuration, EntryId, HardState, Index, NodeId, Term};

/// When a message may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Immediately, even while writes are outstanding.
    Now,
    /// After the receipt for the newest write that was outstanding when the message was created.
    AfterSync,
}

/// The safety decisions of Raft. Implementations are zero-sized types.
pub trait Rules: Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash {
    // --- quorums -----------------------------------------------------------------------------

    /// The configuration whose voters count when node `own` checks for a quorum. Learners do not count
    /// (dissertation §4.2.1), nor does a leader that is not in the configuration (§6).
    fn electorate(configuration: &Configuration, _own: NodeId) -> Cow<'_, Configuration> {
        Cow::Borrowed(configuration)
    }

    /// The size of a majority of `voters` (§5.2).
    fn majority(voters: usize) -> usize {
        voters / 2 + 1
    }

    /// Sorts the voters' indexes in descending order. With a majority of size m, the m-th index is then the
    /// highest that a majority has reached (§5.3).
    fn rank(reached: &mut [Index]) {
        reached.sort_unstable_by(|a, b| b.cmp(a));
    }

    /// A joint decision needs separate majorities of both configurations (§6).
    fn joint_decision(incoming: bool, outgoing: bool) -> bool {
        incoming && outgoing
    }

    /// The quorum index of a joint configuration is the lower of the two majorities' indexes (§6).
    fn joint_index(incoming: Index, outgoing: Index) -> Index {
        incoming.min(outgoing)
    }

    // --- terms and votes ---------------------------------------------------------------------

    /// The term and vote after seeing `term`. A newer term clears the vote, and any other term keeps it
    /// (§5.1).
    fn adopt_term(hard: HardState, term: Term) -> HardState {
        if term > hard.term { HardState { term, voted_for: None } } else { hard }
    }

    /// The term and vote of a new candidate: the next term and a vote for itself (§5.2).
    fn campaign(hard: HardState, own: NodeId) -> HardState {
        HardState { term: hard.term.next(), voted_for: Some(own) }
    }

    /// A node votes for at most one candidate in a term, first come first served (§5.2).
    fn has_vote_left(voted_for: Option<NodeId>, candidate: NodeId) -> bool {
        voted_for.is_none_or(|voted| voted == candidate)
    }

    /// A node may vote even if its own log does not list it as a voter, because the entry that promotes it
    /// may not have arrived yet (dissertation §4.1).
    fn may_vote(_is_voter: bool) -> bool {
        true
    }

    /// A candidate requests votes and pre-votes from the voters of both configurations (§6).
    fn is_asked(incoming: bool, outgoing: bool) -> bool {
        incoming || outgoing
    }

    /// The election restriction: the candidate's log must be at least as up-to-date (§5.4.1).
    fn is_up_to_date(candidate_last: EntryId, own_last: EntryId) -> bool {
        candidate_last >= own_last
    }

    /// While the leader is fresh, a node ignores vote and pre-vote requests and does not adopt their terms. A
    /// leadership transfer is exempt (dissertation §4.2.3).
    fn refuses_disruption(leader_fresh: bool, transfer: bool) -> bool {
        leader_fresh && !transfer
    }

    /// Counts a granted vote once per voter (§5.2).
    fn record_vote(votes: &mut BTreeSet<NodeId>, from: NodeId) {
        votes.insert(from);
    }

    /// Whether a message of `term` is current. Messages of older terms are stale (§5.1).
    fn is_current(term: Term, current: Term) -> bool {
        term >= current
    }

    /// Whether a stale request of this kind gets a response that carries the current term (§5.1). Without
    /// one, the sender could stay behind forever (dissertation §9.6).
    fn answers_stale(_kind: MessageKind) -> bool {
        true
    }

    /// A leader passes a quorum check only if it has heard from a quorum (dissertation §6.2).
    fn keeps_leading(heard_quorum: bool) -> bool {
        heard_quorum
    }

    /// A candidate counts its own vote only once that vote is durable (§5.2, Figure 2).
    fn counts_own_vote(durable: HardState, current: HardState) -> bool {
        durable == current
    }

    // --- durability --------------------------------------------------------------------------

    /// A step persists the term and vote whenever either has changed (Figure 2).
    fn writes_hard_state(before: HardState, current: HardState) -> bool {
        current != before
    }

    /// When a message of this kind may be sent. A message that depends on its sender's term, vote or entries
    /// being durable waits for the sync. The leader replicates while it syncs (dissertation §10.2.1).
    fn route(kind: MessageKind) -> Route {
        match kind {
            MessageKind::RequestVote
            | MessageKind::RequestVoteResponse
            | MessageKind::AppendAccepted
            | MessageKind::InstallSnapshotResponse => Route::AfterSync,
            MessageKind::PreVote
            | MessageKind::PreVoteResponse
            | MessageKind::AppendEntries
            | MessageKind::AppendRefused
            | MessageKind::Heartbeat
            | MessageKind::HeartbeatResponse
            | MessageKind::InstallSnapshot
            | MessageKind::TimeoutNow
            | MessageKind::ReadIndex
            | MessageKind::ReadIndexResponse => Route::Now,
        }
    }

    /// A message may be sent in `term` only once that term is durable (Figure 2: "updated on stable storage
    /// before responding to RPCs").
    fn may_leave(term: Term, durable: Term) -> bool {
        term <= durable
    }

    /// Whether a message created in term `made_in` is still sent once its write is durable. An
    /// acknowledgement is valid only in the term in which it was created (§5.1). ReadIndex requests and
    /// responses are always sent, because they are valid in any term and a client is waiting
    /// (dissertation §6.4).
    fn outlives_sync(kind: MessageKind, made_in: Term, current: Term) -> bool {
        made_in == current || matches!(kind, MessageKind::ReadIndex | MessageKind::ReadIndexResponse)
    }

    /// The durable index after the receipt for a write that reached `written`. Any truncation has already
    /// lowered `written`, so a reused index is not mistaken for durable (Figure 2, "persistent state", with
    /// the parallel write of dissertation §10.2.1).
    fn advance_durable(durable: Index, written: Index) -> Index {
        durable.max(written)
    }

    /// Truncating the log after `keep` lowers the durable index, and the index of each outstanding write, to
    /// at most `keep` (§5.3, with the parallel write of dissertation §10.2.1).
    fn truncate_durable(index: Index, keep: Index) -> Index {
        index.min(keep)
    }

    /// A restarted node takes its term and vote from the disk (Figure 2).
    fn restore_hard_state(durable: HardState) -> HardState {
        durable
    }

    // --- replication -------------------------------------------------------------------------

    /// Log matching: a follower accepts an append only if its log contains the previous entry (§5.3).
    fn prev_matches(own_term_at_prev: Option<Term>, prev_term: Term) -> bool {
        own_term_at_prev == Some(prev_term)
    }

    /// An existing entry is replaced only by an entry of a different term, so a delayed append never
    /// truncates matching entries (§5.3).
    fn conflicts(own_term: Term, incoming_term: Term) -> bool {
        own_term != incoming_term
    }

    /// A follower acknowledges the last index that this append proved to match, not the end of its log
    /// (Figure 2).
    fn acknowledged(prev: Index, entries: u64, _own_last: Index) -> Index {
        prev.plus(entries)
    }

    /// The follower's new commit index: min(leaderCommit, index of last new entry). It never decreases
    /// (Figure 2).
    fn follower_commit(current: Index, leader_commit: Index, last_new: Index, _own_last: Index) -> Index {
        current.max(leader_commit.min(last_new))
    }

    /// The commit index in a heartbeat, capped at the follower's match index. This equals Figure 2's
    /// min(leaderCommit, index of last new entry) for an empty append at `matched`.
    fn heartbeat_commit(commit: Index, matched: Index) -> Index {
        commit.min(matched)
    }

    /// The match index after an acknowledgement. A late acknowledgement does not lower it (§5.3).
    fn advance_match(known: Index, acknowledged: Index) -> Index {
        known.max(acknowledged)
    }

    /// A rejected append leaves the match index unchanged. A rejection shows where the logs differ, but not
    /// what is durable (§5.3).
    fn match_after_refusal(known: Index, _conflict: Index) -> Index {
        known
    }

    /// Resets [`Progress::recover`](super::progress::Progress::recover) at each heartbeat interval. A later
    /// rejection indicates a new loss and must restart the pipeline, or the entries would never be resent
    /// (dissertation §10.2.2).
    fn recover_after_heartbeat(_recover: Index) -> Index {
        Index::ZERO
    }

    /// The lowest possible next index is the match index plus one (Figure 2, nextIndex).
    fn next_after(matched: Index) -> Index {
        matched.next()
    }

    /// A new leader starts each match index at zero (Figure 2, "initialized to 0").
    fn initial_match(_own_last: Index) -> Index {
        Index::ZERO
    }

    /// The leader's own match index is its durable index (dissertation §10.2.1).
    fn leader_match(durable: Index, _last: Index) -> Index {
        durable
    }

    /// A leader commits an entry by counting replicas only if the entry is from its own term (§5.4.2,
    /// Figure 8).
    fn may_commit(entry_term: Term, current: Term) -> bool {
        entry_term == current
    }

    /// The highest index that may be applied. It must be committed (Figure 2, lastApplied) and locally
    /// durable, so that the state machine is never ahead of its own log after a crash.
    fn may_apply(commit: Index, durable: Index) -> Index {
        commit.min(durable)
    }

    // --- reads -------------------------------------------------------------------------------

    /// A leader knows the commit index only after an entry of its own term is committed
    /// (dissertation §6.4, step 1).
    fn may_read(commit_term: Term, current: Term) -> bool {
        commit_term == current
    }

    /// Whether a new read joins the round in progress. It does not, because that round's responses may
    /// predate the read (dissertation §6.4, step 3).
    fn joins_round(_is_open: bool) -> bool {
        false
    }

    /// Whether a heartbeat response for round `acked` confirms leadership for the reads of `round`
    /// (dissertation §6.4, step 3).
    fn confirms_round(acked: u64, round: u64) -> bool {
        acked >= round
    }

    // --- membership --------------------------------------------------------------------------

    /// A membership change may start only if no other is in progress and the leader has committed an entry of
    /// its own term (dissertation §4.1; the 2015 correction).
    fn may_change_configuration(pending: bool, commit_term: Term, current: Term) -> bool {
        !pending && commit_term == current
    }

    /// Every change to the set of voters goes through a joint configuration (§6).
    fn needs_joint(current: &BTreeSet<NodeId>, next: &BTreeSet<NodeId>) -> bool {
        current != next
    }

    /// Whether truncating the log after `keep` reverts the configuration at `index`. A server always uses the
    /// latest configuration in its log (§6).
    fn falls_back(index: Index, keep: Index) -> bool {
        index > keep
    }

    /// The leader leaves a joint configuration only after its entry is committed (§6).
    fn may_leave_joint(joint_index: Index, commit: Index) -> bool {
        joint_index <= commit
    }

    /// A node campaigns only if it is a voter in its latest configuration, or if its removal is not yet
    /// committed. Until C_new is committed, the election restriction may leave no other node able to win and
    /// commit it (dissertation §4.2.2). Such a node does not count its own vote, and steps down as soon as
    /// C_new is committed.
    fn may_campaign(is_voter: bool, votes_until_committed: bool) -> bool {
        is_voter || votes_until_committed
    }

    /// A leader steps down once a committed, non-joint configuration excludes it from the voters (§6).
    fn must_step_down(is_voter: bool) -> bool {
        !is_voter
    }

    // --- compaction and snapshots --------------------------------------------------------------

    /// The log may be purged only up to an index that is applied and covered by a durable snapshot (§7).
    fn purge_limit(requested: Index, snapshot: Index, applied: Index) -> Index {
        requested.min(snapshot).min(applied)
    }

    /// A snapshot takes the configuration in effect at its last entry, regardless of later entries (§7).
    fn snapshot_configuration(last: Index, _log_last: Index) -> Index {
        last
    }

    /// Installing a snapshot leaves the term and vote unchanged, because they do not derive from the log
    /// (§5.1, §7).
    fn hard_state_after_snapshot(hard: HardState, _last: EntryId) -> HardState {
        hard
    }

    /// Whether a snapshot ends after the node's commit index. An older snapshot must never roll the node back
    /// (§7).
    fn is_newer_snapshot(last: Index, commit: Index) -> bool {
        last > commit
    }

    /// The entries after a snapshot are kept only if the log contains the snapshot's last entry (§7,
    /// Figure 13 step 6).
    fn keeps_suffix(own_term_at_last: Option<Term>, last_term: Term) -> bool {
        own_term_at_last == Some(last_term)
    }

    /// A follower needs the snapshot if the leader has purged the next entry to send (§7).
    fn needs_snapshot(next: Index, purged: Index) -> bool {
        next <= purged
    }

    /// The index after which a follower compares an append with its log. Purged entries are committed, so
    /// they are known to match (§7).
    fn first_comparable(prev: Index, purged: Index) -> Index {
        prev.max(purged)
    }
}

/// The production rules: the default implementation of every method of [`Rules`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Raft;

impl Rules for Raft {}

const _: () = assert!(core::mem::size_of::<Raft>() == 0);
