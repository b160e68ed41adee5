//! Tests the status page and the buttons of `dkv up --demo` in a browser.
//!
//! `DKV_SCREENSHOT=docs/examples/page.png cargo it page` takes the README's screenshot.

mod findings;

use std::env;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::{Value, json};

use crate::kit::browser::Browser;
use crate::kit::page::{await_finding, await_part, await_tone};
use crate::kit::programs::{has, program};
use crate::kit::{
    Dkv, Guard, LAST_BLOCKED_PORT, Up, await_cluster, eventually, free_port, http, initial_cluster,
};

/// A JavaScript expression for the elements of all members.
const MEMBERS: &str = "[...document.querySelectorAll('.member')]";

/// A JavaScript function that returns a member's commit index.
const COMMITTED: &str =
    "(member) => Number(member.querySelectorAll('dd')[1].textContent.replaceAll(',', ''))";

/// The XPath of a button above the members.
fn button(text: &str) -> String {
    format!("//section[@id='stage']//button[.='{text}']")
}

fn resize(browser: &Browser, width: u32, height: u32) {
    let screen = json!({ "width": width, "height": height, "deviceScaleFactor": 1.5, "mobile": false });
    let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": screen });
    browser.call("POST", "goog/cdp/execute", &command);
}

/// Freezes the logs of a cluster that takes writes at the start of a slide, on a wide and on a narrow screen.
fn assert_sliding_boxes_cover_nothing(browser: &Browser) {
    let set_motion = |value: &str| {
        let media = json!({ "features": [{ "name": "prefers-reduced-motion", "value": value }] });
        browser.call(
            "POST",
            "goog/cdp/execute",
            &json!({ "cmd": "Emulation.setEmulatedMedia", "params": media }),
        );
    };
    let script = "const done = arguments[0];
        const look = () => {
            const slides = document.querySelector('.strip').getAnimations();
            if (slides.length === 0) return setTimeout(look, 50);
            // This is the longest slide, which a burst of writes causes.
            slides.forEach((slide) => slide.effect.setKeyframes({ transform: ['translateX(144px)', 'none'] }));
            document.getAnimations().forEach((animation) => { animation.currentTime = 0; });
            const { right, top, height } = document.querySelector('.entries').getBoundingClientRect();
            const covers = document.elementsFromPoint(right + 8, top + height / 2).some((it) => it.matches('.strip'));
            const overflows = document.documentElement.scrollWidth > innerWidth;
            document.getAnimations().forEach((animation) => animation.finish());
            done({ covers, overflows });
        };
        look();";
    set_motion("no-preference");
    for width in [360, 1000] {
        resize(browser, width, 900);
        let found = browser.call("POST", "execute/async", &json!({ "script": script, "args": [] }));
        assert_eq!(found, json!({ "covers": false, "overflows": false }), "at {width} pixels");
    }
    set_motion("reduce");
}

#[test]
#[ignore = "gate"]
fn a_person_sees_a_minority_starve_and_all_become_equal() {
    let Some(browser) = Browser::start() else { return };
    let up = Up::start_with("page", &["--demo"]);
    browser.open(&up.page);
    browser.await_true(&format!("{MEMBERS}.length === 3"));
    browser.await_text("All 3 members have the same state.");
    let names =
        browser.run(&format!("return {MEMBERS}.map((member) => member.querySelector('h2').textContent)"));
    assert_eq!(names, json!(["n1", "n2", "n3"]));

    browser.click(&button("Keep writing"));
    browser.await_true(&format!("{MEMBERS}.every((member) => ({COMMITTED})(member) > 8)"));
    assert_sliding_boxes_cover_nothing(&browser);
    resize(&browser, 1240, 826);
    browser.click(&button("Partition"));
    browser.await_true("document.querySelectorAll('.apart').length === 1");
    // The majority has a leader and keeps committing. The isolated member falls behind, and its writes stay pending.
    browser.await_true(&format!(
        "document.querySelector('.leader:not(.apart)')
         && document.querySelector('.apart .writes').textContent.includes('pending')
         && {MEMBERS}.filter((member) => !member.matches('.apart'))
            .every((member) => ({COMMITTED})(member) > ({COMMITTED})(document.querySelector('.apart')) + 8)"
    ));
    browser.click(&button("Keep writing"));
    // The member that is cut off is unavailable, and the cluster is not.
    await_finding(&browser, "lost-quorum", "Other members still serve clients");
    await_part(&browser, "verdict", "^Degraded$");
    browser.take_picture("DKV_SCREENSHOT");

    browser.click(&button("Heal"));
    browser.await_true("document.querySelectorAll('.apart').length === 0");
    browser.await_text("All 3 members have the same state.");

    // The leader is killed, and another member is elected.
    let leader = browser.run("return document.querySelector('.leader h2').textContent");
    let leader = leader.as_str().expect("the leader has a name");
    browser.click(&format!("//li[.//h2[.='{leader}']]//button[.='Kill']"));
    browser.await_true(&format!(
        "document.querySelector('.fault h2')?.textContent === '{leader}'
         && document.querySelector('.leader h2') && document.querySelector('.leader h2').textContent !== '{leader}'"
    ));
    browser.click(&button("Heal"));
    browser.await_text("All 3 members have the same state.");

    // A member serves the same page, without buttons.
    browser.open(&format!("http://{}/", up.endpoints[2]));
    browser.await_text("All 3 members have the same state.");
    assert_eq!(browser.run("return document.querySelectorAll('button').length"), json!(0));
    assert_eq!(
        browser.run("return document.querySelectorAll('.member').length"),
        json!(0),
        "logs are closed"
    );
    await_part(&browser, "name", "^Cluster [0-9a-f]{16}$");
    await_part(&browser, "verdict", "^Healthy$");
    await_part(&browser, "live", "3 of 3 live.*tolerates 1 failure");
    await_part(&browser, "backups", "Not scheduled");
    await_part(&browser, "certificates", "No TLS");
}

