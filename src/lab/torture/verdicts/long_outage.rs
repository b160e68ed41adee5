//! `long-outage`: a fault that outlasts the bound of the verdict. Most others end before a member must notice them.

use std::time::Duration;

use super::PATIENCE;
use super::checker::{NOTICE_BOUND, UNIT};
use crate::lab::torture::error::Error;
use crate::lab::torture::members::Members;
use crate::lab::torture::nemesis::{CUT, Nemesis};
use crate::lab::torture::thread::StoppedThread;

/// A polite client's first call fails, the bound passes, and a few polls follow.
const DURATION: Duration = PATIENCE.saturating_add(NOTICE_BOUND).saturating_add(UNIT.saturating_mul(2));

impl Nemesis<'_> {
    /// Keeps one member or all from serving, through the network or through a hung disk.
    pub(in crate::lab::torture) async fn cause_long_outage(&mut self) -> Result<String, Error> {
        let (victim, name) = self.victim().await;
        let thread = *self.random.pick(&["log", "apply"]);
        let hits_all = self.random.chance(500);
        // Release 0.1.0 does not survive a stalled thread.
        let may_stall = self.random.chance(500) && self.members.old_release().is_none();
        let victims = if hits_all { self.members.occupied() } else { vec![victim] };
        let stopped = if may_stall { stop_threads(self.members, &victims, thread) } else { Vec::new() };

        let who = if hits_all { "every member" } else { &name };
        let how = if stopped.is_empty() {
            self.proxy.set(|from, to| (victims.contains(&from) || victims.contains(&to)).then_some(CUT));
            "is isolated".to_owned()
        } else {
            format!("has a stopped {thread} thread")
        };
        let what = self.announce(format!("{who} {how} for {} ms", DURATION.as_millis()));
        self.wait(DURATION).await.map(|()| what)
    }
}

/// The result is empty if `ptrace` is not available.
fn stop_threads(members: &mut Members, slots: &[usize], thread: &str) -> Vec<StoppedThread> {
    let processes = slots.iter().filter_map(|slot| members.process(*slot).id());
    processes.filter_map(|process| StoppedThread::stop(process, thread)).collect()
}
