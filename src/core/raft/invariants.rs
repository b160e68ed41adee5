//! The safety invariants, each with one name and one definition.
//!
//! The simulated cluster checks them after every step, the models use them as properties, and tests and
//! proofs refer to them by name. Some constrain one state (of a node or a pair of nodes). Others constrain a
//! step, and their violations are much cheaper to find. Checks that need the history of the whole cluster are
//! in [`cluster::invariants`](crate::sim::cluster::invariants) and use the same names.

use alloc::format;
use alloc::string::String;
use core::fmt;

use super::message::{Envelope, Message};
use super::node::{Node, Role};
use super::rules::Rules;
use super::types::{Command, Configuration, EntryId, HardState, Index, NodeId, Payload, Term};

/// The safety invariants. The first five are those of Figure 3 in the paper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// At most one leader in a term (§5.2).
    ElectionSafety,
    /// A leader never overwrites or deletes entries of its log (§5.3).
    LeaderAppendOnly,
    /// Logs with the same entry id at an index are identical up to there (§5.3).
    LogMatching,
    /// A committed entry is in the log of every leader of a later term (§5.4).
    LeaderCompleteness,
    /// No two state machines apply different entries at one index (§5.4.3).
    StateMachineSafety,
    /// The durable term never decreases, even across crashes.
    TermMonotonic,
    /// A durable vote never changes within its term, even across crashes.
    VoteStability,
    /// A node that leads or has a fresh leader supports an election if and only if it is a leadership
    /// transfer. A node that knows it is not a voter neither campaigns nor leads (dissertation §4.2.2,
    /// §4.2.3).
    LeaderStability,
    /// The commit index never decreases between restarts, nor does a leader's match index for a follower
    /// (Figure 2).
    CommitMonotonic,
    /// A committed entry is durable on a quorum of the configuration in effect.
    CommittedOnQuorum,
    /// A committed entry stays committed forever, at the same index and with the same content.
    CommittedNeverLost,
    /// Once all faults are healed and the cluster is quiescent, all replicas are byte-identical.
    HealedReplicasConverge,
    /// A read reflects at least everything that was committed before it began.
    Linearizable,
    /// A client's request takes effect only once, however often it is sent.
    ExactlyOnce,
    /// A leader stays within its [`Limits`](super::Limits), so a slow follower cannot exhaust its memory.
    LimitsHold,
}

impl Invariant {
    /// Every invariant.
    pub const ALL: [Invariant; 15] = [
        Invariant::ElectionSafety,
        Invariant::LeaderAppendOnly,
        Invariant::LogMatching,
        Invariant::LeaderCompleteness,
        Invariant::StateMachineSafety,
        Invariant::TermMonotonic,
        Invariant::VoteStability,
        Invariant::LeaderStability,
        Invariant::CommitMonotonic,
        Invariant::CommittedOnQuorum,
        Invariant::CommittedNeverLost,
        Invariant::HealedReplicasConverge,
        Invariant::Linearizable,
        Invariant::ExactlyOnce,
        Invariant::LimitsHold,
    ];

    /// The invariant's name in models, proofs, reports and documentation.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Invariant::ElectionSafety => "election_safety",
            Invariant::LeaderAppendOnly => "leader_append_only",
            Invariant::LogMatching => "log_matching",
            Invariant::LeaderCompleteness => "leader_completeness",
            Invariant::StateMachineSafety => "state_machine_safety",
            Invariant::TermMonotonic => "term_monotonic",
            Invariant::VoteStability => "vote_stability",
            Invariant::LeaderStability => "leader_stability",
            Invariant::CommitMonotonic => "commit_monotonic",
            Invariant::CommittedOnQuorum => "committed_on_quorum",
            Invariant::CommittedNeverLost => "committed_never_lost",
            Invariant::HealedReplicasConverge => "healed_replicas_converge",
            Invariant::Linearizable => "linearizable",
            Invariant::ExactlyOnce => "exactly_once",
            Invariant::LimitsHold => "limits_hold",
        }
    }
}

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Violation {
    /// The violated invariant.
    pub invariant: Invariant,
    /// A description of the violation.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} violated: {}", self.invariant.name(), self.detail)
    }
}

impl core::error::Error for Violation {}

/// The result of an invariant check.
pub type Verdict = Result<(), Violation>;

/// Turns a condition into a [`Verdict`]. Calls `detail` only on failure.
///
/// # Errors
/// A violation of `invariant` if `holds` is false.
#[inline]
pub fn ensure(holds: bool, invariant: Invariant, detail: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(violation(invariant, detail)) }
}

/// Apart from the checks, which run at every step: their wording is most of their code.
#[cold]
#[inline(never)]
fn violation(invariant: Invariant, detail: impl FnOnce() -> String) -> Violation {
    Violation { invariant, detail: detail() }
}

