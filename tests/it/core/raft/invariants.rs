//! Each node invariant rejects a state that violates it, and accepts similar states that do not.
//!
//! Not covered: cluster invariants, which have tests in their own module, and whether such states are
//! reachable.

use std::collections::VecDeque;
use std::sync::Arc;

use dkv::raft::invariants::{
    Call, Verdict, Vitals, check_step, election_safety, leader_stability, log_matching, state_machine_safety,
    term_monotonic, vote_stability,
};
use dkv::raft::{
    Configuration, Durable, Entry, EntryId, Envelope, HardState, Index, Input, Invariant, Limits, Message,
    Node, NodeId, Payload, SnapshotMeta, Term, Timer,
};

type Plain = Node<u8>;

const N0: NodeId = NodeId(0);
const N1: NodeId = NodeId(1);

fn assert_violates(verdict: Verdict, invariant: Invariant, detail: &str) {
    let violation = verdict.expect_err("the invariant is violated");
    assert_eq!(violation.invariant, invariant);
    assert_eq!(violation.to_string(), format!("{} violated: {detail}", invariant.name()));
}

fn entry(index: u64, term: u64, command: u8) -> Entry<u8> {
    Entry { id: EntryId::new(Term(term), Index(index)), payload: Payload::Command(command) }
}

fn in_term(term: u64, voted_for: Option<NodeId>) -> HardState {
    HardState { term: Term(term), voted_for }
}

/// A follower in term 5 that holds `entries` and has applied the first `applied` of them.
fn follower(id: NodeId, entries: &[Entry<u8>], applied: u64) -> Plain {
    let disk = Durable {
        hard_state: in_term(5, Some(N0)),
        snapshot: SnapshotMeta {
            configuration: Arc::new(Configuration::of_voters([N0, N1])),
            ..SnapshotMeta::default()
        },
        purged: EntryId::ZERO,
        entries: entries.iter().cloned().collect::<VecDeque<_>>(),
    };
    Node::restore(id, Limits::default(), &disk, Index(applied)).0
}

/// The leader of term 1 in a newly bootstrapped cluster.
fn bootstrap_leader(id: NodeId) -> Plain {
    let genesis = Durable::genesis(id, Configuration::of_voters([N0, N1]));
    Node::bootstrap(id, Limits::default(), &genesis).0
}

/// The leader of a single-node cluster after `elections` elections.
fn sole_leader(id: NodeId, elections: u64) -> Plain {
    let genesis = Durable::genesis(id, Configuration::of_voters([id]));
    let mut node = Node::bootstrap(id, Limits::default(), &genesis).0;
    for _ in 0..elections {
        let mut disk = genesis.clone();
        disk.hard_state = node.hard_state();
        node = Node::restore(id, Limits::default(), &disk, Index::ZERO).0;
        while !node.is_leader() {
            let writes = node.step(Input::Timeout(Timer::Election)).write.is_some();
            if writes {
                let _ = node.step(Input::Persisted(1));
            }
        }
    }
    node
}

#[test]
fn two_leaders_of_one_term_break_election_safety() {
    let a = bootstrap_leader(N0);
    let b = bootstrap_leader(N1);
    assert_violates(election_safety(&a, &b), Invariant::ElectionSafety, "n0 and n1 lead term 1");
    assert_eq!(election_safety(&a, &a), Ok(()), "a node does not conflict with itself");
    let genesis = Durable::genesis(N0, Configuration::of_voters([N0, N1]));
    let follows = Plain::bootstrap(N1, Limits::default(), &genesis).0;
    assert_eq!(follows.term(), a.term());
    assert_eq!(election_safety(&a, &follows), Ok(()), "one of them follows");
    assert_eq!(election_safety(&follows, &a), Ok(()), "one of them follows");
    let later = sole_leader(N1, 1);
    assert!(later.is_leader() && later.term() > a.term());
    assert_eq!(election_safety(&a, &later), Ok(()), "leaders of two terms");
}

#[test]
fn equal_ids_with_other_content_or_another_past_break_log_matching() {
    let a = follower(N0, &[entry(1, 1, 7), entry(2, 2, 8)], 0);
    assert_eq!(log_matching(&a, &follower(N1, &[entry(1, 1, 7), entry(2, 2, 8)], 0)), Ok(()));
    assert_eq!(
        log_matching(&a, &follower(N1, &[entry(1, 1, 7), entry(2, 3, 9)], 0)),
        Ok(()),
        "the entry ids differ"
    );
    assert_eq!(log_matching(&a, &follower(N1, &[entry(1, 1, 7)], 0)), Ok(()), "a shorter log");
    let content = follower(N1, &[entry(1, 1, 7), entry(2, 2, 9)], 0);
    assert_violates(
        log_matching(&a, &content),
        Invariant::LogMatching,
        "n0 and n1 have different payloads for entry 2@2",
    );
    let past = follower(N1, &[entry(1, 2, 7), entry(2, 2, 8)], 0);
    assert_violates(
        log_matching(&a, &past),
        Invariant::LogMatching,
        "n0 and n1 match at 2@2 but differ at the previous index",
    );
}

