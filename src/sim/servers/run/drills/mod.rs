//! Drills: one fault or one operator's task, on a copy of a recovered cluster.
//!
//! Under random faults almost any request may fail and any timer may be late, so those checks cannot require a
//! particular answer. A drill controls every event, so it can require one. It starts from the members, engines, limits
//! and data that its seed has produced, and the cluster's other properties still apply. The run goes on without the
//! copy.

/// Ends the drill with this message, unless the condition holds.
macro_rules! require {
    ($holds:expr, $($message:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(alloc::format!($($message)+));
        }
    };
}

mod connections;
mod disks;
mod failover;
mod floods;
mod lags;
mod leaders;
mod leases;
mod members;
mod memory;
mod outages;
mod paced;
mod paths;
mod quota;
mod slow_disks;
mod space;
mod timers;
mod watches;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use core::time::Duration;

use super::group::Group;
use super::plan::{DRAIN_STEPS_MAX, RECOVERY_HEARTBEATS_MAX, TIMEOUTS};
use super::report::Journal;
use super::verdicts::Verdicts;
use crate::core::apply::Flushable;
use crate::core::host::{Outcome, Reply, Rules, Ticket};
use crate::core::machine::Level;
use crate::core::raft::{Bytes, Node, NodeId, Raft};
use crate::core::random::Random;
use crate::core::state_machine;
use crate::sim::servers::{Action, Call, Cluster, Interval, Property, Settings, Situation, Worker};

/// The run's own tickets are lower.
const FIRST_TICKET: Ticket = 1 << 40;

/// Durations in heartbeat intervals.
const SECOND: u64 = beats_in(Duration::from_secs(1));
const ELECTION: u64 = beats_in(TIMEOUTS.election);
const REQUEST_TIMEOUT: u64 = beats_in(TIMEOUTS.patience);

const fn beats_in(duration: Duration) -> u64 {
    (duration.as_millis() / TIMEOUTS.heartbeat.as_millis()) as u64
}

/// The error says which expectation has failed.
type Result<T = ()> = core::result::Result<T, String>;

/// One kind of drill.
struct Kind<D> {
    /// What a run of it counts as.
    situation: Situation,
    /// The property that a failed expectation violates.
    property: Property,
    /// Whether the cluster has the members and the level that it needs.
    suits: bool,
    steps: fn(&mut D) -> Result,
}

struct Drill<E, H, M: state_machine::Rules> {
    cluster: Cluster<E, H, M>,
    verdicts: Verdicts,
    journal: Journal,
    random: Random,
    /// The voters at the start. All of them run.
    voters: Vec<NodeId>,
    stalled: Vec<(NodeId, Worker)>,
    /// The number of heartbeat intervals since the start.
    now: u64,
    /// The number of deliveries and steps of workers since the start.
    work: u64,
    /// How many further fetches of purged entries are lost.
    lost_fetches: u64,
    last_ticket: Ticket,
    outcomes: BTreeMap<Ticket, Outcome>,
}

/// Runs one of the drills that suit a quiescent group.
pub(super) fn run<E: Flushable, H: Rules, M: state_machine::Rules>(group: &Group<E, H, M>, seed: u64) {
    run_one_of(group, seed, suited_drills);
}

/// Runs the drill of the verdict on a quiescent group.
pub(super) fn run_outage<E: Flushable, H: Rules, M: state_machine::Rules>(group: &Group<E, H, M>, seed: u64) {
    run_one_of(group, seed, |_, _| {
        let situation = Situation::OutageDrill;
        let steps = Drill::outlast_verdict;
        Vec::from([Kind { situation, property: Property::VerdictRecovers, suits: true, steps }])
    });
}

/// `kinds` gets whether the group has three voters, and its level.
fn run_one_of<E: Flushable, H: Rules, M: state_machine::Rules>(
    group: &Group<E, H, M>,
    seed: u64,
    kinds: impl FnOnce(bool, Level) -> Vec<Kind<Drill<E, H, M>>>,
) {
    let Group { cluster, verdicts, journal, .. } = group;
    let Some(leader) = cluster.leader().and_then(|id| cluster.host(id)) else { return };
    let leader = leader.replica().node();
    let mut random = Random::new(seed);
    let voters: Vec<NodeId> = leader.configuration().voters.iter().copied().collect();

    // The expectations of a drill assume that every voter runs.
    if journal.has_failed() || voters.iter().any(|id| cluster.host(*id).is_none()) {
        return;
    }
    let level = cluster.level_at(leader.id()).unwrap_or(Level::FIRST);
    let suited = kinds(voters.len() >= 3, level);
    let Kind { situation, property, steps, .. } = *random.pick(&suited);
    journal.trace(format_args!("-- one of the {}, on a copy of the cluster", situation.name()));
    journal.count(situation, 1);

    let mut drill = Drill {
        cluster: cluster.clone(),
        verdicts: verdicts.clone(),
        journal: journal.clone(),
        random,
        voters,
        stalled: Vec::new(),
        now: 0,
        work: 0,
        lost_fetches: 0,
        last_ticket: FIRST_TICKET,
        outcomes: BTreeMap::new(),
    };
    drill.restart_declining_voters();
    // This outlasts the other timers that the run has left behind, such as the wait for a read lease after a restart.
    drill.wait(REQUEST_TIMEOUT);
    let result = drill.settle().and_then(|()| steps(&mut drill));

    // A violation stops the cluster, and then fails the drill's expectations too. So it is the cause, and goes first.
    let unmet = result.err().map(|detail| property.violated(detail));
    if let Some(violation) = drill.cluster.violation().cloned().or(unmet) {
        journal.fail(violation.property, format!("in a drill: {}", violation.detail));
    }
}

