//! Tests the Explorer over HTTP and in headless Chromium.
//!
//! Without Chromium and its driver, the browser tests print a notice and are skipped. They fail if `CI` is
//! set.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use dkv_models::actors::{CONVERGES, NEVER_LOST, REFINES};
use dkv_models::bugs::Bug;
use dkv_models::configurations::named;
use dkv_models::explorer::{TRACES, guide, saved_paths};
use dkv_models::inputs::budgets::Budget;
use dkv_models::properties::{CONVERGENCE, STEPWISE};
use dkv_models::suite::auxiliary;
use serde_json::Value;

use crate::kit::browser::{Browser, PAGE_TIMEOUT};
use crate::kit::guard::Guard;
use crate::kit::http::http;
use crate::kit::turns::take_turn;

/// A bug, the configuration that shows it, and the property that it breaks.
const BUG: &str = "vote-not-written";
const CONFIGURATION: &str = "quick-election";
const PROPERTY: &str = "vote_stability";

/// Runs the tests one at a time, because two of them could otherwise choose the same free port.
fn run_alone() -> File {
    take_turn("explorer")
}

/// A port that is free at this moment.
fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
    listener.local_addr().expect("the listener is bound").port()
}

/// Repeats `attempt` until it returns a value. Fails after [`PAGE_TIMEOUT`].
fn await_some<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = attempt() {
            return found;
        }
        assert!(start.elapsed() < PAGE_TIMEOUT, "timed out after {PAGE_TIMEOUT:?}: {what}");
        std::thread::yield_now();
    }
}

fn get(port: u16, path: &str) -> Value {
    let response = http(port, &format!("GET {path}"), "", "");
    let status = response.status;
    let body = response.text();
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap_or_else(|error| panic!("{path}: {error} in {body}"))
}

/// Starts an Explorer with [`BUG`]. Returns the process, its port, and the choices that lead to the violation.
fn explore() -> (Guard, u16, Vec<String>) {
    explore_with(&[CONFIGURATION, "--bug", BUG], BUG)
}

/// Like [`explore`], with other arguments. The choices come from the link that the Explorer prints for `bug`.
fn explore_with(arguments: &[&str], bug: &str) -> (Guard, u16, Vec<String>) {
    let (process, port, link) =
        serve(arguments, |line| line.starts_with(&format!("{bug} ")) || line.contains(" saved trace"));
    let (_, choices) = link.split_once("/#/steps/").expect("the link leads to a step");
    let choices: Vec<String> = choices.split('/').map(str::to_owned).collect();
    assert!(choices.len() > 5, "{link}");
    (process, port, choices)
}

/// Starts an Explorer, and waits until it listens. Returns the process, its port, and the line that `is_link` accepts.
fn serve(arguments: &[&str], is_link: impl Fn(&String) -> bool) -> (Guard, u16, String) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_dkv-models"))
        .args([&["explore", "--address", "localhost:0"], arguments].concat())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let output = BufReader::new(child.stdout.take().expect("the output is piped"));
    let process = Guard(child);
    let link = output
        .lines()
        .map(|line| line.expect("the output is UTF-8"))
        .find(is_link)
        .expect("the Explorer prints a link");
    let port = link.rsplit(':').next().and_then(|rest| rest.split('/').next()?.parse().ok());
    let port: u16 = port.filter(|port| *port > 0).unwrap_or_else(|| panic!("no port in {link}"));
    await_some("the Explorer listens", || TcpStream::connect(("localhost", port)).ok());
    (process, port, link)
}

#[test]
fn it_serves_on_when_nobody_reads_what_it_prints() {
    let _turn = run_alone();
    let port = free_port();
    let child = Command::new(env!("CARGO_BIN_EXE_dkv-models"))
        .args(["explore", "quick", "--address", &format!("127.0.0.1:{port}")])
        .stdout(Stdio::piped())
        .spawn();
    let mut process = Guard(child.expect("the program starts"));
    drop(process.0.stdout.take());
    await_some("the Explorer listens", || TcpStream::connect(("127.0.0.1", port)).ok());
}

