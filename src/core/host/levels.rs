//! Decides when the cluster's [feature level](Level) rises.
//!
//! Each member advertises its highest level in its [metadata](super::metadata), and names it in every handshake. The
//! leader raises the level when all members, learners too, have done both and are reachable. The metadata is what the
//! entry is fenced by. The handshake covers a member that was rolled back and has not yet replaced its metadata.
//!
//! The leader waits only briefly for a [newcomer](super::newcomers), so a new cluster needs no more than a quorum.
//!
//! An older release stops at a `Raise` whether or not the fence lets it take effect. So the leader appends the entry
//! only while its decision holds, and never forwards it to a successor.
//!
//! The *roster* is the configuration and the members' metadata as of the last applied entry. A *chore* is work that a
//! leader does by itself, without a client's request.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use core::time::Duration;

use super::metadata::{Advertised, Capacity, advertised_level};
use super::newcomers::Raises;
use super::{Host, Rules};
use crate::core::codec::to_bytes;
use crate::core::machine::{Command, Level, members_digest};
use crate::core::raft::{NodeId, Term};
use crate::core::replica;

/// The longest time that a new leader gives newcomers to connect. Calls that need the level wait meanwhile.
const NEWCOMER_WAIT_MAX: Duration = Duration::from_secs(1);

/// The releases that read this level keep the log from newcomers that cannot read it.
const PROTECTS_NEWCOMERS: Level = Level::EPOCHS;

/// What a handshake says about a peer's feature levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct PeerLevels {
    /// The highest level that the peer agrees to.
    pub agreed: Level,
    /// The highest level that its release can read. `--max-level` does not lower it.
    pub readable: Level,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Levels {
    /// The level of the applied state.
    pub(super) current: Level,
    /// The levels that each peer named in its latest handshake.
    pub(super) of_peers: BTreeMap<NodeId, PeerLevels>,
    pub(super) raises: Raises,
    /// Whether this member started without any applied entry, and may still hold writes back.
    is_new: bool,
    /// Whether this member's metadata differs from what it advertises.
    pub(super) must_advertise: bool,
    /// Whether that metadata says that this member has not [joined](super::joining) yet.
    pub(super) is_quota_pending: bool,
}

