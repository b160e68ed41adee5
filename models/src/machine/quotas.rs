//! The model of quotas: every short log over an alphabet, in the notation of the [model of entries](super::entries).
//!
//! One member runs throughout. At each entry, a second one has just restarted from its store, and a third has just
//! loaded its snapshot. All three must agree, and [`check_entry`] compares them with a recount. A count takes one key in
//! each step, so writes meet it before, at and behind its place.

use dkv::machine::{Outcome, QuotaState, ReferenceEngine, Refusal, Resource, Snapshot, recount_quotas};
use dkv::raft::Entry;
use dkv::sim::isolation::Anomaly;
use dkv::sim::quotas::{check_entry, check_usage};
use dkv::state_machine::{Response, Shipped};
use stateright::{Model, Property};

use super::bugs::{MachineBug, with_bug};
use super::entries::{EntriesModel, Setup};
use super::script::{self, Member};
use super::{IN_MEMORY, Violation, checked, ensure, invariants, shown, sizes, witnesses};
use crate::checker::exhaust::{Counters, Exhaustible};

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct State {
    member: Member,
    steps_left: u8,
    /// The witness that the last step has shown.
    shown: Option<&'static str>,
    violation: Option<Violation>,
}

fn empty_member() -> Member {
    Member::open(ReferenceEngine::with_sizes(sizes(|sizes| {
        sizes.rules_max = 3;
        sizes.quotas_per_page = 2;
        sizes.counted_keys_per_step = 1;
    })))
}

fn quotas(engine: &ReferenceEngine) -> Vec<QuotaState> {
    QuotaState::all(engine).expect(IN_MEMORY)
}

fn is_counting(engine: &ReferenceEngine) -> bool {
    quotas(engine).iter().any(|state| state.uncounted.is_some())
}

fn witness_of(
    response: Option<Response>,
    before: &ReferenceEngine,
    after: &ReferenceEngine,
) -> Option<&'static str> {
    let is_over = |state: &QuotaState| state.quota.keys_max.is_some_and(|limit| state.usage.keys > limit);
    let [old, new] = [before, after].map(quotas);
    let any = |holds: &dyn Fn(&QuotaState, &QuotaState) -> bool| {
        old.iter().zip(&new).any(|(old, new)| old.quota == new.quota && holds(old, new))
    };
    let Response::Machine(response) = response? else {
        return any(&|old, new| is_over(new) && new.usage.keys > old.usage.keys)
            .then_some("link_exceeds_quota");
    };
    Some(match response.outcome {
        Outcome::OverQuota(_) if is_counting(before) => "refused_while_counting",
        Outcome::OverQuota(excess) if excess.resource == Resource::Bytes => "refused_for_bytes",
        Outcome::OverQuota(_) => "refused_for_keys",
        Outcome::Refused(Refusal::LevelTooLow) => "level_is_too_low",
        Outcome::Refused(Refusal::TooManyRules) => "rules_are_full",
        _ if any(&|old, new| new.usage.exceeded > old.usage.exceeded) => "excess_is_only_counted",
        _ if any(&|old, new| is_over(new) && new.usage.keys < old.usage.keys) => "shrinks_above_quota",
        _ if any(&|old, new| old.uncounted.is_some() && new.uncounted.is_none()) => "count_ends",
        _ => return None,
    })
}

pub(super) struct QuotasModel {
    setup: &'static Setup,
    /// It parses the steps, and has the linked cluster.
    entries: EntriesModel,
    alphabet: Vec<String>,
    bug: Option<MachineBug>,
    counters: Counters,
}

impl QuotasModel {
    pub(super) fn new(setup: &'static Setup, bug: Option<MachineBug>) -> QuotasModel {
        let alphabet = script::expand(setup.alphabet);
        QuotasModel { setup, entries: EntriesModel::new(setup), alphabet, bug, counters: Counters::default() }
    }

    fn apply(&self, state: &mut State, text: &str) -> Result<(), Anomaly> {
        let member = &mut state.member;
        let before = member.engine().clone();
        let payload = self.entries.input(text, &before).payload();
        let entry = Entry { payload, ..script::entry_after(member.applied(), &[]) };
        let mut copy = empty_member();
        let snapshot = Snapshot::from_bytes(&member.snapshot().expect(IN_MEMORY));
        copy.restore(snapshot.expect("the model of history checks snapshots")).expect(IN_MEMORY);

        let response = member.apply(&entry).expect(IN_MEMORY);
        let after = member.engine();
        check_entry::<Shipped>(&before, &entry, response.as_ref(), after)?;
        for mut other in [Member::open(before.clone()), copy] {
            let found = other.apply(&entry).expect(IN_MEMORY);
            ensure!(
                members_agree,
                found == response && other.engine() == after,
                "another member has {other:?}"
            );
            let asks = other.take_report().expect(IN_MEMORY).is_some_and(|report| report.is_counting);
            ensure!(counts_take_steps, asks == is_counting(after), "the report asks for a step: {asks}");
        }

        // A restore at an earlier revision, or from etcd's format, counts everything at once.
        let mut restored = after.clone();
        recount_quotas(&mut restored).expect(IN_MEMORY);
        let is_complete = !is_counting(&restored) && quotas(&restored).len() == quotas(after).len();
        ensure!(usage_equals_recount, is_complete, "a restore leaves {:?}", quotas(&restored));
        state.shown = witness_of(response, &before, after);
        check_usage(&restored)
    }

