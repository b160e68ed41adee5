//! The result of an exhaustive run, as a table row, as JSON and as an exit status.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Serialize;
use serde_json::Value;

use crate::checker::trace::Trace;
use crate::configurations::counts;
use crate::direct::memo::Sizes;
use crate::inputs::budgets::Budget;
use crate::properties::Broken;
use crate::search::progress::{per_second, speed_text};

/// How this program was started, for what it says to do next: the two are built apart, and each build takes long.
#[must_use]
pub fn program() -> &'static str {
    let folder = std::env::current_exe().ok().and_then(|program| Some(program.parent()?.to_owned()));
    if folder.is_some_and(|folder| folder.ends_with("edit")) { "cargo edit-model" } else { "cargo model" }
}

/// What became of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every reachable state was visited, every property holds, and every witness was seen.
    Holds,
    /// Every reachable state was visited and every property holds, but these situations never arose.
    Vacuous(Vec<&'static str>),
    /// Every reachable state was visited and every property holds, but there are more states or fewer than
    /// when the configuration was last reviewed.
    Changed {
        /// The distinct states and the transitions that there were.
        pinned: (usize, usize),
    },
    /// The run ended before it had seen every reachable state. It says nothing of the rest.
    Truncated,
    /// A property is broken.
    Violated {
        /// Which, and how.
        broken: Broken,
        /// The way there, one line per action.
        path: Vec<String>,
        /// The same, to be played again; only a path through a configuration can be.
        trace: Option<Box<Trace>>,
    },
}

/// The report of one run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The configuration's name.
    pub name: &'static str,
    /// Distinct states.
    pub distinct_states: usize,
    /// How many states those stand for, if some that differ only in who is who count as one.
    pub represented_states: u64,
    /// Transitions that were computed; several may lead to one state.
    pub transitions: usize,
    /// The longest path that was followed, in states.
    pub depth: usize,
    /// Wall-clock time on one thread.
    pub seconds: f64,
    /// Processor time of the thread, where the system tells it; wall-clock time elsewhere.
    pub core_seconds: f64,
    /// How often each kind of action was taken.
    pub actions: Vec<(&'static str, u64)>,
    /// Fair runs that judged convergence, and the most rounds that one took.
    pub convergence: (u64, u64),
    /// What was remembered.
    pub memo: Sizes,
    /// By how much the process grew, where the system tells it. Of several runs in one process only the
    /// first says something, since others are given the memory of those before it, and only if none is
    /// made beside it.
    pub bytes: Option<u64>,
    /// What never happened under changed budgets, by name: the changed budgets that were never used, then the
    /// [lost witnesses](Report::lost_witnesses).
    pub unspent: Vec<String>,
    /// What became of it.
    pub verdict: Verdict,
}

impl Report {
    /// Fails a run that holds with other states and transitions than the pinned ones, if any are given.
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

    /// The exit status that this report asks for: 0 if everything holds, 1 if something is violated or
    /// was never seen, 3 if the run was truncated.
    #[must_use]
    pub fn status(&self) -> u8 {
        match self.verdict {
            Verdict::Holds => 0,
            Verdict::Vacuous(_) | Verdict::Changed { .. } | Verdict::Violated { .. } => 1,
            Verdict::Truncated => 3,
        }
    }

    /// Distinct states per second and core, unless the run was shorter than the clock can tell.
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

    /// One line, and the path of a violation below it.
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

    /// The head of the table of [`Report::line`]s.
    #[must_use]
    pub fn head() -> String {
        format!(
            "{:<24} {:>10} {:>11} {:>6} {:>8} {:>8} {:>9}",
            "config", "distinct", "transitions", "depth", "seconds", "core-s", "states/s"
        )
    }

    /// One JSON object.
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
