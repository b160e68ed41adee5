//! The task that owns a replica: what happens goes in, one thing at a time, and what comes out is passed on.
//!
//! It never waits for a disk or for another member. The log is written by [a thread of its own](crate::node::group::log_writer), entries
//! are applied by [another](crate::node::group::apply), snapshots are read and written by [a third](crate::node::group::snapshot_worker), and each reports
//! what it has done as one more thing that happened. Packets to members that are slow or gone are
//! [dropped](crate::node::transport::peers), as a network would.
//!
//! Everything that waits is taken at once. Proposals that came together are one request to the replica, hence one
//! record and one message to each follower; reads that came together, and those that came while the leader was being
//! confirmed for others, are one read. What operators ask for, of whoever leads, is in `changes`.
//!
//! A proposal that was passed on to a leader is answered by that one, which may be gone. It stands in the log before every entry of a
//! later term, or never will. So once such an entry is applied here, whoever asked can see what became of it, and is told that nobody
//! says so; not at once, since a leader that was only replaced still answers.

mod changes;

use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::handoff::{Publisher, Receiver, Responder, Rounds, Sender, Watch};
use crate::kv::Response;
use crate::node::client::{Proposed, Standing};
use crate::node::group::apply::Work;
use crate::node::group::recorder::Recorder;
use crate::node::group::snapshot_worker::FileWork;
use crate::node::membership::Changed;
use crate::node::membership::admission::Held;
use crate::node::monitor::metrics::Metrics;
use crate::node::monitor::status::Status;
use crate::node::transport::peers::{Lane, Peers};
use crate::raft::{
    Bytes, EntryId, Envelope, MemberChange, Message, NodeId, Refusal, RequestId, Term, Timer, Write,
};
use crate::random::Random;
use crate::replica::{Answer, Effects, Failure, Forward, Input, Packet, Replica, Reply, Request, Rules};

pub(crate) use self::changes::PassedOn;
use self::changes::Postponed;

/// What a client of this server asks for.
pub(crate) enum Asked {
    /// Apply this command.
    Propose(Bytes, Responder<Proposed>),
    /// Say when what is committed now is applied here.
    Read(Reader),
    /// Change who takes part. What another member has passed on is passed on no further.
    Change { changes: Vec<MemberChange>, is_passed_on: bool, responder: Responder<Changed> },
    /// Hand leadership to this voter.
    Transfer(NodeId, Responder<Result<(), Failure>>),
    /// Describe the replica.
    Describe(Responder<Status>),
}

/// Somebody who waits for a command to be applied.
struct Proposal {
    responder: Responder<Proposed>,
    /// The term whose leader was asked to propose it, if that is another member.
    passed_on_in: Option<Term>,
}

/// Somebody who waits to read.
type Reader = Responder<Result<(), Failure>>;

/// A read under way, for all in the open round. The question is lost if the one who leads dies with it, or if a packet is.
#[derive(Clone, Copy)]
struct Reading {
    request: RequestId,
    since: Instant,
    /// When it was last asked for, or seen not to be lost.
    checked: Instant,
    /// In which term of whom it was asked for.
    of: (Term, Option<NodeId>),
}

/// What a thread or another member reports.
pub(crate) type Report = Input<Bytes, Response>;

/// How long members wait for each other. All of one cluster should have the same.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Between two heartbeats of a leader.
    pub heartbeat: Duration,
    /// The shortest time after which a leader is given up; the longest is twice that.
    pub election: Duration,
    /// How long a request waits for its outcome, and for somebody who leads, before a client is told that there is none.
    pub patience: Duration,
}

impl Pace {
    /// As etcd has it: a request waits for five seconds, and for two elections.
    #[must_use]
    pub fn new(heartbeat: Duration, election: Duration) -> Pace {
        Pace { heartbeat, election, patience: Duration::from_secs(5) + 2 * election }
    }
}

impl Default for Pace {
    /// As etcd has it.
    fn default() -> Pace {
        Pace::new(Duration::from_millis(100), Duration::from_millis(1000))
    }
}

