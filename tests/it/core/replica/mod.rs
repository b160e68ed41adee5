//! Tests what a replica adds to consensus: responding to clients, tracking pending requests and scheduling
//! snapshots.
//!
//! Each test gives fixed packets to a single replica, so a failure points at one guarantee. Not covered: the
//! store, and the interaction of several replicas.

mod changes;
mod judged;

use std::collections::VecDeque;
use std::sync::Arc;

use dkv::raft::{
    Configuration, Durable, Entry, EntryId, Envelope, Index, Limits, MemberChange, Message, NodeId, Payload,
    RequestId, SnapshotMeta, Term, Timer,
};
use dkv::replica::{
    Answer, Effects, Failure, Forward, Input, Objection, Packet, Replica, Reply, Request, SnapshotPolicy,
};

const N0: NodeId = NodeId(0);
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

/// A replica whose disk and store respond immediately. The response to a command is the command itself.
struct Host {
    replica: Replica<u8, u8>,
    answers: Vec<Answer<u8>>,
    forwards: Vec<(NodeId, Forward<u8, u8>)>,
    messages: Vec<Envelope<u8>>,
    /// The number of snapshots that the replica has requested.
    snapshots: u32,
    /// If set, the store does not apply entries.
    is_store_paused: bool,
}

impl Host {
    fn new(id: NodeId, members: &[NodeId], snapshots: SnapshotPolicy) -> Host {
        let genesis = Durable::genesis(N0, Configuration::of_voters(members.iter().copied()));
        let (replica, effects) = Replica::bootstrap(id, Limits::default(), snapshots, &genesis);
        Host::with_replica(replica, effects)
    }

    /// A joining member with an empty disk.
    fn joining(id: NodeId, snapshots: SnapshotPolicy) -> Host {
        let (replica, effects) =
            Replica::restore(id, Limits::default(), snapshots, &Durable::empty(), Index::ZERO);
        Host::with_replica(replica, effects)
    }

    fn with_replica(replica: Replica<u8, u8>, effects: Effects<u8, u8>) -> Host {
        let mut host = Host {
            replica,
            answers: Vec::new(),
            forwards: Vec::new(),
            messages: Vec::new(),
            snapshots: 0,
            is_store_paused: false,
        };
        host.carry_out(effects);
        host
    }

    /// The leader of a single-member cluster.
    fn alone() -> Host {
        Host::new(N0, &[N0], SnapshotPolicy::default())
    }

    /// The leader of a single-member cluster, which remembers `forwards` forwarded requests per origin.
    fn remembering(forwards: u64) -> Host {
        let remembered_forwards_max = forwards.try_into().expect("the limit fits");
        let limits = Limits { remembered_forwards_max, ..Limits::default() };
        let genesis = Durable::genesis(N0, Configuration::of_voters([N0]));
        let (replica, effects) = Replica::bootstrap(N0, limits, SnapshotPolicy::default(), &genesis);
        Host::with_replica(replica, effects)
    }

    fn step(&mut self, input: Input<u8, u8>) {
        let effects = self.replica.step(input);
        self.carry_out(effects);
    }

    fn carry_out(&mut self, effects: Effects<u8, u8>) {
        let mut inputs = VecDeque::new();
        self.collect(effects, &mut inputs);
        while let Some(input) = inputs.pop_front() {
            let effects = self.replica.step(input);
            self.collect(effects, &mut inputs);
        }
    }

    fn collect(&mut self, effects: Effects<u8, u8>, inputs: &mut VecDeque<Input<u8, u8>>) {
        self.answers.extend(effects.answers);
        self.forwards.extend(effects.forwards);
        self.messages.extend(effects.messages);
        self.snapshots += u32::from(effects.take_snapshot);
        if effects.write.is_some() {
            inputs.push_back(Input::Persisted(1));
        }
        if effects.apply.to > effects.apply.after && !self.is_store_paused {
            inputs.push_back(self.applied(effects.apply.to, effects.apply.after));
        }
    }

