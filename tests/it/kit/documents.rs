//! Reads the repository's documents. `tests/mutants` compiles this file, so it starts no process.

use std::{env, fs};

use super::cases::root;

/// Reads a file by its path in the repository.
pub(crate) fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The bytes of the named hex dump in a document. Each line has an offset, bytes and an optional remark after a bar.
pub(crate) fn dump(document: &str, name: &str) -> Vec<u8> {
    let mark = format!("<!-- dump: {name} -->\n```\n");
    let block = document.split(&mark).nth(1).unwrap_or_else(|| panic!("no dump of {name}"));
    let mut bytes = Vec::new();
    for line in block.split("```").next().unwrap_or_default().lines() {
        let (offset, row) = line.split_once("  ").expect("an offset, two spaces, bytes");
        assert_eq!(usize::from_str_radix(offset, 16), Ok(bytes.len()), "{line}");
        let row = row.split('|').next().unwrap_or_default();
        bytes.extend(
            row.split_whitespace()
                .map(|byte| u8::from_str_radix(byte, 16).expect("the text is a hexadecimal byte")),
        );
    }
    bytes
}

/// The lines of a recipe, without the indentation that it has in a list.
pub(crate) fn recipe(name: &str) -> String {
    let pages = ["deploy", "members", "backups", "recovery", "kubernetes", "pods", "upgrades"];
    let text = pages.map(|page| read(&format!("docs/operate/{page}.md"))).concat();
    let (_, rest) =
        text.split_once(&format!("<!-- recipe: {name} -->\n")).expect("the manual has the recipe");
    let indentation = rest.len() - rest.trim_start().len();
    let lines = rest.lines().skip(1).map(|line| &line[indentation..]);
    Vec::from_iter(lines.take_while(|line| *line != "```")).join("\n")
}

/// Fails if a generated page is stale. With `UPDATE_GOLDENS` set, rewrites the page instead.
pub(crate) fn assert_generated(path: &str, page: &str) {
    if env::var_os("UPDATE_GOLDENS").is_some() {
        fs::write(root().join(path), page).expect("the page is writable");
    }
    assert!(read(path) == page, "{path} is stale: its first line has the command that rewrites it");
}