// --- over a pair of nodes --------------------------------------------------------------------------

/// Checks `election_safety` for two nodes at one moment.
///
/// # Errors
/// A violation if both are the leader of the same term.
pub fn election_safety<C: Command, R: Rules>(a: &Node<C, R>, b: &Node<C, R>) -> Verdict {
    let both_lead = a.is_leader() && b.is_leader() && a.term() == b.term() && a.id() != b.id();
    ensure(!both_lead, Invariant::ElectionSafety, || {
        format!("{} and {} lead term {}", a.id(), b.id(), a.term())
    })
}

/// Checks `log_matching` at one index. Passing this check at every index implies log matching.
///
/// # Errors
/// A violation if both logs have the same entry id at `index`, but the payloads or the preceding ids differ.
pub fn log_matching_at<C: Command, R: Rules>(a: &Node<C, R>, b: &Node<C, R>, index: Index) -> Verdict {
    let (Some(left), Some(right)) = (a.log().entry(index), b.log().entry(index)) else { return Ok(()) };
    if left.id != right.id {
        return Ok(());
    }
    ensure(left.payload == right.payload, Invariant::LogMatching, || {
        format!("{} and {} have different payloads for entry {}", a.id(), b.id(), left.id)
    })?;
    // Who holds an entry knows the name of the one before it, purged or not.
    let agree = a.log().id_at(index.prev()) == b.log().id_at(index.prev());
    ensure(agree, Invariant::LogMatching, || {
        format!("{} and {} match at {} but differ at the previous index", a.id(), b.id(), left.id)
    })
}

/// Checks `log_matching` for all entries that two logs retain.
///
/// # Errors
/// The violation at the lowest index.
pub fn log_matching<C: Command, R: Rules>(a: &Node<C, R>, b: &Node<C, R>) -> Verdict {
    a.log().entries().try_for_each(|entry| log_matching_at(a, b, entry.id.index))
}

/// Checks `state_machine_safety` for two nodes: the entries that both have committed and still retain must be
/// equal.
///
/// # Errors
/// The violation at the lowest index.
pub fn state_machine_safety<C: Command, R: Rules>(a: &Node<C, R>, b: &Node<C, R>) -> Verdict {
    let common = a.commit_index().min(b.commit_index());
    for left in a.log().entries().take_while(|entry| entry.id.index <= common) {
        if let Some(right) = b.log().entry(left.id.index) {
            ensure(left == right, Invariant::StateMachineSafety, || {
                format!("{} committed {} where {} committed {}", a.id(), left.id, b.id(), right.id)
            })?;
        }
    }
    Ok(())
}

// --- over a step -----------------------------------------------------------------------------------

/// A cheap summary of a node, taken before a step so that [`check_step`] can check the step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vitals {
    /// The node's id.
    pub id: NodeId,
    /// Term and vote in memory.
    pub hard_state: HardState,
    /// The durable term and vote, as confirmed by receipts.
    pub durable: HardState,
    /// The last entry.
    pub last: EntryId,
    /// The commit index.
    pub commit: Index,
    /// The node's term if it is the leader.
    pub leads: Option<Term>,
}

impl Vitals {
    /// Summarizes the node's current state.
    #[must_use]
    pub fn of<C: Command, R: Rules>(node: &Node<C, R>) -> Vitals {
        Vitals {
            id: node.id(),
            hard_state: node.hard_state(),
            durable: node.durable_hard_state(),
            last: node.log().last(),
            commit: node.commit_index(),
            leads: matches!(node.role(), Role::Leader(_)).then(|| node.term()),
        }
    }
}

/// Checks `term_monotonic` for two successive states of node `id`.
///
/// # Errors
/// A violation if the term decreased.
#[inline]
pub fn term_monotonic(id: NodeId, before: HardState, after: HardState) -> Verdict {
    ensure(after.term >= before.term, Invariant::TermMonotonic, || {
        format!("{id} fell from term {} to {}", before.term, after.term)
    })
}

/// Checks `vote_stability` for two successive states of node `id`.
///
/// # Errors
/// A violation if a vote was changed or cleared within its term.
#[inline]
pub fn vote_stability(id: NodeId, before: HardState, after: HardState) -> Verdict {
    let kept = after.term != before.term || before.voted_for.is_none() || after.voted_for == before.voted_for;
    ensure(kept, Invariant::VoteStability, || {
        let candidate = |state: HardState| state.voted_for.map_or("nobody".into(), |id| format!("{id}"));
        let old = candidate(before);
        let new = candidate(after);
        format!("{id} changed its vote in term {} from {old} to {new}", after.term)
    })
}

/// A vote or pre-vote request that reaches a node while the node leads or has a fresh leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    candidate: NodeId,
    /// The term of the request.
    term: Term,
    /// The leader asked for this election.
    transfer: bool,
}

