//! The findings and the verdict at the top of the page.

use serde_json::{Value, json};

use super::await_cell;
use crate::kit::browser::Browser;
use crate::kit::page::{await_finding, await_part, await_tone};
use crate::kit::{Cluster, Member, eventually, parse};

fn open(browser: &Browser, member: &Member) {
    browser.open(&format!("http://{}/", member.address));
}

/// Waits until the page lists exactly these findings, each as its name and its subject.
fn await_list(browser: &Browser, titles: &[&str]) {
    let shown = "[...document.querySelectorAll('#findings h2')].map((title) => title.textContent).join()";
    browser.await_true(&format!("{shown} === {}", json!(titles.join(","))));
}

#[test]
#[ignore = "gate"]
fn a_lost_quorum_comes_first_and_the_lost_members_keep_their_addresses() {
    let Some(browser) = Browser::start() else { return };
    let mut cluster = Cluster::start("page-quorum", 3, "--backup-to backups --backup-interval 1h");
    let clients = [0, 1, 2].map(|at| cluster.member(at).address.clone());
    let peers = cluster.ports.map(|ports| ports.peer);
    let await_addresses = || {
        for (at, name) in ["a", "b", "c"].into_iter().enumerate() {
            await_cell(&browser, name, "dd.client", &format!(r"^http:\/\/{}$", clients[at]));
            await_cell(&browser, name, "dd.peer", &format!(r"\b127.0.0.1:{}$", peers[at]));
        }
    };
    open(&browser, cluster.member(2));
    await_part(&browser, "verdict", "^Healthy$");
    await_tone(&browser, "live", "good");
    await_addresses();

    cluster.members[1] = None;
    await_finding(&browser, "silent-member", r"member b \(2\)");
    await_list(&browser, &["silent member member b (2)"]);
    await_part(&browser, "verdict", "^Degraded$");

    cluster.members[0] = None;
    // A new page has only what the survivor knows.
    open(&browser, cluster.member(2));
    await_finding(&browser, "lost-quorum", "^Unavailable");
    await_list(&browser, &["lost quorum member c (3)"]);
    await_part(&browser, "verdict", "^Unavailable$");
    await_tone(&browser, "live", "bad");
    await_part(&browser, "backups", "^Last backup(Unknown|.* ago)");
    await_addresses();
    assert_eq!(browser.run("return document.querySelector('main').firstElementChild.id"), "findings");
}

#[test]
#[ignore = "gate"]
fn refusing_rules_are_named_only_without_authentication() {
    let Some(browser) = Browser::start() else { return };
    let cluster = Cluster::start("page-rules", 1, "--bcrypt-cost 4");
    let member = cluster.member(0);
    let refuse = |line: &str, error: &str| {
        eventually(error, || cluster.dkv.try_request(member, line).is_err_and(|text| text.contains(error)));
    };
    open(&browser, member);
    await_part(&browser, "verdict", "^Healthy$");
    cluster.text(0, "quota set /<i>hidden-prefix/ --keys 1");
    cluster.text(0, "put /<i>hidden-prefix/1 value");
    refuse("put /<i>hidden-prefix/hidden-key value", "quota exceeded");
    await_finding(&browser, "refusing-quota", "^Warning.*/<i>hidden-prefix/");
    await_part(&browser, "verdict", "^Warning$");
    assert_eq!(browser.run("return document.querySelectorAll('#findings i').length"), 0);

    for line in [
        "user add root:r",
        "user add hidden-user:u",
        "role add writer",
        "role grant-permission writer readwrite large",
        "user grant-role hidden-user writer",
        "limit set user hidden-user --bytes 100",
        "auth enable",
    ] {
        cluster.text(0, line);
    }
    refuse(&format!("put large {} --user hidden-user:u", "v".repeat(50_000)), "too many requests");
    refuse("put /<i>hidden-prefix/hidden-key value --user root:r", "quota exceeded");
    open(&browser, member);
    await_finding(&browser, "refusing-quota", "^Warning");
    await_finding(&browser, "refusing-rate-limit", "^Warning");
    let document = browser.run("return document.documentElement.outerHTML").to_string();
    let status = member.get("/status").text();
    let event = member.get("/events").lines().find(|line| line.contains("\"status\""));
    for text in [document, status, event.expect("the stream has a status")] {
        assert!(text.contains("refusing-quota") && text.contains("refusing-rate-limit"), "{text}");
        for secret in ["hidden-prefix", "hidden-key", "hidden-user"] {
            assert!(!text.contains(secret), "{secret} is in {text}");
        }
    }
}