/// Puts the page's clock ahead.
fn skip_seconds(browser: &Browser, seconds: u32) {
    browser.run(&format!("const now = Date.now; Date.now = () => now() + {seconds} * 1000"));
}

#[test]
#[ignore = "gate"]
fn the_page_leads_with_the_name_the_members_and_the_first_expiry() {
    let Some(browser) = Browser::start() else { return };
    let dkv = Dkv::new("page-overview");
    dkv.succeed("cert --days 10 a=127.0.0.1");
    let tls = "--peer-cert-file certs/a.crt --peer-key-file certs/a.key --peer-trusted-ca-file certs/ca.crt";
    let flags =
        format!("--initial-cluster a=https://127.0.0.1:{} {tls} --cluster-name '<i>shop eu'", free_port());
    let member = dkv.serve("a", &flags, &[]);
    browser.open(&format!("http://{}/", member.address));
    await_part(&browser, "name", "^<i>shop eu$");
    await_part(&browser, "uptime", r"\d s");
    await_part(&browser, "certificates", "9 days left.*certificate of a");
    await_finding(&browser, "expiring-certificate", "member a.*a.crt.* in 9 days");
    await_tone(&browser, "certificates", "warn");
    await_part(&browser, "verdict", "^Warning$");

    // The open page follows the changes of the members. A learner does not count towards the quorum.
    dkv.request(&member, &format!("member add b https://127.0.0.1:{} --learner", free_port()));
    await_part(&browser, "live", "1 of 2 live1 (dead|unreachable).*tolerates no failure");
    await_finding(&browser, "silent-member", "^Warning");
    dkv.request(&member, "member remove 2");
    await_part(&browser, "live", "1 of 1 live");

    // A server that hangs does not close the stream.
    member.signal("-STOP");
    skip_seconds(&browser, 60);
    await_part(&browser, "verdict", "^Disconnected$");
    await_finding(&browser, "lost-connection", "everything below is old");
    member.signal("-CONT");
    await_part(&browser, "verdict", "^Warning$");
}

/// A JavaScript expression for a member's row in the usage table.
fn row(name: &str) -> String {
    let rows = "[...document.querySelectorAll('#usage tbody tr')]";
    format!("{rows}.find((row) => row.querySelector('.figure').textContent === {})", json!(name))
}

/// Waits until a part of a member's row matches a regular expression.
fn await_cell(browser: &Browser, name: &str, selector: &str, pattern: &str) {
    browser
        .await_true(&format!("{}?.querySelector('{selector}')?.textContent.match(/{pattern}/)", row(name)));
}

/// A JavaScript expression for the names whose text leaves its own box or crosses another.
const OVERLAPS: &str = "[...document.querySelectorAll('.member h2, #usage th .figure')].filter((name) => {
    const range = document.createRange();
    range.selectNodeContents(name);
    const a = range.getBoundingClientRect();
    const boxes = [...document.querySelectorAll('.entries, .figures, #usage td')].map((box) => box.getBoundingClientRect());
    return a.right > name.parentElement.getBoundingClientRect().right + 1
        || boxes.some((b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom);
})";

