//! The step checker is not vacuous: it rejects steps that break a replica's guarantees.

use super::*;
use dkv::cluster::invariants::Before;

/// The checker sees only the state after a step, so the test passes it another replica that behaved differently.
#[test]
fn a_leader_that_forgets_a_read_and_a_follower_that_forgets_its_leader_are_noticed() {
    let heartbeat = || {
        let message = Message::Heartbeat { commit: Index(0), round: 0 };
        let envelope = Envelope { from: N1, to: N0, term: Term(2), message };
        Input::Packet(Packet::Raft { envelope, chunk: None })
    };
    let member = || Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    let violation_with = |before: &Host, after: &Host, effects: &Effects<u8, u8>| {
        let verdict = Before::of(&before.replica, &heartbeat()).judge(&after.replica, effects);
        verdict.expect_err("the state belongs to another replica").to_string()
    };
    let check = |before: &Host, after: &Host| {
        let Effects { set, cancelled, .. } = before.replica.clone().step(heartbeat());
        violation_with(before, after, &Effects { set, cancelled, ..Effects::default() })
    };
    let mut leader = member();
    let mut silent = member();
    leader.step(Input::Request(Request::Read(RequestId(4))));
    silent.step(heartbeat());
    silent.step(Input::Request(Request::Read(RequestId(4))));
    assert!(check(&leader, &silent).contains("leader n0 lost a client's read"));
    let mut forgetful = member();
    forgetful.step(heartbeat());
    forgetful.step(Input::Timeout(Timer::LeaderFresh));
    assert!(check(&member(), &forgetful).contains("n0 heard from leader n1 but does not treat it as fresh"));
    let without_timers = violation_with(&member(), &silent, &Effects::default());
    assert!(
        without_timers.contains("n0 did not report starting or cancelling its timers {Election"),
        "{without_timers}"
    );
}

#[test]
fn a_read_of_another_member_that_is_neither_kept_nor_answered_is_noticed() {
    let message = Message::ReadIndex { request: RequestId(4) };
    let envelope = Envelope { from: N2, to: N0, term: Term(1), message };
    let read = Input::Packet(Packet::Raft { envelope, chunk: None });
    let leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    let mut follower = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    follower.receive(N1, 2, Message::Heartbeat { commit: Index(0), round: 0 });
    for (Host { replica, .. }, answers) in [(leader, 0), (follower, 1)] {
        let before = Before::of(&replica, &read);
        let mut after = replica.clone();
        let effects = after.step(read.clone());
        let is_answer = |sent: &&Envelope<u8>| matches!(sent.message, Message::ReadIndexResponse { .. });
        assert_eq!(effects.messages.iter().filter(is_answer).count(), answers);
        assert_eq!(before.judge(&after, &effects), Ok(()));
        let silent = before.judge(&replica, &Effects { messages: vec![], ..effects });
        let silent = silent.expect_err("the read is neither kept nor answered").to_string();
        assert!(silent.contains("n0 received 1 read index requests, but kept or answered 0"), "{silent}");
    }
}

/// A leader that restarts its check-quorum timer at every response would never check its quorum.
#[test]
fn a_timer_that_is_put_off_is_noticed() {
    let answer = || {
        let message = Message::HeartbeatResponse { round: 0 };
        let envelope = Envelope { from: N1, to: N0, term: Term(1), message };
        Input::Packet(Packet::Raft { envelope, chunk: None })
    };
    let Host { mut replica, .. } = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    let before = Before::of(&replica, &answer());
    let mut effects = replica.step(answer());
    assert_eq!(before.judge(&replica, &effects), Ok(()));
    effects.set = replica.clone().step(Input::Timeout(Timer::CheckQuorum)).set;
    let late = before.judge(&replica, &effects).expect_err("the timer has not fired").to_string();
    assert!(late.contains("n0 restarted its timers {CheckQuorum} without cause"), "{late}");
}

/// A two-byte chunk of a four-byte snapshot, from the leader n0.
fn chunk(index: u64, offset: u64) -> Input<u8, u8> {
    let configuration = Arc::new(Configuration::of_voters([N0, N1]));
    let snapshot =
        SnapshotMeta { last: EntryId::new(Term(1), Index(index)), configuration, size_bytes: 4, checksum: 0 };
    let message = Message::InstallSnapshot { snapshot, offset, length: 2 };
    let envelope = Envelope { from: N0, to: N1, term: Term(1), message };
    Input::Packet(Packet::Raft { envelope, chunk: Some(vec![0, 0].into()) })
}

/// The violation that the checker reports if a replica gets the input `given` but acts on `taken`.
fn violation_if_swapped(replica: &Replica<u8, u8>, given: &Input<u8, u8>, taken: Input<u8, u8>) -> String {
    let check = |taken| {
        let mut after = replica.clone();
        let effects = after.step(taken);
        Before::of(replica, given).judge(&after, &effects)
    };
    assert_eq!(check(given.clone()), Ok(()));
    check(taken).expect_err("the replica acted on another input").to_string()
}

