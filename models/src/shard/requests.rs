//! The model of requests that run alone. It has no faults and no races, and so can afford many kinds of request.
//!
//! A mover sends one call at a time. Between its calls a client writes, and the groups compact and restart. Each state
//! then meets every probe: a transaction must do what it does on one store, and a read of the past must be true or
//! refused.

use std::collections::BTreeMap;

use dkv::kv::{Key, KeyRange, KeyValue, Record, Revision, View};
use dkv::machine::{self, Machine, Meta, Op, OpOutcome, Outcome, Refusal, Sizes, Txn, for_each_op};
use dkv::shard::{
    self, Command, Coordinator, GroupId, Next, Pause, Procedure, Query, Reply, Request, Scope, Slots,
    TxnError, slot_of, slot_of_range,
};
use dkv::sim::isolation::Anomaly;
use stateright::{Model, Property};

use super::bugs::{Injected, ShardBug, with_bug};
use super::cluster::{Cluster, DATA_GROUPS, Group, Steps};
use super::history::{IN_MEMORY, apply, content, parse, raised, without_revisions};
use super::stale::{self, Replicas};
use super::task::{Progress, Task};
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};
use crate::machine::{Violation, checked, ensure, invariants, script, sizes};
use crate::support::cache::Cache;

/// The base of the values that puts write. With ten digits, a value is long enough to end a step of a purge.
const VALUE: usize = 1_000_000_000;

#[derive(Debug)]
pub(super) struct Setup {
    pub(super) prefix: &'static [&'static str],
    /// The client sends these one after another.
    pub(super) writes: &'static [&'static str],
    /// The keys whose slots move, and the target.
    pub(super) moves: &'static [(&'static [&'static str], GroupId)],
    /// How often a group may compact, and restart from its snapshot.
    pub(super) compactions: u8,
    /// Whether each group has a replica that stops applying entries, at any one moment.
    pub(super) has_lag: bool,
    pub(super) probes: &'static [&'static str],
    pub(super) sizes: fn(&mut Sizes),
    pub(super) witnesses: &'static [&'static str],
}

/// The slots that a group has served at a revision, and their keys.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Moment {
    slots: Slots,
    keys: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct State {
    cluster: Cluster,
    /// One store that has had the same writes.
    reference: Machine,
    mover: Option<Task>,
    lagging: Option<Replicas>,
    /// The witnesses that the stale reads of this state have shown.
    shown: Vec<&'static str>,
    /// What each group has served at each of its revisions.
    past: BTreeMap<(GroupId, Revision), Moment>,
    writes_begun: usize,
    moves_begun: usize,
    compactions_begun: usize,
    violation: Option<Violation>,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.cluster.content())
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Write(&'static str),
    BeginMove(&'static [&'static str], GroupId),
    MoverCalls,
    CompactAndRestart(GroupId),
    Lag,
}

impl State {
    /// What a group served at this revision.
    fn moment(&self, group: GroupId, revision: Revision) -> &Moment {
        let found = self.past.range((group, Revision(0))..=(group, revision)).next_back();
        found.expect("the past starts at revision 0").1
    }

    /// Whether a group has served these slots at each revision from this one on.
    fn has_served(&self, group: GroupId, slots: &Slots, from: Revision) -> bool {
        let latest = self.cluster.group(group).revision();
        let mut revisions = (from.0.min(latest.0)..=latest.0).map(Revision);
        revisions.all(|revision| slots.without(&self.moment(group, revision).slots).is_empty())
    }

    fn replicas(&self) -> Replicas {
        Replicas { cluster: self.cluster.clone(), reference: self.reference.clone() }
    }

    /// Records what each group serves at its current revision.
    fn observe(&mut self) {
        for (id, group) in self.cluster.data_groups() {
            let keys = group.keys.iter().filter(|kv| group.serves(kv)).cloned().collect();
            let moment = Moment { slots: group.served.clone(), keys };
            self.past.insert((id, group.revision()), moment);
        }
    }

