//! Decides when the leader replaces a dead voter by a spare, or evicts a dead learner.
//!
//! A member counts as dead once gossip and the leader's own silence have agreed on that for
//! [`dead_after`](Settings::dead_after). Gossip is only a hint, and may say anything. The wait starts over for one member
//! when a packet from it arrives or the hint is withdrawn. It starts over for all members when the term or the voters
//! change, and after the leader itself was paused. So there is at most one replacement per `dead_after`.
//!
//! A spare is a learner, so it follows the log already. One joint change promotes it and removes the dead voter, and the
//! number of voters never falls. The decision is checked again when its entry is appended, and is never forwarded. A
//! new leader decides from the replicated state and its own observations.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use super::placement::keeps_placement;
use super::{Effect, Host, Output, Repair, Rules};
use crate::machine::Settings;
use crate::raft::{Index, MemberChange, NodeId, Term};
use crate::replica;

impl Repair {
    pub(super) fn changes<H: Rules>(self) -> Vec<MemberChange> {
        match self.spare.filter(|_| H::promotes_while_removing()) {
            Some(spare) => vec![MemberChange::Promote(spare), MemberChange::Remove(self.dead)],
            None => vec![MemberChange::Remove(self.dead)],
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Steward {
    pub(super) settings: Settings,
    /// The members that gossip reports as dead.
    pub(super) hinted: BTreeSet<NodeId>,
    /// The members that hold no replica of a data group.
    pub(super) released: BTreeSet<NodeId>,
    /// For each suspect: since when hint and silence agree, and the entry that a spare must have. That is the commit
    /// index at that time, or at the latest repair that failed.
    suspects: BTreeMap<NodeId, (Duration, Index)>,
    /// The term and the voters under which the suspects were observed.
    observed_under: (Term, BTreeSet<NodeId>),
    /// The suspects whose wait is over.
    dead: BTreeSet<NodeId>,
    successors: BTreeSet<NodeId>,
}

impl Steward {
    pub(super) fn hear<H: Rules>(&mut self, peer: NodeId) {
        if H::packet_clears_suspicion() {
            self.suspects.remove(&peer);
        }
    }

    /// A repair has failed. Its spare may have stopped taking entries, and must not be chosen before a healthy one again.
    pub(super) fn require_of_spares(&mut self, committed: Index) {
        self.suspects.values_mut().for_each(|(_, goal)| *goal = committed);
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// A leader that was paused could not receive packets, so its silence proves nothing.
    pub(super) fn note_pause(&mut self, elapsed: Duration) {
        if elapsed > self.config.timeouts.election && H::own_pause_clears_suspicion() {
            self.steward.suspects.clear();
        }
    }

    /// Updates the suspects and the dead.
    pub(super) fn follow_suspects(&mut self, out: &mut Output) {
        let watches =
            self.steward.settings.auto_replace && (self.may_do_chores() || !H::suspects_only_while_leading());
        let now = self.now;
        let node = self.replica.node();
        let steward = &mut self.steward;
        if !watches && steward.suspects.is_empty() && steward.dead.is_empty() {
            return;
        }
        let configuration = node.configuration();
        let (term, voters) = &mut steward.observed_under;
        if (*term != node.term() && H::suspects_only_while_leading())
            || (*voters != configuration.voters && H::cools_down_after_change())
        {
            steward.suspects.clear();
        }
        *term = node.term();
        if *voters != configuration.voters {
            voters.clone_from(&configuration.voters);
        }
        let is_watched = |id: NodeId| watches && id != node.id() && configuration.contains(id);
        let is_hinted = |id: &NodeId| steward.hinted.contains(id) || !H::suspicion_needs_hint();
        steward.suspects.retain(|id, _| is_watched(*id) && (is_hinted(id) || !H::hint_can_be_withdrawn()));
        for id in configuration.members().filter(|id| is_watched(*id) && is_hinted(id)) {
            steward.suspects.entry(id).or_insert((now, node.commit_index()));
        }
        let is_over = |since: Duration| now - since >= steward.settings.dead_after;
        let dead = steward.suspects.iter().filter(|(_, (since, _))| is_over(*since)).map(|(id, _)| *id);
        let dead: BTreeSet<NodeId> = dead.collect();
        let replaced =
            dead.iter().filter(|id| self.config.is_sharded && self.node().configuration().is_voter(**id));
        let successors: BTreeSet<NodeId> = replaced.filter_map(|id| self.spare_for(*id)).collect();
        if successors != self.steward.successors {
            self.steward.successors.clone_from(&successors);
            out.effects.push(Effect::Successors(successors));
        }
        if dead != self.steward.dead {
            self.steward.dead.clone_from(&dead);
            out.effects.push(Effect::Dead(dead));
        }
    }

    /// The repair that may be appended now. Evictions come first, because they do not restart the wait.
    pub(super) fn due_repair(&self) -> Option<Repair> {
        let steward = &self.steward;
        let configuration = self.node().configuration();
        if steward.dead.is_empty()
            || !self.may_do_chores()
            || configuration.is_joint()
            || *configuration != self.roster.configuration
        {
            return None;
        }
        let is_removable = |id: &NodeId| {
            !self.config.is_sharded || steward.released.contains(id) || !H::removal_waits_for_replicas()
        };
        // A replacement that needs a dead voter's acknowledgement commits only if that voter is alive after all.
        let living_voters = configuration.voters.difference(&steward.dead).count();
        let spare_for =
            |dead| self.spare_for(dead).filter(|_| 2 * living_voters > configuration.voters.len());
        let repairs = steward.dead.iter().copied().filter(is_removable).filter_map(|dead| {
            let spare = if configuration.is_voter(dead) { Some(spare_for(dead)?) } else { None };
            Some(Repair { dead, spare })
        });
        repairs.min_by_key(|repair| repair.spare.is_some())
    }

    /// A spare that works, keeps the placement, and has the entries that were committed when `dead` became a suspect.
    /// One in the region of `dead` comes first, and then one that holds replicas of data groups.
    fn spare_for(&self, dead: NodeId) -> Option<NodeId> {
        let &(_, goal) = self.steward.suspects.get(&dead)?;
        let progress = self.node().progress()?;
        let spares = self.roster.configuration.learners.iter().copied().filter(|id| {
            let has_caught_up = progress.get(id).is_some_and(|progress| progress.match_index >= goal);
            let changes = [MemberChange::Promote(*id), MemberChange::Remove(dead)];
            self.roster.is_spare(*id)
                && (has_caught_up || !H::spare_must_catch_up())
                && !self.steward.hinted.contains(id)
                && !self.has_full_disk(*id)
                && self.replica.objection(&changes, |peer| self.is_reachable(peer)).is_none()
                && (keeps_placement(&self.roster, dead, *id) || !H::replacement_keeps_placement())
        });
        let is_far = |id: NodeId| self.roster.region(id) != self.roster.region(dead);
        spares.min_by_key(|id| (is_far(*id), self.steward.released.contains(id)))
    }
}
