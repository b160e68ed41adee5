//! An operator sets and removes quotas and rate limits while clients write. The checker recounts after every entry.

use alloc::format;
use alloc::vec::Vec;

use super::{Group, OPEN_REQUESTS_MAX};
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::machine::{Command, Level, LimitChange, Mode, Principal, Quota, QuotaState, RateLimit};
use crate::core::random::Random;
use crate::core::state_machine;
use crate::sim::servers::accounts::root;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::{Call, Property};

/// These cover all keys, one of the transactions, one of the leases, and those of the links.
const PREFIXES: [&str; 6] = ["", "", "", "1", "3", "/"];

/// How often the operator tries to remove the quotas of a healthy group, whose leader may still move.
const REMOVALS_MAX: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Change,
    Write,
}

/// Each event with its rate, per thousand turns.
pub(super) const RATES: [(Event, u64); 2] = [(Event::Change, 15), (Event::Write, 25)];

fn any_change(random: &mut Random) -> LimitChange {
    let prefix = (*random.pick(&PREFIXES)).into();
    let mode = *random.pick(&[Mode::Enforce, Mode::Enforce, Mode::LogOnly]);
    match random.below(10) {
        0 => LimitChange::SetRate(RateLimit::new(Principal::Default, mode)),
        1 => LimitChange::RemoveRate(Principal::Default),
        2..5 => LimitChange::RemoveQuota(prefix),
        _ => {
            let keys_max = random.chance(700).then(|| random.below(8));
            let bytes_max = random.chance(500).then(|| random.below(40));
            LimitChange::SetQuota(Quota::new(prefix, keys_max, bytes_max, mode))
        }
    }
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    pub(super) fn use_quotas(&mut self, event: Event) {
        let Some(at) = self.pick(&self.holders()) else { return };
        // As in the API, a member proposes a rule only when it has applied level 4.
        if self.cluster.level_at(at) < Some(Level::EPOCHS)
            || self.cluster.open_requests() >= OPEN_REQUESTS_MAX
        {
            return;
        }
        match event {
            Event::Change => {
                let change = any_change(&mut self.random);
                self.send(at, &Command::Limit(change), &root());
            }
            Event::Write => {
                let call = *self.random.pick(&[Call::Write, Call::Write, Call::Txn, Call::Txn, Call::Clear]);
                self.call(at, call);
            }
        }
    }

    fn quotas(&self) -> Vec<QuotaState> {
        QuotaState::all(self.cluster.reference()).expect(IN_MEMORY)
    }

    /// Requires a healthy group to complete its counts. Then removes the quotas, because the later checks must write.
    pub(super) fn end_quotas(&mut self) {
        for _ in 0..REMOVALS_MAX {
            let quotas = self.quotas();
            if quotas.is_empty() || self.journal.has_failed() {
                return;
            }
            let Some(leader) = self.cluster.leader() else { break };
            for state in quotas.into_iter().filter(|state| state.uncounted.is_none()) {
                self.send(leader, &Command::Limit(LimitChange::RemoveQuota(state.quota.prefix)), &root());
            }
            self.beat();
            self.await_quiescence(0);
        }
        self.fail(
            Property::Progress,
            format!("a healthy group does not count and remove {:?}", self.quotas()),
        );
    }
}