/// The drills that a cluster can run. Some need three voters, so that a quorum remains without one of them.
fn suited_drills<E: Flushable, H: Rules, M: state_machine::Rules>(
    has_three: bool,
    level: Level,
) -> Vec<Kind<Drill<E, H, M>>> {
    use Property::{
        CommitsWithMajority, DelaysAreBounded, FailoverIsPrompt, FitsSmallestMember, LagIsBounded,
        LeaseKeepsItsAge, Progress, QueuesAreBounded, QuotaHolds, RepliesMatchStore, RetriesBackOff,
        ServesWhileSlow, SmallRequestsPass, SpaceReclaimed, WorkIsBounded,
    };
    use Situation::{
        DiskDrill, FailoverDrill, FloodDrill, LagDrill, LeaderDrill, LeaseDrill, MembersDrill, MemoryDrill,
        PathDrill, QuotaDrill, SlowDiskDrill, SpaceDrill, TimerDrill, WatchDrill,
    };
    let has_history = level >= Level::HISTORY;
    let kind = |situation, property, suits, steps: fn(&mut Drill<E, H, M>) -> Result| Kind {
        situation,
        property,
        suits,
        steps,
    };
    let kinds = [
        kind(MembersDrill, RepliesMatchStore, true, Drill::change_members),
        kind(MembersDrill, RepliesMatchStore, true, Drill::change_url),
        kind(MembersDrill, Progress, has_three && !has_history, Drill::add_during_raise),
        kind(DiskDrill, Progress, true, Drill::fill_disks),
        kind(DiskDrill, Progress, has_three, Drill::stall_follower),
        kind(DiskDrill, RetriesBackOff, has_three, Drill::fail_transfer),
        kind(DiskDrill, Progress, has_three && has_history, Drill::convert_before_transfer),
        kind(LeaderDrill, Progress, has_three, Drill::lose_leader),
        kind(LeaderDrill, Progress, has_three, Drill::move_leader),
        kind(LeaderDrill, Progress, has_three && has_history, Drill::read_under_lease),
        kind(LeaseDrill, LeaseKeepsItsAge, has_history, Drill::time_leases),
        kind(SpaceDrill, SpaceReclaimed, true, Drill::defragment),
        kind(SpaceDrill, SpaceReclaimed, has_history, Drill::shrink_store),
        kind(SpaceDrill, SpaceReclaimed, has_history, Drill::limit_history),
        kind(SpaceDrill, SpaceReclaimed, has_three, Drill::keep_log_for_follower),
        kind(WatchDrill, WorkIsBounded, has_history, Drill::catch_up_streams),
        kind(SlowDiskDrill, ServesWhileSlow, has_history, Drill::slow_down_all_disks),
        kind(SlowDiskDrill, ServesWhileSlow, has_three && has_history, Drill::elect_on_slow_disks),
        kind(SlowDiskDrill, ServesWhileSlow, has_three && has_history, Drill::hang_disk_of_leader),
        kind(SlowDiskDrill, ServesWhileSlow, has_three && has_history, Drill::renew_at_slow_follower),
        kind(FloodDrill, SmallRequestsPass, has_three && has_history, Drill::pass_flood),
        kind(FloodDrill, QueuesAreBounded, has_three && has_history, Drill::refuse_flood),
        kind(FloodDrill, QueuesAreBounded, has_three && has_history, Drill::return_over_thin_link),
        kind(PathDrill, CommitsWithMajority, has_three && has_history, Drill::swallow_bytes),
        kind(PathDrill, CommitsWithMajority, has_three && has_history, Drill::fail_dials),
        kind(PathDrill, CommitsWithMajority, has_three && has_history, Drill::lose_large_packets),
        kind(LagDrill, LagIsBounded, has_three && has_history, Drill::share_link_unevenly),
        kind(LagDrill, LagIsBounded, has_three && has_history, Drill::write_past_slow_voter),
        kind(LagDrill, LagIsBounded, has_three && has_history, Drill::commit_beside_catch_up),
        kind(FailoverDrill, FailoverIsPrompt, has_three && has_history, Drill::replace_crashed_leader),
        kind(FailoverDrill, FailoverIsPrompt, has_three && has_history, Drill::raise_false_alarm),
        kind(MemoryDrill, QueuesAreBounded, has_three, Drill::fill_backlog),
        kind(MemoryDrill, FitsSmallestMember, level >= Level::EPOCHS, Drill::fit_smallest_member),
        kind(QuotaDrill, QuotaHolds, level >= Level::EPOCHS, Drill::change_quota),
        kind(QuotaDrill, QuotaHolds, level >= Level::EPOCHS, Drill::join_with_small_quota),
        kind(QuotaDrill, QuotaHolds, level >= Level::EPOCHS, Drill::lower_memory_limit),
        kind(QuotaDrill, QuotaHolds, level >= Level::EPOCHS, Drill::overwrite_at_quota),
        kind(QuotaDrill, QuotaHolds, level >= Level::EPOCHS, Drill::reach_quota_after_delete),
        kind(QuotaDrill, SpaceReclaimed, has_history, Drill::keep_deleted_history),
        kind(TimerDrill, DelaysAreBounded, true, Drill::stay_idle),
        kind(TimerDrill, DelaysAreBounded, has_three && level >= Level::QUEUES, Drill::return_after_purge),
        kind(TimerDrill, DelaysAreBounded, has_three && has_history, Drill::follow_region),
        kind(TimerDrill, DelaysAreBounded, has_three && has_history, Drill::replace_in_time),
        kind(TimerDrill, DelaysAreBounded, has_three, Drill::resign_without_successor),
        kind(TimerDrill, DelaysAreBounded, has_three && !has_history, Drill::raise_without_member),
        kind(TimerDrill, DelaysAreBounded, has_history, Drill::age_over_restarts),
        kind(TimerDrill, DelaysAreBounded, has_three, Drill::lose_connection),
        kind(TimerDrill, DelaysAreBounded, has_three && has_history, Drill::repeat_announcement),
        kind(TimerDrill, DelaysAreBounded, has_three, Drill::change_at_stalled_store),
    ];
    kinds.into_iter().filter(|kind| kind.suits).collect()
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    fn perform(&mut self, action: Action) {
        self.journal.trace(format_args!("{action}"));
        self.verdicts.prepare(&self.cluster, action);
        if !self.cluster.perform(action) {
            self.journal.retract();
        }
        self.collect_replies();
        // A cluster with a violation has stopped, so its verdicts mean nothing.
        if self.cluster.violation().is_none()
            && let Err(violation) = self.verdicts.follow(&self.cluster, action)
        {
            self.journal.fail(violation.property, format!("in a drill: {}", violation.detail));
        }
    }

    fn collect_replies(&mut self) {
        for (ticket, outcome) in self.cluster.take_replies() {
            self.journal.trace(format_args!("  request {ticket} ends with {outcome:?}"));
            self.verdicts.reply(&self.cluster, ticket, &outcome);
            self.outcomes.insert(ticket, outcome);
        }
    }

    /// Delivers all messages and does all work.
    fn drain(&mut self) {
        for _ in 0..DRAIN_STEPS_MAX {
            let Some(action) = self.cluster.next_unless(|worker| self.stalled.contains(worker)) else {
                return;
            };
            self.work += 1;
            match action {
                Action::Deliver(link, _) if self.lost_fetches > 0 && self.cluster.fetches_entries(link) => {
                    self.lost_fetches -= 1;
                    self.perform(Action::Drop(link));
                }
                _ => self.perform(action),
            }
        }
        self.cluster.fail_progress("livelock: message delivery does not terminate".into());
    }

    /// Lets this many heartbeat intervals pass. No clock drifts.
    fn wait(&mut self, beats: u64) {
        self.drain();
        for _ in 0..beats {
            self.now += 1;
            self.perform(Action::Pass(Interval::new(TIMEOUTS.heartbeat, 0, 0)));
            for id in self.cluster.members().collect::<Vec<_>>() {
                self.perform(Action::Elapse(id, Duration::ZERO));
                self.drain();
            }
        }
    }

    /// Waits for a condition, and returns whether it held within this many heartbeat intervals.
    fn holds_within(&mut self, beats: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + beats;
        self.drain();
        while !holds(self) && self.now < end {
            self.wait(1);
        }
        holds(self)
    }

    /// Waits until the cluster is quiescent.
    fn settle(&mut self) -> Result {
        self.holds_within(RECOVERY_HEARTBEATS_MAX, |drill| drill.cluster.unrest().is_none());
        self.cluster.unrest().map_or(Ok(()), Err)
    }

    /// Sends a request, and delivers nothing yet.
    fn send(&mut self, at: NodeId, call: Call) -> Ticket {
        self.last_ticket += 1;
        self.perform(Action::Call(at, self.last_ticket, call));
        self.last_ticket
    }

    fn outcome_within(&mut self, beats: u64, ticket: Ticket) -> Result<Outcome> {
        self.holds_within(beats, |drill| drill.outcomes.contains_key(&ticket));
        let outcome = self.outcomes.get(&ticket).cloned();
        outcome.ok_or_else(|| format!("request {ticket} has no outcome after {beats} heartbeat intervals"))
    }

    /// Requires a request to succeed within this many heartbeat intervals.
    fn expect_success(&mut self, beats: u64, ticket: Ticket) -> Result<Reply> {
        match self.outcome_within(beats, ticket)? {
            failed @ (Ok(Reply::Rejected(_)) | Err(_)) => {
                Err(format!("request {ticket} ends with {failed:?}"))
            }
            Ok(reply) => Ok(reply),
        }
    }

    /// Makes a request that must succeed while the clocks stand still.
    fn call(&mut self, at: NodeId, call: Call) -> Result<Reply> {
        let ticket = self.send(at, call);
        self.expect_success(0, ticket).map_err(|error| format!("{call:?} at {at}: {error}"))
    }

    /// Makes a request that must have this outcome within this many heartbeat intervals.
    fn expect(&mut self, at: NodeId, call: Call, beats: u64, expected: Outcome) -> Result {
        let ticket = self.send(at, call);
        let outcome = self.outcome_within(beats, ticket);
        require!(outcome == Ok(expected.clone()), "{call:?} at {at} ends with {outcome:?}, not {expected:?}");
        Ok(())
    }

    /// Checks how often a situation has occurred since the situations were last taken.
    fn expect_count(&mut self, situation: Situation, expected: RangeInclusive<u64>) -> Result {
        let count =
            self.cluster.take_situations().into_iter().filter(|seen| *seen == situation).count() as u64;
        require!(expected.contains(&count), "there are {count} {}, not {expected:?}", situation.name());
        Ok(())
    }

    fn node(&self, id: NodeId) -> Result<&Node<Bytes, Raft>> {
        self.cluster.host(id).map(|host| host.replica().node()).ok_or_else(|| format!("{id} has stopped"))
    }

    fn leader(&self) -> Result<NodeId> {
        self.cluster.leader().ok_or_else(|| "there is no leader".into())
    }

    fn any_voter(&mut self) -> NodeId {
        *self.random.pick(&self.voters)
    }

    /// The leader and another voter, which must exist.
    fn leader_and_follower(&mut self) -> Result<(NodeId, NodeId)> {
        let leader = self.leader()?;
        let followers: Vec<NodeId> = self.voters.iter().copied().filter(|id| *id != leader).collect();
        Ok((leader, *self.random.pick(&followers)))
    }

    /// Cuts or restores all links of a member.
    fn isolate(&mut self, id: NodeId, is_cut: bool) {
        for peer in self.cluster.members().filter(|peer| *peer != id).collect::<Vec<_>>() {
            self.perform(Action::Cut((id, peer), is_cut));
            self.perform(Action::Cut((peer, id), is_cut));
        }
    }

    fn start(&mut self, id: NodeId) {
        let random = self.random.next_u64();
        self.perform(Action::Start(id, random));
    }

    /// Restarts all members with changed settings, and waits until they are quiescent.
    fn restart(&mut self, change: impl FnOnce(&mut Settings)) -> Result {
        let members: Vec<NodeId> = self.cluster.configured().collect();
        members.iter().for_each(|id| self.perform(Action::Crash(*id, usize::MAX)));
        change(self.cluster.settings_mut());
        members.into_iter().for_each(|id| self.start(id));
        self.settle()
    }

    /// A voter that has given up the leadership during the faults declines transfers for minutes, or until it restarts.
    fn restart_declining_voters(&mut self) {
        for id in self.voters.clone() {
            if self.cluster.host(id).is_some_and(|host| host.declines_transfer()) {
                self.perform(Action::Crash(id, usize::MAX));
                self.start(id);
            }
        }
    }

    /// Revokes all leases, so that none expires during the drill.
    fn revoke_leases(&mut self) -> Result {
        while let Some((lease, _)) = { self.cluster.leases().next() } {
            self.call(self.leader()?, Call::Revoke(lease.0.cast_unsigned()))?;
            require!(self.cluster.leases().all(|(id, _)| id != lease), "{lease:?} outlasts its revocation");
        }
        Ok(())
    }
}
