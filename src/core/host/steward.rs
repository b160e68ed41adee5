//! Decides when the leader replaces a dead voter by a spare, or evicts a dead learner.
//!
//! A member counts as dead once gossip and the leader's own silence have agreed on that for
//! [`dead_after`](Settings::dead_after). Gossip is only a hint, and may say anything. The wait starts over for one
//! member when a packet from it arrives or the hint is withdrawn. It starts over for all members when the term or the
//! voters change, and after the leader itself was paused. So there is at most one replacement per `dead_after`.
//!
//! A spare is a learner, so it follows the log already. One joint change promotes it and removes the dead voter, and
//! the number of voters never falls. The decision is checked again when its entry is appended, and is never forwarded.
//! A new leader decides from the replicated state and its own observations.
//!
//! The *roster* is the configuration and the members' metadata as of the last applied entry. A *chore* is work that a
//! leader does by itself, without a client's request.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use super::placement::keeps_placement;
use super::{Effect, Host, Output, Repair, Rules};
use crate::core::machine::Settings;
use crate::core::raft::{Index, MemberChange, NodeId, Term};
use crate::core::replica;

impl Repair {
    /// One change promotes the spare and removes the dead member, so that the number of voters never falls.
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
    suspects: BTreeMap<NodeId, Suspect>,
    /// The term and the voters under which the suspects were observed.
    observed_under: (Term, BTreeSet<NodeId>),
    /// The suspects whose wait is over.
    dead: BTreeSet<NodeId>,
    /// The spares that would get the votes of the dead, in a sharded cluster.
    successors: BTreeSet<NodeId>,
}

/// A member that gossip reports as dead, and from which the leader hears nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Suspect {
    /// Since when hint and silence agree.
    since: Duration,
    /// The entry that a spare must have: the commit index at that time, or at the latest repair that failed.
    goal: Index,
}

impl Steward {
    /// A packet shows that its sender is alive, whatever gossip says.
    pub(super) fn hear<H: Rules>(&mut self, peer: NodeId) {
        if H::packet_clears_suspicion() {
            self.suspects.remove(&peer);
        }
    }

    /// A repair has failed. Its spare may have stopped taking entries, and must not be chosen before a healthy one
    /// again.
    pub(super) fn require_of_spares(&mut self, committed: Index) {
        for suspect in self.suspects.values_mut() {
            suspect.goal = committed;
        }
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
        // Followers hear nothing from each other, so only a leader's silence is evidence.
        let may_watch = self.may_do_chores() || !H::suspects_only_while_leading();
        let watches = self.steward.settings.auto_replace && may_watch;
        // A member that has stopped watching goes on until it has dropped its suspects and reported that.
        if !watches && self.steward.suspects.is_empty() && self.steward.dead.is_empty() {
            return;
        }
        self.update_suspects(watches);
        self.report_dead(out);
    }

    /// Starts and ends the waits of the suspects. Unless this member `watches`, it keeps none.
    fn update_suspects(&mut self, watches: bool) {
        let node = self.replica.node();
        let configuration = node.configuration();
        let steward = &mut self.steward;

        let (term, voters) = &mut steward.observed_under;
        // Between two of its terms this member did not lead, and so could not hear the suspects.
        if *term != node.term() && H::suspects_only_while_leading() {
            steward.suspects.clear();
        }
        *term = node.term();
        if *voters != configuration.voters {
            voters.clone_from(&configuration.voters);
            // All waits start over, so that replacements come one at a time.
            if H::cools_down_after_change() {
                steward.suspects.clear();
            }
        }

        // Silence alone may be a cut link, so a member is a suspect only while gossip reports it too.
        let is_watched = |id: NodeId| watches && id != node.id() && configuration.contains(id);
        let is_hinted = |id: &NodeId| steward.hinted.contains(id) || !H::suspicion_needs_hint();
        steward.suspects.retain(|id, _| is_watched(*id) && (is_hinted(id) || !H::hint_can_be_withdrawn()));
        for id in configuration.members().filter(|id| is_watched(*id) && is_hinted(id)) {
            steward.suspects.entry(id).or_insert(Suspect { since: self.now, goal: node.commit_index() });
        }
    }

    /// Takes the suspects whose wait is over for dead, and reports any change among them or their successors.
    fn report_dead(&mut self, out: &mut Output) {
        let is_over = |suspect: &Suspect| self.now - suspect.since >= self.steward.settings.dead_after;
        let dead = self.steward.suspects.iter().filter(|(_, suspect)| is_over(suspect)).map(|(id, _)| *id);
        let dead: BTreeSet<NodeId> = dead.collect();
        debug_assert!(!dead.contains(&self.node().id()), "a member never suspects itself");

        // A sharded cluster moves a dead voter's replicas before the repair, so it must know the spare in advance.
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
        if steward.dead.is_empty() || !self.may_do_chores() {
            return None;
        }
        // Another change is under way, or not applied yet. The roster may then name the wrong spares.
        if configuration.is_joint() || *configuration != self.roster.configuration {
            return None;
        }

        // A data group may need the dead member for its quorum until the replica there has moved.
        let is_removable = |id: &NodeId| {
            !self.config.is_sharded || steward.released.contains(id) || !H::removal_waits_for_replicas()
        };
        // A replacement that needs a dead voter's acknowledgement commits only if that voter is alive after all.
        let living_voters = configuration.voters.difference(&steward.dead).count();
        let spare_for =
            |dead| self.spare_for(dead).filter(|_| 2 * living_voters > configuration.voters.len());
        let repairs = steward.dead.iter().copied().filter(is_removable).filter_map(|dead| {
            // A dead voter stays until a spare can take its vote. A dead learner is simply evicted.
            let spare = if configuration.is_voter(dead) { Some(spare_for(dead)?) } else { None };
            Some(Repair { dead, spare })
        });
        repairs.min_by_key(|repair| repair.spare.is_some())
    }

    /// A spare that works, keeps the placement, and has the entries that were committed when `dead` became a suspect.
    /// One in the region of `dead` comes first, and then one that holds replicas of data groups.
    fn spare_for(&self, dead: NodeId) -> Option<NodeId> {
        let goal = self.steward.suspects.get(&dead)?.goal;
        let progress = self.node().progress()?;
        let spares = self.roster.configuration.learners.iter().copied().filter(|id| {
            let has_caught_up = progress.get(id).is_some_and(|progress| progress.match_index >= goal);
            let changes = [MemberChange::Promote(*id), MemberChange::Remove(dead)];
            self.roster.is_spare(*id)
                && (has_caught_up || !H::spare_must_catch_up())
// A spare that is itself in trouble would leave the quorum as weak as it is.
                && !self.steward.hinted.contains(id)
                && !self.has_full_disk(*id)
                && !self.is_too_small(*id)
                && self.replica.objection(&changes, |peer| self.is_reachable(peer)).is_none()
// Its vote must not make the quorum depend on another region.
                && (keeps_placement(&self.roster, dead, *id) || !H::replacement_keeps_placement())
        });

        let is_far = |id: NodeId| self.roster.region(id) != self.roster.region(dead);
        spares.min_by_key(|id| (is_far(*id), self.steward.released.contains(id)))
    }
}
