//! The commands for daily work, in the spellings of `etcdctl`.

use serde_json::json;

use super::{Node, dkv, words};
use crate::kit::{Scratch, eventually, parse, run};

#[test]
fn get_and_del_take_ranges() {
    let scratch = Scratch::new("get-ranges");
    let node = Node::start(scratch.path(), "data", "", &[]);
    ["a 1", "b 2", "c 3"].into_iter().for_each(|pair| drop(node.dkv(&format!("put {pair}"))));
    for (flags, output) in [
        ("a c", "a\n1\nb\n2\n"),
        ("b --from-key --keys-only", "b\nc\n"),
        ("a z --count-only", "3\n"),
        ("a z --limit 2 --print-value-only", "1\n2\n"),
    ] {
        assert_eq!(node.dkv(&format!("get {flags}")), output, "{flags}");
    }
    let page = node.json("get a z --limit 1");
    assert_eq!(
        (&page["count"], &page["kvs"][1], &page["kvs"][0]["key"]),
        (&json!(3), &json!(null), &json!("a"))
    );
    node.refuses("get a z --prefix", "cannot be used with");
    node.refuses("get a --keys-only --print-value-only", "cannot be used with");
    node.refuses("del a z --prefix", "cannot be used with");
    assert_eq!([node.dkv("del a c"), node.dkv("del b --from-key")], ["2\n", "1\n"]);
}

#[test]
fn connection_flags_may_stand_anywhere() {
    let scratch = Scratch::new("leading-flags");
    let node = Node::start(scratch.path(), "data", "", &[]);
    let attempt =
        |line: String| run(dkv(scratch.path()).args(words(&line)).env("DKV_ENDPOINTS", "not an address"));
    let at = format!("--endpoints 127.0.0.1:{}", node.port);
    for line in [
        format!("{at} --json lease list"),
        format!("lease {at} list --json"),
        format!("--json lease list {at}"),
    ] {
        assert_eq!(attempt(line).as_deref(), Ok("{\"leases\":[]}\n"));
    }
    // A value that looks like a command or a flag stays a value.
    assert_eq!(attempt(format!("--user get --password put {at} put k -- --user")).as_deref(), Ok("OK\n"));
    assert_eq!(node.dkv("get k"), "k\n--user\n");
    for (line, error) in [
        (at.clone(), "Usage:"),
        (format!("{at} workload"), "'--endpoints'"),
        (format!("{at} serve"), "'--endpoints'"),
    ] {
        assert!(attempt(line.clone()).is_err_and(|text| text.contains(error)), "{line}");
    }
}

#[test]
#[ignore = "gate"]
fn users_and_roles_can_be_managed_from_start_to_end() {
    let scratch = Scratch::new("accounts");
    let node = Node::start(scratch.path(), "data", "", &[]);
    node.refuses("auth enable", "root user does not exist");
    node.refuses("user add app", "the password must be a line");
    assert!(node.pipe("user add root --interactive=false", b"r:1\r\n"));
    for line in [
        "user add app --new-user-password a",
        "user add cert --no-password",
        "role add r",
        "user grant-role app r",
    ] {
        node.dkv(line);
    }
    for keys in ["readwrite /app/ --prefix", "READ a c", "write k", "read x --from-key"] {
        node.dkv(&format!("role grant-permission r {keys}"));
    }
    assert_eq!(node.dkv("auth enable"), "authentication is on\n");
    let root = |line: &str| node.dkv(&format!("--user root:r:1 {line}"));
    assert_eq!(root("auth status"), "authentication is on\n");
    assert_eq!((root("user list"), root("role list")), ("app\ncert\nroot\n".into(), "r\nroot\n".into()));
    let expected = "user app has the roles r\nrole r:\n  readwrite  the prefix /app/\n  read       the keys from a to before c\n  \
                    write      the key k\n  read       all keys from x\n";
    assert_eq!(root("user get app --detail"), expected);
    assert_eq!(
        node.json("--user app:a role get r")["permissions"][0],
        json!({ "access": "readwrite", "key": "/app/", "range_end": "/app0" })
    );

    node.dkv("--user app:a put /app/k v");
    assert!(node.pipe("--user root:r:1 user passwd app", b"b"));
    node.refuses("--user app:a get /app/k", "authentication failed");
    root("role revoke-permission r /app/ --prefix");
    node.refuses("--user app:b get /app/k", "permission denied");
    node.dkv("--user app:b get b");
    root("user revoke-role app r");
    node.refuses("--user app:b get b", "permission denied");
    for line in ["role delete r", "user delete app", "auth disable"] {
        root(line);
    }
    assert_eq!(node.json("auth status")["enabled"], false);
    assert_eq!(node.json("user list"), json!({ "users": ["cert", "root"] }));
}

#[test]
fn one_endpoint_leads_to_the_status_and_the_defragmentation_of_all_members() {
    let scratch = Scratch::new("status-cluster");
    let mut nodes = Node::cluster(scratch.path(), "--quota-backend-bytes 1048576");
    nodes[0].dkv("put k v");
    let all = eventually("three members", || {
        let all = parse(&nodes[0].attempt("status --cluster --json")?);
        if all[2]["size_bytes"].as_u64() > Some(0) { Ok(all) } else { Err(all.to_string()) }
    });
    assert_eq!([0, 1, 2].map(|at| &all[at]["name"]), ["a", "b", "c"]);
    assert_eq!(all[1]["quota_bytes"], 1 << 20);
    assert_eq!(nodes[0].dkv("defrag --cluster").matches("defragmented ").count(), 3);

    nodes[2].process.kill();
    let table = nodes[0].attempt("status --cluster").expect_err("a member is down");
    let row = |name: &str| table.lines().find(|line| line.starts_with(name)).unwrap_or_default();
    assert!(row("b ").contains("1.00 MiB") && row("c ").contains("no member answers"), "{table}");
}

#[test]
fn an_alarm_is_listed_until_its_cause_is_gone() {
    let scratch = Scratch::new("alarms");
    let node = Node::start(scratch.path(), "data", "--quota-backend-bytes 20000", &[]);
    assert_eq!((node.dkv("alarm list"), node.dkv("alarm disarm")), (String::new(), String::new()));
    let value = "v".repeat(5000);
    assert!((0..20).any(|number| node.attempt(&format!("put k{number} {value}")).is_err()));
    assert_eq!(node.json("alarm list"), json!({ "alarms": [{ "member": "1", "alarm": "NOSPACE" }] }));
    assert_eq!(node.dkv("alarm list"), "member default (1): NOSPACE\n");
    node.refuses("doctor", "member default (1): engine ");
    node.refuses("doctor", "member default (1): highest level ");
    node.refuses("endpoint health", "is unhealthy: member default (1) has the alarm NOSPACE");
    node.refuses("alarm disarm", "member default (1) still has an alarm");
    let revision = node.json("del k --prefix")["revision"].clone();
    // The member may have compacted by itself to free space.
    let compacted = node.attempt(&format!("compact {revision}"));
    assert!(
        compacted.as_ref().err().is_none_or(|error| error.contains("has been compacted")),
        "{compacted:?}"
    );
    eventually("the end of the alarm", || node.attempt("alarm disarm"));
}
