//! Hints: the hypotheses that the solver needed when it last proved each condition.
//!
//! `cargo prove --record` saves these unsatisfiable cores, which make later proofs much faster. Hints are not
//! trusted. They only omit hypotheses, and a condition that fails with its hint is retried with all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The hypotheses of each condition, keyed by the condition's name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hints(BTreeMap<String, BTreeSet<String>>);

impl Hints {
    /// Reads a file of lines `condition: hypothesis…`. A missing file yields no hints.
    ///
    /// # Errors
    /// If the file is unreadable or malformed.
    pub fn read(path: &Path) -> Result<Hints, String> {
        match std::fs::read_to_string(path) {
            Ok(text) => Hints::parse(&text).map_err(|error| format!("{}: {error}", path.display())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Hints::default()),
            Err(error) => Err(format!("{}: {error}", path.display())),
        }
    }

    fn parse(text: &str) -> Result<Hints, String> {
        let lines = text.lines().map(|line| {
            let (goal, names) =
                line.split_once(':').ok_or_else(|| format!("the hint {line:?} has no colon"))?;
            Ok((goal.to_string(), names.split_whitespace().map(str::to_string).collect()))
        });
        Ok(Hints(lines.collect::<Result<_, String>>()?))
    }

    /// Formats the hints as the content of a hints file.
    #[must_use]
    pub fn text(&self) -> String {
        let line = |(goal, names): (&String, &BTreeSet<String>)| {
            let names: String = names.iter().map(|name| format!(" {name}")).collect();
            format!("{goal}:{names}\n")
        };
        self.0.iter().map(line).collect()
    }

    /// Returns the hypotheses for the named condition.
    #[must_use]
    pub fn get(&self, goal: &str) -> Option<&BTreeSet<String>> {
        self.0.get(goal)
    }

    /// Sets the hypotheses for a condition.
    pub fn insert(&mut self, goal: String, names: BTreeSet<String>) {
        self.0.insert(goal, names);
    }

    /// Iterates over the conditions and their hypotheses.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &BTreeSet<String>)> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_round_trip() {
        let hints = Hints::parse("a b: c d\ne:\n").expect("well formed");
        assert_eq!(hints.text(), "a b: c d\ne:\n");
        assert_eq!(hints.get("e"), Some(&BTreeSet::new()));
        assert!(Hints::parse("no colon").is_err());
    }
}