#[test]
fn a_snapshot_that_is_mistaken_for_another_is_noticed() {
    let mut follower = Host::new(N1, &[N0, N1], SnapshotPolicy::default());
    follower.step(chunk(5, 0));
    let mixed = violation_if_swapped(&follower.replica, &chunk(3, 2), chunk(5, 2));
    assert!(mixed.contains("n1 staged the wrong chunk for snapshot 5@1 at offset 2"), "{mixed}");
    let rejected = |index| Input::SnapshotRejected(EntryId::new(Term(1), Index(index)));
    let dropped = violation_if_swapped(&follower.replica, &rejected(3), rejected(5));
    assert!(dropped.contains("n1 dropped staged chunks of snapshot 5@1"), "{dropped}");
}

#[test]
fn a_request_for_a_snapshot_is_kept_while_one_is_written_and_missed_if_it_is_not() {
    let policy = SnapshotPolicy { every_entries: 1, ..SnapshotPolicy::default() };
    let mut host = Host::new(N0, &[N0], policy);
    host.step(Input::Request(Request::Propose(vec![(RequestId(1), 1)])));
    assert_eq!((host.replica.snapshot_policy(), host.replica.is_taking_snapshot()), (policy, true));
    let forgotten = violation_if_swapped(&host.replica, &Input::Compact, Input::Cancel(RequestId(9)));
    assert!(forgotten.contains("n0 dropped an operator's snapshot request"), "{forgotten}");
}

/// A restarted follower with four one-byte entries after its snapshot, of which it has applied `applied`.
fn with_four_entries(policy: SnapshotPolicy, snapshot_bytes: u64, applied: u64) -> Replica<u8, u8> {
    let mut disk = Durable::genesis(N0, Configuration::of_voters([N0, N1]));
    disk.snapshot.size_bytes = snapshot_bytes;
    let entry = |index| Entry { id: EntryId::new(Term(1), Index(index)), payload: Payload::Command(7) };
    disk.entries.extend((1..=4).map(entry));
    Replica::restore(N1, Limits::default(), policy, &disk, Index(applied)).0
}

#[test]
fn a_snapshot_that_is_due_by_bytes_may_wait_for_a_transfer_until_it_is_overdue() {
    for (log_bytes, is_overdue) in [(2, false), (1, true)] {
        let mut replica = with_four_entries(SnapshotPolicy { log_bytes, ..SnapshotPolicy::default() }, 0, 4);
        let before = Before::of(&replica, &chunk(9, 0));
        let effects = replica.step(chunk(9, 0));
        assert_eq!((effects.take_snapshot, before.judge(&replica, &effects)), (is_overdue, Ok(())));
    }
}

/// A replica that has just started has not checked whether a snapshot is due, so it simulates one that never checks.
#[test]
fn a_snapshot_that_is_due_and_not_taken_is_noticed() {
    let is_missed = |policy, snapshot_bytes| {
        let started = |applied| with_four_entries(policy, snapshot_bytes, applied);
        let before = Before::of(&started(3), &Input::Applied { last: Index(4), responses: Vec::new() });
        let message = before.judge(&started(4), &Effects::default()).err().map(|broken| broken.to_string());
        message
            .inspect(|message| {
                assert!(message.contains("n1 did not take a due snapshot, 4 entries after"), "{message}")
            })
            .is_some()
    };
    let every = |every_entries| SnapshotPolicy { every_entries, ..SnapshotPolicy::default() };
    assert!(is_missed(every(4), 9) && !is_missed(every(5), 0));
    let by_size = |every_entries| SnapshotPolicy { by_size: true, ..every(every_entries) };
    assert!(is_missed(by_size(2), 4) && !is_missed(by_size(2), 5) && !is_missed(by_size(3), 4));
    let by_bytes = |log_bytes| SnapshotPolicy { log_bytes, ..SnapshotPolicy::default() };
    assert!(is_missed(by_bytes(4), 4) && !is_missed(by_bytes(5), 4) && !is_missed(by_bytes(4), 5));
}

fn message(from: NodeId, to: NodeId, term: u64, message: Message<u8>) -> Input<u8, u8> {
    Input::Packet(Packet::Raft { envelope: Envelope { from, to, term: Term(term), message }, chunk: None })
}

#[test]
fn a_round_that_nobody_asked_for_is_noticed_whether_the_answer_leaves_or_waits() {
    let follower = Host::new(N1, &[N0, N1], SnapshotPolicy::default());
    for term in [1, 2] {
        let heartbeat = |round| message(N0, N1, term, Message::Heartbeat { commit: Index(0), round });
        let other = violation_if_swapped(&follower.replica, &heartbeat(1), heartbeat(2));
        assert!(other.contains("n1 confirmed a read round that was not requested"), "{other}");
    }
}

#[test]
fn a_chunk_that_is_sent_again_for_a_round_of_reads_is_noticed() {
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    leader.step(Input::Request(Request::Propose(vec![(RequestId(1), 1)])));
    leader.receive(N1, 1, Message::AppendAccepted { matched: Index(1) });
    leader.step(Input::Compact);
    leader.step(Input::SnapshotWritten { last: EntryId::new(Term(1), Index(1)), size_bytes: 4, checksum: 0 });
    let answer = |round| message(N2, N0, 1, Message::HeartbeatResponse { round });
    leader.step(answer(0));
    leader.step(Input::Request(Request::Read(RequestId(2))));
    let again = violation_if_swapped(&leader.replica, &answer(1), answer(0));
    assert!(again.contains("n0 sent n2 an unrequested chunk at offset 0"), "{again}");
}
