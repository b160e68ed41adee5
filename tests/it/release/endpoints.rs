//! A running member keeps the HTTP routes, metrics, events and JSON log keys of each release, and so does
//! the page of `dkv up --demo`.

use std::collections::BTreeMap;
use std::fs;

use super::program::{Program, Response, eventually, http, initial_cluster, start};
use super::survey::{Facts, assert_covers};
use super::{json, read};
use crate::kit::{Fault, await_ready};
use crate::server::free_port;

const PROBES: &[&str] = &[
    "GET /health",
    "GET /health?exclude=NOSPACE",
    "GET /livez",
    "GET /livez/serializable_read",
    "GET /readyz",
    "GET /readyz?verbose",
    "GET /readyz/serializable_read",
    "GET /readyz/linearizable_read",
    "GET /readyz/non_learner",
    "GET /livez/thread_progress",
    "GET /readyz/thread_progress",
    "GET /readyz/snapshot_transfer",
    "GET /readyz/data_corruption",
    "GET /metrics",
    "GET /version",
];

const PAGE: &[&str] = &["GET /", "GET /page.css", "GET /page.js", "GET /icon.svg", "GET /no-such-page"];

const SCRIPTS: &[&str] = &[
    "GET /usage.js",
    "GET /chart.js",
    "GET /format.js",
    "GET /links.js",
    "GET /logs.js",
    "GET /overview.js",
];

#[test]
fn a_member_keeps_its_routes_metrics_and_log_keys() {
    assert_covers("member", |dkv, facts| {
        let (cluster, metrics) = (initial_cluster(&[("a", free_port()), ("b", free_port())]), free_port());
        // The JSON log also shows that the environment and the file still configure a member.
        fs::write(dkv.path("a.toml"), "log-level = \"debug\"\n").expect("the directory is writable");
        let flags = format!("{cluster} --config-file a.toml --listen-metrics-urls 127.0.0.1:{metrics}");
        // Every request is slow, so the log has the keys of that warning on any machine.
        let flags = format!("{flags} --warning-unary-request-duration 1ns");
        let a = dkv.serve("a", &flags, &[("DKV_LOG_FORMAT", "json")]);
        let b = dkv.serve("b", &cluster, &[]);
        dkv.request_despite(Fault::Transfer, &a, "move-leader a");
        for line in ["put key value", "get key", "del key", "status", "member list"] {
            dkv.request(&a, line);
        }
        eventually("the hash of the store", || {
            let status: String = http(a.port, "GET /status", "", "").body.collect();
            json(status.as_bytes())["hash"].is_object().then_some(())
        });
        for request in [PROBES, PAGE, SCRIPTS, &["GET /status", "HEAD /livez", "POST /health"]].concat() {
            add_response(facts, request, http(a.port, request, "", ""));
        }
        for request in PROBES {
            add_response(facts, &format!("{request} (metrics port)"), http(metrics, request, "", ""));
        }
        // Every method has a sample for each gRPC code. The errors of one method are enough.
        add_metrics(facts, http(a.port, "GET /metrics", "", ""), |sample| {
            !sample.contains("grpc_code") || sample.contains("\"OK\"") || sample.contains("\"Put\"")
        });
        add_events(facts, "GET /events", http(a.port, "GET /events", "", ""), "status");

        drop(b);
        add_events(facts, "GET /events (member down)", http(a.port, "GET /events", "", ""), "fault");
        let unhealthy = || Some(http(a.port, "GET /health", "", "")).filter(|health| health.status != "200");
        add_response(facts, "GET /health (no leader)", eventually("the loss of the leader", unhealthy));
        for request in ["GET /livez", "GET /readyz", "GET /readyz?exclude=linearizable_read"] {
            add_response(facts, &format!("{request} (no leader)"), http(a.port, request, "", ""));
        }
        drop(a);
        facts.add_json_lines("log", &read(&dkv.path("a.log")));
    });
}

/// The routes of the JSON gateway, by their common start.
const GATEWAY: &[(&str, &str)] = &[
    ("v3", "watch"),
    ("v3/kv", "range put deleterange txn compaction lease/revoke lease/timetolive lease/leases"),
    ("v3/lease", "grant revoke keepalive timetolive leases"),
    ("v3/cluster/member", "add remove update list promote"),
    ("v3/maintenance", "alarm status defragment hash hashkv snapshot transfer-leadership downgrade"),
    ("v3/auth", "enable disable status authenticate"),
    ("v3/auth/user", "add get list delete changepw grant revoke"),
    ("v3/auth/role", "add get list delete grant revoke"),
    ("v3/lock", "lock unlock"),
    ("v3/election", "campaign proclaim leader observe resign"),
    ("v3beta/kv", "range"),
];

