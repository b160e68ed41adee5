//! Progress on standard error: one changing line on a terminal, and otherwise a line from time to time.

use std::cell::Cell;
use std::fmt;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish};

/// The time between two lines in a log.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Progress {
    spinner: ProgressBar,
    shown_at: Cell<Instant>,
}

impl Progress {
    pub(super) fn new() -> Progress {
        let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        Progress { spinner, shown_at: Cell::new(Instant::now()) }
    }

    pub(super) fn show(&self, message: fmt::Arguments<'_>) {
        if !self.spinner.is_hidden() {
            self.spinner.set_message(message.to_string());
        } else if self.shown_at.get().elapsed() >= LINE_INTERVAL {
            self.shown_at.set(Instant::now());
            eprintln!("dkv: {message}");
        }
    }

    /// Hides the line while `print` writes to the terminal.
    pub(super) fn suspend(&self, print: impl FnOnce()) {
        self.spinner.suspend(print);
    }
}