impl Levels {
    /// `is_new` says that this member starts without any applied entry, and supports a level above the first.
    pub(super) fn new(is_new: bool) -> Levels {
        Levels {
            current: Level::FIRST,
            of_peers: BTreeMap::new(),
            raises: Raises::default(),
            is_new,
            must_advertise: false,
            is_quota_pending: false,
        }
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// The raise to the highest level that all members agree to.
    pub(super) fn due_raise(&self) -> Option<Command> {
        let above = self.levels.current.number() + 1..=self.config.max_level.number();
        above.rev().find_map(|number| self.raise_to(Level(number)))
    }

    /// The raise to `level`, if every member that counts is ready for it. One that cannot read that level would stop.
    fn raise_to(&self, level: Level) -> Option<Command> {
        let node = self.node();
        let configuration = node.configuration();
        // A change of members is not applied yet, so the roster may not describe all that get the entry.
        if *configuration != self.roster.configuration {
            return None;
        }

        // Metadata may predate a rollback, so a peer must also be up and have named the level in its handshake.
        let is_connected = |id: NodeId| {
            if id == node.id() || !H::raise_needs_handshake() {
                return true;
            }
            let has_named = self.levels.of_peers.get(&id).is_some_and(|named| named.agreed >= level);
            has_named && self.is_reachable(id)
        };
        let has_advertised =
            |id: NodeId| self.roster.members.get(id).is_some_and(|note| advertised_level(note) >= level);
        // Learners count too, because they apply the same log.
        let counted = || {
            configuration
                .members()
                .filter(|id| configuration.is_voter(*id) || H::raise_counts_learners())
                .filter(|id| !self.may_raise_without(*id, level))
        };
        let ready = counted().filter(|id| is_connected(*id) && has_advertised(*id)).count();
        if !H::may_raise(ready, counted().count()) {
            return None;
        }

        // The digest fences the entry: it has no effect if any metadata changes before it is applied.
        Some(Command::Raise { level, digest: members_digest(&self.roster.members) })
    }

    /// Whether the level may rise to `level` although member `id` has not advertised it.
    fn may_raise_without(&self, id: NodeId, level: Level) -> bool {
        if id == self.node().id() || !H::may_raise_without(self.roster.is_newcomer(id)) {
            return false;
        }
        // This member is about to introduce it, which would void the entry.
        if self.roster.members.get(id).is_none() && self.config.initial_members.contains_key(&id) {
            return false;
        }
        // An older member that is up needs a moment to connect. The wait ends well before a new cluster lets its writes
        // go, so that they are in the history.
        let election = self.config.timeouts.election;
        let led_for = election.saturating_sub(self.requests.grace_left(self.now));
        if led_for < NEWCOMER_WAIT_MAX.min(election / 2) {
            return false;
        }

        // Any member that gets the log may lead next, and must then protect the newcomer. One that is kept out has come
        // too late to object: it could not join at the present level either.
        let objects = |peer: NodeId| {
            let Some(named) = self.levels.of_peers.get(&peer) else { return false };
            let is_older = named.agreed < level || named.readable < PROTECTS_NEWCOMERS;
            is_older && !self.keeps_out(peer)
        };
        !H::raise_heeds_newcomer() || !self.roster.configuration.members().any(objects)
    }

    /// Whether a `Raise` that this member decided on earlier may be appended now.
    pub(super) fn may_append_raise(&self, command: &[u8]) -> bool {
        let is_due = || self.due_raise().is_some_and(|due| to_bytes(&due) == command);
        !H::rechecks_raise() || (self.may_do_chores() && is_due())
    }

    /// Whether clients' writes should wait for the level to rise, so that a new cluster's history is complete. They
    /// wait for at most one election timeout under the first leader, and not at all beside an older member.
    pub(super) fn awaits_first_raise(&mut self) -> bool {
        let levels = &mut self.levels;
        let wanted = self.config.max_level.min(Level::HISTORY);
        // Once the wait has ended for any of these reasons, it never begins again.
        levels.is_new = levels.is_new
            && levels.current < wanted
            && levels.of_peers.values().all(|named| named.agreed >= wanted)
            && !self.requests.is_established(Term(1));
        levels.is_new
    }

    /// What this member's settings make it advertise.
    pub(super) fn advertised(&self) -> Advertised {
        let config = &self.config;
        let pending = config.capacity.filter(|capacity| self.is_joining(capacity.put_bytes()));
        Advertised {
            level: config.max_level,
            is_spare: config.is_spare,
            is_awaited: false,
            region: config.region.clone(),
            capacity: pending.map(Capacity::without_quota).or(config.capacity),
            pending_quota_bytes: pending.map(Capacity::put_bytes),
        }
    }

    /// Notes whether this member's metadata in the roster has lost what it advertises. It then announces itself again.
    ///
    /// An older release drops the fields that it does not know from all initial members at each start. Its edit may
    /// follow a `Raise` that it has not applied yet, so no level rules the loss out.
    pub(super) fn check_own_metadata(&mut self) {
        let own = self.roster.members.get(self.node().id());
        self.levels.must_advertise = own.is_some_and(|note| Advertised::of(note) != self.advertised());
        self.levels.is_quota_pending = self.roster.pending_quota_bytes(self.node().id()).is_some();
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use crate::core::host::metadata::{Metadata, Roster};
    use crate::core::host::{Config, Input, Output, Timeouts};
    use crate::core::raft::{Configuration, Durable, Limits};
    use crate::core::replica::{Replica, SnapshotPolicy};

    #[test]
    fn a_member_notices_lost_metadata_at_the_latest_level() {
        let id = NodeId(1);
        let configuration = Configuration::of_voters([1, 2, 3].map(NodeId));
        let genesis = Durable::genesis(id, configuration.clone());
        let (replica, effects) =
            Replica::bootstrap(id, Limits::default(), SnapshotPolicy::default(), &genesis);
        let mut config = Config::new(Timeouts::default(), 1, 7, Metadata::default());
        config.region = "west".parse().ok();
        let mut roster = Roster { configuration, ..Roster::default() };
        let mut host: Host =
            Host::start(Duration::ZERO, config, replica, effects, roster.clone(), &mut Output::default());
        host.levels.current = Level::LATEST;

        let complete = Metadata::default().to_bytes_with(&host.advertised());
        let of_old_release = Metadata::default().to_bytes();
        for (metadata, is_lost) in [(complete.clone(), false), (of_old_release, true), (complete, false)] {
            roster.members.set(id, metadata);
            _ = host.step(Duration::ZERO, Input::Roster(roster.clone()));
            assert_eq!(host.levels.must_advertise, is_lost);
        }
    }
}
