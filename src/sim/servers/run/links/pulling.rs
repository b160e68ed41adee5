//! Drives the shipped [`Puller`] at each leader. This is the counterpart of `api::geo`.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::time::Duration;

use super::{LateBatch, Links, REGIONS};
use crate::core::apply::Flushable;
use crate::core::auth::Caller;
use crate::core::codec::to_bytes;
use crate::core::geo::puller::{Backoff, Conditions, Hold, Next, Puller};
use crate::core::geo::{self, Batch, CLOCK_AHEAD_MAX, Command, Pull, Refusal, State};
use crate::core::host::{Rules, Ticket};
use crate::core::machine::Tables;
use crate::core::state_machine::{self, Proposal};
use crate::sim::links::PREFIX;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::run::group::{Answer, Group, Home};
use crate::sim::servers::run::groups::Groups;
use crate::sim::servers::{Property, Situation};

/// How many URLs a link has. They lead to the source's members in turn.
const URLS: usize = 5;

/// How many batches a source sends ahead.
const IN_FLIGHT_MAX: usize = 3;

/// A puller with its connection.
pub(super) struct Pulling {
    from: u16,
    pub(super) to: u16,
    home: Home,
    puller: Puller,
    wake_ms: u64,
    /// The member that it is connected to, and the pull that this member answers next.
    source: Option<Home>,
    stream: Option<Pull>,
    /// The batches under way, each with the source's time.
    in_flight: VecDeque<(Batch, u64)>,
    /// The merges of the open round.
    tickets: VecDeque<Ticket>,
    /// For the checks: the progress that the open round may still report, and why it must then be held.
    progress: VecDeque<Option<u64>>,
    hold: Option<Hold>,
    /// For the checks: the failures since the last complete round, and whether a round is open.
    failures: usize,
    has_round: bool,
}

impl Pulling {
    fn new(from: u16, to: u16, home: Home, puller: Puller) -> Pulling {
        Pulling {
            from,
            to,
            home,
            puller,
            wake_ms: 0,
            source: None,
            stream: None,
            in_flight: VecDeque::new(),
            tickets: VecDeque::new(),
            progress: VecDeque::new(),
            hold: None,
            failures: 0,
            has_round: false,
        }
    }
}

/// A stream, a call or a proposal has failed.
struct Failed;

