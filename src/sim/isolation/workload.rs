//! The client workloads for a sharded cluster, and their checks. The simulation and `dkv torture` share them.
//!
//! A client reads some keys or a range. It then writes on condition that everything it read is unchanged. If that
//! condition fails, the same request reads the keys again.
//!
//! | load | keys | write | check |
//! |---|---|---|---|
//! | list-append | `list/N` | appends to some of the keys, and may read further ones | [`check`] |
//! | bank | `bank/N` | moves money between two accounts, and deletes an empty one | a range over all accounts has the total |
//!
//! Clients use a window of lists that slides forward as they append. This keeps the lists short, and leaves absent keys
//! in the ranges.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use super::{Access, Anomaly, Status, Transaction, check, report};
use crate::core::kv::{Compare, Delete, KeyRange, KeyValue, Put, Range, Record, Relation, Target};
use crate::core::machine::{Op, Txn};
use crate::core::raft::Bytes;
use crate::core::random::Random;

const ACCOUNTS: u64 = 8;
const OPENING_BALANCE: u64 = 10;

/// The window slides by one key after this many appends.
const APPENDS_PER_KEY: u64 = 3;

/// The number of lists that each final read covers.
const KEYS_PER_FINAL_READ: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    Lists,
    Bank,
}

impl Load {
    fn key(self, number: u64) -> Bytes {
        let prefix = if self == Load::Lists { "list" } else { "bank" };
        format!("{prefix}/{number:08}").into_bytes().into()
    }

    fn range(self, first: u64, last: u64) -> KeyRange {
        KeyRange::Between(self.key(first), self.key(last + 1))
    }
}

/// The keys of one read, in ascending order. Those of a range are consecutive.
#[derive(Clone, Debug)]
struct Selection {
    load: Load,
    keys: Vec<u64>,
    is_range: bool,
}

impl Selection {
    fn range(load: Load, keys: core::ops::Range<u64>) -> Selection {
        Selection { load, keys: keys.collect(), is_range: true }
    }

    fn reads(&self) -> Vec<Op> {
        let read = |keys| Op::Range(Range::new(keys), None);
        if self.is_range {
            return vec![read(self.load.range(self.keys[0], self.keys[self.keys.len() - 1]))];
        }
        self.keys.iter().map(|key| read(KeyRange::One(self.load.key(*key)))).collect()
    }
}

/// The result of a client's read. Its next request may depend on it.
#[derive(Clone, Debug)]
pub struct Observation {
    selection: Selection,
    /// The record and the numbers of each key that exists.
    found: BTreeMap<u64, (Record, Vec<u64>)>,
}

impl Observation {
    /// Returns `None` unless the rows are selected keys in ascending order, and hold numbers.
    fn new(selection: Selection, rows: &[KeyValue]) -> Option<Observation> {
        let mut found = BTreeMap::new();
        let mut keys = selection.keys.iter();
        for KeyValue { key, record } in rows {
            let number = *keys.find(|number| selection.load.key(**number)[..] == key[..])?;
            let numbers = core::str::from_utf8(&record.value).ok()?.split(',').map(|text| text.parse().ok());
            found.insert(number, (record.clone(), numbers.collect::<Option<_>>()?));
        }
        Some(Observation { selection, found })
    }

    fn numbers(&self, key: u64) -> &[u64] {
        self.found.get(&key).map_or(&[], |(_, numbers)| numbers)
    }

    fn balance(&self, account: u64) -> u64 {
        self.numbers(account).first().copied().unwrap_or(0)
    }

    fn accesses(&self) -> Vec<Access> {
        let access = |key: &u64| Access {
            key: *key,
            read: self.numbers(*key).to_vec(),
            is_gap: self.selection.is_range && !self.found.contains_key(key),
            appended: Vec::new(),
        };
        self.selection.keys.iter().map(access).collect()
    }

    /// Builds comparisons that hold if nothing that was read has changed. In a range, one comparison covers each run of
    /// absent keys.
    fn compares(&self, random: &mut Random) -> Vec<Compare> {
        let Selection { load, ref keys, is_range } = self.selection;
        let is_absent = |key: &u64| !self.found.contains_key(key);
        let compare = |run: &[u64]| {
            let one = KeyRange::One(load.key(run[0]));
            let (keys, target) = match self.found.get(&run[0]) {
                None if is_range => (load.range(run[0], run[run.len() - 1]), Target::Version(0)),
                None => (one, Target::CreateRevision(0)),
                Some((record, _)) if random.chance(500) => (one, Target::Value(record.value.clone())),
                Some((record, _)) => (one, Target::ModRevision(record.mod_revision.0.cast_signed())),
            };
            Compare { keys, target, relation: Relation::Equal }
        };
        keys.chunk_by(|a, b| is_range && is_absent(a) && is_absent(b)).map(compare).collect()
    }
}

/// A pending request.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The request.
    pub txn: Txn,
    /// The logical time of the request.
    pub invoked: u64,
    /// The keys that it reads if its comparisons hold. `otherwise` has those that it reads if they fail.
    then: Option<Selection>,
    otherwise: Option<Selection>,
    /// The lists that it compares, with its appends.
    accesses: Vec<Access>,
}

