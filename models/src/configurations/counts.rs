//! The pinned numbers of distinct states and transitions of each configuration.
//!
//! They are kept in `counts.txt` so that `cargo model accept` can write them, and so that one diff shows
//! every configuration that a protocol change affects.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::LazyLock;

use super::all;

/// The numbers of distinct states and of transitions of an exhausted run.
pub type Pinned = (usize, usize);

/// The counts that a set pins for a configuration without a row. No run has them, so the set fails.
pub const MISSING: Pinned = (0, 0);

/// The path of `counts.txt`, which `cargo model accept` writes.
pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/counts.txt");

const HEADER: &str =
    "# Distinct states and transitions of every configuration that is exhausted, as last reviewed.
# `cargo model accept NAME` writes them.
";

/// The content of `counts.txt` at build time.
pub const BUILT_WITH: &str = include_str!("../../counts.txt");

static PINNED: LazyLock<BTreeMap<&str, Pinned>> = LazyLock::new(|| {
    let rows = BUILT_WITH.lines().filter(|line| !line.starts_with('#'));
    rows.map(|row| parse_row(row).unwrap_or_else(|| panic!("counts.txt has a malformed row: `{row}`")))
        .collect()
});

/// Parses a row: a name and two numbers, which may have thousands separators.
fn parse_row(row: &str) -> Option<(&str, Pinned)> {
    let mut words = row.split_whitespace();
    let name = words.next()?;
    let mut number = || words.next()?.replace(',', "").parse().ok();
    Some((name, (number()?, number()?)))
}

/// The pinned counts of a configuration, or `None` if it has no row.
pub(crate) fn pinned(name: &str) -> Option<Pinned> {
    PINNED.get(name).copied()
}

/// Formats a number with thousands separators.
#[must_use]
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// The content of `counts.txt`, with the `new` counts in place of the pinned ones.
#[must_use]
pub fn file_with(new: &BTreeMap<&str, Pinned>) -> String {
    let mut file = HEADER.to_owned();
    for configuration in all() {
        let name = configuration.name;
        if let Some((states, transitions)) = new.get(name).copied().or(configuration.pinned) {
            let states = grouped(states as u64);
            let transitions = grouped(transitions as u64);
            let _ = writeln!(file, "{name:<32}{states:>12}{transitions:>15}");
        }
    }
    file
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_matches_what_accept_writes() {
        assert_eq!(file_with(&BTreeMap::new()), BUILT_WITH);
        let file = file_with(&BTreeMap::from([("quick", (1_234, 5))]));
        assert_eq!(
            parse_row(file.lines().nth(2).expect("`quick` is the first row")),
            Some(("quick", (1_234, 5)))
        );
    }

    #[test]
    fn every_row_names_a_configuration() {
        let names: Vec<&str> = all().iter().map(|configuration| configuration.name).collect();
        let unknown: Vec<&&str> = PINNED.keys().filter(|name| !names.contains(name)).collect();
        assert!(unknown.is_empty(), "counts.txt has rows for the unknown configurations {unknown:?}");
    }
}
