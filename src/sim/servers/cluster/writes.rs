//! Inspects the entries that a leader appends.

use alloc::format;
use core::time::Duration;

use crate::core::host::{Host, Rules};
use crate::core::machine::Command;
use crate::core::raft::{Bytes, Configuration, Index, NodeId, Payload, Raft, Write};
use crate::core::state_machine;
use crate::sim::servers::commands::level_2_command;
use crate::sim::servers::properties::{Checked, Property};
use crate::sim::servers::server::Process;

/// The entry with which a leader proposes to raise the level, if this write has one.
pub(super) fn appended_raise<H: Rules>(host: &Host<Raft, H>, write: &Write<Bytes>) -> Option<Index> {
    let node = host.replica().node();
    let mut own = write.entries.iter().filter(|entry| node.is_leader() && entry.id.term == node.term());
    own.find(|entry| matches!(level_2_command(entry), Some(Command::Raise { .. })))
        .map(|entry| entry.id.index)
}

/// The configurations before and after the change that a leader appends with this write, if it has one.
pub(super) fn appended_change<H: Rules>(
    host: &Host<Raft, H>,
    write: &Write<Bytes>,
) -> Option<(Configuration, Configuration)> {
    let node = host.replica().node();
    let mut own = write.entries.iter().filter(|entry| node.is_leader() && entry.id.term == node.term());
    own.find_map(|entry| {
        let Payload::Configuration(next) = &entry.payload else { return None };
        Some((
            Configuration::clone(node.log().configuration_at(Index(entry.id.index.0 - 1))),
            Configuration::clone(next),
        ))
    })
}

/// Checks the entries that a leader appends of its own accord.
pub(super) fn check_write<E, H: Rules, M: state_machine::Rules>(
    process: &Process<E, H, M>,
    write: &Write<Bytes>,
    election: Duration,
) -> Checked {
    let node = process.host.replica().node();
    let mut own = write.entries.iter().filter(|entry| node.is_leader() && entry.id.term == node.term());
    own.try_for_each(|entry| match &entry.payload {
        Payload::Noop => Ok(()),
        Payload::Command(_) => Property::FullDiskRefuses
            .require(!process.is_disk_full, || format!("{} appended {} to a full disk", node.id(), entry.id)),
        Payload::Configuration(next) => {
            // A joint configuration cannot commit without a quorum of the new voters, so the cluster would be stuck in
            // it.
            let is_heard = |id: &&NodeId| {
                **id == node.id()
                    || process.seen.get(id).is_some_and(|(at, _)| process.clock <= *at + 2 * election)
            };
            let has_quorum = 2 * next.voters.iter().filter(is_heard).count() > next.voters.len();
            Property::QuorumReachable.require(!next.is_joint() || has_quorum, || {
                format!(
                    "{} changed the voters to {:?} without recent contact with a quorum of them",
                    node.id(),
                    next.voters
                )
            })
        }
    })
}