    /// The store's report that it has applied the entries after `after`, up to `last`.
    fn applied(&self, last: Index, after: Index) -> Input<u8, u8> {
        let entries = self.replica.node().log().entries();
        let applied = entries.filter(|entry| entry.id.index > after && entry.id.index <= last);
        let responses = applied.filter_map(|entry| match entry.payload {
            Payload::Command(command) => Some((entry.id, command)),
            Payload::Noop | Payload::Configuration(_) => None,
        });
        Input::Applied { last, responses: responses.collect() }
    }

    fn receive(&mut self, from: NodeId, term: u64, message: Message<u8>) {
        let envelope = Envelope { from, to: self.replica.node().id(), term: Term(term), message };
        self.step(Input::Packet(Packet::Raft { envelope, chunk: None }));
    }

    fn receive_forward(&mut self, from: NodeId, forward: Forward<u8, u8>) {
        let to = self.replica.node().id();
        self.step(Input::Packet(Packet::Forward { from, to, forward }));
    }

    /// Delivers a proposal that `N1` forwards, and returns the outcomes that this replica sends back.
    fn forwarded(&mut self, request: u64, term: u64) -> Vec<Result<u8, Failure>> {
        let forward = Forward::Propose { request: RequestId(request), term: Term(term), command: 7 };
        self.receive_forward(N1, forward);
        let answers = std::mem::take(&mut self.forwards).into_iter().map(|(to, forward)| match forward {
            Forward::Answer { request: answered, outcome } => {
                assert_eq!((to, answered), (N1, RequestId(request)));
                outcome.map(|(_, response)| response)
            }
            Forward::Propose { .. } => panic!("a leader forwards nothing"),
        });
        answers.collect()
    }

    fn propose(&mut self, requests: impl IntoIterator<Item = u64>) {
        let requests = requests.into_iter().map(|request| (RequestId(request), request as u8));
        self.step(Input::Request(Request::Propose(requests.collect())));
    }

    fn waiting(&self) -> usize {
        self.replica.waiting_requests()
    }

    fn last(&self) -> Index {
        self.replica.node().log().last().index
    }
}

fn noop(index: u64, term: u64) -> Entry<u8> {
    Entry { id: EntryId::new(Term(term), Index(index)), payload: Payload::Noop }
}

/// The default number of forwarded requests that a leader remembers per origin.
const REMEMBERED: u64 = 4096;

#[test]
fn a_copy_of_a_forward_is_known_as_long_as_it_is_remembered_and_never_proposed() {
    for remembered in [3, REMEMBERED] {
        let mut leader = Host::remembering(remembered);
        for request in 1..=remembered {
            assert_eq!(leader.forwarded(request, 1), [Ok(7)]);
        }
        let last = leader.last();
        for copy in [1, 2, remembered] {
            assert_eq!(leader.forwarded(copy, 1), [], "a duplicate gets no second response");
        }
        // One more request evicts the first. The outcome of a duplicate of an evicted request is unknown.
        assert_eq!(leader.forwarded(remembered + 1, 1), [Ok(7)]);
        assert_eq!(leader.forwarded(1, 1), [Err(Failure::Unknown)]);
        for copy in [2, remembered, remembered + 1] {
            assert_eq!(leader.forwarded(copy, 1), [], "a duplicate gets no second response");
        }
        assert_eq!(leader.last(), last.next(), "no duplicate is proposed");
    }
}

#[test]
fn a_new_term_owes_nothing_to_what_was_forwarded_before() {
    let mut leader = Host::alone();
    for request in 2..REMEMBERED + 3 {
        assert_eq!(leader.forwarded(request, 1), [Ok(7)]);
    }
    leader.receive(N1, 2, Message::HeartbeatResponse { round: 0 });
    leader.step(Input::Timeout(Timer::Election));
    assert_eq!(leader.replica.node().term(), Term(3));
    assert!(leader.replica.node().is_leader());
    assert_eq!(leader.forwarded(1, 3), [Ok(7)], "no duplicate can exist in the new term");
    assert_eq!(leader.forwarded(1, 3), []);
    assert_eq!(
        leader.forwarded(2, 1),
        [Err(Failure::Unknown)],
        "the request may have been accepted in its term"
    );
}

