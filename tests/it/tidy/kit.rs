//! Checks that the integration tests mirror `src`, and share code only through `tests/it/kit`.

use std::collections::BTreeSet;

use super::{FOLDERS, files, imports, part_of, root};

/// The folders of `tests/it` that have no counterpart in `src`.
const OWN_FOLDERS: &[&str] = &["applications", "docs", "harness", "kit", "release", "tidy"];

/// The kit itself, the tests that are frozen with their releases, and the checks that quote such code.
const EXEMPT: &[&str] = &["kit", "release", "tidy"];

/// The folders that only group tests. Every other module directly in one of them, or in the crate, is a suite. Only the
/// files of one suite may use each other.
const GROUPS: &[&str] = &[
    "cli",
    "cli/settings",
    "core",
    "core/raft",
    "docs",
    "harness",
    "lab",
    "server",
    "server/api",
    "server/api/auth",
    "server/embed",
    "server/node",
    "server/node/membership",
    "server/node/shards",
    "server/node/storage",
    "server/node/transport",
    "server/tls",
    "sim",
];

#[test]
fn the_tests_have_the_folders_of_the_source() {
    let tests = files(&["tests/it"], "rs");
    let found = BTreeSet::from_iter(tests.iter().filter_map(|(name, _)| name.split('/').nth(2)));
    let mut expected = BTreeSet::from(["main.rs"]);
    expected.extend(FOLDERS.iter().map(|(folder, _)| *folder));
    expected.extend(OWN_FOLDERS);
    assert_eq!(found, expected, "a test goes into the folder of the code that it tests");
}

#[test]
fn a_module_with_a_folder_is_its_mod_file() {
    for (name, _) in files(&["tests/it"], "rs") {
        let folder = name.trim_end_matches(".rs");
        assert!(!root().join(folder).is_dir(), "move {name} to {folder}/mod.rs");
    }
}

/// How many times `super` can be applied in a file before the path leaves the file's suite.
fn depth_in_suite(name: &str) -> usize {
    let file = name.strip_prefix("tests/it/").expect("the file is in the folder");
    let module = Vec::from_iter(file.trim_end_matches(".rs").trim_end_matches("/mod").split('/'));
    let ancestors = (1..module.len()).map(|length| module[..length].join("/"));
    ancestors.filter(|ancestor| !GROUPS.contains(&ancestor.as_str())).count()
}

/// What a file of tests takes from other places than the kit and its own suite.
fn borrowings(name: &str, text: &str) -> Vec<String> {
    // The path that leaves the suite counts as one from the crate. An inline module may import its own file.
    let way_out = "super::".repeat(depth_in_suite(name) + 1);
    let text = text.replace("    use super::*;", "").replace(&way_out, "crate::");
    let mut modules = BTreeSet::from_iter(imports::named_modules(&text).into_iter().map(|(top, _)| top));
    modules.remove("kit");
    let mut found = Vec::from_iter(modules.iter().map(|module| format!("uses {module}")));
    if text.contains("crate::*") {
        found.push("uses all of a module outside its suite".to_owned());
    }
    if text.contains("CARGO_BIN_EXE_dkv") {
        found.push("names the binary".to_owned());
    }
    found
}

#[test]
fn tests_import_from_the_kit_and_not_from_each_other() {
    let mut violations = Vec::new();
    for (name, text) in files(&["tests/it"], "rs") {
        let module = part_of(&name, "tests/it/").expect("the file is in the folder");
        if EXEMPT.contains(&module) {
            continue;
        }
        violations.extend(borrowings(&name, &text).iter().map(|borrowing| format!("{name} {borrowing}")));
    }
    assert!(violations.is_empty(), "move what tests share to tests/it/kit: {violations:#?}");
}

#[test]
fn the_checks_can_fail_on_borrowings() {
    let lone = "tests/it/server/api/leases.rs";
    assert_eq!(borrowings(lone, "use crate::{kit::Scratch, server::put};"), ["uses server"]);
    assert_eq!(borrowings(lone, "fn f() { crate::doctor::start(env!(\"CARGO_BIN_EXE_dkv\")) }").len(), 2);
    assert!(borrowings(lone, "use crate::kit::{Scratch, eventually};").is_empty());
    assert_eq!(borrowings(lone, "fn f() { super::locks::start() }"), ["uses locks"]);
    assert_eq!(borrowings(lone, "use super::*;").len(), 1);

    let in_suite = "tests/it/server/api/watch/previous.rs";
    assert!(borrowings(in_suite, "use super::start;").is_empty());
    assert_eq!(borrowings(in_suite, "use super::super::locks::start;"), ["uses locks"]);
    assert_eq!(borrowings("tests/it/server/api/watch/mod.rs", "use super::locks::start;"), ["uses locks"]);
}
