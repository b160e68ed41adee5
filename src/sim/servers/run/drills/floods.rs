//! Drills in which clients send more than thin links can carry. Small requests must pass, and no queue may grow.

use alloc::vec::Vec;

use super::paced::{ELECTION, LARGE_BYTES, Paced, REQUEST_TIMEOUT, SECOND, SMALL_BYTES};
use super::{Drill, Result};
use crate::core::apply::Flushable;
use crate::core::host::{Rules, Ticket};
use crate::core::raft::{NodeId, Refusal};
use crate::core::replica::Failure;
use crate::core::state_machine;
use crate::sim::servers::{Action, Call};

/// What a member may have in flight on a thin link: two large writes, with their keys and wrappers.
const FLIGHT_BYTES: u64 = 2 * (LARGE_BYTES + 100);

/// How long a client of a flood pauses after an outcome, and how long an impatient one waits for it.
const RETRY_TICKS: u64 = SECOND / 2;

/// Clients that each keep one write open, and have enough of them to fill the links for ten seconds.
pub(super) struct Flood {
    call: Call,
    /// Whether they give up on a slow write, and send it again.
    is_impatient: bool,
    /// Each client's member, its latest write, and the tick at which it sent that.
    clients: Vec<(NodeId, Ticket, u64)>,
    /// How long the writes that all members have in flight may delay another.
    bound: u64,
}

/// A client that sends one request at a time. Each must succeed within the bound.
pub(super) struct Polite {
    at: NodeId,
    call: Call,
    bound: u64,
    /// The open request, and the tick at which it was sent.
    open: Option<(Ticket, u64)>,
}

impl Polite {
    pub(super) fn new(at: NodeId, call: Call, bound: u64) -> Polite {
        Polite { at, call, bound, open: None }
    }
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Paced<'_, E, H, M> {
    /// Begins a flood of large writes with one patient client at each of these members.
    pub(super) fn begin_bulk_writes(&mut self, members: &[NodeId]) -> Flood {
        let call = Call::Fill(LARGE_BYTES);
        let clients = members.iter().map(|at| (*at, self.drill.send(*at, call), self.now)).collect();
        Flood { call, is_impatient: false, clients, bound: REQUEST_TIMEOUT }
    }

    /// Makes the links thin, and begins a flood at these members.
    fn begin_flood(&mut self, members: &[NodeId], value_bytes: u64) -> Flood {
        self.network.rate = *self.drill.random.pick(&[100, 200]);
        let call = Call::Fill(value_bytes);
        let count = 10 * SECOND * self.network.rate / value_bytes;
        let all = members.iter().cycle().take(count as usize);
        Flood {
            call,
            is_impatient: self.drill.random.chance(500) && value_bytes == LARGE_BYTES,
            clients: all.map(|at| (*at, self.drill.send(*at, call), self.now)).collect(),
            // A forwarded write also waits on its way to the leader.
            bound: (members.len() as u64 + 1) * FLIGHT_BYTES / self.network.rate + 4,
        }
    }

    /// Lets the windows grow on faster links, and then gives them three seconds to adapt to the thin ones.
    fn slow_down_links(&mut self, flood: &mut Flood) {
        let thin_rate = self.network.rate;
        for (rate, seconds) in [(10 * thin_rate, 1), (thin_rate, 3)] {
            self.network.rate = rate;
            for _ in 0..seconds * SECOND {
                self.continue_flood(flood);
                self.tick();
            }
        }
    }

    pub(super) fn continue_flood(&mut self, flood: &mut Flood) {
        for (at, ticket, sent) in &mut flood.clients {
            let has_outcome = self.drill.outcomes.contains_key(ticket);
            if self.now < *sent + RETRY_TICKS || !(has_outcome || flood.is_impatient) {
                continue;
            }
            if !has_outcome {
                self.drill.perform(Action::Abandon(*at, *ticket));
            }
            *ticket = self.drill.send(*at, flood.call);
            *sent = self.now;
        }
    }

