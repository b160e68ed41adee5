//! `dkv quota` and `dkv limit`.

use std::fs;
use std::thread;

use serde_json::{Value, json};

use super::{Node, dkv, words};
use crate::kit::{
    JSON, Member, Scratch, eventually, free_address, get, http, make_certificates, parse, requests, succeed,
};

const TOO_MANY: &str = "etcdserver: too many requests";
const ROOT: &str = "--user root:secret";

/// The quotas as `[prefix, keys, bytes, exceeded]`.
fn usage(listed: &Value) -> Value {
    let quotas = listed["quotas"].as_array().expect("the value is a list").iter();
    quotas.map(|it| json!([it["prefix"], it["keys"], it["bytes"], it["exceeded"]])).collect()
}

#[track_caller]
fn assert_metric(node: &Node, sample: &str) {
    let metrics = get(node.port, "/metrics").text();
    assert!(metrics.lines().any(|line| line == sample), "no {sample} in {metrics}");
}

#[test]
fn a_quota_stops_one_prefix_at_every_member() {
    let scratch = Scratch::new("quota");
    let nodes = Node::cluster(scratch.path(), "");
    nodes[0].dkv("put /a/1 v");
    nodes[0].dkv("quota set /a/ --keys 2");
    nodes[1].dkv("quota set /a/b/ --bytes 10B");
    nodes[2].refuses("put /a/b/1 large", r#"prefix "/a/b/" has 0 of 10 bytes and this request would add 11"#);
    nodes[2].dkv("put /a/b/1 fits");
    for node in &nodes {
        node.refuses("put /a/2 v", r#"prefix "/a/" has 2 of 2 keys and this request would add 1"#);
    }

    // The keys are `x` and `/a/2`.
    let txn = r#"{"success":[{"requestPut":{"key":"eA=="}},{"requestPut":{"key":"L2EvMg=="}}]}"#;
    assert_eq!(parse(&http(nodes[1].port, "POST /v3/kv/txn", JSON, txn).text())["code"], 8);
    assert_eq!(nodes[1].json("du x")["total"]["keys"], 0);
    for node in &nodes {
        assert_eq!(usage(&node.json("quota list")), json!([["/a/", 2, 15, 4], ["/a/b/", 1, 10, 1]]));
        assert_metric(node, r#"dkv_prefix_quota_used{prefix="/a/",resource="keys"} 2"#);
        assert_metric(node, r#"dkv_prefix_quota_limit{prefix="/a/b/",resource="bytes"} 10"#);
    }
    assert!(nodes[0].dkv("du /a/").contains("2 of 2"));
    assert!(!nodes[0].dkv("alarm list").contains("NOSPACE"));

    for line in
        ["quota set /a/ --keys 0", "put /other v", "put /a/1 w", "del /a/1", "quota remove /a/", "put /a/2 v"]
    {
        nodes[0].dkv(line);
    }
    nodes[0].refuses("quota remove /a/", "no such rule");
}

#[test]
#[ignore = "gate"]
fn a_log_only_rule_counts_and_logs_and_each_change_is_audited() {
    let scratch = Scratch::new("log-only");
    let node = Node::start(scratch.path(), "data", "--audit-log audit.json", &[]);
    for line in ["quota set a\" --keys 0 --log-only", "limit set default --writes 0 --log-only", "put a\"1 v"]
    {
        node.dkv(line);
    }
    node.logs(&["quota exceeded", "writes=1", "log only"]);
    node.logs(&["rate limit exceeded", "KV/Put", "127.0.0.1:", "log only"]);
    assert_metric(&node, r#"dkv_prefix_quota_exceeded_total{prefix="a%22",mode="log-only"} 1"#);
    assert_metric(&node, r#"dkv_rate_limit_exceeded_total{kind="default",name="",mode="log-only"} 1"#);
    node.dkv(&format!("quota set huge --keys {}", u64::MAX));
    assert_metric(&node, r#"dkv_prefix_quota_used{prefix="huge",resource="keys"} 0"#);

    node.dkv("quota remove huge");
    node.dkv("limit remove default");
    let audit = eventually("the audit log", || {
        fs::read_to_string(scratch.path().join("audit.json"))
            .ok()
            .filter(|text| text.contains("Limits/RemoveRate"))
    });
    for part in ["0 keys, log only", "default: 0 writes/s, log only", r#""Limits/RemoveQuota","key":"huge""#]
    {
        assert!(audit.contains(part), "{part}: {audit}");
    }
}

#[test]
#[ignore = "gate"]
fn rules_survive_restarts_and_every_kind_of_restore() {
    for engine in ["memory", "redb", "fjall"] {
        let scratch = Scratch::new(&format!("quota-{engine}"));
        let flags = format!("--engine {engine}");
        let mut node = Node::start(scratch.path(), "data", &flags, &[]);
        let large = format!("put a1 {}", "v".repeat(1000));
        for line in
            [&large, "quota set a --keys 2", "limit set user app --reads 5", "put a2 v", "defrag", "put a1 v"]
        {
            node.dkv(line);
        }
        node.restart();
        let latest = json!([["a", 2, 6, 0]]);
        assert_eq!(usage(&node.json("quota list")), latest);
        node.dkv("snapshot save backup");
        assert_eq!(usage(&node.json("du --file backup")), latest);

        let offline = |line: &str| succeed(dkv(scratch.path()).args(words(line)));
        let report = offline("snapshot export backup etcd.db");
        assert!(report.contains("Warning: etcd will not enforce the quotas"), "{report}");
        let earlier = json!([["a", 1, 1002, 0]]);
        for (name, source, expected) in [
            ("plain", "backup", &latest),
            ("etcd", "etcd.db", &latest),
            ("earlier", "backup --revision 2", &earlier),
        ] {
            offline(&format!("snapshot restore {source} --data-dir {name} --initial-cluster-token {name}"));
            let restored =
                Node::start(scratch.path(), name, &format!("{flags} --initial-cluster-token {name}"), &[]);
            assert_eq!(usage(&restored.json("quota list")), *expected, "{engine} {source}");
            assert_eq!(restored.json("limit list")["limits"][0]["reads"], 5);
            restored.dkv("put a2 w");
            restored.refuses("put a3 v", "quota exceeded");
        }
        let report =
            offline("snapshot restore backup --shards 2 --data-dir shards --initial-cluster-token shards");
        assert!(report.contains("the quotas (1) and the rate limits (1) were dropped"), "{report}");
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn the_leader_counts_a_prefix_that_takes_several_steps() {
    let member = Member::in_memory("");
    member.put("other", "v");
    requests::fill(&member.connect().await, "large", 10_000, 10).await;
    let (is_set, printed) = member.run(&["quota", "set", "large/", "--keys", "20000"]);
    assert!(is_set && printed.contains("10000 of 20000"), "{printed}");
}

#[test]
fn a_rate_limit_spares_renewals_watches_probes_and_its_own_commands() {
    let scratch = Scratch::new("rates");
    let node = Node::start(scratch.path(), "data", "", &[]);
    node.dkv("put a watched");
    node.dkv(&format!("put /registry/health {}", "v".repeat(2000)));
    assert_eq!(http(node.port, "POST /v3/lease/grant", JSON, r#"{"ID":7,"TTL":600}"#).status, 200);
    node.dkv("limit set address 127.0.0.1 --reads 0 --writes 0");
    for line in ["put a v", "del a", "get a", "get health --prefix", "lease grant 9", "get /registry/health"]
    {
        node.refuses(line, &format!("{TOO_MANY}; this client is over the rate limit of its address"));
    }
    assert_eq!(node.json("limit list")["limits"][0]["exceeded"], 6);

    let post = |path: &str, body: &str| http(node.port, &format!("POST /v3/{path}"), JSON, body);
    let refused = parse(&post("kv/range", r#"{"key":"YQ=="}"#).text());
    assert_eq!((&refused["code"], &refused["message"]), (&json!(8), &json!(TOO_MANY)));
    assert!(post("lock/lock", r#"{"name":"YQ==","lease":7}"#).text().contains(TOO_MANY));
    // The key is `health`.
    assert_eq!(post("kv/range", r#"{"key":"aGVhbHRo"}"#).status, 200);
    assert!(post("lease/keepalive", r#"{"ID":7}"#).lines().any(|line| line.contains("600")));
    let watch = post("watch", r#"{"create_request":{"key":"YQ==","start_revision":1}}"#);
    assert!(watch.lines().any(|line| line.contains("events")));
    for path in ["/health", "/readyz", "/livez"] {
        assert_eq!(get(node.port, path).status, 200, "{path}");
    }

    eventually("a sample with refusals", || {
        thread::scope(|scope| {
            let top = scope.spawn(|| node.json("top --interval 300ms"));
            while !top.is_finished() {
                node.refuses("put a v", TOO_MANY);
            }
            top.join().expect("the command succeeds")["prefixes"][0]["refused"].as_u64() > Some(0)
        })
    });
    for line in [
        "status",
        "limit set address 127.0.0.1 --writes 0",
        "get a",
        "limit remove address 127.0.0.1",
        "put a v",
    ] {
        node.dkv(line);
    }
}

#[test]
#[ignore = "gate"]
fn only_root_changes_rules_and_each_user_has_its_own_rates() {
    let scratch = Scratch::new("user-rates");
    let node = Node::start(scratch.path(), "data", "", &[]);
    node.dkv(&format!("put large {}", "v".repeat(100_000)));
    let accounts = "user add root:secret;role add all;role grant-permission all readwrite l --prefix;user add a:secret;\
                    user add b:secret;user grant-role a all;user grant-role b all;auth enable";
    accounts.split(';').for_each(|line| drop(node.dkv(line)));
    for line in
        ["quota set l --keys 1", "quota remove l", "limit set default --reads 1", "limit remove default"]
    {
        node.refuses(&format!("{line} --user a:secret"), "permission denied");
    }

    // One reply uses up the bytes of a thousand seconds.
    node.dkv(&format!("limit set default --bytes 100 {ROOT}"));
    for user in ["a", "b"] {
        node.dkv(&format!("get large --user {user}:secret"));
        node.refuses(&format!("get large --user {user}:secret"), TOO_MANY);
    }
    node.dkv(&format!("limit set user a --reads 100 --log-only {ROOT}"));
    node.refuses("get large --user a:secret", TOO_MANY);
    node.dkv(&format!("limit set user a --unlimited {ROOT}"));
    node.dkv("get large --user a:secret");
    node.refuses("get large --user b:secret", TOO_MANY);
}

#[test]
#[ignore = "gate"]
fn a_certificate_names_a_client_without_authentication() {
    let scratch = Scratch::new("certificate-rates");
    make_certificates(scratch.path());
    let flags = format!(
        "--initial-cluster default={} --cert-file certs/a.crt --key-file certs/a.key --trusted-ca-file certs/ca.crt \
         --client-cert-auth",
        free_address()
    );
    let node = Node::launch(scratch.path(), "data", &flags, &[]);
    let with = |name: &str, line: &str| {
        format!("{line} --cacert certs/ca.crt --cert certs/{name}.crt --key certs/{name}.key")
    };
    eventually("the feature level of limits", || node.attempt(&with("client", "limit list")));
    node.dkv(&with("client", "limit set certificate client --writes 0"));
    node.refuses(&with("client", "put a v"), "the rate limit of its certificate");
    node.dkv(&with("a", "put a v"));
}

#[test]
#[ignore = "gate"]
fn a_rule_that_cannot_apply_is_refused_with_the_reason() {
    let scratch = Scratch::new("refused-rules");
    let held = Node::start(scratch.path(), "held", "--max-level 3", &[]);
    held.refuses("quota set a --keys 1", "needs feature level 4");
    held.refuses("limit set default --reads 1", "needs feature level 4");
    held.refuses(&format!("quota set {} --keys 1", "a".repeat(257)), "at most 256 bytes");
    held.refuses("limit set address 10.0.0.0/8 --reads 1", "one IP address");
    held.refuses("limit set default --bytes 2GiB", "at most");

    let sharded = Node::start(scratch.path(), "sharded", "--shards 2", &[]);
    sharded.refuses("quota set a --keys 1", "a sharded cluster has no quotas");
    sharded.dkv("limit set default --writes 0");
    sharded.refuses("put a v", TOO_MANY);
}

#[test]
#[ignore = "gate"]
fn a_client_over_its_rate_can_still_release_its_locks() {
    let scratch = Scratch::new("rate-releases");
    let node = Node::start(scratch.path(), "data", "", &[]);
    let post = |path: &str, body: &str| http(node.port, &format!("POST /v3/{path}"), JSON, body).status;
    assert_eq!(post("lease/grant", r#"{"ID":7,"TTL":600}"#), 200);
    // The names are `a`, `b` and `c`, so the keys are `a/7`, `b/7` and `c/7`.
    for name in ["YQ==", "Yg==", "Yw=="] {
        assert_eq!(post("lock/lock", &json!({ "name": name, "lease": 7 }).to_string()), 200);
    }
    node.dkv("put plain/7 v");
    node.dkv("limit set default --writes 0");
    node.refuses("del plain/7", TOO_MANY);
    node.refuses("del a/7 --prefix", TOO_MANY);
    node.dkv("del a/7");
    assert_eq!(post("lock/unlock", r#"{"key":"Yi83"}"#), 200);
    assert_eq!(post("kv/txn", r#"{"success":[{"requestDeleteRange":{"key":"Yy83"}}]}"#), 200);
    assert_eq!(node.json("du")["total"]["keys"], 1);
    node.dkv("lease revoke 7");
}

#[tokio::test]
#[ignore = "gate"]
async fn an_import_waits_for_its_rate_and_keeps_its_pages() {
    let scratch = Scratch::new("rate-import");
    let [source, target] = ["source", "target"]
        .map(|name| Member::alone(&scratch.path().join(name), &["--initial-cluster-token", name]));
    source.put("other", "v");
    requests::fill(&source.connect().await, "many", 1000, 10).await;
    for _ in 0..3 {
        source.request(&["lease", "grant", "600"]);
    }
    source.request(&["limit", "set", "default", "--reads", "2"]);
    let (is_done, printed) = target.run(&["import", "--once", "--from", &source.address]);
    assert!(is_done, "{printed}");
    assert!(source.metric_sum(&["dkv_rate_limit_exceeded_total{"]) > Some(0));
    let reads = source.metric_sum(&["grpc_server_handled_total", "\"Range\"", "\"OK\""]);
    assert!(reads.is_some_and(|reads| reads < 50), "{reads:?}");
}
