//! The result of random walks, as a table row, as JSON, as an exit status and as a trace file.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::Value;

use super::{Tally, Violation};
use crate::inputs::actions::Action;
use crate::properties::witnesses::Witness;
use crate::search::progress::{peak_bytes, per_second, speed_text};

/// The report of one configuration.
#[derive(Clone, Debug)]
pub struct Report {
    /// The configuration's name.
    pub name: &'static str,
    /// The seed of its walks.
    pub seed: u64,
    /// The totals of all walks.
    pub tally: Tally,
    /// The required witnesses that no walk reached.
    pub unseen: Vec<&'static str>,
    /// Wall-clock time.
    pub seconds: f64,
    /// The process's CPU time, or wall-clock time if the system does not report that.
    pub core_seconds: f64,
    /// Whether an interrupt stopped the run.
    pub is_interrupted: bool,
    /// The first violation, if any.
    pub violation: Option<Violation>,
}

impl Report {
    /// Steps per core-second, or `None` if the run was too short to time.
    #[must_use]
    pub fn steps_per_second(&self) -> Option<f64> {
        per_second(self.tally.steps as f64, self.core_seconds)
    }

    /// The exit status: 0 for a pass, 1 for a violation or a missed witness, and 3 if interrupted.
    #[must_use]
    pub fn status(&self) -> u8 {
        match (&self.violation, self.is_interrupted) {
            (Some(_), _) => 1,
            (None, true) => 3,
            (None, false) => u8::from(!self.unseen.is_empty()),
        }
    }

    /// The header of the table whose rows [`Report::line`] formats.
    #[must_use]
    pub fn head() -> String {
        format!(
            "{:<24} {:>10} {:>12} {:>7} {:>6} {:>8} {:>8} {:>9}",
            "configuration", "walks", "steps", "mean", "depth", "seconds", "core-s", "steps/s"
        )
    }

    /// The table row, followed by the counterexample if there is one.
    #[must_use]
    pub fn line(&self) -> String {
        let Tally { walks, steps, depth, cut_short, .. } = self.tally;
        let mut text = format!(
            "{:<24} {walks:>10} {steps:>12} {:>7.1} {depth:>6} {:>8.2} {:>8.2} {:>9}  ",
            self.name,
            steps as f64 / walks.max(1) as f64,
            self.seconds,
            self.core_seconds,
            speed_text(self.steps_per_second()),
        );
        match &self.violation {
            None if steps == 0 && !self.is_interrupted => text.push_str("no action is enabled"),
            None => text.push_str("no violation"),
            Some(violation) => {
                let Violation { walk, steps, broken, trace } = violation;
                let seed = self.seed;
                let _ = write!(text, "VIOLATED {broken}\nseed {seed}, walk {walk}, step {steps}; shortened:");
                for (number, action) in (1..).zip(&trace.actions) {
                    let _ = write!(text, "\n{number:>4}  {action}");
                }
            }
        }
        if self.is_interrupted {
            text.push_str(", INTERRUPTED");
        }
        if cut_short > 0 {
            let _ = write!(text, ", {cut_short} walks hit the length limit");
        }
        if !self.unseen.is_empty() && self.violation.is_none() {
            let _ = write!(text, ", witnesses not reached: {}", self.unseen.join(", "));
        }
        text
    }

    /// The report as a JSON object.
    #[must_use]
    pub fn json(&self) -> Value {
        let Tally { walks, steps, depth, cut_short, convergence_runs, convergence_rounds, .. } = self.tally;
        let actions = Action::KINDS.into_iter().zip(self.tally.actions).filter(|(_, count)| *count > 0);
        let met = Witness::ALL.iter().copied().filter(|witness| self.tally.noted.has(*witness));
        let violation =
            self.violation.as_ref().map(|Violation { walk, steps, broken, trace }| ViolationJson {
                property: broken.property,
                detail: &broken.detail,
                walk: *walk,
                steps: *steps,
                path: trace.actions.iter().map(Action::to_string).collect(),
            });
        let report = ReportJson {
            name: self.name,
            seed: self.seed,
            walks,
            steps,
            depth,
            cut_short,
            seconds: self.seconds,
            core_seconds: self.core_seconds,
            steps_per_second: self.steps_per_second(),
            convergence_runs,
            convergence_rounds,
            actions: actions.collect(),
            met: met.map(Witness::name).collect(),
            not_met: &self.unseen,
            interrupted: self.is_interrupted,
            violation,
        };
        serde_json::to_value(report).expect("every key is a string")
    }

    /// Saves the counterexample in `folder`, if there is one.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self, folder: &Path) -> io::Result<Option<PathBuf>> {
        let Some(Violation { walk, trace, .. }) = &self.violation else { return Ok(None) };
        trace.save(folder, &format!("{}-{}-{walk}", self.name, self.seed)).map(Some)
    }
}

/// A line of totals, followed by a line for each configuration that failed.
#[must_use]
pub fn summary(reports: &[Report]) -> String {
    let steps: u64 = reports.iter().map(|report| report.tally.steps).sum();
    let core_seconds = reports.iter().fold(0.0, |sum, report| sum + report.core_seconds);
    let speed = speed_text(per_second(steps as f64, core_seconds));
    let mut text = format!("{steps} steps in {core_seconds:.1} core-seconds: {speed} steps/s per core");
    for report in reports.iter().filter(|report| report.status() == 1) {
        let _ = write!(text, "\n{} did not pass", report.name);
        if report.violation.is_none() {
            text.push_str(": some required witnesses were not reached; try more --steps");
        }
    }
    text
}

/// All reports and their totals as one JSON object.
#[must_use]
pub fn json(reports: &[Report]) -> Value {
    let sum = |of: fn(&Report) -> f64| reports.iter().map(of).sum::<f64>();
    let steps = sum(|report| report.tally.steps as f64);
    let core_seconds = sum(|report| report.core_seconds);
    let run = RunJson {
        steps: reports.iter().map(|report| report.tally.steps).sum(),
        seconds: sum(|report| report.seconds),
        core_seconds,
        steps_per_second: per_second(steps, core_seconds),
        peak_bytes: peak_bytes(),
        interrupted: reports.iter().any(|report| report.is_interrupted),
        configurations: reports.iter().map(Report::json).collect(),
    };
    serde_json::to_value(run).expect("every key is a string")
}

/// The schema of [`json`].
#[derive(Serialize)]
struct RunJson {
    steps: u64,
    seconds: f64,
    core_seconds: f64,
    steps_per_second: Option<f64>,
    peak_bytes: Option<u64>,
    interrupted: bool,
    configurations: Vec<Value>,
}

/// The schema of [`Report::json`].
#[derive(Serialize)]
struct ReportJson<'a> {
    name: &'a str,
    seed: u64,
    walks: u64,
    steps: u64,
    depth: usize,
    cut_short: u64,
    seconds: f64,
    core_seconds: f64,
    steps_per_second: Option<f64>,
    convergence_runs: u64,
    convergence_rounds: u32,
    actions: BTreeMap<&'a str, u64>,
    met: Vec<&'a str>,
    not_met: &'a [&'a str],
    interrupted: bool,
    violation: Option<ViolationJson<'a>>,
}

#[derive(Serialize)]
struct ViolationJson<'a> {
    property: &'a str,
    detail: &'a str,
    walk: u64,
    steps: usize,
    path: Vec<String>,
}