/// Replaces the page's stream by one that repeats `window.sent`.
const SCRIPTED_STREAM: &str = "return import('/page.js').then(({ connect }) => {
    window.sent = [];
    window.EventSource = class extends EventTarget {
        send = (kind, data) => this.dispatchEvent(new MessageEvent(kind, { data: JSON.stringify(data) }));
        timer = setInterval(() => {
            this.send('members', sent.map(({ name }) => name));
            sent.forEach((member) => this.send('member', member));
        }, 100);
        close() { clearInterval(this.timer); }
    };
    connect();
})";

/// Shows the members `a`, `b` and `c`. Each has a real status with these changes, or else this fault.
fn show(browser: &Browser, real: &Value, changes: [Value; 3]) {
    let names = ["a", "b", "c"];
    let listed = [0, 1, 2].map(|at| json!({ "id": at + 1, "name": names[at], "votes": true }));
    let mut events = Vec::new();
    for (at, change) in changes.into_iter().enumerate() {
        let Value::Object(change) = change else {
            events.push(json!({ "name": names[at], "fault": change }));
            continue;
        };
        let mut status = real.clone();
        status["id"] = json!(at + 1);
        status["role"] = json!(if at == 0 { "leader" } else { "follower" });
        status["members"] = json!(listed);
        status["verdict"] = json!("healthy");
        status["findings"] = json!([]);
        status.as_object_mut().expect("a status is an object").extend(change);
        events.push(json!({ "name": names[at], "status": status }));
    }
    browser.run(&format!("window.sent = {}", json!(events)));
}

/// The part of a status that has one finding.
fn reporting(severity: &str, since: &str) -> Value {
    let finding = json!({
        "name": "later-cause", "severity": severity, "subject": "<i>group", "since": since, "age_seconds": 9,
        "reason": format!("<i>{severity}"), "remedy": "Run `dkv <i>`",
    });
    json!({ "verdict": severity, "findings": [finding] })
}

#[test]
#[ignore = "gate"]
fn the_page_merges_findings_and_adds_what_no_member_can_know() {
    let Some(browser) = Browser::start() else { return };
    let cluster = Cluster::start("page-merge", 1, "");
    let real = parse(&cluster.member(0).get("/status").text());
    open(&browser, cluster.member(0));
    browser.run(SCRIPTED_STREAM);
    let early = "2020-01-01T00:00:00Z";
    let late = "2020-01-02T00:00:00Z";

    show(
        &browser,
        &real,
        [reporting("warning", late), reporting("warning", early), reporting("unavailable", late)],
    );
    await_list(&browser, &["later cause <i>group"]);
    await_finding(&browser, "later-cause", "^Unavailable.*<i>unavailable.*view of c only.*Run dkv <i>.$");
    await_part(&browser, "verdict", "^Degraded$");
    assert_eq!(browser.run("return document.querySelector('#findings time').dateTime"), early);
    assert_eq!(browser.run("return document.querySelectorAll('#findings i').length"), 0);

    let mut twice = reporting("warning", late);
    twice["findings"] = json!([twice["findings"][0], twice["findings"][0]]);
    twice["findings"][1]["reason"] = json!("another reason");
    show(&browser, &real, [twice.clone(), twice, json!({})]);
    await_list(&browser, &["later cause <i>group"; 2]);
    await_part(&browser, "verdict", "^Warning$");

    // A learner cannot serve in place of the voters.
    let unavailable = reporting("unavailable", late);
    show(&browser, &real, [unavailable.clone(), unavailable, json!({ "votes": false })]);
    await_part(&browser, "verdict", "^Unavailable$");

    show(&browser, &real, [json!({}), json!({}), json!("is overloaded")]);
    await_list(&browser, &["silent member member c"]);
    await_part(&browser, "verdict", "^Degraded$");

    let older = json!({ "verdict": null, "findings": null });
    show(&browser, &real, [json!({}), older.clone(), older]);
    await_list(&browser, &["version mismatch member b, member c"]);
    await_part(&browser, "verdict", "^Warning$");
    let full = json!({ "verdict": null, "findings": null, "has_room": false });
    show(&browser, &real, [json!({}), json!({}), full]);
    await_list(&browser, &["full disk member c", "version mismatch member c"]);
    await_part(&browser, "verdict", "^Degraded$");

    let backups = json!({ "backups": { "interval_seconds": 60, "age_seconds": null, "failures": 0 } });
    show(&browser, &real, [backups.clone(), backups.clone(), backups.clone()]);
    await_part(&browser, "backups", "None yet");
    await_part(&browser, "verdict", "^Healthy$");
    show(&browser, &real, [json!("is not responding"), backups.clone(), backups]);
    await_part(&browser, "backups", "Unknown");

    show(&browser, &real, [7, 8, 7].map(|keys| json!({ "hash": { "applied": 1000, "keys": keys } })));
    await_list(&browser, &["replicas differ the cluster"]);
    await_finding(&browser, "replicas-differ", "hash of b differs from that of 2 peers");
    await_part(&browser, "verdict", "^Degraded$");
}
