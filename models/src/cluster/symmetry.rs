//! Symmetry reduction: states that differ only in the ids of their members count as one.
//!
//! A *renaming* is a permutation of the member ids. It maps a state to an *image*, and all images of a state form
//! its *orbit*.
//!
//! The protocol never compares two ids for order. When all members start equal, every run has a twin under
//! each renaming, and only one twin needs exploring. All states of an orbit share one fingerprint, the least
//! hash of their images. The search continues from the first state of an orbit that it meets.
//!
//! **Images are computed, not rewritten.** A member is production code with ids throughout. Rewriting them
//! would need access to all its fields and would assume that the code treats all ids alike. Instead, the
//! members of the initial state are each other's images. When a member takes an event for the first time,
//! each of its images takes the renamed event in the production code. The results are images of each other
//! if:
//!
//! - they sent the same packets and answers after renaming, and show the same witnesses and violations;
//! - each member has one image per renaming, whichever path led to it;
//! - the cluster-wide check ran on all images too, and the ledgers correspond.
//!
//! Otherwise the run ends with a violation of [`SYMMETRY`] and its path. A passing run has thus shown that
//! renaming commutes with every step it took. Only packets and answers, whose fields are public, are
//! rewritten.
//!
//! An orbit's size is the number of renamings divided by the number that leave the state unchanged. The sum
//! over all orbits is the state count of the unreduced run, and a test compares the two.
//!
//! Left out: configurations that distinguish members, by a bootstrap leader or an operator who names a
//! member. They violate [`SYMMETRY`] at the first step that shows the difference.

use std::cmp::Ordering;
use std::hint::select_unpredictable;
use std::sync::{Arc, OnceLock};

use dkv::raft::{
    Configuration as Members, Entry, Envelope, Message, NodeId, Payload, Refusal, RequestId, SnapshotMeta,
};
use dkv::replica::{Answer, Failure, Forward, Reply};

use crate::cluster::links::LinkSet;
use crate::cluster::member::{ClientAnswer, Event, Subject};
use crate::cluster::parts::Row;
use crate::cluster::topology::{MEMBERS_MAX, id_of, index_of};
use crate::inputs::commands::{Command, Packet};
use crate::inputs::requests;
use crate::properties::PropertyFailure;
use crate::support::interned::{Interned, Shared, row_hash};

/// The property that the code treats all member ids alike. Only configurations with symmetry reduction check it.
pub const SYMMETRY: &str = "symmetry";

/// Builds a violation of [`SYMMETRY`].
pub(crate) fn asymmetric(detail: &str) -> PropertyFailure {
    PropertyFailure { property: SYMMETRY, detail: format!("{detail}, under some renaming of the members") }
}

/// A permutation of the member ids.
pub struct Renaming {
    /// The new id of each member, indexed by its old id.
    new: Vec<usize>,
    /// The old id of each member, indexed by its new id.
    old: Vec<usize>,
    /// The new index of each link.
    new_links: Vec<usize>,
}

/// All renamings for one cluster size. The first is the identity.
pub struct Renamings {
    all: Vec<Renaming>,
    /// `composed[second][first]` is the index of the renaming that applies `first` and then `second`.
    composed: Vec<Vec<usize>>,
    /// `before[one][other]` has a bit for each renaming that gives `one` a lower id than `other`.
    before: [[u128; MEMBERS_MAX]; MEMBERS_MAX],
}

const _: () = assert!(MEMBERS_MAX <= 5, "each renaming has a bit");

