//! The releases that members run, and the checks that a raise of the level spares the members at level 1.

use alloc::format;
use alloc::vec::Vec;

use super::{Cluster, UNCHECKED};
use crate::core::apply::Flushable;
use crate::core::codec::to_bytes;
use crate::core::host::metadata::{advertised_level, is_newcomer};
use crate::core::host::{Input, Packet, Request, Rules};
use crate::core::kv::{Command, MemberNote, Op, View};
use crate::core::machine::Level;
use crate::core::raft::{Bytes, Configuration, Envelope, Index, Message, NodeId};
use crate::core::state_machine;
use crate::sim::servers::Release;
use crate::sim::servers::commands::needs_level_2;
use crate::sim::servers::engine::meta;
use crate::sim::servers::properties::{Checked, Property};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    /// The level that a running member has applied.
    #[must_use]
    pub fn level_at(&self, id: NodeId) -> Option<Level> {
        self.view(id).map(|view| meta(view).level)
    }

    /// The release that a member runs.
    pub(in crate::sim::servers) fn release_at(&self, id: NodeId) -> Option<Release> {
        self.servers.get(&id).filter(|server| server.process.is_some()).map(|server| server.release)
    }

    /// The release of a member's next start.
    pub(super) fn installed(&self, id: NodeId) -> Release {
        self.releases.get(&id).copied().unwrap_or(self.settings.release)
    }

    /// Rewrites the metadata of the initial members without their levels, as release 0.1.0 does at each start.
    pub(super) fn drop_advertisements(&mut self, id: NodeId) -> Checked {
        let roster = self.process(id).expect("it runs").apply.roster();
        let edits = self.settings.initial_members().filter_map(|member| {
            let known = roster.members.get(member)?.clone();
            let note = roster.note(member)?.to_bytes();
            let edit = (known != note).then_some(MemberNote { member, known: Some(known), note })?;
            let command = Bytes::from(to_bytes(&Command::new(Op::Note(edit))));
            Some((UNCHECKED | member.0, Request::Propose(command)))
        });
        let edits: Vec<_> = edits.collect();
        self.step(id, Input::Requests(edits))
    }

    /// A leader has appended a `Raise`. Notes the members that it knew, or could know, to be unable to read it.
    pub(super) fn note_raise(&mut self, leader: NodeId, index: Index) -> Checked {
        let process = self.process(leader).expect("it runs");
        let roster = process.apply.roster();
        let mut unready = Vec::new();
        for id in process.host.replica().node().log().configuration_at(index).members() {
            let has_advertised =
                roster.members.get(id).is_some_and(|note| advertised_level(note) >= Level::HISTORY);

            // The metadata is stale after a rollback, but the handshake tells the leader the member's real level.
            let is_connected_at_level_1 =
                self.release_at(id).is_some_and(|release| release.max_level() == Level::FIRST)
                    && process.connections.contains(&(id, self.servers[&id].directory.runs));
            if roster.is_newcomer(id) {
                let came_in_time = is_connected_at_level_1 && !self.checker.has_appended_raise;
                Property::OldMemberSpared.require(!came_in_time, || {
                    format!("{leader} raises the level, although {id} has connected at level 1")
                })?;
            } else if !has_advertised || is_connected_at_level_1 {
                unready.push(id);
            }
        }
        self.checker.unready.extend(unready);
        self.checker.has_appended_raise = true;
        Ok(())
    }

    /// Whether any leader has appended a `Raise`.
    pub(in crate::sim::servers) fn has_appended_raise(&self) -> bool {
        self.checker.has_appended_raise
    }

    /// Checks that a packet brings nothing of level 2 to a member that has only ever run the old release.
    pub(super) fn check_readable(&self, packet: &Packet) -> Checked {
        let Packet::Raft { envelope: Envelope { from, to, message, .. }, .. } = packet else { return Ok(()) };
        if !self.checker.always_old.contains(to) {
            return Ok(());
        }
        // A member that is rolled back during a raise may erase the flag by which an initial member is a newcomer.
        let is_initial = to.0 <= self.settings.members;
        if self.checker.has_rolled_back && is_initial && !is_newcomer(self.reference().members(), *to) {
            return Ok(());
        }
        let is_unreadable = match message {
            Message::AppendEntries { entries, .. } => entries.iter().any(needs_level_2),
            Message::InstallSnapshot { snapshot, .. } => {
                self.checker.raised_at.is_some_and(|at| at <= snapshot.last.index)
            }
            _ => false,
        };
        Property::OldMemberSpared.require(!is_unreadable, || {
            format!("{from} sends level 2 to {to}, which has never been able to read it")
        })
    }

    /// Whether a member has ever run.
    pub(in crate::sim::servers) fn has_started(&self, id: NodeId) -> bool {
        self.servers.contains_key(&id) || self.retired.contains(&id)
    }

    /// The level that a healthy cluster of these members must reach. Returns `None` if one that counts is down.
    pub(super) fn agreed_level(&self, configuration: &Configuration) -> Option<Level> {
        let has_older_release =
            configuration.members().any(|id| self.release_at(id) == Some(Release::Second));
        let is_counted = |id: &NodeId| {
            has_older_release || self.has_started(*id) || !is_newcomer(self.reference().members(), *id)
        };
        let max_level = |id: NodeId| self.release_at(id).map(|release| self.settings.max_level(release));
        configuration.members().filter(is_counted).map(max_level).min().flatten()
    }
}