impl Operation {
    /// Whether it has no put and no delete.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.otherwise.is_none()
    }
}

/// The outcome of a request.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// It was answered.
    Answered {
        /// Whether its compares held.
        succeeded: bool,
        /// The results of its reads, one after another.
        rows: Vec<KeyValue>,
        /// Whether the transaction involved several groups.
        spans_groups: bool,
    },
    /// It had no effect and never will.
    Refused,
    /// It may take effect at any later time, or never.
    Unknown,
}

/// Counts of the clients' operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The acknowledged transactions that appended.
    pub appends: u64,
    /// The acknowledged transfers.
    pub transfers: u64,
    /// The acknowledged writes that involved several groups.
    pub cross_group_commits: u64,
    /// The reads of the bank's total.
    pub audits: u64,
    /// The requests with an unknown outcome.
    pub unknown: u64,
}

/// Generates requests and records their outcomes.
#[derive(Clone, Debug)]
pub struct Workload {
    random: Random,
    window: u64,
    clock: u64,
    last_element: u64,
    /// The number of acknowledged appended elements, which determines the first key of the window.
    elements: u64,
    /// The time at which a client first saw an account. Every later read of all accounts must find the full total.
    opened: Option<u64>,
    history: Vec<Transaction>,
    anomalies: Vec<Anomaly>,
    counts: Counts,
}

impl Workload {
    /// A workload that uses `window` lists at a time, at least 4. Fewer lists cause more conflicts.
    #[must_use]
    pub fn new(seed: u64, window: u64) -> Workload {
        Workload {
            random: Random::new(seed),
            window: window.max(4),
            clock: 0,
            last_element: 0,
            elements: 0,
            opened: None,
            history: Vec::new(),
            anomalies: Vec::new(),
            counts: Counts::default(),
        }
    }

    /// The counts of the clients' operations so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// The history of the list-append workload.
    #[must_use]
    pub fn history(&self) -> &[Transaction] {
        &self.history
    }

    /// The logical time of the latest request or outcome.
    #[must_use]
    pub fn clock(&self) -> u64 {
        self.clock
    }

    /// Checks both workloads, and returns their anomalies.
    #[must_use]
    pub fn anomalies(&self) -> Vec<Anomaly> {
        [check(&self.history), self.anomalies.clone()].concat()
    }

    /// Begins a client's next request, given the result of its last [`complete`](Workload::complete).
    pub fn invoke(&mut self, last: Option<Observation>) -> Operation {
        let write = last.filter(|_| self.random.chance(850)).and_then(|seen| match seen.selection.load {
            Load::Lists => Some(self.append(seen)),
            Load::Bank => self.transfer(seen),
        });
        write.unwrap_or_else(|| {
            let selection = match self.random.below(8) {
                0 => Selection::range(Load::Bank, 0..ACCOUNTS),
                1 => self.select_keys(Load::Bank, 0..ACCOUNTS, 3),
                _ => self.select_lists(),
            };
            self.read(selection)
        })
    }

    /// Starts read number `part` of the final reads, which together cover all keys. Returns `None` after the last one.
    pub fn invoke_final_read(&mut self, part: u64) -> Option<Operation> {
        let Some(part) = part.checked_sub(1) else {
            return Some(self.read(Selection::range(Load::Bank, 0..ACCOUNTS)));
        };
        let first = part * KEYS_PER_FINAL_READ;
        let end = self.lists().end;
        let keys = first..end.min(first + KEYS_PER_FINAL_READ);
        (first < end).then(|| self.read(Selection::range(Load::Lists, keys)))
    }

    fn lists(&self) -> core::ops::Range<u64> {
        let first = self.elements / APPENDS_PER_KEY;
        first..first + self.window
    }

    fn select_keys(&mut self, load: Load, among: core::ops::Range<u64>, count: u64) -> Selection {
        let mut keys: Vec<u64> =
            (0..count).map(|_| self.random.between(among.start, among.end - 1)).collect();
        keys.sort_unstable();
        keys.dedup();
        Selection { load, keys, is_range: false }
    }

    /// Picks one to four lists, as single keys or as a range.
    fn select_lists(&mut self) -> Selection {
        let lists = self.lists();
        let count = self.random.between(1, 4);
        if count == 1 || self.random.chance(600) {
            return self.select_keys(Load::Lists, lists, count);
        }
        // The newest keys are most often absent.
        let end = if self.random.chance(500) {
            lists.end
        } else {
            self.random.between(lists.start + count, lists.end)
        };
        Selection::range(Load::Lists, end - count..end)
    }

    fn read(&mut self, selection: Selection) -> Operation {
        self.clock += 1;
        let txn = Txn { compares: Vec::new(), then: selection.reads(), otherwise: Vec::new() };
        Operation { txn, invoked: self.clock, then: Some(selection), otherwise: None, accesses: Vec::new() }
    }

    fn write(&mut self, seen: Observation, then: Vec<Op>) -> Operation {
        self.clock += 1;
        let txn = Txn { compares: seen.compares(&mut self.random), then, otherwise: seen.selection.reads() };
        Operation {
            txn,
            invoked: self.clock,
            then: None,
            otherwise: Some(seen.selection),
            accesses: Vec::new(),
        }
    }

