//! The result of an exhaustive run, as a table row, as JSON and as an exit status.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Serialize;
use serde_json::Value;

use crate::checker::trace::Trace;
use crate::configurations::counts;
use crate::direct::memo::Sizes;
use crate::inputs::budgets::Budget;
use crate::properties::PropertyFailure;
use crate::search::progress::{per_second, speed_text};

/// The cargo alias that started this program, for use in hints. The two aliases have separate, slow builds, so a hint
/// should not send the user to the other one.
#[must_use]
pub fn program() -> &'static str {
    let folder = std::env::current_exe().ok().and_then(|program| Some(program.parent()?.to_owned()));
    if folder.is_some_and(|folder| folder.ends_with("edit")) { "cargo edit-model" } else { "cargo model" }
}

/// The result of an exhaustive run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every reachable state was visited, every property holds, and every witness was seen.
    Holds,
    /// Every reachable state was visited and every property holds, but these witnesses were not reached.
    Vacuous(Vec<&'static str>),
    /// Every reachable state was visited and every property holds, but the counts differ from the pinned ones.
    Changed {
        /// The pinned numbers of distinct states and transitions.
        pinned: (usize, usize),
    },
    /// The run stopped before it had visited every reachable state. It shows nothing about the rest.
    Truncated,
    /// A property is violated.
    Violated {
        /// The property and the description of its violation.
        broken: PropertyFailure,
        /// The counterexample, one line per action.
        path: Vec<String>,
        /// The counterexample in replayable form. Only the direct model has traces.
        trace: Option<Box<Trace>>,
    },
}

/// The report of one run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The configuration's name.
    pub name: &'static str,
    /// The number of distinct states.
    pub distinct_states: usize,
    /// The number of states before symmetry reduction.
    pub represented_states: u64,
    /// The number of transitions computed. Several may lead to the same state.
    pub transitions: usize,
    /// The longest path that was followed, in states.
    pub depth: usize,
    /// Wall-clock time on one thread.
    pub seconds: f64,
    /// The thread's CPU time, or wall-clock time if the system does not report that.
    pub core_seconds: f64,
    /// How often each kind of action was taken.
    pub actions: Vec<(&'static str, u64)>,
    /// The number of convergence runs, and the most rounds that one of them took.
    pub convergence: (u64, u64),
    /// The sizes of the step cache's tables.
    pub memo: Sizes,
    /// The growth of the process's resident memory, if the system reports it. It is meaningful only for the first run
    /// of a process, and only if no other runs in parallel, because later runs reuse memory.
    pub bytes: Option<u64>,
    /// What never happened under changed budgets, by name: the changed budgets that were never used, then the
    /// [lost witnesses](Report::lost_witnesses).
    pub unspent: Vec<String>,
    /// The result.
    pub verdict: Verdict,
}

impl Report {
    /// Turns a pass into [`Verdict::Changed`] if `counts` are given and differ from the run's.
    pub(crate) fn pinned(mut self, counts: Option<(usize, usize)>) -> Report {
        let changed = counts.filter(|pinned| *pinned != (self.distinct_states, self.transitions));
        if let (Verdict::Holds, Some(pinned)) = (&self.verdict, changed) {
            self.verdict = Verdict::Changed { pinned };
        }
        self
    }