#[test]
fn whoever_waits_at_a_leader_is_counted() {
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    leader.propose([1]);
    assert_eq!(leader.waiting(), 1);
    leader.receive(N1, 1, Message::AppendAccepted { matched: leader.last() });
    assert_eq!(leader.waiting(), 0, "the request is answered");
    leader.propose([2, 3]);
    assert_eq!(leader.waiting(), 2);
    leader.step(Input::Request(Request::Read(RequestId(4))));
    assert_eq!(leader.waiting(), 3);
    let learner = MemberChange::AddLearner(NodeId(7));
    leader.step(Input::Request(Request::ChangeMembers(RequestId(5), vec![learner])));
    assert_eq!(leader.waiting(), 4);
    leader.step(Input::Request(Request::TransferLeadership(RequestId(6), N1)));
    assert_eq!(leader.waiting(), 5);
}

#[test]
fn whoever_waits_at_a_follower_is_counted() {
    let mut follower = Host::new(N1, &[N0, N1, N2], SnapshotPolicy::default());
    follower.receive(N0, 1, Message::Heartbeat { commit: Index(0), round: 0 });
    follower.propose([1, 2, 3]);
    follower.step(Input::Request(Request::Read(RequestId(4))));
    follower.step(Input::Request(Request::Read(RequestId(5))));
    assert_eq!(follower.waiting(), 5, "three proposals and two reads are forwarded");
    let outcome = Ok((EntryId::new(Term(1), Index(9)), 1));
    follower.receive_forward(N0, Forward::Answer { request: RequestId(1), outcome });
    follower.receive(N0, 1, Message::ReadIndexResponse { request: RequestId(4), index: Some(Index(9)) });
    assert_eq!(follower.answers, [], "the follower has not applied the entry yet");
    assert_eq!(follower.waiting(), 5);
}

#[test]
fn a_member_that_joins_takes_no_snapshot_before_it_knows_of_any_members() {
    let mut host = Host::joining(N2, SnapshotPolicy { every_entries: 1, ..SnapshotPolicy::default() });
    let entry = |index, payload| Entry { id: EntryId::new(Term(1), Index(index)), payload };
    let append = |prev, entry: Entry<u8>| {
        let prev = if prev == 0 { EntryId::ZERO } else { EntryId::new(Term(1), Index(prev)) };
        Message::AppendEntries { prev, leader_commit: entry.id.index, entries: vec![entry] }
    };
    host.receive(N0, 1, append(0, entry(1, Payload::Command(7))));
    host.step(Input::Compact);
    assert_eq!(host.replica.node().applied_index(), Index(1));
    assert_eq!(host.snapshots, 0, "the snapshot would list no members");
    let joined = Configuration::of_voters([N0, N1, N2]);
    host.receive(N0, 1, append(1, entry(2, Payload::Configuration(Arc::new(joined)))));
    assert_eq!(host.snapshots, 1, "a snapshot is due");
}

#[test]
fn a_second_snapshot_is_asked_for_when_the_first_is_written() {
    let mut host = Host::new(N0, &[N0], SnapshotPolicy { every_entries: 2, ..SnapshotPolicy::default() });
    host.propose([1]);
    assert!(host.snapshots == 0 && !host.replica.is_taking_snapshot());
    host.propose([2]);
    assert!(host.snapshots == 1 && host.replica.is_taking_snapshot(), "two entries are applied");
    let last = host.replica.node().log().last();
    host.propose([3, 4, 5, 6]);
    host.step(Input::Compact);
    assert_eq!(host.snapshots, 1, "a snapshot is being written");
    host.step(Input::SnapshotWritten { last, size_bytes: 1, checksum: 0 });
    assert_eq!(host.snapshots, 2, "four more entries are applied");
}

