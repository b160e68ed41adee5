//! Prints results and progress. The reader may close the pipe at any time, as `head` does.

use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal as _, Write as _};
use std::process;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The time between progress lines if standard error is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Shows progress on standard error. A terminal gets one line that is updated in place; anything else gets periodic
/// lines.
pub struct Progress {
    is_terminal: bool,
    last_printed: Mutex<Instant>,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress { is_terminal: io::stderr().is_terminal(), last_printed: Mutex::new(Instant::now()) }
    }
}

impl Progress {
    /// Shows the current position.
    pub fn update(&self, position: impl Display) {
        let mut last_printed = self.last_printed.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K{position}");
        } else if last_printed.elapsed() >= PROGRESS_INTERVAL {
            *last_printed = Instant::now();
            let _ = writeln!(io::stderr(), "{position}");
        }
    }

    /// Prints a message that the next update does not overwrite.
    pub fn note(&self, what: impl Display) {
        let clear = if self.is_terminal { "\r\x1b[K" } else { "" };
        let _ = writeln!(io::stderr(), "{clear}{what}");
    }

    /// Clears the progress line.
    pub fn end(&self) {
        if self.is_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

/// Prints a line. If the reader has closed the pipe, exits silently with status 3, as for an interrupt, because the run
/// is incomplete.
pub fn print(line: impl Display) {
    if !try_print(line) {
        process::exit(3);
    }
}

/// Prints a line, and returns `false` if the reader has closed the pipe, so that the caller can clean up. Any other
/// write error exits with status 1.
pub fn try_print(line: impl Display) -> bool {
    let mut out = io::stdout().lock();
    match writeln!(out, "{line}").and_then(|()| out.flush()) {
        Ok(()) => true,
        Err(error) if error.kind() == ErrorKind::BrokenPipe => false,
        Err(error) => {
            eprintln!("error: cannot write the output: {error}");
            process::exit(1);
        }
    }
}
