//! Parses the history file of `dkv torture`, using only its description in `dkv torture --help`.

use std::fs;
use std::path::Path;

use dkv::raft::Bytes;
use dkv::sim::history::{Call, Found, Operation, Return, Step};
use serde_json::Value;

/// A parsed history file.
pub(super) struct History {
    /// The operations to linearize: those that were answered or may have taken effect, except serializable reads.
    pub(super) operations: Vec<Operation>,
    pub(super) answered: usize,
    pub(super) faults: usize,
}

fn bytes(value: &Value) -> Bytes {
    Bytes::from(value.as_str().unwrap_or_else(|| panic!("{value} is not a string")))
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is not a number"))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().unwrap_or_else(|| panic!("{value} is not a list")).iter()
}

fn step(step: &Value) -> Step {
    match (step.get("put"), step.get("delete")) {
        (Some(key), _) => Step::Put(bytes(key), bytes(&step["value"])),
        (None, Some(key)) => Step::Delete(bytes(key)),
        (None, None) => Step::Get(bytes(&step["get"])),
    }
}

fn call(call: &Value) -> Call {
    if let Some(keys) = call.get("read") {
        return Call::Read(list(keys).map(bytes).collect());
    }
    let compare = |pair: &Value| (bytes(&pair[0]), (!pair[1].is_null()).then(|| bytes(&pair[1])));
    Call::Write {
        compares: list(&call["if"]).map(compare).collect(),
        then: list(&call["then"]).map(step).collect(),
        otherwise: list(&call["else"]).map(step).collect(),
    }
}

fn answer(answer: &Value) -> Return {
    let found = |pair: &Value| {
        let found = (!pair[1].is_null()).then(|| Found {
            value: bytes(&pair[1]["value"]),
            create_revision: number(&pair[1]["created"]),
            mod_revision: number(&pair[1]["put"]),
            version: number(&pair[1]["version"]),
        });
        (bytes(&pair[0]), found)
    };
    Return {
        succeeded: answer["succeeded"] == true,
        revision: Some(number(&answer["revision"])),
        found: list(&answer["found"]).map(found).collect(),
    }
}

pub(super) fn read(path: &Path) -> History {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut history = History { operations: Vec::new(), answered: 0, faults: 0 };
    let mut lines = text.lines().map(|line| -> Value {
        serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"))
    });
    assert_eq!(lines.next().expect("the history has a header")["version"], 1);
    for line in lines {
        if line.get("fault").is_some() {
            history.faults += 1;
            continue;
        }
        let returned = line.get("returned").map(|time| (number(time), answer(&line["answer"])));
        history.answered += usize::from(returned.is_some() && line.get("lease_end").is_none());
        let operation = Operation { call: call(&line["call"]), invoked: number(&line["invoked"]), returned };
        let has_no_effect = operation.returned.is_none()
            && (line.get("refused").is_some() || matches!(operation.call, Call::Read(_)));
        if !has_no_effect && line.get("serializable").is_none() {
            history.operations.push(operation);
        }
    }
    history
}
