//! The replicated prefixes and their links, which share one row of the `Meta` table.
//!
//! Terms:
//!
//! * A *stamp* identifies and orders the writes of one key. Its *origin* names the writer.
//! * A *frontier* is a version vector: the latest write of each writer that a cluster has seen.
//! * The *feed* lists a cluster's changed keys in order, for linked clusters to pull.
//! * An *epoch* is the time under one origin. From feature level 4 on, each Raft term has its own.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::epoch::{Epoch, NO_TERM, mix};
use super::message::{Batch, Cursor, Pull, Refusal};
use super::rules::Rules;
use super::stamp::{Frontier, Gap, Stamp};
use crate::core::codec::{from_bytes, to_bytes};
use crate::core::kv::{EngineError, Key, LeaseId, Put};
use crate::core::machine::{self, Op, Row, RowChange, Sizes, Table, Tables, for_each_op};
use crate::core::raft::Term;
use crate::core::random::Random;

const KEY: &[u8] = b"state/geo";

/// How many prefixes a cluster can replicate.
pub const PREFIXES_MAX: usize = Sizes::PRODUCTION.prefixes_max;
/// The longest replicated prefix.
pub const PREFIX_BYTES_MAX: usize = 256;
/// How many clusters a cluster can be linked to.
pub const LINKS_MAX: usize = Sizes::PRODUCTION.links_max;

/// The time of the keys that existed before their prefix was replicated. Every write outranks them.
pub(super) const EXISTING_TIME: u64 = 1;

/// All that a cluster knows about its replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct State {
    /// A random id, or 0 if the cluster has not needed one since it was created or restored. Raft's cluster id would
    /// not do, because clusters with equal names and tokens share it.
    pub id: u64,
    /// The distance of the latest derived origin from the id.
    pub(super) origins: u64,
    /// The linked clusters.
    pub peers: Vec<Peer>,
    /// The replicated prefixes. No two overlap.
    pub spaces: Vec<Space>,
}

/// A linked cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Peer {
    /// The name that the operator gave the link.
    pub name: String,
    /// The cluster's [id](State::id).
    pub id: u64,
    /// Its client URLs.
    pub urls: Vec<String>,
}

impl Peer {
    /// Describes a cluster.
    #[must_use]
    pub fn new(name: String, id: u64, urls: Vec<String>) -> Peer {
        Peer { name, id, urls }
    }
}

/// One replicated prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Space {
    /// The prefix.
    pub prefix: Key,
    /// Whether it is ready for batches.
    pub phase: Phase,
    /// The first origin. It names the feed's rows, and stamps the keys that existed before.
    pub(super) first_origin: u64,
    /// The origin of local writes.
    pub origin: u64,
    /// The hybrid logical clock. No stamp of this prefix is later.
    pub clock: u64,
    /// The writes that this cluster has seen.
    pub frontier: Frontier,
    /// The Raft term in which the epoch began. Below feature level 4, that of the last local write.
    pub(super) term: Term,
    /// The latest gaps between local writes, from below feature level 4.
    pub(super) gaps: Vec<Gap>,
    /// The latest epochs that have ended, the newest first.
    pub(super) epochs: Vec<Epoch>,
    /// Whether the prefix needs a new origin before its next change. It follows from the view, and is not stored.
    pub(crate) awaits_epoch: bool,
    /// Whether a linked cluster has seen local writes that this cluster has lost. Batches are then refused for good.
    pub is_rolled_back: bool,
    /// The last change of the feed.
    pub sequence: u64,
    /// How far the feed was searched for tombstones.
    pub(super) swept: u64,
    /// The place in the feed of the last collected tombstone.
    pub(super) collected: u64,
    /// The number of tombstones.
    pub tombstones: u64,
    /// The clusters from which it is pulled.
    pub links: Vec<Link>,
}

/// The stage of a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// The existing keys from this one on still need their stamps.
    Stamping(Key),
    /// Batches are served and merged.
    Active,
    /// The stamps are being removed.
    Forgetting,
}

/// The progress of one prefix from one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Link {
    /// The [id](Peer::id) of that cluster.
    pub peer: u64,
    /// How far its feed is merged here.
    pub cursor: Cursor,
    /// How far it had merged this cluster's feed, as of its last complete batch.
    pub acknowledged: u64,
    /// The number of puts and deletes that merges have made.
    pub merged: u64,
    /// The number of merged writes that were concurrent with the local version.
    pub conflicts: u64,
    /// The number of conflicts that the local version lost.
    pub overwritten: u64,
    /// The number of merges of whole states that have begun.
    pub state_merges: u64,
}

