//! Refuses peers whose data directory is stale, and members of other clusters.
//!
//! A member that has lost a vote or an acknowledged entry may promise something else, and break Raft for the whole
//! cluster. It cannot notice the loss itself, because an empty directory and an old copy both look valid. So its peers
//! remember for it. A member that connects presents its [`Incarnation`] and the [`LogPosition`] that it started with:
//!
//! | its directory is | detected by |
//! |---|---|
//! | empty, or another member's | the directory's id |
//! | a copy from before its latest start | the generation, or the token of the start |
//! | a copy made since then | its term and log, compared with what it has acknowledged |
//!
//! A starting member first *probes* all peers that it can reach, and one refusal stops it. A probe changes nothing.
//! A peer records the incarnation durably only when the member goes on to send packets.
//!
//! A peer that was down during a member's latest incarnation does not know of it, and slow peers are not waited for.
//! So a stale copy can run until it meets a peer that remembers. It then [withdraws](Admission::withdraw) its start, or
//! it would look newer after each attempt. The peers that have recorded it [take it back](Admission::take_back), or
//! they would refuse the member's true directory.
//!
//! Two clusters with the same names and token have the same ids, but their directories' ids are random. So a
//! [`Claim`] also lists the directories that the sender has met, and members that mostly disagree about them are
//! strangers. A stranger that has met no peer, or runs release 0.1.0, looks like a member with an empty directory. The
//! refusal that follows is *unproven*, and it [stops](Admission::hear) no member that can still have a quorum.
//!
//! Left out: what a copy promises before it is refused; a peer that is down when a start is withdrawn;
//! acknowledgements that the peer had not saved when it crashed; what a leader wrote after its last heartbeat; a lost
//! vote in the copy's own term; a cluster that was made by copying the directories of another.
//!
//! A *generation* is a counter in the data directory. It rises with each start, and when more request ids are needed.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;

use super::metadata::Roster;
use super::{Rules, Shipped};
use crate::core::raft::{self, Bytes, Configuration, Durable, Envelope, Index, Message, Node, NodeId, Term};

/// How many peers a member remembers. The record must fit into one block on disk.
pub const PEERS_MAX: usize = 125;

/// The ids of a member and its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Identity {
    /// The cluster's id. Members of different clusters refuse each other.
    pub cluster: u64,
    /// The member's id.
    pub member: NodeId,
}

/// One run of a member, from a start to the next stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Incarnation {
    /// The random id of the data directory, chosen when it was created.
    pub directory: u64,
    /// Rises with each start from that directory, and when a running member needs more request ids.
    pub generation: u64,
    /// A random number chosen at the start. It distinguishes starts from two copies of one directory.
    pub token: u64,
}

/// What peers rely on a member to keep: its term, and the end of its log in that term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// The member's term.
    pub term: Term,
    /// The last entry that it has on disk, or has acknowledged.
    pub last: Index,
}

impl LogPosition {
    /// The position of a log on disk.
    #[must_use]
    pub fn by(durable: &Durable<Bytes>) -> LogPosition {
        LogPosition { term: durable.hard_state.term, last: durable.last().index }
    }

    /// The durable position of a leader. A leader acknowledges nothing, so it sends this to its peers.
    pub(crate) fn of_leader(node: &Node<Bytes, impl raft::Rules>) -> Option<LogPosition> {
        let term = node.durable_hard_state().term;
        let last = node.durable_index();
        // A position pairs a term with the log of that term, so the leader's term must be durable too.
        (node.is_leader() && term == node.term()).then_some(LogPosition { term, last })
    }

    /// The position that a message proves its sender to have. Within a term, acknowledged entries are never cut off.
    pub(crate) fn of_sender(envelope: &Envelope<Bytes>) -> LogPosition {
        let last = match envelope.message {
            Message::AppendAccepted { matched } => matched,
            _ => Index::ZERO,
        };
        LogPosition { term: envelope.term, last }
    }
}

