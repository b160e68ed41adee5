//! `--upgrade-from`: a cluster whose members are upgraded and rolled back between the other faults.
//!
//! The member in the first slot never offers a higher feature level than the old release, so a rollback stays possible.
//! After two thirds of the run all members are upgraded, and the faults go on. From release 0.1.0 the level must rise at
//! that point, and watchers and leases begin. From a later release they run from the start.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::error::{ClusterError, Error, HarnessError};
use super::kind::Kind;
use super::nemesis::Nemesis;

/// How long the level may take to rise without any fault.
const RAISE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the old program may take to print its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(60);

/// The release on which the cluster starts.
#[derive(Clone)]
pub(super) struct OldRelease {
    pub(super) program: PathBuf,
    pub(super) version: String,
}

impl OldRelease {
    /// Asks a program for its version.
    pub(super) async fn identify(program: &Path) -> Result<OldRelease, HarnessError> {
        let failure = |reason| HarnessError::OldVersion { program: program.to_owned(), reason };
        let output = Command::new(program).arg("--version").stdin(Stdio::null()).kill_on_drop(true).output();
        let output = timeout(VERSION_TIMEOUT, output)
            .await
            .map_err(|_| failure(format!("no answer within {VERSION_TIMEOUT:?}")))?
            .map_err(|error| failure(error.to_string()))?;
        let text = String::from_utf8_lossy(&output.stdout);
        match text.strip_prefix("dkv ").and_then(|rest| rest.split_whitespace().next()) {
            Some(version) => Ok(OldRelease { program: program.to_owned(), version: version.to_owned() }),
            None => Err(failure(format!("it printed {:?}", text.lines().next().unwrap_or_default()))),
        }
    }

    fn is_first(&self) -> bool {
        self.version == "0.1.0"
    }

    /// The highest feature level that the release supports.
    fn level(&self) -> u8 {
        match self.version.as_str() {
            "0.1.0" => 1,
            "0.1.1" => 2,
            "0.1.2" => 3,
            _ => 4,
        }
    }

    /// Whether the release has no known bug that this fault triggers.
    pub(super) fn tolerates(&self, kind: Kind) -> bool {
        !(self.is_first() && kind.breaks_first_release())
    }
}

/// What a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    Old,
    /// The new release with this `--max-level`.
    Held(u8),
    New,
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Release::Old => f.write_str("the old release"),
            Release::Held(level) => write!(f, "the new release with --max-level {level}"),
            Release::New => f.write_str("the new release"),
        }
    }
}

impl Nemesis<'_> {
    /// A random release that the member in `slot` may run now, other than `except`.
    pub(super) fn random_release(&mut self, slot: usize, except: Option<Release>) -> Release {
        let Some(old) = self.upgrade_at.and(self.members.old_release()) else { return Release::New };
        let mut releases = match (old.level(), slot) {
            (level, 0) => vec![Release::Old, Release::Held(level)],
            (level, _) => vec![Release::Old, Release::Held(level), Release::New],
        };
        releases.retain(|release| Some(*release) != except);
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

    /// Upgrades all members one at a time, and waits until the cluster has accepted a watch or a lease.
    pub(super) async fn finish_upgrade(&mut self) -> Result<(), Error> {
        self.upgrade_at = None;
        let from = self.recorder.now();
        let what = self.announce("all members are upgraded".to_owned());
        let recorder = self.recorder.clone();
        let has_risen = || recorder.observe(|observed| observed.has_history());
        let must_rise = self.members.old_release().is_some_and(OldRelease::is_first);
        for slot in self.members.occupied().into_iter().rev() {
            if must_rise && has_risen() {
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
        if must_rise {
            (self.log)("the feature level has risen");
        }
        recorder.fault(Kind::SwitchRelease.name(), what, from);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_held_at_the_level_of_the_old_release() {
        let level =
            |version: &str| OldRelease { program: PathBuf::new(), version: version.to_owned() }.level();
        assert_eq!(["0.1.0", "0.1.1", "0.1.2", "0.1.3"].map(level), [1, 2, 3, 4]);
    }
}