impl Renamings {
    /// All renamings of `count` members.
    ///
    /// # Panics
    /// `count` exceeds [`MEMBERS_MAX`].
    #[must_use]
    pub fn of(count: usize) -> &'static Renamings {
        static OF: [OnceLock<Renamings>; MEMBERS_MAX + 1] = [const { OnceLock::new() }; MEMBERS_MAX + 1];
        OF[count].get_or_init(|| Renamings::new(count))
    }

    /// Lists all permutations of `count` member ids, and tabulates their inverses and compositions.
    fn new(count: usize) -> Renamings {
        let mut orders = vec![Vec::new()];
        for _ in 0..count {
            let longer = |order: &Vec<usize>| {
                let free = (0..count).filter(|id| !order.contains(id));
                free.map(|id| [order.as_slice(), &[id]].concat()).collect::<Vec<_>>()
            };
            orders = orders.iter().flat_map(longer).collect();
        }

        let directions = || (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let directions = || directions().filter(|(from, to)| from != to);
        let all = orders.iter().map(|new| {
            let old: Vec<usize> = (0..count).filter_map(|id| new.iter().position(|at| *at == id)).collect();
            let position = |wanted| directions().position(|direction| direction == wanted);
            let new_links = directions().filter_map(|(from, to)| position((new[from], new[to]))).collect();
            Renaming { new: new.clone(), old, new_links }
        });

        let composed = orders.iter().map(|second| {
            let both = |first: &Vec<usize>| first.iter().map(|id| second[*id]).collect::<Vec<_>>();
            orders.iter().filter_map(|first| orders.iter().position(|order| *order == both(first))).collect()
        });

        let mut before = [[0; MEMBERS_MAX]; MEMBERS_MAX];
        for (number, new) in orders.iter().enumerate() {
            for (one, other) in directions() {
                before[one][other] |= u128::from(new[one] < new[other]) << number;
            }
        }
        Renamings { all: all.collect(), composed: composed.collect(), before }
    }

    /// The indexes of the renamings that sort the members by rank.
    #[inline]
    fn sorting(&self, ranks: &[u64]) -> impl Iterator<Item = usize> + use<> {
        let mut left = (1_u128 << self.all.len()) - 1;
        for (rank, before) in ranks.iter().zip(&self.before) {
            for (other, before) in ranks.iter().zip(before) {
                left &= select_unpredictable(rank < other, *before, u128::MAX);
            }
        }
        std::iter::from_fn(move || {
            let number = (left != 0).then(|| left.trailing_zeros() as usize)?;
            left &= left - 1;
            Some(number)
        })
    }

    /// Every renaming, with its index.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &Renaming)> {
        self.all.iter().enumerate()
    }

    /// Records that `images`, the images of one value under all renamings, are images of each other. Fails if one of
    /// them already has different images.
    pub(crate) fn relate<T>(&self, images: &[Interned<T>]) -> Result<(), PropertyFailure> {
        for (first, value) in images.iter().enumerate() {
            let orbit = self.composed.iter().map(|second| images[second[first]].content_hash());
            if !value.has_orbit(orbit) {
                return Err(asymmetric("equal values have different images"));
            }
        }
        Ok(())
    }
}

impl Renaming {
    /// The new id of a member.
    pub(crate) fn position(&self, id: usize) -> usize {
        self.new[id]
    }

    /// The old id of the member whose new id is `id`.
    pub(crate) fn origin(&self, id: usize) -> usize {
        self.old[id]
    }

    fn id(&self, id: NodeId) -> NodeId {
        id_of(self.new[index_of(id)])
    }

    fn members(&self, members: &Members) -> Members {
        let rename = |ids: &std::collections::BTreeSet<NodeId>| ids.iter().map(|id| self.id(*id)).collect();
        let Members { voters, outgoing, learners } = members;
        Members {
            voters: rename(voters),
            outgoing: outgoing.as_ref().map(rename),
            learners: rename(learners),
        }
    }

    fn entry(&self, entry: &Entry<Command>) -> Entry<Command> {
        match &entry.payload {
            Payload::Configuration(members) => {
                Entry { id: entry.id, payload: Payload::Configuration(Arc::new(self.members(members))) }
            }
            Payload::Noop | Payload::Command(_) => entry.clone(),
        }
    }

    /// The message of `envelope`, with the member ids in it renamed.
    fn message(&self, envelope: &Envelope<Command>) -> Message<Command> {
        let Envelope { from, to, message, .. } = envelope;
        match message {
            Message::ReadIndex { request } => Message::ReadIndex { request: self.request(*from, *request) },
            Message::ReadIndexResponse { request, index } => {
                Message::ReadIndexResponse { request: self.request(*to, *request), index: *index }
            }
            Message::AppendEntries { prev, entries, leader_commit } => Message::AppendEntries {
                prev: *prev,
                entries: entries.iter().map(|entry| self.entry(entry)).collect(),
                leader_commit: *leader_commit,
            },
            Message::InstallSnapshot { snapshot, offset, length } => {
                let configuration = Arc::new(self.members(&snapshot.configuration));
                let snapshot = SnapshotMeta { configuration, ..snapshot.clone() };
                Message::InstallSnapshot { snapshot, offset: *offset, length: *length }
            }
            // These messages contain no member ids. There is no wildcard, so a new message forces a decision here.
            Message::PreVote { .. }
            | Message::PreVoteResponse { .. }
            | Message::RequestVote { .. }
            | Message::RequestVoteResponse { .. }
            | Message::AppendAccepted { .. }
            | Message::AppendRefused { .. }
            | Message::Heartbeat { .. }
            | Message::HeartbeatResponse { .. }
            | Message::InstallSnapshotResponse { .. }
            | Message::TimeoutNow => message.clone(),
        }
    }

    /// Renames the id of a request that a client sent to the member `asked`.
    fn request(&self, asked: NodeId, number: RequestId) -> RequestId {
        requests::known_to(self.id(asked), requests::known_as(asked, number))
    }

