//! The coverage counters of a campaign, as tables and as JSON.
//!
//! They show whether a simulation that found no failure exercised the code. Zero counts are therefore never
//! omitted: events that did not occur are listed by name, and impossible ones with the reason.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Serialize;

use super::format::grouped;
use super::observed::{self, Count, Outcomes};
use crate::sim::replicas::coverage::{Coverage, ROLES};

/// Everything that was counted.
#[derive(Clone, Copy)]
pub(crate) struct CoverageReport<'a> {
    pub(crate) coverage: &'a Coverage,
    /// Nothing if rules were not counted.
    pub(crate) rules: Option<&'a Outcomes>,
}

/// Counts by rule or message kind, and then by case.
type NestedCounts = BTreeMap<&'static str, BTreeMap<&'static str, u64>>;

#[derive(Serialize)]
pub(super) struct CoverageJson {
    faults: BTreeMap<String, u64>,
    shapes: BTreeMap<String, u64>,
    taken: NestedCounts,
    forwards: u64,
    rules: Option<NestedCounts>,
    /// The reason for each impossible event.
    cannot_happen: BTreeMap<String, &'static str>,
}

impl CoverageReport<'_> {
    fn faults(&self) -> impl Iterator<Item = (String, u64)> {
        self.coverage.faults().map(|(fault, n)| (format!("{fault:?}"), n))
    }

    fn points(&self) -> impl Iterator<Item = (String, u64)> {
        self.coverage.points().map(|(point, n)| (format!("{point:?}"), n))
    }

    fn rules(&self) -> impl Iterator<Item = Count> {
        self.rules.into_iter().flat_map(Outcomes::counts)
    }

    fn pairs(&self) -> impl Iterator<Item = Count> {
        observed::taken(self.coverage).chain(self.rules())
    }

    /// Names of what did not occur and could have.
    pub(crate) fn never(&self) -> Vec<String> {
        let single = self.faults().chain(self.points()).filter(|(_, n)| *n == 0).map(|(name, _)| name);
        let forwards = (self.coverage.forwards() == 0).then(|| "forwarded".to_string());
        let pairs = self.pairs().filter(Count::is_missing).map(|count| count.to_string());
        single.chain(forwards).chain(pairs).collect()
    }

    /// Names of what occurred and is said not to.
    pub(crate) fn contradictions(&self) -> Vec<String> {
        self.pairs().filter(Count::is_contradiction).map(|count| count.to_string()).collect()
    }

    pub(super) fn json(&self) -> CoverageJson {
        CoverageJson {
            faults: self.faults().collect(),
            shapes: self.points().collect(),
            taken: nested(observed::taken(self.coverage)),
            forwards: self.coverage.forwards(),
            rules: self.rules.map(|rules| nested(rules.counts())),
            cannot_happen: self
                .pairs()
                .filter_map(|count| Some((count.to_string(), count.impossible?)))
                .collect(),
        }
    }

    pub(crate) fn tables(&self) -> String {
        let mut text = String::new();
        for (title, counts) in
            [("faults", self.faults().collect()), ("coverage points", self.points().collect::<Vec<_>>())]
        {
            let _ = writeln!(text, "\n{title}");
            for (name, n) in counts {
                let _ = writeln!(text, "  {name:<24}{:>15}", counted(n));
            }
        }
        let _ = write!(text, "\n{:<26}", "messages, by receiver role");
        ROLES.iter().for_each(|role| _ = write!(text, "{role:>15}"));
        let mut kind = "";
        for count in observed::taken(self.coverage) {
            if count.of != kind {
                kind = count.of;
                let _ = write!(text, "\n  {kind:<24}");
            }
            let _ = write!(
                text,
                "{:>15}",
                if count.n == 0 && count.impossible.is_some() { "-".into() } else { counted(count.n) }
            );
        }
        let _ = writeln!(text, "\n  {:<24}{:>15}", "forwards, any role", counted(self.coverage.forwards()));
        for count in observed::taken(self.coverage) {
            if let Some(reason) = count.impossible {
                let _ = writeln!(text, "  {count}: cannot happen: {reason}");
            }
        }
        if self.rules.is_some() {
            let _ = writeln!(text, "\nrules, by outcome");
        }
        for count in self.rules() {
            let name = count.to_string();
            let _ = match count.impossible {
                Some(reason) if count.n == 0 => writeln!(text, "  {name:<58} cannot happen: {reason}"),
                _ => writeln!(text, "  {name:<58}{:>15}", counted(count.n)),
            };
        }
        text
    }
}

fn nested(counts: impl Iterator<Item = Count>) -> NestedCounts {
    let mut nested = NestedCounts::new();
    for count in counts {
        nested.entry(count.of).or_default().insert(count.case, count.n);
    }
    nested
}

/// A count; nothing is so easily overlooked as a zero.
fn counted(n: u64) -> String {
    if n == 0 { "NEVER".into() } else { grouped(n) }
}
