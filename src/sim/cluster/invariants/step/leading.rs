//! Checks a leader's steps.
//!
//! - `leader_stability`: a leader steps down when its quorum check fails (dissertation §6.2), and replies
//!   from earlier terms do not count. It sends heartbeats to every follower. It tracks a removed member until
//!   the removal commits and then notifies it. A removed leader stays until then too (§4.2.2). A transfer has
//!   one target at a time, which needs the whole log, so the leader accepts no proposals meanwhile (§3.10).
//! - `commit_monotonic`: a follower's match index never decreases (Figure 2).
//! - `limits_hold`: the limits hold while followers lag. One snapshot chunk is in flight at a time. The next
//!   is sent on request. A heartbeat resends a chunk, but a read round does not.
//! - `election_safety`: leadership is announced once an entry of the term is applied, and again when it ends.

use super::*;

/// What a leader knew of its followers.
#[derive(Clone, Debug, Default)]
pub(super) struct Leading {
    /// How many it keeps.
    followers: usize,
    /// How many it has heard since it last looked, with one that the input may be from.
    heard: usize,
    /// It looks who has answered since it last did, and that is no quorum.
    is_unheard: bool,
    /// To whom it hands over.
    transferee: Option<NodeId>,
    /// That member has all of its log.
    is_heir_ready: bool,
    /// The follower that the input is from.
    sender: Option<Sender>,
    /// Who acknowledges an append or a snapshot in this term, and was let go.
    leaver: Option<NodeId>,
    chunks: Vec<Chunk>,
}

#[derive(Clone, Copy, Debug)]
struct Sender {
    id: NodeId,
    matched: Index,
    /// It sent the input in an earlier term, and was not heard in this one since the leader last looked.
    is_silent: bool,
}

/// A chunk of a snapshot that is on its way.
#[derive(Clone, Copy, Debug)]
struct Chunk {
    to: NodeId,
    last: EntryId,
    /// The offset of the one that the input asks for.
    asked: Option<u64>,
}

fn progress_of<C: Command, R: Rules>(node: &Node<C, R>, follower: NodeId) -> Option<&Progress> {
    node.progress()?.get(&follower)
}

/// Whether a node leads, and knows a follower to have all of its log.
fn has_all<C: Command, R: Rules>(node: &Node<C, R>, follower: NodeId) -> bool {
    progress_of(node, follower).is_some_and(|progress| progress.match_index == node.log().last().index)
}

/// Whether a message of this kind leaves for a member, now or once the disk has caught up.
fn is_told<C: Command, R: Rules>(
    node: &Node<C, R>,
    sent: &[Envelope<C>],
    to: NodeId,
    kind: MessageKind,
) -> bool {
    sent.iter()
        .chain(node.held_messages())
        .any(|envelope| envelope.to == to && envelope.message.kind() == kind)
}

impl Leading {
    pub(super) fn of<C: Command, A, R: Rules>(node: &Node<C, R>, input: &Input<C, A>) -> Leading {
        let came = envelope_of(input);
        let mut before = Leading { heard: usize::from(came.is_some()), ..Leading::default() };
        let Some(followers) = node.progress() else { return before };
        before.followers = followers.len();
        before.transferee = node.transferee();
        before.is_heir_ready = node.transferee().is_some_and(|heir| has_all(node, heir));
        for (&id, progress) in followers {
            before.heard += usize::from(progress.heard);
            let came = came.filter(|envelope| envelope.from == id);
            if let Some(envelope) = came {
                let is_silent = envelope.term < node.term() && !progress.heard;
                before.sender = Some(Sender { id, matched: progress.match_index, is_silent });
            }
            if let Flow::Snapshot { last, offset } = progress.flow {
                let asked = came.and_then(|envelope| match envelope.message {
                    _ if envelope.term != node.term() => None,
                    Message::InstallSnapshotResponse { last: of, next_offset, .. } => {
                        (of == last && next_offset != offset).then_some(next_offset)
                    }
                    Message::HeartbeatResponse { round } => (round <= progress.round_acked).then_some(offset),
                    _ => None,
                });
                before.chunks.push(Chunk { to: id, last, asked });
            }
        }
        if let Input::Timeout(Timer::CheckQuorum) = input {
            let is_heard = |id| id == node.id() || followers.get(&id).is_some_and(|progress| progress.heard);
            before.is_unheard = !is_quorum(node.configuration(), is_heard);
        }
        if before.sender.is_none()
            && let Some(Envelope { from, term, message, .. }) = came
            && let Message::AppendAccepted { .. } | Message::InstallSnapshotResponse { installed: true, .. } =
                message
        {
            before.leaver = (*term == node.term()).then_some(*from);
        }
        before
    }

