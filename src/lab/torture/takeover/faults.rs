//! The faults that hit etcd, or a takeover at a chosen moment.
//!
//! A copy or a switch lasts only milliseconds here. So the leaders are looked up beforehand, and dkv's packets are
//! delayed meanwhile.

use std::time::Duration;

use super::command::Running;
use super::etcd::NAMES;
use super::operator::Operator;
use crate::lab::torture::Kind;
use crate::lab::torture::error::Error;
use crate::lab::torture::members::ELECTION_MS;
use crate::lab::torture::nemesis::slow;

/// The longest delay of dkv's packets while a fault waits for its moment.
pub(super) const DELAY_MS: u64 = 40;

/// A fault that takes effect at once. A number is a member of that store.
#[derive(Clone, Copy)]
pub(super) enum Strike {
    KillDkv(usize),
    PauseDkv(usize),
    IsolateDkv(usize),
    KillAllDkv,
    KillEtcd(usize),
    PauseEtcd(usize),
    KillAllEtcd,
    /// Only the command is killed.
    KillCommand,
}

impl Operator<'_> {
    /// Chooses a fault for a command, and slows dkv down. Also returns dkv's leader.
    pub(super) async fn aim(&mut self) -> (Strike, usize) {
        let leader = self.nemesis.leader().await.unwrap_or_default();
        let strike = match self.nemesis.random.below(10) {
            0..=2 => Strike::KillDkv(leader),
            3 => Strike::PauseDkv(leader),
            4 => Strike::IsolateDkv(leader),
            5 => Strike::KillAllDkv,
            6 => Strike::KillCommand,
            _ => self.aim_at_etcd().await,
        };
        self.nemesis.proxy.set(|_, _| Some(slow(DELAY_MS)));
        (strike, leader)
    }

    async fn aim_at_etcd(&mut self) -> Strike {
        let random = &mut self.nemesis.random;
        let any = random.below(NAMES.len() as u64) as usize;
        let victim = if random.chance(667) { self.etcd.leader().await.unwrap_or(any) } else { any };
        match random.below(5) {
            0 | 1 => Strike::KillEtcd(victim),
            2 | 3 => Strike::PauseEtcd(victim),
            _ => Strike::KillAllEtcd,
        }
    }

    /// Kills or pauses members of etcd for a while.
    pub(super) async fn disturb_etcd(&mut self) -> Result<(), Error> {
        let strike = self.aim_at_etcd().await;
        self.inject(Kind::DisturbEtcd, strike, "in etcd").await
    }

    /// Injects a fault while a command runs. Sometimes the command dies too, so that dkv must recover without it.
    pub(super) async fn disturb(
        &mut self,
        kind: Kind,
        strike: Strike,
        command: &mut Running,
        moment: &str,
    ) -> Result<(), Error> {
        if self.nemesis.random.chance(300) || matches!(strike, Strike::KillCommand) {
            command.kill();
        }
        self.inject(kind, strike, moment).await
    }

    /// Injects a fault, lets it last and heals it.
    async fn inject(&mut self, kind: Kind, strike: Strike, context: &str) -> Result<(), Error> {
        let from = self.nemesis.recorder.now();
        let what = self.nemesis.announce(format!("{context}, {}", self.describe(strike)));
        // After the switch, a pause in etcd excuses nothing.
        let pauses_source = matches!(strike, Strike::PauseEtcd(_)) && self.activity.switched_by.is_none();
        if pauses_source {
            self.set_source_stale_until(Duration::MAX);
        }
        match strike {
            Strike::KillDkv(member) => self.nemesis.members.process(member).kill().await,
            Strike::PauseDkv(member) => self.nemesis.members.process(member).pause(),
            Strike::IsolateDkv(member) => self.nemesis.cut_off(member),
            Strike::KillAllDkv => self.nemesis.members.kill_all().await,
            Strike::KillEtcd(member) => self.etcd.processes[member].kill().await,
            Strike::PauseEtcd(member) => self.etcd.processes[member].pause(),
            Strike::KillAllEtcd => self.etcd.kill_all().await,
            Strike::KillCommand => {}
        }
        let duration = match strike {
            // These are most dangerous if the victim returns after an election.
            Strike::PauseDkv(_) | Strike::IsolateDkv(_) | Strike::PauseEtcd(_) => {
                self.nemesis.between(ELECTION_MS, 4 * ELECTION_MS)
            }
            _ => self.nemesis.between(0, ELECTION_MS),
        };
        self.nemesis.wait(duration).await?;
        self.heal().await?;
        if pauses_source {
            // The member needs a moment to learn of its successor.
            self.set_source_stale_until(self.nemesis.recorder.now() + Duration::from_millis(ELECTION_MS));
        }
        self.nemesis.recorder.fault(kind.name(), what, from);
        Ok(())
    }

    fn set_source_stale_until(&self, time: Duration) {
        self.nemesis.recorder.observe(|observed| observed.source_stale_until = time);
    }

    fn describe(&self, strike: Strike) -> String {
        match strike {
            Strike::KillDkv(member) => format!("{} is killed", self.nemesis.name(member)),
            Strike::PauseDkv(member) => format!("{} is paused", self.nemesis.name(member)),
            Strike::IsolateDkv(member) => format!("{} is isolated", self.nemesis.name(member)),
            Strike::KillAllDkv => "all members of dkv are killed".to_owned(),
            Strike::KillEtcd(member) => format!("{} is killed", NAMES[member]),
            Strike::PauseEtcd(member) => format!("{} is paused", NAMES[member]),
            Strike::KillAllEtcd => format!("{} are killed", NAMES.join(" ")),
            Strike::KillCommand => "the command is killed".to_owned(),
        }
    }

    pub(super) async fn heal(&mut self) -> Result<(), Error> {
        self.nemesis.proxy.heal();
        self.etcd.revive()?;
        self.nemesis.members.revive().await
    }
}