impl Links {
    /// Keeps a puller for each link at each member that leads. A deposed leader goes on until this is called.
    pub(super) fn supervise<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &Groups<E, H, M>,
        to: u16,
    ) {
        let group = &groups.all[&to];
        let leads = |id| group.cluster.host(id).is_some_and(|host| host.replica().node().is_leader());
        self.pullers.retain(|pulling| pulling.to != to || leads(pulling.home.id));
        for home in group.cluster.members().filter(|id| leads(*id)).filter_map(|id| group.home(id)) {
            for from in (0..REGIONS).filter(|from| *from != to) {
                let is_this =
                    |pulling: &Pulling| pulling.from == from && pulling.to == to && pulling.home == home;
                if self.pullers.iter().any(is_this) {
                    continue;
                }
                let source = self.region(from).state().id;
                let state = State::of(group.view_at(home).expect("it runs"));
                if state.expect(IN_MEMORY).pull(source, PREFIX.as_bytes()).is_some() {
                    let puller = Puller::new(source, PREFIX.into(), URLS);
                    self.pullers.push(Pulling::new(from, to, home, puller));
                }
            }
        }
    }

    /// Steps the pullers that are due, and drops those that have ended. One that fails backs off.
    pub(super) fn step_pullers<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) {
        for mut pulling in core::mem::take(&mut self.pullers) {
            // A puller ends with its process.
            if groups.all[&pulling.to].view_at(pulling.home).is_none() {
                continue;
            }
            // Under faults a puller runs in only some turns, so that the clusters change between its steps.
            if pulling.wake_ms <= self.now_ms && (!self.has_faults || self.random.chance(200)) {
                match self.step_puller(groups, &mut pulling) {
                    Ok(true) => {}
                    Ok(false) => continue,
                    Err(Failed) => self.back_off(&mut pulling),
                }
            }
            self.pullers.push(pulling);
        }
    }

    /// The pause doubles each time that all URLs have failed, from 50 to 500 ms.
    fn back_off(&self, pulling: &mut Pulling) {
        pulling.source = None;
        pulling.stream = None;
        pulling.has_round = false;
        pulling.failures += 1;
        let cycles = pulling.failures / URLS;
        let found = pulling.puller.fail();
        let pause_ms = 500.min(50 << cycles.min(4));
        self.expect(found, Backoff { pause: Duration::from_millis(pause_ms), is_broken: cycles > 0 });
        pulling.wake_ms = self.now_ms + pause_ms;
    }

    fn expect<T: PartialEq + Debug>(&self, found: T, expected: T) {
        if found != expected {
            self.journal.fail(Property::LinksAgree, format!("a puller reports {found:?}, not {expected:?}"));
        }
    }

    /// Steps a puller until it has to wait. Returns whether its link still exists.
    fn step_puller<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        pulling: &mut Pulling,
    ) -> Result<bool, Failed> {
        loop {
            let view = groups.all[&pulling.to].view_at(pulling.home).ok_or(Failed)?;
            let next = pulling.puller.step(|| State::of(view).expect(IN_MEMORY));
            let next = self.unless_refused(next)?;
            let continues_round = matches!(next, Next::AwaitReply | Next::Progress(_));
            if pulling.has_round && !continues_round {
                self.end_round(pulling, &next);
            }
            match next {
                Next::Connect => {
                    let source = &groups.all[&pulling.from];
                    let members: Vec<_> = source.cluster.members().collect();
                    pulling.source = members
                        .get(pulling.puller.url() % members.len().max(1))
                        .and_then(|id| source.home(*id));
                }
                Next::Open(pull) => {
                    pulling.stream = Some(pull);
                    pulling.in_flight = VecDeque::new();
                }
                Next::Receive => {
                    self.receive(groups.start(pulling.to), pulling)?;
                    return self.read_source(&groups.all[&pulling.from], pulling).map(|()| true);
                }
                Next::AwaitReply => {
                    let ticket = *pulling.tickets.front().expect("each awaited reply has a command");
                    let Some(answer) = groups.start(pulling.to).take_answer(ticket) else { return Ok(true) };
                    pulling.tickets.pop_front();
                    let Answer::Applied(_, response) = answer else { return Err(Failed) };
                    let reply = Command::reply(response).ok_or(Failed)?;

                    // After a merge that did not succeed, the round may report no more progress.
                    if !matches!(reply, geo::Reply::Merged(_)) {
                        pulling.progress.clear();
                    }
                    self.unless_refused(pulling.puller.take_reply(reply))?;
                }
                Next::Progress(complete_at) => self.expect(Some(complete_at), pulling.progress.pop_front()),
                Next::Hold(_, pause) => {
                    self.journal.count(Situation::BatchHeld, 1);
                    pulling.stream = None;
                    pulling.wake_ms = self.now_ms + pause.as_millis() as u64;
                    return Ok(true);
                }
                Next::Stop => return Ok(false),
            }
        }
    }

    /// A round has ended. The puller must have reported all its progress, and must hold a batch exactly as predicted.
    fn end_round(&self, pulling: &mut Pulling, next: &Next) {
        let hold = if let Next::Hold(hold, _) = *next { Some(hold) } else { None };
        self.expect((None, hold), (pulling.progress.front(), pulling.hold));
        pulling.has_round = false;
        pulling.failures = 0;
    }

    /// The sources are honest, and start only from old copies that have epochs. So a puller has no reason to refuse one.
    fn unless_refused<T>(&self, result: Result<T, Refusal>) -> Result<T, Failed> {
        result
            .map_err(|refusal| {
                self.journal.fail(Property::LinksAgree, format!("a puller fails with {refusal:?}"))
            })
            .map_err(|()| Failed)
    }

    /// Lets the source read its next batches. It sends one more after it has reached the end of its feed.
    fn read_source<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        source: &Group<E, H, M>,
        pulling: &mut Pulling,
    ) -> Result<(), Failed> {
        let is_cut = self.cuts.get(&(pulling.from, pulling.to)).is_some_and(|until| *until > self.now_ms);
        // A member that has left its cluster ends its streams.
        let has_left = |home: &Home| !self.has_faults && source.cluster.configured().all(|id| id != home.id);
        let view = pulling
            .source
            .filter(|home| !is_cut && !has_left(home))
            .and_then(|home| source.view_at(home))
            .ok_or(Failed)?;
        while pulling.in_flight.len() < IN_FLIGHT_MAX {
            let pull = pulling.stream.as_ref().expect("a puller receives from an open stream");
            let batch = geo::read_batch::<M::Geo>(view, pull).expect(IN_MEMORY).map_err(|_| Failed)?;
            let is_complete = batch.is_complete;
            pulling.stream = Some(batch.next_pull());
            pulling.in_flight.push_back((batch, source.now_micros));
            if is_complete {
                break;
            }
        }
        Ok(())
    }

    /// Passes the batches that have arrived to the puller, and proposes its merges.
    fn receive<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        target: &mut Group<E, H, M>,
        pulling: &mut Pulling,
    ) -> Result<(), Failed> {
        let mut round = Vec::new();
        let mut bytes = 0;
        while self.limits.admits_more(round.len(), bytes)
            && let Some((batch, clock)) = pulling.in_flight.pop_front()
        {
            bytes += to_bytes(&batch).len();
            round.push((batch, clock));
        }
        let Some(view) = target.view_at(pulling.home).filter(|_| !round.is_empty()) else { return Ok(()) };
        let used_bytes = view.usage().total_bytes();
        let is_full = self.has_faults && self.random.chance(10);
        let quota_bytes = if is_full { used_bytes / 5 * 4 } else { used_bytes.max(1) };
        let conditions = Conditions { now_micros: target.now_micros, used_bytes, quota_bytes };

        // Predict which batch the puller must hold back, and which progress it reports before that one.
        let hold = |batch: &Batch| {
            let ahead = Duration::from_micros(batch.clock.saturating_sub(conditions.now_micros));
            let has_value = batch.changes.iter().any(|change| change.version.value.is_some());
            if ahead > CLOCK_AHEAD_MAX {
                Some(Hold::Ahead(ahead))
            } else {
                // A batch of deletes frees space, so it passes a full quota.
                (is_full && has_value).then_some(Hold::Quota)
            }
        };
        let taken = round.iter().take_while(|(batch, _)| hold(batch).is_none());
        pulling.progress = taken.map(|(batch, clock)| batch.is_complete.then_some(*clock)).collect();
        pulling.hold = round.iter().find_map(|(batch, _)| hold(batch));
        pulling.has_round = true;

        let commands = pulling.puller.take_round(round, &State::of(view).expect(IN_MEMORY), conditions);
        pulling.tickets.clear();
        for command in self.unless_refused(commands)? {
            let Command::Merge(batch) = &command else { unreachable!("a puller proposes only merges") };
            if hold(batch).is_some() {
                self.journal.fail(
                    Property::LinksAgree,
                    format!("a puller does not hold back {batch:?} under {conditions:?}"),
                );
            }
            if self.has_faults && self.random.chance(100) {
                let at_ms = self.now_ms + self.random.below(1000);
                self.late.push(LateBatch { at_ms, to: pulling.to, batch: batch.clone() });
            }
            pulling.tickets.push_back(target.submit(pulling.home.id, &command, &Caller::Anonymous));
        }
        Ok(())
    }
}
