//! Progress on standard error: a bar on a terminal, and otherwise a periodic line. Shrinking shows only a bar.

use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use super::format::grouped;

/// How often somebody who reads a log hears of it.
const LINE_EVERY: Duration = Duration::from_secs(10);

/// How far a campaign is.
pub(crate) struct ProgressReport {
    /// Seeds that are done.
    pub(crate) seeds: u64,
    pub(crate) seeds_wanted: u64,
    /// The steps of all runs, including unfinished ones.
    pub(crate) steps: u64,
    /// How much of what is wanted is done, in steps: runs do some more than they are asked for.
    pub(crate) worked: u64,
    pub(crate) failures: usize,
}

impl Display for ProgressReport {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let ProgressReport { seeds, seeds_wanted, failures, .. } = self;
        write!(f, "{} of {} seeds, {failures} failed", grouped(*seeds), grouped(*seeds_wanted))
    }
}

/// Where progress is shown.
pub(crate) struct Progress {
    since: Instant,
    shown: Instant,
    /// Only where somebody sees it move.
    bar: Option<ProgressBar>,
}

impl Progress {
    /// A bar of this many steps, if standard error is a terminal and `may_draw`.
    pub(crate) fn new(steps: u64, may_draw: bool) -> Progress {
        let bar = (may_draw && io::stderr().is_terminal()).then(|| {
            let bar = ProgressBar::new(steps);
            if let Ok(style) = ProgressStyle::with_template("[{bar:30}] {msg}, {eta} left") {
                bar.set_style(style.progress_chars("=> "));
            }
            bar
        });
        let now = Instant::now();
        Progress { since: now, shown: now, bar }
    }

    pub(crate) fn show(&mut self, report: &ProgressReport) {
        let rate = report.steps as f64 / self.since.elapsed().as_secs_f64().max(0.001);
        let message = || format!("{report}, {} steps/s", grouped(rate as u64));
        if let Some(bar) = &self.bar {
            bar.set_message(message());
            bar.set_position(report.worked);
        } else if self.shown.elapsed() >= LINE_EVERY {
            self.shown = Instant::now();
            eprintln!("dkv: {}", message());
        }
    }

    /// Says something that should not wait for the end.
    pub(crate) fn say(&self, line: &str) {
        match &self.bar {
            Some(bar) => bar.suspend(|| eprintln!("dkv: {line}")),
            None => eprintln!("dkv: {line}"),
        }
    }

    /// Leaves the screen to the summary.
    pub(crate) fn finish(self) {
        if let Some(bar) = self.bar {
            bar.finish_and_clear();
        }
    }
}

/// How far a failure is shrunk, where somebody sees it move.
pub(crate) struct Shrinking {
    bar: Option<ProgressBar>,
    seed: u64,
    actions: usize,
}

impl Shrinking {
    /// Of the run of a seed with so many actions.
    pub(crate) fn new(seed: u64, actions: usize, may_draw: bool) -> Shrinking {
        let bar = (may_draw && io::stderr().is_terminal()).then(ProgressBar::new_spinner);
        Shrinking { bar, seed, actions }
    }

    pub(crate) fn show(&self, shortest: usize, tries: u32, elapsed: Duration) {
        if let Some(bar) = &self.bar {
            let [actions, shortest, tries] =
                [self.actions as u64, shortest as u64, tries.into()].map(grouped);
            let seed = self.seed;
            let seconds = elapsed.as_secs();
            bar.set_message(format!(
                "shrinking seed {seed}: {shortest} of {actions} actions left after {tries} replays, {seconds} s"
            ));
            bar.tick();
        }
    }

    /// Leaves the screen to what follows.
    pub(crate) fn finish(self) {
        if let Some(bar) = self.bar {
            bar.finish_and_clear();
        }
    }
}