impl Space {
    fn new(prefix: Key, origin: u64, term: Term) -> Space {
        Space {
            phase: Phase::Stamping(prefix.clone()),
            prefix,
            first_origin: origin,
            origin,
            clock: EXISTING_TIME,
            frontier: Frontier { stamps: alloc::vec![Stamp { time: EXISTING_TIME, origin }] },
            term,
            gaps: Vec::new(),
            epochs: Vec::new(),
            awaits_epoch: false,
            is_rolled_back: false,
            sequence: 0,
            swept: 0,
            collected: 0,
            tombstones: 0,
            links: Vec::new(),
        }
    }

    /// Whether writes of this key get stamps.
    pub(super) fn stamps(&self, key: &[u8]) -> bool {
        self.phase != Phase::Forgetting && key.starts_with(&self.prefix)
    }

    /// Issues the stamp of a local write whose proposer's clock showed `clock`.
    pub(super) fn next_stamp(&mut self, clock: u64, term: Term, gaps_max: usize) -> Stamp {
        debug_assert!(!self.awaits_epoch, "a new term writes under a new origin");

        // The stamp outranks all that this cluster has written or merged, even if the proposer's clock is behind.
        self.clock = clock.max(self.clock.saturating_add(1));
        let stamp = Stamp { time: self.clock, origin: self.origin };

        // A cluster that starts from an old copy writes in a new term. Below feature level 4 it keeps its origin. So
        // each change of the term leaves a gap, in which another cluster's frontier would show the lost writes.
        if self.term != term {
            self.term = term;
            self.gaps.insert(0, Gap { after: self.frontier.time_of(self.origin), before: stamp });
            self.gaps.truncate(gaps_max);
            // Such a cluster must not reuse places in the feed that others have passed either.
            self.sequence = self.sequence.max(clock);
        }
        self.frontier.advance(stamp);
        stamp
    }

    /// Whether another cluster's frontier has a local stamp that this cluster does not know.
    pub(super) fn has_lost_writes(&self, other: &Frontier) -> bool {
        // A lost write is ahead of the frontier at first. Once this cluster has written again, it lies in a gap.
        other.time_of(self.origin) > self.frontier.time_of(self.origin)
            || self.gaps.iter().any(|gap| gap.contradicts(other))
    }

    /// The link to the cluster with this id.
    #[must_use]
    pub fn link(&self, peer: u64) -> Option<&Link> {
        self.links.iter().find(|link| link.peer == peer)
    }

    /// How far in the feed tombstones may go. A prefix without links keeps them, since it may be linked again.
    pub(super) fn collectable<R: Rules>(&self) -> u64 {
        // A cluster that has not merged a tombstone still needs it, so the slowest link decides.
        let acknowledged = self.links.iter().map(|link| link.acknowledged).min().unwrap_or(0);
        R::collects_up_to(acknowledged, self.sequence)
    }

    /// Whether a [`Tidy`](super::Command::Tidy) has work in this prefix.
    pub(super) fn is_tidy_due<R: Rules>(&self) -> bool {
        match self.phase {
            Phase::Stamping(_) | Phase::Forgetting => true,
            Phase::Active if self.awaits_epoch => true,
            // A part of the feed is acknowledged and not searched yet, and may have tombstones.
            Phase::Active => self.tombstones > 0 && self.swept < self.collectable::<R>(),
        }
    }
}

impl State {
    /// Reads the state of a view.
    pub fn of(view: &impl Tables) -> Result<State, EngineError> {
        let Some(row) = view.row(Table::Meta, KEY)? else { return Ok(State::default()) };
        let mut state: State = from_bytes(&row.bytes)
            .map_err(|error| EngineError { reason: format!("the links are malformed: {error}") })?;
        state.mark_ended_epochs(view)?;
        Ok(state)
    }

    /// Whether a view has a replicated prefix. This decodes nothing.
    pub fn is_replicating(view: &impl Tables) -> Result<bool, EngineError> {
        Ok(view.row(Table::Meta, KEY)?.is_some_and(|row| row.words[0] > 0))
    }

    pub(super) fn to_change(&self) -> RowChange {
        // The first word lets every write ask `is_replicating` without decoding the state.
        let row = Row { words: [self.spaces.len() as u64, 0, 0, 0], bytes: to_bytes(self).into() };
        RowChange::new(Table::Meta, KEY.into(), Some(row))
    }