#[test]
fn different_committed_entries_break_state_machine_safety() {
    let a = follower(N0, &[entry(1, 1, 7), entry(2, 2, 8), entry(3, 2, 8)], 2);
    let b = |second, applied| follower(N1, &[entry(1, 1, 7), second], applied);
    assert_eq!(state_machine_safety(&a, &b(entry(2, 2, 8), 2)), Ok(()));
    assert_eq!(state_machine_safety(&a, &b(entry(2, 3, 8), 1)), Ok(()), "only one has committed it");
    assert_violates(
        state_machine_safety(&a, &b(entry(2, 3, 8), 2)),
        Invariant::StateMachineSafety,
        "n0 committed 2@2 where n1 committed 2@3",
    );
    assert!(state_machine_safety(&a, &b(entry(2, 2, 9), 2)).is_err(), "the payloads differ");
}

#[test]
fn a_falling_term_breaks_term_monotonic() {
    assert_eq!(term_monotonic(N0, in_term(4, None), in_term(4, None)), Ok(()));
    assert_eq!(term_monotonic(N0, in_term(4, None), in_term(5, None)), Ok(()));
    assert_violates(
        term_monotonic(N0, in_term(4, None), in_term(3, None)),
        Invariant::TermMonotonic,
        "n0 fell from term 4 to 3",
    );
}

#[test]
fn a_vote_that_is_changed_or_taken_back_in_its_term_breaks_vote_stability() {
    let voted = in_term(4, Some(N0));
    assert_eq!(vote_stability(N1, voted, voted), Ok(()));
    assert_eq!(vote_stability(N1, in_term(4, None), voted), Ok(()), "the first vote of the term");
    assert_eq!(vote_stability(N1, voted, in_term(5, Some(N1))), Ok(()), "another term");
    assert_eq!(vote_stability(N1, voted, in_term(5, None)), Ok(()), "another term");
    for (after, name) in [(Some(N1), "n1"), (None, "nobody")] {
        let verdict = vote_stability(N1, voted, in_term(4, after));
        let detail = format!("n1 changed its vote in term 4 from n0 to {name}");
        assert_violates(verdict, Invariant::VoteStability, &detail);
    }
}

/// The vote or pre-vote request of n2 in term 2, as the invariant sees it when it reaches `node`.
fn call(node: &Plain, message: Message<u8>) -> Option<Call> {
    Call::reaching(node, &Envelope { from: NodeId(2), to: node.id(), term: Term(2), message })
}

#[test]
fn a_leader_that_is_heard_gives_way_to_whom_it_asked_and_to_nobody_else() {
    let request = |transfer| Message::RequestVote { last_log: EntryId::ZERO, transfer };
    let genesis = Durable::genesis(N0, Configuration::of_voters([N0, N1]));
    let with_leader: Plain = Node::bootstrap(N1, Limits::default(), &genesis).0;
    let in_later_term = follower(N1, &[], 0);
    let hard_state = with_leader.hard_state();
    assert_eq!(call(&in_later_term, request(false)), None, "the node has no active leader");
    assert_eq!(
        call(&with_leader, Message::Heartbeat { commit: Index(0), round: 0 }),
        None,
        "a heartbeat is not a vote request"
    );
    assert!(
        call(&bootstrap_leader(N0), request(false)).is_some(),
        "a leader counts as its own active leader"
    );
    let pre_vote = Message::PreVote { last_log: EntryId::ZERO };
    assert!(call(&bootstrap_leader(N0), pre_vote).is_some(), "a pre-vote request counts too");

    let unsolicited = call(&with_leader, request(false)).expect("the leader is active");
    let detail = "n1 supported n2 although the leader of term 1 is active";
    assert_eq!(leader_stability(unsolicited, hard_state, &with_leader, &[]), Ok(()));
    assert_violates(
        leader_stability(unsolicited, hard_state, &in_later_term, &[]),
        Invariant::LeaderStability,
        detail,
    );
    for granted in [false, true] {
        let message = Message::PreVoteResponse { asked_in: Term(1), granted };
        let answer = Envelope { from: N1, to: NodeId(2), term: Term(1), message };
        let verdict = leader_stability(unsolicited, hard_state, &with_leader, &[answer]);
        if granted {
            assert_violates(verdict, Invariant::LeaderStability, detail);
        } else {
            assert_eq!(verdict, Ok(()));
        }
    }

    let for_transfer = call(&with_leader, request(true)).expect("the leader is active");
    let detail = "n1 ignored n2's vote request for a leadership transfer in term 2";
    assert_eq!(leader_stability(for_transfer, hard_state, &in_later_term, &[]), Ok(()));
    assert_violates(
        leader_stability(for_transfer, hard_state, &with_leader, &[]),
        Invariant::LeaderStability,
        detail,
    );
}

