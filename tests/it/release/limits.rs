//! The quotas and rate limits of each release keep their usage and still refuse, after a restart and after a restore.
//! Their commands keep their output.

use std::fs;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::endpoints::add_metrics;
use super::fixtures::releases_with_level;
use super::gateway::{call_once, log_in};
use super::program::{Member, Program, eventually, http, initial_cluster};
use super::stored::restore;
use super::survey::assert_covers;
use super::{assert_includes, items, json, read, text};
use crate::server::free_port;

const NAMES: [&str; 3] = ["a", "b", "c"];

const RESOURCE_EXHAUSTED: u64 = 8;

fn put(member: &Member, header: &str, key: &str, value_bytes: usize) -> Value {
    let value = BASE64_STANDARD.encode(vec![b'x'; value_bytes]);
    call_once(member, header, "kv/put", &json!({"key": BASE64_STANDARD.encode(key), "value": value}))
}

/// Asserts that the user `batch`, who may use one byte a second, is refused after a read of about 300 bytes.
fn assert_rate_limit_refuses(member: &Member) {
    let batch = log_in(member, "batch");
    let range = json!({"key": BASE64_STANDARD.encode("key/1"), "range_end": BASE64_STANDARD.encode("key/2")});
    assert_eq!(call_once(member, &batch, "kv/range", &range)["count"], "4");
    let refusal = call_once(member, &batch, "kv/range", &range);
    assert!(text(&refusal["message"]).contains("too many requests"), "{refusal}");
}

/// Asserts that a member reports the rules and the usage that the release reported.
fn assert_has_the_rules(dkv: &Program, member: &Member, expected: &Value) {
    for (command, key) in [("quota", "quotas"), ("limit", "limits")] {
        let listed = json(&dkv.ask(member, &format!("{command} list --json --user root:root-password")));
        assert_includes(&listed[key], &expected[key], key);
    }
}

fn assert_has_the_metrics(member: &Member, expected: &Value) {
    let samples = Vec::from_iter(http(member.port, "GET /metrics", "", "").body);
    for sample in items(&expected["metrics"]).iter().map(text) {
        assert!(samples.iter().any(|found| found == sample), "the metrics lack {sample}");
    }
}

/// Asserts that the quotas pass the writes that fit, and refuse the others.
fn assert_quotas_refuse(member: &Member) {
    let root = log_in(member, "root");
    // `key/` has four of its five keys, and `large/` has no space for a fourth value of 512 bytes.
    for (key, value_bytes, code) in [
        ("key/fifth", 1, None),
        ("key/sixth", 1, Some(RESOURCE_EXHAUSTED)),
        ("large/fourth", 512, Some(RESOURCE_EXHAUSTED)),
        ("large/small", 1, None),
        ("leased/only-logged", 1, None),
        ("removed/free", 1, None),
    ] {
        let response = put(member, &root, key, value_bytes);
        assert_eq!(response["code"].as_u64(), code, "{key}: {response}");
    }
}

#[test]
#[ignore = "gate"]
fn the_killed_members_keep_their_rules() {
    for release in releases_with_level(4) {
        let dkv = Program::current("limits-directories");
        let expected = release.expected()["limits"].take();
        release.unpack("members", &dkv);
        let cluster = initial_cluster(&NAMES.map(|name| (name, free_port())));
        let members =
            NAMES.map(|name| dkv.serve(name, &format!("{cluster} {}", release.engine_flag(name)), &[]));
        members.iter().for_each(Member::await_ready);
        for member in &members {
            assert_has_the_metrics(member, &expected);
            assert_has_the_rules(&dkv, member, &expected);
        }
        members.iter().for_each(assert_rate_limit_refuses);
        assert_quotas_refuse(&members[0]);
    }
}

fn assert_restores(dkv: &Program, summary: &Value, engine: &str, expected: &Value) {
    let member = restore(dkv, summary, engine, "", engine);
    member.await_ready();
    assert_has_the_rules(dkv, &member, expected);
    assert_rate_limit_refuses(&member);
    assert_quotas_refuse(&member);
}

#[test]
#[ignore = "gate"]
fn the_backup_keeps_its_rules() {
    for release in releases_with_level(4) {
        let dkv = Program::current("limits-backup");
        let expected = release.expected();
        fs::copy(release.fixture("backup"), dkv.path("backup")).expect("the directory is writable");
        for engine in ["memory", "redb", "fjall"] {
            assert_restores(&dkv, &expected["backup"], engine, &expected["limits"]);
        }
    }
}

#[test]
fn the_backup_in_the_format_of_etcd_keeps_its_rules() {
    for release in releases_with_level(4) {
        let dkv = Program::current("limits-export");
        let mut expected = release.expected();
        // This format has no usage. The restore counts the keys again, and knows of no refused write.
        for quota in expected["limits"]["quotas"].as_array_mut().expect("the quotas are an array") {
            quota["exceeded"] = 0.into();
        }
        release.unpack("export", &dkv);
        assert_restores(&dkv, &expected["export"], "memory", &expected["limits"]);
    }
}

#[test]
fn quotas_and_rate_limits_keep_their_output_and_metrics() {
    assert_covers("limits", |dkv, facts| {
        let cluster = initial_cluster(&[("a", free_port())]);
        let member = dkv.serve("a", &format!("{cluster} --audit-log audit --audit-requests all"), &[]);
        member.await_ready();
        facts.add_requests(
            dkv,
            &member,
            &[
                ("quota set", "quota set app/ --keys 1 --bytes 1KiB --json"),
                ("quota set (no limit)", "quota set app/"),
                ("put (within a quota)", "put app/first value"),
                ("put (over a quota)", "put app/second value"),
                ("quota list", "quota list --json"),
                ("du", "du --json"),
                ("snapshot save", "snapshot save backup"),
                ("limit set", "limit set user batch --reads 1 --writes 1 --bytes 1KiB --json"),
                ("limit set --unlimited", "limit set user root --unlimited --json"),
                ("limit set (no name)", "limit set user --reads 1"),
                ("limit set default", "limit set default --bytes 1 --json"),
                ("get (within a rate limit)", &format!("get {}", "x".repeat(1000))),
                ("put (over a rate limit)", "put key value"),
                ("limit list", "limit list --json"),
            ],
        );
        facts.add_run(dkv, "du --file", "du --file backup --json");
        add_metrics(facts, http(member.port, "GET /metrics", "", ""), |sample| {
            let is_call =
                sample.contains("dkv.Limits") && (!sample.contains("grpc_code") || sample.contains("\"OK\""));
            is_call || sample.starts_with("dkv_prefix_quota_") || sample.starts_with("dkv_rate_limit_")
        });
        facts.add_requests(
            dkv,
            &member,
            &[
                ("limit remove", "limit remove default --json"),
                ("limit remove (no such limit)", "limit remove user absent --json"),
                ("quota remove (no such quota)", "quota remove absent/ --json"),
                ("quota remove", "quota remove app/ --json"),
            ],
        );
        let lines = eventually("the last line of the audit log", || {
            let lines = read(&dkv.path("audit"));
            (String::from_utf8_lossy(&lines).matches("RemoveQuota").count() == 2).then_some(lines)
        });
        facts.add_json_lines("audit log", &lines);
    });
}
