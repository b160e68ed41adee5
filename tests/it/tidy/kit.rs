//! Checks that the integration tests share code only through `tests/it/kit`.

use std::collections::BTreeSet;

use super::{files, imports, part_of};

/// The kit itself, the tests that are frozen with their releases, and the checks that quote such code.
const EXEMPT: &[&str] = &["kit", "release", "tidy"];

/// What a file of tests takes from other places than the kit.
fn borrowings(text: &str) -> Vec<String> {
    let mut modules = BTreeSet::from_iter(imports::named_modules(text).into_iter().map(|(top, _)| top));
    modules.remove("kit");
    let mut found = Vec::from_iter(modules.iter().map(|module| format!("uses crate::{module}")));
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
        // At the top of a module, `super` is the crate.
        let is_top = [format!("tests/it/{module}.rs"), format!("tests/it/{module}/mod.rs")].contains(&name);
        let text = if is_top { text.replace("\nuse super::", "\nuse crate::") } else { text };
        violations.extend(borrowings(&text).iter().map(|borrowing| format!("{name} {borrowing}")));
    }
    assert!(violations.is_empty(), "move what tests share to tests/it/kit: {violations:#?}");
}

#[test]
fn the_checks_can_fail_on_borrowings() {
    assert_eq!(borrowings("use crate::{kit::Scratch, server::put};"), ["uses crate::server"]);
    assert_eq!(borrowings("fn f() { crate::doctor::start(env!(\"CARGO_BIN_EXE_dkv\")) }").len(), 2);
    assert!(borrowings("use crate::kit::{Scratch, eventually};").is_empty());
}