impl Call {
    /// Classifies `envelope` before `node` processes it. Returns `None` unless it is a request that could
    /// disrupt a leader.
    #[must_use]
    pub fn reaching<C: Command, R: Rules>(node: &Node<C, R>, envelope: &Envelope<C>) -> Option<Call> {
        let transfer = match envelope.message {
            Message::PreVote { .. } => false,
            Message::RequestVote { transfer, .. } => transfer,
            _ => return None,
        };
        let Envelope { from: candidate, term, .. } = *envelope;
        (node.is_leader() || node.is_leader_fresh()).then_some(Call { candidate, term, transfer })
    }
}

/// Checks `leader_stability` for a node that received `call` and then sent `sent`.
///
/// # Errors
/// For a leadership transfer, a violation if the node did not adopt the request's term. For any other
/// request, a violation if the node changed its term or vote, or granted the pre-vote.
pub fn leader_stability<C: Command, R: Rules>(
    call: Call,
    before: HardState,
    after: &Node<C, R>,
    sent: &[Envelope<C>],
) -> Verdict {
    let id = after.id();
    let Call { candidate, term, transfer } = call;
    if transfer {
        return ensure(after.term() >= term, Invariant::LeaderStability, || {
            format!("{id} ignored {candidate}'s vote request for a leadership transfer in term {term}")
        });
    }
    let supports =
        |envelope: &Envelope<C>| matches!(envelope.message, Message::PreVoteResponse { granted: true, .. });
    let is_loyal = after.hard_state() == before && !sent.iter().any(supports);
    ensure(is_loyal, Invariant::LeaderStability, || {
        format!("{id} supported {candidate} although the leader of term {} is active", before.term)
    })
}

/// `leader_stability` of a node that campaigns or leads: it is a voter of a configuration that may be in force, which is the last
/// that it knows to be committed or a later one.
fn has_a_say<C: Command, R: Rules>(node: &Node<C, R>) -> bool {
    let log = node.log();
    let commit = node.commit_index();
    let is_voter = |configuration: &Configuration| configuration.is_voter(node.id());
    let later = || log.entries().rev().take_while(|entry| entry.id.index > commit);
    is_voter(log.configuration_at(commit))
        || later().any(|entry| matches!(&entry.payload, Payload::Configuration(later) if is_voter(later)))
}

/// `committed_on_quorum`, of what a node counts by once its log was cut back or a snapshot was put in place of its beginning: the last
/// configuration that is left in it (§6).
fn counts_by_its_log<C: Command, R: Rules>(node: &Node<C, R>) -> Verdict {
    let log = node.log();
    let (since, _) = node.log().configuration();
    let last = log.entries().rev().find(|entry| matches!(entry.payload, Payload::Configuration(_)));
    let expected = last.map_or(Index::ZERO, |entry| entry.id.index).max(log.snapshot().last.index);
    ensure(since == expected, Invariant::CommittedOnQuorum, || {
        format!("{} uses the configuration at index {since}, but its latest is at {expected}", node.id())
    })
}

/// Checks all step invariants for a node that did not restart during the step.
///
/// # Errors
/// The first violation.
pub fn check_step<C: Command, R: Rules>(before: &Vitals, after: &Node<C, R>) -> Verdict {
    let id = before.id;
    assert_eq!(id, after.id(), "both states must be of the same node");
    term_monotonic(id, before.hard_state, after.hard_state())?;
    term_monotonic(id, before.durable, after.durable_hard_state())?;
    vote_stability(id, before.hard_state, after.hard_state())?;
    vote_stability(id, before.durable, after.durable_hard_state())?;
    let campaigned = after.term() > before.hard_state.term && after.hard_state().voted_for == Some(id);
    let stands = campaigned || !matches!(after.role(), Role::Follower);
    ensure(!stands || has_a_say(after), Invariant::LeaderStability, || {
        format!("{id} campaigns or leads in term {} although it knows it is not a voter", after.term())
    })?;
    ensure(after.commit_index() >= before.commit, Invariant::CommitMonotonic, || {
        format!("{id} went back from commit {} to {}", before.commit, after.commit_index())
    })?;
    if before.leads.is_some() && before.leads == Vitals::of(after).leads {
        let kept = after.log().last().index >= before.last.index
            && after.log().id_at(before.last.index).is_none_or(|last| last == before.last);
        ensure(kept, Invariant::LeaderAppendOnly, || format!("leader {id} lost or changed {}", before.last))?;
    }
    // Otherwise nothing has gone from the end of the log, and no snapshot was put in place of its beginning.
    let has_installed = after.log().snapshot().last.index > before.commit;
    if has_installed || after.log().id_at(before.last.index) != Some(before.last) {
        counts_by_its_log(after)?;
    }
    Ok(())
}
