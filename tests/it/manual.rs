//! The reference tables of the manual list exactly the flags, commands, metrics and gRPC methods that dkv has.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use crate::browser::request;
use crate::directory::Scratch;
use crate::formats::read;
use crate::member::Serve;
use crate::server::{free_port, succeed};

/// The text of a page between a `##` heading and the next one.
fn section(page: &str, heading: &str) -> String {
    let text = read(&format!("docs/{page}"));
    let found = text.split("\n## ").find_map(|part| part.strip_prefix(heading)?.strip_prefix('\n'));
    found.unwrap_or_else(|| panic!("{page} has no section {heading:?}")).to_owned()
}

/// The cells of every table row whose first cell starts with code.
fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = text.lines().filter(|line| line.starts_with("| `"));
    rows.map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
}

/// The parts of a text that are between backticks.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Maps each name in the first column of a table to the second column.
fn table(text: &str) -> BTreeMap<&str, &str> {
    let mut table = BTreeMap::new();
    for row in rows(text) {
        for name in code_spans(row[0]) {
            assert!(table.insert(name, row[1]).is_none(), "{name} is documented twice");
        }
    }
    table
}

fn assert_same_names<'a>(
    page: &str,
    documented: impl IntoIterator<Item = &'a str>,
    actual: impl IntoIterator<Item = &'a str>,
) {
    let (documented, actual) = (BTreeSet::from_iter(documented), BTreeSet::from_iter(actual));
    let missing: Vec<_> = actual.difference(&documented).collect();
    let unknown: Vec<_> = documented.difference(&actual).collect();
    assert!(missing.is_empty() && unknown.is_empty(), "{page} lacks {missing:?}, and dkv lacks {unknown:?}");
}

/// The entries below a heading in the help of a command such as `dkv member add`, each joined into one line.
fn help_entries(command: &str, heading: &str) -> Vec<String> {
    let help = succeed(Command::new(env!("CARGO_BIN_EXE_dkv")).args(command.split(' ').skip(1)).arg("-h"));
    // The top level has several headings for its commands.
    let is_heading = |line: &str| line.starts_with(heading.trim_end_matches(':')) && line.ends_with(':');
    let lines = help.lines().skip_while(|line| !is_heading(line)).filter(|line| !is_heading(line));
    let mut entries: Vec<String> = Vec::new();
    for line in lines.take_while(|line| line.is_empty() || line.starts_with(' ')) {
        match entries.last_mut() {
            Some(entry) if line.is_empty() || line.starts_with("        ") => entry.push_str(line),
            _ => entries.push(line.trim().to_owned()),
        }
    }
    entries
}

/// The flags of a command, with their defaults. A default that the help describes in words is `None`.
fn flags(command: &str) -> BTreeMap<String, Option<String>> {
    let entries = help_entries(command, "Options:");
    let flags = entries.iter().filter_map(|entry| {
        let name = entry.split([' ', '[']).find(|word| word.starts_with("--"))?;
        let default = entry.rsplit_once("[default: ").and_then(|(_, rest)| rest.split(']').next());
        Some((name.to_owned(), default.filter(|value| !value.contains(' ')).map(str::to_owned)))
    });
    flags.filter(|(name, _)| name != "--help").collect()
}

/// The commands at or below `command` that have no subcommands.
fn leaf_commands(command: &str) -> Vec<String> {
    let entries = help_entries(command, "Commands:");
    if entries.is_empty() {
        return vec![command.to_owned()];
    }
    let names = entries.iter().filter_map(|entry| entry.split(' ').next()).filter(|name| *name != "help");
    names.flat_map(|name| leaf_commands(&format!("{command} {name}"))).collect()
}

#[test]
fn the_configuration_page_has_every_flag_with_its_default() {
    let text = section("reference/configuration.md", "Flags");
    let (documented, actual) = (table(&text), flags("dkv serve"));
    assert_same_names("configuration.md", documented.keys().copied(), actual.keys().map(String::as_str));
    for (flag, default) in &actual {
        let cell = documented[flag.as_str()];
        match default {
            Some(default) => assert_eq!(code_spans(cell).next(), Some(default.as_str()), "{flag}"),
            None => assert!(cell.contains(' ') || cell == "none", "the help of {flag} has no default {cell}"),
        }
    }
}

