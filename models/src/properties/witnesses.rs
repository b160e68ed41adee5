//! What must have been seen: situations that a configuration exists for.
//!
//! Some are told by a state, some by one step of one member. The second kind is noted where the member
//! [steps](crate::cluster::local), so it is remembered with the step and costs nothing.
//!
//! Left out: which configuration must show what ([`configurations`](crate::configurations)).

use dkv::raft::log::Log;
use dkv::raft::{
    Configuration as Members, Entry, Index, Message, MessageKind, Payload, Refusal, Role, Term, Timer, Vitals,
};
use dkv::replica::{Failure, Reply};

use crate::cluster::local::{Event, Told};
use crate::cluster::state::{Member, Packet, Standing, State};
use crate::direct::environment;
use crate::direct::memo::Memo;
use crate::inputs::actions::{Kind, kind_of};
use crate::inputs::budgets::Budget;
use crate::inputs::commands::{Command, Node, Subject, sequence_of};
use crate::inputs::requests;
use crate::support::interned::Shared;

/// Whether a state shows a witness.
pub(crate) type Predicate<P> = fn(&mut Memo<P>, &State<P>) -> bool;

/// Declares the witnesses, once: what each means, its name, and the predicate on states by which it shows,
/// if it does not show by a step.
macro_rules! witnesses {
    ($($(#[$meaning:meta])* $variant:ident $name:literal $(in $predicate:ident)?,)*) => {
        /// A situation that an exhausted run must have met, or it showed nothing.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Witness {
            $($(#[$meaning])* $variant,)*
        }

        impl Witness {
            /// Every witness, in the order of declaration.
            pub const ALL: &[Witness] = &[$(Witness::$variant,)*];

            /// Its name: that of the variant in snake case.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Witness::$variant => $name,)*
                }
            }

            /// Whether a state shows it; nothing if only a step can.
            pub(crate) fn in_state<P: Subject>(self) -> Option<Predicate<P>> {
                match self {
                    $($(Witness::$variant => Some($predicate),)?)*
                    _ => None,
                }
            }
        }
    };
}

witnesses! {
    /// Nothing reaches some member, and the next step commits an entry that was never committed before.
    CommitsWhileOneIsCutOff "commits_while_one_is_cut_off" in commits_while_one_is_cut_off,
    /// A leader reaches nobody and has an entry that is not committed.
    CutOffLeaderHasUncommittedTail "cut_off_leader_has_uncommitted_tail" in cut_off_leader_has_uncommitted_tail,
    /// After a cut and with every proposal in the logs, all is quiet and all logs are equal and committed.
    HealedWithEqualLogs "healed_with_equal_logs" in healed_with_equal_logs,
    /// A follower refuses an append, since the one before it was lost or is late.
    AppendRefused "append_refused" in append_refused,
    /// A client is told what became of its command when that was applied.
    ClientIsAnswered "client_is_answered",
    /// The followers' disks are a quorum without the leader's (dissertation §10.2.1).
    CommittedBeforeTheLeaderSynced "committed_before_the_leader_synced" in committed_before_the_leader_synced,
    /// A deposed leader does not know of its successor yet.
    TwoLeadersOfDifferentTerms "two_leaders_of_different_terms" in two_leaders_of_different_terms,
    /// Two campaign in one term.
    SplitVote "split_vote" in split_vote,
    /// A member begins to lead.
    LeaderElected "leader_elected",
    /// A member begins to lead while its state machine still has entries to apply.
    LedBeforeApplied "led_before_applied",
    /// A later leader's entry replaces one that was not committed.
    SuffixOverwritten "suffix_overwritten",
    /// A leader commits an entry of an earlier term, with one of its own.
    EarlierTermCommitted "earlier_term_committed",
    /// A crash loses writes.
    UnsyncedWritesLost "unsynced_writes_lost",
    /// A crash loses work that was not done: entries to apply, or a snapshot's file.
    WorkLost "work_lost",
    /// A member that voted starts again and remembers.
    VoteKeptOverACrash "vote_kept_over_a_crash",
    /// A pre-vote is ignored because the leader is fresh.
    PreVoteIgnored "pre_vote_ignored",
    /// A leader that no quorum answered steps down.
    DeposedByCheckQuorum "deposed_by_check_quorum",
    /// A message of an earlier term arrives.
    StaleMessage "stale_message",
    /// A read is served.
    ReadServed "read_served",
    /// A read is served after somebody else became leader.
    ReadServedInALaterTerm "read_served_in_a_later_term",
    /// A read is served by a member that does not lead.
    ReadServedAtFollower "read_served_at_follower",
    /// A leader had taken a read, lost its leadership and refuses the read.
    StaleReadRefused "stale_read_refused",
    /// A client learns that its proposal is lost.
    ProposalLost "proposal_lost",
    /// A request of a session is in the log twice, and the second is answered.
    RetryAnswered "retry_answered",
    /// A part of a snapshot is staged.
    ChunkStaged "chunk_staged",
    /// A snapshot replaces what a member had.
    SnapshotInstalled "snapshot_installed",
    /// A snapshot replaces what a member had while its state machine still had older entries to apply.
    SnapshotBeforeWork "snapshot_before_work",
    /// A snapshot replaces a log that conflicts with it.
    SnapshotOverConflict "snapshot_over_conflict",
    /// A snapshot replaces another before that is for certain on the disk.
    SnapshotOverSnapshot "snapshot_over_snapshot",
    /// A member learns that more is committed before it has loaded its snapshot.
    CommittedBeforeLoaded "committed_before_loaded",
    /// A snapshot turns out to be damaged when all of it has arrived.
    SnapshotRejected "snapshot_rejected",
    /// A member starts again from a snapshot and entries behind it.
    RestartedFromSnapshot "restarted_from_snapshot",
    /// A member starts again with entries that it knows to be committed and that are in no snapshot.
    RestartedWithCommitted "restarted_with_committed",
    /// A leader that is not in the new configuration leads a joint phase.
    JointLeaderOutside "joint_leader_outside",
    /// A learner became a voter, for good.
    LearnerPromoted "learner_promoted",
    /// A voter became a learner, for good.
    VoterDemoted "voter_demoted",
    /// A leader that is not a member any more steps down.
    LeaderRemoved "leader_removed",
    /// Leadership went to whom an operator wanted.
    TransferCompleted "transfer_completed",
    /// One append carries several entries.
    SeveralInOneAppend "several_in_one_append",
    /// A leader sends an entry that its snapshot holds, since it kept it.
    KeptEntrySent "kept_entry_sent",
    /// An append begins with entries that its receiver has purged.
    PurgedSentAgain "purged_sent_again",
    /// A client is told that a leader has no room for its request.
    RefusedAsBusy "refused_as_busy",
    /// A client gave up on a request that waited, and later its entry is committed.
    CommittedThoughGivenUp "committed_though_given_up" in committed_though_given_up,
}

use Witness::*;

/// A set of witnesses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Noted(u64);

impl Noted {
    /// Adds one.
    pub fn note(&mut self, witness: Witness) {
        self.0 |= 1 << witness as u64;
    }

    /// Adds all of another set.
    pub fn add(&mut self, other: Noted) {
        self.0 |= other.0;
    }

    /// Whether all of another set are there.
    pub(crate) fn covers(self, other: Noted) -> bool {
        other.0 & !self.0 == 0
    }

    /// Whether it is there.
    #[must_use]
    pub fn has(self, witness: Witness) -> bool {
        self.0 & (1 << witness as u64) != 0
    }
}

// --- told by a step ----------------------------------------------------------------------------------

/// What of a member before a step tells what the step shows, beside its standing.
pub(crate) struct Past {
    /// How many writes were on their way to its disk.
    pending: usize,
    /// Something waited to be applied, or to be filed.
    has_work: bool,
    /// It had heard from a leader a moment ago.
    is_leader_fresh: bool,
}

impl Past {
    pub(crate) fn of<P: Subject>(member: &Member<P>) -> Past {
        Past {
            pending: member.pending(),
            has_work: member.has_work(),
            is_leader_fresh: member.node().is_some_and(dkv::raft::Node::is_leader_fresh),
        }
    }
}

/// What one step of one member shows.
pub(crate) fn noted<P: Subject>(
    standing: &Standing<P>,
    before: &Past,
    after: &Member<P>,
    event: &Event,
    sent: &[Shared<Packet>],
    told: &[Told],
) -> Noted {
    let mut noted = Noted::default();
    let mut note_if = |is_seen: bool, witness: Witness| {
        if is_seen {
            noted.note(witness);
        }
    };
    match (standing.vitals.as_ref().zip(standing.log.as_deref()), after.node()) {
        (Some(_), None) => {
            let kept = if let Event::Crash(keep) = event { *keep } else { 0 };
            note_if(before.pending > kept, UnsyncedWritesLost);
            note_if(before.has_work, WorkLost);
        }
        (None, Some(after)) => {
            let sworn = after.hard_state();
            note_if(sworn.term > Term(1) && sworn.voted_for.is_some(), VoteKeptOverACrash);
            let (snapshot, last) = (after.log().snapshot().last, after.log().last());
            note_if(snapshot.index.0 > 0 && last > snapshot, RestartedFromSnapshot);
            note_if(after.commit_index() > snapshot.index, RestartedWithCommitted);
        }
        (Some((was, old)), Some(node)) => {
            note_step::<P>(was, old, node, event, sent, &mut note_if);
            if let Event::Packet(packet) = event
                && let Packet::Raft { envelope, .. } = &**packet
            {
                let is_pre_vote = envelope.message.kind() == MessageKind::PreVote;
                note_if(is_pre_vote && before.is_leader_fresh && sent.is_empty(), PreVoteIgnored);
                note_if(envelope.term < was.hard_state.term, StaleMessage);
                if let Message::AppendEntries { entries, .. } = &envelope.message {
                    let is_purged = |entry: &Entry<Command>| entry.id.index <= old.purged().index;
                    note_if(entries.first().is_some_and(is_purged), PurgedSentAgain);
                }
            }
            let unsynced = after.executor.disk().unsynced();
            let marks = || unsynced.filter(|write| write.snapshot.is_some()).count();
            note_if(has_installed::<P>(was, node) && marks() > 1, SnapshotOverSnapshot);
            told.iter().for_each(|told| note_answer::<P>(was, node, told, &mut note_if));
        }
        (None, None) => {}
    }
    noted
}

fn note_step<P: Subject>(
    before: &Vitals,
    old: &Log<Command>,
    after: &Node<P>,
    event: &Event,
    sent: &[Shared<Packet>],
    note_if: &mut impl FnMut(bool, Witness),
) {
    let (new, has_led) = (after.log(), before.leads.is_some());
    let was_deposed = has_led && !after.is_leader();
    note_if(!has_led && after.is_leader(), LeaderElected);
    note_if(!has_led && after.is_leader() && after.applied_index() < before.commit, LedBeforeApplied);
    note_if(was_deposed && matches!(event, Event::Timeout(Timer::CheckQuorum)), DeposedByCheckQuorum);
    // Whoever replaces an entry replaces all behind it.
    let last = old.last();
    note_if(last.index > new.purged().index && new.id_at(last.index) != Some(last), SuffixOverwritten);
    if after.is_leader() && has_led && after.commit_index() > before.commit {
        let from = before.commit.max(new.purged().index);
        let is_earlier = new.range(from, after.commit_index()).any(|entry| entry.id.term < after.term());
        note_if(is_earlier, EarlierTermCommitted);
    }
    let staged =
        after.incoming_snapshot().is_some_and(|(meta, staged)| 0 < staged && staged < meta.size_bytes);
    note_if(staged, ChunkStaged);
    let snapshot = new.snapshot().last;
    let is_loaded = after.applied_index() >= snapshot.index;
    note_if(!is_loaded && after.commit_index() > snapshot.index, CommittedBeforeLoaded);
    if has_installed::<P>(before, after) {
        note_if(true, SnapshotInstalled);
        note_if(after.applied_index() < before.commit, SnapshotBeforeWork);
        note_if(old.term_at(snapshot.index).is_some_and(|own| own != snapshot.term), SnapshotOverConflict);
    }
    let (index, configuration) = new.configuration();
    let is_outside = || !configuration.voters.contains(&after.id());
    note_if(configuration.is_joint() && after.is_leader() && is_outside(), JointLeaderOutside);
    let messages = sent.iter().filter_map(|packet| match &**packet {
        Packet::Raft { envelope, .. } => Some(&envelope.message),
        Packet::Forward { .. } => None,
    });
    for message in messages {
        match message {
            Message::AppendEntries { entries, .. } => {
                note_if(entries.len() > 1, SeveralInOneAppend);
                let is_kept = entries.first().is_some_and(|entry| entry.id.index <= snapshot.index);
                note_if(is_kept, KeptEntrySent);
            }
            Message::InstallSnapshotResponse { next_offset: 0, installed: false, .. } => {
                note_if(true, SnapshotRejected);
            }
            _ => {}
        }
    }
    let is_settled = !configuration.is_joint() && before.commit < index && index <= after.commit_index();
    note_if(is_settled && is_promotion(old, before.commit, configuration), LearnerPromoted);
    note_if(is_settled && is_demotion(old, before.commit, configuration), VoterDemoted);
    note_if(
        was_deposed && after.term() == before.hard_state.term && !configuration.contains(after.id()),
        LeaderRemoved,
    );
}

/// Whether a snapshot replaced what the member had.
fn has_installed<P: Subject>(before: &Vitals, after: &Node<P>) -> bool {
    after.log().snapshot().last.index > before.commit
}

/// Whether a learner of the last configuration that was committed is a voter of the final one that is committed now.
/// The one before that may be its joint phase, to which only learners come as voters.
fn is_promotion(old: &Log<Command>, commit: Index, settled: &Members) -> bool {
    let committed = old.configuration_at(commit.max(old.snapshot().last.index));
    settled.voters.iter().any(|id| match &committed.outgoing {
        None => committed.learners.contains(id),
        Some(outgoing) => !outgoing.contains(id),
    })
}

/// Whether a voter of the last configuration that was committed is a learner of the final one that is committed now.
fn is_demotion(old: &Log<Command>, commit: Index, settled: &Members) -> bool {
    let committed = old.configuration_at(commit.max(old.snapshot().last.index));
    settled.learners.iter().any(|id| match &committed.outgoing {
        None => committed.voters.contains(id),
        Some(outgoing) => outgoing.contains(id),
    })
}

fn note_answer<P: Subject>(
    before: &Vitals,
    after: &Node<P>,
    told: &Told,
    note_if: &mut impl FnMut(bool, Witness),
) {
    let request = told.answer.request;
    match &told.answer.outcome {
        Ok(Reply::Read { .. }) => {
            note_if(true, ReadServed);
            note_if(after.log().term_at(after.commit_index()) > Some(Term(1)), ReadServedInALaterTerm);
            note_if(!after.is_leader(), ReadServedAtFollower);
        }
        Ok(Reply::Applied { id, .. }) => {
            note_if(requests::proposal_of(request).is_some(), ClientIsAnswered);
            let asked = after.log().entry(id.index).map(|entry| &entry.payload);
            let is_retried = |payload| {
                after.log().entries().any(|entry| entry.id.index < id.index && &entry.payload == payload)
            };
            let is_tagged = |payload: &&Payload<u8>| match payload {
                Payload::Command(command) => sequence_of(*command).is_some(),
                _ => false,
            };
            note_if(asked.filter(is_tagged).is_some_and(is_retried), RetryAnswered);
        }
        Ok(Reply::Transferred) => note_if(true, TransferCompleted),
        Err(Failure::Lost) => note_if(true, ProposalLost),
        Err(Failure::Refused(Refusal::Busy)) => note_if(true, RefusedAsBusy),
        Err(Failure::Refused(Refusal::NotLeader { .. })) => {
            let is_read = requests::read_of(request).is_some();
            note_if(is_read && before.leads.is_some() && !after.is_leader(), StaleReadRefused);
        }
        _ => {}
    }
}

// --- told by a state ---------------------------------------------------------------------------------

fn commits_while_one_is_cut_off<P: Subject>(memo: &mut Memo<P>, state: &State<P>) -> bool {
    if !(0..state.count()).any(|id| state.is_deaf(id)) {
        return false;
    }
    let mut actions = Vec::new();
    environment::enabled(state, &mut actions);
    actions.into_iter().any(|action| {
        let next = environment::step(memo, state, action);
        next.ledger().len() > state.ledger().len()
    })
}

fn cut_off_leader_has_uncommitted_tail<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    state.members().enumerate().any(|(id, member)| {
        let has_tail = |node: &Node<P>| node.is_leader() && node.log().last().index > node.commit_index();
        member.node().is_some_and(has_tail) && state.is_mute(id)
    })
}