/// What a data directory records about its member and that member's peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    /// The directory's member.
    pub identity: Identity,
    /// The member's latest confirmed incarnation.
    pub start: Incarnation,
    /// The latest incarnation of each peer. Under the member's own id is an incarnation that is not confirmed yet.
    pub others: BTreeMap<NodeId, Incarnation>,
}

impl Record {
    /// The record of a new directory.
    pub(crate) fn new(identity: Identity, directory: u64) -> Record {
        Record {
            identity,
            start: Incarnation { directory, ..Incarnation::default() },
            others: BTreeMap::new(),
        }
    }

    /// Records the hash of the store that the member begins with, for a cluster whose id does not depend on that store.
    ///
    /// The hash counts as the directory of a peer with id 0, which no member has. Members that begin with different
    /// stores thus disagree about the only peer that both know, and are strangers.
    #[cfg(feature = "server")]
    pub(crate) fn with_initial_store(mut self, hash: u64) -> Record {
        assert!(self.others.is_empty(), "the member has not started");
        self.others.insert(NodeId(0), Incarnation { directory: hash, ..Incarnation::default() });
        self
    }

    /// Why a peer would refuse the next start from this directory. The peer knows the incarnation `known` and the
    /// position `acknowledged`, and the directory's log is at `position`.
    #[must_use]
    pub fn refusal(
        &self,
        known: Incarnation,
        acknowledged: LogPosition,
        position: LogPosition,
    ) -> Option<Refusal> {
        compare::<Shipped>(known, acknowledged, self.next_incarnation(), position).err()
    }

    /// The unconfirmed incarnation, or else the one after the confirmed one, without a token.
    fn next_incarnation(&self) -> Incarnation {
        let next = Incarnation { generation: self.start.generation + 1, token: 0, ..self.start };
        self.others.get(&self.identity.member).copied().unwrap_or(next)
    }
}

/// What a member presents when it connects.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Claim {
    /// The sender.
    pub from: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The position of its log when it started.
    pub position: LogPosition,
    /// The directory id of each peer that it has met. Release 0.1.0 sends none.
    pub met: BTreeMap<NodeId, u64>,
}

/// The answer to a [`Claim`]. A refusal is proven if both members are known to belong to one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Answer {
    /// The sender may go on to [be admitted](Admission::enter).
    Accepted(Permit),
    /// The sender belongs to another cluster.
    Stranger,
    /// The sender knows the receiver by another directory.
    WrongReceiver,
    /// The sender's directory is not admitted.
    Refused {
        /// Why not.
        refusal: Refusal,
        /// Whether the refusal is proven.
        is_proven: bool,
    },
    /// The sender's id is that of a removed member.
    Removed {
        /// Whether the refusal is proven.
        is_proven: bool,
    },
}

/// An acceptance. It expires when the receiver takes back a start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Permit(u64);

/// Why a peer is not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Refusal {
    /// Its directory is new, or another member's.
    OtherDirectory,
    /// Its directory is a copy from before its latest start.
    OlderGeneration {
        /// The generation in the directory.
        found: u64,
        /// The latest generation that is known.
        known: u64,
    },
    /// Its directory lacks a term or entries that it has acknowledged.
    OlderLog {
        /// The position of the directory's log.
        found: LogPosition,
        /// The position that it has acknowledged.
        known: LogPosition,
    },
    /// This member remembers [`PEERS_MAX`] peers already.
    TooManyPeers,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::OtherDirectory => f.write_str("its data directory is new or belongs to another member"),
            Refusal::OlderGeneration { found, known } => {
                write!(
                    f,
                    "its directory is an older copy: it records {found} starts, but a peer has seen {known}"
                )
            }
            Refusal::OlderLog { found, known } => write!(
                f,
                "its directory is an older copy: its log ends at entry {} in term {}, but a peer has seen entry {} \
                 in term {}",
                found.last, found.term, known.last, known.term
            ),
            Refusal::TooManyPeers => write!(f, "a member can remember at most {PEERS_MAX} peers"),
        }
    }
}