#[test]
fn who_campaigns_is_a_voter_or_may_still_be_one() {
    let without_n0 = Payload::Configuration(Configuration::of_voters([N1]).into());
    let removal = Entry { id: EntryId::new(Term(1), Index(1)), payload: without_n0 };
    let campaigned = |node: &Plain| Vitals { hard_state: in_term(4, None), ..Vitals::of(node) };
    let voter = follower(N0, &[entry(1, 1, 7)], 1);
    assert_eq!(check_step(&campaigned(&voter), &voter), Ok(()));
    let leaving = follower(N0, std::slice::from_ref(&removal), 0);
    assert_eq!(check_step(&campaigned(&leaving), &leaving), Ok(()), "its removal is not committed");
    let both = Payload::Configuration(Configuration::of_voters([N0, N1]).into());
    let return_of_n0 = Entry { id: EntryId::new(Term(1), Index(2)), payload: both };
    let coming_back = follower(N0, &[removal.clone(), return_of_n0], 1);
    assert_eq!(
        check_step(&campaigned(&coming_back), &coming_back),
        Ok(()),
        "the node may already be a voter again"
    );
    let removed = follower(N0, &[removal], 1);
    let verdict = check_step(&campaigned(&removed), &removed);
    assert_violates(
        verdict,
        Invariant::LeaderStability,
        "n0 campaigns or leads in term 5 although it knows it is not a voter",
    );
}

#[test]
fn a_step_is_judged_in_memory_and_on_disk() {
    let after = follower(N1, &[entry(1, 1, 7), entry(2, 2, 8)], 1);
    let same = Vitals::of(&after);
    assert_eq!(same.hard_state, in_term(5, Some(N0)));
    assert_eq!((same.durable, same.last.index, same.commit), (same.hard_state, Index(2), Index(1)));
    assert_eq!(check_step(&same, &after), Ok(()));
    let later = in_term(6, None);
    let other = in_term(5, Some(N1));
    for before in [Vitals { hard_state: later, ..same }, Vitals { durable: later, ..same }] {
        assert_violates(check_step(&before, &after), Invariant::TermMonotonic, "n1 fell from term 6 to 5");
    }
    for before in [Vitals { hard_state: other, ..same }, Vitals { durable: other, ..same }] {
        let detail = "n1 changed its vote in term 5 from n1 to n0";
        assert_violates(check_step(&before, &after), Invariant::VoteStability, detail);
    }
    assert_eq!(check_step(&Vitals { commit: Index(0), ..same }, &after), Ok(()));
    assert_violates(
        check_step(&Vitals { commit: Index(2), ..same }, &after),
        Invariant::CommitMonotonic,
        "n1 went back from commit 2 to 1",
    );
}

#[test]
fn a_leader_that_loses_or_changes_entries_breaks_leader_append_only() {
    let mut leader = sole_leader(N0, 1);
    let term = leader.term();
    let _ = leader.step(Input::Propose { commands: vec![1, 2], expected_term: None });
    let same = Vitals::of(&leader);
    assert_eq!(same.leads, Some(term));
    assert_eq!(check_step(&same, &leader), Ok(()));
    let first = leader.log().entries().next().expect("the leader has appended entries").id;
    assert_eq!(check_step(&Vitals { last: first, ..same }, &leader), Ok(()), "it only appended");
    let longer = Vitals { last: EntryId::new(term, same.last.index.next()), ..same };
    let other = Vitals { last: EntryId::new(Term(1), same.last.index), ..same };
    for before in [longer, other] {
        let detail = format!("leader n0 lost or changed {}", before.last);
        assert_violates(check_step(&before, &leader), Invariant::LeaderAppendOnly, &detail);
        for leads in [None, Some(Term(1))] {
            assert_eq!(check_step(&Vitals { leads, ..before }, &leader), Ok(()), "it did not lead this term");
        }
    }
    // A follower may lose a tail that is not committed.
    let follows = follower(N1, &[entry(1, 1, 7)], 0);
    let before = Vitals { last: EntryId::new(Term(1), Index(2)), ..Vitals::of(&follows) };
    assert_eq!(check_step(&before, &follows), Ok(()));
}
