//! Tests maintenance requests with `etcdctl` and `dkv`, and reads that require a minimum revision.

use std::fs;

use serde_json::Value;

use crate::kit::programs::{has, program};
use crate::kit::{Scratch, Up, dkv, succeed, wait_while};

#[test]
fn etcdctl_looks_after_members() {
    if !has("etcdctl") {
        return;
    }
    let up = Up::start("operator");
    let scratch = Scratch::new("operator-files");
    let etcdctl_output = |arguments: &[&str]| {
        let output = up.etcdctl(arguments);
        let [printed, error] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert!(output.status.success(), "{arguments:?}: {error}");
        printed
    };
    for round in 0..20 {
        etcdctl_output(&["put", &format!("key {round}"), &"v".repeat(100_000)]);
    }
    // A member learns of the last write with the leader's next message.
    let hashes = || {
        let all = etcdctl_output(&["endpoint", "hashkv"]);
        all.lines().filter_map(|line| line.split(", ").nth(1).map(str::to_owned)).collect::<Vec<_>>()
    };
    wait_while(|| hashes().iter().any(|hash| *hash != hashes()[0]));
    assert_eq!(hashes().len(), 3);
    let refused = up.etcdctl(&["endpoint", "hashkv", "--rev=99"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("future revision"), "{refused:?}");
    etcdctl_output(&["compaction", "4"]);
    // A linearizable read waits until that member has applied the compaction.
    for endpoint in &up.endpoints {
        succeed(&mut dkv(&["get", "none", "--endpoints", endpoint]));
    }
    etcdctl_output(&["endpoint", "hashkv", "--rev=4"]);
    let refused = up.etcdctl(&["endpoint", "hashkv", "--rev=3"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("has been compacted"), "{refused:?}");

    assert_eq!(etcdctl_output(&["alarm", "list"]), "");
    assert_eq!(etcdctl_output(&["alarm", "disarm"]), "");
    assert_eq!(etcdctl_output(&["defrag"]).matches("Finished defragmenting").count(), 3);

    let file = scratch.join("backup");
    let path = file.to_str().expect("the path is UTF-8");
    let mut etcdctl = program("etcdctl");
    let saved =
        etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &up.endpoints[1], "snapshot", "save", path]);
    let saved = saved.output().expect("the program starts");
    assert!(saved.status.success(), "{saved:?}");
    let verify = |file: &str| {
        let output = dkv(&["snapshot", "verify", file, "--json"]).output();
        let output = output.expect("the program starts");
        let report: Value = serde_json::from_slice(&output.stdout).expect("the text is JSON");
        (output.status.code(), report)
    };
    let (status, report) = verify(path);
    assert_eq!((status, &report["keys"], &report["revision"]), (Some(0), &20.into(), &21.into()), "{report}");
    assert_eq!(report["hash"].to_string(), hashes()[0], "the backup has the same hash as the members");

    let mut bytes = fs::read(&file).expect("the file exists");
    bytes[1_000_000] ^= 1;
    fs::write(&file, bytes).expect("the disk has space");
    let (status, report) = verify(path);
    assert_eq!((status, &report["whole"]), (Some(1), &false.into()), "{report}");
}

/// Every member serves a write to a read that requires its revision. A read that requires a future revision waits.
#[test]
#[ignore = "gate"]
fn a_read_names_what_it_has_to_see() {
    let up = Up::start("levels");
    let get = |endpoint: &str, arguments: &[&str]| {
        let output = dkv(&["get", "key", "--endpoints", endpoint])
            .args(arguments)
            .output()
            .expect("the program starts");
        let printed = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&printed).into_owned())
    };
    for round in 0..10 {
        let report = up.dkv(&["txn", "--json", "then", &format!("put key {round}")]);
        let report: Value = serde_json::from_str(&report).expect("the text is JSON");
        let revision = report["revision"].to_string();
        for endpoint in &up.endpoints {
            assert_eq!(get(endpoint, &["--at-least", &revision]), (Some(0), format!("key\n{round}\n")));
        }
    }
    assert_eq!(get(&up.endpoints[0], &["--serializable"]).0, Some(0));
    let (status, printed) = get(&up.endpoints[0], &["--at-least", "99"]);
    assert!(
        status == Some(1)
            && printed.contains("timed out waiting for revision 99: this member is at revision 11"),
        "{printed}"
    );
}
