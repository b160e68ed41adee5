//! The imports of `models/src` have no cycle, neither between folders nor between files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The folders from the bottom up. A folder may import only from the folders before it.
const LAYERS: &[&str] = &[
    "support",
    "search",
    "inputs",
    "bugs",
    "properties",
    "configurations",
    "cluster",
    "direct",
    "checker",
    "refinement",
    "actors",
    "servers",
    "store",
    "host",
    "machine",
    "engine",
    "shard",
    "geo",
    "auth",
    "takeover",
    "policy",
    "suite",
    "explorer",
    "bug_search",
    "cli",
];

/// The text of each file, by its module path.
type Sources = BTreeMap<String, String>;

/// Reads the modules below `folder`, without the two crate roots.
fn read(folder: &Path, module: &str, sources: &mut Sources) {
    for entry in fs::read_dir(folder).expect("the folder is readable") {
        let path = entry.expect("the folder is readable").path();
        let stem = path.file_stem().and_then(|stem| stem.to_str()).expect("file names are UTF-8");
        let name = if stem == "mod" { module.to_owned() } else { join(module, stem) };
        let is_rust = path.extension().is_some_and(|extension| extension == "rs");
        if path.is_dir() {
            read(&path, &name, sources);
        } else if is_rust && name != "lib" && name != "main" {
            sources.insert(name, fs::read_to_string(&path).expect("the file is readable"));
        }
    }
}

fn join(module: &str, name: &str) -> String {
    if module.is_empty() { name.to_owned() } else { format!("{module}::{name}") }
}

fn parent(module: &str) -> &str {
    module.rsplit_once("::").map_or("", |(parent, _)| parent)
}

/// The paths that start with `crate`, `dkv_models` or `super` in the code of a module, made absolute and with
/// their braces expanded. Comments and unit tests are skipped.
fn paths(module: &str, text: &str) -> Vec<String> {
    let code = text.split("#[cfg(test)]").next().unwrap_or_default().lines();
    let code: Vec<_> = code.filter(|line| !line.trim_start().starts_with("//")).collect();
    let mut prefixes = Vec::<String>::new();
    let mut word = String::new();
    let mut found = Vec::new();
    for character in code.join("\n").chars() {
        if character.is_alphanumeric() || "_:".contains(character) {
            word.push(character);
            continue;
        }
        let path = prefixes.last().cloned().unwrap_or_default() + &word;
        match character {
            '{' => prefixes.push(if word.ends_with("::") { path } else { String::new() }),
            _ if word.is_empty() => {}
            _ => found.push(path),
        }
        if character == '}' {
            prefixes.pop();
        }
        word.clear();
    }
    let absolute = |path: &String| {
        let mut base = module;
        let mut rest = path.as_str();
        while let Some(tail) = rest.strip_prefix("super::") {
            base = parent(base);
            rest = tail;
        }
        match rest.split_once("::") {
            Some(("crate" | "dkv_models", tail)) => Some(tail.to_owned()),
            _ => (base != module).then(|| join(base, rest)),
        }
    };
    found.iter().filter_map(absolute).collect()
}

/// Whether one module is the other or contains it.
fn contains(outer: &str, inner: &str) -> bool {
    format!("{inner}::").starts_with(&format!("{outer}::"))
}

/// Checks the folder order, then looks for a cycle. Imports between a module and its children do not count.
fn check(sources: &Sources) -> Result<(), String> {
    let layer = |path: &str| LAYERS.iter().position(|folder| contains(folder, path));
    let mut imports: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (module, text) in sources {
        let own = layer(module).ok_or_else(|| format!("{module} is in no folder of LAYERS"))?;
        for path in paths(module, text) {
            if layer(&path).is_none_or(|other| other > own) {
                return Err(format!("{module} uses {path}, which is a higher layer or a path of 0.1.0"));
            }
            let file = sources.keys().rfind(|file| contains(file, &path));
            let file = file.filter(|file| !contains(file, module) && !contains(module, file));
            imports.entry(module).or_default().extend(file.map(String::as_str));
        }
    }
    // Files that import no remaining file are removed. Each file that is left reaches a cycle.
    while let Some((&leaf, _)) =
        imports.iter().find(|(_, used)| used.iter().all(|file| !imports.contains_key(file)))
    {
        imports.remove(leaf);
    }
    let left: Vec<_> = imports.into_keys().collect();
    if left.is_empty() { Ok(()) } else { Err(format!("an import cycle is among {}", left.join(", "))) }
}

#[test]
fn imports_point_down_and_form_no_cycle() {
    let mut sources = Sources::new();
    read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), "", &mut sources);
    assert!(paths("direct::model", &sources["direct::model"]).contains(&"cluster::state::State".to_owned()));
    assert_eq!(check(&sources), Ok(()));
}

#[test]
fn upward_imports_and_cycles_are_detected() {
    let verdict = |a: &str, b: &str| {
        let files = [("cluster", ""), ("cluster::a", a), ("cluster::b", b), ("direct", "")];
        check(&files.map(|(module, text)| (module.to_owned(), text.to_owned())).into())
    };
    assert_eq!(verdict("use super::b::B;", "use super::C; \n// crate::direct::D"), Ok(()));
    assert!(
        verdict("use crate::{cluster::b, direct::D};", "").is_err_and(|error| error.contains("direct::D"))
    );
    assert!(verdict("use crate::state::State;", "").is_err_and(|error| error.contains("state::State")));
    let cycle = verdict("use crate::cluster::{C, b};", "fn f() { super::a::g() }");
    assert_eq!(cycle, Err("an import cycle is among cluster::a, cluster::b".to_owned()));
}