    /// Whether the map names a group for a slot that the group does not serve.
    fn is_switching(&self) -> bool {
        self.cluster
            .data_groups()
            .any(|(id, group)| !self.cluster.map().groups[&id].slots.without(&group.served).is_empty())
    }
}

/// The size that a group counts for a transaction: every key that a compare or either branch covers, with a fixed
/// overhead and, where the operation can return it, its value.
fn covered_bytes(group: &Group, txn: &Txn) -> usize {
    const KEY_OVERHEAD: usize = 200;
    let cost = |keys: &KeyRange, limit: usize, has_values: bool| -> usize {
        let kvs = group.keys.iter().filter(|kv| group.serves(kv) && keys.contains(&kv.key)).take(limit);
        kvs.map(|kv| KEY_OVERHEAD + kv.key.len() + if has_values { kv.record.value.len() } else { 0 }).sum()
    };
    let compares = |txn: &Txn| txn.compares.iter().map(|it| cost(&it.keys, usize::MAX, false)).sum::<usize>();

    let mut bytes = compares(txn);
    for_each_op(txn, &mut |op| {
        bytes += match op {
            Op::Range(range, _) if range.count_only => 0,
            Op::Range(range, _) => {
                let limit = if range.limit == 0 { usize::MAX } else { range.limit as usize };
                cost(&range.keys, limit, !range.keys_only)
            }
            Op::Put(put) => cost(&KeyRange::One(put.key.clone()), 1, true),
            Op::Delete(delete) => cost(&delete.keys, usize::MAX, true),
            Op::Txn(nested) => compares(nested),
            _ => panic!("the model lacks {op:?}"),
        }
    });
    bytes
}

pub(super) struct RequestsModel {
    setup: &'static Setup,
    bug: Option<ShardBug>,
    counters: Counters,
    probes: Vec<(String, Txn)>,
    /// Any scope. Its type has no constructor.
    scope: Scope,
    steps: Steps,
    audits: Cache<Result<(), Anomaly>>,
}

impl RequestsModel {
    pub(super) fn new(setup: &'static Setup, bug: Option<ShardBug>) -> RequestsModel {
        let probes = script::expand(setup.probes)
            .into_iter()
            .map(|text| (text.clone(), parse(&text, VALUE + 9)))
            .collect();
        let scope = dkv::codec::from_bytes(&[0; 12]).expect("these bytes are an empty scope");
        let counters = Counters::default();
        let steps = Steps::new();
        let audits = Cache::everything();
        RequestsModel { setup, bug, counters, probes, scope, steps, audits }
    }

    /// Runs a request until it ends or pauses. `inspect` may change each call before it is sent.
    fn run(
        &self,
        cluster: &mut Cluster,
        mut coordinator: Coordinator<Injected>,
        mut inspect: impl FnMut(&mut shard::Call),
    ) -> Result<machine::TxnOutcome, TxnError> {
        let mut replies = Vec::new();
        loop {
            let step = coordinator.step(cluster.map(), std::mem::take(&mut replies));
            let mut send = |mut call: shard::Call| {
                inspect(&mut call);
                Reply::clone(&cluster.call(&call.into(), &self.steps))
            };
            for call in step.background {
                send(call);
            }
            match step.next {
                Next::Round(calls) => replies.extend(calls.into_iter().map(send)),
                Next::Done(result) => return result.map(|answer| answer.outcome),
                Next::Pause(Pause::Moved) => return Err(TxnError::Moving),
                _ => return coordinator.give_up().map(|answer| answer.outcome),
            }
        }
    }