/// Each command has one byte.
#[test]
fn a_large_state_machine_is_not_written_anew_for_a_few_entries() {
    let mut host =
        Host::new(N0, &[N0], SnapshotPolicy { every_entries: 2, by_size: true, ..SnapshotPolicy::default() });
    let written = |host: &Host, size_bytes| Input::SnapshotWritten {
        last: host.replica.node().log().last(),
        size_bytes,
        checksum: 0,
    };
    host.propose([1, 2]);
    assert_eq!(host.snapshots, 1, "the first snapshot is not delayed");
    host.step(written(&host, 5));
    host.propose([3, 4]);
    host.propose([5, 6]);
    assert_eq!(host.snapshots, 1, "four bytes of log are less than the snapshot's five");
    host.propose([7]);
    assert_eq!(host.snapshots, 1, "the size is checked every two entries");
    host.propose([8]);
    assert_eq!(host.snapshots, 2);
}

#[test]
fn a_follower_asks_until_it_is_told_what_a_read_must_see() {
    let mut host = Host::new(N1, &[N0, N1, N2], SnapshotPolicy::default());
    let request = RequestId(5);
    assert!(!host.replica.is_asking(request));
    host.step(Input::Request(Request::Read(request)));
    assert!(host.replica.is_asking(request) && !host.replica.is_asking(RequestId(6)));
    host.receive(N0, 1, Message::ReadIndexResponse { request, index: Some(Index(9)) });
    assert!(!host.replica.is_asking(request), "the read has its index and waits for the apply");
    assert_eq!(host.waiting(), 1);
}

/// Each command has one byte.
#[test]
fn a_few_large_entries_are_no_longer_log_than_many_small_ones() {
    let policy =
        SnapshotPolicy { every_entries: 100, keep_entries: 50, log_bytes: 4, ..SnapshotPolicy::default() };
    let mut host = Host::new(N0, &[N0], policy);
    host.propose([1, 2, 3]);
    assert_eq!(host.snapshots, 0);
    host.propose([4, 5, 6]);
    assert_eq!(host.snapshots, 1, "the applied bytes have reached the limit");
    let last = host.replica.node().log().last();
    host.step(Input::SnapshotWritten { last, size_bytes: 6, checksum: 0 });
    assert_eq!(host.replica.node().log().purged().index, Index(last.index.0 - 4), "four bytes are kept");
    host.propose([7, 8, 9, 10, 11]);
    assert_eq!(host.snapshots, 1, "the log is still smaller than the last snapshot");
    host.propose([12]);
    assert_eq!(host.snapshots, 2);

    let mut host = Host::new(N0, &[N0], policy);
    host.propose([1, 2, 3]);
    host.step(Input::Request(Request::ChangeMembers(RequestId(4), vec![MemberChange::AddLearner(N1)])));
    assert_eq!(host.snapshots, 0, "only client commands count");
}

/// Cancels a request. Asserts that it fails once with `Unknown`, and that all other requests keep waiting.
fn assert_cancels(host: &mut Host, request: u64) {
    let waiting = host.waiting();
    host.answers.clear();
    host.step(Input::Cancel(RequestId(request)));
    let expected = Answer { request: RequestId(request), outcome: Err(Failure::Unknown) };
    assert_eq!(host.answers, [expected]);
    assert_eq!(host.waiting(), waiting - 1, "request {request}");
    host.step(Input::Cancel(RequestId(request)));
    assert_eq!(host.answers.len(), 1, "request {request} is answered only once");
}

#[test]
fn a_client_of_a_leader_that_gives_up_is_told_so_once() {
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    leader.propose([1]);
    leader.receive(N1, 1, Message::AppendAccepted { matched: leader.last() });
    leader.propose([2, 3]);
    leader.step(Input::Request(Request::Read(RequestId(4))));
    leader.step(Input::Request(Request::Read(RequestId(5))));
    let learner = MemberChange::AddLearner(NodeId(7));
    leader.step(Input::Request(Request::ChangeMembers(RequestId(6), vec![learner])));
    leader.step(Input::Request(Request::TransferLeadership(RequestId(7), N1)));
    assert_eq!(leader.waiting(), 6);
    leader.answers.clear();
    leader.step(Input::Cancel(RequestId(99)));
    assert_eq!(leader.answers, [], "an unknown request gets no response");
    for request in [3, 4, 6, 7, 2, 5] {
        assert_cancels(&mut leader, request);
    }
}

