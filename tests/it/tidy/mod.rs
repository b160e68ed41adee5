//! Checks the repository's structure: module dependencies, file lengths, statements, names and links in documents.
//! The last tests check that these checks can fail.

mod ci;
mod imports;
mod kit;
mod processes;
mod sleeps;
mod statements;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use self::imports::Graph;

/// The folders of `src`, each with the others that it may use.
const FOLDERS: &[(&str, &str)] = &[
    ("core", ""),
    ("sim", "core"),
    ("server", "core"),
    ("cli", "core server"),
    ("lab", "core sim server cli"),
];

/// The files of `cli` that may use `lab`: the list of all commands, and `dkv up`, which can delay and cut links.
const USERS_OF_LAB: &[&str] = &["src/cli/commands/mod.rs", "src/cli/commands/up.rs", "src/cli/up/"];

/// The modules of `core`, `sim` and `server` that a module may use, besides `random`. The other modules of `sim` have
/// the row `sim`. The core depends on no higher layer.
const ARROWS: &[(&str, &str)] = &[
    ("random", ""),
    ("handoff", "host"),
    ("outside", ""),
    ("threads", "outside"),
    ("tls", "health threads"),
    ("proto", ""),
    ("http1", "outside"),
    ("raft", ""),
    ("kv", "raft"),
    ("codec", "raft kv replica"),
    ("replica", "raft kv codec"),
    ("machine", "raft kv codec"),
    ("shard", "raft kv codec machine replica"),
    ("geo", "raft kv codec machine"),
    ("auth", "raft kv codec machine"),
    ("takeover", "raft kv codec machine geo auth"),
    ("state_machine", "raft kv codec machine shard geo auth takeover"),
    ("checkpoint", "raft kv machine"),
    ("host", "raft kv codec machine state_machine checkpoint replica"),
    ("apply", "raft kv codec machine state_machine host"),
    ("storage", "raft kv codec machine state_machine shard auth takeover checkpoint replica host"),
    ("requests", "raft kv codec machine state_machine shard auth takeover replica host"),
    ("health", "raft takeover host"),
    ("cluster", "raft kv codec replica"),
    (
        "sim",
        "raft kv codec machine state_machine shard geo auth checkpoint replica host apply storage requests health cluster",
    ),
    ("recording", "raft kv codec replica cluster"),
    (
        "node",
        "raft kv codec machine state_machine shard geo auth takeover checkpoint replica host apply storage requests health handoff tls proto http1 threads outside",
    ),
    (
        "api",
        "raft kv codec machine state_machine shard geo auth takeover replica storage requests health node handoff tls proto http1 client threads outside",
    ),
    ("client", "kv tls proto"),
    ("embed", "raft kv machine shard replica storage requests health node api proto client tls threads"),
    (
        "lab",
        "embed raft kv codec machine state_machine checkpoint replica host apply cluster sim recording node api tls proto http1 client shard geo auth health",
    ),
    (
        "cli",
        "embed raft kv codec machine state_machine checkpoint replica host node api tls proto http1 client shard geo auth takeover health threads outside",
    ),
];

/// The folders whose parts form layers. The header of each `mod.rs` has the table of them, with the top layer first.
const LAYERED: &[&str] = &["src/server/node/", "src/server/api/"];

/// How many files may depend on each other in a circle.
const CIRCLE_FILES_MAX: usize = 6;

/// Released names whose use does not show as a dependency on a `compat.rs`.
const FORWARDERS: &[&str] = &[
    ".standing()",
    ".filling()",
    ".has_room()",
    "client.hand_over(",
    "Standing",
    "Filling",
    "Denial",
    "Newcomer",
];

/// The code that may use no clocks, files, sockets and threads. `handoff` has those from `SHARED_MEMORY` alone.
const PURE: &[&str] = &["src/core", "src/sim", "src/server/handoff"];

/// The only file of `handoff` that names locks, threads, loom and shuttle.
const SHARED_MEMORY: &str = "src/server/handoff/sync.rs";

/// A file longer than this holds more than one thing.
const LINES_MAX: usize = 600;