impl core::error::Error for Refusal {}

/// Checks the incarnation and the position that a member presents against what a peer remembers of it.
fn compare<H: Rules>(
    known: Incarnation,
    acknowledged: LogPosition,
    incarnation: Incarnation,
    position: LogPosition,
) -> Result<(), Refusal> {
    // The member has only reconnected. Its position is that of its start, and may be below what it has acknowledged
    // since.
    if incarnation == known {
        return Ok(());
    }
    if incarnation.directory != known.directory {
        return Err(Refusal::OtherDirectory);
    }
    // Each start raises the generation, so this directory has missed the start that the peer knows.
    if H::is_older_generation(incarnation.generation, known.generation) {
        return Err(Refusal::OlderGeneration { found: incarnation.generation - 1, known: known.generation });
    }
    // A copy that was made during the latest run has the right generation, and only its log shows the loss.
    if H::is_behind(position, acknowledged) {
        return Err(Refusal::OlderLog { found: position, known: acknowledged });
    }
    Ok(())
}

/// What one member knows about its own incarnations and those of its peers.
///
/// Whenever a call changes the [`record`](Admission::record), the executor makes it durable before it acts on the
/// result. The [`positions`](Admission::positions) are saved from time to time: losing them only weakens the check.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Admission<H = Shipped> {
    record: Record,
    positions: BTreeMap<NodeId, LogPosition>,
    /// The incarnation that was recorded for each peer before the present one.
    superseded: BTreeMap<NodeId, Incarnation>,
    permit: Permit,
    /// The peers whose latest answer was an unproven refusal.
    doubters: BTreeSet<NodeId>,
    rules: PhantomData<H>,
}

impl<H: Rules> Admission<H> {
    /// Begins an incarnation with a random `token`, and returns it. Until it is [confirmed](Admission::confirm) the
    /// member must promise nothing, and the next start repeats the same incarnation.
    #[must_use]
    pub fn begin(
        mut record: Record,
        positions: BTreeMap<NodeId, LogPosition>,
        token: u64,
    ) -> (Self, Incarnation) {
        let next = Incarnation { token, ..record.next_incarnation() };
        // An unconfirmed incarnation is used again. Otherwise a refused directory would look newer after each attempt.
        let incarnation = *record.others.entry(record.identity.member).or_insert(next);
        let admission = Admission {
            record,
            positions,
            superseded: BTreeMap::new(),
            permit: Permit::default(),
            doubters: BTreeSet::new(),
            rules: PhantomData,
        };
        (admission, incarnation)
    }

    /// What must be durable.
    #[must_use]
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// The highest position that each peer has acknowledged.
    #[must_use]
    pub fn positions(&self) -> &BTreeMap<NodeId, LogPosition> {
        &self.positions
    }

    /// Confirms the incarnation, because no peer refused it.
    pub fn confirm(&mut self) {
        if let Some(incarnation) = self.record.others.remove(&self.record.identity.member) {
            self.record.start = incarnation;
        }
    }

    /// Takes the confirmation back, because a peer refused the incarnation late.
    pub fn withdraw(&mut self) {
        let Record { identity, start, others } = &mut self.record;
        // An incarnation that is still unconfirmed has not raised the generation.
        if let Entry::Vacant(unconfirmed) = others.entry(identity.member) {
            unconfirmed.insert(*start);
            *start = Incarnation { generation: start.generation - 1, token: 0, ..*start };
        }
    }

    /// Uses up a generation for request ids, so that the next start takes a later one.
    pub fn reserve(&mut self, generation: u64) {
        self.record.start.generation = self.record.start.generation.max(generation);
    }

    /// Notes that an admitted peer has acknowledged a position.
    pub fn observe(&mut self, peer: NodeId, position: LogPosition) {
        let known = self.positions.entry(peer).or_default();
        *known = position.max(*known);
    }

