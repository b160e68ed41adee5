//! Scripted runs of the host: regressions, and decisions that no property of the simulation checks.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Action, Call, Cluster, Release, Settings, Worker};
use crate::core::host::{MembershipError, Reply, Shipped, Ticket, Timeouts};
use crate::core::machine::ReferenceEngine;
use crate::core::raft::NodeId;

const LEADER: NodeId = NodeId(1);
const FOLLOWER: NodeId = NodeId(2);
const COMMIT_DELAY: Duration = Duration::from_millis(1);

type Servers = Cluster<ReferenceEngine, Shipped>;

/// Delivers messages and does work, except for the actions that are held back.
fn drain(cluster: &mut Servers, is_held: impl Fn(&Action) -> bool) {
    loop {
        let work = cluster.busy_workers().map(|(id, worker)| Action::Work(id, worker));
        let mut actions = work.chain(cluster.busy_links().map(|(link, _)| Action::Deliver(link, 0)));
        let next = actions.find(|action| !is_held(action));
        drop(actions);
        if !next.is_some_and(|action| cluster.perform(action)) {
            return;
        }
    }
}

/// The replica asks for the overdue snapshot in a step that hands out no entries. Release 0.1.0 panicked there.
#[test]
fn a_member_with_an_overdue_snapshot_survives_an_old_answer_as_its_first_input() {
    let mut settings = Settings::new(3);
    settings.snapshots.every_entries = 2;
    let mut cluster = Servers::new(settings, ReferenceEngine::default(), 1);
    drain(&mut cluster, |_| false);
    for ticket in 1..=4 {
        cluster.perform(Action::Call(LEADER, ticket, Call::Write));
        drain(&mut cluster, |action| *action == Action::Work(FOLLOWER, Worker::Snapshots));
    }
    cluster.perform(Action::Call(FOLLOWER, 5, Call::Write));
    cluster.perform(Action::Crash(FOLLOWER, 0));
    drain(&mut cluster, |action| *action == Action::Deliver((LEADER, FOLLOWER), 0));
    cluster.perform(Action::Start(FOLLOWER, 2));
    let is_taking_snapshot =
        |cluster: &Servers| cluster.host(FOLLOWER).expect("it runs").replica().is_taking_snapshot();
    let (link, count) = cluster.busy_links().next().expect("the leader has answered");
    cluster.perform(Action::Deliver(link, count - 1));
    assert!(is_taking_snapshot(&cluster));
    drain(&mut cluster, |_| false);
    assert_eq!((cluster.violation(), is_taking_snapshot(&cluster)), (None, false));
}

fn started(members: u64) -> Servers {
    let mut cluster = Servers::new(Settings::new(members), ReferenceEngine::default(), 1);
    drain(&mut cluster, |_| false);
    cluster
}

#[test]
fn the_forwards_of_one_turn_reach_each_follower_in_one_append() {
    let mut cluster = started(3);
    for ticket in 1..=4 {
        cluster.perform(Action::Call(FOLLOWER, ticket, Call::Write));
    }
    assert_eq!(Vec::from_iter(cluster.busy_links()), [((FOLLOWER, LEADER), 4)]);
    cluster.perform(Action::DeliverAll((FOLLOWER, LEADER)));
    assert_eq!(Vec::from_iter(cluster.busy_links()), [((LEADER, FOLLOWER), 1), ((LEADER, NodeId(3)), 1)]);
    drain(&mut cluster, |_| false);
    let successes = cluster.take_replies().into_iter().filter(|(_, outcome)| outcome.is_ok()).count();
    assert_eq!((cluster.violation(), successes), (None, 4));
}

fn member_count(cluster: &Servers) -> usize {
    cluster.host(LEADER).expect("it runs").replica().node().configuration().members().count()
}

#[test]
fn a_membership_change_stops_if_its_client_leaves_before_it_has_written() {
    let mut cluster = started(3);
    cluster.perform(Action::Call(FOLLOWER, 1, Call::Remove(NodeId(3))));
    assert!(cluster.perform(Action::Abandon(FOLLOWER, 1)));
    drain(&mut cluster, |_| false);
    assert_eq!((member_count(&cluster), cluster.take_replies(), cluster.violation()), (3, Vec::new(), None));
}