    pub(super) fn continue_client(&mut self, client: &mut Polite) -> Result {
        let Polite { at, call, bound, open } = *client;
        let Some((ticket, sent)) = open else {
            let ticket = match call {
                Call::Renew(lease) => self.drill.renew(at, lease),
                _ => self.drill.send(at, call),
            };
            client.open = Some((ticket, self.now));
            return Ok(());
        };
        let Some(outcome) = self.drill.outcomes.get(&ticket) else {
            require!(self.now - sent < bound, "{call:?} at {at} takes more than {bound} ticks");
            return Ok(());
        };
        require!(outcome.is_ok(), "{call:?} at {at} ends with {outcome:?}");
        client.open = None;
        Ok(())
    }
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// During a flood, reads and renewals wait only for the writes in flight, and so does a small write among large
    /// ones. The leader stays.
    pub(super) fn pass_flood(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let lease = paced.drill.grant(60)?;
        let term = paced.term();
        let mut members = Vec::from([paced.drill.any_voter(), paced.drill.any_voter()]);
        members.dedup();
        let value_bytes = *paced.drill.random.pick(&[SMALL_BYTES, LARGE_BYTES, LARGE_BYTES]);
        let mut flood = paced.begin_flood(&members, value_bytes);

        if paced.drill.random.chance(500) {
            paced.slow_down_links(&mut flood);
        }
        let mut calls = Vec::from([Call::Read, Call::Renew(lease)]);
        calls.extend((value_bytes == LARGE_BYTES).then_some(Call::Write));
        let polite = |call| Polite::new(paced.drill.any_voter(), call, flood.bound);
        let mut clients: Vec<Polite> = calls.into_iter().map(polite).collect();
        // A follower may lack committed entries, and the answers to small writes share the lane of a confirmation.
        // Without either, a read waits for nothing.
        if value_bytes == LARGE_BYTES {
            clients.push(Polite::new(paced.drill.leader()?, Call::Read, 2));
        }
        for _ in 0..6 * SECOND {
            clients.iter_mut().try_for_each(|client| paced.continue_client(client))?;
            paced.continue_flood(&mut flood);
            paced.tick();
        }
        paced.expect_elections(term, 0)
    }

    /// A flood leaves few bytes in the leader's log, and is soon refused at once. When it ends, writes are quick again.
    pub(super) fn refuse_flood(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let at = paced.drill.any_voter();
        let leader = paced.drill.leader()?;
        let mut flood = paced.begin_flood(&[at], LARGE_BYTES);
        for _ in 0..2 * ELECTION + 2 {
            paced.continue_flood(&mut flood);
            paced.tick();
            let bytes = paced.drill.unapplied_bytes(leader)?;
            require!(bytes <= FLIGHT_BYTES, "{leader} holds {bytes} bytes of entries that are not applied");
        }

        // The queue may have room for the writes that have just left it.
        let late = [(); 3].map(|()| paced.drill.send(at, flood.call));
        let outcome = paced.drill.outcomes.get(&late[2]);
        let is_refused = outcome == Some(&Err(Failure::Refused(Refusal::Busy)));
        require!(is_refused, "{at} is overloaded, and answers a write with {outcome:?}");

        for ticket in flood.clients.iter().map(|(_, ticket, _)| *ticket).chain(late) {
            paced.drill.perform(Action::Abandon(at, ticket));
        }
        paced.retry(at, flood.call, flood.bound + LARGE_BYTES / paced.network.rate)
    }

    /// A follower returns over a link on which one entry takes two seconds. The leader sends it only a few copies.
    pub(super) fn return_over_thin_link(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let (leader, id) = paced.drill.leader_and_follower()?;
        let entry_bytes = 4 * LARGE_BYTES;
        paced.drill.isolate(id, true);
        paced.retry(leader, Call::Fill(entry_bytes), 0)?;
        // The leader stops its pipeline to a silent follower.
        paced.holds_within(2 * ELECTION + 1, |_| false);
        paced.drill.isolate(id, false);

        paced.network.rate = entry_bytes / (2 * SECOND);
        let read = paced.drill.send(id, Call::Read);
        require!(paced.outcome(read)?.is_ok(), "{id} does not catch up");
        let bytes: u64 = paced.drill.cluster.queued((leader, id)).map(|(_, size_bytes)| size_bytes).sum();
        require!(bytes < 3 * entry_bytes, "{bytes} bytes wait on the link to {id}, which has caught up");
        Ok(())
    }
}
