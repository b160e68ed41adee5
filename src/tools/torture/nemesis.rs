//! What is done to the cluster: one fault after the other, drawn from the seed, with calm in between.
//!
//! The seed decides which faults there are, in which order, for how long and, where it is not the leader, to whom. What
//! they hit depends on real processes, and is another thing each time.
//!
//! Left out: clocks that jump, of which members read none but the one that counts from their start.

use std::fmt;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Trouble;
use super::history::Recorder;
use super::members::{ELECTION_MS, Members, SmallDisk};
use super::requests::endpoint;
use crate::api::messages::{StatusRequest, StatusResponse};
use crate::client::call;
use crate::cluster::random::Random;
use crate::tools::proxy::{Links, Weather};

/// What can be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Kind {
    /// A process is killed, and started again
    Kill,
    /// All are killed at once, as when the power fails
    PowerCut,
    /// A process stands still for a while
    Pause,
    /// A member is cut off, in both directions or in one
    Isolate,
    /// The members fall apart into two groups
    Split,
    /// Packets take their time, and overtake each other
    Slow,
    /// Packets are lost and doubled, and connections break
    Lossy,
    /// Packets on some ways are held up, and arrive later
    Hold,
    /// Whoever leads is killed, paused or cut off, and then the next one
    HuntLeaders,
    /// Members vote on a slow network while they are killed and started again
    RestlessVotes,
    /// Each member is stopped and started in its turn
    RollingRestart,
    /// A disk has no room
    FullDisk,
    /// A new member joins, and another one is removed
    ReplaceMember,
}

impl Kind {
    /// As it is named on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Kill => "kill",
            Kind::PowerCut => "power-cut",
            Kind::Pause => "pause",
            Kind::Isolate => "isolate",
            Kind::Split => "split",
            Kind::Slow => "slow",
            Kind::Lossy => "lossy",
            Kind::Hold => "hold",
            Kind::HuntLeaders => "hunt-leaders",
            Kind::RestlessVotes => "restless-votes",
            Kind::RollingRestart => "rolling-restart",
            Kind::FullDisk => "full-disk",
            Kind::ReplaceMember => "replace-member",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Who does it.
pub(super) struct Nemesis<'a> {
    pub(super) members: &'a mut Members,
    pub(super) links: &'a Links,
    /// The first member's, if it could be mounted.
    pub(super) disk: Option<&'a SmallDisk>,
    pub(super) kinds: Vec<Kind>,
    pub(super) random: Random,
    pub(super) recorder: Recorder,
    /// Told what is done.
    pub(super) tell: &'a dyn Fn(&str),
    /// Whether it is to come to an end.
    pub(super) stop: watch::Receiver<bool>,
}

/// How often it is looked whether all members are there.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// A member that does not say by then who leads is not asked for longer.
const STATUS_PATIENCE: Duration = Duration::from_millis(200);

const CUT: Weather =
    Weather { is_cut: true, is_held: false, delay_max: Duration::ZERO, loss: 0, doubling: 0, breaking: 0 };
const LOSSY: Weather = Weather {
    is_cut: false,
    is_held: false,
    delay_max: Duration::ZERO,
    loss: 50,
    doubling: 200,
    breaking: 2,
};

fn slow(milliseconds: u64) -> Weather {
    Weather { delay_max: Duration::from_millis(milliseconds), ..Weather::default() }
}

/// What the members at these places say of themselves, if they answer.
async fn statuses(places: impl Iterator<Item = String>) -> Vec<StatusResponse> {
    let mut asked = JoinSet::new();
    for place in places {
        asked.spawn(timeout(STATUS_PATIENCE, async move {
            let channel = endpoint(&place).connect().await.ok()?;
            call::<_, StatusResponse>(channel, "/etcdserverpb.Maintenance/Status", StatusRequest {})
                .await
                .ok()
        }));
    }
    asked.join_all().await.into_iter().filter_map(|answer| answer.ok().flatten()).collect()
}