#[test]
fn a_replica_says_who_waits_and_who_of_them_for_others() {
    let waiters = |host: &Host| {
        let mut waiters: Vec<(u64, u64)> =
            host.replica.waiting().map(|(id, request)| (id.0, request.0)).collect();
        waiters.sort_unstable();
        waiters
    };
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    leader.propose([1]);
    leader.receive(N1, 1, Message::AppendAccepted { matched: leader.last() });
    leader.propose([2]);
    leader.receive_forward(N1, Forward::Propose { request: RequestId(2), term: Term(1), command: 7 });
    leader.step(Input::Request(Request::Read(RequestId(4))));
    let learner = MemberChange::AddLearner(NodeId(7));
    leader.step(Input::Request(Request::ChangeMembers(RequestId(6), vec![learner])));
    leader.step(Input::Request(Request::TransferLeadership(RequestId(5), N1)));
    assert_eq!(waiters(&leader), [(0, 2), (0, 4), (0, 5), (0, 6), (1, 2)]);
    assert_eq!(
        (leader.replica.requests_with_others(), leader.replica.node().waiting_reads().count()),
        (1, 1)
    );
    let mut follower = Host::new(N1, &[N0, N1, N2], SnapshotPolicy::default());
    follower.receive(N0, 1, Message::Heartbeat { commit: Index(0), round: 0 });
    follower.propose([1, 2, 3]);
    for read in [4, 5] {
        follower.step(Input::Request(Request::Read(RequestId(read))));
    }
    let outcome = Ok((EntryId::new(Term(1), Index(9)), 1));
    follower.receive_forward(N0, Forward::Answer { request: RequestId(1), outcome });
    follower.receive(N0, 1, Message::ReadIndexResponse { request: RequestId(4), index: Some(Index(9)) });
    assert_eq!(waiters(&follower), [(1, 1), (1, 2), (1, 3), (1, 4), (1, 5)]);
    assert_eq!(follower.replica.requests_with_others(), 3, "two proposals and a read");
    assert_eq!(follower.replica.promised_reads().collect::<Vec<_>>(), [(Index(9), RequestId(4))]);
}

/// Each replica numbers its own requests, so two replicas may use the same id.
#[test]
fn a_client_that_gives_up_leaves_the_same_number_of_another_replica_alone() {
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    leader.propose([1]);
    leader.receive_forward(N1, Forward::Propose { request: RequestId(1), term: Term(1), command: 7 });
    assert_cancels(&mut leader, 1);
    assert_eq!(leader.replica.waiting().collect::<Vec<_>>(), [(N1, RequestId(1))]);
    leader.receive(N1, 1, Message::AppendAccepted { matched: leader.last() });
    let outcome = Ok((EntryId::new(Term(1), Index(2)), 7));
    assert_eq!(leader.forwards, [(N1, Forward::Answer { request: RequestId(1), outcome })]);
    leader.step(Input::Cancel(RequestId(1)));
    assert_eq!(leader.answers.len(), 1, "the request is answered only once");
}

/// The local request 3 and the forwarded request 3 get the same log index in different terms.
#[test]
fn clients_of_two_replicas_with_the_same_number_at_the_same_index_are_both_answered() {
    let mut leader = Host::new(N0, &[N0, N1, N2], SnapshotPolicy::default());
    leader.propose([1, 2, 3]);
    let entries = vec![noop(1, 2)];
    let prev = EntryId::default();
    leader.receive(N1, 2, Message::AppendEntries { prev, entries, leader_commit: Index(0) });
    leader.step(Input::Timeout(Timer::LeaderFresh));
    leader.step(Input::Timeout(Timer::Election));
    leader.receive(N1, 2, Message::PreVoteResponse { asked_in: Term(2), granted: true });
    leader.receive(N1, 3, Message::RequestVoteResponse { granted: true });
    assert_eq!(leader.forwarded(3, 3), [], "the request waits for a majority");
    assert_eq!(leader.last(), Index(3));
    leader.receive(N1, 3, Message::AppendAccepted { matched: Index(3) });
    let lost = |request| Answer { request: RequestId(request), outcome: Err(Failure::Lost) };
    assert_eq!(leader.answers, [1, 2, 3].map(lost));
    let outcome = Ok((EntryId::new(Term(3), Index(3)), 7));
    assert_eq!(leader.forwards, [(N1, Forward::Answer { request: RequestId(3), outcome })]);
    assert_eq!(leader.waiting(), 0);
}

