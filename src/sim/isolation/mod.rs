//! Checks that a history of transactions on lists is strictly serializable, by the method of Elle (Kingsbury and
//! Alvaro, VLDB 2020).
//!
//! Each key holds a list, and each element is appended only once. A list therefore shows the order of all writes to its
//! key, and a read shows which writes precede it. That gives Adya's dependency graph, which must have no cycle.
//!
//! A range reads every key that the workload could create in it, and an absent key is an empty list. So a phantom is an
//! ordinary anti-dependency. A transaction with an unknown outcome counts as committed if a committed one has read any
//! of its elements, and it never ends. The check takes O(n log n) time for n elements in all reads.
//!
//! [`workload`] generates such histories, and bank transfers.

mod graph;
pub mod workload;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use self::graph::{Dependency, Graph};

/// A transaction's read of one key, and its appends to it. etcd's API has no blind append, so every append follows a
/// read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// The number of the key.
    pub key: u64,
    /// The list that the transaction read or compared, before its own appends.
    pub read: Vec<u64>,
    /// Whether the key's absence was observed only through a range read.
    pub is_gap: bool,
    /// The elements that it appended. No other access has any of them.
    pub appended: Vec<u64>,
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It took effect.
    Committed,
    /// It had no effect and never will.
    Aborted,
    /// It may take effect at any later time, or never.
    Unknown,
}

/// A transaction as its client saw it. Messages call it `T` and its `invoked` time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The logical time of the request.
    pub invoked: u64,
    /// The logical time of the response.
    pub returned: u64,
    /// The outcome.
    pub status: Status,
    /// Its reads and appends.
    pub accesses: Vec<Access>,
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}", self.invoked)
    }
}

/// A violation, with its evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// Such as `G1a`, `lost-append` or `G-single-realtime`. `dkv sim shards --help` lists the names.
    pub name: &'static str,
    /// A human-readable description of the evidence.
    pub witness: String,
}

/// Records an anomaly, unless one with the same name is already recorded.
fn report(anomalies: &mut Vec<Anomaly>, name: &'static str, witness: impl FnOnce() -> String) {
    if anomalies.iter().all(|anomaly| anomaly.name != name) {
        anomalies.push(Anomaly { name, witness: witness() });
    }
}

/// An access, with the position of its transaction in the history.
type Located<'a> = (usize, &'a Access);

struct Checker<'a> {
    history: &'a [Transaction],
    /// The access that appends each element.
    writers: BTreeMap<u64, Located<'a>>,
    graph: Graph,
    anomalies: Vec<Anomaly>,
}

/// Checks a history, and returns at most one anomaly of each name. If the dependency graph has cycles, at least one is
/// reported, but not necessarily one of each kind.
#[must_use]
pub fn check(history: &[Transaction]) -> Vec<Anomaly> {
    let mut writers = BTreeMap::new();
    for (at, transaction) in history.iter().enumerate() {
        for access in &transaction.accesses {
            writers.extend(access.appended.iter().map(|element| (*element, (at, access))));
        }
    }
    let mut checker = Checker { history, writers, graph: Graph::new(history.len()), anomalies: Vec::new() };
    let committed = checker.committed();
    let mut keys = BTreeMap::<u64, Vec<Located<'_>>>::new();
    for at in &committed {
        for access in &history[*at].accesses {
            keys.entry(access.key).or_default().push((*at, access));
        }
    }

    for accesses in keys.values() {
        checker.check_key(accesses);
    }
    checker.graph.add_real_time(history, &committed);
    checker.graph.report_cycles(history, &mut checker.anomalies);
    checker.anomalies
}

/// The list after an access.
fn result(access: &Access) -> Vec<u64> {
    [&access.read[..], &access.appended[..]].concat()
}

