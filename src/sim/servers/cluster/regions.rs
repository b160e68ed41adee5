//! Advances all clocks together, as lease reads need it, and checks the decisions that leaders base on regions.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::Cluster;
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::host::admission::LogPosition;
use crate::core::raft::{Configuration, NodeId};
use crate::core::state_machine;
use crate::sim::servers::properties::{Checked, Property};
use crate::sim::servers::{Interval, Situation};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    /// The number of a member's region, if the cluster has regions.
    pub(in crate::sim::servers) fn region(&self, id: NodeId) -> Option<u64> {
        self.settings.region(id)
    }

    pub(super) fn pass(&mut self, interval: Interval) {
        for id in self.members().collect::<Vec<_>>() {
            self.advance_clock(id, interval.on_clock_of(id));
        }
    }

    /// A leader has decided to transfer leadership to the preferred region.
    pub(super) fn check_leader_move(&mut self, leader: NodeId, to: NodeId) -> Checked {
        self.checker.seen.push(Situation::LeaderMoved);
        let election = self.settings.timeouts.election;
        let last = self.servers.get(&to).map(|server| LogPosition::by(server.directory.disk.synced()).last);
        let process = self.process_mut(leader).expect("it runs");
        let is_fit = process.observer.preference().is_some_and(|(region, committed)| {
            process.apply.roster().region(to).as_deref() == Some(region.as_str())
                && last.is_none_or(|last| last >= committed)
        });
        Property::LeaderMoveTarget.require(is_fit, || {
            format!("{leader} moves leadership to {to}, which lags or is in another region")
        })?;
        // Frequent moves would cost more availability than the region gains.
        let Some(previous) = process.observer.moved_leader_at.replace(process.clock) else { return Ok(()) };
        let interval = process.clock - previous;
        Property::LeaderMovesApart
            .require(interval >= 10 * election, || format!("{leader} moves leadership twice in {interval:?}"))
    }

    /// A leader has appended a repair. If the old voters kept a quorum without some region, the new ones must too.
    pub(super) fn check_placement(
        &self,
        leader: NodeId,
        previous: &Configuration,
        next: &Configuration,
    ) -> Checked {
        let roster = self.process(leader).expect("it runs").apply.roster();
        next.voters.iter().filter_map(|id| roster.region(*id)).try_for_each(|lost| {
            let survives = |voters: &BTreeSet<NodeId>| {
                voters.iter().filter(|id| roster.region(**id).as_ref() != Some(&lost)).count()
                    > voters.len() / 2
            };
            Property::PlacementKept.require(survives(&next.voters) || !survives(&previous.voters), || {
                format!(
                    "{leader} chooses the voters {:?}, which do not survive the loss of {lost}",
                    next.voters
                )
            })
        })
    }
}
