//! An operator changes the settings of members while the group runs, in either direction, and often just before a fault.

use alloc::vec::Vec;

use super::Group;
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::machine::Tables;
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::servers::run::plan::{Feature, QUOTA_BYTES, redraw_flags};
use crate::sim::servers::{Call, Situation};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Restarts a member with other flags. The others keep theirs until they restart too.
    pub(super) fn reconfigure(&mut self, id: NodeId) {
        self.count(Situation::Reconfigured);
        self.is_reconfigured = true;
        let live_bytes = self.cluster.reference().usage().live_bytes;
        let quota_bytes = *self.random.pick(&[live_bytes, live_bytes + 600, live_bytes + 3000, QUOTA_BYTES]);
        self.trace(format_args!("the flags change, with a quota of {quota_bytes} bytes"));
        let settings = self.cluster.settings_mut();
        redraw_flags(&mut self.random, settings);
        settings.set_quota(quota_bytes);
        self.crash(id);
        self.start(id);
        self.strike();
    }

    /// Half of the time, lets a change get some way, and then takes the leader out.
    pub(super) fn strike(&mut self) {
        if self.random.chance(500) {
            return;
        }
        for _ in 0..self.random.below(40) {
            let Some(action) = self.pick_work() else { break };
            self.perform(action);
        }
        let members: Vec<NodeId> = self.cluster.members().collect();
        let Some(leader) = self.cluster.leader() else { return };
        match self.random.below(4) {
            0 => self.crash(leader),
            1 => self.call(leader, Call::Resign),
            _ if self.has(Feature::LeaseReads) => self.pause_leader(members),
            _ => self.crash_all(),
        }
    }

    /// Restarts the new members that cannot hold the store, with the latest flags. Their finding tells an operator to.
    pub(super) fn enlarge_newcomers(&mut self) {
        for id in self.cluster.members().collect::<Vec<_>>() {
            if self.cluster.is_too_small_to_join(id) {
                self.trace(format_args!("{id} cannot hold the store, and gets the latest quota"));
                self.crash(id);
                self.start(id);
            }
        }
    }

    /// Restarts all members with the latest flags. The checks of a healthy group read those, and need space to write.
    pub(super) fn align_settings(&mut self) {
        if core::mem::take(&mut self.is_reconfigured) {
            for id in self.cluster.members().collect::<Vec<_>>() {
                self.crash(id);
            }
            self.recover();
        }
    }
}
