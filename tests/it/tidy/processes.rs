//! Checks that tests start programs only through `programs.rs`, and that a member starts only supervised threads.

use super::{files, library};

/// The folders of all tests that `cargo test` runs.
pub(super) const TESTS: &[&str] = &["tests/it", "models/tests", "proofs/tests", "proofs/conformance/tests"];

/// The code that runs in a member.
const MEMBER: &[&str] = &[
    "src/server/api/",
    "src/cli/log.rs",
    "src/cli/commands/serve/",
    "src/cli/service.rs",
    "src/server/embed/",
    "src/server/node/",
    "src/server/tls/",
];

/// The lines that create a `process::Command` for anything but cargo, a program that it has built, or the test itself.
fn unchecked_programs(text: &str) -> Vec<&str> {
    let is_import =
        |line: &&str| line.starts_with("use std::process::") || line.starts_with("use tokio::process::");
    // The state machine has a `Command` too.
    let imports_command = text.lines().filter(is_import).any(|line| line.contains("Command"));
    let is_unchecked = |line: &&str| {
        let Some((before, argument)) = line.split_once("Command::new(") else { return false };
        let is_process = before.ends_with("process::") || (imports_command && !before.ends_with("::"));
        let is_built =
            ["env!(\"CARGO", "dkv_path()", "env::current_exe()"].iter().any(|it| argument.starts_with(it));
        is_process && !is_built
    };
    text.lines().filter(is_unchecked).map(str::trim).collect()
}

#[test]
fn tests_start_other_programs_in_one_way() {
    for (name, text) in files(TESTS, "rs") {
        if !["tests/it/kit/programs.rs", "tests/it/tidy/processes.rs"].contains(&name.as_str()) {
            let lines = unchecked_programs(&text);
            assert!(lines.is_empty(), "{name} must use tests/it/kit/programs.rs: {lines:#?}");
        }
    }
}

/// The lines that start a thread, or a runtime's threads, without a supervisor.
fn unsupervised_threads(text: &str) -> Vec<&str> {
    let shipped = text.split("#[cfg(test)]").next().unwrap_or_default();
    let mut starts = vec!["thread::spawn", "thread::Builder", "thread::scope"];
    if !shipped.contains(".on_thread_start(threads::inheritance())") {
        starts.extend(["new_current_thread", "new_multi_thread"]);
    }
    shipped.lines().filter(|line| starts.iter().any(|start| line.contains(start))).map(str::trim).collect()
}

#[test]
fn a_member_starts_only_supervised_threads() {
    for (name, text) in library("src") {
        if MEMBER.iter().any(|prefix| name.starts_with(prefix)) {
            let lines = unsupervised_threads(&text);
            assert!(lines.is_empty(), "{name} must use src/server/threads.rs: {lines:#?}");
        }
    }
}

/// The clients of outside services, and the readers of their answers. A panic there does not stop the member, so the code
/// behind their boundaries must touch neither the store nor the log.
const CONFINED: &[&str] = &[
    "src/cli/commands/serve/kubernetes.rs",
    "src/server/api/geo/remote.rs",
    "src/server/api/observe/spans/export.rs",
    "src/server/api/source/etcd.rs",
    "src/server/api/takeover/copy.rs",
    "src/server/node/backups/s3/mod.rs",
    "src/server/node/backups/target.rs",
];

#[test]
fn only_the_clients_of_outside_services_confine_their_panics() {
    let confines = |(_, text): &(String, String)| text.contains("Boundary::new(");
    let mut found = Vec::from_iter(library("src").into_iter().filter(confines).map(|(name, _)| name));
    found.sort();
    assert_eq!(found, CONFINED, "read decision 0042 before you change this list");
}

#[test]
fn the_checks_can_fail_on_programs_and_threads() {
    let imported = "use std::process::{Child, Command};\nCommand::new(name)\nkv::Command::new(op)";
    assert_eq!(unchecked_programs(imported), ["Command::new(name)"]);
    assert_eq!(unchecked_programs("std::process::Command::new(\"etcd\")").len(), 1);
    assert!(unchecked_programs("Command::new(op)\nprocess::Command::new(env!(\"CARGO\"))").is_empty());
    assert_eq!(unsupervised_threads("thread::spawn(f)\nBuilder::new_current_thread()").len(), 2);
    assert!(unsupervised_threads("threads::spawn(name, f)\n#[cfg(test)]\nthread::spawn(f)").is_empty());
}