#[test]
fn concurrent_requests_add_one_peer_url_once() {
    let mut cluster = started(3);
    cluster.perform(Action::Call(LEADER, 1, Call::AddTwin));
    cluster.perform(Action::Call(FOLLOWER, 2, Call::AddTwin));
    for _ in 0..3 {
        drain(&mut cluster, |_| false);
        cluster.perform(Action::Elapse(FOLLOWER, Timeouts::default().heartbeat));
    }
    let outcomes: Vec<_> = cluster.take_replies().into_iter().map(|(_, outcome)| outcome).collect();
    assert!(outcomes.contains(&Ok(Reply::Rejected(MembershipError::UrlExists))), "{outcomes:?}");
    assert_eq!((member_count(&cluster), outcomes.len()), (4, 2));
}

/// The quorum depends on a follower that needs the damaged snapshot, so no later entry can commit.
#[test]
fn a_damaged_snapshot_is_repaired_without_a_quorum() {
    let mut cluster = started(3);
    let lagging = NodeId(3);
    let heartbeats = |count| alloc::vec![Action::Elapse(LEADER, Timeouts::default().heartbeat); count];
    let actions = [
        alloc::vec![Action::Cut((LEADER, lagging), true), Action::Call(LEADER, 1, Call::Write)],
        heartbeats(25),
        alloc::vec![
            Action::Call(LEADER, 2, Call::Defragment),
            Action::Crash(FOLLOWER, 0),
            Action::DamageSnapshot(LEADER)
        ],
        alloc::vec![Action::Cut((LEADER, lagging), false), Action::Call(LEADER, 3, Call::Write)],
        heartbeats(50),
    ];
    for action in actions.concat() {
        cluster.perform(action);
        drain(&mut cluster, |_| false);
    }
    let snapshot = cluster.host(lagging).expect("it runs").replica().node().log().snapshot().last;
    assert!(snapshot.index.0 > 0, "the follower has needed the snapshot");
    assert!(matches!(cluster.take_replies().pop(), Some((3, Ok(_)))), "{:?}", cluster.violation());
}

/// Each of them transfers leadership before it removes itself, and each is the other's best successor.
#[test]
fn two_members_that_both_leave_do_not_pass_leadership_back_and_forth() {
    let mut cluster = started(3);
    cluster.perform(Action::Call(LEADER, 1, Call::Remove(LEADER)));
    cluster.perform(Action::Call(FOLLOWER, 2, Call::Remove(FOLLOWER)));
    let is_busy = |_| cluster.next_in_order().is_some_and(|action| cluster.perform(action));
    assert!(!(0..2_000).all(is_busy), "the cluster never becomes quiescent");
    assert_eq!(cluster.violation(), None);
}

#[test]
fn the_checker_remembers_a_write_that_outlasts_a_recovery_phase() {
    let mut checker = super::checker::Checker::<crate::core::state_machine::Shipped>::default();
    checker.begin(
        1,
        FOLLOWER,
        &crate::core::host::Request::Propose("".into()),
        Timeouts::default().patience,
        None,
    );
    checker.trim();
    assert_eq!(checker.cancel(1), Ok(()));
}

/// Clients cannot renew at a leader whose store hangs, so that time must not count.
#[test]
fn a_lease_outlasts_a_stall_of_the_leader() {
    let settings = Settings { release: Release::Latest, ..Settings::new(1) };
    let mut cluster = Servers::new(settings, ReferenceEngine::default(), 1);
    let pass_seconds = |cluster: &mut Servers, seconds, is_stalled| {
        for _ in 0..10 * seconds {
            cluster.perform(Action::Elapse(LEADER, Timeouts::default().heartbeat));
            drain(cluster, |action| is_stalled && *action == Action::Work(LEADER, Worker::Apply));
        }
        cluster.leases().count()
    };
    pass_seconds(&mut cluster, 2, false);
    cluster.perform(Action::Call(LEADER, 1, Call::Grant(6)));
    assert_eq!(pass_seconds(&mut cluster, 1, false), 1);
    cluster.perform(Action::Call(LEADER, 2, Call::Write));
    pass_seconds(&mut cluster, 7, true);
    assert_eq!(pass_seconds(&mut cluster, 1, false), 1);
    assert_eq!((pass_seconds(&mut cluster, 4, false), cluster.violation()), (0, None));
}

