//! Describes the interface of a binary as a set of facts, and compares it with the releases' frozen facts.
//!
//! A fact is one line, such as `get --json: .kvs[].key string`. The current binary must show every frozen
//! fact and may show more. With `DKV_FREEZE` set to the path of the latest release's binary, the tests survey
//! that binary and write the facts that it added to `tests/fixtures/VERSION/interface`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::{env, fs};

use serde_json::Value;

use super::fixtures::{RELEASES, Release, V0_1_0};
use super::program::{Member, Program, start};
use super::{json, read};

/// Some facts depend on timing, such as a request that times out in a torture run. A fact is frozen only if
/// this many surveys all show it. In a list that began with 0.1.0, it is missing only if none of this many
/// shows it. Later lists are surveyed once.
const SURVEYS: usize = 4;

/// Facts that start like these are never frozen. They need a fast machine, or a seed that reaches a situation.
const INCIDENTAL: &[&str] = &["history.jsonl: .lease_end", "sim links: .counts.", "sim shards: .counts."];

#[derive(Default)]
pub(super) struct Facts(BTreeSet<String>);

impl Facts {
    pub(super) fn add(&mut self, subject: &str, fact: &str) {
        self.0.insert(format!("{subject}: {fact}"));
    }

    /// Adds the path and type of every value in a JSON document. The type of `null` is unknown, so only its
    /// path counts. A key that is data, such as a member id or a sentence, becomes `*`.
    pub(super) fn add_json(&mut self, subject: &str, value: &Value) {
        self.add_value(subject, "", value);
    }

    fn add_value(&mut self, subject: &str, path: &str, value: &Value) {
        let kind = match value {
            Value::Null => "",
            Value::Bool(_) => " boolean",
            Value::Number(number) if number.is_f64() => " float",
            Value::Number(_) => " integer",
            Value::String(_) => " string",
            Value::Array(items) => {
                items.iter().for_each(|item| self.add_value(subject, &format!("{path}[]"), item));
                " array"
            }
            Value::Object(fields) => {
                for (key, field) in fields {
                    let is_data = key.contains(' ') || key.starts_with(|first: char| first.is_ascii_digit());
                    self.add_value(subject, &format!("{path}.{}", if is_data { "*" } else { key }), field);
                }
                " object"
            }
        };
        if !path.is_empty() {
            self.add(subject, &format!("{path}{kind}"));
        }
    }