/// Exceptions to `LINES_MAX`.
const LONG_FILES: &[(&str, usize)] = &[];

/// Names that say nothing about what they hold, and leftovers.
const BANNED_NAMES: &[&str] = &["util", "utils", "helper", "helpers", "manager", "misc", "common", "core"];
const BANNED_TEXT: &[&str] = &["TODO", "FIXME", "XXX", "HACK", "should_panic"];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn files_below(folder: &Path, extension: &str, found: &mut Vec<PathBuf>) {
    let mut entries: Vec<_> =
        fs::read_dir(folder).into_iter().flatten().flatten().map(|e| e.path()).collect();
    entries.sort();
    for path in entries {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            files_below(&path, extension, found);
        } else if path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
}

fn files(folders: &[&str], extension: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    folders.iter().for_each(|folder| files_below(&root().join(folder), extension, &mut found));
    let named = found.into_iter().map(|path| {
        let name = path.strip_prefix(root()).expect("below the root").to_string_lossy().replace('\\', "/");
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{name}: {error}"));
        (name, text)
    });
    named.collect()
}

/// The row of `ARROWS` for a module of a folder.
fn row_name<'a>(folder: &'a str, module: &'a str) -> &'a str {
    match (folder, module) {
        ("core" | "server", _) | ("sim", "cluster" | "recording") => module,
        _ => folder,
    }
}

/// The words of a row in `FOLDERS` or `ARROWS`, and the row's own name.
fn allowed(table: &[(&'static str, &'static str)], name: &str) -> Vec<&'static str> {
    let row = table.iter().find(|(row, _)| *row == name);
    let (own, others) = row.unwrap_or_else(|| panic!("{name} has no row in the table"));
    others.split_whitespace().chain([*own]).collect()
}

/// The modules of the crate that a file names where it may not. A path that does not begin with one of the five
/// folders is for other crates, so no file may name it. Tests within a module may look anywhere.
fn forbidden_uses(file: &str, text: &str) -> Vec<String> {
    let folder = part_of(file, "src/").expect("the file is in src");
    let module = part_of(file, &format!("src/{folder}/")).expect("the file is in a folder");
    let mut folders = allowed(FOLDERS, folder);
    if USERS_OF_LAB.iter().any(|user| file.starts_with(user)) {
        folders.push("lab");
    }
    let mut modules = allowed(ARROWS, row_name(folder, module));
    modules.extend(["random", "cli", "lab"]);

    let mut forbidden = Vec::new();
    for (used_folder, used_module) in imports::named_modules(text) {
        if !folders.contains(&used_folder) || !modules.contains(&row_name(used_folder, used_module)) {
            forbidden.push(format!("{used_folder}::{used_module}"));
        }
    }
    forbidden
}

/// The first component of a file's path below `folder`, without an extension.
fn part_of<'a>(file: &'a str, folder: &str) -> Option<&'a str> {
    file.strip_prefix(folder)?.split(['/', '.']).next()
}

/// The files of a library, without its binary, its build script and its files of unit tests.
fn library(folder: &str) -> Vec<(String, String)> {
    let mut sources = files(&[folder], "rs");
    sources.retain(|(name, _)| {
        !["src/main.rs", "src/build.rs", "/tests.rs"].iter().any(|end| name.ends_with(end))
    });
    sources
}

static DEPENDENCIES: LazyLock<Graph> = LazyLock::new(|| imports::graph(&library("src")));

#[test]
fn the_source_has_five_folders() {
    let sources = files(&["src"], "rs");
    let found = BTreeSet::from_iter(sources.iter().filter_map(|(name, _)| part_of(name, "src/")));
    let folders = FOLDERS.iter().map(|(folder, _)| *folder);
    assert_eq!(found, folders.chain(["build", "lib", "main"]).collect());
}