#[test]
fn a_client_of_a_follower_that_gives_up_is_told_so_once() {
    let mut follower = Host::new(N1, &[N0, N1, N2], SnapshotPolicy::default());
    follower.receive(N0, 1, Message::Heartbeat { commit: Index(0), round: 0 });
    follower.propose([1, 2, 3, 4]);
    for read in 5..9 {
        follower.step(Input::Request(Request::Read(RequestId(read))));
    }
    for request in [1, 2] {
        let outcome = Ok((EntryId::new(Term(1), Index(9)), 1));
        follower.receive_forward(N0, Forward::Answer { request: RequestId(request), outcome });
    }
    for request in [5, 6].map(RequestId) {
        follower.receive(N0, 1, Message::ReadIndexResponse { request, index: Some(Index(9)) });
    }
    assert_eq!(follower.waiting(), 8);
    follower.step(Input::Cancel(RequestId(99)));
    assert_eq!(follower.answers, [], "an unknown request gets no response");
    for request in [1, 3, 5, 7, 2, 4, 6, 8] {
        assert_cancels(&mut follower, request);
    }
}

/// A membership change after the snapshot's last entry arrives while the snapshot is being verified. It stays in force.
#[test]
fn who_installs_a_snapshot_counts_by_the_change_that_is_behind_it() {
    let mut follower = Host::new(N2, &[N0, N1, N2], SnapshotPolicy::default());
    let last = EntryId::new(Term(1), Index(2));
    let length = 5;
    let configuration = Arc::new(Configuration::of_voters([N0, N1, N2]));
    let snapshot = SnapshotMeta { last, configuration, size_bytes: length, checksum: 0 };
    let chunk = Message::InstallSnapshot { snapshot, offset: 0, length: length as u32 };
    follower.receive(N0, 1, chunk);
    let changed = Configuration::of_voters([N0, N1]);
    let change = Payload::Configuration(Arc::new(changed.clone()));
    let change = Entry { id: EntryId::new(Term(1), Index(3)), payload: change };
    let entries = vec![noop(1, 1), noop(2, 1), change];
    let prev = EntryId::ZERO;
    follower.receive(N0, 1, Message::AppendEntries { prev, entries, leader_commit: Index(1) });
    follower.step(Input::SnapshotInstalled(last));
    let node = follower.replica.node();
    assert_eq!((node.log().purged(), node.configuration()), (last, &changed));
}

/// A leader of three members that is sending a snapshot to `N2`.
fn sending_a_snapshot(every_entries: u64) -> Host {
    let mut leader =
        Host::new(N0, &[N0, N1, N2], SnapshotPolicy { every_entries, ..SnapshotPolicy::default() });
    commit(&mut leader, every_entries);
    assert_eq!(leader.snapshots, 1, "the first snapshot is due");
    let last = leader.replica.node().log().last();
    leader.step(Input::SnapshotWritten { last, size_bytes: 100, checksum: 0 });
    leader.receive(N2, 1, Message::HeartbeatResponse { round: 0 });
    let is_chunk = |envelope: &Envelope<u8>| matches!(envelope.message, Message::InstallSnapshot { .. });
    assert!(leader.messages.iter().any(is_chunk), "{}", leader.replica.node());
    leader
}

/// Commits `count` entries one by one, with acknowledgements from `N1`.
fn commit(leader: &mut Host, count: u64) {
    for _ in 0..count {
        leader.propose([1]);
        leader.receive(N1, 1, Message::AppendAccepted { matched: leader.last() });
    }
}

#[test]
fn a_snapshot_waits_for_the_one_that_is_sent_but_not_for_ever() {
    let mut leader = sending_a_snapshot(4);
    commit(&mut leader, 15);
    assert_eq!(leader.snapshots, 1, "a new snapshot would restart the transfer");
    commit(&mut leader, 1);
    assert_eq!(leader.snapshots, 2, "the follower may never finish");
}

