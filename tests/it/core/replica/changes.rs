//! Tests when a membership change or leadership transfer may start, and which outcome is reported.

use super::*;

/// A leader of three members. Its first entry is committed, and its second is an uncommitted membership change.
fn changing() -> Host {
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    commit(&mut leader, 1);
    leader.answers.clear();
    let learner = MemberChange::AddLearner(NodeId(7));
    leader.step(Input::Request(Request::ChangeMembers(RequestId(5), vec![learner])));
    assert_eq!((leader.last(), leader.waiting()), (Index(2), 1));
    leader
}

/// The outcome that the change's client gets when a leader of term 2 sends `entries`.
fn outcome_of_change(
    mut deposed: Host,
    prev: EntryId,
    entries: Vec<Entry<u8>>,
    commit: u64,
) -> Result<Reply<u8>, Failure> {
    deposed.receive(N1, 2, Message::AppendEntries { prev, entries, leader_commit: Index(commit) });
    let answer = deposed.answers.pop().expect("the client gets a response");
    assert_eq!((answer.request, deposed.answers.len()), (RequestId(5), 0));
    answer.outcome
}

/// The cluster has three voters and the learner 7. `N1` is up to date, and the learner catches up during the test.
#[test]
fn a_change_that_the_cluster_cannot_carry_should_not_begin() {
    let learner = NodeId(7);
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    leader.propose([1]);
    leader.receive(N1, 1, Message::AppendAccepted { matched: leader.last() });
    leader
        .step(Input::Request(Request::ChangeMembers(RequestId(2), vec![MemberChange::AddLearner(learner)])));
    leader.receive(N1, 1, Message::AppendAccepted { matched: leader.last() });
    let objection = |host: &Host, change, reachable: &[NodeId]| {
        host.replica.objection(&[change], |id| reachable.contains(&id))
    };
    let promote = MemberChange::Promote(learner);
    let all = [N1, N2, learner];
    assert_eq!(
        objection(&leader, promote, &all),
        Some(Objection::NotInSync),
        "the learner has no entries yet"
    );
    leader.receive(learner, 1, Message::AppendAccepted { matched: leader.last() });
    for (change, reachable, expected) in [
        (promote, &all[..], None),
        (promote, &[N1, N2], Some(Objection::NotInSync)),
        (MemberChange::Promote(N1), &all, Some(Objection::NotLearner)),
        (MemberChange::Remove(NodeId(9)), &all, Some(Objection::NotFound)),
        (MemberChange::Remove(N1), &all, None),
        // Only one of the two remaining voters is reachable.
        (MemberChange::Remove(N1), &[N1, learner], Some(Objection::TooFewStarted)),
        (MemberChange::Remove(N2), &[N1], None),
        // The leader is reachable, but would no longer be a voter.
        (MemberChange::AddLearner(N0), &[N1, learner], Some(Objection::TooFewStarted)),
        // The voters do not change.
        (MemberChange::AddLearner(NodeId(8)), &[], None),
    ] {
        assert_eq!(objection(&leader, change, reachable), expected, "{change:?} with {reachable:?}");
    }
    // A learner counts as in sync if it lags by at most 1,000 entries.
    leader.propose([5; 1_500]);
    leader.receive(N1, 1, Message::AppendAccepted { matched: leader.last() });
    let last = leader.last().0;
    for (reached, expected) in [(last - 1_001, Some(Objection::NotInSync)), (last - 1_000, None)] {
        leader.receive(learner, 1, Message::AppendAccepted { matched: Index(reached) });
        assert_eq!(objection(&leader, promote, &all), expected, "at {reached} of {last}");
    }
    let follower = Host::new(N1, &[N0, N1, N2], SnapshotPolicy::default());
    assert_eq!(
        objection(&follower, MemberChange::Remove(NodeId(9)), &all),
        None,
        "only a leader checks changes"
    );
}

/// The cluster is idle, so the learner gets no append that it could acknowledge. A heartbeat response must suffice.
#[test]
fn a_learner_that_was_away_is_in_sync_when_it_is_heard_again() {
    let learner = NodeId(7);
    let mut leader = Host::new(N0, &[N0, N1], SnapshotPolicy::default());
    commit(&mut leader, 1);
    leader
        .step(Input::Request(Request::ChangeMembers(RequestId(2), vec![MemberChange::AddLearner(learner)])));
    for member in [N1, learner] {
        leader.receive(member, 1, Message::AppendAccepted { matched: leader.last() });
    }
    for _ in 0..2 {
        leader.step(Input::Timeout(Timer::CheckQuorum));
        leader.receive(N1, 1, Message::HeartbeatResponse { round: 0 });
    }
    leader.receive(learner, 1, Message::HeartbeatResponse { round: 0 });
    assert_eq!(leader.replica.objection(&[MemberChange::Promote(learner)], |_| true), None);
}