    /// Runs a transaction on the groups and on the reference, and compares them. Returns `false` if a move has kept
    /// it from running.
    fn execute(&self, state: &mut State, text: &str, txn: &Txn) -> Result<bool, Anomaly> {
        let is_switching = state.is_switching();
        let before = state.cluster.content();
        let found =
            self.run(&mut state.cluster, Coordinator::new(txn.clone(), 1), |_| {}).map(without_revisions);
        ensure!(
            fair_run_ends_clean,
            state.cluster.open_transactions().next().is_none(),
            "`{text}` leaves a lock"
        );

        // While the map names a group that does not serve the slot, a request may fail. It must then change nothing.
        if found == Err(TxnError::Moving) && is_switching {
            ensure!(
                errors_have_no_effect,
                state.cluster.content() == before,
                "`{text}` has failed, and has an effect"
            );
            return Ok(false);
        }

        // A coordinator refuses leases, and reads at a revision that name no group. One store would accept them.
        let expected = match text {
            _ if text.contains("lease 1") => Err(TxnError::HasLease),
            _ if text.contains(" at ") => Err(TxnError::NeedsGroup),
            _ => match apply(&mut state.reference, &machine::Command::Txn(txn.clone())) {
                Outcome::Txn(outcome) => Ok(without_revisions(outcome)),
                Outcome::Refused(refusal) => Err(TxnError::Refused(refusal)),
                outcome => panic!("a transaction has the outcome {outcome:?}"),
            },
        };
        ensure!(answers_match, found == expected, "`{text}` gets {found:?}, not {expected:?}");

        // During a switch no group serves the moving keys, so the contents cannot be compared.
        let found = state.cluster.content();
        let expected = content(&state.reference);
        ensure!(
            all_or_nothing,
            is_switching || found == expected,
            "`{text}` leaves {found:?}, not {expected:?}"
        );
        Ok(true)
    }

    /// A read that is pinned to a group gives the keys of that revision. It may be refused only for a reason.
    fn check_past(&self, state: &State, id: GroupId, keys: &str, revision: Revision) -> Result<(), Anomaly> {
        let group = state.cluster.group(id);
        let map = state.cluster.map();
        let range = script::keys(keys);
        let slots = slot_of_range(&range).map_or(map.groups[&id].slots.clone(), Slots::one);
        let coordinator =
            Coordinator::new(parse(&format!("get {keys} at {}", revision.0), 0), 1).pinned(Some(id));
        let found = self.run(&mut state.cluster.clone(), coordinator, |_| {});
        let is_compacted = Some(revision) < Meta::of(group.engine()).expect(IN_MEMORY).compacted;

        // A group has the past of a slot only from the revision at which it last got that slot.
        let is_kept = !is_compacted && state.has_served(id, &slots, revision);
        let is_right = match &found {
            Ok(outcome) => {
                let is_wanted = |kv: &&KeyValue| range.contains(&kv.key) && slots.contains(slot_of(&kv.key));
                let expected =
                    Vec::from_iter(state.moment(id, revision).keys.iter().filter(is_wanted).cloned());
                let is_true = match &outcome.outcomes[..] {
                    [OpOutcome::Range(read)] => read.kvs == expected && read.count == expected.len() as u64,
                    _ => false,
                };
                is_true && is_kept && revision <= group.revision()
            }
            Err(TxnError::Refused(Refusal::FutureRevision)) => revision > group.revision(),
            Err(TxnError::Refused(Refusal::Compacted)) => !is_kept,
            Err(TxnError::OtherGroup(other)) => *other != id && map.groups[other].slots.intersects(&slots),
            Err(TxnError::Moving) => map.is_busy(),
            Err(_) => false,
        };
        ensure!(past_reads_match, is_right, "{id:?} answers a read of {keys} at {revision:?} with {found:?}");
        Ok(())
    }

