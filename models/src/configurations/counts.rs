//! The pinned numbers of distinct states and transitions of each configuration.
//!
//! They are kept in `counts.txt` so that `cargo model accept` can write them, and so that one diff shows
//! every configuration that a protocol change affects.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::LazyLock;

use super::all;

/// The distinct states and the transitions of an exhausted run.
pub type Pinned = (usize, usize);

/// The counts that a set pins for a configuration without a row. No run has them, so the set fails.
pub const MISSING: Pinned = (0, 0);

/// The file, for whoever writes it.
pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/counts.txt");

const HEAD: &str =
    "# Distinct states and transitions of every configuration that is exhausted, as last reviewed.
# `cargo model accept NAME` writes them.
";

/// The file as it was when this program was built.
pub const BUILT_WITH: &str = include_str!("../../counts.txt");

static REVIEWED: LazyLock<BTreeMap<&str, Pinned>> = LazyLock::new(|| {
    let rows = BUILT_WITH.lines().filter(|line| !line.starts_with('#'));
    rows.map(|row| counts_in(row).unwrap_or_else(|| panic!("counts.txt has a malformed row: `{row}`")))
        .collect()
});

/// A name and two numbers, whose thousands may be apart.
fn counts_in(row: &str) -> Option<(&str, Pinned)> {
    let mut words = row.split_whitespace();
    let name = words.next()?;
    let mut number = || words.next()?.replace(',', "").parse().ok();
    Some((name, (number()?, number()?)))
}

/// The counts of a configuration, if it was reviewed.
pub(crate) fn reviewed(name: &str) -> Option<Pinned> {
    REVIEWED.get(name).copied()
}

/// A number with its thousands apart.
#[must_use]
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// The file with these counts in place of the reviewed ones.
#[must_use]
pub fn file_with(new: &BTreeMap<&str, Pinned>) -> String {
    let mut file = HEAD.to_owned();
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
    fn the_file_is_as_it_would_be_written() {
        assert_eq!(file_with(&BTreeMap::new()), BUILT_WITH);
        let file = file_with(&BTreeMap::from([("quick", (1_234, 5))]));
        assert_eq!(counts_in(file.lines().nth(2).expect("it is the first")), Some(("quick", (1_234, 5))));
    }

    #[test]
    fn every_row_is_of_a_configuration() {
        let names: Vec<&str> = all().iter().map(|configuration| configuration.name).collect();
        let unknown: Vec<&&str> = REVIEWED.keys().filter(|name| !names.contains(name)).collect();
        assert!(unknown.is_empty(), "counts.txt has rows of {unknown:?}");
    }
}