    /// Forgets the peers that were removed from the cluster.
    pub fn forget(&mut self, is_removed: impl Fn(NodeId) -> bool) {
        let own = self.record.identity.member;
        // The entry under this member's own id is its unconfirmed incarnation, and no peer.
        self.record.others.retain(|peer, _| *peer == own || !is_removed(*peer));
        self.positions.retain(|peer, _| !is_removed(*peer));
        self.superseded.retain(|peer, _| !is_removed(*peer));
    }

    /// Makes room before the handshake of a peer that this member has not met, by forgetting the removed peers.
    pub(crate) fn make_room_for(&mut self, peer: NodeId, roster: &Roster) {
        if !self.record.others.contains_key(&peer) {
            self.forget(|known| roster.has_lost(known));
        }
    }

    /// What this member presents, given the incarnation and the position that it started with.
    #[must_use]
    pub fn claim(&self, incarnation: Incarnation, position: LogPosition) -> Claim {
        let from = self.record.identity.member;
        let peers = self.record.others.iter().filter(|(peer, _)| **peer != from);
        Claim {
            from,
            incarnation,
            position,
            met: peers.map(|(peer, known)| (*peer, known.directory)).collect(),
        }
    }

    /// Answers a handshake whose cluster id and receiver are right. `is_removed` says whether this cluster has removed
    /// the member with the sender's id. Nothing is recorded.
    pub fn answer(&mut self, claim: &Claim, is_removed: bool) -> Answer {
        let Record { identity: Identity { member: own, .. }, start, others } = &self.record;

        // Sort the members that both know by whether they know the same directory.
        let mut same = Vec::new();
        let mut different = Vec::new();
        for (member, directory) in claim.met.iter().chain([(&claim.from, &claim.incarnation.directory)]) {
            let known = if member == own { Some(start) } else { others.get(member) };
            match known {
                Some(known) if known.directory == *directory => same.push(*member),
                Some(_) => different.push(*member),
                None => {}
            }
        }

        // Members that mostly disagree belong to different clusters. But a disagreement about only the sender or only
        // the receiver is what an empty directory looks like.
        let may_be_empty_directory = different == [*own] || different == [claim.from];
        if !may_be_empty_directory && H::are_strangers(same.len(), different.len()) {
            return Answer::Stranger;
        }
        // The sender knows another directory under this member's id, so this member is in no position to refuse it.
        if different.contains(own) {
            return Answer::WrongReceiver;
        }

        // Agreement about this member's directory alone proves nothing. A stranger may have recorded it before either
        // of them had met a peer.
        let is_proven = same.iter().any(|member| member != own);
        if is_removed {
            return Answer::Removed { is_proven };
        }
        match self.probe(claim.from, claim.incarnation, claim.position) {
            Ok(()) => Answer::Accepted(self.permit),
            Err(refusal) => Answer::Refused { refusal, is_proven },
        }
    }

    /// Records an accepted peer that is about to send packets. Returns whether the acceptance still holds.
    pub fn enter(&mut self, claim: &Claim, permit: Permit) -> bool {
        // A start was taken back since the acceptance. A slow connection must not record that start again.
        if permit != self.permit && !H::admits_after_withdrawal() {
            return false;
        }
        // Other connections may have changed the record since the acceptance.
        if !matches!(self.answer(claim, false), Answer::Accepted(_)) {
            return false;
        }
        self.admit(claim.from, claim.incarnation, claim.position).is_ok()
    }

    /// Whether this very incarnation has acknowledged more than it started with.
    #[must_use]
    pub fn has_advanced(&self, claim: &Claim) -> bool {
        self.record.others.get(&claim.from) == Some(&claim.incarnation)
            && self.positions.get(&claim.from).is_some_and(|known| *known > claim.position)
    }

