//! The line of a transaction in the `history.jsonl` of a sharded run (see `dkv torture --help`).

use std::time::Duration;

use serde::Serialize;
use tonic::Status;

use crate::core::kv::{Compare, KeyRange, KeyValue, Target};
use crate::core::machine::Op;
use crate::sim::isolation::workload::{Operation, Outcome};

/// When a transaction ran.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    /// When it was sent, since the start of the run.
    pub(super) at: Duration,
    pub(super) took: Duration,
    /// When it returned, by the workload's logical clock.
    pub(super) returned: u64,
}

#[derive(Serialize)]
pub(super) struct TransactionLine<'a> {
    client: usize,
    /// Counted from 1.
    member: usize,
    at_ms: u128,
    took_us: u128,
    invoked: u64,
    returned: u64,
    #[serde(rename = "if")]
    compares: Vec<String>,
    then: Vec<String>,
    #[serde(rename = "else")]
    otherwise: Vec<String>,
    #[serde(flatten)]
    end: End<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum End<'a> {
    /// Each row has a key, its value and its `mod_revision`.
    Answer {
        succeeded: bool,
        found: Vec<(String, String, u64)>,
    },
    Refused(&'a str),
    Unknown(&'a str),
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn keys(keys: &KeyRange) -> String {
    match keys {
        KeyRange::One(key) => text(key),
        KeyRange::Between(from, until) => format!("{}..{}", text(from), text(until)),
        KeyRange::From(from) => format!("{}..", text(from)),
    }
}

fn compare(compare: &Compare) -> String {
    match &compare.target {
        Target::Value(value) => format!("{} has Value({})", keys(&compare.keys), text(value)),
        target => format!("{} has {target:?}", keys(&compare.keys)),
    }
}

fn step(op: &Op) -> String {
    match op {
        Op::Range(range, _) => format!("get {}", keys(&range.keys)),
        Op::Put(put) => format!("put {} {}", text(&put.key), text(&put.value)),
        Op::Delete(delete) => format!("delete {}", keys(&delete.keys)),
        Op::Txn(nested) => format!("{nested:?}"),
    }
}

impl<'a> TransactionLine<'a> {
    pub(super) fn new(
        client: usize,
        member: usize,
        Timing { at, took, returned }: Timing,
        Operation { txn, invoked, .. }: &Operation,
        outcome: &Outcome,
        error: Option<&'a Status>,
    ) -> TransactionLine<'a> {
        let row =
            |KeyValue { key, record }: &KeyValue| (text(key), text(&record.value), record.mod_revision.0);
        let reason = error.map_or("", Status::message);
        TransactionLine {
            client,
            member: member + 1,
            at_ms: at.as_millis(),
            took_us: took.as_micros(),
            invoked: *invoked,
            returned,
            compares: txn.compares.iter().map(compare).collect(),
            then: txn.then.iter().map(step).collect(),
            otherwise: txn.otherwise.iter().map(step).collect(),
            end: match outcome {
                Outcome::Answered { succeeded, rows, .. } => {
                    End::Answer { succeeded: *succeeded, found: rows.iter().map(row).collect() }
                }
                Outcome::Refused => End::Refused(reason),
                Outcome::Unknown => End::Unknown(reason),
            },
        }
    }
}
