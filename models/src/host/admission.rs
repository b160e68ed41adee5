//! A model of the production [`Admission`] alone: one member starts, and its handshakes with two peers interleave.
//!
//! The member may stop waiting for answers at any moment. Each message of a handshake is a step of its own, and so is
//! the withdrawal of a refused incarnation. Restrictions: the member starts once, and no peer crashes.

use std::collections::BTreeMap;

use dkv::host::admission::{
    self, Answer, Claim, Identity, Incarnation, LogPosition, PEERS_MAX, Permit, Record,
};
use dkv::raft::{Configuration, Index, NodeId, Term};
use dkv::sim::servers::Property::{OwnDirectoryAdmitted, StaleDirectoryRefused, StrangerHarmless};
use stateright::{Model, Property};

use super::bugs::{HostBug, Injected, with_bug};
use crate::checker::exhaust::{Counters, Exhaustible};

type Admission = admission::Admission<Injected>;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
/// The member that starts.
const C: NodeId = NodeId(3);

/// Directory ids are the member's id plus one of these.
const OURS: u64 = 10;
const EMPTY: u64 = 20;
const FOREIGN: u64 = 30;

/// What is wrong when `C` starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Situation {
    /// Its directory is empty or a copy. `A` knows better, and `B` may not.
    StaleDirectory,
    /// `A` belongs to another cluster.
    Stranger,
}

/// How far the connection from `C` to a peer has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Link {
    Dialing,
    Answered(Answer),
    Accepted(Permit),
    AddressSent(Permit),
    Admitted,
    Closed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Peer {
    admission: Admission,
    incarnation: Incarnation,
    /// What it had recorded before `C` started.
    before: Record,
    /// It runs release 0.1.0, which ignores the directories in a claim.
    is_old: bool,
    has_removed_c: bool,
    link: Link,
    has_taken_back: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    member: Admission,
    incarnation: Incarnation,
    position: LogPosition,
    is_running: bool,
    is_stopped: bool,
    was_recorded: bool,
    /// `A` and `B`.
    peers: [Peer; 2],
}

/// A step. The number is the index of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// `C` stops waiting for answers, and runs.
    Run,
    /// The connection to a peer takes its next step.
    Advance(usize),
    /// The peer connects to `C`.
    Dial(usize),
    /// The withdrawal reaches the peer.
    Withdraw(usize),
}

fn at(last: u64) -> LogPosition {
    LogPosition { term: Term(1), last: Index(last) }
}

fn incarnation(directories: u64, member: NodeId, generation: u64) -> Incarnation {
    Incarnation { directory: directories + member.0, generation, token: generation }
}

/// A member that is starting.
struct Start {
    admission: Admission,
    incarnation: Incarnation,
}

/// The last start of `C` that a peer has recorded.
#[derive(Clone, Copy)]
struct Known {
    generation: u64,
    /// The last entry that `C` has acknowledged to that peer.
    last: u64,
}

/// What a peer that is up to date knows of `C`.
const LATEST: Known = Known { generation: 2, last: 5 };

/// Begins the start after `generation` of a member that has met the first incarnations of these peers.
fn begin(directories: u64, member: NodeId, generation: u64, met: &[NodeId]) -> Start {
    let others = met.iter().map(|peer| (*peer, incarnation(directories, *peer, 1))).collect();
    let start = incarnation(directories, member, generation);
    let record = Record { identity: Identity { cluster: 1, member }, start, others };
    let (admission, incarnation) = Admission::begin(record, BTreeMap::new(), 1);
    Start { admission, incarnation }
}

/// A running peer that has met `met`, and perhaps `C`.
fn peer(directories: u64, member: NodeId, met: NodeId, c: Option<Known>) -> Peer {
    let Start { mut admission, incarnation: own } = begin(directories, member, 0, &[met]);
    admission.confirm();
    if let Some(Known { generation, last }) = c {
        admission.admit(C, incarnation(directories, C, generation), at(0)).expect("it is new");
        admission.observe(C, at(last));
    }
    let before = admission.record().clone();
    Peer {
        admission,
        incarnation: own,
        before,
        is_old: false,
        has_removed_c: false,
        link: Link::Dialing,
        has_taken_back: false,
    }
}

fn state(start: Start, position: LogPosition, peers: [Peer; 2]) -> State {
    let Start { admission: member, incarnation } = start;
    State { member, incarnation, position, is_running: false, is_stopped: false, was_recorded: false, peers }
}

impl State {
    fn claim(&self) -> Claim {
        self.member.claim(self.incarnation, self.position)
    }