    /// Reads the events of a key page by page. They must match its recorded past, unless the group has compacted
    /// them or has not served the slot throughout. Then the group must say so.
    fn check_events(&self, state: &State, id: GroupId, key: &str, from: Revision) -> Result<(), Anomaly> {
        let group = state.cluster.group(id);
        let slot = slot_of(key.as_bytes());
        let record = |revision: u64| -> Option<Record> {
            let kvs = &state.moment(id, Revision(revision)).keys;
            kvs.iter().find(|kv| kv.key == Key::from(key)).map(|kv| kv.record.clone())
        };
        let has_served = |revision| state.has_served(id, &Slots::one(slot), revision);
        let is_kept = from >= Meta::of(group.engine()).expect(IN_MEMORY).first_event && has_served(from);
        let mut next = from;
        let mut found = Vec::new();
        while next <= group.revision() {
            let query = Query::Changes {
                keys: KeyRange::One(key.into()),
                slot: Some(slot),
                from: Some(next),
                prev_kv: false,
            };
            match shard::answer::<Injected>(group.engine(), &query).expect(IN_MEMORY) {
                Reply::Events { events, next: after } if is_kept && after > next => {
                    found.extend(events.into_iter().map(|event| (event.revision.0, event.record)));
                    next = after;
                }
                Reply::Compacted(first) if !is_kept && first > from && has_served(first) => return Ok(()),
                Reply::NotOwner if !group.served.contains(slot) => return Ok(()),
                reply => {
                    ensure!(
                        events_match,
                        false,
                        "{id:?} answers a watch of {key} from {next:?} with {reply:?}"
                    );
                }
            }
        }

        // A key that arrives with its slot has not changed, so its arrival is no event.
        let is_event =
            |revision: &u64| has_served(Revision(revision - 1)) && record(*revision) != record(revision - 1);
        let expected =
            Vec::from_iter((from.0..=group.revision().0).filter(is_event).map(|it| (it, record(it))));
        ensure!(
            events_match,
            found == expected,
            "{id:?} has the events {found:?} of {key}, not {expected:?}"
        );
        Ok(())
    }

    /// A request is too large exactly if the keys that its branches cover exceed its scope.
    fn check_size(&self, state: &State, id: GroupId, text: &str, txn: &Txn) -> Result<(), Anomaly> {
        let group = state.cluster.group(id);
        let bytes = covered_bytes(group, txn);
        // `covered_bytes` knows only the present keys.
        if text.contains(" at ") {
            return Ok(());
        }

        // Try the limits on both sides of the size. A single put is exempt from them.
        let is_plain_put = text.starts_with("put") && !text.contains(',');
        for bytes_max in [bytes.saturating_sub(1), bytes] {
            let mut scope = self.scope.clone();
            scope.slots = group.served.clone();
            scope.bytes_max = bytes_max as u64;
            let reply = shard::answer::<Injected>(group.engine(), &Query::Run { scope, txn: txn.clone() })
                .expect(IN_MEMORY);
            let is_right = (reply == Reply::TooLarge) == (bytes_max < bytes && !is_plain_put);
            ensure!(
                sizes_are_limited,
                is_right,
                "`{text}` covers {bytes} bytes, and gets {reply:?} within {bytes_max}"
            );
        }
        Ok(())
    }

    /// A group refuses a part that exceeds its scope in either pass of a read, and before it takes a lock.
    fn check_part_size(&self, state: &State, id: GroupId, text: &str, txn: &Txn) -> Result<(), Anomaly> {
        let group = state.cluster.group(id);
        let mut cluster = state.cluster.clone();
        let mut refusals = 0;
        let found = self.run(&mut cluster, Coordinator::new(txn.clone(), 1), |(to, request)| {
            let part = match request {
                _ if *to != id => return,
                Request::Read(Query::Probe(part)) if !part.compares.is_empty() => part,
                Request::Read(Query::Confirm { part, .. })
                | Request::Propose(Command::Prepare { part, .. }) => part,
                _ => return,
            };

            // Allow the part no bytes, and ask whether the same work as a whole request would be too large.
            part.scope.bytes_max = 0;
            let mut txn = txn.clone();
            txn.compares = part.compares.clone();
            txn.then = part.ops.clone();
            txn.otherwise = part.ops.clone();
            let whole =
                shard::answer::<Injected>(group.engine(), &Query::Run { scope: part.scope.clone(), txn });
            refusals += usize::from(whole == Ok(Reply::TooLarge));
        });

        // The first such part must end the request, unless a move has ended it before.
        let is_right =
            refusals == usize::from(found == Err(TxnError::TooLarge)) || found == Err(TxnError::Moving);
        let is_unlocked = cluster.open_transactions().next().is_none();
        ensure!(
            sizes_are_limited,
            is_right && is_unlocked,
            "`{text}` gets {found:?} within 0 bytes in {id:?}"
        );
        Ok(())
    }

