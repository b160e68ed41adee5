//! The result of a run, as text, as JSON and as an exit status.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;

use serde::Serialize;
use serde_json::Value;

use crate::spec_step::Finding;

/// The verdict of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The specification allows every step.
    Explained,
    /// The run was stopped early. The specification allows every step that was checked.
    Truncated,
    /// A step is not allowed, or violates a property of the models.
    Found {
        /// The reason.
        finding: Finding,
        /// The steps up to the finding, with the specification actions that explain them.
        path: Vec<String>,
    },
    /// Every step is allowed, but the number of cluster states differs from the one that the models pin.
    Incomplete {
        /// The pinned number.
        states: usize,
    },
}

/// The report of an exhaustive search of one configuration.
#[derive(Clone, Debug)]
pub struct Report {
    /// The configuration's name.
    pub name: &'static str,
    /// The number of distinct pairs of a cluster state and a specification state.
    pub pairs: usize,
    /// The number of distinct cluster states among them.
    pub clusters: usize,
    /// The number of transitions from those pairs.
    pub steps: usize,
    /// The number of member steps that differ in the member's state or input.
    pub member_steps: usize,
    /// The hashes of the distinct pairs of an abstract member step and a specification state. Configurations may share
    /// some.
    pub explained: HashSet<u64>,
    /// How often each action of the specification occurred in distinct steps.
    pub actions: BTreeMap<&'static str, u64>,
    /// Wall-clock time on one thread.
    pub seconds: f64,
    /// The verdict of the search.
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

    /// Formats the verdict, followed by the path to any finding.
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
                    if finding.is_rejection() { "NOT A STEP OF THE PROTOCOL" } else { "PROPERTY VIOLATED" };
                path.iter().fold(format!("{what}: {finding}"), |mut text, line| {
                    let _ = write!(text, "\n    {line}");
                    text
                })
            }
        }
    }

    /// The verdict as JSON.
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
    /// The header for a table of [`Report::line`]s.
    #[must_use]
    pub fn head() -> String {
        format!(
            "{:<16} {:>10} {:>10} {:>11} {:>10} {:>10} {:>8}",
            "config", "states", "pairs", "steps", "by member", "distinct", "seconds"
        )
    }

    /// Formats one table row, followed by the path to any finding.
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

    /// The report as JSON.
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
