//! The releases that members run, and the checks that a raise of the level spares the members at level 1.

use alloc::vec::Vec;

use super::{Cluster, UNCHECKED};
use crate::apply::Flushable;
use crate::codec::to_bytes;
use crate::host::metadata::advertised_level;
use crate::host::{Input, Request, Rules};
use crate::kv::{Command, MemberNote, Op};
use crate::machine::Level;
use crate::raft::{Bytes, Index, NodeId};
use crate::sim::servers::Release;
use crate::sim::servers::engine::meta;
use crate::sim::servers::properties::Checked;
use crate::state_machine;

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
    pub(super) fn note_raise(&mut self, leader: NodeId, index: Index) {
        let process = self.process(leader).expect("it runs");
        let is_unready = |id: &NodeId| {
            let has_advertised = process
                .apply
                .roster()
                .members
                .get(*id)
                .is_some_and(|note| advertised_level(note) >= Level::HISTORY);

            // The metadata is stale after a rollback, but the handshake tells the leader the member's real level.
            let is_connected_at_level_1 =
                self.release_at(*id).is_some_and(|release| release.max_level() == Level::FIRST)
                    && process.connections.contains(&(*id, self.servers[id].directory.runs));
            !has_advertised || is_connected_at_level_1
        };
        let members = process.host.replica().node().log().configuration_at(index).members();
        let unready: Vec<NodeId> = members.filter(is_unready).collect();
        self.checker.unready.extend(unready);
    }
}
