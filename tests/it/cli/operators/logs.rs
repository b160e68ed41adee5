//! Slow requests, security events and the audit log.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use super::{Node, dkv};
use crate::kit::{JSON, Process, Scratch, eventually, free_port, get, http, isolated, parse, run};

const ROOT: &str = "--user root:s3cret-1";

fn audit_until(node: &Node, method: &str) -> Vec<Value> {
    eventually(method, || {
        let text = fs::read_to_string(node.directory.join("audit.json")).expect("the member has created it");
        assert!(!text.contains("s3cret"), "{text}");
        if text.contains(method) && text.ends_with('\n') {
            Ok(text.lines().map(parse).collect())
        } else {
            Err(text)
        }
    })
}

#[test]
#[ignore = "gate"]
fn slow_requests_are_logged_with_their_key_and_within_a_limit() {
    let scratch = Scratch::new("slow-requests");
    let node = Node::start(scratch.path(), "data", "--experimental-warning-unary-request-duration 1ns", &[]);
    assert!(node.attempt("put a\nWARN\u{1b} s3cret").is_ok());
    let line = node.logs(&[" WARN dkv: default: slow request ", "KV/Put", "address=\"127.0.0.1:"]);
    assert!(line.contains(r#"key="a\nWARN\u{1b}""#) && !line.contains("s3cret"), "{line}");

    for _ in 0..50 {
        http(node.port, "POST /v3/kv/range", JSON, r#"{"key":"YQ=="}"#).text();
    }
    // Each request has a line, or is counted when its window ends.
    eventually("the count of the skipped lines", || {
        let log = node.process.errors();
        let lines = Vec::from_iter(log.lines().filter(|line| line.contains("KV/Range")));
        let count =
            |line: &&str| line.split_once("skipped=").map_or(Some(1), |(_, count)| count.parse::<u64>().ok());
        if lines.iter().map(count).sum::<Option<u64>>() == Some(50) && lines.len() < 50 {
            Ok(())
        } else {
            Err(log)
        }
    });
}

#[test]
#[ignore = "gate"]
fn security_events_are_logged_by_default_without_passwords() {
    let scratch = Scratch::new("security-events");
    let node = Node::start(scratch.path(), "data", "", &[]);
    for line in ["user add root:s3cret-1", "user add app:s3cret-2", "auth enable"] {
        node.dkv(line);
    }
    node.refuses("get k --user app:s3cret-3", "authentication failed");
    node.refuses("get k --user app:s3cret-2", "permission denied");
    node.refuses("watch k --user app:s3cret-2", "permission denied");
    // These mistakes put a password where a name or a URL belongs.
    assert!(!node.pipe(&format!("user passwd app:s3cret-4 {ROOT}"), b"new"));
    node.refuses(
        &format!("member add b http://b:s3cret-5@127.0.0.1:{} {ROOT}", free_port()),
        "URLs are invalid",
    );
    node.refuses(
        &format!("geo link b http://b:s3cret-6@127.0.0.1:{} --prefix /g/ {ROOT}", free_port()),
        "127.0.0.1",
    );
    for number in 0..12 {
        node.dkv(&format!("role add r{number} {ROOT}"));
    }
    // A flood of one event hides no other.
    for _ in 0..30 {
        http(node.port, "POST /v3/auth/disable", JSON, "{}").text();
    }
    node.dkv(&format!("auth disable {ROOT}"));

    node.logs(&["WARN", "authentication is off", "user=\"root\""]);
    node.logs(&["INFO", "Auth/UserAdd", "detail=\"user app\"", "outcome=\"OK\""]);
    node.logs(&["INFO", "Auth/RoleAdd", "role r11"]);
    node.logs(&["INFO", "Geo/Link", "...@127.0.0.1"]);
    node.logs(&["WARN", "failed login", "detail=\"user app\"", "address=\"127.0.0.1:"]);
    node.logs(&["WARN", "request denied", "KV/Range", "user=\"app\"", "key=\"k\""]);
    node.logs(&["WARN", "request denied", "Watch/Watch", "user=\"app\""]);
    node.logs(&["WARN", "request denied", "Auth/AuthDisable"]);
    assert!(!node.process.errors().contains("s3cret"));
}

#[test]
fn commands_that_succeed_leave_no_denial_in_the_audit_log() {
    let scratch = Scratch::new("audit-no-denials");
    let node = Node::start(scratch.path(), "data", "--audit-log audit.json", &[]);
    for line in ["user add root:s3cret-1", "user add app:s3cret-2", "auth enable"] {
        node.dkv(line);
    }
    for line in ["status", "status --cluster", "member list", "alarm list", "endpoint health"] {
        node.dkv(&format!("{line} --user app:s3cret-2"));
    }
    node.dkv(&format!("del last {ROOT}"));
    let lines = audit_until(&node, "KV/DeleteRange");
    assert_eq!(
        Vec::from_iter(lines.iter().filter(|line| line["outcome"] == "PermissionDenied")),
        [] as [&Value; 0]
    );
}

#[test]
fn the_audit_log_has_each_change_with_its_keys_and_no_secret() {
    let scratch = Scratch::new("audit-changes");
    let node = Node::start(scratch.path(), "data", "--audit-log audit.json", &[]);
    for line in ["user add root:s3cret-1", "auth enable"] {
        node.dkv(line);
    }
    node.dkv(&format!("put /a/1 s3cret-2 {ROOT}"));
    node.dkv(&format!("get /a/1 {ROOT}"));
    assert!(
        node.pipe(
            &format!("txn {ROOT}"),
            b"if\nversion(x) = 0\nthen\nget r\nput w s3cret-3\nelse\ndel d e\n"
        )
    );
    assert!(node.pipe(&format!("txn {ROOT}"), b"then\nget r\n"));
    node.dkv(&format!("del /a/ --prefix {ROOT}"));

    let lines = audit_until(&node, "KV/DeleteRange");
    let of_keys = Vec::from_iter(lines.iter().filter(|line| line["method"].to_string().contains("KV/")));
    let shown = |line: &&Value| {
        json!(["method", "user", "key", "range_end", "revision", "outcome"].map(|it| &line[it]))
    };
    let expected = [
        json!(["KV/Put", "root", "/a/1", null, 2, "OK"]),
        json!(["KV/Txn", "root", "w", null, 3, "OK"]),
        json!(["KV/DeleteRange", "root", "/a/", "/a0", 4, "OK"]),
    ];
    assert_eq!(Vec::from_iter(of_keys.iter().map(shown)), expected);
    assert_eq!(of_keys[1]["others"], json!([{ "op": "delete", "key": "d", "range_end": "e" }]));
    let put = of_keys[0];
    assert!(put["address"].as_str().is_some_and(|address| address.starts_with("127.0.0.1:")), "{put}");
    assert_eq!(put["request_bytes"], 5 + 6 + 10);
    assert!(put["response_bytes"].as_u64() > Some(5) && put["micros"].as_u64() > Some(0), "{put}");
    assert_eq!((&lines[0]["method"], &lines[0]["detail"]), (&json!("Auth/UserAdd"), &json!("user root")));
    let mode = fs::metadata(scratch.join("audit.json")).expect("the file exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn the_audit_log_can_have_reads_and_watches_too() {
    let scratch = Scratch::new("audit-all");
    let node = Node::start(scratch.path(), "data", "--audit-log audit.json --audit-requests all", &[]);
    http(node.port, "POST /v3/kv/range", JSON, r#"{"key":"/w=="}"#).text();
    let _watch = Process::start("watch", &mut node.command("watch w"));
    let lines = audit_until(&node, "Watch/Watch");
    let of = |method: &str| lines.iter().find(|line| line["method"] == method).expect(method);
    assert_eq!(of("KV/Range")["key"], json!([255]));
    assert_eq!((&of("Watch/Watch")["key"], &of("Watch/Watch")["outcome"]), (&json!("w"), &json!("Received")));
}

#[test]
#[ignore = "gate"]
fn a_full_or_blocked_audit_log_stops_no_request() {
    let scratch = Scratch::new("audit-full");
    let node = Node::start(scratch.path(), "full", "--audit-log /dev/full", &[]);
    node.dkv("put k v");
    node.logs(&["cannot write the audit log"]);
    assert_eq!(node.metric("dkv_audit_lines_dropped_total"), 1.0);

    run(isolated("mkfifo", scratch.path()).arg("fifo")).expect("the directory is writable");
    let mut node = Node::start(scratch.path(), "blocked", "--audit-log fifo", &[]);
    // Each line has 128 keys of 1 KiB.
    let deletes = Vec::from_iter((0..128).map(|number| format!("del {number:01024}\n"))).concat();
    while node.metric("dkv_audit_lines_dropped_total") == 0.0 {
        (0..16).for_each(|_| assert!(node.pipe("txn", format!("then\n{deletes}").as_bytes())));
    }
    node.process.interrupt();
    assert!(node.process.wait().success());
}

#[test]
fn a_call_that_is_refused_unread_is_counted_and_logged() {
    let scratch = Scratch::new("audit-unread");
    let node = Node::start(scratch.path(), "data", "--shards 1 --audit-log audit.json", &[]);
    node.refuses("lease grant 10", "sharded");
    assert_eq!(audit_until(&node, "Lease/LeaseGrant")[0]["outcome"], "Unimplemented");
    let metrics = get(node.port, "/metrics").text();
    assert!(metrics.contains("grpc_method=\"LeaseGrant\",grpc_code=\"Unimplemented\"} 1\n"), "{metrics}");
}

#[test]
fn a_member_refuses_to_record_into_its_data_directory() {
    let scratch = Scratch::new("record-inside");
    for flag in ["--audit-log", "--backup-to"] {
        let error =
            run(dkv(scratch.path()).args(["serve", "--data-dir", "data", flag, "./data/x"])).expect_err(flag);
        assert!(error.contains(&format!("{flag} must be outside the data directory")), "{error}");
    }
}
