//! Tests the status page and the buttons of `dkv up --demo` in a browser.
//!
//! `DKV_SCREENSHOT=docs/examples/page.png cargo test --test it page` takes the README's screenshot.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::{env, fs};

use serde_json::{Value, json};

use crate::browser::{Browser, Guest, request};
use crate::ports::skip;
use crate::server::{Up, free_port};

/// The elements of all members, for scripts.
const MEMBERS: &str = "[...document.querySelectorAll('.member')]";

/// How far a member has committed, for scripts.
const COMMITTED: &str =
    "(member) => Number(member.querySelectorAll('dd')[1].textContent.replaceAll(',', ''))";

/// A button that stands above the members.
fn button(text: &str) -> String {
    format!("//section[@id='stage']//button[.='{text}']")
}

/// Keeps what the browser shows, if this environment variable says where.
pub(crate) fn take_picture(browser: &Browser, variable: &str) {
    let Some(path) = env::var_os(variable) else { return };
    browser.await_true("document.getAnimations().length === 0");
    let picture = browser.call("GET", "screenshot", &Value::Null);
    let file = fs::File::create(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let decoder = Command::new("base64").arg("--decode").stdin(Stdio::piped()).stdout(file).spawn();
    let mut decoder = decoder.unwrap_or_else(|error| panic!("base64: {error}"));
    let mut input = decoder.stdin.take().expect("it is piped");
    input.write_all(picture.as_str().expect("it is text").as_bytes()).expect("it is read");
    drop(input);
    assert!(decoder.wait().is_ok_and(|status| status.success()));
}

#[test]
fn a_person_sees_a_minority_starve_and_all_become_equal() {
    let Some(browser) = Browser::start() else { return };
    let up = Up::start_with("page", &["--demo"]);
    let screen = json!({ "width": 1240, "height": 640, "deviceScaleFactor": 1.5, "mobile": false });
    let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": screen });
    browser.call("POST", "goog/cdp/execute", &command);
    browser.open(&up.page);
    browser.await_true(&format!("{MEMBERS}.length === 3"));
    browser.await_text("All 3 members have the same state.");
    let names =
        browser.run(&format!("return {MEMBERS}.map((member) => member.querySelector('h2').textContent)"));
    assert_eq!(names, json!(["n1", "n2", "n3"]));

    browser.click(&button("Keep writing"));
    browser.await_true(&format!("{MEMBERS}.every((member) => ({COMMITTED})(member) > 8)"));
    browser.click(&button("Partition"));
    browser.await_true("document.querySelectorAll('.apart').length === 1");
    // Somebody else leads, goes on, and leaves the other one behind, for which writes wait.
    browser.await_true(&format!(
        "document.querySelector('.leader:not(.apart)')
         && document.querySelector('.apart .writes').textContent.includes('pending')
         && {MEMBERS}.filter((member) => !member.matches('.apart'))
            .every((member) => ({COMMITTED})(member) > ({COMMITTED})(document.querySelector('.apart')) + 8)"
    ));
    browser.click(&button("Keep writing"));
    take_picture(&browser, "DKV_SCREENSHOT");

    browser.click(&button("Heal"));
    browser.await_true("document.querySelectorAll('.apart').length === 0");
    browser.await_text("All 3 members have the same state.");

    // The one that leads is killed, and another one takes its place.
    let leader = browser.run("return document.querySelector('.leader h2').textContent");
    let leader = leader.as_str().expect("it has a name");
    browser.click(&format!("//li[.//h2[.='{leader}']]//button[.='Kill']"));
    browser.await_true(&format!(
        "document.querySelector('.fault h2')?.textContent === '{leader}'
         && document.querySelector('.leader h2') && document.querySelector('.leader h2').textContent !== '{leader}'"
    ));
    browser.click(&button("Heal"));
    browser.await_text("All 3 members have the same state.");

    // A member shows the same, without buttons.
    browser.open(&format!("http://{}/", up.endpoints[2]));
    browser.await_text("All 3 members have the same state.");
    assert_eq!(browser.run("return document.querySelectorAll('button').length"), json!(0));
}

/// The status of an answer to a request with these fields.
fn status(port: u16, request: &str, fields: &str) -> u16 {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the page is served");
    write!(stream, "{request} HTTP/1.1\r\nConnection: close\r\n{fields}Content-Length: 0\r\n\r\n")
        .expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it answers in text");
    answer.split_whitespace().nth(1).and_then(|status| status.parse().ok()).expect("it has a status")
}

#[test]
fn nobody_else_breaks_the_cluster() {
    let port = free_port().to_string();
    let up = Up::start_with("buttons", &["--demo", "--demo-port", &port]);
    let (address, secret) = up.page.split_once("/#").expect("the secret comes last");
    let host = address.strip_prefix("http://").expect("it is a URL");
    assert_eq!(host, format!("127.0.0.1:{port}"), "it is where it was to be");
    let port = host.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("it has a port");
    let own = format!("Host: {host}\r\n");
    let knows = format!("Authorization: Bearer {secret}\r\n");
    let write = "POST /write/n1";
    assert_eq!(status(port, "GET /", &own), 200);
    assert_eq!(status(port, write, &format!("{own}{knows}")), 200);
    assert_eq!(status(port, write, &format!("{own}{knows}Origin: http://{host}\r\n")), 200);
    assert_eq!(status(port, write, &own), 403, "without the secret");
    assert_eq!(status(port, write, &format!("{own}Authorization: Bearer \r\n")), 403);
    assert_eq!(status(port, write, &format!("{own}{knows}Origin: http://example.org\r\n")), 403);
    let elsewhere = format!("Host: example.org:{port}\r\n");
    assert_eq!(status(port, write, &format!("{elsewhere}{knows}")), 403, "by a name that leads here");
    assert_eq!(status(port, "GET /", &elsewhere), 403);
    assert_eq!(status(port, "PUT /faults", &format!("{own}{knows}")), 400, "nothing is no list");
    assert_eq!(status(port, "POST /write/n9", &format!("{own}{knows}")), 404);

    let member: u16 =
        up.endpoints[0].rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("a port");
    // Any page may have a browser send that.
    let simple = "Host: x\r\nContent-Type: text/plain\r\n";
    assert_eq!(status(member, "POST /etcdserverpb.KV/Put", simple), 405, "this is no call");
    let (status, body) = request(member, "1.1", "GET", "/status", "").expect("the member answers");
    let told: Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!((status, &told["id"], &told["has_room"]), (200, &json!(1), &json!(true)), "{body}");
}

/// Members show each other their certificates, so one of them tells of all.
#[test]
fn one_member_tells_of_all_over_tls() {
    if Command::new("curl").arg("--version").stdout(Stdio::null()).status().is_err() {
        return skip("the test of the page over TLS needs `curl`");
    }
    let up = Up::start_with("page-tls", &["--tls"]);
    assert!(up.page.starts_with("https://"), "{}", up.page);
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--no-buffer"]).arg(format!("{}events", up.page)).args(&up.credentials);
    let mut curl = Guest(curl.stdout(Stdio::piped()).spawn().expect("it starts"));
    let events = BufReader::new(curl.0.stdout.take().expect("it is piped"));
    let mut missing = vec!["n1", "n2", "n3"];
    for line in events.lines() {
        let line = line.expect("it is text");
        missing.retain(|name| !line.starts_with(&format!("data: {{\"name\":\"{name}\",\"status\":")));
        if missing.is_empty() {
            return;
        }
    }
    panic!("nothing is said of {missing:?}");
}
