//! Checks what an entry does to quotas, and what quotas do to an entry. The simulation and the models share this.
//!
//! The entry also runs on a copy of the store without quotas. Whether it must be refused then follows from adding up
//! all keys before and after, which shares no code with the quotas themselves.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::fmt::Debug;

use super::isolation::Anomaly;
use super::permissions::decision_of;
use crate::core::kv::{self, KeyRange, View};
use crate::core::machine::{
    self, Command, Decoded, Excess, Level, LimitChange, Meta, Mode, Outcome, QuotaState, RateLimit,
    ReferenceEngine, Refusal, Resource, RowChange, Table, Tables, commit_rows,
};
use crate::core::raft::{Bytes, Entry, Payload};
use crate::core::state_machine::{self, Envelope, Response, Rules, StateMachine};

const IN_MEMORY: &str = "an engine in memory does not fail";

fn require_equal<T: PartialEq + Debug>(name: &'static str, found: T, expected: T) -> Result<(), Anomaly> {
    if found == expected {
        Ok(())
    } else {
        Err(Anomaly { name, witness: format!("{found:?} is not {expected:?}") })
    }
}

fn quotas(view: &impl Tables) -> Vec<QuotaState> {
    QuotaState::all(view).expect(IN_MEMORY)
}

/// The keys and the bytes under a prefix, before the key `until`.
fn recount(view: &impl View, prefix: &[u8], until: Option<&Bytes>) -> [u64; 2] {
    let mut keys = 0;
    let mut bytes = 0;
    for kv in view.range(&KeyRange::all()).flatten() {
        if kv.key.starts_with(prefix) && until.is_none_or(|until| kv.key.as_slice() < until.as_slice()) {
            keys += 1;
            bytes += (kv.key.len() + kv.record.value.len()) as u64;
        }
    }
    [keys, bytes]
}

/// Checks that the usage of every quota equals a recount.
pub fn check_usage(view: &impl Tables) -> Result<(), Anomaly> {
    quotas(view).iter().try_for_each(|QuotaState { quota, uncounted, usage }| {
        let expected = recount(view, &quota.prefix, uncounted.as_ref());
        require_equal("usage_equals_recount", (quota, [usage.keys, usage.bytes]), (quota, expected))
    })
}

fn without_quotas(engine: &ReferenceEngine) -> ReferenceEngine {
    let keys = engine.rows(Table::Meta, "".into()).flatten().map(|(key, _)| key);
    let removals =
        keys.filter(|key| key.starts_with(b"state/quotas")).map(|key| RowChange::new(Table::Meta, key, None));
    let mut copy = engine.clone();
    commit_rows(&mut copy, removals.collect()).expect(IN_MEMORY);
    copy
}

/// Checks the entry that has led from `before` to `after` under the rules `R`.
pub fn check_entry<R: Rules>(
    before: &ReferenceEngine,
    entry: &Entry<Bytes>,
    response: Option<&Response>,
    after: &ReferenceEngine,
) -> Result<(), Anomaly> {
    check_usage(after)?;
    let (Payload::Command(bytes), Some(response)) = (&entry.payload, response) else { return Ok(()) };
    let envelope = Envelope::open(bytes);
    match envelope.command().expect("the command is valid") {
        _ if decision_of(response).is_err() => require_equal("rules_match", quotas(after), quotas(before)),
        state_machine::Command::Machine(Decoded::Other(Command::Limit(change))) => {
            check_change(before, change, response, after)
        }
        state_machine::Command::Machine(Decoded::Other(Command::CountQuota)) => check_count(before, after),
        command => {
            let is_of_client = matches!(command, state_machine::Command::Machine(_));
            check_write::<R>(before, entry, is_of_client, response, after)
        }
    }
}

/// An entry is refused exactly if it takes an enforced quota above a limit. Otherwise the quotas do not affect it.
fn check_write<R: Rules>(
    before: &ReferenceEngine,
    entry: &Entry<Bytes>,
    is_of_client: bool,
    response: &Response,
    after: &ReferenceEngine,
) -> Result<(), Anomaly> {
    let mut free = StateMachine::<_, R>::open(without_quotas(before));
    let mut expected = free.apply(entry).expect(IN_MEMORY);
    let mut states = quotas(before);
    let mut refusal = None;
    for state in states.iter_mut().filter(|_| is_of_client) {
        let excess = excess_of(state, before, free.engine());
        state.usage.exceeded += u64::from(excess.is_some());
        refusal = excess.filter(|_| state.quota.mode == Mode::Enforce).or(refusal);
    }
    if let Some(excess) = refusal {
        let outcome = Outcome::OverQuota(Box::new(excess));
        expected =
            Some(Response::Machine(machine::Response { revision: before.position().revision, outcome }));
        free = StateMachine::open(without_quotas(before));
        free.apply(&Entry { id: entry.id, payload: Payload::Noop }).expect(IN_MEMORY);
    }

    require_equal("refusals_are_exact", Some(response), expected.as_ref())?;
    require_equal("refusals_are_exact", &without_quotas(after), free.engine())?;
    let rules = |states: Vec<QuotaState>| {
        Vec::from_iter(states.into_iter().map(|state| (state.quota, state.uncounted, state.usage.exceeded)))
    };
    require_equal("rules_match", rules(quotas(after)), rules(states))
}

