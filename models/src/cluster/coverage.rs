//! Detects the witnesses that one step of one member shows.
//!
//! The result is cached with the step, so it costs nothing when the step is taken again.

use dkv::raft::log::Log;
use dkv::raft::{
    Configuration as Members, Entry, Index, Message, MessageKind, Payload, Refusal, Term, Timer, Vitals,
};
use dkv::replica::{Failure, Reply};

use crate::cluster::member::{ClientAnswer, Event, Member, MemberSummary, Node, Subject};
use crate::inputs::commands::{Command, Packet, sequence_of};
use crate::inputs::requests;
use crate::properties::witnesses::Witness::{self, *};
use crate::properties::witnesses::WitnessSet;
use crate::support::interned::Shared;

/// The facts about a member before a step that witnesses need and that its summary lacks.
pub(crate) struct PreState {
    /// The number of unsynced writes.
    pending: usize,
    /// Whether a worker had a pending job, such as entries to apply or a snapshot to write.
    has_work: bool,
    /// Whether the member had recently heard from a leader.
    is_leader_fresh: bool,
}

impl PreState {
    pub(crate) fn of<P: Subject>(member: &Member<P>) -> PreState {
        PreState {
            pending: member.pending(),
            has_work: member.has_work(),
            is_leader_fresh: member.node().is_some_and(dkv::raft::Node::is_leader_fresh),
        }
    }
}

/// Returns the witnesses that one step of one member shows. `summary` and `before` describe the member before the step.
pub(crate) fn witnesses_of_step<P: Subject>(
    summary: &MemberSummary<P>,
    before: &PreState,
    after: &Member<P>,
    event: &Event,
    sent: &[Shared<Packet>],
    told: &[ClientAnswer],
) -> WitnessSet {
    let mut witnesses = WitnessSet::default();
    let mut note_if = |is_seen: bool, witness: Witness| {
        if is_seen {
            witnesses.note(witness);
        }
    };

    match (summary.vitals.as_ref().zip(summary.log.as_deref()), after.node()) {
        // The member crashed.
        (Some(_), None) => {
            let kept = if let Event::Crash(keep) = event { *keep } else { 0 };
            note_if(before.pending > kept, UnsyncedWritesLost);
            note_if(before.has_work, WorkLost);
        }
        // The member restarted.
        (None, Some(after)) => {
            let hard_state = after.hard_state();
            note_if(hard_state.term > Term(1) && hard_state.voted_for.is_some(), VoteKeptOverACrash);
            let snapshot = after.log().snapshot().last;
            let last = after.log().last();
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
            for told in told {
                note_answer::<P>(was, node, told, &mut note_if);
            }
        }
        (None, None) => {}
    }
    witnesses
}

/// Detects the witnesses of a member that is up before and after the step.
fn note_step<P: Subject>(
    before: &Vitals,
    old: &Log<Command>,
    after: &Node<P>,
    event: &Event,
    sent: &[Shared<Packet>],
    note_if: &mut impl FnMut(bool, Witness),
) {
    let new = after.log();
    let has_led = before.leads.is_some();
    let was_deposed = has_led && !after.is_leader();
    note_if(!has_led && after.is_leader(), LeaderElected);
    note_if(!has_led && after.is_leader() && after.applied_index() < before.commit, LedBeforeApplied);
    note_if(was_deposed && matches!(event, Event::Timeout(Timer::CheckQuorum)), DeposedByCheckQuorum);

    // Overwriting an entry truncates the log after it, so it is enough to look at the old last entry.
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
    let is_settled = !configuration.is_joint() && before.commit < index && index <= after.commit_index();
    note_if(is_settled && is_promotion(old, before.commit, configuration), LearnerPromoted);
    note_if(is_settled && is_demotion(old, before.commit, configuration), VoterDemoted);
    note_if(
        was_deposed && after.term() == before.hard_state.term && !configuration.contains(after.id()),
        LeaderRemoved,
    );

    note_messages(sent, snapshot.index, note_if);
}

/// Detects the witnesses in the packets that a member sent. Its snapshot ends at `snapshot`.
fn note_messages(sent: &[Shared<Packet>], snapshot: Index, note_if: &mut impl FnMut(bool, Witness)) {
    let messages = sent.iter().filter_map(|packet| match &**packet {
        Packet::Raft { envelope, .. } => Some(&envelope.message),
        Packet::Forward { .. } => None,
    });
    for message in messages {
        match message {
            Message::AppendEntries { entries, .. } => {
                note_if(entries.len() > 1, SeveralInOneAppend);
                let is_kept = entries.first().is_some_and(|entry| entry.id.index <= snapshot);
                note_if(is_kept, KeptEntrySent);
            }
            Message::InstallSnapshotResponse { next_offset: 0, installed: false, .. } => {
                note_if(true, SnapshotRejected);
            }
            _ => {}
        }
    }
}

/// Whether the step installed a snapshot. A member's own snapshot cannot end beyond its previous commit index.
fn has_installed<P: Subject>(before: &Vitals, after: &Node<P>) -> bool {
    after.log().snapshot().last.index > before.commit
}

/// Whether the newly committed configuration `settled` promotes a learner. The previously committed configuration may
/// be the joint phase of the same change. Then any voter outside its outgoing set was a learner.
fn is_promotion(old: &Log<Command>, commit: Index, settled: &Members) -> bool {
    let committed = old.configuration_at(commit.max(old.snapshot().last.index));
    settled.voters.iter().any(|id| match &committed.outgoing {
        None => committed.learners.contains(id),
        Some(outgoing) => !outgoing.contains(id),
    })
}

/// Whether the newly committed configuration `settled` demotes a voter to a learner.
fn is_demotion(old: &Log<Command>, commit: Index, settled: &Members) -> bool {
    let committed = old.configuration_at(commit.max(old.snapshot().last.index));
    settled.learners.iter().any(|id| match &committed.outgoing {
        None => committed.voters.contains(id),
        Some(outgoing) => outgoing.contains(id),
    })
}

/// Detects the witnesses in an answer to a client.
fn note_answer<P: Subject>(
    before: &Vitals,
    after: &Node<P>,
    told: &ClientAnswer,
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
