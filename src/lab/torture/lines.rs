//! The JSON lines of `history.jsonl` (see `dkv torture --help`).

use std::borrow::Cow;

use serde::Serialize;

use super::history::{Entry, Fault, LEASE_END};
use crate::core::raft::Bytes;
use crate::sim::history::{Call, Found, Return, Step};

/// The version of the format.
pub(super) const VERSION: u32 = 1;

type Text<'a> = Cow<'a, str>;

fn text(bytes: &Bytes) -> Text<'_> {
    String::from_utf8_lossy(bytes)
}

/// The first line.
#[derive(Serialize)]
pub(super) struct Header {
    pub(super) version: u32,
    pub(super) seed: u64,
    pub(super) members: usize,
    pub(super) clients: u16,
    pub(super) faults: Vec<&'static str>,
    /// The initial number of data groups, if the cluster is sharded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) shards: Option<u16>,
    /// The regions of linked clusters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) links: Vec<String>,
}

/// The line of a fault.
#[derive(Serialize)]
pub(super) struct FaultLine<'a> {
    fault: &'static str,
    what: &'a str,
    from_ms: u128,
    to_ms: u128,
}

impl FaultLine<'_> {
    pub(super) fn new(Fault { kind, what, from, to }: &Fault) -> FaultLine<'_> {
        FaultLine { fault: kind, what, from_ms: from.as_millis(), to_ms: to.as_millis() }
    }
}

/// The line of an operation.
#[derive(Serialize)]
pub(super) struct OperationLine<'a> {
    client: usize,
    /// Counted from 1.
    member: usize,
    at_ms: u128,
    took_us: u128,
    call: CallJson<'a>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    serializable: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lease_end: bool,
    invoked: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    returned: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<Answer<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    refused: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unknown: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stamp: Option<String>,
}

impl<'a> OperationLine<'a> {
    /// An operation without an answer has the reason in `refused` or in `unknown`.
    pub(super) fn new(
        entry: &'a Entry,
        refused: Option<&'a str>,
        unknown: Option<&'a str>,
    ) -> OperationLine<'a> {
        let returned = entry.operation.returned.as_ref();
        OperationLine {
            client: entry.client,
            member: entry.member + 1,
            at_ms: entry.invoked.as_millis(),
            took_us: entry.took.as_micros(),
            call: CallJson::new(&entry.operation.call),
            serializable: entry.serializable.is_some(),
            lease_end: entry.client == LEASE_END,
            invoked: entry.operation.invoked,
            returned: returned.map(|(time, _)| *time),
            answer: returned.map(|(_, answer)| Answer::new(answer)),
            refused,
            unknown,
            stamp: None,
        }
    }

    pub(super) fn stamped(self, stamp: Option<String>) -> OperationLine<'a> {
        OperationLine { stamp, ..self }
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum CallJson<'a> {
    Read { read: Vec<Text<'a>> },
    Write { r#if: Vec<(Text<'a>, Option<Text<'a>>)>, then: Vec<StepJson<'a>>, r#else: Vec<StepJson<'a>> },
}

impl CallJson<'_> {
    fn new(call: &Call) -> CallJson<'_> {
        match call {
            Call::Read(keys) => CallJson::Read { read: keys.iter().map(text).collect() },
            Call::Write { compares, then, otherwise } => CallJson::Write {
                r#if: compares.iter().map(|(key, value)| (text(key), value.as_ref().map(text))).collect(),
                then: then.iter().map(StepJson::new).collect(),
                r#else: otherwise.iter().map(StepJson::new).collect(),
            },
        }
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum StepJson<'a> {
    Put { put: Text<'a>, value: Text<'a> },
    Delete { delete: Text<'a> },
    Get { get: Text<'a> },
}

impl StepJson<'_> {
    fn new(step: &Step) -> StepJson<'_> {
        match step {
            Step::Put(key, value) => StepJson::Put { put: text(key), value: text(value) },
            Step::Delete(key) => StepJson::Delete { delete: text(key) },
            Step::Get(key) => StepJson::Get { get: text(key) },
        }
    }
}

#[derive(Serialize)]
struct Answer<'a> {
    succeeded: bool,
    revision: Option<u64>,
    found: Vec<(Text<'a>, Option<FoundJson<'a>>)>,
}

impl Answer<'_> {
    fn new(Return { succeeded, revision, found }: &Return) -> Answer<'_> {
        let found =
            found.iter().map(|(key, found)| (text(key), found.as_ref().map(FoundJson::new))).collect();
        Answer { succeeded: *succeeded, revision: *revision, found }
    }
}

#[derive(Serialize)]
struct FoundJson<'a> {
    value: Text<'a>,
    created: u64,
    put: u64,
    version: u64,
}

impl FoundJson<'_> {
    fn new(found: &Found) -> FoundJson<'_> {
        let Found { ref value, create_revision, mod_revision, version } = *found;
        FoundJson { value: text(value), created: create_revision, put: mod_revision, version }
    }
}
