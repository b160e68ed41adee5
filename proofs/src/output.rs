//! Prints results and progress. The reader may close the pipe at any time, as `head` does.

use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal as _, Write as _};
use std::process;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How often a file or a program that reads is told how far it is.
const PACE: Duration = Duration::from_secs(10);

/// How far a long run is, on standard error: in one line of a terminal, and elsewhere now and then in one of its own.
pub struct Progress {
    is_terminal: bool,
    said: Mutex<Instant>,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress { is_terminal: io::stderr().is_terminal(), said: Mutex::new(Instant::now()) }
    }
}

impl Progress {
    /// Says where it is.
    pub fn is_at(&self, place: impl Display) {
        let mut said = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K{place}");
        } else if said.elapsed() >= PACE {
            *said = Instant::now();
            let _ = writeln!(io::stderr(), "{place}");
        }
    }

    /// Says something that is to stay.
    pub fn note(&self, what: impl Display) {
        let clear = if self.is_terminal { "\r\x1b[K" } else { "" };
        let _ = writeln!(io::stderr(), "{clear}{what}");
    }

    /// Nothing more is to be said.
    pub fn end(&self) {
        if self.is_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

/// Prints a line. If nobody reads any more, this is the end of the process, and a quiet one: whoever went has seen enough. Its status
/// is that of an interrupt, since the rest was never done or told.
pub fn print(line: impl Display) {
    if !is_read(line) {
        process::exit(3);
    }
}

/// Prints a line, and returns whether somebody reads: for who has something to put in order before the end. A failure
/// of another kind ends the process with status 1.
pub fn is_read(line: impl Display) -> bool {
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
