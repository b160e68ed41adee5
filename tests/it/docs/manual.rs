//! The manual lists exactly the metrics and gRPC methods that dkv has, and names only commands and flags that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{env, fs};

use crate::kit::documents::{assert_generated, read};
use crate::kit::{Member, Scratch};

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
    let documented = BTreeSet::from_iter(documented);
    let actual = BTreeSet::from_iter(actual);
    let missing: Vec<_> = actual.difference(&documented).collect();
    let unknown: Vec<_> = documented.difference(&actual).collect();
    assert!(missing.is_empty() && unknown.is_empty(), "{page} lacks {missing:?}, and dkv lacks {unknown:?}");
}

/// The type and the help of each metric of a single member that leads.
fn metrics(name: &str, flags: &[&str]) -> BTreeMap<String, (String, String)> {
    let scratch = Scratch::new(name);
    let member = Member::alone(&scratch.join("member"), flags);
    member.put("key", "value");
    let body = member.get("/metrics").text();
    let lines = |prefix| body.lines().filter_map(move |line| line.strip_prefix(prefix)?.split_once(' '));
    let both = lines("# TYPE ").zip(lines("# HELP "));
    both.map(|((name, kind), (_, help))| (name.to_owned(), (kind.to_owned(), help.to_owned()))).collect()
}

/// Only Linux has all metrics of the process.
#[cfg(target_os = "linux")]
#[test]
fn the_page_of_metrics_is_current() {
    let unsharded = metrics("manual-metrics", &[]);
    let mut sharded = metrics("manual-shards", &["--shards", "1"]);
    let absent = unsharded.keys().filter(|name| !sharded.contains_key(*name));
    let absent = Vec::from_iter(absent.map(|name| format!("`{name}`"))).join(", ");
    sharded.retain(|name, _| !unsharded.contains_key(name));
    let [all, added] = [&unsharded, &sharded].map(|metrics| {
        let rows = metrics.iter().map(|(name, (kind, help))| format!("| `{name}` | {kind} | {help} |\n"));
        format!("| Metric | Type | Meaning |\n|---|---|---|\n{}", rows.collect::<String>())
    });
    let page = format!(
        "<!-- Generated from the /metrics of two members by `UPDATE_GOLDENS=1 cargo test --test it manual::`. -->

# Metrics

[Monitoring](../operate/monitoring.md) says how to scrape these metrics, and which ones to alert on. A metric has etcd's
name if it has the same meaning. Labels give member ids in hexadecimal.

Every member counts the keys, leases and merges that it applies, so do not add those counters across members.

{all}
## Sharded clusters

The metrics of Raft, the store, the engine, the disk and the peers appear once for each replica on the member, with the
label `group`. Group 0 is the meta group. `To` and `From` are ids within the group.

A sharded member lacks {absent}. It adds:

{added}"
    );
    assert_generated("docs/reference/metrics.md", &page);

    let monitoring = read("docs/operate/monitoring.md");
    let words = monitoring.split(|character: char| !character.is_alphanumeric() && character != '_');
    for name in words.filter(|word| word.starts_with("etcd_") || word.starts_with("dkv_")) {
        assert!(
            unsharded.contains_key(name) || sharded.contains_key(name),
            "the metric {name} does not exist"
        );
    }
}

/// The uses of `dkv` in a text that name a command or a flag which the generated reference lacks.
fn unknown_commands(text: &str, reference: &str) -> Vec<String> {
    let section = |command: &str| reference.split(&format!("\n### {command}\n")).nth(1)?.split("\n##").next();
    let connection = reference.split("\n## ").nth(1).expect("the connection flags come first");
    let text = text.replace("\\\n", " ");
    let spans = text.lines().flat_map(|line| code_spans(line).chain([line.trim().trim_start_matches("$ ")]));
    let is_unknown = |usage: &&str| {
        let words =
            Vec::from_iter(usage.split_whitespace().take_while(|word| !["#", "&&", "|"].contains(word)));
        let known = (2..=3).rev().find_map(|count| section(&words.get(..count)?.join(" ")));
        let flags = || words.iter().filter(|word| word.starts_with("--") && **word != "--help");
        let has = |text: &str, flag: &str| {
            ["`", " ", "["].iter().any(|end| text.contains(&format!("| `{flag}{end}")))
        };
        match known {
            Some(known) => flags().any(|flag| !has(known, flag) && !has(connection, flag)),
            // Prose may start with the name too.
            None => words[1].starts_with(char::is_lowercase) && flags().next().is_some(),
        }
    };
    spans.filter(|span| span.starts_with("dkv ")).filter(is_unknown).map(str::to_owned).collect()
}

#[test]
fn the_manual_uses_only_commands_and_flags_that_exist() {
    let reference = read("docs/reference/commands.md");
    let mut unknown = unknown_commands(&read("README.md"), &reference);
    for folder in ["start", "operate", "scale", "reference", "internals", "deploy"] {
        let pages = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(folder));
        for page in pages.expect("the folder exists").flatten().map(|entry| entry.path()) {
            if page.extension().is_some_and(|extension| extension == "md") {
                unknown.extend(unknown_commands(
                    &fs::read_to_string(page).expect("the file is UTF-8"),
                    &reference,
                ));
            }
        }
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
    let sample =
        "Run `dkv get a --json`, `dkv get a --lease 1` or `dkv fetch --json`.\ndkv member add \\\n --spare";
    assert_eq!(unknown_commands(sample, &reference).len(), 3);
}

/// The server has no reflection service, so this test looks for the constant of each method in the router's source.
#[test]
fn the_api_page_has_every_routed_method() {
    let router = read("src/server/api/router.rs") + &read("src/server/api/auth/service.rs");
    let words: BTreeSet<_> = router.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)).collect();
    let constants = read("src/server/proto/generated/method.rs");
    let mut actual = BTreeSet::new();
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

#[test]
fn the_manual_describes_every_finding() {
    let page = read("docs/reference/findings.md");
    let of_doctor = read("src/cli/help/doctor.md");
    let mut severities = BTreeMap::new();
    for cells in rows(&page) {
        severities.extend(code_spans(cells[0]).map(|name| (name, cells[1])));
    }
    for problem in dkv::policy::health::Problem::ALL {
        match severities.remove(problem.name()) {
            Some(severity) => assert_eq!(severity, problem.severity().name(), "{problem}"),
            None => assert!(of_doctor.contains(&format!("`{problem}`")), "describe the finding {problem}"),
        }
    }
    assert!(severities.is_empty(), "there are no such findings: {severities:?}");
}
