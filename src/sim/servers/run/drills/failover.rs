//! Drills in which followers are told that their leader's process has ended.

use alloc::vec::Vec;
use core::time::Duration;

use super::paced::{ELECTION, Paced};
use super::{Drill, Result};
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::replica::Failure;
use crate::core::state_machine;
use crate::sim::servers::{Action, Call};

/// These drills need a finer clock than the ticks.
const STEP: Duration = Duration::from_millis(5);

/// The steps within which the followers notice a crash, and those that the failover may take after that.
const NOTICE_STEPS: u64 = 12;
const FAILOVER_STEPS: u64 = 40;

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// The leader crashes with a read and a forwarded write under way, and each follower notices at another time.
    pub(super) fn replace_crashed_leader(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let (leader, at) = paced.drill.leader_and_follower()?;
        let term = paced.term();
        let forwarded = paced.drill.send(at, Call::Write);
        // One follower may have the entry. Of two, it is then the only one that can win.
        if paced.drill.random.chance(700) {
            paced.drill.perform(Action::DeliverAll((at, leader)));
            paced.drill.perform(Action::DeliverAll((leader, at)));
        }
        let read = paced.drill.send(at, Call::Read);
        paced.drill.isolate(leader, true);
        paced.drill.perform(Action::Crash(leader, usize::MAX));

        let members = Vec::from_iter(paced.drill.cluster.members());
        let notices =
            Vec::from_iter(members.into_iter().map(|id| (id, paced.drill.random.below(NOTICE_STEPS))));
        let mut later = None;
        for step in 0..NOTICE_STEPS + FAILOVER_STEPS {
            for (id, _) in notices.iter().filter(|(_, at_step)| *at_step == step) {
                paced.drill.perform(Action::Gone(*id, leader));
                if *id == at {
                    later = Some(paced.drill.send(at, Call::Write));
                }
            }
            paced.pass(STEP);
        }

        let outcome = paced.drill.outcomes.get(&forwarded);
        require!(
            outcome == Some(&Err(Failure::Unknown)),
            "a write that went to {leader} ends with {outcome:?}"
        );
        // A write that arrives after the news is not sent to the dead leader, and so has a certain outcome.
        for ticket in [read].into_iter().chain(later) {
            let outcome = paced.drill.outcomes.get(&ticket);
            require!(outcome.is_some_and(|it| it.is_ok()), "request {ticket} ends with {outcome:?}");
        }
        paced.expect_elections(term, 1)
    }

    /// The voters that take a living leader for crashed are no quorum. The leader stays, and no write is lost.
    pub(super) fn raise_false_alarm(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let leader = paced.drill.leader()?;
        let term = paced.term();
        let followers = paced.drill.voters.iter().copied().filter(|id| *id != leader);
        let alarmed = Vec::from_iter(followers.take(paced.drill.voters.len() / 2));

        let mut writes = Vec::new();
        for id in alarmed {
            writes.push(paced.drill.send(id, Call::Write));
            paced.drain();
            paced.drill.perform(Action::Gone(id, leader));
            writes.push(paced.drill.send(id, Call::Write));
        }
        (0..FAILOVER_STEPS + 1).for_each(|_| paced.pass(STEP));
        for ticket in writes {
            let outcome = paced.drill.outcomes.get(&ticket);
            require!(outcome.is_some_and(|it| it.is_ok()), "request {ticket} ends with {outcome:?}");
        }
        paced.holds_within(2 * ELECTION, |_| false);
        paced.expect_elections(term, 0)
    }
}