#[test]
fn an_operators_snapshot_waits_for_the_one_that_is_sent() {
    let mut leader = sending_a_snapshot(4);
    commit(&mut leader, 3);
    leader.step(Input::Compact);
    assert_eq!(leader.snapshots, 1);
    let last = leader.replica.node().log().snapshot().last;
    leader.receive(N2, 1, Message::InstallSnapshotResponse { last, next_offset: 100, installed: true });
    assert_eq!(leader.snapshots, 2, "the operator's request was kept");
    commit(&mut leader, 1);
    assert_eq!(leader.snapshots, 2, "one request causes one snapshot");
}

#[test]
fn an_operators_snapshot_waits_for_the_one_that_is_written() {
    let mut host = Host::alone();
    host.propose([1]);
    host.step(Input::Compact);
    let last = host.replica.node().log().last();
    host.propose([2]);
    host.step(Input::Compact);
    assert_eq!(host.snapshots, 1, "only one snapshot is written at a time");
    host.step(Input::SnapshotWritten { last, size_bytes: 1, checksum: 0 });
    assert_eq!(host.snapshots, 2, "the operator's request was kept");
}

#[test]
fn an_operator_gets_no_snapshot_of_nothing_new() {
    let mut host = Host::alone();
    host.step(Input::Compact);
    assert_eq!(host.snapshots, 0);
    host.propose([1]);
    assert_eq!(host.snapshots, 0, "the earlier request is not kept");
    host.step(Input::Compact);
    assert_eq!(host.snapshots, 1);
    host.propose([2]);
    assert_eq!(host.snapshots, 1, "none is taken unless one is asked for");
}

/// A follower that holds a response until it applies entry 9. It has received its own removal as entry 2, with the
/// commit index `commit`.
fn leaving(commit: u64) -> Host {
    let mut follower = Host::new(N1, &[N0, N1, N2], SnapshotPolicy::default());
    follower.receive(N0, 1, Message::Heartbeat { commit: Index(0), round: 0 });
    follower.propose([1]);
    let outcome = Ok((EntryId::new(Term(1), Index(9)), 7));
    follower.receive_forward(N0, Forward::Answer { request: RequestId(1), outcome });
    let without = Payload::Configuration(Arc::new(Configuration::of_voters([N0, N2])));
    let removal = Entry { payload: without, ..noop(2, 1) };
    follower.receive(
        N0,
        1,
        Message::AppendEntries {
            prev: EntryId::ZERO,
            entries: vec![noop(1, 1), removal, noop(3, 1)],
            leader_commit: Index(commit),
        },
    );
    follower
}

#[test]
fn whoever_waits_at_a_removed_replica_is_told_what_it_knows() {
    let outcome = Ok(Reply::Applied { id: EntryId::new(Term(1), Index(9)), response: 7 });
    let expected = [Answer { request: RequestId(1), outcome }];
    assert_eq!(leaving(2).answers, expected, "its removal is committed");
    assert_eq!(leaving(3).answers, expected, "an entry after its removal is committed too");
}

#[test]
fn a_removal_that_is_not_committed_lets_nobody_down() {
    let mut follower = leaving(1);
    assert_eq!(follower.answers, []);
    assert_eq!(follower.waiting(), 1);
    follower.receive(N0, 1, Message::Heartbeat { commit: Index(2), round: 0 });
    assert_eq!(follower.answers.len(), 1);
}

#[test]
fn a_packet_says_who_sent_it_and_whom_it_is_for() {
    let envelope = Envelope { from: N1, to: N2, term: Term(1), message: Message::<u8>::TimeoutNow };
    let forward: Forward<u8, u8> = Forward::Propose { request: RequestId(1), term: Term(1), command: 7 };
    for packet in [Packet::Raft { envelope, chunk: None }, Packet::Forward { from: N1, to: N2, forward }] {
        assert_eq!((packet.from(), packet.to()), (N1, N2), "{packet:?}");
    }
}