#[test]
fn the_command_page_has_every_command_and_only_real_flags() {
    let text = read("docs/reference/cli.md");
    let mut documented = Vec::new();
    for row in rows(&text) {
        for usage in code_spans(row[0]).filter(|usage| usage.starts_with("dkv ")) {
            let words = usage.split(' ').take_while(|word| word.starts_with(char::is_lowercase));
            let command = words.collect::<Vec<_>>().join(" ");
            let flags = flags(&command);
            for flag in code_spans(row[1]).filter(|span| span.starts_with("--")) {
                assert!(flags.contains_key(flag), "{command} has no flag {flag}");
            }
            documented.push(command);
        }
    }
    let mut actual = leaf_commands("dkv");
    // This command has subcommands, but also runs without one.
    actual.push("dkv sim".to_owned());
    assert_same_names("cli.md", documented.iter().map(String::as_str), actual.iter().map(String::as_str));

    let text = section("reference/cli.md", "Run members");
    let usages = table(&text).into_keys().filter(|usage| usage.starts_with("--"));
    let documented = usages.filter_map(|usage| usage.split(' ').next());
    assert_same_names("cli.md", documented, flags("dkv up").keys().map(String::as_str));
}

#[test]
fn the_monitoring_page_has_every_metric_with_its_type() {
    let (scratch, port) = (Scratch::new("manual-metrics"), free_port());
    let cluster = format!("default=127.0.0.1:{}", free_port());
    let member = Serve::start(&scratch.0.join("member"), port, &["--initial-cluster", &cluster]);
    let member = member.unwrap_or_else(|(status, log)| panic!("{status}: {log}"));
    // Only a leader has all metrics.
    assert!((0..5).any(|_| member.asked(&["put", "key", "value"]).0), "the member did not become the leader");
    let (_, body) = request(port, "1.0", "GET", "/metrics", "").expect("the member serves its metrics");
    let actual: BTreeMap<_, _> =
        body.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();

    let text = section("operate/monitoring.md", "Metrics");
    let mut documented = table(&text);
    if cfg!(not(target_os = "linux")) {
        documented.retain(|name, _| {
            ![
                "process_resident_memory_bytes",
                "process_virtual_memory_bytes",
                "process_open_fds",
                "os_fd_used",
            ]
            .contains(name)
        });
    }
    assert_same_names("monitoring.md", documented.keys().copied(), actual.keys().copied());
    assert_eq!(documented, actual);

    let alerts = section("operate/monitoring.md", "Alerts");
    let words = alerts.split(|character: char| !character.is_alphanumeric() && character != '_');
    for name in words.filter(|word| word.starts_with("etcd_") || word.starts_with("dkv_")) {
        assert!(actual.contains_key(name), "an alert uses the unknown metric {name}");
    }
}

/// The server has no reflection service, so this test looks for the constant of each method in the router's source.
#[test]
fn the_api_page_has_every_routed_method() {
    let router = read("src/api/router.rs") + &read("src/api/auth/service.rs");
    let words: BTreeSet<_> = router.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)).collect();
    let (constants, mut actual) = (read("src/proto/generated/method.rs"), BTreeSet::new());
    for module in constants.split("pub mod ").skip(1) {
        let (service, body) = module.split_once(' ').expect("a module has a body");
        for constant in body.split("pub const ").skip(1).filter(|constant| !constant.starts_with("PREFIX")) {
            let (name, rest) = constant.split_once(':').expect("a constant has a type");
            let path = rest.split('"').nth(1).expect("a constant has a value");
            assert!(words.contains(&*format!("method::{service}::{name}")), "{path} is not routed");
            actual.insert(if service == "auth" {
                "Auth/"
            } else {
                path[1..].trim_start_matches("etcdserverpb.")
            });
        }
    }
    assert!(!router.contains("\"/"), "the router has a path that no .proto file defines");

    let served = section("reference/api.md", "Served calls");
    assert_same_names("api.md", table(&served).into_keys(), actual.iter().copied());
    for method in code_spans(&section("reference/api.md", "Calls that are not served")) {
        assert!(!actual.contains(method), "api.md says that {method} is not served");
    }
}