    /// Takes a step. Returns `None` if it is not enabled.
    fn step(&mut self, step: Step) -> Option<()> {
        let claim = self.claim();
        match step {
            Step::Run if !self.is_running && !self.is_stopped => {
                self.member.confirm();
                self.is_running = true;
            }
            Step::Dial(number) if !self.is_stopped && !self.peers[number].is_old => {
                let peer = &self.peers[number];
                let claim = peer.admission.claim(peer.incarnation, at(0));
                let Answer::Accepted(permit) = self.member.answer(&claim, false) else { return None };
                self.member.enter(&claim, permit);
            }
            // A member that was refused withdraws its start, once from each peer.
            Step::Withdraw(number) if self.is_stopped && !self.peers[number].has_taken_back => {
                let peer = &mut self.peers[number];
                peer.has_taken_back = true;
                if peer.admission.take_back(&claim) {
                    peer.link = Link::Closed;
                }
            }
            Step::Advance(number) => self.peers[number].link = self.advance(number, claim)?,
            Step::Run | Step::Dial(_) | Step::Withdraw(_) => return None,
        }
        Some(())
    }

    /// Delivers the next message on the connection from `C` to a peer. Returns the connection's new state, or `None` if
    /// it cannot advance.
    fn advance(&mut self, number: usize, mut claim: Claim) -> Option<Link> {
        let peer = &mut self.peers[number];
        if peer.is_old {
            claim.met.clear();
        }

        Some(match peer.link {
            Link::Dialing => Link::Answered(peer.admission.answer(&claim, peer.has_removed_c)),
            Link::Answered(Answer::Accepted(permit)) => Link::Accepted(permit),
            Link::Answered(Answer::Refused { is_proven, .. } | Answer::Removed { is_proven }) => {
                let voters = Configuration::of_voters([A, B, C]);
                self.is_stopped |= self.member.hear([A, B][number], is_proven, &voters);
                // Unless the refusal stops `C`, it dials again, and may have met a peer by then.
                if self.is_stopped { Link::Closed } else { Link::Dialing }
            }
            // `C` goes on only once it runs. Until then the peer records nothing, as another peer may still refuse.
            Link::Accepted(permit) if self.is_running && !self.is_stopped => Link::AddressSent(permit),
            Link::AddressSent(permit) => {
                let is_admitted = peer.admission.enter(&claim, permit);
                self.was_recorded |= is_admitted;
                if is_admitted { Link::Admitted } else { Link::Closed }
            }
            // `C` acknowledges entries, which raises the position that the peer remembers.
            Link::Admitted => {
                peer.admission.observe(C, at(9));
                Link::Closed
            }
            Link::Answered(_) => Link::Closed,
            Link::Accepted(_) | Link::Closed => return None,
        })
    }

    /// Once a start is withdrawn, each peer has the record that it had before, and admits the true directory.
    fn leaves_no_trace(&self) -> bool {
        let true_start = begin(OURS, C, LATEST.generation, &[A, B]);
        let claim = true_start.admission.claim(true_start.incarnation, at(LATEST.last));
        self.peers.iter().filter(|peer| peer.has_taken_back).all(|Peer { admission, before, .. }| {
            admission.record() == before
                && matches!(admission.clone().answer(&claim, false), Answer::Accepted(_))
        })
    }

    /// `A` never accepts the stale directory, and its first answer or a later one stops `C`.
    fn is_refused(&self) -> bool {
        match self.peers[0].link {
            Link::Dialing | Link::Answered(Answer::Refused { .. }) => true,
            Link::Closed => self.is_stopped,
            _ => false,
        }
    }

    /// A withdrawn start is repeated as it was, so that no number of attempts makes a stale directory look newer.
    fn repeats_withdrawn_start(&self) -> bool {
        let mut member = self.member.clone();
        member.withdraw();
        let record = member.record().clone();
        let known = incarnation(OURS, C, 2);
        let is_one_behind = record.start.generation + 1 == self.incarnation.generation;
        let is_still_refused = record.refusal(known, at(5), self.position).is_some();
        let (_, repeated) = Admission::begin(record, BTreeMap::new(), 7);
        is_one_behind && is_still_refused && repeated == self.incarnation
    }

    /// A peer knows whether it has counted an acknowledgement of this start.
    fn knows_acknowledgements(&self) -> bool {
        self.peers.iter().all(|Peer { admission, link, .. }| {
            let is_recorded = admission.record().others.get(&C) == Some(&self.incarnation);
            admission.has_advanced(&self.claim()) == (is_recorded && *link == Link::Closed)
        })
    }

    /// Without a third member in common, only the directory of `C` proves that it belongs to the cluster of `A`. A
    /// stranger may have recorded the directory of `A` too.
    fn proves_by_directory(&self) -> bool {
        let a = &self.peers[0];
        let is_copy = self.incarnation.directory == OURS + C.0;
        [None, Some((A, a.incarnation.directory))].into_iter().all(|met| {
            let mut claim = self.claim();
            claim.met = met.into_iter().collect();
            let answer = a.admission.clone().answer(&claim, false);
            matches!(answer, Answer::Refused { is_proven, .. } if is_proven == is_copy)
        })
    }

