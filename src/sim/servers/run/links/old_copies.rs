//! An operator copies the directories of a linked cluster, and later starts the whole cluster from them.
//!
//! The copy is a clone of the group, so its checks and its clients go back in time with it. The writes that the cluster
//! loses stay among those of the run. The other clusters may have them, and must then keep them.

use core::mem;

use super::Links;
use crate::core::apply::Flushable;
use crate::core::auth::Caller;
use crate::core::geo::{Command, Reply};
use crate::core::host::Rules;
use crate::core::machine::Level;
use crate::core::state_machine::{self, Proposal};
use crate::sim::links::PREFIX;
use crate::sim::servers::Situation;
use crate::sim::servers::run::group::Answer;
use crate::sim::servers::run::groups::Groups;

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
        self.unidentified.insert(at, None);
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

    /// Returns whether the cluster `at` has applied an `Identify` since it last started from a copy, and otherwise
    /// proposes one. A server does so before each link, so that a new prefix gets no origin that was used before.
    pub(super) fn identify_after_copy<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        at: u16,
    ) -> bool {
        let Some(attempt) = self.unidentified.get_mut(&at) else { return true };
        let group = groups.start(at);
        if let Some(ticket) = *attempt {
            let Some(answer) = group.take_answer(ticket) else { return false };
            if let Answer::Applied(_, response) = answer
                && let Some(Reply::Id(_)) = Command::reply(response)
            {
                self.unidentified.remove(&at);
                return true;
            }
        }
        let member = group.pick_member(&mut self.random);
        let command = Command::Identify(self.random.next_u64());
        let has_links = group.cluster.level_at(member) >= Some(Level::HISTORY);
        *attempt = has_links.then(|| group.submit(member, &command, &Caller::Anonymous));
        false
    }
}
