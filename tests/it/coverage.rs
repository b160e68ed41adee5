//! The default seeds of `dkv sim --coverage` reach every fault, every coverage point, every kind of message
//! in every role, and every possible outcome of every rule.
//!
//! A failure means that a change to the core or the simulation made something rare. Fix it by raising the
//! rates in `src/sim/plan.rs`, not by adding seeds. The test requires only one hit for each item.

use std::process::{Command, Stdio};

use serde_json::Value;

#[test]
fn the_default_seeds_reach_everything() {
    let output = Command::new(env!("CARGO_BIN_EXE_dkv"))
        .args(["sim", "--coverage", "--json"])
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("the simulation starts: {error}"));
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(0), "{out}{err}");
    let object: Value = serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"));
    assert_eq!(object["never_seen"], Value::Array(Vec::new()));
    assert_eq!(object["seen_though_impossible"], Value::Array(Vec::new()));
    let coverage = &object["coverage"];
    assert!(coverage["rules"]["may_commit"]["no"].as_u64() > Some(0), "{coverage}");
    assert!(coverage["cannot_happen"].as_object().is_some_and(|reasons| !reasons.is_empty()), "{coverage}");
}

#[test]
fn a_few_sharded_seeds_reach_every_fault_and_situation() {
    let arguments = ["sim", "shards", "--seeds", "12", "--json"];
    let output = Command::new(env!("CARGO_BIN_EXE_dkv")).args(arguments).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let totals: Value = serde_json::from_slice(&output.stdout).expect("it is JSON");
    let expected = "appends transfers audits cross_group_commits unknown_outcomes conflicts queued_readers \
        killed_coordinators killed_movers_and_recoveries recoveries commits_found_by_asking moves added_groups \
        removed_groups requests_at_the_wrong_group crashes_of_groups crashes_of_replicas partitions \
        one_way_partitions lost_messages duplicated_requests";
    for name in expected.split(' ') {
        assert!(totals["counts"][name].as_u64() > Some(0), "no {name} in {totals}");
    }
}