    /// Forgets an incarnation that another peer has refused, and what it has acknowledged. Returns whether it was
    /// recorded. If this member has restarted since, it forgets the peer altogether.
    pub fn take_back(&mut self, claim: &Claim) -> bool {
        let peer = claim.from;
        let Record { identity, others, .. } = &mut self.record;
        // All acceptances expire even if nothing is recorded, because a connection of that incarnation may be about to
        // enter.
        self.permit.0 += 1;
        let is_recorded = peer != identity.member && others.get(&peer) == Some(&claim.incarnation);
        if !is_recorded || !H::forgets_withdrawn_start() {
            return false;
        }

        if let Some(earlier) = self.superseded.remove(&peer) {
            // The member's true directory lacks what the stale copy has acknowledged, and must not be refused for that.
            others.insert(peer, earlier);
            self.positions.entry(peer).and_modify(|known| *known = claim.position.min(*known));
        } else {
            others.remove(&peer);
            self.positions.remove(&peer);
        }
        true
    }

    /// Notes that a peer has accepted this member.
    pub fn hear_acceptance(&mut self, peer: NodeId) {
        self.doubters.remove(&peer);
    }

    /// Notes that a peer has refused this member or called it removed. Returns whether the member must stop.
    pub fn hear(&mut self, peer: NodeId, is_proven: bool, configuration: &Configuration) -> bool {
        let Record { identity: Identity { member: own, .. }, start, others } = &self.record;
        self.doubters.insert(peer);
        if is_proven || H::obeys_unproven_refusal() {
            return true;
        }

        // An empty directory has nothing to compare, so its refusal is never proven. This member may be such a one if
        // it has never run, or has met no peer although it needs peers.
        if start.generation == 0 {
            return true;
        }
        let voters = &configuration.voters;
        let is_quorum_alone = voters.len() == 1 && voters.contains(own);
        let has_met_no_peer = others.keys().all(|member| member == own);
        if has_met_no_peer && !is_quorum_alone {
            return true;
        }

        // The refusal may come from another cluster, which must not stop a member that can still work.
        let may_have_quorum = 2 * voters.difference(&self.doubters).count() > voters.len();
        !may_have_quorum
    }

    /// Answers a peer that asks whether it would be admitted.
    ///
    /// # Errors
    /// Its directory is stale, or there is no room to remember it.
    pub fn probe(
        &mut self,
        peer: NodeId,
        incarnation: Incarnation,
        position: LogPosition,
    ) -> Result<(), Refusal> {
        let Record { identity, others, .. } = &mut self.record;
        match others.get(&peer) {
            Some(known) => {
                let acknowledged = self.positions.get(&peer).copied().unwrap_or_default();
                compare::<H>(*known, acknowledged, incarnation, position)?;
            }
            // A peer that does not fit into the record could later return with a stale directory unnoticed.
            None if others.keys().filter(|id| **id != identity.member).count() >= PEERS_MAX => {
                return Err(Refusal::TooManyPeers);
            }
            // Nothing is known of this peer, so any directory will do.
            None => {}
        }
        // A probe is not recorded, because another peer may still refuse this incarnation.
        if H::records_probes() {
            others.insert(peer, incarnation);
        }
        Ok(())
    }