#[test]
fn links_lead_to_what_is_served_and_commands_to_the_rest() {
    let address = "127.0.0.1:3000".parse().expect("the address is valid");
    let guide_text =
        |name: &str, bug| guide(&named(name).expect("the configuration exists"), bug, address).join("\n");
    let here = guide_text(CONFIGURATION, Some(Bug::VoteNotWritten));
    let without = guide_text(CONFIGURATION, None);
    assert!(here.contains("http://127.0.0.1:3000/#/steps/0/"), "{here}");
    assert!(without.contains("quick-election at http://127.0.0.1:3000"), "{without}");
    assert!(!without.contains("/#/steps"), "without the bug there is no violation to link to: {without}");
    let elsewhere = guide_text("quick", Some(Bug::VoteNotWritten));
    assert!(elsewhere.contains("needs quick-election with its default budgets"), "{elsewhere}");
    assert!(!elsewhere.contains("/#/steps"), "{elsewhere}");
    // A link names each step by its position among the enabled actions, and a larger budget enables more actions.
    let wider = named(CONFIGURATION).and_then(|configuration| configuration.with(Budget::Reads, 1).ok());
    let wider = guide(&wider.expect("the budget is valid"), Some(Bug::VoteNotWritten), address).join("\n");
    assert!(wider.contains("with its default budgets") && !wider.contains("/#/steps"), "{wider}");
    let simulated = guide_text("replication", Some(Bug::StaleAcknowledgement));
    assert!(simulated.contains("`cargo model replay stale-acknowledgement`"), "{simulated}");
}

#[test]
fn without_a_bug_there_is_a_link_to_every_kept_path() {
    let _turn = run_alone();
    let (_explorer, port, choices) = explore_with(&["quick"], BUG);
    let initial_states = get(port, "/.states");
    let initial_states = initial_states.as_array().expect("the value is a list");
    let saved = saved_paths(Path::new(TRACES)).expect("the saved traces are readable");
    assert!(
        initial_states.len() == saved.len() && saved.len() > 90,
        "{} of {}",
        initial_states.len(),
        saved.len()
    );

    let (last, before) = choices.split_last().expect("the path has steps");
    let steps = get(port, &format!("/.states/{}", before.join("/")));
    let step = &steps.as_array().expect("the value is a list")
        [last.parse::<usize>().expect("the choice is an index")];
    for field in ["outcome", "state", "svg"] {
        let text = step[field].as_str().expect("the field is a string");
        assert!(text.contains(&format!("VIOLATED {PROPERTY}")), "{field}: {text}");
    }
}

#[test]
#[ignore = "gate"]
fn the_link_of_a_shard_bug_leads_to_its_violation() {
    let _turn = run_alone();
    let bug = "finish-ignores-index";
    let (_explorer, port, choices) = explore_with(&["--bug", bug], bug);
    let (_, before) = choices.split_last().expect("the path has steps");
    let successors = get(port, &format!("/.states/{}", before.join("/"))).to_string();
    assert!(successors.contains("VIOLATED all_or_nothing"), "{successors}");
}

#[test]
fn the_link_of_a_takeover_bug_leads_to_its_violation() {
    let _turn = run_alone();
    let bug = "switch-while-behind";
    let (_explorer, port, choices) = explore_with(&["--bug", bug], bug);
    let (_, before) = choices.split_last().expect("the path has steps");
    let successors = get(port, &format!("/.states/{}", before.join("/"))).to_string();
    for text in ["VIOLATED no_write_lost", "alarms [fence 1.1]", "the leader commits `Switch 1"] {
        assert!(successors.contains(text), "{text} is not in {successors}");
    }
}

#[test]
fn it_speaks_http() {
    let _turn = run_alone();
    let (_explorer, port, choices) = explore();

    let status = get(port, "/.status");
    let properties: Vec<&str> = status["properties"]
        .as_array()
        .expect("the value is a list")
        .iter()
        .filter_map(|property| property[1].as_str())
        .collect();
    for name in [PROPERTY, "election_safety", "no_panic", "healed_replicas_converge"] {
        assert!(properties.contains(&name), "{name} is not among {properties:?}");
    }

    let first = get(port, "/.states/0");
    let first = first.as_array().expect("the value is a list");
    assert!(!first.is_empty());
    for step in first {
        let text =
            |field: &str| step[field].as_str().unwrap_or_else(|| panic!("no {field} in {step}")).to_owned();
        assert!(text("action").parse::<dkv_models::inputs::actions::Action>().is_ok(), "{step}");
        assert!(text("state").starts_with("n0"), "{step}");
        let holds = text("outcome");
        let (_, holds) = holds.split_once("every property holds:").unwrap_or_else(|| panic!("{step}"));
        for name in STEPWISE.into_iter().chain([CONVERGENCE]) {
            assert!(holds.contains(name), "there is no verdict on {name} in {holds}");
        }
        assert!(text("svg").starts_with("<svg") && text("svg").ends_with("</svg>"), "{step}");
    }

    let (last, before) = choices.split_last().expect("the path has steps");
    let steps = get(port, &format!("/.states/{}", before.join("/")));
    let step = steps
        .as_array()
        .and_then(|steps| steps.iter().find(|step| step["actionIndex"].as_u64() == last.parse().ok()))
        .unwrap_or_else(|| panic!("no step {last} among {steps}"));
    for field in ["outcome", "state", "svg"] {
        let text = step[field].as_str().expect("the field is a string");
        assert!(text.contains(&format!("VIOLATED {PROPERTY}")), "{field}: {text}");
    }

    let status = http(port, "GET /.states/0/999", "", "").status;
    assert_eq!(status, 404, "there is no such step");

    // A full search reports the same property as violated. It may find other violations too.
    let status = http(port, "POST /.runtocompletion", "", "").status;
    assert_eq!(status, 200);
    await_some("the violation is found", || {
        let status = get(port, "/.status");
        let properties = status["properties"].as_array().expect("the value is a list");
        properties.iter().find(|property| property[1] == PROPERTY)?[2].as_str().map(str::to_owned)
    });
}