#[test]
#[ignore = "gate"]
fn the_page_shows_sizes_earlier_requests_and_alarms_beside_long_names() {
    let Some(browser) = Browser::start() else { return };
    let dkv = Dkv::new("page-usage");
    let names = ["a", "b", "<i>c"].map(|start| format!("{start:w<60}"));
    let cluster = initial_cluster(&names.each_ref().map(|name| (name.as_str(), free_port())));
    let flags = format!("{cluster} --quota-backend-bytes 65536");
    let [a, b, c] = names.each_ref().map(|name| dkv.serve(name, &flags, &[]));
    let [name_a, name_b, name_c] = &names;

    await_cluster([&a, &b, &c]);
    dkv.request(&a, "lease grant 3600");
    let mut watch = http(a.port(), "POST /v3/watch", "", r#"{"create_request": {"key": "eA=="}}"#).lines();
    assert!(watch.next().is_some_and(|line| line.contains("created")));
    let put = format!("put secret-key {}", "v".repeat(70_000));
    let refusal = eventually("a put that the quota refuses", || dkv.try_request(&a, &put).err());
    assert!(refusal.contains("database space exceeded"), "{refusal}");
    dkv.request(&a, "get secret-key");
    // The page opens only after the member has sampled the requests.
    let status = eventually("a sample of the requests", || {
        let status: String = a.get("/status").lines().collect();
        let requests = &serde_json::from_str::<Value>(&status).ok()?["requests"];
        let has_any = |column| requests[column].as_array().into_iter().flatten().any(|count| *count != 0);
        ["reads", "writes", "failed"].into_iter().all(has_any).then_some(status)
    });
    assert!(!status.contains("secret-key"), "{status}");

    browser.open(&format!("http://{}/", a.address));
    for name in &names {
        await_cell(&browser, name, "th", concat!("dkv ", env!("CARGO_PKG_VERSION"), ", level"));
        await_cell(&browser, name, ".size", r"^68\.\d KiB of 64 KiB1 key68");
        await_cell(&browser, name, ".alarms", "^NOSPACE$");
        await_cell(&browser, name, ".leases", "^1 lease$");
    }
    await_cell(&browser, name_a, ".watchers", "^1 watcher$");
    await_cell(&browser, name_a, ".requests p:last-child", r"^peak (0\.)?[1-9].*, [1-9]\d* failed$");
    await_cell(&browser, name_a, ".latency p:last-child", r"^worst p99 .\s[\d.]+\sm?s$");
    for bar in ["reads", "writes", "failed", "median", "p99"] {
        browser.await_true(&format!("{}?.querySelector('rect.{bar}')", row(name_a)));
    }
    await_cell(&browser, name_b, ".watchers", "^0 watchers$");
    await_cell(&browser, name_b, ".requests p:last-child", "^peak 0.s, 0 failed$");

    await_cell(&browser, name_a, ".requests .times", r"^(\d\d:\d\d){5}$");
    await_cell(&browser, name_a, ".requests .scale", r"^\d+.s\d+.s0$");
    await_cell(&browser, name_a, ".latency .scale", r"^([\d.]+\sm?s){2}$");

    browser.await_true(&format!("{}?.querySelector('rect.period')", row(name_c)));
    drop(c);
    await_cell(&browser, name_c, "th", "deadlast seen at");
    await_part(&browser, "live", "2 of 3 live1 dead: <i>c");
    // After half the chart's time, the dead member's newest bar is in the middle.
    skip_seconds(&browser, 150);
    let newest = |name: &str| format!("{}?.querySelector('rect.period')?.x.baseVal.value", row(name));
    browser.await_true(&format!("{} < 52 && {} > 90", newest(name_c), newest(name_a)));
    await_cell(&browser, name_c, ".requests .figure", "^–$");
    await_finding(&browser, "silent-member", "^Degraded.*<i>c");
    await_finding(&browser, "full-store", "^Unavailable");
    browser.click("//summary[.='Raft logs']");
    browser.await_true(&format!("{MEMBERS}.length === 3"));
    await_cell(&browser, name_c, ".size", "of 64 KiB");
    for width in [360, 1000, 1240] {
        resize(&browser, width, 900);
        let fits = format!("innerWidth === {width} && document.documentElement.scrollWidth <= {width}");
        browser.await_true(&format!("{fits} && {OVERLAPS}.length === 0"));
    }
    // The check finds a name that is not wrapped.
    browser.run("document.querySelector('.member h2').style.overflowWrap = 'normal'");
    browser.await_true(&format!("{OVERLAPS}.length === 1"));
    assert_eq!(browser.run("return document.querySelectorAll('h2 i, th i, li i, dd i').length"), json!(0));

    // The last status of the stopped member stands in for one of release 0.1.1.
    browser.run(&format!(
        "return import('/page.js').then(({{ members }}) => {{
             for (const field of ['version', 'usage', 'requests']) delete members.get({}).status[field];
         }})",
        json!(name_c)
    ));
    await_cell(&browser, name_c, "th", "dkv 0.1.1 or older");
    await_cell(&browser, name_c, "td", "does not report");

    drop(b);
    await_finding(&browser, "lost-quorum", "^Unavailable");
    await_part(&browser, "verdict", "^Unavailable$");
    await_part(&browser, "live", "1 of 3 live.*needs 2 voters");
}