    /// `C` admits as many peers as its record can hold, and another one once it has forgotten one.
    fn fills_its_record(&self) -> bool {
        let mut member = self.member.clone();
        let free = PEERS_MAX - self.claim().met.len();
        let admits = |member: &mut Admission, id| member.admit(id, incarnation(OURS, id, 1), at(0)).is_ok();
        let admitted = (100..).map(NodeId).take(PEERS_MAX + 1).filter(|id| admits(&mut member, *id)).count();
        member.forget(|id| id == NodeId(100));
        admitted == free && admits(&mut member, NodeId(98)) && !admits(&mut member, NodeId(99))
    }

    /// Unproven refusals stop `C` only if they are the latest answers of both peers.
    fn stops_without_quorum(&self) -> bool {
        let voters = Configuration::of_voters([A, B, C]);
        [false, true].into_iter().all(|accepts_later| {
            let mut member = self.member.clone();
            member.hear(A, false, &voters);
            if accepts_later {
                member.hear_acceptance(A);
            }
            member.hear(B, false, &voters) != accepts_later
        })
    }

    /// A member of another cluster does not stop `C`, and neither of them records the other.
    fn ignores_stranger(&self) -> bool {
        let [stranger, _] = &self.peers;
        let is_recorded = self.claim().met.get(&A) == Some(&stranger.incarnation.directory);
        !self.is_stopped && !is_recorded && *stranger.admission.record() == stranger.before
    }
}

pub(super) struct AdmissionModel {
    pub(super) situation: Situation,
    pub(super) bug: Option<HostBug>,
    pub(super) counters: Counters,
}

impl Model for AdmissionModel {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut states = Vec::new();
        if self.situation == Situation::StaleDirectory {
            let older_start = Known { generation: 1, last: 2 };
            let fewer_entries = Known { last: 2, ..LATEST };
            for known_to_b in [None, Some(older_start), Some(fewer_entries), Some(LATEST)] {
                let peers = [peer(OURS, A, B, Some(LATEST)), peer(OURS, B, A, known_to_b)];

                // `C` starts from an empty directory, or from a copy of either of its starts that lacks two entries.
                states.push(state(begin(EMPTY, C, 0, &[]), LogPosition::default(), peers.clone()));
                states.extend(
                    [1, 2].map(|copied| state(begin(OURS, C, copied, &[A, B]), at(3), peers.clone())),
                );
            }
            return states;
        }
        let knows_c = Some(LATEST);
        // Release 0.1.0 accepts a stranger whose id it has never met, so it has met `C` here.
        for (known, is_old) in [(None, false), (knows_c, false), (knows_c, true)] {
            for (met, has_removed_c) in [(&[B][..], false), (&[B], true), (&[A, B], false), (&[A, B], true)] {
                let stranger = Peer { is_old, has_removed_c, ..peer(FOREIGN, A, B, known) };
                states.push(state(begin(OURS, C, 2, met), at(5), [stranger, peer(OURS, B, A, knows_c)]));
            }
        }
        states
    }

    fn actions(&self, _: &State, steps: &mut Vec<Step>) {
        if self.counters.expand() {
            steps.push(Step::Run);
            steps.extend(
                (0..2).flat_map(|peer| [Step::Advance(peer), Step::Dial(peer), Step::Withdraw(peer)]),
            );
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        with_bug(self.bug, || next.step(step))?;
        if next == *state {
            return None;
        }
        self.counters.count(0);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        match self.situation {
            Situation::StaleDirectory => vec![
                Property::always(OwnDirectoryAdmitted.name(), |_, state: &State| state.leaves_no_trace()),
                Property::always(StaleDirectoryRefused.name(), |_, state: &State| state.is_refused()),
                Property::always("withdrawn_start_repeats", |_, state: &State| {
                    state.repeats_withdrawn_start()
                }),
                Property::always("acknowledgements_known", |_, state: &State| state.knows_acknowledgements()),
                Property::always("refusals_are_proven", |_, state: &State| state.proves_by_directory()),
                Property::always("peers_are_limited", |_, state: &State| state.fills_its_record()),
                Property::sometimes("refused_late", |_, state: &State| {
                    state.was_recorded && state.is_stopped
                }),
            ],
            Situation::Stranger => vec![
                Property::always(StrangerHarmless.name(), |_, state: &State| state.ignores_stranger()),
                Property::always("stops_without_quorum", |_, state: &State| state.stops_without_quorum()),
                Property::sometimes("admitted_by_its_peer", |_, state: &State| state.was_recorded),
            ],
        }
    }
}

impl Exhaustible for AdmissionModel {
    const KINDS: &'static [&'static str] = &["handshake"];

    fn counters(&self) -> &Counters {
        &self.counters
    }
}
