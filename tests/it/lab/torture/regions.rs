//! `dkv torture` with linked clusters, with lease reads, and with one cluster over regions.

use std::fs;

use serde_json::Value;

use super::torture;
use crate::kit::releases::assert_keys_remain;
use crate::kit::{Scratch, dkv};

/// Returns the exit status, the summary and the history.
fn run(scratch: &Scratch, arguments: &str) -> (Option<i32>, Value, String) {
    let out = scratch.join("out");
    let (status, summary) = torture(&out, &arguments.split(' ').collect::<Vec<_>>());
    (status, summary, fs::read_to_string(out.join("history.jsonl")).expect("there is a history"))
}

#[test]
#[ignore = "gate"]
fn linked_clusters_converge_after_cuts() {
    let scratch = Scratch::new("torture-links");
    let arguments = "--seed 1 --minutes 0.08 --clients 3 --nodes 1 --links eu,us,ap --faults cut-region,kill";
    let (status, summary, history) = run(&scratch, arguments);
    assert_eq!((status, &summary["members"]), (Some(0), &3.into()), "{summary}");
    assert!(summary["faults"]["cut-region"].as_u64() > Some(0), "{summary}");
    assert_keys_remain("torture-links", &summary);
    assert!(summary["links"]["checks"].as_u64() > Some(0), "{summary}");
    for region in ["eu", "us", "ap"] {
        assert!(summary["links"]["writes"][region].as_u64() > Some(0), "{summary}");
    }
    assert!(history.contains("\"stamp\":"));
    assert!(!scratch.join("out/clusters").exists(), "the data of all clusters is removed");
}

#[test]
#[ignore = "gate"]
fn lease_reads_are_linearizable_and_counted() {
    let scratch = Scratch::new("torture-read-lease");
    let (status, summary, _) =
        run(&scratch, "--seed 1 --minutes 0.1 --clients 7 --read-lease 500ms --faults pause,transfer");
    assert_keys_remain("torture-leader-reads", &summary);
    let count = |name: &str| summary["leader_reads"][name].as_u64().expect("the field is a number");
    // On a slow machine a lease may expire before it is committed.
    let expected = if count("lease") > count("quorum") {
        (Some(0), None)
    } else {
        (Some(1), Some("the lease served too few reads"))
    };
    assert_eq!((status, summary["findings"][0]["what"].as_str()), expected, "{summary}");
    assert!(count("lease") + count("quorum") > 0, "{summary}");
}

#[test]
#[ignore = "gate"]
fn five_members_serve_writes_without_any_one_region() {
    let scratch = Scratch::new("torture-regions");
    let (status, summary, history) =
        run(&scratch, "--seed 1 --minutes 0.05 --clients 2 --regions 2+2+1 --faults cut-region");
    assert_eq!((status, &summary["members"]), (Some(0), &5.into()), "{summary}");
    for region in ["r1", "r2", "r3"] {
        assert!(history.contains(&format!("region {region} is ")), "{region} was never lost");
    }
}

#[test]
fn invalid_regions_and_leases_are_refused() {
    let scratch = Scratch::new("torture-region-flags");
    for (arguments, expected) in [
        ("--regions 2+1+1", "no quorum survives the loss of 2 of 4 voters"),
        ("--regions 4+4+4", "at most 9 in all"),
        ("--regions eu,us", "such as 2+2+1"),
        ("--regions 1+1+1 --faults cut-pair", "the fault cut-pair needs --links"),
        ("--regions 1+1+1 --faults replace-member", "cannot be used with --regions"),
        ("--faults cut-region", "needs --regions or --links"),
        ("--links eu", "2 to 5 different names"),
        ("--links eu,eu", "2 to 5 different names"),
        ("--links eu,u/s", "invalid value 'u/s'"),
        ("--links eu,us --clients 1", "at least 2 --clients"),
        ("--links eu,us --faults full-disk", "cannot be used with --links"),
        ("--read-lease 1h", "from 50ms to 5s"),
    ] {
        let mut command = dkv(&["torture", "--out"]);
        command.arg(scratch.join("out")).args(arguments.split(' '));
        let output = command.output().expect("dkv starts");
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && message.contains(expected), "{arguments}: {message}");
    }
}
