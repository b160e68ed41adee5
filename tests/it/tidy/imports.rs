//! Finds out which source files of a crate depend on which, without compiling the crate.
//!
//! A file depends on another if it names one of that file's items, in a `use` declaration or in a path within its code.
//! A path is followed through re-exports to the file that defines the item, or to a `compat.rs`. Comments, literals and
//! items under `#[cfg(test)]` are ignored. A method call names no path, so it is not seen.

use std::collections::{BTreeMap, BTreeSet};

/// For each file, the other files that it depends on.
pub(super) type Graph = BTreeMap<String, BTreeSet<String>>;

/// The segments of a path. The path of a module starts below `crate`.
type Path<'a> = Vec<&'a str>;

/// The keywords that precede the name of an item in its definition.
const DEFINITIONS: &[&str] = &["struct", "enum", "trait", "type", "fn", "const", "static"];

/// A file, or a module within a file.
#[derive(Default)]
struct Module<'a> {
    file: &'a str,
    defined: BTreeSet<&'a str>,
    /// The name that each `use` binds, and its path. The name of a glob is `*`.
    imported: Vec<(&'a str, Path<'a>)>,
    /// The paths in the code and in private imports. A re-export alone is not a dependency.
    used: BTreeSet<Path<'a>>,
}

#[derive(Default)]
struct Crate<'a> {
    modules: BTreeMap<Path<'a>, Module<'a>>,
}

/// The dependencies among `sources`, which are the names and texts of the files below one `src` folder.
pub(super) fn graph(sources: &[(String, String)]) -> Graph {
    let mut krate = Crate::default();
    for (file, text) in sources {
        let below_src = file.trim_end_matches(".rs").split('/').skip_while(|part| *part != "src").skip(1);
        let path = below_src.filter(|part| !matches!(*part, "mod" | "lib")).collect();
        krate.read_module(file, path, &tokens(text));
    }
    let mut graph = Graph::new();
    for (path, module) in &krate.modules {
        let targets = module.used.iter().map(|used| krate.resolve(path, used));
        let files =
            targets.map(|target| krate.modules[&target.module].file).filter(|file| *file != module.file);
        graph.entry(module.file.to_owned()).or_default().extend(files.map(str::to_owned));
    }
    graph
}

/// The two names that follow `crate::` in the paths of a file. Re-exports count here, and are not followed.
pub(super) fn named_modules(text: &str) -> BTreeSet<(&str, &str)> {
    let mut krate = Crate::default();
    krate.read_module("", Vec::new(), &tokens(text));
    let modules = krate.modules.values();
    let paths = modules.flat_map(|module| module.imported.iter().map(|(_, path)| path).chain(&module.used));
    let mut named = BTreeSet::new();
    for path in paths {
        match path[..] {
            ["crate", folder, module, ..] => named.insert((folder, module)),
            ["crate", folder] => named.insert((folder, "")),
            _ => continue,
        };
    }
    named
}

/// The largest sets of files in which each file depends on all others, directly or not.
///
/// The use that a `mod.rs` makes of the files in its own folder does not count. It assembles them, and they commonly add
/// methods to its types.
pub(super) fn circles(graph: &Graph) -> BTreeSet<Vec<&str>> {
    let reach: BTreeMap<_, _> = graph.keys().map(|file| (file.as_str(), reachable(graph, file))).collect();
    let circle =
        |file: &str| reach[file].iter().copied().filter(|other| reach[other].contains(file)).collect();
    graph.keys().map(|file| circle(file)).filter(|circle: &Vec<_>| !circle.is_empty()).collect()
}

fn reachable<'a>(graph: &'a Graph, from: &'a str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![from];
    while let Some(file) = pending.pop() {
        let is_own = |next: &str| file.strip_suffix("mod.rs").is_some_and(|folder| next.starts_with(folder));
        pending.extend(
            graph[file].iter().map(String::as_str).filter(|next| !is_own(next) && reached.insert(*next)),
        );
    }
    reached
}

/// What a path names: a module, or an item that this module defines.
struct Target<'a> {
    module: Path<'a>,
    is_item: bool,
}

impl<'a> Crate<'a> {
    fn read_module(&mut self, file: &'a str, path: Path<'a>, mut rest: &[&'a str]) {
        let mut module = Module { file, ..Module::default() };
        loop {
            rest = match rest {
                [] => break,
                ["#", "[", "cfg", "(", "test", ")", "]", item @ ..] => &item[item_length(item)..],
                ["mod", name, "{", ..] => {
                    let (item, after) = rest.split_at(item_length(rest));
                    self.read_module(file, [&path[..], &[name]].concat(), &item[3..]);
                    after
                }
                ["pub", after @ ..] => match skip_restriction(after) {
                    ["use", tree @ ..] => read_tree(Vec::new(), tree, &mut module.imported),
                    item => item,
                },
                ["use", tree @ ..] => {
                    let first = module.imported.len();
                    let after = read_tree(Vec::new(), tree, &mut module.imported);
                    module.used.extend(module.imported[first..].iter().map(|(_, path)| path.clone()));
                    after
                }
                [keyword, name, ..] if DEFINITIONS.contains(keyword) => {
                    module.defined.insert(name);
                    &rest[1..]
                }
                // A single word in lower case is most likely a variable or a field.
                [word, next, ..] if *next == "::" || word.starts_with(char::is_uppercase) => {
                    let (pairs, _) = rest[1..].as_chunks::<2>();
                    let length = 1 + 2 * pairs.iter().take_while(|pair| pair[0] == "::").count();
                    module.used.insert(rest[..length].iter().copied().step_by(2).collect());
                    &rest[length..]
                }
                [_, after @ ..] => after,
            };
        }
        self.modules.insert(path, module);
    }

    /// Follows a path that is written in the module `from`. A path into another crate ends where it leaves this one.
    fn resolve(&self, from: &[&'a str], path: &[&'a str]) -> Target<'a> {
        let mut target = Target { module: from.to_vec(), is_item: false };
        for segment in path {
            match *segment {
                _ if target.is_item => break,
                "crate" => target.module.clear(),
                "super" => drop(target.module.pop()),
                "self" => {}
                name => target = self.look_up(&target.module, name),
            }
        }
        target
    }