    /// Takes a step with the bug active. The first violation stays, even if it occurs within the prefix.
    fn perform(&self, state: &mut State, text: &str) {
        if state.violation.is_none() {
            state.violation = with_bug(self.bug, || checked(|| self.apply(state, text)));
        }
    }
}

impl Model for QuotasModel {
    type State = State;
    type Action = String;

    fn init_states(&self) -> Vec<State> {
        let mut state =
            State { member: empty_member(), steps_left: self.setup.length, shown: None, violation: None };
        for text in script::expand(self.setup.prefix) {
            self.perform(&mut state, &text);
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<String>) {
        if self.counters.expand() && state.violation.is_none() && state.steps_left > 0 {
            actions.extend_from_slice(&self.alphabet);
        }
    }

    fn next_state(&self, state: &State, text: String) -> Option<State> {
        self.counters.count(0);
        let mut next = State { steps_left: state.steps_left - 1, ..state.clone() };
        self.perform(&mut next, &text);
        Some(next)
    }

    fn format_action(&self, text: &String) -> String {
        format!("the members apply `{text}`")
    }

    fn properties(&self) -> Vec<Property<QuotasModel>> {
        let mut properties = invariants! {
            usage_equals_recount refusals_are_exact rules_match counts_take_steps members_agree no_panic
        };
        let all = shown! {
            refused_for_keys refused_for_bytes refused_while_counting excess_is_only_counted shrinks_above_quota
            count_ends link_exceeds_quota level_is_too_low rules_are_full
        };
        properties.extend(witnesses(all, self.setup.witnesses));
        properties
    }
}

impl Exhaustible for QuotasModel {
    const KINDS: &'static [&'static str] = &["entry"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}

/// Nested quotas on two pages meet transactions and leases. The key `ac` follows a quota that does not cover it.
pub(super) const WRITES: Setup = Setup {
    prefix: &["raise 4", "grant 1", "quota [a keys 2|ab bytes 6|* keys 2 log]", "put ab lease 1", "noop"],
    alphabet: &[
        "put [ab|abc|ac lease 1|b]",
        "txn [put a, put b, put ac|delete ab, put aa, put ac|put aa, put ac, delete *]",
        "[delete a..b|revoke 1|expire 1 of 2|quota a keys 0|old txn put ab, put ac]",
    ],
    length: 4,
    witnesses: &["refused_for_keys", "refused_for_bytes", "excess_is_only_counted", "shrinks_above_quota"],
};

/// Writes race with the counts of two new quotas.
pub(super) const COUNTS: Setup = Setup {
    prefix: &["raise 4", "grant 1", "txn put a1 lease 1, put a3, put a5 lease 1, put b", "quota a keys 2"],
    alphabet: &["[count|quota * bytes 9|unquota a|revoke 1]", "put [a2|a3|a4]", "delete [a1|a3]"],
    length: 4,
    witnesses: &["refused_while_counting", "count_ends"],
};

/// Keys and sessions of the lower levels meet a quota, which those levels refuse.
pub(super) const LEVELS: Setup = Setup {
    prefix: &["open", "put a"],
    alphabet: &["[raise|raise 3|raise 4|quota a keys 1|count|delete a]", "[session 1 1|old txn] put ab"],
    length: 5,
    witnesses: &["level_is_too_low", "refused_for_keys"],
};

/// Rules are added, replaced and removed up to their limit, which moves the usage between pages.
pub(super) const RULES: Setup = Setup {
    prefix: &["raise 4", "txn put a, put bb, put ccc", "quota [b|c] keys 1", "limit [ann|cn=bob] 1"],
    alphabet: &[
        "[quota a keys 1|quota b keys 1|quota b keys 1 log|quota * keys 9|unquota b|unquota c|put b]",
        "[limit ann 2|limit 10.0.0.1 1|limit ::1 1|limit default 0|unlimit ann]",
    ],
    length: 3,
    witnesses: &["rules_are_full", "excess_is_only_counted"],
};

/// A link writes above a quota, which refuses the cluster's own clients.
pub(super) const LINKS: Setup = Setup {
    prefix: &["raise 4", "identify", "link", "tidy", "quota / keys 1"],
    alphabet: &["merge", "tidy", "stamped [put /a|put /b|put /c|delete /a]"],
    length: 3,
    witnesses: &["link_exceeds_quota", "refused_for_keys"],
};
