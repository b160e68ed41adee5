//! The nemesis: injects one random fault after another, with a recovery pause after each.
//!
//! The seed decides the kinds of fault, their order, their durations and, unless it is the leader, their victim. Their effects
//! depend on real processes and differ between runs.
//!
//! Left out: clock jumps, because members read only a monotonic clock.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::disk::SmallDisk;
use super::error::Error;
use super::history::Recorder;
use super::kind::Kind;
use super::members::{ELECTION_MS, Members};
use super::requests::{endpoint, within};
use super::spares::Spares;
use super::thread::StoppedThread;
use crate::lab::proxy::{LinkFaults, Proxy};
use crate::server::client::call;
use crate::server::node::EngineKind;
use crate::server::proto::{MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse, method};
use crate::sim::cluster::random::Random;

/// The injector of faults. It identifies a member by its slot.
pub(super) struct Nemesis<'a> {
    pub(super) members: &'a mut Members,
    pub(super) proxy: &'a Proxy,
    /// The first member's disk, if it could be mounted.
    pub(super) disk: Option<&'a SmallDisk>,
    pub(super) kinds: Vec<Kind>,
    pub(super) spares: Option<Spares>,
    /// When all members will be upgraded. Until then the cluster mixes releases.
    pub(super) upgrade_at: Option<Duration>,
    pub(super) random: Random,
    pub(super) recorder: Recorder,
    /// Receives the description of each fault.
    pub(super) log: &'a dyn Fn(&str),
    /// Set when the nemesis should stop.
    pub(super) stop: watch::Receiver<bool>,
}

/// How often the nemesis checks that no member has exited.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) const CUT: LinkFaults = LinkFaults { is_cut: true, ..LinkFaults::NONE };
const LOSSY: LinkFaults = LinkFaults { loss: 50, duplication: 200, reset: 2, ..LinkFaults::NONE };

pub(super) fn slow(milliseconds: u64) -> LinkFaults {
    LinkFaults { delay_max: Duration::from_millis(milliseconds), ..LinkFaults::default() }
}

/// The statuses of the members at these addresses that answer in time.
pub(super) async fn statuses(addresses: impl Iterator<Item = String>) -> Vec<StatusResponse> {
    let mut requests = JoinSet::new();
    for address in addresses {
        requests.spawn(timeout(STATUS_TIMEOUT, async move {
            let channel = endpoint(&address).connect().await.ok()?;
            call::<_, StatusResponse>(channel, method::maintenance::STATUS, StatusRequest {}).await.ok()
        }));
    }
    requests.join_all().await.into_iter().filter_map(|answer| answer.ok().flatten()).collect()
}