    /// Checks a state: every probe, the past of each group at every revision, and the result of a fair run.
    fn audit(&self, state: &State) -> Result<(), Anomaly> {
        for (text, txn) in &self.probes {
            self.execute(&mut state.clone(), text, txn)?;
            DATA_GROUPS.into_iter().try_for_each(|id| self.check_size(state, id, text, txn))?;
            DATA_GROUPS.into_iter().try_for_each(|id| self.check_part_size(state, id, text, txn))?;
        }
        for (id, group) in state.cluster.data_groups() {
            for revision in (1..=group.revision().0 + 1).map(Revision) {
                ["a", "*"].into_iter().try_for_each(|keys| self.check_past(state, id, keys, revision))?;
                ["a", "b"].into_iter().try_for_each(|key| self.check_events(state, id, key, revision))?;
            }
            // The events of a key that has left have lost their values.
            let from = Some(Meta::of(group.engine()).expect(IN_MEMORY).first_event);
            let query = Query::Changes { keys: KeyRange::all(), slot: None, from, prev_kv: false };
            let reply = shard::answer::<Injected>(group.engine(), &query).expect(IN_MEMORY);
            let owned = |key: &Key| group.served.contains(slot_of(key)) || state.cluster.map().is_busy();
            let is_right = matches!(&reply, Reply::Events { events, .. } if events.iter().all(|event| owned(&event.key)));
            ensure!(events_match, is_right, "{id:?} answers a watch of all keys with {reply:?}");
            let reply = shard::answer::<Injected>(group.engine(), &Query::Describe).expect(IN_MEMORY);
            let expected = (group.engine().position().revision, &group.served, 0, 0);
            let is_right = matches!(&reply, Reply::Summary(it) if (it.revision, &it.slots, it.locks, it.records) == expected);
            ensure!(answers_match, is_right, "{id:?} describes itself as {reply:?}");
        }
        let settled = state.cluster.clone().settled(&self.steps);
        let found = settled.content();
        let expected = content(&state.reference);
        ensure!(
            no_acknowledged_write_lost,
            found == expected,
            "a fair run ends with {found:?}, not {expected:?}"
        );
        let checked =
            settled.check_clean().and(state.cluster.check_owners()).and(state.cluster.check_revisions());
        checked.map_err(|broken| Anomaly { name: broken.property, witness: broken.detail })
    }

    /// Runs each probe as a request that allows a stale read. Returns the witnesses that they show.
    fn check_stale_reads(&self, state: &State) -> Result<Vec<&'static str>, Anomaly> {
        let Some(lagging) = &state.lagging else { return Ok(Vec::new()) };
        let present = state.replicas();
        let mut shown = Vec::new();
        for (text, txn) in &self.probes {
            let witness = stale::check(text, txn, &present, lagging, state.is_switching(), &self.steps)?;
            shown.extend(witness);
        }
        Ok(shown)
    }

    /// Carries out an action and checks the new state. Returns `false` for a write that a move has kept from
    /// running.
    fn perform(&self, state: &mut State, action: Action) -> Result<bool, Anomaly> {
        match action {
            Action::Write(text) => {
                state.writes_begun += 1;
                let txn = parse(text, VALUE + state.writes_begun);
                if !self.execute(state, text, &txn)? {
                    return Ok(false);
                }
            }
            Action::BeginMove(keys, to) => {
                state.moves_begun += 1;
                state.cluster.begin_move(keys, to, &self.steps);
                let stepped = Task::mover(&state.cluster.map().moves[0]).advance(state.cluster.map());
                state.mover = stepped.task.map(|task| Task::clone(&task));
            }
            Action::MoverCalls => {
                let mut mover = state.mover.take().expect("the action is enabled");
                let (call, progress) = &mut mover.round[0];
                *progress = Progress::Replied(state.cluster.call(call, &self.steps));
                state.mover = mover.advance(state.cluster.map()).task.map(|task| Task::clone(&task));
            }
            Action::CompactAndRestart(group) => {
                state.compactions_begun += 1;
                state.cluster.propose(
                    group,
                    Command::Compact(state.cluster.group(group).revision()),
                    &self.steps,
                );
                state.cluster.restart(group, &self.steps);
            }
            Action::Lag => state.lagging = Some(state.replicas()),
        }
        state.observe();
        state.shown = self.check_stale_reads(state)?;
        self.audits.of(&(&state.cluster, &state.reference, &state.past), || self.audit(state)).map(|()| true)
    }
}

