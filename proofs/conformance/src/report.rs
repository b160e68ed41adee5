//! The result of a run, as text, as JSON and as an exit status.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;

use serde::Serialize;
use serde_json::Value;

use crate::course::Finding;

/// What became of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every step is one of the protocol.
    Explained,
    /// So is every step until the run was ended. Of the rest it says nothing.
    Truncated,
    /// A step is not, or breaks a property of the models.
    Found {
        /// Why.
        finding: Finding,
        /// What happened, with the actions of the spec that explain it.
        path: Vec<String>,
    },
    /// Every step is explained, but the models know another number of states of the cluster.
    Incomplete {
        /// How many.
        states: usize,
    },
}

/// The report of an exhausted configuration.
#[derive(Clone, Debug)]
pub struct Report {
    /// The configuration's name.
    pub name: &'static str,
    /// Distinct pairs of a state of the cluster and a state of the spec.
    pub pairs: usize,
    /// Distinct states of the cluster among them.
    pub clusters: usize,
    /// Steps from distinct pairs, each explained.
    pub steps: usize,
    /// Distinct steps of one member, by the member and what it was given.
    pub member_steps: usize,
    /// Distinct pairs of what a member shows of its step and a state of the spec, by their hashes. Another configuration may have some
    /// of them too.
    pub explained: HashSet<u64>,
    /// How often each action of the spec is part of one.
    pub actions: BTreeMap<&'static str, u64>,
    /// Wall-clock time on one thread.
    pub seconds: f64,
    /// What became of it.
    pub verdict: Verdict,
}

impl Verdict {
    /// 0 if every step is explained, 1 if one is not or states are missing, 3 if the run was truncated.
    #[must_use]
    pub fn status(&self) -> u8 {
        match self {
            Verdict::Explained => 0,
            Verdict::Found { .. } | Verdict::Incomplete { .. } => 1,
            Verdict::Truncated => 3,
        }
    }

    /// In words, with the path below.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Verdict::Explained => "all steps conform".to_owned(),
            Verdict::Truncated => "TRUNCATED: the remaining steps were not checked".to_owned(),
            Verdict::Incomplete { states } => {
                format!("INCOMPLETE: all steps conform, but the models count {states} cluster states")
            }
            Verdict::Found { finding, path } => {
                let what =
                    if finding.is_objection() { "NOT A STEP OF THE PROTOCOL" } else { "PROPERTY VIOLATED" };
                path.iter().fold(format!("{what}: {finding}"), |mut text, line| {
                    let _ = write!(text, "\n    {line}");
                    text
                })
            }
        }
    }

    /// As a part of a report.
    #[must_use]
    pub fn json(&self) -> Value {
        to_json(match self {
            Verdict::Explained => VerdictJson::Explained,
            Verdict::Truncated => VerdictJson::Truncated,
            Verdict::Incomplete { states } => VerdictJson::Incomplete { states: *states },
            Verdict::Found { finding, path } => VerdictJson::Found { finding: finding.to_string(), path },
        })
    }
}

impl Report {
    /// The head of the table of [`Report::line`]s.
    #[must_use]
    pub fn head() -> String {
        format!(
            "{:<16} {:>10} {:>10} {:>11} {:>10} {:>10} {:>8}",
            "config", "states", "pairs", "steps", "by member", "distinct", "seconds"
        )
    }

    /// One line, and below it the path to what was found.
    #[must_use]
    pub fn line(&self) -> String {
        format!(
            "{:<16} {:>10} {:>10} {:>11} {:>10} {:>10} {:>8.1}  {}",
            self.name,
            self.clusters,
            self.pairs,
            self.steps,
            self.member_steps,
            self.explained.len(),
            self.seconds,
            self.verdict.text()
        )
    }

    /// One JSON object.
    #[must_use]
    pub fn json(&self) -> Value {
        to_json(ReportJson {
            name: self.name,
            clusters: self.clusters,
            pairs: self.pairs,
            steps: self.steps,
            member_steps: self.member_steps,
            distinct_steps: self.explained.len(),
            actions: &self.actions,
            seconds: self.seconds,
            outcome: self.verdict.json(),
        })
    }
}

/// The schema of [`Verdict::json`].
#[derive(Serialize)]
#[serde(tag = "verdict", rename_all = "lowercase")]
enum VerdictJson<'a> {
    Explained,
    Truncated,
    Incomplete { states: usize },
    Found { finding: String, path: &'a [String] },
}

/// The schema of [`Report::json`].
#[derive(Serialize)]
struct ReportJson<'a> {
    name: &'a str,
    clusters: usize,
    pairs: usize,
    steps: usize,
    member_steps: usize,
    distinct_steps: usize,
    actions: &'a BTreeMap<&'a str, u64>,
    seconds: f64,
    outcome: Value,
}

/// Converts one of the report schemas to JSON.
pub(crate) fn to_json(report: impl Serialize) -> Value {
    serde_json::to_value(report).expect("every key is a string")
}