#[test]
fn actors_commit_while_one_is_cut_off_and_heal() {
    let _turn = run_alone();
    let (_explorer, port, _) = serve(&["actors"], |line| line.starts_with("actors at "));
    let mut path = "/.states/0".to_owned();
    let mut take = |action: &str, expected: &[&str]| {
        let steps = get(port, &path);
        let step =
            steps.as_array().expect("the value is a list").iter().find(|step| step["action"] == action);
        let step = step.unwrap_or_else(|| panic!("no `{action}` among {steps}"));
        let state = step["state"].as_str().expect("the field is a string").to_owned();
        for line in expected.iter().chain(&["every property holds:"]) {
            assert!(
                state.lines().any(|shown| shown.trim() == *line),
                "after `{action}` no `{line}` in\n{state}"
            );
        }
        path = format!("{path}/{}", step["actionIndex"]);
        (state, step["svg"].as_str().expect("the field is a string").to_owned())
    };
    take("propose a at n0", &["n0→n2: Append(0@0 +[1@1=a] c0)", "n0 prefix=0 known=0 tail=[1@1=a]"]);
    take("partition n2", &["cut: n0↛n2 n1↛n2 n2↛n0 n2↛n1", "spent: 1 proposals, 1 partitions"]);
    take("deliver n0→n1 Append(0@0 +[1@1=a] c0)", &["committed: []"]);
    take("deliver n1→n0 Accepted(1)", &["committed: [1@1=a]", "n1 prefix=1 known=0 tail=[]"]);
    let (state, svg) = take("heal", &["n2 prefix=0 known=0 tail=[]"]);
    assert!(
        !state.contains("cut:") && !state.contains("n0→n2"),
        "the packets on a cut link are lost: {state}"
    );
    assert_eq!(svg.matches("marker-end").count(), 2, "an arrow for each packet that arrived: {svg}");
}

#[test]
fn a_server_on_disk_heals_by_a_copy() {
    let _turn = run_alone();
    let (_explorer, port, _) = serve(&["servers-copy"], |line| line.starts_with("servers-copy at "));
    let mut path = "/.states/0".to_owned();
    let mut taken = Vec::new();
    let mut last = Value::Null;
    for action in ["partition n3", "propose put k=1 at n1", "heal", "fire Heartbeat of n1"] {
        // The action, and then all deliveries.
        for prefix in [action].into_iter().chain(std::iter::repeat("deliver ")) {
            let steps = get(port, &path);
            let is_wanted =
                |step: &&Value| step["action"].as_str().is_some_and(|text| text.starts_with(prefix));
            let Some(step) = steps.as_array().expect("the value is a list").iter().find(is_wanted) else {
                assert_ne!(prefix, action, "{steps}");
                break;
            };
            path = format!("{path}/{}", step["actionIndex"]);
            taken.push(step["action"].clone());
            last = step.clone();
        }
    }
    assert!(taken.contains(&"deliver n3→n1 FetchRows".into()), "{taken:?}");
    let state = last["state"].as_str().expect("the field is a string");
    let svg = last["svg"].as_str().expect("the field is a string");
    assert!(state.lines().any(|line| line.starts_with("  n3 k=1 ") && line.contains(" copied ")), "{state}");
    assert!(
        state.contains("every property holds:") && svg.contains(">n3<") && svg.contains(">Rows<"),
        "{state}{svg}"
    );
}

#[test]
fn every_configuration_of_whole_servers_opens() {
    let _turn = run_alone();
    for model in auxiliary::ALL.iter().filter(|model| model.model() == "servers") {
        let (_explorer, port, _) =
            serve(&[model.name], |line| line.starts_with(&format!("{} at ", model.name)));
        let status = get(port, "/.status").to_string();
        let steps = get(port, "/.states/0").to_string();
        assert!(status.contains(NEVER_LOST) && status.contains(CONVERGES), "{status}");
        assert!(steps.contains("partition n1") && steps.contains("propose "), "{steps}");
    }
}