/// The ends of everything that the task hands things to, and takes them from.
pub(crate) struct Ends {
    pub(crate) asked: Receiver<Asked>,
    pub(crate) reports: Receiver<Report>,
    pub(crate) packets: Receiver<Packet<Bytes, Response>>,
    pub(crate) log: Sender<Write<Bytes>>,
    pub(crate) apply: Sender<Work>,
    pub(crate) files: Sender<FileWork>,
    pub(crate) standing: Publisher<u64, Standing>,
    pub(crate) peers: Peers,
    /// For what this member holds while it leads.
    pub(crate) holds: Publisher<Held, ()>,
    /// For who reaches whoever leads.
    pub(crate) passed_on: Sender<PassedOn>,
    /// Whether there is room on the disk for more than what is under way.
    pub(crate) room: Watch<u64, bool>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) recorder: Recorder,
}

/// A replica that has just started, and what it asked for then.
pub(crate) type Started<R> = (Replica<Bytes, Response, R>, Effects<Bytes, Response>);

/// A replica and those who wait for it.
pub(crate) struct Consensus<R> {
    replica: Replica<Bytes, Response, R>,
    ends: Ends,
    pace: Pace,
    random: Random,
    /// When each timer that is set fires, in the order of [`Timer::ALL`].
    deadlines: [Option<Instant>; Timer::ALL.len()],
    /// The next request's. It begins anywhere, so that no answer to an earlier life of this server is taken for one to
    /// this.
    next_request: RequestId,
    proposed: BTreeMap<RequestId, Proposal>,
    /// The latest term of which an entry is applied here, and until when those who led before it may still answer.
    succession: (Term, Option<Instant>),
    postponed: Vec<Postponed>,
    reading: Option<Reading>,
    readers: Rounds<Reader>,
    changing: BTreeMap<RequestId, Responder<Changed>>,
    transferring: BTreeMap<RequestId, Responder<Result<(), Failure>>>,
    /// The term in which it tried to hand over before it removes itself.
    left_in: Option<Term>,
    /// When each other member was heard last.
    heard: BTreeMap<NodeId, Instant>,
    /// Since when each other member owes the answer to a heartbeat.
    beats: BTreeMap<NodeId, Instant>,
    /// Who asked when, the first one first. What was passed on to a leader that is gone would wait for ever.
    asked_at: VecDeque<(Instant, RequestId)>,
    /// Of each write that is under way, the snapshot that it marks.
    marked: VecDeque<Option<EntryId>>,
    /// The latest snapshot whose mark is durable, until the store has it: before, an earlier one may still have to be
    /// loaded.
    latest_snapshot: Option<EntryId>,
    standing: Standing,
    /// How often it changed.
    standings: u64,
}

impl<R: Rules> Consensus<R> {
    /// A task for a replica that has just started, and what it asked for then.
    pub(crate) fn new((replica, effects): Started<R>, ends: Ends, pace: Pace, seed: u64) -> Consensus<R> {
        let mut random = Random::new(seed);
        let next_request = RequestId(random.next_u64());
        let standing = Standing::of(replica.node());
        let mut consensus = Consensus {
            replica,
            ends,
            pace,
            random,
            deadlines: [None; Timer::ALL.len()],
            next_request,
            proposed: BTreeMap::new(),
            succession: (Term::default(), None),
            postponed: Vec::new(),
            reading: None,
            readers: Rounds::default(),
            changing: BTreeMap::new(),
            transferring: BTreeMap::new(),
            left_in: None,
            heard: BTreeMap::new(),
            beats: BTreeMap::new(),
            asked_at: VecDeque::new(),
            marked: VecDeque::new(),
            latest_snapshot: None,
            standing,
            standings: 0,
        };
        consensus.execute(effects);
        consensus.meet_all();
        consensus
    }