    /// The replicated prefix that equals `prefix`.
    #[must_use]
    pub fn space(&self, prefix: &[u8]) -> Option<&Space> {
        self.spaces.iter().find(|space| *space.prefix == *prefix)
    }

    pub(super) fn space_mut(&mut self, prefix: &[u8]) -> Result<&mut Space, Refusal> {
        self.spaces.iter_mut().find(|space| *space.prefix == *prefix).ok_or(Refusal::NotReplicated)
    }

    /// The request for the next batch of a link, if the link exists and its prefix is ready.
    #[must_use]
    pub fn pull(&self, source: u64, prefix: &[u8]) -> Option<Pull> {
        // A merge compares stamps, so it must wait until the existing keys have theirs.
        let space = self.space(prefix).filter(|space| space.phase == Phase::Active)?;
        // A merge takes places in the feed, and those of the old epoch may have been used.
        if space.awaits_epoch {
            return None;
        }
        let cursor = space.link(source)?.cursor.clone();
        Some(Pull {
            source,
            target: self.id,
            target_origin: space.origin,
            prefix: space.prefix.clone(),
            cursor,
        })
    }

    /// Whether a merge of this batch would change anything. Idle links write nothing to the log.
    #[must_use]
    pub fn has_news(&self, batch: &Batch) -> bool {
        let Some(space) = self.space(&batch.pull.prefix) else { return false };
        if batch.next != batch.pull.cursor {
            return true;
        }
        // A batch that leaves the cursor in place can still reveal a rollback, or advance the frontier.
        if space.has_lost_writes(&batch.frontier) || !space.frontier.covers_all(&batch.frontier) {
            return true;
        }
        // An acknowledgement is worth an entry only while tombstones wait for one.
        let is_acknowledged = |link: &Link| batch.acknowledged > link.acknowledged;
        space.tombstones > 0 && space.link(batch.pull.source).is_some_and(is_acknowledged)
    }

    /// Whether a [`Tidy`](super::Command::Tidy) has work.
    #[must_use]
    pub fn is_tidy_due<R: Rules>(&self) -> bool {
        // A cluster with prefixes and without an id was restored. `Tidy` gives it a new id.
        self.spaces.iter().any(|space| self.id == 0 || space.is_tidy_due::<R>())
    }

    /// A replicated prefix in which the command may attach a key to a lease. Other clusters do not have that lease.
    #[must_use]
    pub fn leased_prefix(&self, command: &machine::Command) -> Option<&Key> {
        let of =
            |put: &Put| self.spaces.iter().find(|space| put.lease != LeaseId::NONE && space.stamps(&put.key));
        let mut found = None;
        match command {
            machine::Command::Put(put) => found = of(put),
            machine::Command::Txn(txn) => for_each_op(txn, &mut |op| {
                if let Op::Put(put) = op {
                    found = found.or(of(put));
                }
            }),
            _ => {}
        }
        found.map(|space| &space.prefix)
    }

    /// Chooses an id, if the cluster has none. The prefixes of a restored cluster get new origins with it.
    pub(super) fn identify<R: Rules>(&mut self, random: u64) {
        if self.id != 0 {
            return;
        }
        // A write passes its clock for `random`, which may be 0 at every restore. The old origin makes the ids differ.
        let earlier = self.spaces.first().map_or(0, |space| space.origin);
        self.id = Random::new(random ^ earlier).next_u64().max(1);

        // A restored cluster has lost writes of its old origins.
        // New stamps under those would claim that it has seen them.
        if R::restore_changes_origin() {
            for at in 0..self.spaces.len() {
                self.spaces[at].origin = self.next_origin();
            }
        }
        // Each restore of one backup may get this id, so the origins above must not last for the term.
        for space in self.spaces.iter_mut().filter(|space| space.awaits_epoch) {
            space.term = NO_TERM;
        }
    }

    /// Makes the origins of later prefixes depend on a random number. A cluster that runs on an old copy would otherwise
    /// derive those that it has used since the copy.
    pub(super) fn skip_origins(&mut self, random: u64) {
        self.origins = mix(&[self.origins, random]);
    }

    /// Derives an origin from the id. It is never 0, which stands for no origin in a cursor and in the feed.
    fn next_origin(&mut self) -> u64 {
        assert_ne!(self.id, 0, "a cluster has an id before it derives origins");
        self.origins = self.origins.wrapping_add(1);
        self.id.wrapping_add(self.origins).max(1)
    }

