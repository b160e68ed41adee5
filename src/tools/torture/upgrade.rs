//! `--upgrade-from`: a cluster whose members are upgraded and rolled back between the other faults.
//!
//! The member in the first slot never offers a higher feature level, so the way back stays open. After two thirds of the
//! run all members are upgraded, and the level must rise. The faults then go on, now with watchers and leases.

use std::fmt;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::error::{ClusterError, Error};
use super::kind::Kind;
use super::nemesis::Nemesis;

/// How long the level may take to rise without any fault.
const RAISE_TIMEOUT: Duration = Duration::from_secs(60);

/// What a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    Old,
    /// The new release with `--max-level 1`.
    Held,
    New,
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Release::Old => "the old release",
            Release::Held => "the new release with --max-level 1",
            Release::New => "the new release",
        })
    }
}

impl Nemesis<'_> {
    /// A random release that the member in `slot` may run now, other than `except`.
    pub(super) fn random_release(&mut self, slot: usize, except: Option<Release>) -> Release {
        if self.upgrade_at.is_none() {
            return Release::New;
        }
        let mut releases = vec![Release::Old, Release::Held, Release::New];
        releases.retain(|release| Some(*release) != except && (slot > 0 || *release != Release::New));
        *self.random.pick(&releases)
    }

    /// Stops or kills a member, and starts it with another release.
    async fn restart_with(&mut self, slot: usize, release: Release) -> Result<(), Error> {
        if self.random.chance(500) {
            self.members.stop(slot).await;
        } else {
            self.members.process(slot).kill().await;
        }
        self.members.install(slot, release)?;
        self.members.start(slot).await
    }

    /// Upgrades a member or rolls it back.
    pub(super) async fn switch_release(&mut self) -> Result<String, Error> {
        let slot = self.random_member();
        let before = self.members.slots[slot].release;
        let after = self.random_release(slot, Some(before));
        let what = self.announce(format!("{} goes from {before} to {after}", self.name(slot)));
        self.restart_with(slot, after).await.map(|()| what)
    }

    /// Upgrades all members one at a time, and waits until the level has risen.
    pub(super) async fn finish_upgrade(&mut self) -> Result<(), Error> {
        self.upgrade_at = None;
        let (from, what) = (self.recorder.now(), self.announce("all members are upgraded".to_owned()));
        let recorder = self.recorder.clone();
        let has_risen = || recorder.observe(|observed| observed.has_history());
        for slot in self.members.occupied().into_iter().rev() {
            if has_risen() {
                return Err(ClusterError::EarlyRaise { name: self.name(0) }.into());
            }
            if self.members.slots[slot].release != Release::New {
                self.restart_with(slot, Release::New).await?;
            }
        }
        let deadline = Instant::now() + RAISE_TIMEOUT;
        while !has_risen() {
            if Instant::now() > deadline {
                return Err(ClusterError::NoRaise(RAISE_TIMEOUT).into());
            }
            self.members.check()?;
            sleep(Duration::from_millis(50)).await;
        }
        (self.log)("the feature level has risen");
        recorder.fault(Kind::SwitchRelease.name(), what, from);
        Ok(())
    }
}
