//! Every surface shows the same verdict, and none says that a member is healthy while its clients are refused.

use serde_json::Value;

use crate::kit::etcd::comparable_etcd;
use crate::kit::programs::program;
use crate::kit::{
    Cluster, Dkv, Fault, Guard, Member, Process, Scratch, eventually, free_address, free_port, parse,
    printed, serve_command, single_member, try_http,
};

/// The finding with this name in a JSON list. `doctor` has the name under another key.
fn find<'a>(findings: &'a Value, name: &str) -> Option<&'a Value> {
    findings.as_array()?.iter().find(|finding| finding["name"] == name || finding["problem"] == name)
}

fn page(member: &Member) -> Value {
    parse(&member.get("/status").text())
}

/// Waits for a finding in `/status`, and asserts that the commands and the metrics have the same one. Returns it.
fn await_everywhere(member: &Member, name: &str, severity: &str) -> Value {
    let has_severity = |finding: &Value| finding["severity"] == severity;
    let finding = eventually(name, || find(&page(member)["findings"], name).cloned().filter(has_severity));
    let since = finding["since"].as_str().expect("the start is a string");

    let status = parse(&member.prints(&["status", "--json"]));
    let in_status = find(&status[0]["findings"], name).expect("the status has the finding");
    assert_eq!((&in_status["since"], &in_status["remedy"]), (&finding["since"], &finding["remedy"]));
    let text = member.prints(&["status"]);
    let title = name.replace('-', " ");
    assert!(text.contains(&title) && text.contains(since) && text.contains("What to do: "), "{text}");

    let series = format!("dkv_finding_start_timestamp_seconds{{finding=\"{name}\",severity=\"{severity}\"");
    let start = humantime::parse_rfc3339(since).expect("the start is a date");
    let seconds = start.duration_since(std::time::UNIX_EPOCH).expect("it is after 1970").as_secs();
    let metrics = member.get("/metrics").text();
    let sample = metrics.lines().find(|line| line.starts_with(&series));
    assert!(sample.is_some_and(|line| line.ends_with(&format!(" {seconds}"))), "{sample:?}");

    let doctor = member.doctor();
    assert!(doctor.contains(&title) && doctor.contains(since) && !doctor.contains("No action"), "{doctor}");
    finding
}

fn await_healthy(member: &Member) {
    eventually("a healthy member", || page(member)["verdict"] == "healthy");
    assert_eq!(member.metric("dkv_verdict"), 0);
    assert!(member.prints(&["status"]).contains("Verdict: healthy."));
}

#[test]
#[ignore = "gate"]
fn a_lost_quorum_shows_everywhere_with_the_latest_backup_and_then_ends() {
    let mut cluster = Cluster::start("verdict-quorum", 3, "--backup-to backups --backup-interval 1s");
    eventually("a backup", || page(cluster.member(0))["backups"]["age_seconds"].is_u64());
    await_healthy(cluster.member(2));

    cluster.members[1] = None;
    await_everywhere(cluster.member(0), "silent-member", "degraded");
    cluster.members[0] = None;
    let survivor = cluster.member(2);
    let finding = await_everywhere(survivor, "lost-quorum", "unavailable");
    assert!(finding["reason"].as_str().is_some_and(|it| it.contains("1 of 3 voters")), "{finding}");
    assert_eq!(survivor.metric("dkv_verdict"), 3);
    cluster.dkv.await_log("c", "member c (3): lost quorum since");
    // This member has never taken a backup.
    eventually("the latest backup", || survivor.prints(&["status"]).contains("; the latest is "));

    cluster.members[0] = Some(cluster.serve(0));
    cluster.members[1] = Some(cluster.serve(1));
    await_healthy(cluster.member(2));
    cluster.dkv.await_log("c", "member c (3): lost quorum has ended");
}

#[test]
#[ignore = "gate"]
fn failing_writes_are_a_finding_of_their_own_until_they_succeed() {
    let (_cluster, mut member) = single_member("verdict-writes", &["--quota-backend-bytes", "100000"]);
    let value = "v".repeat(110_000);
    member.put("large", &value);
    let finding = eventually("the symptom", || {
        drop(Fault::FullDisk.tolerate(member.try_request(&["put", "key", "value"])));
        find(&page(&member)["findings"], "failing-writes").cloned()
    });
    assert_eq!(finding["severity"], "unavailable");
    assert!(finding["reason"].as_str().is_some_and(|it| !it.contains("space exceeded")), "{finding}");
    member.await_log_parts(&["failing writes", "database space exceeded"]);
    assert!(find(&page(&member)["findings"], "failing-reads").is_none());
    await_everywhere(&member, "full-store", "unavailable");
    member.request(&["del", "large"]);
    await_healthy(&member);
}