    /// Links prefixes to a cluster, or gives the link with that name another id and other URLs. After a refusal, the
    /// state must be discarded.
    pub(super) fn link(
        &mut self,
        peer: &Peer,
        prefixes: &[Key],
        term: Term,
        sizes: &Sizes,
    ) -> Result<(), Refusal> {
        if peer.id == self.id {
            return Err(Refusal::Itself);
        }
        // Links are stored by the cluster's id, so two names would share them.
        if let Some(other) = self.peers.iter().find(|it| it.id == peer.id && it.name != peer.name) {
            return Err(Refusal::LinkedAs(other.name.clone()));
        }

        match self.peers.iter_mut().find(|known| known.name == peer.name) {
            Some(known) => {
                let old_id = known.id;
                *known = peer.clone();
                // The name moves to another cluster, or its cluster was restored. The old cursors mean nothing there.
                if old_id != peer.id {
                    self.drop_links_to(old_id, prefixes)?;
                }
            }
            None => self.peers.push(peer.clone()),
        }

        for prefix in prefixes {
            let space = self.space_for(prefix, term, sizes)?;
            // A link that exists keeps its cursor.
            if space.link(peer.id).is_none() {
                space.links.push(Link { peer: peer.id, ..Link::default() });
            }
        }
        self.drop_unused_peers();
        if self.peers.len() > sizes.links_max { Err(Refusal::TooLarge) } else { Ok(()) }
    }

    /// Ends all links to a cluster whose name another one takes over with `prefixes`.
    fn drop_links_to(&mut self, peer: u64, prefixes: &[Key]) -> Result<(), Refusal> {
        for space in self.spaces.iter_mut().filter(|space| space.link(peer).is_some()) {
            // A prefix that the command does not list would silently stop being replicated.
            if !prefixes.contains(&space.prefix) {
                return Err(Refusal::NameTaken(space.prefix.clone()));
            }
            space.links.retain(|link| link.peer != peer);
        }
        Ok(())
    }

    /// The space of a prefix, which is created if it is new.
    fn space_for(&mut self, prefix: &Key, term: Term, sizes: &Sizes) -> Result<&mut Space, Refusal> {
        let overlaps = |space: &&Space| space.prefix.starts_with(prefix) || prefix.starts_with(&space.prefix);
        match self.spaces.iter().find(overlaps) {
            // The old stamps must be gone before these keys get new ones.
            Some(space) if space.phase == Phase::Forgetting => return Err(Refusal::Busy),
            // A key has one stamp and one place in a feed, so it can belong to only one prefix.
            Some(space) if space.prefix != *prefix => return Err(Refusal::Overlaps(space.prefix.clone())),
            Some(_) => {}
            None if self.spaces.len() >= sizes.prefixes_max || prefix.len() > PREFIX_BYTES_MAX => {
                return Err(Refusal::TooLarge);
            }
            None => {
                let origin = self.next_origin();
                self.spaces.push(Space::new(prefix.clone(), origin, term));
            }
        }
        self.space_mut(prefix)
    }

    /// Ends the link with this name for one prefix, or for all. It is refused if that ends no link.
    pub(super) fn unlink(&mut self, name: &str, prefix: Option<&Key>) -> Result<(), Refusal> {
        let id = self.peers.iter().find(|peer| peer.name == name).ok_or(Refusal::NotLinked)?.id;
        let mut result = Err(Refusal::NotLinked);
        for space in &mut self.spaces {
            if prefix.is_none_or(|prefix| *prefix == space.prefix) && space.link(id).is_some() {
                space.links.retain(|link| link.peer != id);
                result = Ok(());
            }
        }
        self.drop_unused_peers();
        result
    }

    /// Forgets the clusters from which no prefix is pulled.
    fn drop_unused_peers(&mut self) {
        self.peers.retain(|peer| self.spaces.iter().any(|space| space.link(peer.id).is_some()));
    }

    /// Begins to make a prefix ordinary again. `Tidy` then removes its stamps.
    pub(super) fn forget(&mut self, prefix: &[u8]) -> Result<(), Refusal> {
        let space = self.space_mut(prefix)?;
        // A link cannot work without the stamps.
        if !space.links.is_empty() {
            return Err(Refusal::StillLinked);
        }
        space.phase = Phase::Forgetting;
        Ok(())
    }
}