#[test]
fn the_default_page_lets_a_person_propose_partition_and_heal() {
    let _turn = run_alone();
    let Some(browser) = Browser::start() else { return };
    let (_explorer, port, _) = serve(&[], |line| line.starts_with("actors-conflict-wide at "));
    browser.open(&format!("http://localhost:{port}/#/steps/0"));
    browser.await_text(&format!("Always {NEVER_LOST}"));
    browser.await_text(&format!("Always {CONVERGES}"));
    let take = |action: &str, expected: &str| {
        let choices = "//h2[.='Next Action Choices']/following-sibling::ul[1]";
        let link = format!("({choices}//a[contains(., '{action}')])[1]");
        browser.await_true(&format!("document.evaluate(\"{link}\", document).iterateNext() !== null"));
        browser.click(&link);
        browser.await_text(expected);
    };
    take("propose a at n0", "spent: 1 proposals, 0 partitions");
    take("partition n2", "cut: n0↛n2");
    take("deliver n0→n1", "n1→n0: Accepted(1)");
    take("deliver n1→n0", "n0 k=a applied=1");
    take("heal", "n2 empty applied=0");
    browser.await_true("!document.body.innerText.includes('cut: n0↛n2')");
    browser.await_text("every property holds");
}

#[test]
#[ignore = "gate"]
fn a_person_sees_actors_take_a_step_that_the_abstract_cluster_does_not_have() {
    let _turn = run_alone();
    let Some(browser) = Browser::start() else { return };
    let bug = Bug::ConflictKept.name();
    let (_explorer, port, choices) =
        explore_with(&["actors-quick", "--bug", bug, "--property", REFINES], bug);
    browser.open(&format!("http://localhost:{port}/#/steps/{}", choices.join("/")));
    browser.await_text(&format!("VIOLATED {REFINES}"));
    browser.await_text("commits a value that no majority holds");
}

/// The command, the clicks and the expected texts come from the page.
#[test]
fn the_steps_of_the_tutorial_lead_to_the_bug() {
    let page = include_str!("../../../docs/start/tutorial.md");
    let arguments = |command: &str| {
        let (_, rest) =
            page.split_once(&format!("cargo model {command} ")).expect("the page has the command");
        Vec::from_iter(rest.split(['\n', '`']).next().unwrap_or_default().split(' '))
    };
    let replay =
        Command::new(env!("CARGO_BIN_EXE_dkv-models")).arg("replay").args(arguments("replay")).output();
    assert!(replay.expect("the program starts").status.success());

    let _turn = run_alone();
    let Some(browser) = Browser::start() else { return };
    let (_explorer, port, choices) = explore_with(&arguments("explore"), BUG);
    browser.open(&format!("http://localhost:{port}/#/steps/{}", choices.join("/")));
    let steps = ["\n1. ", "\n2. ", "\n3. "].map(|number| {
        let (_, rest) = page.split_once(number).expect("the page has the step");
        let lines = rest.lines().enumerate().take_while(|(at, line)| *at == 0 || line.starts_with(' '));
        lines.map(|(_, line)| line).collect::<String>()
    });
    for step in steps {
        let spans = Vec::from_iter(step.split('`').skip(1).step_by(2));
        if let Some(heading) = step.split("**").nth(1) {
            let list = format!("//h2[.='{heading}']/following-sibling::*[self::ul or self::ol][1]");
            let link = format!("({list}//a[contains(., '{}')])[1]", spans[0]);
            browser.await_true(&format!("document.evaluate(\"{link}\", document).iterateNext() !== null"));
            browser.click(&link);
        }
        browser.await_text(spans.last().expect("the step names what it shows"));
    }
    browser.await_true("!document.body.innerText.includes('VIOLATED later')");
}

#[test]
#[ignore = "gate"]
fn a_person_sees_a_bug_in_a_browser() {
    let _turn = run_alone();
    let Some(browser) = Browser::start() else { return };
    let (_explorer, port, choices) = explore();

    browser.open(&format!("http://localhost:{port}/#/steps/0"));
    browser.await_text(&format!("Always {PROPERTY}"));
    browser.await_text("Next Action Choices");
    // The first such link below that heading.
    browser.click(
        "(//h2[.='Next Action Choices']/following-sibling::ul[1]//a[contains(., 'fire Election of n0')])[1]",
    );
    browser.await_text("n0@1 pre-candidate");
    browser.await_text("every property holds");
    let fragment = browser.run("return window.location.hash");
    assert!(fragment.as_str().is_some_and(|hash| hash.starts_with("#/steps/0/")), "{fragment}");

    browser.open(&format!("http://localhost:{port}/#/steps/{}", choices.join("/")));
    browser.await_text(&format!("VIOLATED {PROPERTY}"));
    let arrows = browser.run("return document.querySelectorAll('svg line[marker-end]').length");
    assert!(arrows.as_u64().is_some_and(|arrows| arrows >= 2), "{arrows} messages in the diagram");
}