#[test]
fn a_few_seeds_replace_voters_and_evict_learners() {
    use super::Situation::{LearnerEvicted, LostMemberRemoved, RunningMemberRemoved, VoterReplaced};
    let mut unseen = alloc::vec![VoterReplaced, LearnerEvicted, RunningMemberRemoved, LostMemberRemoved];
    for seed in 0..100 {
        let plan = super::Plan {
            features: "membership,repairs".parse().expect("it is valid"),
            ..super::Plan::of_seed(seed)
        };
        let mut run = super::Run::<_, Shipped>::of_plan(plan, ReferenceEngine::default());
        assert!(run.round(), "seed {seed}: {:?}", run.report().violation);
        unseen.retain(|situation| !run.report().situations.contains_key(situation));
        if unseen.is_empty() {
            return;
        }
    }
    panic!("no seed reaches {unseen:?}");
}

/// A long run replaces more members than one member can remember.
#[test]
fn a_member_forgets_removed_peers_and_admits_new_ones() {
    let mut cluster = started(1);
    for id in (2..).map(NodeId).take(crate::core::host::admission::PEERS_MAX + 2) {
        let heartbeat = Action::Elapse(LEADER, Timeouts::default().heartbeat);
        for action in [Action::Call(LEADER, 2 * id.0, Call::AddLearner), Action::Start(id, id.0), heartbeat] {
            cluster.perform(action);
            drain(&mut cluster, |_| false);
        }
        assert_eq!(cluster.violation(), None);
        assert_eq!(cluster.host(id).expect("it runs").replica().node().leader(), Some(LEADER));
        cluster.perform(Action::Call(LEADER, 2 * id.0 + 1, Call::Remove(id)));
        drain(&mut cluster, |_| false);
        cluster.perform(Action::Crash(id, 0));
    }
    assert_eq!(member_count(&cluster), 1);
}

/// A removal that fails leaves its mark in the log. The new member applies that mark before any configuration.
#[test]
fn a_joining_member_does_not_take_a_refused_removal_for_a_removal() {
    let mut settings = Settings::new(1);
    settings.limits.append_entries_max = 1;
    settings.limits.inflight_appends_max = 1;
    let mut cluster = Servers::new(settings, ReferenceEngine::default(), 1);
    let heartbeat = Action::Elapse(LEADER, Timeouts::default().heartbeat);
    let join = [
        Action::Call(LEADER, 2, Call::Write),
        Action::Call(LEADER, 3, Call::AddLearner),
        Action::Start(FOLLOWER, 2),
    ];
    let removal = [Action::Call(LEADER, 1, Call::Remove(LEADER))];
    for action in [&removal[..], &[heartbeat; 100], &join, &[heartbeat; 5]].concat() {
        drain(&mut cluster, |_| false);
        cluster.perform(action);
    }
    drain(&mut cluster, |_| false);
    assert_eq!(cluster.take_replies()[0], (1, Ok(Reply::Rejected(MembershipError::TooFewStarted))));
    assert_eq!((cluster.unrest(), cluster.configured().count()), (None, 2));
}

/// A cluster whose leader tries to hold its next announcement to each follower.
fn holding(pause_max: u32) -> Servers {
    let mut settings = Settings::new(3);
    settings.commit_delay = COMMIT_DELAY;
    settings.thresholds.announcement_pause_max = pause_max;
    let mut cluster = Servers::new(settings, ReferenceEngine::default(), 1);
    drain(&mut cluster, |_| false);
    // An append follows each of these, so the pause shrinks to nothing.
    (0..2 * pause_max).for_each(|ticket| _ = lag_after(&mut cluster, LEADER, ticket.into(), Call::Write));
    cluster
}

/// Completes a request while no time passes. Returns how many commits each follower has not heard of.
fn lag_after(cluster: &mut Servers, at: NodeId, ticket: Ticket, call: Call) -> [u64; 2] {
    cluster.perform(Action::Call(at, ticket, call));
    drain(cluster, |_| false);
    assert!(matches!(cluster.take_replies()[..], [(_, Ok(_))]), "the request waits for a timer");
    lag(cluster)
}