    /// Admits a peer that is about to send packets, and records its incarnation.
    ///
    /// # Errors
    /// As for [`probe`](Admission::probe).
    pub fn admit(
        &mut self,
        peer: NodeId,
        incarnation: Incarnation,
        position: LogPosition,
    ) -> Result<(), Refusal> {
        self.probe(peer, incarnation, position)?;
        let earlier = self.record.others.insert(peer, incarnation);
        // The earlier incarnation is needed again if this one is taken back. A reconnection must not overwrite it.
        if let Some(earlier) = earlier
            && earlier != incarnation
        {
            self.superseded.insert(peer, earlier);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn begin(record: &Record, token: u64) -> (Admission, Incarnation) {
        Admission::begin(record.clone(), BTreeMap::new(), token)
    }

    fn new_record() -> Record {
        Record::new(Identity { cluster: 1, member: NodeId(1) }, 5)
    }

    fn at(term: u64, last: u64) -> LogPosition {
        LogPosition { term: Term(term), last: Index(last) }
    }

    #[test]
    fn a_peer_with_less_than_is_known_is_refused() {
        let (mut admission, _) = begin(&new_record(), 1);
        let mut connect = |directory, generation, token, position| {
            let verdict = admission.admit(PEER, Incarnation { directory, generation, token }, position);
            admission.observe(PEER, at(3, 10));
            verdict
        };
        assert_eq!(connect(7, 1, 70, at(1, 0)), Ok(()), "nothing is known of it");
        assert_eq!(connect(7, 1, 70, at(1, 0)), Ok(()), "it only lost its connection");
        assert_eq!(connect(7, 2, 71, at(3, 10)), Ok(()), "it has what it acknowledged");
        assert_eq!(connect(8, 1, 72, at(9, 99)), Err(Refusal::OtherDirectory));
        assert_eq!(connect(7, 2, 73, at(9, 99)), Err(Refusal::OlderGeneration { found: 1, known: 2 }));
        for found in [at(3, 9), at(2, 99)] {
            assert_eq!(connect(7, 3, 74, found), Err(Refusal::OlderLog { found, known: at(3, 10) }));
        }
        assert_eq!(connect(7, 9, 75, at(4, 1)), Ok(()), "a later term may have cut off entries");
    }

    #[test]
    fn only_a_confirmed_start_counts() {
        let (admission, first) = begin(&new_record(), 1);
        let (mut admission, repeated) = begin(admission.record(), 2);
        assert_eq!((first, repeated), (Incarnation { directory: 5, generation: 1, token: 1 }, first));
        admission.confirm();
        let (mut admission, second) = begin(admission.record(), 3);
        assert_eq!(second, Incarnation { directory: 5, generation: 2, token: 3 });
        admission.confirm();
        admission.withdraw();
        let (mut admission, repeated) = begin(admission.record(), 4);
        assert_eq!(repeated, second);
        admission.confirm();
        admission.reserve(3);
        assert_eq!(begin(admission.record(), 5).1.generation, 4);
    }

    #[test]
    fn unproven_refusals_stop_a_member_only_when_they_leave_it_no_quorum() {
        let (mut admission, incarnation) = begin(&new_record(), 1);
        let voters = |count| Configuration::of_voters((1..=count).map(NodeId));
        assert!(admission.clone().hear(PEER, false, &voters(3)), "it has never run");
        admission.confirm();
        assert!(admission.clone().hear(PEER, false, &voters(3)), "it has met nobody");
        assert!(!admission.hear(PEER, false, &voters(1)), "it is a quorum by itself");
        assert_eq!(admission.admit(NodeId(3), incarnation, at(0, 0)), Ok(()));
        assert!(!admission.hear(PEER, false, &voters(3)));
        assert!(admission.clone().hear(NodeId(3), false, &voters(3)));
        admission.hear_acceptance(PEER);
        assert!(!admission.hear(NodeId(3), false, &voters(3)));
        assert!(admission.hear(NodeId(3), true, &voters(3)));
    }

    #[test]
    fn removed_peers_make_room_for_new_ones() {
        let (mut admission, incarnation) = begin(&new_record(), 1);
        let peers = (2..).map(NodeId).take(PEERS_MAX);
        peers.for_each(|peer| assert_eq!(admission.admit(peer, incarnation, at(0, 0)), Ok(())));
        assert_eq!(admission.admit(NodeId(999), incarnation, at(0, 0)), Err(Refusal::TooManyPeers));
        admission.forget(|peer| peer == PEER);
        assert_eq!(admission.admit(NodeId(999), incarnation, at(0, 0)), Ok(()));
    }
}
