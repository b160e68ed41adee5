//! Compares `dkv undo` with a plain map, over random histories and with concurrent writers.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use super::Node;
use super::undo::{confirm, put};
use crate::kit::cases::{config, size};
use crate::kit::{Scratch, parse};

/// The keys and values are digits.
const KEYS: u8 = 9;
type Map = BTreeMap<u8, u8>;

/// One transaction. `None` deletes its key.
type Writes = BTreeMap<u8, Option<u8>>;

#[derive(Debug)]
struct Case {
    history: Vec<Writes>,
    /// The two ends of the mistake.
    revisions: [Index; 2],
    /// The range leaves out so many keys at each end.
    margins: [u8; 2],
    is_mistake: bool,
    overwrites: bool,
    only_missing: bool,
    from_backup: bool,
    /// What is written while the undo waits for its answer.
    meanwhile: Vec<Writes>,
    /// What is put while the undo writes.
    racing: Map,
}

prop_compose! {
    fn case()(
        history in vec(writes(), 1..12),
        revisions in any::<[Index; 2]>(),
        margins in [0..3_u8, 0..3_u8],
        flags in [0.7, 0.3, 0.15, 0.3].map(prop::bool::weighted),
        meanwhile in vec(writes(), 0..3),
        racing in btree_map(0..KEYS, 7..9_u8, 0..4),
    ) -> Case {
        let [is_mistake, overwrites, only_missing, from_backup] = flags;
        Case { history, revisions, margins, is_mistake, overwrites, only_missing, from_backup, meanwhile, racing }
    }
}

/// There are few values, so a key often returns to an earlier one.
fn writes() -> impl Strategy<Value = Writes> {
    btree_map(0..KEYS, prop::option::weighted(0.6, 0..3_u8), 1..5)
}

/// The store after one transaction, and the keys that it has changed.
#[derive(Clone, Default)]
struct Version {
    revision: u64,
    map: Map,
    changed: BTreeSet<u8>,
}

fn set(map: &mut Map, key: u8, value: Option<u8>) -> Option<u8> {
    if let Some(value) = value { map.insert(key, value) } else { map.remove(&key) }
}

fn apply(node: &Node, before: &Version, writes: &Writes) -> Version {
    let mut after = Version { map: before.map.clone(), ..Version::default() };
    let mut operations = Vec::new();
    for (key, value) in writes {
        let old = set(&mut after.map, *key, *value);
        after.changed.extend(old.or(*value).map(|_| *key));
        operations.push(match value {
            Some(value) => put(&key.to_string(), &value.to_string()),
            None => json!({ "request_delete_range": { "key": STANDARD.encode(key.to_string()) } }),
        });
    }
    // This key gives every transaction a revision.
    operations.push(put("clock", ""));
    Version { revision: node.transact(&operations), ..after }
}

fn digit(text: &Value) -> u8 {
    text.as_str().and_then(|text| text.parse().ok()).expect("it is a digit")
}

fn check(node: &Node, case: &Case) {
    let empty = apply(node, &Version::default(), &(0..KEYS).map(|key| (key, None)).collect());
    let mut versions = vec![empty];
    for writes in &case.history {
        versions.push(apply(node, &versions[versions.len() - 1], writes));
    }
    let [one, other] = case.revisions.map(|index| 1 + index.index(case.history.len()));
    let first = one.min(other);
    let last = if case.is_mistake { one.max(other) } else { case.history.len() };
    let range = case.margins[0]..KEYS - case.margins[1];
    let old = &versions[first - 1];
    let mut now = versions[case.history.len()].clone();

    let mut line = format!("undo {} {} --json", range.start, range.end);
    if case.is_mistake {
        line += &format!(" --mistake {}-{}", versions[first].revision, versions[last].revision);
        line.extend(case.overwrites.then_some(" --overwrite"));
    } else {
        line += &format!(" --to {}", old.revision);
    }
    line.extend(case.only_missing.then_some(" --only-missing"));
    if case.from_backup {
        node.dkv(&format!("snapshot save {}", now.revision));
        node.dkv(&format!("compact {}", now.revision));
        line += &format!(" --backup {}", now.revision);
    }

    let is_changed_in = |versions: &[Version], key: &u8| versions.iter().any(|it| it.changed.contains(key));
    let (left_alone, mut reverted): (BTreeSet<u8>, BTreeSet<u8>) = range
        .filter(|key| is_changed_in(&versions[first..=last], key) && old.map.get(key) != now.map.get(key))
        .filter(|key| !case.only_missing || !now.map.contains_key(key))
        .partition(|key| is_changed_in(&versions[last + 1..], key) && !case.overwrites);
    let planned = reverted.clone();

    let undo = node.plan(&line);
    for writes in &case.meanwhile {
        now = apply(node, &now, writes);
        reverted.retain(|key| !now.changed.contains(key));
    }
    let output = thread::scope(|scope| {
        for (key, value) in &case.racing {
            // The repeated put may arrive before, during or after the undo's transactions.
            let racer = move || {
                (0..=*key).for_each(|_| _ = node.transact(&[put(&key.to_string(), &value.to_string())]))
            };
            scope.spawn(racer);
        }
        confirm(undo)
    });

    let lines = Vec::from_iter(output.lines().map(parse));
    let listed = |actions: &[&str]| {
        let found = lines.iter().filter(|line| actions.iter().any(|action| line["action"] == *action));
        BTreeSet::from_iter(found.map(|line| digit(&line["key"])))
    };
    assert_eq!(listed(&["create", "change", "delete"]), planned, "{line}");
    assert_eq!(listed(&["written_again"]), left_alone, "{line}");

    let mut expected = now.map;
    for key in reverted {
        set(&mut expected, key, old.map.get(&key).copied());
    }
    expected.extend(&case.racing);
    let found = node.json(&format!("get 0 {KEYS}"));
    let found =
        found["kvs"].as_array().into_iter().flatten().map(|kv| (digit(&kv["key"]), digit(&kv["value"])));
    assert_eq!(Map::from_iter(found), expected, "{line}: {output}");
}

#[test]
fn an_undo_does_what_it_would_do_to_a_plain_map() {
    let scratch = Scratch::new("undo-property");
    let node = Node::start(scratch.path(), "data", "", &[]);
    let outcome = TestRunner::new(config(size(100, 1000))).run(&case(), |case| {
        check(&node, &case);
        Ok(())
    });
    outcome.expect("the store equals the map");
}