    fn judge_followers<C: Command, R: Rules>(&self, node: &Node<C, R>) -> Verdict {
        let id = node.id();
        let limits = node.limits();
        let Some(followers) = node.progress() else { return Ok(()) };
        ensure(!self.is_unheard, Invariant::LeaderStability, || {
            format!("{id} is still leader after a failed quorum check")
        })?;
        let mut heard = 0;
        for (to, progress) in followers {
            heard += usize::from(progress.heard);
            if let Some(sender) = self.sender.filter(|sender| sender.id == *to) {
                ensure(!(sender.is_silent && progress.heard), Invariant::LeaderStability, || {
                    format!("{id} counted a message from an earlier term as a reply in this term")
                })?;
                ensure(progress.match_index >= sender.matched, Invariant::CommitMonotonic, || {
                    format!("{id} lowered the match index of {to} from {}", sender.matched)
                })?;
            }
            let Flow::Replicate { inflight, inflight_bytes } = &progress.flow else { continue };
            let before_last = inflight_bytes - inflight.back().map_or(0, |(_, bytes)| *bytes);
            let fits = inflight.len() <= limits.inflight_appends_max as usize
                && before_last < limits.inflight_bytes_max;
            ensure(fits, Invariant::LimitsHold, || {
                format!("{id} has {} appends of {inflight_bytes} bytes in flight to {to}", inflight.len())
            })?;
        }
        ensure(heard <= self.heard, Invariant::LeaderStability, || {
            format!("{id} marked a follower as active without a message from it")
        })
    }

    fn judge_transfer<C: Command, R: Rules>(&self, node: &Node<C, R>, sent: &[Envelope<C>]) -> Verdict {
        let Some(heir) = node.transferee() else { return Ok(()) };
        let id = node.id();
        ensure(self.transferee.is_none_or(|before| before == heir), Invariant::LeaderStability, || {
            format!("{id} changed its transfer target while a transfer was in progress")
        })?;
        let is_due = has_all(node, heir) && !self.is_heir_ready;
        ensure(
            !is_due || is_told(node, sent, heir, MessageKind::TimeoutNow),
            Invariant::LeaderStability,
            || format!("{id} sent no TimeoutNow to a transfer target that has its whole log"),
        )
    }

    fn judge_sent<C: Command, R: Rules>(
        &self,
        node: &Node<C, R>,
        sent: &[Envelope<C>],
        envelope: &Envelope<C>,
    ) -> Verdict {
        let id = node.id();
        let to = envelope.to;
        let limits = node.limits();
        match &envelope.message {
            Message::TimeoutNow => ensure(has_all(node, to), Invariant::LeaderStability, || {
                format!("{id} sent TimeoutNow to a member that lacks part of its log")
            }),
            Message::AppendEntries { entries, .. } if entries.len() > 1 => {
                let count = entries.len();
                let bytes = entries.iter().map(Entry::size_bytes).sum::<usize>();
                let fits =
                    count <= limits.append_entries_max as usize && bytes as u64 <= limits.append_bytes_max;
                ensure(fits, Invariant::LimitsHold, || {
                    format!("{id} sent an oversized append: {count} entries, {bytes} bytes")
                })
            }
            Message::InstallSnapshot { snapshot, offset, length } => {
                ensure(*length <= limits.chunk_bytes_max, Invariant::LimitsHold, || {
                    format!("{id} sent an oversized snapshot chunk: {length} bytes")
                })?;
                let ahead = self.chunks.iter().find(|chunk| chunk.to == to && chunk.last == snapshot.last);
                let is_chunk = |other: &&Envelope<C>| {
                    other.to == to && other.message.kind() == MessageKind::InstallSnapshot
                };
                let is_only = sent.iter().filter(is_chunk).count() == 1;
                ensure(
                    is_only && ahead.is_none_or(|chunk| chunk.asked == Some(*offset)),
                    Invariant::LimitsHold,
                    || format!("{id} sent {to} an unrequested chunk at offset {offset} with one in flight"),
                )
            }
            _ => Ok(()),
        }
    }
}

