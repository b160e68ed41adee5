//! Compatibility with every release. `docs/reference/library.md` states the promise that these tests enforce, and
//! `tests/fixtures/VERSION/README.md` describes their input.

mod accounts;
mod api;
mod commands;
mod contexts;
mod endpoints;
mod etcd;
mod fixtures;
mod from_etcd;
mod gateway;
mod limits;
mod links;
mod mixed;
mod operations;
mod outputs;
mod peers;
pub(crate) mod program;
mod schedule;
mod shards;
pub(crate) mod stored;
mod stores;
mod survey;
mod takeover;

use std::fs;
use std::path::Path;

use serde_json::Value;

use self::program::{Member, eventually, http};
pub(crate) use self::survey::assert_keys_remain;

fn read(path: &Path) -> Vec<u8> {
    fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn json(text: &[u8]) -> Value {
    serde_json::from_slice(text).unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(text)))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is not an array"))
}

/// Waits until a member serves a route, and returns the JSON.
fn get_json(member: &Member, route: &str) -> Value {
    let get = || Some(http(member.port, &format!("GET {route}"), "", "")).filter(|got| got.status == "200");
    json(eventually(route, get).body.collect::<String>().as_bytes())
}

/// The value of a metric without labels.
fn metric(member: &Member, name: &str) -> f64 {
    let mut lines = http(member.port, "GET /metrics", "", "").body;
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    value.unwrap_or_else(|| panic!("the member has no metric {name}"))
}

/// Asserts that `found` equals `expected`, except that objects may have more keys.
fn assert_includes(found: &Value, expected: &Value, path: &str) {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            fields
                .iter()
                .for_each(|(key, field)| assert_includes(&found[key], field, &format!("{path}.{key}")));
        }
        (Value::Array(found), Value::Array(items)) if found.len() == items.len() => {
            found.iter().zip(items).for_each(|(found, item)| assert_includes(found, item, path));
        }
        _ => assert_eq!(found, expected, "{path}"),
    }
}