#[test]
fn a_sharded_member_shows_the_sum_of_its_replicas() {
    let Some(browser) = Browser::start() else { return };
    let dkv = Dkv::new("page-shards");
    let flags =
        format!("{} --shards 2 --quota-backend-bytes 8388608", initial_cluster(&[("a", free_port())]));
    let member = dkv.serve("a", &flags, &[]);
    for key in 0..10 {
        dkv.request(&member, &format!("put key{key} value"));
    }
    browser.open(&format!("http://{}/", member.address));
    browser.await_true("document.querySelectorAll('#groups tbody tr').length === 2");
    await_cell(&browser, "a", ".size", "of 8 MiB10 keys");
    browser.await_true(&format!("{}?.querySelector('rect.writes')", row("a")));
}

/// Sends a request with these headers, and returns the status of the response.
fn status(port: u16, request: &str, headers: &str) -> u16 {
    http(port, &format!("{request} HTTP/1.1"), headers, "").status
}

#[test]
fn nobody_else_breaks_the_cluster() {
    let port = free_port().to_string();
    let up = Up::start_with("buttons", &["--demo", "--demo-port", &port]);
    let (address, secret) = up.page.split_once("/#").expect("the secret comes last");
    let host = address.strip_prefix("http://").expect("the page has an HTTP URL");
    assert_eq!(host, format!("127.0.0.1:{port}"), "the page uses --demo-port");
    let port = host.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("the host has a port");
    let own_host = format!("Host: {host}\r\n");
    let authorization = format!("Authorization: Bearer {secret}\r\n");
    let write = "POST /write/n1";
    assert_eq!(status(port, "GET /", &own_host), 200);
    assert_eq!(status(port, write, &format!("{own_host}{authorization}")), 200);
    assert_eq!(status(port, write, &format!("{own_host}{authorization}Origin: http://{host}\r\n")), 200);
    assert_eq!(status(port, write, &own_host), 403, "without the secret");
    assert_eq!(status(port, write, &format!("{own_host}Authorization: Bearer \r\n")), 403);
    assert_eq!(status(port, write, &format!("{own_host}{authorization}Origin: http://example.org\r\n")), 403);
    let other_host = format!("Host: example.org:{port}\r\n");
    assert_eq!(status(port, write, &format!("{other_host}{authorization}")), 403, "after DNS rebinding");
    assert_eq!(status(port, "GET /", &other_host), 403);
    assert_eq!(
        status(port, "PUT /faults", &format!("{own_host}{authorization}")),
        400,
        "an empty body is not a list of faults"
    );
    assert_eq!(status(port, "POST /write/n9", &format!("{own_host}{authorization}")), 404);

    let member: u16 = up.endpoints[0]
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok())
        .expect("the endpoint has a port");
    // Any web page can make a browser send this request.
    let simple = "Host: x\r\nContent-Type: text/plain\r\n";
    assert_eq!(status(member, "POST /etcdserverpb.KV/Put", simple), 405, "the request is not gRPC");
    let response = http(member, "GET /status HTTP/1.1", "", "");
    let status = response.status;
    let body = response.text();
    let report: Value = serde_json::from_str(&body).expect("the status is JSON");
    assert_eq!((status, &report["id"], &report["has_room"]), (200, &json!(1), &json!(true)), "{body}");
}

/// Members authenticate to each other with their certificates, so one member can report the status of all.
#[test]
fn one_member_tells_of_all_over_tls() {
    if !has("curl") {
        return;
    }
    let up = Up::start_with("page-tls", &["--tls"]);
    assert!(up.page.starts_with("https://"), "{}", up.page);
    let mut curl = program("curl");
    curl.args(["--silent", "--no-buffer"]).arg(format!("{}events", up.page)).args(&up.credentials);
    let mut curl = Guard::spawn(curl.stdout(Stdio::piped()));
    let events = BufReader::new(curl.0.stdout.take().expect("the output is piped"));
    let mut missing = vec!["n1", "n2", "n3"];
    for line in events.lines() {
        let line = line.expect("the event is UTF-8");
        missing.retain(|name| !line.starts_with(&format!("data: {{\"name\":\"{name}\",\"status\":")));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no status of {missing:?}");
}

#[test]
#[ignore = "gate"]
fn opening_a_blocked_port_fails_with_the_cause() {
    let Some(browser) = Browser::start() else { return };
    let url = format!("http://127.0.0.1:{LAST_BLOCKED_PORT}/");
    let error = browser.try_open(&url).expect_err("the browser refuses to connect");
    assert!(error.contains("ERR_UNSAFE_PORT"), "{error}");
}