    /// Builds a transaction that appends a new element to at least one of the lists in `seen`. It sometimes reads
    /// further lists.
    fn append(&mut self, seen: Observation) -> Operation {
        let further = self.random.chance(200).then(|| self.select_lists());
        let mut ops = further.as_ref().map_or_else(Vec::new, Selection::reads);
        let mut accesses = seen.accesses();
        let certain = self.random.pick(&accesses).key;
        for Access { key, read, appended, .. } in &mut accesses {
            if *key == certain || self.random.chance(300) {
                self.last_element += 1;
                appended.push(self.last_element);
                let list: Vec<String> = read.iter().chain(&*appended).map(u64::to_string).collect();
                ops.push(Op::Put(Put::new(Load::Lists.key(*key), list.join(",").into_bytes())));
            }
        }
        Operation { then: further, accesses, ..self.write(seen, ops) }
    }

    /// Starts a transfer, or creates the accounts if a read of all of them found none. Returns `None` if the accounts
    /// that were read allow no transfer.
    fn transfer(&mut self, seen: Observation) -> Option<Operation> {
        let set = |account, balance: u64| match (Load::Bank.key(account), balance) {
            (key, 0) => Op::Delete(Delete::new(KeyRange::One(key))),
            (key, _) => Op::Put(Put::new(key, balance.to_string().into_bytes())),
        };
        if seen.selection.is_range && seen.found.is_empty() {
            return Some(
                self.write(seen, (0..ACCOUNTS).map(|account| set(account, OPENING_BALANCE)).collect()),
            );
        }
        let from = *self.random.pick(&seen.selection.keys);
        let to = *self.random.pick(&seen.selection.keys);
        let balance = seen.balance(from);
        let amount = self.random.between(1, OPENING_BALANCE).min(balance);
        let ops = vec![set(from, balance - amount), set(to, seen.balance(to).saturating_add(amount))];
        (from != to && amount > 0).then(|| self.write(seen, ops))
    }

    /// Records the outcome of a request. Returns what the request read, unless it also wrote.
    pub fn complete(&mut self, operation: Operation, outcome: Outcome) -> Option<Observation> {
        self.clock += 1;
        let is_read_only = operation.is_read_only();
        let Operation { invoked, then, otherwise, mut accesses, .. } = operation;
        let (succeeded, rows, spans_groups) = match outcome {
            Outcome::Answered { succeeded, rows, spans_groups } => (succeeded, rows, spans_groups),
            Outcome::Refused => {
                self.record(invoked, Status::Aborted, accesses);
                return None;
            }
            Outcome::Unknown => {
                self.counts.unknown += 1;
                self.record(invoked, Status::Unknown, accesses);
                return None;
            }
        };
        let has_written = succeeded && !is_read_only;
        if has_written {
            self.counts.appends += u64::from(!accesses.is_empty());
            self.counts.transfers += u64::from(accesses.is_empty());
            self.counts.cross_group_commits += u64::from(spans_groups);
            self.elements += accesses.iter().map(|access| access.appended.len() as u64).sum::<u64>();
        } else {
            self.record(invoked, Status::Aborted, core::mem::take(&mut accesses));
        }
        let selection = if succeeded { then } else { otherwise };
        let seen = selection.and_then(|selection| self.observe(invoked, selection, &rows));
        accesses.extend(
            seen.iter().filter(|seen| seen.selection.load == Load::Lists).flat_map(Observation::accesses),
        );
        self.record(invoked, Status::Committed, accesses);
        seen.filter(|_| !has_written)
    }

    fn record(&mut self, invoked: u64, status: Status, accesses: Vec<Access>) {
        if !accesses.is_empty() {
            self.history.push(Transaction { invoked, returned: self.clock, status, accesses });
        }
    }

    /// Parses the result of a read, and checks the total if it covers the bank.
    fn observe(&mut self, invoked: u64, selection: Selection, rows: &[KeyValue]) -> Option<Observation> {
        let Some(seen) = Observation::new(selection, rows) else {
            report(&mut self.anomalies, "garbage", || {
                format!("T{invoked} read unexpected keys or values: {rows:?}")
            });
            return None;
        };
        if seen.selection.load == Load::Bank && !seen.found.is_empty() {
            self.opened.get_or_insert(self.clock);
        }
        let is_open = !seen.found.is_empty() || self.opened.is_some_and(|opened| opened < invoked);
        if seen.selection.load == Load::Bank && seen.selection.is_range && is_open {
            self.counts.audits += 1;
            let balances: Vec<u64> = (0..ACCOUNTS).map(|account| seen.balance(account)).collect();
            let total = balances.iter().copied().fold(0, u64::saturating_add);
            let expected = ACCOUNTS * OPENING_BALANCE;
            if total != expected {
                report(&mut self.anomalies, "wrong-total", || {
                    format!(
                        "T{invoked} read the balances {balances:?}, whose total is {total} instead of {expected}"
                    )
                });
            }
        }
        Some(seen)
    }
}