#[test]
fn modules_only_use_what_lies_below_them() {
    let mut violations = Vec::new();
    for (name, text) in files(&["src"], "rs") {
        // These only assemble the crate and its folders.
        let is_list =
            name.matches('/').count() == 1 || ["src/core/mod.rs", "src/server/mod.rs"].contains(&&*name);
        // A released path may forward to a higher layer. No other file may use it.
        if !is_list && !name.ends_with("/compat.rs") {
            violations.extend(
                forbidden_uses(&name, &text).iter().map(|used| format!("{name} must not use {used}")),
            );
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// The quoted names in the first column of the first table in a module's header, row by row.
fn layers(text: &str) -> Vec<Vec<&str>> {
    let table = text.lines().skip_while(|line| !line.starts_with("//! |-")).skip(1);
    let cells = table.map_while(|line| line.strip_prefix("//! |")?.split('|').next());
    cells.map(|cell| cell.split('`').skip(1).step_by(2).collect()).collect()
}

/// Where the files of `folder` disagree with its layers. The folder's own `mod.rs` is above all layers.
fn layer_violations(graph: &Graph, folder: &str, layers: &[Vec<&str>]) -> Vec<String> {
    let row = |part: &str| layers.iter().position(|layer| layer.contains(&part));
    let mut violations = Vec::new();
    for (file, used) in graph {
        let Some(part) = part_of(file, folder).filter(|part| *part != "mod") else { continue };
        if row(part).is_none() {
            violations.push(format!("{file} is in no layer"));
        }
        let is_forbidden = |other: &str| other != part && row(other) <= row(part);
        let forbidden = used.iter().filter(|used| part_of(used, folder).is_some_and(is_forbidden));
        violations.extend(forbidden.map(|used| format!("{file} must not use {used}")));
    }
    for part in layers.iter().flatten() {
        if !graph.keys().any(|file| part_of(file, folder) == Some(part)) {
            violations.push(format!("{folder}{part} does not exist"));
        }
    }
    violations
}

#[test]
fn parts_only_use_the_layers_below_them() {
    let mut violations = Vec::new();
    for folder in LAYERED {
        let header = fs::read_to_string(root().join(folder).join("mod.rs")).expect("the module is there");
        violations.extend(layer_violations(&DEPENDENCIES, folder, &layers(&header)));
    }
    assert!(violations.is_empty(), "see the table of layers in the module's header: {violations:#?}");
}

fn large_circles(graph: &Graph) -> Vec<Vec<&str>> {
    imports::circles(graph).into_iter().filter(|circle| circle.len() > CIRCLE_FILES_MAX).collect()
}

#[test]
fn import_circles_are_small() {
    for graph in [&*DEPENDENCIES, &imports::graph(&library("models/src"))] {
        let circles = large_circles(graph);
        assert!(circles.is_empty(), "move what these files share into a file below them: {circles:#?}");
    }
}

/// The files that use a released forwarder, each with the forwarder's name or file.
fn forwarder_uses(sources: &[(String, String)], graph: &Graph) -> Vec<String> {
    let mut uses = Vec::new();
    for (name, text) in sources.iter().filter(|(name, _)| !name.ends_with("/compat.rs")) {
        let code = || {
            text.lines().filter(|line| !line.trim_start().starts_with("//") && !line.starts_with("pub use"))
        };
        let names = FORWARDERS.iter().copied().filter(|word| code().any(|line| line.contains(word)));
        let files = graph[name].iter().map(String::as_str).filter(|used| used.ends_with("/compat.rs"));
        uses.extend(names.chain(files).map(|used| format!("{name} uses {used}")));
    }
    uses
}

#[test]
fn dkv_calls_no_released_forwarder() {
    let uses = forwarder_uses(&library("src"), &DEPENDENCIES);
    assert!(uses.is_empty(), "use the current names: {uses:#?}");
}

#[test]
fn durations_are_parsed_in_one_place() {
    for (name, text) in library("src") {
        assert_eq!(
            text.contains("humantime::parse_duration"),
            name == "src/server/node/durations.rs",
            "{name}"
        );
    }
}

#[test]
fn the_core_reaches_for_nothing_impure() {
    for (name, text) in files(PURE, "rs").iter().filter(|(name, _)| name != SHARED_MEMORY) {
        let shipped = text.split("#[cfg(test)]").next().unwrap_or_default();
        for word in ["std::", "HashMap", "HashSet", "Instant", "SystemTime", "dyn ", "unsafe "] {
            let used = shipped
                .lines()
                .filter(|line| !line.trim_start().starts_with("//"))
                .find(|line| line.contains(word) && !line.contains("unsafe_code"));
            assert!(used.is_none(), "{name} uses {word:?}: {}", used.unwrap_or_default().trim());
        }
    }
}

#[test]
fn one_file_names_those_who_explore_interleavings() {
    for (name, text) in files(&["src"], "rs") {
        let names = text.contains("loom::") || text.contains("shuttle::");
        assert_eq!(names, name == SHARED_MEMORY, "{name}");
    }
}

#[test]
fn files_are_short_enough_to_read() {
    for (name, text) in files(&["src", "models", "tests"], "rs") {
        let most = LONG_FILES.iter().find(|(long, _)| *long == name).map_or(LINES_MAX, |(_, lines)| *lines);
        let shipped = text.split("#[cfg(test)]").next().unwrap_or_default();
        let lines = shipped.lines().count();
        assert!(lines <= most, "{name} has {lines} lines, more than {most}: split it by what it is about");
    }
}

#[test]
fn names_say_what_they_hold() {
    for (name, text) in files(&["src", "models", "tests"], "rs") {
        // The crate has one core. The tests of it have a folder of the same name.
        let rest = ["src/core/", "tests/it/core/"].iter().find_map(|folder| name.strip_prefix(folder));
        for part in rest.unwrap_or(&name).trim_end_matches(".rs").split('/') {
            assert!(!BANNED_NAMES.contains(&part), "{name}: {part:?} says nothing");
        }
        if name == "tests/it/tidy/mod.rs" {
            continue;
        }
        for word in BANNED_TEXT {
            assert!(!text.contains(word), "{name} contains {word:?}");
        }
    }
}

#[test]
fn every_module_opens_with_what_it_is() {
    for (name, text) in files(&["src", "models", "tests"], "rs") {
        assert!(text.starts_with("//!"), "{name} does not say what it is for");
    }
}

/// The local links of a document, as path and anchor. The path is empty for a link within the document.
fn links(text: &str) -> Vec<(&str, Option<&str>)> {
    let ends = text.match_indices("](").map(|(at, _)| &text[at + 2..]);
    let targets = ends.filter_map(|rest| rest.split(')').next());
    targets
        .filter(|to| !to.contains("://"))
        .map(|to| to.split_once('#').map_or((to, None), |(path, anchor)| (path, Some(anchor))))
        .collect()
}

/// GitHub's slug of a heading: its visible text in lower case, with hyphens for spaces and no other
/// punctuation than hyphens and underscores.
fn slug(heading: &str) -> String {
    let mut parts = heading.trim().split("](");
    let mut visible = parts.next().unwrap_or_default().to_owned();
    visible.extend(parts.map(|part| part.split_once(')').map_or(part, |(_, after_link)| after_link)));
    visible.retain(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    visible.to_lowercase().replace(' ', "-")
}

/// The anchors of a document's headings. A repeated slug gets the suffix `-1`, `-2` and so on.
fn anchors(text: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    let mut is_code = false;
    for line in text.lines() {
        is_code ^= line.trim_start().starts_with("```");
        let title = line.trim_start_matches('#');
        if is_code || title == line || !title.starts_with(' ') {
            continue;
        }
        let base = slug(title);
        let mut anchor = base.clone();
        let mut repeats = 0;
        while anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
        anchors.push(anchor);
    }
    anchors
}

/// The links of a document in `folder` that lead to no file, or to no heading of a Markdown file.
fn broken_links(folder: &Path, text: &str) -> Vec<String> {
    let mut broken = Vec::new();
    for (path, anchor) in links(text) {
        let target = folder.join(path);
        if !target.exists() {
            broken.push(path.to_owned());
            continue;
        }
        let Some(anchor) = anchor else { continue };
        let known = if path.is_empty() {
            anchors(text)
        } else if target.extension().is_some_and(|extension| extension == "md") {
            anchors(&fs::read_to_string(&target).unwrap_or_else(|error| panic!("{path}: {error}")))
        } else {
            continue;
        };
        if !known.iter().any(|known| known == anchor) {
            broken.push(format!("{path}#{anchor}"));
        }
    }
    broken
}

#[test]
fn documents_link_to_what_exists() {
    let mut documents = files(&[".github", "docs", "models", "proofs", "tests"], "md");
    documents.extend(["CHANGELOG.md", "README.md"].map(|name| {
        (
            name.to_string(),
            fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}")),
        )
    }));
    let mut broken = Vec::new();
    for (name, text) in documents {
        let folder = root().join(&name).parent().expect("a file is in a folder").to_path_buf();
        broken.extend(broken_links(&folder, &text).iter().map(|link| format!("{name}: {link}")));
    }
    assert!(broken.is_empty(), "links to missing files or headings: {broken:#?}");
}

#[test]
fn every_rule_has_its_source() {
    let text = fs::read_to_string(root().join("src/core/raft/rules.rs")).expect("the rules are there");
    let body = text.split("pub trait Rules").nth(1).expect("the trait is there");
    let mut comment = String::new();
    for line in body.lines().map(str::trim) {
        if let Some(words) = line.strip_prefix("///") {
            comment.push_str(words);
        } else if let Some(signature) = line.strip_prefix("fn ") {
            let cited =
                comment.contains('§') || comment.contains("Figure") || comment.contains("dissertation");
            assert!(cited, "rule {:?} cites no source", signature.split('(').next().unwrap_or_default());
            comment.clear();
        }
    }
}

/// The quoted words of a list in a file of settings.
fn listed(text: &str, key: &str) -> Vec<String> {
    let rest = text.split_once(&format!("{key} = [")).map_or("", |(_, rest)| rest);
    let list = rest.split(']').next().unwrap_or_default();
    list.split('"').skip(1).step_by(2).map(str::to_string).collect()
}

/// `.ci/run` does not run the mutants, so stale paths in their settings would go unnoticed. The lints check
/// that their test package builds.
#[test]
fn mutants_are_of_what_exists() {
    let read = |name: &str| fs::read_to_string(root().join(name)).unwrap_or_else(|e| panic!("{name}: {e}"));
    let settings = read(".cargo/mutants.toml");
    let workspace = read("Cargo.toml");
    let globs = listed(&settings, "examine_globs");
    assert_eq!(globs.len(), 3, "consensus, replica and store");
    for glob in globs {
        let folder = glob.strip_suffix("/**/*.rs").unwrap_or_else(|| panic!("{glob} is a folder"));
        assert!(!files(&[folder], "rs").is_empty(), "{glob} is empty");
    }
    assert_eq!(listed(&settings, "test_package"), ["dkv-mutants"]);
    assert!(read("tests/mutants/Cargo.toml").contains("name = \"dkv-mutants\""));
    assert!(listed(&workspace, "members").contains(&"tests/mutants".to_string()));
    assert!(settings.contains("profile = \"mutants\"") && workspace.contains("[profile.mutants]"));
}

/// A module that the list lacks could change without changing the digest of the models' reports.
#[test]
fn the_digest_of_the_models_names_every_pure_module() {
    let read = |name: &str| fs::read_to_string(root().join(name)).unwrap_or_else(|e| panic!("{name}: {e}"));
    let mut pure = vec!["src/lib.rs".to_owned()];
    for item in read("src/lib.rs").split(";\n").filter(|item| !item.contains("#[cfg(feature = ")) {
        let last_line = item.lines().last().unwrap_or_default();
        if let Some(module) = last_line.trim_start_matches("pub ").strip_prefix("mod ") {
            pure.push(format!("src/{module}"));
        }
    }
    pure.sort();
    let script = read("src/build.rs").replace("= &[", "= [");
    assert_eq!(listed(&script, "PURE_SOURCES: &[&str]"), pure);
}

#[test]
fn the_checks_can_fail() {
    let node = "src/server/node/mod.rs";
    assert_eq!(forbidden_uses(node, "use crate::{core::raft::Node, sim::recording};"), ["sim::recording"]);
    assert_eq!(forbidden_uses(node, "use crate::raft::Node;"), ["raft::Node"]);
    assert_eq!(forbidden_uses("src/core/raft/log.rs", "use crate::core::kv::Store;"), ["core::kv"]);
    assert_eq!(forbidden_uses("src/cli/log.rs", "use crate::lab::bench;"), ["lab::bench"]);
    assert!(forbidden_uses("src/core/kv/mod.rs", "use crate::core::raft::EntryId;").is_empty());
    assert!(forbidden_uses("src/core/raft/log.rs", "// crate::core::kv:: in a comment").is_empty());
    assert_eq!(listed("a = [\"x\", \"y\"]\nb = [\"z\"]", "b"), ["z"]);
    assert_eq!(listed("a = []", "b"), Vec::<String>::new());
    assert_eq!(
        links("see [a](docs/a.md#x), [b](https://b), [c](#c) and [d](d.md)"),
        [("docs/a.md", Some("x")), ("", Some("c")), ("d.md", None)]
    );
    assert_eq!(
        anchors("# `dkv up`: What's new?\n```sh\n# comment\n```\n#1\n## A & [b_c](d.md)\n## Use\n### Use\n"),
        ["dkv-up-whats-new", "a--b_c", "use", "use-1"]
    );
    assert_eq!(
        broken_links(&root(), "# A\n[1](#a) [2](#b) [3](README.md) [4](README.md#no-such) [5](no-such.md#a)"),
        ["#b", "README.md#no-such", "no-such.md"]
    );
}

/// A crate with one layered folder, whose lowest file has this text.
fn layered_crate(low: &str) -> Vec<(String, String)> {
    let sources = [
        ("src/lib.rs", "mod n;"),
        ("src/n/mod.rs", "pub use self::high::{Top as Renamed, *}; pub use self::compat::Old;"),
        ("src/n/compat.rs", "pub use super::high::Top as Old;"),
        ("src/n/high.rs", "use super::low; pub struct Top;"),
        ("src/n/low.rs", low),
    ];
    sources.map(|(name, text)| (name.to_owned(), text.to_owned())).into()
}

#[test]
fn the_checks_can_fail_on_layers() {
    let table =
        layers("//! | part | job |\n//! |---|---|\n//! | `compat`, [`high`] | `x` |\n//! | `low` | y |\n");
    assert_eq!(table, [vec!["compat", "high"], vec!["low"]]);
    let check =
        |low, table: &[Vec<&str>]| layer_violations(&imports::graph(&layered_crate(low)), "src/n/", table);
    for upward in [
        "use crate::n::high::Top;",
        "use super::{low, high::{self as other},};",
        "use self::super::Renamed;",
        "use super::Top;",
        "mod inner { use super::super::high; }",
        "fn f() { g('\"', \"//\", crate::n::Renamed::new()) }",
        "#[cfg(test)] mod tests; use super::high::*;",
    ] {
        assert_eq!(check(upward, &table), ["src/n/low.rs must not use src/n/high.rs"], "{upward}");
    }
    for harmless in
        ["// super::high", "f(r#\"\" super::high\"#);", "#[cfg(test)] mod t { use crate::n::high; }"]
    {
        assert!(check(harmless, &table).is_empty(), "{harmless}");
    }
    assert_eq!(check("", &[table.concat()]), ["src/n/high.rs must not use src/n/low.rs"]);
    assert_eq!(
        check("", &[vec!["high"], vec!["low", "gone"]]),
        ["src/n/compat.rs is in no layer", "src/n/gone does not exist"]
    );
}

#[test]
fn the_checks_can_fail_on_circles_and_forwarders() {
    let ring = |length: usize| {
        let file = |at| (format!("src/f{at}.rs"), format!("use crate::f{};", (at + 1) % length));
        imports::graph(&(0..length).map(file).collect::<Vec<_>>())
    };
    assert_eq!([6, 7].map(|length| large_circles(&ring(length)).len()), [0, 1]);

    let sources = layered_crate("fn f(old: super::Old) { old.standing(); }");
    assert_eq!(
        forwarder_uses(&sources, &imports::graph(&sources)),
        ["src/n/low.rs uses .standing()", "src/n/low.rs uses src/n/compat.rs"]
    );
}