#[test]
fn a_rule_that_refuses_is_a_warning_whose_names_need_a_login() {
    let (_cluster, member) = single_member("verdict-rules", &[]);
    // The text is also the start of a line in the metrics' format.
    let prefix = "/secret # HELP \"x\"/";
    member.request(&["quota", "set", prefix, "--keys", "1"]);
    member.put(&format!("{prefix}a"), "");
    assert!(!member.succeeds(&["put", &format!("{prefix}b"), ""]));
    let finding = await_everywhere(&member, "refusing-quota", "warning");
    assert!(finding["subject"].as_str().is_some_and(|it| it.contains("/secret")), "{finding}");
    assert_eq!(page(&member)["verdict"], "warning");

    member.request(&["user", "add", "root:r"]);
    member.request(&["auth", "enable"]);
    let status = member.get("/status").text();
    assert!(status.contains("refusing-quota") && !status.contains("secret"), "{status}");
    let metrics = member.get("/metrics").text();
    assert!(!metrics.lines().any(|line| line.starts_with("dkv_finding") && line.contains("secret")));
    assert!(member.prints(&["status"]).contains("Verdict: unknown. Authentication is on"));
    assert!(member.prints(&["status", "--user", "root:r"]).contains("the quota of \"/secret"));
}

/// Starts an etcd of one member, with these URLs for its clients and its peers.
fn start_etcd(dkv: &Dkv, [clients, peers]: &[String; 2], flags: &[&str]) -> Process {
    let mut command = program("etcd");
    command.current_dir(dkv.path("")).args(flags);
    command.arg("--data-dir").arg(dkv.path("etcd")).args(["--initial-cluster", &format!("default={peers}")]);
    command.args(["--listen-client-urls", clients, "--advertise-client-urls", clients]);
    command.args(["--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers]);
    let etcd = Process::start("etcd", &mut command);
    eventually("etcd", || dkv.run(&format!("get key --endpoints {clients}")).status.success());
    etcd
}

#[test]
#[ignore = "gate"]
fn a_full_etcd_makes_a_takeover_unavailable() {
    if comparable_etcd().is_none() {
        return;
    }
    let dkv = Dkv::new("verdict-full-etcd");
    let urls = [(); 2].map(|()| format!("http://{}", free_address()));
    let _etcd = start_etcd(&dkv, &urls, &["--quota-backend-bytes", "300000"]);
    let (_cluster, member) = single_member("verdict-full-follower", &[]);
    member.request(&["takeover", "start", "--from", &urls[0]]);
    eventually("the phase", || page(&member)["takeover"] == "following");

    let value = "v".repeat(100_000);
    eventually("a refused write", || !member.succeeds(&["put", "key", &value]));
    let finding = await_everywhere(&member, "stuck-takeover", "unavailable");
    assert!(finding["remedy"].as_str().is_some_and(|it| it.contains("raise its quota")), "{finding}");
}

#[test]
#[ignore = "gate"]
fn a_takeover_that_serves_no_clients_is_not_healthy() {
    if comparable_etcd().is_none() {
        return;
    }
    let dkv = Dkv::new("verdict-takeover");
    let urls = [(); 2].map(|()| format!("http://{}", free_address()));
    let etcd = start_etcd(&dkv, &urls, &[]);
    let (_cluster, member) = single_member("verdict-follower", &[]);
    member.request(&["takeover", "start", "--from", &urls[0]]);
    eventually("the phase", || page(&member)["takeover"] == "following");
    await_healthy(&member);
    assert!(member.prints(&["status"]).contains("the cluster follows etcd"));

    drop(etcd);
    await_everywhere(&member, "stuck-takeover", "unavailable");
    let _etcd = start_etcd(&dkv, &urls, &[]);
    await_healthy(&member);
    member.request(&["takeover", "abort"]);
    await_everywhere(&member, "aborted-takeover", "unavailable");
}

#[test]
fn a_member_that_does_not_answer_is_unavailable() {
    let output = Dkv::new("verdict-silent").run(&format!("status --endpoints {}", free_address()));
    let text = printed(&output);
    assert!(text.contains("Verdict: unavailable.") && text.contains("silent member"), "{text}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn commands_pass_over_a_starting_member_and_the_status_says_what_it_waits_for() {
    let (cluster, serving) = single_member("verdict-starting", &[]);
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    let directory = Scratch::new("verdict-joiner");
    let mut command = serve_command(directory.path(), &address, &free_address());
    let _starting = Guard::spawn(command.args(["--join", &free_address()]));
    let reason = eventually("the reason", || try_http(port, "GET /readyz", "", "")).text();

    let put = cluster.dkv.run(&format!("put key value --endpoints {address},{}", serving.address));
    assert!(put.status.success(), "{put:?}");
    let status = printed(&cluster.dkv.run(&format!("status --endpoints {address}")));
    assert!(status.contains(reason.trim()), "{reason}{status}");
}