    /// Whether every reachable state was visited.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        matches!(self.verdict, Verdict::Holds | Verdict::Vacuous(_) | Verdict::Changed { .. })
    }

    /// The exit status: 0 for a pass, 1 for a violation, a missed witness or changed counts, and 3 if truncated.
    #[must_use]
    pub fn status(&self) -> u8 {
        match self.verdict {
            Verdict::Holds => 0,
            Verdict::Vacuous(_) | Verdict::Changed { .. } | Verdict::Violated { .. } => 1,
            Verdict::Truncated => 3,
        }
    }

    /// Distinct states per core-second, or `None` if the run was too short to time.
    #[must_use]
    pub fn states_per_second(&self) -> Option<f64> {
        per_second(self.distinct_states as f64, self.core_seconds)
    }

    /// The witnesses that the configuration requires and that this exhausted run, with lowered budgets, did not
    /// meet. They do not fail the run, but its properties may hold vacuously.
    #[must_use]
    pub fn lost_witnesses(&self) -> &[String] {
        &self.unspent[self.unused_budgets().len()..]
    }

    fn unused_budgets(&self) -> &[String] {
        &self.unspent[..self.unspent.partition_point(|name| name.parse::<Budget>().is_ok())]
    }

    /// The verdict in words, and the path of a violation below it.
    #[must_use]
    pub fn verdict_text(&self) -> String {
        match &self.verdict {
            Verdict::Holds if self.represented_states > self.distinct_states as u64 => {
                format!("exhausted up to symmetry, all hold in {} states", self.represented_states)
            }
            Verdict::Holds => "exhausted, all hold".to_owned(),
            Verdict::Vacuous(unseen) => format!("exhausted, NEVER SEEN: {}", unseen.join(", ")),
            Verdict::Changed { pinned: counts::MISSING } => {
                format!("exhausted, MISSING FROM counts.txt: run `{} accept {}`", program(), self.name)
            }
            Verdict::Changed { pinned: (states, transitions) } => {
                format!("exhausted, COUNTS CHANGED from {states} states and {transitions} transitions")
            }
            Verdict::Truncated => "TRUNCATED: the remaining states were not checked".to_owned(),
            Verdict::Violated { broken, path, .. } => {
                let mut text = format!("VIOLATED {broken}");
                if path.is_empty() {
                    text.push_str(
                        "\n      in the configuration's setup steps, or in the convergence check of its initial state",
                    );
                }
                for (step, line) in path.iter().enumerate() {
                    let _ = write!(text, "\n{:>4}  {line}", step + 1);
                }
                text
            }
        }
    }

    /// The table row, followed by the counterexample if there is one.
    #[must_use]
    pub fn line(&self) -> String {
        let mut verdict = self.verdict_text();
        for (label, names) in [
            ("budgets never used", self.unused_budgets()),
            ("witnesses no longer met", self.lost_witnesses()),
        ] {
            if self.is_exhausted() && !names.is_empty() {
                let _ = write!(verdict, "; {label}: {}", names.join(", "));
            }
        }
        format!(
            "{:<24} {:>10} {:>11} {:>6} {:>8.2} {:>8.2} {:>9}  {verdict}",
            self.name,
            self.distinct_states,
            self.transitions,
            self.depth,
            self.seconds,
            self.core_seconds,
            speed_text(self.states_per_second()),
        )
    }

    /// The header of the table whose rows [`Report::line`] formats.
    #[must_use]
    pub fn head() -> String {
        format!(
            "{:<24} {:>10} {:>11} {:>6} {:>8} {:>8} {:>9}",
            "config", "distinct", "transitions", "depth", "seconds", "core-s", "states/s"
        )
    }

    /// The report as a JSON object.
    #[must_use]
    pub fn json(&self) -> Value {
        let verdict = match &self.verdict {
            Verdict::Holds => VerdictJson::Holds,
            Verdict::Vacuous(unseen) => VerdictJson::Vacuous { unseen },
            &Verdict::Changed { pinned: (distinct_states, transitions) } => {
                VerdictJson::Changed { pinned: PinnedJson { distinct_states, transitions } }
            }
            Verdict::Truncated => VerdictJson::Truncated,
            Verdict::Violated { broken, path, .. } => {
                VerdictJson::Violated { property: broken.property, detail: &broken.detail, path }
            }
        };
        let report = ReportJson {
            name: self.name,
            distinct_states: self.distinct_states,
            represented_states: self.represented_states,
            transitions: self.transitions,
            depth: self.depth,
            seconds: self.seconds,
            core_seconds: self.core_seconds,
            states_per_second: self.states_per_second(),
            exhausted: self.is_exhausted(),
            truncated: self.verdict == Verdict::Truncated,
            actions: self.actions.iter().copied().collect(),
            convergence_runs: self.convergence.0,
            convergence_rounds_max: self.convergence.1,
            bytes: self.bytes,
            never_possible: self.unused_budgets(),
            lost_witnesses: self.lost_witnesses(),
            memo: self.memo,
            verdict,
        };
        serde_json::to_value(report).expect("every key is a string")
    }
}

/// The schema of [`Report::json`].
#[derive(Serialize)]
struct ReportJson<'a> {
    name: &'a str,
    distinct_states: usize,
    represented_states: u64,
    transitions: usize,
    depth: usize,
    seconds: f64,
    core_seconds: f64,
    states_per_second: Option<f64>,
    exhausted: bool,
    truncated: bool,
    actions: BTreeMap<&'a str, u64>,
    convergence_runs: u64,
    convergence_rounds_max: u64,
    bytes: Option<u64>,
    never_possible: &'a [String],
    lost_witnesses: &'a [String],
    memo: Sizes,
    #[serde(flatten)]
    verdict: VerdictJson<'a>,
}

#[derive(Serialize)]
#[serde(tag = "verdict", rename_all = "lowercase")]
enum VerdictJson<'a> {
    Holds,
    Vacuous { unseen: &'a [&'a str] },
    Changed { pinned: PinnedJson },
    Truncated,
    Violated { property: &'a str, detail: &'a str, path: &'a [String] },
}

#[derive(Serialize)]
struct PinnedJson {
    distinct_states: usize,
    transitions: usize,
}