fn healed_with_equal_logs<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    let (budgets, spent) = (&state.configuration.budgets, &state.spent);
    spent.get(Budget::Partitions) + spent.get(Budget::Cuts) > 0
        && state.is_healed_and_quiet()
        && state.ledger().len() >= usize::from(budgets.get(Budget::Proposals))
        && state.nodes().all(|node| {
            node.log().entries().eq(state.ledger().entries())
                && node.applied_index() == node.log().last().index
        })
}

fn append_refused<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    state.packets().any(|packet| kind_of(packet) == Kind::Raft(MessageKind::AppendRefused))
}

fn committed_before_the_leader_synced<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    state.nodes().any(|node| node.is_leader() && node.commit_index() > node.durable_index())
}

fn committed_though_given_up<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    let is_command = |payload: &Payload<u8>| matches!(payload, Payload::Command(_));
    let proposals = usize::from(state.spent.get(Budget::Proposals));
    state.spent.get(Budget::GiveUps) > 0
        && state.members().all(|member| member.waiting_requests() == 0)
        && state.ledger().entries().filter(|entry| is_command(&entry.payload)).count() == proposals
}

fn two_leaders_of_different_terms<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    state.nodes().filter(|node| node.is_leader()).count() > 1
}

fn split_vote<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    let candidates = || state.nodes().filter(|node| matches!(node.role(), Role::Candidate { .. }));
    candidates().any(|one| candidates().any(|other| one.id() != other.id() && one.term() == other.term()))
}