#[test]
fn the_gateway_keeps_its_routes() {
    assert_covers("gateway", |dkv, facts| {
        let member = dkv.serve("a", &initial_cluster(&[("a", free_port())]), &[]);
        dkv.request(&member, "lease grant 3600");
        // A malformed body shows that a route exists, and changes nothing.
        let exists = |request: &str| http(member.port, request, "", "?").status != "404";
        assert!(!exists("POST /v3/kv/absent"));
        for (start, ends) in GATEWAY {
            let requests = ends.split(' ').map(|end| format!("POST /{start}/{end}"));
            requests.filter(|request| exists(request)).for_each(|request| facts.add(&request, "exists"));
        }
    });
}

#[test]
fn the_demo_keeps_its_routes() {
    assert_covers("demo", survey_demo);
}

fn survey_demo(dkv: &Program, facts: &mut Facts) {
    let (clients, port) = (free_port(), free_port());
    let mut up =
        dkv.command(&format!("up --nodes 1 --data data --ports {clients} --demo --demo-port {port}"));
    let (up, line) = start(&mut up, "/#").expect("dkv up prints the address of its page");
    let secret = line.split_once("/#").and_then(|(_, rest)| rest.split(' ').next()).unwrap_or_default();
    let authorization = format!("Authorization: Bearer {secret}\r\n");
    await_ready(clients);
    add_response(facts, "POST /write/n1", http(port, "POST /write/n1", &authorization, ""));
    let faults = r#"{"apart": [], "down": [], "slow": ["n1"]}"#;
    add_response(facts, "PUT /faults", http(port, "PUT /faults", &authorization, faults));
    add_response(facts, "PUT /faults (no secret)", http(port, "PUT /faults", "", faults));
    for request in [PAGE, SCRIPTS, &["GET /demo.css", "GET /demo.js", "GET /faults"]].concat() {
        add_response(facts, request, http(port, request, "", ""));
    }
    add_events(facts, "GET /events", http(port, "GET /events", "", ""), "status");
    facts.add_json("cluster.json", &json(&read(&dkv.path("data/cluster.json"))));
    drop(up);
    // The member stops when its input ends, and holds this lock until then.
    let lock = fs::File::open(dkv.path("data/n1/lock")).and_then(|file| file.lock());
    lock.expect("the member has a lock file");
}

pub(super) fn add_response(
    facts: &mut Facts,
    subject: &str,
    Response { status, media_type, body }: Response,
) {
    facts.add(subject, format!("status {status} {media_type}").trim_end());
    if media_type == "application/json" {
        facts.add_json(subject, &json(body.collect::<String>().as_bytes()));
    }
}

/// Adds the server-sent events up to the first one with the key `last`. Earlier events about single members
/// depend on timing and are skipped.
fn add_events(facts: &mut Facts, subject: &str, Response { status, media_type, body }: Response, last: &str) {
    facts.add(subject, &format!("status {status} {media_type}"));
    let mut event = String::new();
    for line in body {
        if let Some(name) = line.strip_prefix("event: ") {
            event = format!("{subject}, event {name}");
        } else if let Some(data) = line.strip_prefix("data: ") {
            let data = json(data.as_bytes());
            if data.is_array() {
                facts.add_json(&event, &data);
            } else if data.get(last).is_some() && (last != "status" || data[last]["role"] == "leader") {
                return facts.add_json(&event, &data);
            }
        }
    }
}

/// Adds the name, type and labels of every wanted sample. Label values count unless they identify a member or
/// a version.
pub(super) fn add_metrics(facts: &mut Facts, response: Response, is_wanted: fn(&str) -> bool) {
    let lines: Vec<_> = response.body.collect();
    let types: BTreeMap<_, _> =
        lines.iter().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    for line in lines.iter().filter(|line| !line.starts_with('#') && is_wanted(line)) {
        let Some((series, _value)) = line.rsplit_once(' ') else { continue };
        let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((series, ""));
        let family = ["", "_total", "_bucket", "_sum", "_count"].map(|suffix| name.strip_suffix(suffix));
        let kind = family.into_iter().find_map(|family| types.get(family?)).unwrap_or(&"untyped");
        let labels = labels.split(',').filter_map(|label| label.split_once('='));
        let mut labels: Vec<_> = labels
            .map(|(label, value)| match (label, value.trim_matches('"')) {
                ("le", bound) => format!("le={}", bound.parse::<f64>().expect("a bound is a number")),
                (_, value)
                    if label.starts_with("grpc_") || ["operation", "reason", "state"].contains(&label) =>
                {
                    format!("{label}={value}")
                }
                _ => label.to_owned(),
            })
            .collect();
        labels.sort();
        facts.add("metric", &format!("{name}{{{}}} {kind}", labels.join(",")));
        // A release may add labels. A query that was written before this one still selects the series.
        labels.retain(|label| label != "client_api_version");
        facts.add("metric", &format!("{name}{{{}}} {kind}", labels.join(",")));
    }
}