impl Nemesis<'_> {
    /// Injects faults until it is stopped, and heals each one.
    ///
    /// # Errors
    /// A member exits on its own or fails to restart, or the harness fails.
    pub(super) async fn run(&mut self) -> Result<(), Error> {
        self.wait(Duration::from_millis(500)).await?;
        if let Some(upgrade_at) = self.upgrade_at {
            while !self.is_stopped() && self.recorder.now() < upgrade_at {
                let is_switch = self.kinds.is_empty() || self.random.chance(600);
                let kind = if is_switch { Kind::SwitchRelease } else { *self.random.pick(&self.kinds) };
                self.inject_and_heal(kind).await?;
            }
            self.finish_upgrade().await?;
        }
        while !self.is_stopped() && !self.kinds.is_empty() {
            let kind = *self.random.pick(&self.kinds);
            self.inject_and_heal(kind).await?;
        }
        Ok(())
    }

    pub(super) async fn inject_and_heal(&mut self, kind: Kind) -> Result<(), Error> {
        let from = self.recorder.now();
        let what = self.inject(kind).await?;
        self.proxy.heal();
        self.members.revive().await?;
        self.recorder.fault(kind.name(), what, from);
        if self.spares.is_some() {
            self.check_members().await?;
        }
        let recovery = self.between(100, 1500);
        self.wait(recovery).await
    }

    pub(super) fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    /// Waits for `duration` or until the nemesis is stopped. Fails if a member exits meanwhile.
    pub(super) async fn wait(&mut self, duration: Duration) -> Result<(), Error> {
        let end = Instant::now() + duration;
        while Instant::now() < end && !self.is_stopped() {
            sleep(CHECK_INTERVAL.min(end.saturating_duration_since(Instant::now()))).await;
            self.members.check()?;
        }
        Ok(())
    }

    pub(super) fn between(&mut self, low_ms: u64, high_ms: u64) -> Duration {
        Duration::from_millis(self.random.between(low_ms, high_ms))
    }

    pub(super) fn name(&self, member: usize) -> String {
        self.members.slots[member].name.clone()
    }

    /// Logs the description of a fault that begins, and returns it.
    pub(super) fn announce(&self, what: String) -> String {
        let what = match self.members.cluster() {
            Some(cluster) => format!("in {cluster}, {what}"),
            None => what,
        };
        (self.log)(&what);
        what
    }

    pub(super) fn random_member(&mut self) -> usize {
        *self.random.pick(&self.members.occupied())
    }

    /// Picks a member and returns its description. Two times in three it is the leader, if there is one.
    pub(super) async fn victim(&mut self) -> (usize, String) {
        let leader = if self.random.chance(667) { self.leader().await } else { None };
        let victim = match leader {
            Some(leader) => leader,
            None => self.random_member(),
        };
        let name = self.name(victim);
        (victim, if leader.is_some() { format!("{name}, the leader,") } else { name })
    }

    pub(super) async fn statuses(&self) -> Vec<StatusResponse> {
        let occupied = self.members.occupied().into_iter();
        statuses(occupied.map(|slot| self.members.slots[slot].client_address.clone())).await
    }

    /// The leader of the latest term that a responding member knows.
    pub(super) async fn leader(&self) -> Option<usize> {
        let statuses = self.statuses().await;
        let latest =
            statuses.iter().filter(|status| status.leader > 0).max_by_key(|status| status.raft_term)?;
        self.proxy.slot(latest.leader)
    }

    /// Injects a fault, lets it last and returns its description. The caller heals it.
    async fn inject(&mut self, kind: Kind) -> Result<String, Error> {
        match kind {
            Kind::Kill => self.kill().await,
            Kind::PowerCut => self.cut_power().await,
            Kind::Pause => self.pause().await,
            Kind::Isolate => self.isolate().await,
            Kind::Split => self.split().await,
            Kind::Slow => self.delay_packets().await,
            Kind::Lossy => self.lose_packets().await,
            Kind::Hold => self.hold_packets().await,
            Kind::HuntLeaders => self.attack_leaders().await,
            Kind::RestlessVotes => self.restart_voters().await,
            Kind::ReplaceMember => self.replace_member().await,
            Kind::Wipe => self.wipe().await,
            Kind::SwitchRelease => self.switch_release().await,
            Kind::Stall => self.stall().await,
            Kind::DamageSnapshot => self.damage_snapshots().await,
            Kind::BlockSnapshot => self.block_snapshots().await,
            Kind::InterruptCopy => self.interrupt_copy().await,
            Kind::LoseVoters => self.lose_voters().await,
            Kind::CutLink => self.cut_link().await,
            Kind::Flap => self.flap().await,
            Kind::Transfer => self.transfer().await,
            Kind::CutRegion => self.cut_regions().await,
            Kind::CutPair => unreachable!("`linked` cuts the links between clusters"),
            Kind::DisturbStart | Kind::DisturbEtcd | Kind::Abort | Kind::Outrun | Kind::DisturbFinish => {
                unreachable!("`takeover` injects its own faults")
            }
            Kind::CrossAddresses => self.cross_addresses().await,
            Kind::RollingRestart => self.restart_in_turn().await,
            Kind::FullDisk => self.fill_disk().await,
            Kind::SlowDisks => self.slow_down_disks().await,
            Kind::ThinLinks => self.thin_links().await,
            Kind::Burst => self.send_bursts().await,
            Kind::BlackHole => self.swallow_bytes().await,
            Kind::OneWayDials => self.fail_dials().await,
            Kind::LargePackets => self.lose_large_packets().await,
            Kind::UnevenShares => self.share_unevenly().await,
            Kind::LongOutage => self.cause_long_outage().await,
        }
    }

    /// Waits for one to eight election timeouts.
    pub(super) async fn wait_for_elections(&mut self) -> Result<(), Error> {
        let duration = self.between(ELECTION_MS, 8 * ELECTION_MS);
        self.wait(duration).await
    }

    /// Kills a member and leaves it down for a while.
    async fn kill(&mut self) -> Result<String, Error> {
        let (victim, name) = self.victim().await;
        let down = self.between(0, 1500);
        let what = self.announce(format!("{name} is killed and restarted after {} ms", down.as_millis()));
        self.members.process(victim).kill().await;
        self.wait(down).await?;
        Ok(what)
    }

    /// Kills all members at once.
    async fn cut_power(&mut self) -> Result<String, Error> {
        let what = self.announce("all members are killed at once".to_owned());
        self.members.kill_all().await;
        Ok(what)
    }

    /// Partitions the members into two random sides.
    async fn split(&mut self) -> Result<String, Error> {
        let occupied = self.members.occupied();
        let group = loop {
            let group: Vec<bool> = self.members.slots.iter().map(|_| self.random.chance(500)).collect();
            // Neither side is empty, unless there is only one member.
            if occupied.len() < 2 || occupied.iter().any(|member| group[*member] != group[occupied[0]]) {
                break group;
            }
        };
        let names = |side| {
            let occupied = self.members.occupied().into_iter().filter(|member| group[*member] == side);
            occupied.map(|member| self.name(member)).collect::<Vec<_>>().join(" ")
        };
        let what = self.announce(format!("[{}] and [{}] are partitioned", names(true), names(false)));
        self.proxy.set(|from, to| (group[from] != group[to]).then_some(CUT));
        self.wait_for_elections().await?;
        Ok(what)
    }

    /// Delays the packets on all links.
    async fn delay_packets(&mut self) -> Result<String, Error> {
        let delay = self.random.between(10, 300);
        let what = self.announce(format!("packets are delayed by up to {delay} ms"));
        self.proxy.set(|_, _| Some(slow(delay)));
        self.wait_for_elections().await?;
        Ok(what)
    }

    /// Drops and duplicates packets on all links, and resets connections.
    async fn lose_packets(&mut self) -> Result<String, Error> {
        let what = self.announce("packets are dropped and duplicated, and connections are reset".to_owned());
        self.proxy.set(|_, _| Some(LOSSY));
        self.wait_for_elections().await?;
        Ok(what)
    }

    /// Makes about three links in ten hold their packets.
    async fn hold_packets(&mut self) -> Result<String, Error> {
        let held_links: Vec<bool> =
            (0..self.members.slots.len().pow(2)).map(|_| self.random.chance(300)).collect();
        let what = self.announce("some links hold their packets".to_owned());
        let members = self.members.slots.len();
        let held = LinkFaults { is_held: true, ..LinkFaults::default() };
        self.proxy.set(|from, to| held_links[from * members + to].then_some(held));
        self.wait_for_elections().await?;
        Ok(what)
    }

    /// Swaps the peer addresses of two slots, so that the peers that dial one reach the other.
    async fn cross_addresses(&mut self) -> Result<String, Error> {
        let (one, _) = self.victim().await;
        let others: Vec<_> = self.members.occupied().into_iter().filter(|slot| *slot != one).collect();
        // A single member swaps with the free slot.
        let other = if others.is_empty() { 1 - one } else { *self.random.pick(&others) };
        let what = self.announce(format!("{} and {} swap addresses", self.name(one), self.name(other)));
        self.proxy.cross([one, other]);
        self.wait_for_elections().await?;
        Ok(what)
    }

    /// Stops and starts each member in turn.
    async fn restart_in_turn(&mut self) -> Result<String, Error> {
        let what = self.announce("the members are restarted one at a time".to_owned());
        for member in self.members.occupied() {
            self.members.stop(member).await;
            self.members.start(member).await?;
        }
        Ok(what)
    }

    /// Fills the first member's disk for a while.
    async fn fill_disk(&mut self) -> Result<String, Error> {
        let full = self.between(1000, 6000);
        let Some(disk) = self.disk else { return Ok(String::new()) };
        let what = self.announce(format!("the disk of {} is full for {} ms", self.name(0), full.as_millis()));

        // The space is freed even if a member exits meanwhile.
        disk.fill();
        let waited = self.wait(full).await;
        disk.free();
        waited.map(|()| what)
    }

    /// Pauses a member. Half of the time the member is also isolated, so after resuming it does not learn at once that it
    /// was replaced.
    async fn pause(&mut self) -> Result<String, Error> {
        let (victim, name) = self.victim().await;
        let is_cut = self.random.chance(500);
        let still = self.between(if is_cut { 2 * ELECTION_MS } else { 100 }, self.pause_ms_max());
        let how = if is_cut { " and stays isolated for a while after it resumes" } else { "" };
        let what = self.announce(format!("{name} is paused for {} ms{how}", still.as_millis()));
        if is_cut {
            self.cut_off(victim);
        }
        self.members.process(victim).pause();
        self.wait(still).await?;
        self.members.process(victim).resume();
        let after = self.between(ELECTION_MS / 2, 2 * ELECTION_MS);
        self.wait(after).await?;
        Ok(what)
    }

    /// Stops one of a member's storage threads, often for longer than the member's watchdog allows.
    async fn stall(&mut self) -> Result<String, Error> {
        let (victim, _) = self.victim().await;
        let threads: &[&str] = match self.members.engine(victim) {
            EngineKind::Memory => &["log", "apply", "snapshots"],
            _ => &["log", "apply", "snapshots", "flush"],
        };
        let thread = *self.random.pick(threads);
        let duration = self.between(500, 5000);
        let stopped = self.members.process(victim).id().and_then(|id| StoppedThread::stop(id, thread));
        let name = self.name(victim);
        let what = self.announce(match stopped {
            Some(_) => format!("the {thread} thread of {name} is stopped for {} ms", duration.as_millis()),
            None => format!("the {thread} thread of {name} could not be stopped"),
        });
        self.wait(duration).await.map(|()| what)
    }

    pub(super) fn cut_off(&self, member: usize) {
        self.proxy.set(|from, to| (from == member || to == member).then_some(CUT));
    }

    async fn isolate(&mut self) -> Result<String, Error> {
        let (victim, name) = self.victim().await;
        let (hears, is_heard, how) = match self.random.below(4) {
            0 => (true, false, "can receive but not send"),
            1 => (false, true, "can send but not receive"),
            _ => (false, false, "is isolated"),
        };
        let what = self.announce(format!("{name} {how}"));
        self.proxy.set(|from, to| {
            let is_cut = (to == victim && !hears) || (from == victim && !is_heard);
            is_cut.then_some(CUT)
        });
        self.wait_for_elections().await?;
        Ok(what)
    }

    /// Asks the leader to transfer its leadership. Half of the time the leader stops receiving during the transfer, so it
    /// may get reads without knowing that it has a successor.
    async fn transfer(&mut self) -> Result<String, Error> {
        let is_cut = self.random.chance(500);
        let cut_after = self.between(0, 30);
        let leader = self.leader().await;
        let others: Vec<_> =
            self.members.occupied().into_iter().filter(|slot| Some(*slot) != leader).collect();
        let (Some(leader), false) = (leader, others.is_empty()) else {
            return Ok(self.announce("no transfer is possible without a leader and a follower".to_owned()));
        };
        let from = &self.members.slots[leader];
        let to = &self.members.slots[*self.random.pick(&others)];
        let how = if is_cut { " and stops receiving" } else { "" };
        let what = self.announce(format!("{} transfers the leadership to {}{how}", from.name, to.name));
        let request = MoveLeaderRequest { target_id: to.id.unwrap_or_default() };
        let channel = endpoint(&from.client_address).connect_lazy();
        let transfer = call::<_, MoveLeaderResponse>(channel, method::maintenance::MOVE_LEADER, request);
        // The delay widens the time in which the cut hits a transfer in progress.
        self.proxy.set(|_, to| (is_cut && to == leader).then_some(slow(20)));
        let cut = async {
            sleep(cut_after).await;
            self.proxy.set(|_, to| (is_cut && to == leader).then_some(CUT));
        };
        let (answer, ()) = tokio::join!(within(Duration::from_millis(3 * ELECTION_MS), transfer), cut);
        Ok(format!("{what}: {}", answer.as_ref().map_or_else(|status| status.message(), |_| "done")))
    }

    /// Kills, pauses or isolates several leaders in a row.
    async fn attack_leaders(&mut self) -> Result<String, Error> {
        let what = self.announce("one leader after another is killed, paused or isolated".to_owned());
        for _ in 0..self.random.between(3, 8) {
            let Some(leader) = self.leader().await else {
                self.wait(Duration::from_millis(ELECTION_MS / 5)).await?;
                continue;
            };
            match self.random.below(3) {
                0 => self.members.process(leader).kill().await,
                1 => self.members.process(leader).pause(),
                _ => self.cut_off(leader),
            }
            let pause = self.between(ELECTION_MS, 3 * ELECTION_MS);
            self.wait(pause).await?;
            self.members.revive().await?;
            self.proxy.heal();
        }
        Ok(what)
    }

    /// Restarts all members at once on a slow network, so that several campaign in one term. Then kills and restarts a
    /// member that has just voted, so that it gets a second vote request.
    async fn restart_voters(&mut self) -> Result<String, Error> {
        let what = self.announce("on a slow network, members are restarted just after they vote".to_owned());
        self.proxy.set(|_, _| Some(slow(ELECTION_MS / 2)));
        for _ in 0..self.random.between(2, 6) {
            self.members.kill_all().await;
            self.members.revive().await?;
            let end = Instant::now() + Duration::from_millis(6 * ELECTION_MS);
            let mut disturbed = 0;
            while Instant::now() < end && !self.is_stopped() {
                let statuses = self.statuses().await;
                let term = statuses.iter().map(|status| status.raft_term).max().unwrap_or(0);
                let is_in_term = |status: &&StatusResponse| status.raft_term == term;
                let voters: Vec<_> = statuses.iter().filter(is_in_term).collect();
                let ids =
                    voters.iter().filter_map(|status| status.header.as_ref()).map(|header| header.member_id);
                // Candidates enter a term before the members that vote for them.
                if voters.len() > 2 && term > disturbed {
                    disturbed = term;
                    let leader = voters.iter().map(|status| status.leader).max();
                    let others: Vec<_> = ids.filter(|id| Some(*id) != leader).collect();
                    if let Some(voter) = others.last().and_then(|id| self.proxy.slot(*id)) {
                        self.members.process(voter).kill().await;
                        self.members.start(voter).await?;
                    }
                }
                self.wait(Duration::from_millis(5)).await?;
            }
        }
        Ok(what)
    }
}