impl Model for RequestsModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let cluster = with_bug(self.bug, || Cluster::new(&[], sizes(self.setup.sizes), &self.steps));
        let past = cluster
            .data_groups()
            .map(|(id, group)| ((id, Revision(0)), Moment { slots: group.served.clone(), keys: Vec::new() }))
            .collect();
        let mut state = State {
            cluster,
            reference: raised(),
            mover: None,
            lagging: None,
            shown: Vec::new(),
            past,
            writes_begun: 0,
            moves_begun: 0,
            compactions_begun: 0,
            violation: None,
        };
        let run = || {
            for text in self.setup.prefix {
                self.execute(&mut state, text, &parse(text, VALUE))?;
                state.observe();
            }
            self.audit(&state)
        };
        state.violation = with_bug(self.bug, || checked(run));
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if !self.counters.expand() || state.violation.is_some() {
            return;
        }
        if let Some(text) = self.setup.writes.get(state.writes_begun) {
            actions.push(Action::Write(text));
        }
        // One move runs at a time.
        if state.mover.is_some() {
            actions.push(Action::MoverCalls);
        } else if let Some((keys, to)) = self.setup.moves.get(state.moves_begun) {
            actions.push(Action::BeginMove(keys, *to));
        }
        if state.compactions_begun < self.setup.compactions.into() {
            actions.extend(DATA_GROUPS.map(Action::CompactAndRestart));
        }
        if self.setup.has_lag && state.lagging.is_none() {
            actions.push(Action::Lag);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let mut has_effect = true;
        let step = || {
            has_effect = self.perform(&mut next, action)?;
            Ok(())
        };
        next.violation = with_bug(self.bug, || checked(step));

        // The client sends a write that met a move again in a later state.
        if !has_effect {
            return None;
        }
        self.counters.count(usize::from(action == Action::MoverCalls));
        Some(next)
    }

    fn properties(&self) -> Vec<Property<RequestsModel>> {
        fn imports(state: &State, is_such: fn(&shard::Page) -> bool) -> bool {
            let Some(mover) = &state.mover else { return false };
            let (call, _) = &mover.round[0];
            let (_, request) = &**call;
            matches!(request, Request::Propose(Command::Import { page, .. }) if is_such(page))
        }
        let all = vec![
            Property::sometimes("everything_completes", |model: &RequestsModel, state: &State| {
                state.mover.is_none()
                    && state.writes_begun == model.setup.writes.len()
                    && state.moves_begun == model.setup.moves.len()
            }),
            Property::sometimes("page_has_two_keys", |_, state| {
                imports(state, |page| page.puts.len() + page.deletes.len() > 1)
            }),
            Property::sometimes("page_ends_within_a_revision", |_, state| {
                imports(state, |page| matches!(page.to, shard::Cursor::Follow { sequence: 1.., .. }))
            }),
            Property::sometimes("copy_starts_again", |_, state| {
                imports(state, |page| page.to == shard::Cursor::Start)
            }),
            Property::sometimes("read_is_stale", |_, state: &State| state.shown.contains(&"read_is_stale")),
            Property::sometimes("stale_read_is_repeated", |_, state: &State| {
                state.shown.contains(&"stale_read_is_repeated")
            }),
        ];
        let invariants = invariants! {
            answers_match all_or_nothing errors_have_no_effect no_acknowledged_write_lost past_reads_match events_match
            stale_reads_match sizes_are_limited one_owner revisions_grow fair_run_ends_clean no_panic
        };
        invariants.into_iter().chain(witnesses(all, self.setup.witnesses)).collect()
    }
}

impl Exhaustible for RequestsModel {
    const KINDS: &'static [&'static str] = &["other", "mover"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