    /// Adds the keys of a text with one JSON document on each line.
    pub(super) fn add_json_lines(&mut self, subject: &str, text: &[u8]) {
        for line in text.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")) {
            self.add_json(subject, &json(line));
        }
    }

    /// Runs a command, and adds its exit code and, with `--json`, the keys of its output.
    pub(super) fn add_run(&mut self, dkv: &Program, subject: &str, line: &str) -> Output {
        let output = dkv.run(line);
        self.add_output(subject, line, &output);
        output
    }

    /// Like [`Facts::add_run`], for a command that the caller has run.
    pub(super) fn add_output(&mut self, subject: &str, line: &str, output: &Output) {
        self.add(subject, &format!("exit code {}", output.status.code().unwrap_or(-1)));
        if line.contains("--json") {
            self.add_json_lines(subject, &output.stdout);
        }
        // The test harness shows this only if the test fails.
        eprint!("dkv {line}: {}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    }

    /// Like [`Facts::add_run`], for pairs of a subject and a client command that goes to `member`.
    pub(super) fn add_requests(&mut self, dkv: &Program, member: &Member, requests: &[(&str, &str)]) {
        for (subject, line) in requests {
            self.add_run(dkv, subject, &format!("{line} --endpoints {}", member.endpoint()));
        }
    }

    /// Adds the keys of the first event that a `watch` command prints.
    pub(super) fn add_watch(&mut self, dkv: &Program, member: &Member, line: &str) {
        let mut watch = dkv.command(&format!("{line} --endpoints {}", member.endpoint()));
        let (_process, event) = start(&mut watch, "").expect("the watch prints an event");
        self.add_json("watch", &json(event.as_bytes()));
    }

    /// Whether it has this fact, or the same JSON path with a type.
    fn covers(&self, fact: &str) -> bool {
        let typed = |kind| self.0.contains(&format!("{fact} {kind}"));
        self.0.contains(fact)
            || ["boolean", "float", "integer", "string", "array", "object"].into_iter().any(typed)
    }
}

/// Asserts that `survey` finds every fact of the frozen list `name` in the current binary.
pub(super) fn assert_covers(name: &str, survey: fn(&Program, &mut Facts)) {
    let observe = |dkv: Program| {
        let mut facts = Facts::default();
        survey(&dkv, &mut facts);
        facts
    };
    if let Some(binary) = env::var_os("DKV_FREEZE") {
        let release = || Program::at(Path::new(&binary), name);
        let [earlier @ .., latest] = RELEASES;
        assert_eq!(release().succeed("--version"), format!("dkv {}\n", latest.0).as_bytes());
        let known = listed(&earlier, name);
        let all: Vec<_> = (0..SURVEYS).map(|_| observe(release())).collect();
        let stable = all[0].0.iter().filter(|fact| all.iter().all(|facts| facts.covers(fact)));
        let stable = stable.filter(|fact| !INCIDENTAL.iter().any(|start| fact.starts_with(start)));
        let text: String =
            stable.filter(|fact| !known.contains(fact)).map(|fact| format!("{fact}\n")).collect();
        if !text.is_empty() {
            fs::write(list(latest, name), text).unwrap_or_else(|error| panic!("{name}: {error}"));
        }
        return;
    }
    let mut missing = frozen(name);
    let surveys = if list(V0_1_0, name).exists() { SURVEYS } else { 1 };
    for _ in 0..surveys {
        let facts = observe(Program::current(name));
        missing.retain(|fact| !facts.covers(fact));
        if missing.is_empty() {
            return;
        }
    }
    panic!("a release has these, and this build does not:\n{}", missing.join("\n"));
}

/// Asserts that a JSON document has every key of the frozen list `name`. It serves a command that is too slow
/// to run a second time, and that another test already runs.
pub(crate) fn assert_keys_remain(name: &str, document: &Value) {
    let mut facts = Facts::default();
    facts.add_json(name, document);
    let frozen = frozen(name);
    let missing: Vec<_> = frozen.iter().filter(|fact| !facts.covers(fact)).collect();
    assert!(missing.is_empty(), "a release has these, and this build does not: {missing:#?}");
}

fn list(release: Release, name: &str) -> PathBuf {
    release.fixture(&format!("interface/{name}.txt"))
}

/// The facts that these releases added to a list.
fn listed(releases: &[Release], name: &str) -> Vec<String> {
    let files = releases.iter().map(|release| list(*release, name)).filter(|file| file.exists());
    let text: Vec<_> = files.flat_map(|file| read(&file)).collect();
    String::from_utf8_lossy(&text).lines().map(str::to_owned).collect()
}

fn frozen(name: &str) -> Vec<String> {
    let facts = listed(&RELEASES, name);
    assert!(!facts.is_empty(), "the list {name} is empty");
    facts
}

#[test]
fn a_renamed_or_retyped_key_is_not_covered() {
    let mut facts = Facts::default();
    facts.add_json("get", &json(br#"{"kvs": [{"key": "a"}], "leader": 1, "peers": {"2": null}}"#));
    for fact in ["get: .kvs[].key string", "get: .leader", "get: .peers.*"] {
        assert!(facts.covers(fact), "{fact}");
    }
    for fact in ["get: .kvs[].name string", "get: .leader string", "get: .peers.* integer", "put: .leader"] {
        assert!(!facts.covers(fact), "{fact}");
    }
}
