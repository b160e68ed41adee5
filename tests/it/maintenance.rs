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
    let says = |arguments: &[&str]| {
        let output = up.etcdctl(arguments);
        let [said, error] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert!(output.status.success(), "{arguments:?}: {error}");
        said
    };
    for round in 0..20 {
        says(&["put", &format!("key {round}"), &"v".repeat(100_000)]);
    }
    // A member hears of the last write when it hears from the leader.
    let hashes = || {
        let all = says(&["endpoint", "hashkv"]);
        all.lines().filter_map(|line| line.split(", ").nth(1).map(str::to_owned)).collect::<Vec<_>>()
    };
    wait_while(|| hashes().iter().any(|hash| *hash != hashes()[0]));
    assert_eq!(hashes().len(), 3);
    let refused = up.etcdctl(&["endpoint", "hashkv", "--rev=99"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("future revision"), "{refused:?}");
    says(&["compaction", "4"]);
    // A linearizable read waits until that member has applied the compaction.
    for endpoint in &up.endpoints {
        succeed(&mut dkv(&["get", "none", "--endpoints", endpoint]));
    }
    says(&["endpoint", "hashkv", "--rev=4"]);
    let refused = up.etcdctl(&["endpoint", "hashkv", "--rev=3"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("has been compacted"), "{refused:?}");

    assert_eq!(says(&["alarm", "list"]), "");
    assert_eq!(says(&["alarm", "disarm"]), "");
    assert_eq!(says(&["defrag"]).matches("Finished defragmenting").count(), 3);

    let file = scratch.join("backup");
    let path = file.to_str().expect("it is text");
    let mut etcdctl = program("etcdctl");
    let saved =
        etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &up.endpoints[1], "snapshot", "save", path]);
    let saved = saved.output().expect("it runs");
    assert!(saved.status.success(), "{saved:?}");
    let verify = |file: &str| {
        let output = dkv(&["snapshot", "verify", file, "--json"]).output();
        let output = output.expect("it runs");
        let told: Value = serde_json::from_slice(&output.stdout).expect("it is JSON");
        (output.status.code(), told)
    };
    let (status, told) = verify(path);
    assert_eq!((status, &told["keys"], &told["revision"]), (Some(0), &20.into(), &21.into()), "{told}");
    assert_eq!(told["hash"].to_string(), hashes()[0], "as the members say");

    let mut bytes = fs::read(&file).expect("it is there");
    bytes[1_000_000] ^= 1;
    fs::write(&file, bytes).expect("there is room");
    let (status, told) = verify(path);
    assert_eq!((status, &told["whole"]), (Some(1), &false.into()), "{told}");
}

/// A write is read from every member that is asked for its revision, and one that is to come is waited for.
#[test]
#[ignore = "slow"]
fn a_read_names_what_it_has_to_see() {
    let up = Up::start("levels");
    let get = |endpoint: &str, arguments: &[&str]| {
        let output = dkv(&["get", "key", "--endpoints", endpoint]).args(arguments).output().expect("it runs");
        let said = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&said).into_owned())
    };
    for round in 0..10 {
        let told = up.dkv(&["txn", "--json", "then", &format!("put key {round}")]);
        let told: Value = serde_json::from_str(&told).expect("it is JSON");
        let revision = told["revision"].to_string();
        for endpoint in &up.endpoints {
            assert_eq!(get(endpoint, &["--at-least", &revision]), (Some(0), format!("key\n{round}\n")));
        }
    }
    assert_eq!(get(&up.endpoints[0], &["--serializable"]).0, Some(0));
    let (status, said) = get(&up.endpoints[0], &["--at-least", "99"]);
    assert!(
        status == Some(1)
            && said.contains("timed out waiting for revision 99: this member is at revision 11"),
        "{said}"
    );
}
