//! An operator copies the directories of a linked cluster, and later starts the whole cluster from them.
//!
//! The copy is a clone of the group, so its checks and its clients go back in time with it. The writes that the cluster
//! loses stay among those of the run. The other clusters may have them, and must then keep them.

use core::mem;

use super::Links;
use crate::apply::Flushable;
use crate::host::Rules;
use crate::sim::links::PREFIX;
use crate::sim::servers::Situation;
use crate::sim::servers::run::groups::Groups;
use crate::state_machine;

impl Links {
    /// Copies all directories of the cluster `at` while it runs.
    pub(super) fn copy<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        at: u16,
    ) {
        self.follow_logs(groups);
        let region = self.region(at);
        // A copy from before the first link is left to the model, whose operator identifies a cluster before each link.
        if !region.has_epochs() || region.state().space(PREFIX.as_bytes()).is_none() {
            return;
        }
        self.copies.insert(at, region.clone());
        groups.copies.insert(at, groups.all[&at].clone());
        self.journal.trace(format_args!("group {at}: its directories are copied"));
    }

    /// Stops the cluster `at`, and gives it its old copy if it has one. Its members then start at random times.
    pub(super) fn start_from_copy<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        at: u16,
    ) {
        self.follow_logs(groups);
        let Some((group, region)) = groups.copies.get(&at).cloned().zip(self.copies.get(&at).cloned()) else {
            return;
        };
        self.journal.count(Situation::OldCopy, 1);
        self.journal.trace(format_args!("group {at}: it starts from the copy"));
        self.old_starts += 1;
        let abandoned_group = mem::replace(groups.start(at), group);
        let abandoned_region = mem::replace(&mut self.regions[usize::from(at)], region);
        groups.start(at).crash_all();
        self.pullers.retain(|pulling| pulling.to != at);

        // The operator may use the same copy again, or go back to the directories that it has replaced.
        if self.random.chance(500) {
            groups.copies.insert(at, abandoned_group);
            self.copies.insert(at, abandoned_region);
        }
    }
}