impl Nemesis<'_> {
    /// Does one thing after the other until it is told to stop, and leaves all in order.
    ///
    /// # Errors
    /// A member has ended by itself or does not start again, or the machine does not cooperate.
    pub(super) async fn run(&mut self) -> Result<(), Trouble> {
        self.rest(Duration::from_millis(500)).await?;
        while !self.is_over() && !self.kinds.is_empty() {
            let kind = *self.random.pick(&self.kinds);
            let from = self.recorder.now();
            let what = self.inflict(kind).await?;
            self.links.set(|_, _| Some(Weather::default()));
            self.members.revive().await?;
            self.recorder.fault(kind.name(), what, from);
            let calm = self.between(100, 1500);
            self.rest(calm).await?;
        }
        Ok(())
    }

    pub(super) fn is_over(&self) -> bool {
        *self.stop.borrow()
    }

    /// Lets time pass, unless it is over, and looks after the members.
    pub(super) async fn rest(&mut self, duration: Duration) -> Result<(), Trouble> {
        let end = Instant::now() + duration;
        while Instant::now() < end && !self.is_over() {
            sleep(LOOK_EVERY.min(end.saturating_duration_since(Instant::now()))).await;
            self.members.check()?;
        }
        Ok(())
    }

    fn between(&mut self, low_ms: u64, high_ms: u64) -> Duration {
        Duration::from_millis(self.random.between(low_ms, high_ms))
    }

    pub(super) fn name(&self, member: usize) -> String {
        self.members.all[member].name.clone()
    }

    /// Says what is done, from now on.
    pub(super) fn tell(&self, what: String) -> String {
        (self.tell)(&what);
        what
    }

    pub(super) fn anybody(&mut self) -> usize {
        *self.random.pick(&self.members.present())
    }

    /// The leader two times out of three, if one is found, and how to speak of it.
    async fn victim(&mut self) -> (usize, String) {
        let leader = if self.random.chance(667) { self.leader().await } else { None };
        let victim = match leader {
            Some(leader) => leader,
            None => self.anybody(),
        };
        let name = self.name(victim);
        (victim, if leader.is_some() { format!("{name}, the leader,") } else { name })
    }

    async fn statuses(&self) -> Vec<StatusResponse> {
        let present = self.members.present().into_iter();
        statuses(present.map(|place| self.members.all[place].clients.clone())).await
    }

    /// Whom the members follow, in the latest term that any of them knows; of those that answer.
    pub(super) async fn leader(&self) -> Option<usize> {
        let statuses = self.statuses().await;
        let latest =
            statuses.iter().filter(|status| status.leader > 0).max_by_key(|status| status.raft_term)?;
        self.links.place(latest.leader)
    }

    /// Does something for a while. What was done to links and processes may be left as it is.
    async fn inflict(&mut self, kind: Kind) -> Result<String, Trouble> {
        match kind {
            Kind::Kill => {
                let ((victim, name), down) = (self.victim().await, self.between(0, 1500));
                let what = self.tell(format!("{name} is killed, and started after {} ms", down.as_millis()));
                self.members.kill(victim).await;
                self.rest(down).await?;
                Ok(what)
            }
            Kind::PowerCut => {
                let what = self.tell("all are killed at once".to_owned());
                self.cut_power().await;
                Ok(what)
            }
            Kind::Pause => self.pause().await,
            Kind::Isolate => self.isolate().await,
            Kind::Split => {
                let present = self.members.present();
                let group = loop {
                    let group: Vec<bool> = self.members.all.iter().map(|_| self.random.chance(500)).collect();
                    // Somebody is on each side, if there are two.
                    if present.len() < 2 || present.iter().any(|member| group[*member] != group[present[0]]) {
                        break group;
                    }
                };
                let names = |side| {
                    let present = self.members.present().into_iter().filter(|member| group[*member] == side);
                    present.map(|member| self.name(member)).collect::<Vec<_>>().join(" ")
                };
                let what = self.tell(format!("[{}] and [{}] are cut apart", names(true), names(false)));
                self.links.set(|from, to| (group[from] != group[to]).then_some(CUT));
                self.rest_for_elections().await?;
                Ok(what)
            }
            Kind::Slow => {
                let delay = self.random.between(10, 300);
                let what = self.tell(format!("packets take up to {delay} ms"));
                self.links.set(|_, _| Some(slow(delay)));
                self.rest_for_elections().await?;
                Ok(what)
            }
            Kind::Lossy => {
                let what = self.tell("packets are lost and doubled, and connections break".to_owned());
                self.links.set(|_, _| Some(LOSSY));
                self.rest_for_elections().await?;
                Ok(what)
            }
            Kind::Hold => {
                let ways: Vec<bool> =
                    (0..self.members.all.len().pow(2)).map(|_| self.random.chance(300)).collect();
                let what = self.tell("packets on some ways are held up".to_owned());
                let members = self.members.all.len();
                let held = Weather { is_held: true, ..Weather::default() };
                self.links.set(|from, to| ways[from * members + to].then_some(held));
                self.rest_for_elections().await?;
                Ok(what)
            }
            Kind::HuntLeaders => self.hunt().await,
            Kind::RestlessVotes => self.disturb_votes().await,
            Kind::ReplaceMember => self.replace_member().await,
            Kind::RollingRestart => {
                let what = self.tell("each is stopped and started in its turn".to_owned());
                for member in self.members.present() {
                    self.members.stop(member).await;
                    self.members.spawn(member)?;
                    self.members.serves(member).await?;
                }
                Ok(what)
            }
            Kind::FullDisk => {
                let (Some(disk), full) = (self.disk, self.between(1000, 6000)) else {
                    return Ok(String::new());
                };
                let what =
                    self.tell(format!("the disk of {} is full for {} ms", self.name(0), full.as_millis()));
                disk.fill();
                let rested = self.rest(full).await;
                disk.free();
                rested.map(|()| what)
            }
        }
    }

    /// Long enough for elections, mostly.
    async fn rest_for_elections(&mut self) -> Result<(), Trouble> {
        let duration = self.between(ELECTION_MS, 8 * ELECTION_MS);
        self.rest(duration).await
    }

    /// Has a member stand still for a while. Half of the time it is cut off too, and finds out later than that it goes on that
    /// others have done so without it.
    async fn pause(&mut self) -> Result<String, Trouble> {
        let ((victim, name), is_cut) = (self.victim().await, self.random.chance(500));
        let still = self.between(if is_cut { 2 * ELECTION_MS } else { 100 }, 4 * ELECTION_MS);
        let how = if is_cut { ", and is cut off until it has gone on for a while" } else { "" };
        let what = self.tell(format!("{name} stands still for {} ms{how}", still.as_millis()));
        if is_cut {
            self.cut_off(victim);
        }
        self.members.pause(victim);
        self.rest(still).await?;
        self.members.resume(victim);
        let after = self.between(ELECTION_MS / 2, 2 * ELECTION_MS);
        self.rest(after).await?;
        Ok(what)
    }

    fn cut_off(&self, member: usize) {
        self.links.set(|from, to| (from == member || to == member).then_some(CUT));
    }

    async fn isolate(&mut self) -> Result<String, Trouble> {
        let (victim, name) = self.victim().await;
        let (hears, is_heard, how) = match self.random.below(4) {
            0 => (true, false, "hears the others and is not heard"),
            1 => (false, true, "is heard and hears nobody"),
            _ => (false, false, "is cut off"),
        };
        let what = self.tell(format!("{name} {how}"));
        self.links.set(|from, to| {
            let is_cut = to == victim && !hears || from == victim && !is_heard;
            is_cut.then_some(CUT)
        });
        self.rest_for_elections().await?;
        Ok(what)
    }

    /// One leader after the other.
    async fn hunt(&mut self) -> Result<String, Trouble> {
        let what = self.tell("leaders are hunted".to_owned());
        for _ in 0..self.random.between(3, 8) {
            let Some(leader) = self.leader().await else {
                self.rest(Duration::from_millis(ELECTION_MS / 5)).await?;
                continue;
            };
            match self.random.below(3) {
                0 => self.members.kill(leader).await,
                1 => self.members.pause(leader),
                _ => self.cut_off(leader),
            }
            let pause = self.between(ELECTION_MS, 3 * ELECTION_MS);
            self.rest(pause).await?;
            self.members.revive().await?;
            self.links.set(|_, _| Some(Weather::default()));
        }
        Ok(what)
    }

    async fn cut_power(&mut self) {
        for member in self.members.present() {
            self.members.kill(member).await;
        }
    }

    /// Has all start at once on a slow network, so that several ask for votes in the same term, and kills whoever has just
    /// voted: it is asked again when it is back.
    async fn disturb_votes(&mut self) -> Result<String, Trouble> {
        let what = self.tell("on a slow network, whoever has just voted is killed and started".to_owned());
        self.links.set(|_, _| Some(slow(ELECTION_MS / 2)));
        for _ in 0..self.random.between(2, 6) {
            self.cut_power().await;
            self.members.revive().await?;
            let (end, mut disturbed) = (Instant::now() + Duration::from_millis(6 * ELECTION_MS), 0);
            while Instant::now() < end && !self.is_over() {
                let statuses = self.statuses().await;
                let term = statuses.iter().map(|status| status.raft_term).max().unwrap_or(0);
                let is_there = |status: &&StatusResponse| status.raft_term == term;
                let voters: Vec<_> = statuses.iter().filter(is_there).collect();
                let ids =
                    voters.iter().filter_map(|status| status.header.as_ref()).map(|header| header.member_id);
                // Those who ask are in the term before those who vote.
                if voters.len() > 2 && term > disturbed {
                    disturbed = term;
                    let leader = voters.iter().map(|status| status.leader).max();
                    let others: Vec<_> = ids.filter(|id| Some(*id) != leader).collect();
                    if let Some(voter) = others.last().and_then(|id| self.links.place(*id)) {
                        self.members.kill(voter).await;
                        self.members.spawn(voter)?;
                        self.members.serves(voter).await?;
                    }
                }
                self.rest(Duration::from_millis(5)).await?;
            }
        }
        Ok(what)
    }
}