fn lag(cluster: &Servers) -> [u64; 2] {
    let commit = |id| cluster.host(id).expect("it runs").replica().node().commit_index().0;
    [FOLLOWER, NodeId(3)].map(|id| commit(LEADER) - commit(id))
}

fn pass_commit_delay(cluster: &mut Servers) {
    cluster.perform(Action::Elapse(LEADER, COMMIT_DELAY));
    drain(cluster, |_| false);
}

#[test]
fn a_follower_hears_of_a_commit_with_the_next_append_or_after_the_delay() {
    let mut cluster = holding(4);
    for ticket in 100..103 {
        assert_eq!(lag_after(&mut cluster, LEADER, ticket, Call::Write), [1, 1]);
    }
    pass_commit_delay(&mut cluster);
    assert_eq!((lag(&cluster), cluster.violation()), ([0, 0], None));
}

#[test]
fn no_write_or_linearizable_read_waits_for_a_held_commit() {
    let mut cluster = holding(4);
    assert_eq!(lag_after(&mut cluster, FOLLOWER, 100, Call::Write), [0, 1]);
    assert_eq!(lag_after(&mut cluster, NodeId(3), 101, Call::Read), [0, 0]);
}

/// The follower gets the leader's answer before the leader knows that it has the entry.
#[test]
fn a_slow_follower_hears_at_once_of_a_commit_that_its_client_waits_for() {
    for at in [FOLLOWER, LEADER] {
        let mut cluster = holding(4);
        let is_slow = |action: &Action| *action == Action::Work(FOLLOWER, Worker::Log);
        cluster.perform(Action::Call(at, 100, Call::Write));
        drain(&mut cluster, is_slow);
        if at == LEADER {
            cluster.perform(Action::Call(FOLLOWER, 101, Call::Read));
            drain(&mut cluster, is_slow);
        }
        assert_eq!(cluster.open_requests(), 1);
        drain(&mut cluster, |_| false);
        assert_eq!((cluster.open_requests(), cluster.violation()), (0, None));
    }
}

#[test]
fn a_leader_rarely_holds_commits_that_no_append_follows() {
    let mut cluster = holding(16);
    let held = (0..60).filter(|number| {
        let is_held = lag_after(&mut cluster, LEADER, 100 + number, Call::Write) != [0, 0];
        pass_commit_delay(&mut cluster);
        is_held
    });
    assert_eq!(Vec::from_iter(held), [0, 1, 3, 12, 29, 46]);
}

/// The host once noticed the room only at its next input.
#[test]
fn a_write_that_waits_for_a_voter_passes_when_the_log_is_purged() {
    let mut settings = Settings::new(3);
    settings.thresholds.window_bytes_min = 1000;
    // The leader keeps no entries for the third voter.
    settings.snapshots.keep_entries = 0;
    settings.thresholds.withheld_log_bytes = 0;
    let mut cluster = Servers::new(settings, ReferenceEngine::default(), 1);
    drain(&mut cluster, |_| false);
    let reaches_third = |action: &Action| *action == Action::Deliver((LEADER, NodeId(3)), 0);
    let waits = |ticket: &Ticket| {
        cluster.perform(Action::Call(LEADER, *ticket, Call::Write));
        drain(&mut cluster, reaches_third);
        cluster.take_replies().is_empty()
    };
    let waiting = (1..20).find(waits).expect("the third voter reaches its bound");

    cluster.perform(Action::Call(LEADER, waiting + 1, Call::Defragment));
    let purged_and_last = |cluster: &Servers| {
        let log = cluster.host(LEADER).expect("it runs").replica().node().log();
        (log.purged().index, log.last().index)
    };
    let (purged, last) = purged_and_last(&cluster);
    while purged_and_last(&cluster).0 == purged {
        let (id, worker) = cluster.busy_workers().next().expect("the defragmentation has work left");
        cluster.perform(Action::Work(id, worker));
    }
    assert_eq!((purged_and_last(&cluster).1, cluster.violation()), (last.next(), None));
}