fn excess_of(state: &QuotaState, before: &impl View, after: &impl View) -> Option<Excess> {
    let prefix = &state.quota.prefix;
    let old = recount(before, prefix, None);
    let new = recount(after, prefix, None);
    let counted = recount(before, prefix, state.uncounted.as_ref());
    let limits = [(Resource::Keys, state.quota.keys_max), (Resource::Bytes, state.quota.bytes_max)];
    limits.into_iter().enumerate().find_map(|(at, (resource, limit))| {
        let added = new[at].saturating_sub(old[at]);
        let limit = limit.filter(|limit| added > 0 && counted[at] + added > *limit)?;
        Some(Excess { prefix: prefix.clone(), resource, limit, used: counted[at], added })
    })
}

/// The rules behave as two maps of a limited size.
fn check_change(
    before: &ReferenceEngine,
    change: LimitChange,
    response: &Response,
    after: &ReferenceEngine,
) -> Result<(), Anomaly> {
    let rules = |view: &ReferenceEngine| {
        let quotas =
            quotas(view).into_iter().map(|it| (it.quota.prefix.clone(), (it.quota, it.usage.exceeded)));
        let rates = RateLimit::all(view).expect(IN_MEMORY).into_iter().map(|it| (it.principal.clone(), it));
        (BTreeMap::from_iter(quotas), BTreeMap::from_iter(rates))
    };
    let (mut quotas, mut rates) = rules(before);
    let mut is_found = true;
    match change {
        LimitChange::SetQuota(quota) if quotas.values().any(|(old, _)| *old == quota) => {}
        LimitChange::SetQuota(quota) => drop(quotas.insert(quota.prefix.clone(), (quota, 0))),
        LimitChange::SetRate(limit) => drop(rates.insert(limit.principal.clone(), limit)),
        LimitChange::RemoveQuota(prefix) => is_found = quotas.remove(&prefix).is_some(),
        LimitChange::RemoveRate(principal) => is_found = rates.remove(&principal).is_some(),
    }
    let refusal = if Meta::of(before).expect(IN_MEMORY).level < Level::EPOCHS {
        Some(Refusal::LevelTooLow)
    } else if quotas.len().max(rates.len()) > before.sizes().rules_max {
        Some(Refusal::TooManyRules)
    } else {
        (!is_found).then_some(Refusal::RuleNotFound)
    };

    // Each quota has a place in exactly one page, and the list goes with the last quota.
    let (stored, _) = rules(after);
    let rows = |view: &ReferenceEngine| view.rows(Table::Meta, "".into()).count();
    let needed = stored.len().div_ceil(after.sizes().quotas_per_page) + usize::from(!stored.is_empty());
    require_equal("rules_match", rows(after) - rows(&without_quotas(after)), needed)?;

    let outcome = refusal.map_or(Outcome::Store(kv::Outcome::NoOp), Outcome::Refused);
    let expected = Response::Machine(machine::Response { revision: before.position().revision, outcome });
    require_equal("rules_match", response, &expected)?;
    require_equal(
        "rules_match",
        rules(after),
        if refusal.is_some() { rules(before) } else { (quotas, rates) },
    )
}

/// A step of a count is bounded, and gets ahead unless all counts are complete.
fn check_count(before: &ReferenceEngine, after: &ReferenceEngine) -> Result<(), Anomaly> {
    let [old, new] = [before, after].map(quotas);
    let is_due = old.iter().any(|state| state.uncounted.is_some());
    require_equal("counts_take_steps", old != new, is_due)?;
    let keys: u64 = old.iter().zip(&new).map(|(old, new)| new.usage.keys - old.usage.keys).sum();
    require_equal("counts_take_steps", keys, keys.min(before.sizes().counted_keys_per_step as u64))
}