impl Checker<'_> {
    /// The positions of the transactions that are known to have committed.
    fn committed(&self) -> Vec<usize> {
        let mut is_committed: Vec<bool> =
            self.history.iter().map(|transaction| transaction.status == Status::Committed).collect();
        let mut committed: Vec<usize> = (0..self.history.len()).filter(|at| is_committed[*at]).collect();
        let mut visited = 0;
        while let Some(reader) = committed.get(visited) {
            for element in self.history[*reader].accesses.iter().flat_map(|access| &access.read) {
                if let Some(&(writer, _)) = self.writers.get(element)
                    && self.history[writer].status == Status::Unknown
                    && !is_committed[writer]
                {
                    is_committed[writer] = true;
                    committed.push(writer);
                }
            }
            visited += 1;
        }
        committed
    }

    fn describe(&self, located: Located<'_>) -> String {
        let (at, Access { key, read, appended, .. }) = located;
        let appended =
            if appended.is_empty() { String::new() } else { format!(" and appended {appended:?}") };
        format!("{} read key {key} as {read:?}{appended}", self.history[at])
    }

    /// Derives the dependencies of one key from its committed accesses, of which there is at least one.
    fn check_key(&mut self, accesses: &[Located<'_>]) {
        let longest = accesses.iter().max_by_key(|(_, access)| access.read.len() + access.appended.len());
        let longest = *longest.expect("the key has an access");
        let order = result(longest.1);
        let Some(writers) = self.writers_of(longest, &order) else { return };
        let key = longest.1.key;
        for (pair, elements) in writers.windows(2).zip(order.windows(2)) {
            self.graph.add(pair[0], pair[1], Dependency::Write { key, element: elements[1] });
        }
        for &(at, access) in accesses {
            if !order.starts_with(&result(access)) {
                let name = if order.starts_with(&access.read) { "lost-append" } else { "incompatible-order" };
                let witness = format!("{}, but {}", self.describe((at, access)), self.describe(longest));
                report(&mut self.anomalies, name, || witness);
                self.writers_of((at, access), &access.read);
                continue;
            }
            let length = access.read.len();
            if let Some(&element) = access.read.last() {
                let writer = writers[length - 1];
                self.graph.add(writer, at, Dependency::Read { key, element });
                if writers.get(length) == Some(&writer) && writer != at {
                    let read = self.describe((at, access));
                    let writer = &self.history[writer];
                    report(&mut self.anomalies, "G1b", || {
                        format!("{read}, but {writer} appended more to it")
                    });
                }
            }
            if let Some(&element) = order.get(length) {
                self.graph.add(at, writers[length], Dependency::Anti { key, element, is_gap: access.is_gap });
            }
        }
        self.check_last_read(accesses, &writers);
    }

    /// The transaction that appended each element of a list. Returns `None` if the list is invalid.
    fn writers_of(&mut self, reader: Located<'_>, list: &[u64]) -> Option<Vec<usize>> {
        let mut sorted = list.to_vec();
        sorted.sort_unstable();
        let mut writers = Vec::new();
        for element in list {
            let first = sorted.partition_point(|other| other < element);
            let writer = self.writers.get(element).filter(|(_, access)| access.key == reader.1.key);
            let (name, fault) = match writer {
                None => ("garbage", format!("no transaction appended {element} to it")),
                Some(_) if sorted.get(first + 1) == Some(element) => {
                    ("duplicate-append", format!("{element} was appended only once"))
                }
                Some(&(at, _)) if self.history[at].status == Status::Aborted => {
                    ("G1a", format!("{}, which appended {element}, was aborted", self.history[at]))
                }
                Some(&(at, _)) => {
                    writers.push(at);
                    continue;
                }
            };
            let read = self.describe(reader);
            report(&mut self.anomalies, name, || format!("{read}, but {fault}"));
            return None;
        }
        Some(writers)
    }

    /// Reports an acknowledged append as lost if the key's last read began after the acknowledgement and lacks the
    /// element.
    fn check_last_read(&mut self, accesses: &[Located<'_>], writers: &[usize]) {
        let history = self.history;
        let Some(&last) = accesses.iter().max_by_key(|(at, _)| history[*at].invoked) else { return };
        let mut missed = writers.iter().skip(last.1.read.len()).map(|at| &history[*at]);
        let invoked = history[last.0].invoked;
        if let Some(writer) =
            missed.find(|found| found.status == Status::Committed && found.returned < invoked)
        {
            let read = self.describe(last);
            report(&mut self.anomalies, "lost-append", || {
                format!(
                    "{read}, but {writer} had appended a further element before, and no later read has it"
                )
            });
        }
    }
}