    fn failure(&self, failure: Failure) -> Failure {
        match failure {
            Failure::Refused(Refusal::NotLeader { hint }) => {
                Failure::Refused(Refusal::NotLeader { hint: hint.map(|id| self.id(id)) })
            }
            Failure::Refused(_) | Failure::Lost | Failure::Unknown => failure,
        }
    }

    /// The image of a packet.
    pub(crate) fn packet(&self, packet: &Packet) -> Packet {
        match packet {
            Packet::Raft { envelope, chunk } => Packet::Raft {
                envelope: Envelope {
                    from: self.id(envelope.from),
                    to: self.id(envelope.to),
                    term: envelope.term,
                    message: self.message(envelope),
                },
                chunk: chunk.clone(),
            },
            Packet::Forward { from, to, forward } => {
                let forward = match forward.clone() {
                    Forward::Propose { request, term, command } => {
                        Forward::Propose { request: self.request(*from, request), term, command }
                    }
                    Forward::Answer { request, outcome } => Forward::Answer {
                        request: self.request(*to, request),
                        outcome: outcome.map_err(|failure| self.failure(failure)),
                    },
                };
                Packet::Forward { from: self.id(*from), to: self.id(*to), forward }
            }
        }
    }

    /// The image of an event. `intern` interns the renamed packet.
    pub(crate) fn event(&self, event: &Event, intern: impl FnOnce(Packet) -> Shared<Packet>) -> Event {
        match event {
            Event::Packet(packet) => Event::Packet(intern(self.packet(packet))),
            Event::Restart(id) => Event::Restart(self.id(*id)),
            Event::Transfer(request, to) => Event::Transfer(*request, self.id(*to)),
            // `Change` indexes a fixed list, which is not renamed. If the list breaks the symmetry, the outcomes differ
            // and the run reports it.
            Event::Persisted(_)
            | Event::Work(_)
            | Event::Propose(..)
            | Event::ProposeTogether(..)
            | Event::Cancel(_)
            | Event::Read(_)
            | Event::Timeout(_)
            | Event::Change(..)
            | Event::Compact
            | Event::Damage
            | Event::Crash(_) => event.clone(),
        }
    }

    /// The image of an answer to a client.
    pub(crate) fn told(&self, told: &ClientAnswer) -> ClientAnswer {
        let outcome = match &told.answer.outcome {
            Ok(Reply::MembersChanged(members)) => Ok(Reply::MembersChanged(self.members(members))),
            Err(failure) => Err(self.failure(*failure)),
            Ok(Reply::Applied { .. } | Reply::Read { .. } | Reply::Transferred) => {
                told.answer.outcome.clone()
            }
        };
        ClientAnswer { answer: Answer { request: told.answer.request, outcome }, view: told.view.clone() }
    }
}

/// [`state::orbit`](super::state::orbit) for the state with this row, member count and set of cut links.
#[inline]
pub(crate) fn orbit_of<P: Subject>(row: &Row<P>, count: usize, cut: LinkSet) -> (u64, usize) {
    let renamings = Renamings::of(count);
    // A member's rank is the least hash of its images, so renaming does not change it. It is therefore enough to try
    // the renamings that sort the members by rank. Usually there is only one.
    let mut ranks = [0; MEMBERS_MAX];
    for (rank, member) in ranks.iter_mut().zip(row.members()) {
        *rank = member.rank();
    }

    let mut least = u64::MAX;
    let mut times = 0;
    for number in renamings.sorting(&ranks[..count]) {
        let hash = image_hash(row, cut, number, &renamings.all[number]);
        match hash.cmp(&least) {
            Ordering::Less => {
                least = hash;
                times = 1;
            }
            Ordering::Equal => times += 1,
            Ordering::Greater => {}
        }
    }
    (least, renamings.all.len() / times)
}

/// Hashes the image of the members, queues, ledger and cut links. Renaming changes nothing else in a state.
fn image_hash<P: Subject>(row: &Row<P>, cut: LinkSet, number: usize, renaming: &Renaming) -> u64 {
    let parts = row.image_hash(number, &renaming.new, &renaming.new_links);
    let cut = cut.iter().fold(0, |cut, link| cut | 1 << renaming.new_links[link]);
    row_hash(&[parts, cut])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn exactly_those_renamings_are_tried_that_sort(ranks in prop::collection::vec(0_u64..5, 1..=MEMBERS_MAX)) {
            let renamings = Renamings::of(ranks.len());
            let sorting = renamings.iter().filter(|(_, renaming)| renaming.old.is_sorted_by_key(|old| ranks[*old]));
            prop_assert!(renamings.sorting(&ranks).eq(sorting.map(|(number, _)| number)));
        }
    }
}
