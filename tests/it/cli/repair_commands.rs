//! Gossip, spares and QUIC, as `dkv config`, `dkv member list`, `dkv doctor` and `dkv up` show them.

use serde_json::{Value, json};

use crate::kit::browser::Browser;
use crate::kit::programs::kill;
use crate::kit::{Member, Scratch, Up, dkv, eventually, get, output, parse, port_of, succeed};

/// Repeats `look` until it returns `expected`.
fn await_value(expected: &Value, look: impl Fn() -> Value) {
    eventually(&expected.to_string(), || {
        let seen = look();
        if seen == *expected { Ok(()) } else { Err(format!("found {seen}")) }
    });
}

/// The name, the liveness and the spare flag of each of a document's `members`, ordered by name.
fn states(document: &str) -> Value {
    let mut members = parse(document)["members"].as_array().expect("the document has members").clone();
    members.sort_by_key(|member| member["name"].to_string());
    members.iter().map(|member| json!([member["name"], member["liveness"], member["spare"]])).collect()
}

fn problems(endpoint: &str) -> Value {
    let report = parse(&output(&mut dkv(&["doctor", "--json", endpoint])).stdout);
    report["findings"]
        .as_array()
        .expect("the report has findings")
        .iter()
        .map(|one| one["problem"].clone())
        .collect()
}

fn alone(scratch: &Scratch, arguments: &[&str]) -> Member {
    Member::alone(&scratch.join("member"), arguments)
}

#[test]
fn a_duration_that_overflows_is_refused() {
    let scratch = Scratch::new("settings-overflow");
    let member = alone(&scratch, &[]);
    for setting in ["dead-after", "read-lease"] {
        let (is_done, output) = member.run(&["config", "set", setting, "18446744073709551615s1000ms"]);
        assert!(!is_done && output.contains("invalid value"), "{output}");
    }
    member.stop();
}

#[test]
#[ignore = "gate"]
fn settings_are_validated_and_stored() {
    for flags in [&[][..], &["--shards", "1"]] {
        let scratch = Scratch::new(&format!("settings-{}", flags.len()));
        let member = alone(&scratch, flags);
        let config =
            |line: &str| member.run(&[&["config"], &line.split(' ').collect::<Vec<_>>()[..]].concat());
        assert_eq!(
            config("get").1,
            "auto-replace   off\ndead-after     5m\nleader-region  none\nopen-join      off\nread-lease     off\n"
        );
        assert_eq!(config("set dead-after 90s"), (true, "dead-after is now 1m 30s\n".to_owned()));
        for (line, message) in [
            ("set dead-after 999ms", "expected a duration from 1s"),
            ("set dead-after 400d", "expected a duration from 1s"),
            ("set dead-after 5", "expected a duration from 1s"),
            ("set open-join yes", "invalid value \"yes\" for open-join: expected on or off"),
            ("set colour on", "there is no setting \"colour\": the settings are auto-replace, "),
            ("get colour", "there is no setting \"colour\": the settings are auto-replace, "),
        ] {
            let (is_done, output) = config(line);
            assert!(!is_done && output.contains(message), "{line}: {output}");
        }
        assert_eq!(config("get dead-after").1, "1m 30s\n");
        let (is_done, output) = config("set auto-replace on");
        assert!(is_done && output.contains("the cluster has no spare"), "{output}");
        assert_eq!(parse(&config("set open-join on --json").1), json!({ "open-join": "on" }));
        await_value(&json!(["no-spare", "open-join"]), || problems(&member.address));

        member.stop();
        let stored = alone(&scratch, flags).prints(&["config", "get", "--json"]);
        assert_eq!(
            parse(&stored),
            json!({
                "auto-replace": "on", "dead-after": "1m 30s", "open-join": "on",
                "leader-region": "none", "read-lease": "off",
            })
        );
    }
}

#[test]
fn a_setting_needs_feature_level_2() {
    let scratch = Scratch::new("settings-level");
    let (is_done, output) = alone(&scratch, &["--max-level", "1"]).run(&["config", "set", "open-join", "on"]);
    assert!(!is_done && output.contains("needs feature level 2"), "{output}");
}

#[test]
#[ignore = "gate"]
fn a_local_cluster_on_quic_replaces_a_member_and_restarts() {
    let mut up = Up::start_with("spares", &["--spares", "1", "--peer-transport", "quic"]);
    assert!(up.credentials.is_empty(), "the client ports are plain");
    if up.endpoints.len() < 4 {
        // A slow spare is announced later.
        let line = up.line(|line| line.contains("dkv get hello") && line.matches(',').count() == 3);
        up.endpoints = line
            .split_whitespace()
            .last()
            .expect("the line is not empty")
            .split(',')
            .map(str::to_owned)
            .collect();
    }
    let list = |up: &Up| states(&up.dkv(&["member", "list", "--json"]));
    let alive = |name, is_spare| json!([name, "alive", is_spare]);
    let all = json!([alive("n1", false), alive("n2", false), alive("n3", false), alive("n4", true)]);
    await_value(&all, || list(&up));
    await_value(&all, || states(&get(port_of(&up.endpoints[3]), "/status").text()));
    await_value(&json!([]), || problems(&up.endpoints[0]));
    let table = up.dkv(&["member", "list"]);
    let spare: Vec<_> = table
        .lines()
        .find(|line| line.starts_with("n4 "))
        .expect("the table lists the member")
        .split_whitespace()
        .collect();
    assert!(spare[2] == "spare" && spare[3].starts_with("https://"), "{table}");
    await_value(&json!(true), || {
        json!(
            get(port_of(&up.endpoints[0]), "/metrics")
                .text()
                .contains("\ndkv_gossip_members{state=\"alive\"} 4\n")
        )
    });
    up.dkv(&["put", "key", "value"]);

    succeed(kill().args(["-STOP", &up.members[2].process]));
    assert!(up.line(|line| line.contains("was removed")).starts_with("n3 "));
    await_value(&json!([alive("n1", false), alive("n2", false), alive("n4", false)]), || list(&up));

    // The same command brings a new spare.
    up.stop();
    up.begin_with(up.port, &["--spares", "1"]);
    let is_complete = |line: &str| line.contains(", data in") && line.split(' ').nth(1) != Some("of");
    assert!(up.line(is_complete).starts_with("4 members including 1 spare,"));
    await_value(
        &json!([alive("n1", false), alive("n2", false), alive("n4", false), alive("n5", true)]),
        || list(&up),
    );
    assert_eq!(up.dkv(&["get", "key"]), "key\nvalue\n");
}

#[test]
#[ignore = "gate"]
fn the_demo_shows_a_spare_taking_the_vote_of_a_killed_member() {
    let Some(browser) = Browser::start() else { return };
    let up = Up::start_with("replacement", &["--demo"]);
    browser.open(&up.page);
    browser.await_text("All 3 members have the same state.");
    browser.click("//li[.//h2[.='n2']]//button[.='Kill for good']");
    let shows = |row: usize, class: &str, text: &str| {
        let member = format!("document.querySelectorAll('.member')[{row}]");
        browser.await_true(&format!("{member}?.querySelector('.{class}').textContent.match(/^({text})/)"));
    };
    shows(3, "role", "spare");
    shows(1, "liveness", "dead");
    browser.await_text("n4 has taken the vote of n2");
    shows(1, "liveness", "removed");
    shows(3, "role", "follower|leader");
    browser.await_text("All 3 members have the same state.");
    browser.take_picture("DKV_REPLACEMENT_SCREENSHOT");
}