impl Before {
    pub(super) fn judge_leading<C: Command, R: Rules>(
        &self,
        node: &Node<C, R>,
        sent: &[Envelope<C>],
    ) -> Verdict {
        if self.vitals.leads.is_some() || node.is_leader() {
            self.leading.judge_followers(node)?;
            self.leading.judge_transfer(node, sent)?;
            self.judge_duties(node, sent)?;
            self.judge_taken(node)?;
        }
        sent.iter().try_for_each(|envelope| self.leading.judge_sent(node, sent, envelope))
    }

    /// What a leader tells its followers, and until when it keeps them and leads.
    fn judge_duties<C: Command, R: Rules>(&self, node: &Node<C, R>, sent: &[Envelope<C>]) -> Verdict {
        let id = node.id();
        let is_told = |to: &NodeId| is_told(node, sent, *to, MessageKind::Heartbeat);
        if let (Some(Timer::Heartbeat), Some(followers)) = (self.fired, node.progress()) {
            ensure(followers.keys().all(is_told), Invariant::LeaderStability, || {
                format!("{id} did not send a heartbeat to every follower")
            })?;
        }
        if let Some(leaver) = &self.leading.leaver {
            ensure(is_told(leaver), Invariant::LeaderStability, || {
                format!("{id} did not notify {leaver} of its removal")
            })?;
        }
        let (since, members) = node.log().configuration();
        let is_committed = since <= node.commit_index();
        let lets_go = node.progress().is_some_and(|progress| progress.len() < self.leading.followers);
        ensure(!lets_go || (is_committed && !members.is_joint()), Invariant::LeaderStability, || {
            format!("{id} stopped tracking followers before their removal was committed")
        })?;
        let abdicates = self.vitals.leads == Some(node.term())
            && !node.is_leader()
            && self.fired != Some(Timer::CheckQuorum);
        ensure(!abdicates || (is_committed && !members.is_voter(id)), Invariant::LeaderStability, || {
            format!("{id} stepped down before its removal was committed")
        })
    }

    /// The proposals and reads that a leader takes.
    fn judge_taken<C: Command, R: Rules>(&self, node: &Node<C, R>) -> Verdict {
        let id = node.id();
        let limits = node.limits();
        let last = node.log().last();
        let is_proposal = |entry: &Entry<C>| matches!(entry.payload, Payload::Command(_));
        if last.index > self.vitals.last.index
            && self.vitals.leads == Some(last.term)
            && node.log().entries().next_back().is_some_and(is_proposal)
        {
            ensure(self.leading.transferee.is_none(), Invariant::LeaderStability, || {
                format!("{id} accepted a proposal during a leadership transfer")
            })?;
            let unapplied = last.index.0 - self.applied.0;
            ensure(unapplied <= limits.unapplied_entries_max, Invariant::LimitsHold, || {
                format!("{id} accepted a proposal with {unapplied} unapplied entries, over the limit")
            })?;
        }
        let reads = node.waiting_reads().count();
        ensure(reads <= limits.waiting_reads_max as usize, Invariant::LimitsHold, || {
            format!("{id} has {reads} pending reads, over the limit")
        })
    }

    pub(super) fn judge_announcement<C: Command, R: Rules>(
        &self,
        node: &Node<C, R>,
        announced: Option<Leadership>,
    ) -> Verdict {
        let log = node.log();
        let term = node.term();
        let applied = node.applied_index();
        let expected = if node.is_leader() {
            let began = applied > self.applied
                && log.term_at(applied) == Some(term)
                && log.term_at(self.applied).is_some_and(|before| before < term);
            began.then_some(Leadership::Began { term })
        } else {
            self.vitals.leads.map(|_| Leadership::Ended)
        };
        ensure(announced == expected, Invariant::ElectionSafety, || {
            format!("{} announced leadership change {announced:?} instead of {expected:?}", node.id())
        })
    }
}