    fn look_up(&self, within: &[&'a str], name: &'a str) -> Target<'a> {
        let here = || Target { module: within.to_vec(), is_item: true };
        if within.contains(&"compat") {
            return here();
        }
        let child = [within, &[name]].concat();
        if self.modules.contains_key(&child) {
            return Target { module: child, is_item: false };
        }
        let imported = &self.modules[within].imported;
        let bound = |wanted| imported.iter().filter(move |(it, path)| *it == wanted && path[0] != name);
        if let Some((_, path)) = bound(name).next() {
            return self.resolve(within, path);
        }
        // A name that no glob provides is defined here, possibly by a macro.
        let globbed = bound("*").filter(|_| !self.modules[within].defined.contains(name));
        let mut sources = globbed.filter_map(|(_, path)| self.resolve_glob(within, path));
        match sources.find(|source| self.modules[source].provides(name)) {
            Some(source) => self.look_up(&source, name),
            None => here(),
        }
    }

    /// The module of this crate whose names a glob imports.
    fn resolve_glob(&self, within: &[&'a str], path: &[&'a str]) -> Option<Path<'a>> {
        let is_child = self.modules.contains_key(&[within, &path[..1]].concat());
        if !is_child && !matches!(path[0], "crate" | "super" | "self") {
            return None;
        }
        let target = self.resolve(within, path);
        (!target.is_item).then_some(target.module)
    }
}

impl Module<'_> {
    fn provides(&self, name: &str) -> bool {
        self.defined.contains(name) || self.imported.iter().any(|(bound, _)| *bound == name)
    }
}

/// Reads the tree of a `use` declaration below `path` into `imported`, and returns the tokens after it.
fn read_tree<'a, 't>(
    mut path: Path<'a>,
    tokens: &'t [&'a str],
    imported: &mut Vec<(&'a str, Path<'a>)>,
) -> &'t [&'a str] {
    match tokens {
        ["{", ..] => {
            let mut rest = tokens;
            while let ["{" | ",", branch @ ..] = rest {
                rest = read_tree(path.clone(), branch, imported);
            }
            &rest[1..]
        }
        // A group may end with a comma, and `use<..>` in a return type imports nothing.
        [] | ["}" | "<", ..] => tokens,
        [segment, "::", rest @ ..] => read_tree([&path[..], &[segment]].concat(), rest, imported),
        [last, rest @ ..] => {
            if !matches!(*last, "self" | "*") {
                path.push(last);
            }
            let (name, rest) = match rest {
                ["as", alias, rest @ ..] => (*alias, rest),
                _ if *last == "self" => (path[path.len() - 1], rest),
                _ => (*last, rest),
            };
            imported.push((name, path));
            rest
        }
    }
}

/// Skips what may follow `pub`, such as `(crate)` or `(in crate::node)`.
fn skip_restriction<'a, 't>(tokens: &'t [&'a str]) -> &'t [&'a str] {
    match tokens {
        ["(", "crate" | "super", ")", rest @ ..] => rest,
        ["(", "in", ..] => tokens.splitn(2, |token| *token == ")").last().unwrap_or_default(),
        _ => tokens,
    }
}

/// The number of tokens in the first item, which ends with a semicolon or a closing brace.
fn item_length(tokens: &[&str]) -> usize {
    let mut depth = 0;
    let last = tokens.iter().position(|token| {
        match *token {
            "{" | "(" | "[" => depth += 1,
            "}" | ")" | "]" => depth -= 1,
            _ => {}
        }
        depth <= 0 && matches!(*token, ";" | "}")
    });
    last.map_or(tokens.len(), |last| last + 1)
}

/// Splits Rust code into words, `::` and single punctuation marks. Drops comments and literals.
fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        if let Some(length) = ignored_length(text) {
            text = &text[length..];
            continue;
        }
        let word = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
        let length = if text.starts_with("::") { 2 } else { word.max(first.len_utf8()) };
        tokens.push(&text[..length]);
        text = &text[length..];
    }
    tokens
}

/// The length of the space, comment, string or character literal with which `text` starts.
fn ignored_length(text: &str) -> Option<usize> {
    let through =
        |from: usize, end: &str| text[from..].find(end).map_or(text.len(), |at| from + at + end.len());
    match text.as_bytes() {
        [b' ' | b'\n', ..] => Some(text.len() - text.trim_start().len()),
        [b'/', b'/', ..] => Some(through(2, "\n")),
        [b'/', b'*', ..] => Some(through(2, "*/")),
        [b'\'', b'\\', ..] => Some(through(3, "'")),
        [b'\'', _, b'\'', ..] => Some(3),
        [b'r', b'"' | b'#', ..] | [b'b', b'r', b'"' | b'#', ..] => {
            let (prefix, _) = text.split_once('"')?;
            let hashes = prefix.trim_start_matches(['b', 'r']);
            hashes.bytes().all(|byte| byte == b'#').then(|| through(prefix.len() + 1, &format!("\"{hashes}")))
        }
        bytes @ [b'"', ..] => {
            let mut at = 1;
            while bytes[at] != b'"' {
                at += if bytes[at] == b'\\' { 2 } else { 1 };
            }
            Some(at + 1)
        }
        _ => None,
    }
}