#[test]
fn the_voter_that_has_come_furthest_takes_over() {
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    leader.propose([1, 2]);
    leader.receive(N1, 1, Message::AppendAccepted { matched: Index(1) });
    leader.receive(N2, 1, Message::AppendAccepted { matched: Index(2) });
    assert_eq!(leader.replica.heir(|_| true), Some(N2));
    assert_eq!(leader.replica.heir(|id| id == N1), Some(N1));
    assert_eq!(leader.replica.heir(|_| false), None);
}

#[test]
fn a_change_is_done_when_it_is_committed() {
    let mut leader = changing();
    leader.receive(N1, 1, Message::AppendAccepted { matched: Index(2) });
    let changed = Configuration { learners: [NodeId(7)].into(), ..Configuration::of_voters([N0, N1, N2]) };
    let outcome = Ok(Reply::MembersChanged(changed));
    assert_eq!(leader.answers, [Answer { request: RequestId(5), outcome }]);
}

/// Two commands lie between the joint and the final configuration, and the joint one is purged from the log.
#[test]
fn a_change_is_done_when_its_second_step_is_committed_wherever_the_first_is() {
    let mut leader =
        Host::new(N0, &[N0, N1, N2], SnapshotPolicy { every_entries: 4, ..SnapshotPolicy::default() });
    commit(&mut leader, 1);
    leader.step(Input::Request(Request::ChangeMembers(RequestId(5), vec![MemberChange::Remove(N2)])));
    leader.propose([6, 7]);
    leader.receive(N1, 1, Message::AppendAccepted { matched: Index(4) });
    let last = EntryId::new(Term(1), Index(4));
    leader.step(Input::SnapshotWritten { last, size_bytes: 1, checksum: 0 });
    assert_eq!(leader.replica.node().log().purged(), last);
    assert_eq!(leader.waiting(), 1, "the second step is entry 5");
    leader.receive(N1, 1, Message::AppendAccepted { matched: Index(5) });
    let outcome = Ok(Reply::MembersChanged(Configuration::of_voters([N0, N1])));
    assert_eq!(leader.answers.last(), Some(&Answer { request: RequestId(5), outcome }));
}

#[test]
fn a_change_is_lost_when_what_replaced_its_entry_is_committed() {
    let first = EntryId::new(Term(1), Index(1));
    let outcome = |commit| outcome_of_change(changing(), first, vec![noop(2, 2)], commit);
    assert_eq!(outcome(2), Err(Failure::Lost));
    assert_eq!(
        outcome(1),
        Err(Failure::Unknown),
        "a member that has the entry may still be elected and commit it"
    );
}

#[test]
fn a_change_whose_leader_was_deposed_is_unknown() {
    let first = EntryId::new(Term(1), Index(1));
    assert_eq!(
        outcome_of_change(changing(), first, vec![], 1),
        Err(Failure::Unknown),
        "the change may still complete"
    );
}

#[test]
fn a_transfer_is_done_when_the_successor_leads() {
    for (successor, outcome) in [(N1, Ok(Reply::Transferred)), (N2, Err(Failure::Unknown))] {
        let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
        leader.step(Input::Request(Request::TransferLeadership(RequestId(5), N1)));
        assert_eq!(leader.answers, []);
        leader.receive(successor, 2, Message::Heartbeat { commit: Index(0), round: 0 });
        assert_eq!(leader.answers, [Answer { request: RequestId(5), outcome }]);
    }
}

#[test]
fn a_transfer_waits_until_somebody_leads() {
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    leader.step(Input::Request(Request::TransferLeadership(RequestId(5), N1)));
    leader.receive(N2, 2, Message::HeartbeatResponse { round: 0 });
    assert!(!leader.replica.node().is_leader());
    assert_eq!(leader.answers, [], "no leader is known");
    leader.receive(N1, 2, Message::Heartbeat { commit: Index(0), round: 0 });
    assert_eq!(leader.answers, [Answer { request: RequestId(5), outcome: Ok(Reply::Transferred) }]);
}

#[test]
fn a_transfer_that_was_given_up_is_unknown() {
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    leader.step(Input::Request(Request::TransferLeadership(RequestId(5), N1)));
    leader.step(Input::Timeout(Timer::Transfer));
    assert!(leader.replica.node().is_leader());
    let outcome = Err(Failure::Unknown);
    assert_eq!(leader.answers, [Answer { request: RequestId(5), outcome }], "the transfer may still happen");
}
