//! Reads the measured modules, and decides which of their code counts.

use std::fs;
use std::path::Path;

use syn::{Attribute, Item, ItemImpl};

use crate::Result;

/// The measured folders of `src/core`.
pub(crate) const MODULES: [&str; 11] = [
    "host",
    "machine",
    "checkpoint",
    "shard",
    "geo",
    "auth",
    "takeover",
    "apply",
    "state_machine",
    "storage",
    "requests",
];

pub(crate) struct Source {
    pub(crate) module: &'static str,
    /// The path from the root of the repository.
    pub(crate) path: String,
    pub(crate) text: String,
    pub(crate) syntax: syn::File,
}

/// The files of the measured modules that `dkv-pure` compiles.
pub(crate) fn read_all(root: &Path) -> Result<Vec<Source>> {
    let mut sources = Vec::new();
    for module in MODULES {
        let mut pending = vec![format!("src/core/{module}")];
        while let Some(stem) = pending.pop() {
            let is_file = root.join(format!("{stem}.rs")).exists();
            let path = if is_file { format!("{stem}.rs") } else { format!("{stem}/mod.rs") };
            let text = read(&root.join(&path))?;
            let syntax = syn::parse_file(&text).map_err(|error| format!("cannot parse {path}: {error}"))?;
            pending.extend(syntax.items.iter().filter_map(|item| match item {
                Item::Mod(child) if child.content.is_none() && !is_conditional(&child.attrs) => {
                    Some(format!("{stem}/{}", child.ident))
                }
                _ => None,
            }));
            sources.push(Source { module, path, text, syntax });
        }
    }
    sources.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(sources)
}

pub(crate) fn read(path: &Path) -> Result<String> {
    Ok(fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?)
}

/// The measured modules use `cfg` only for unit tests and for the feature `std`. The checkers compile neither.
pub(crate) fn is_conditional(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident("cfg"))
}

pub(crate) fn is_printing(item: &ItemImpl) -> bool {
    let name = item.trait_.as_ref().and_then(|(path, _)| path.segments.last());
    name.is_some_and(|name| name.ident == "Display" || name.ident == "Debug")
}