    /// Runs until a thread is gone: then the server cannot go on.
    pub(crate) async fn run(mut self) {
        let (mut asked, mut reports, mut packets) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            let gives_up = self.asked_at.front().map(|(at, _)| *at + self.pace.patience);
            let own = [self.succession.1, self.reading.map(|reading| self.next_check(reading))];
            let deadlines = self.deadlines.iter().chain(&own).flatten().copied();
            let earliest = deadlines.chain(gives_up).min();
            // Without a timer there is nothing to fire for a day.
            let mut timer =
                pin!(sleep_until(earliest.unwrap_or_else(|| Instant::now() + Duration::from_secs(86_400))));
            let is_over = poll_fn(|context| {
                let reported = self.ends.reports.poll_take(context, &mut reports);
                if let Poll::Ready(Err(_)) = reported {
                    return Poll::Ready(true);
                }
                // Clients and other members may be gone while this one goes on.
                let came = [
                    reported.is_ready(),
                    self.ends.packets.poll_take(context, &mut packets) == Poll::Ready(Ok(())),
                    self.ends.asked.poll_take(context, &mut asked) == Poll::Ready(Ok(())),
                    timer.as_mut().poll(context).is_ready(),
                ];
                if came.contains(&true) { Poll::Ready(false) } else { Poll::Pending }
            });
            if is_over.await {
                return;
            }
            reports.drain(..).for_each(|report| self.step(report));
            packets.drain(..).for_each(|packet| self.take(packet));
            self.fire();
            self.give_up();
            self.outlive_leaders();
            self.reread();
            self.resume();
            self.ask(&mut asked);
            self.publish();
            self.ends.recorder.hand_over();
        }
    }

    /// Takes a packet. What another member's client wants written is refused while there is no room here, as for own
    /// clients; and nobody takes over then, as if the request to do so had been lost.
    fn take(&mut self, packet: Packet<Bytes, Response>) {
        let (from, now) = (packet.from(), Instant::now());
        self.heard.insert(from, now);
        if let Packet::Raft { envelope, .. } = &packet
            && let Message::HeartbeatResponse { .. } = envelope.message
            && let Some(sent) = self.beats.remove(&from)
        {
            self.ends.metrics.traffic_with(from).round_trips.add(now - sent);
        }
        match packet {
            Packet::Forward { from, to, forward: Forward::Propose { request, .. } }
                if self.is_leader_without_room() =>
            {
                let forward = Forward::Answer { request, outcome: Err(Failure::Refused(Refusal::NoRoom)) };
                self.ends.peers.send(Packet::Forward { from: to, to: from, forward });
            }
            Packet::Raft { envelope: Envelope { message: Message::TimeoutNow, .. }, .. }
                if !self.ends.room.latest().value => {}
            packet => self.step(Input::Packet(packet)),
        }
    }

    /// Whoever follows writes down what the leader sends him, whoever asked for it.
    fn is_leader_without_room(&self) -> bool {
        self.replica.node().is_leader() && !self.ends.room.latest().value
    }

    fn fire(&mut self) {
        let now = Instant::now();
        for timer in Timer::ALL {
            let deadline = &mut self.deadlines[timer as usize];
            if deadline.is_some_and(|deadline| deadline <= now) {
                *deadline = None;
                self.step(Input::Timeout(timer));
            }
        }
    }

    /// Answers those who have waited for too long, and has the replica forget them.
    fn give_up(&mut self) {
        let now = Instant::now();
        let patience = self.pace.patience;
        while let Some((_, request)) = self.asked_at.pop_front_if(|(at, _)| *at + patience <= now) {
            let waits = self.proposed.contains_key(&request)
                || self.changing.contains_key(&request)
                || self.transferring.contains_key(&request);
            if waits {
                self.forget(request);
            }
        }
    }

    fn forget(&mut self, request: RequestId) {
        self.step(Input::Cancel(request));
        self.answer(Answer { request, outcome: Err(Failure::Unknown) });
    }

    /// Answers for leaders that were asked to propose something, and are gone.
    fn outlive_leaders(&mut self) {
        let (node, now) = (self.replica.node(), Instant::now());
        let applied = node.log().term_at(node.applied_index()).unwrap_or_default();
        if applied > self.succession.0 {
            self.succession = (applied, Some(now + self.pace.election));
        }
        let (latest, until) = &mut self.succession;
        if until.take_if(|until| *until <= now).is_some() {
            let is_earlier = |proposal: &Proposal| proposal.passed_on_in.is_some_and(|term| term < *latest);
            let left = self.proposed.iter().filter(|(_, proposal)| is_earlier(proposal));
            let left: Vec<_> = left.map(|(request, _)| *request).collect();
            left.into_iter().for_each(|request| self.forget(request));
        }
    }

    fn ask(&mut self, asked: &mut Vec<Asked>) {
        let mut proposals = Vec::new();
        for asked in asked.drain(..) {
            match asked {
                Asked::Propose(_, responder) if self.is_leader_without_room() => {
                    responder.answer(Err(Failure::Refused(Refusal::NoRoom)));
                }
                Asked::Propose(command, responder) => {
                    let request = self.request();
                    self.proposed.insert(request, Proposal { responder, passed_on_in: None });
                    proposals.push((request, command));
                }
                Asked::Read(responder) => self.readers.join(responder),
                Asked::Change { changes, is_passed_on, responder } => {
                    self.change(changes, is_passed_on, responder);
                }
                Asked::Transfer(to, responder) => self.transfer(to, responder),
                Asked::Describe(responder) => responder.answer(Status::of(self.replica.node())),
            }
        }
        if !proposals.is_empty() {
            self.step(Input::Request(Request::Propose(proposals)));
        }
        self.read();
    }

    /// Asks once for all who wait.
    fn read(&mut self) {
        if self.readers.begin() {
            self.ask_to_read(Instant::now());
        }
    }

    fn ask_to_read(&mut self, since: Instant) {
        let (request, node) = (self.number(), self.replica.node());
        let (checked, of) = (Instant::now(), (node.term(), node.leader()));
        self.reading = Some(Reading { request, since, checked, of });
        self.step(Input::Request(Request::Read(request)));
    }

    /// When a read is given up, or looked after.
    fn next_check(&self, Reading { since, checked, .. }: Reading) -> Instant {
        (since + self.pace.patience).min(checked + self.pace.election)
    }

    /// Asks for a read once more if somebody else leads now, or if there is no answer; gives it up in the end.
    fn reread(&mut self) {
        let Some(reading) = self.reading else { return };
        let (node, now) = (self.replica.node(), Instant::now());
        let is_due = self.next_check(reading) <= now;
        if reading.since + self.pace.patience <= now {
            self.forget(reading.request);
        } else if is_due || reading.of != (node.term(), node.leader()) {
            // What this member has to answer itself is not lost; nor is it once it is known what there is to be applied first.
            if self.replica.is_asking(reading.request) && !node.holds_read(reading.request) {
                // Before it is cancelled: those who wait are not to hear of that.
                self.reading = None;
                self.step(Input::Cancel(reading.request));
                self.ask_to_read(reading.since);
            } else if is_due {
                self.reading = Some(Reading { checked: now, ..reading });
            }
        }
    }

    fn request(&mut self) -> RequestId {
        let request = self.number();
        self.asked_at.push_back((Instant::now(), request));
        request
    }

    fn number(&mut self) -> RequestId {
        self.next_request = RequestId(self.next_request.0.wrapping_add(1));
        self.next_request
    }

    fn step(&mut self, input: Report) {
        if let Input::Persisted(count) = input {
            let synced = self.marked.drain(..count as usize).flatten().last();
            self.latest_snapshot = synced.or(self.latest_snapshot);
        }
        let effects = self.ends.recorder.step(input, |input| self.replica.step(input));
        self.execute(effects);
        let applied = self.replica.node().applied_index();
        if let Some(last) = self.latest_snapshot.take_if(|last| last.index <= applied) {
            self.hand_over_files(FileWork::RemoveBefore(last));
        }
    }

    /// Passes on what a step asks for, in its order.
    fn execute(&mut self, effects: Effects<Bytes, Response>) {
        let id = self.replica.node().id();
        if let Some(write) = effects.write {
            self.marked.push_back(write.snapshot.as_ref().map(|snapshot| snapshot.last));
            // Whoever is gone has stopped the server, which the task notices when it looks for reports.
            drop(self.ends.log.push(write));
        }
        for envelope in effects.messages {
            if let Message::Heartbeat { .. } = envelope.message {
                self.beats.entry(envelope.to).or_insert_with(Instant::now);
            }
            if let Message::InstallSnapshot { .. } = envelope.message {
                let way = self.ends.peers.way(envelope.to, Lane::Pieces).clone();
                self.hand_over_files(FileWork::Send(envelope, way));
            } else {
                self.ends.peers.send(Packet::Raft { envelope, chunk: None });
            }
        }
        for (to, forward) in effects.forwards {
            if let Forward::Propose { request, term, .. } = &forward
                && let Some(proposal) = self.proposed.get_mut(request)
            {
                proposal.passed_on_in = Some(*term);
            }
            self.ends.peers.send(Packet::Forward { from: id, to, forward });
        }
        if let Some((stage, bytes)) = effects.stage {
            self.hand_over_files(FileWork::Stage(stage, bytes));
        }
        if let Some(snapshot) = effects.install {
            self.hand_over_files(FileWork::Install(snapshot));
        }
        if let Some(snapshot) = effects.load {
            drop(self.ends.apply.push(Work::Load(snapshot)));
        }
        let (node, log) = (self.replica.node(), self.replica.node().log());
        // It is written when all that was handed out is applied.
        let snapshot = effects.take_snapshot.then(|| log.configuration_at(node.handed_index()).clone());
        if !effects.apply.is_empty() || snapshot.is_some() {
            let entries = log.range(effects.apply.after, effects.apply.to).cloned().collect();
            let wants_responses = effects.wants_responses;
            drop(self.ends.apply.push(Work::Apply { entries, wants_responses, snapshot }));
        }
        effects.answers.into_iter().for_each(|answer| self.answer(answer));
        for timer in effects.cancelled.iter() {
            self.deadlines[timer as usize] = None;
        }
        for timer in effects.set.iter() {
            self.deadlines[timer as usize] = Some(Instant::now() + self.duration(timer));
        }
    }

    fn hand_over_files(&self, work: FileWork) {
        drop(self.ends.files.push(work));
    }

    fn answer(&mut self, Answer { request, outcome }: Answer<Response>) {
        if let Some(Proposal { responder, .. }) = self.proposed.remove(&request) {
            responder.answer(outcome.map(|reply| match reply {
                Reply::Applied { id, response } => (id, response),
                other => unreachable!("a proposal is answered with {other:?}"),
            }));
        } else if let Some(responder) = self.changing.remove(&request) {
            responder.answer(outcome.map(|_| Ok(self.replica.node().configuration().clone())));
        } else if let Some(responder) = self.transferring.remove(&request) {
            responder.answer(outcome.map(drop));
        } else if self.reading.take_if(|reading| reading.request == request).is_some() {
            let outcome = outcome.map(|_| ());
            self.readers.end().into_iter().for_each(|reader| reader.answer(outcome));
            self.read();
        }
    }

    fn duration(&mut self, timer: Timer) -> Duration {
        let Pace { heartbeat, election, .. } = self.pace;
        match timer {
            Timer::Heartbeat => heartbeat,
            Timer::Election => {
                let micros = u64::try_from(election.as_micros()).unwrap_or(u64::MAX / 2);
                Duration::from_micros(self.random.between(micros, 2 * micros - 1))
            }
            Timer::LeaderFresh | Timer::CheckQuorum | Timer::Transfer => election,
        }
    }

    /// Tells clients how things stand, if that has changed, and the others what a leader holds.
    fn publish(&mut self) {
        match Held::by_leader(self.replica.node()) {
            Some(held) => self.ends.holds.advance(held),
            None => self.beats.clear(),
        }
        let standing = Standing::of(self.replica.node());
        if standing != self.standing {
            if standing.leader.is_some() && standing.leader != self.standing.leader {
                self.ends.metrics.leader_changes.add(1);
            }
            let has_changed = standing.configuration != self.standing.configuration;
            self.standing = standing.clone();
            if has_changed {
                self.meet_all();
            }
            self.standings += 1;
            self.ends.standing.publish(self.standings, standing);
        }
    }

    /// Has a way made to everybody who takes part. Whoever connects is known by its directory from then on, which must not
    /// wait until there is something to say.
    fn meet_all(&mut self) {
        let node = self.replica.node();
        for member in node.configuration().members().filter(|member| *member != node.id()) {
            self.ends.peers.way(member, Lane::Packets);
        }
    }
}
