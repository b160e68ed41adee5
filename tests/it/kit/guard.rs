//! A child process that ends with its test.

use std::io::{self, BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;

use super::programs::kill;
use super::wait::eventually;

/// A child process. Dropping the guard kills the process, and waits for it.
pub(crate) struct Guard(pub(crate) Child);

impl Guard {
    #[track_caller]
    pub(crate) fn spawn(command: &mut Command) -> Guard {
        Guard(command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}")))
    }

    /// Starts a process whose input stays open. Returns it with the first line of its output that contains `marker`.
    pub(crate) fn spawn_until(command: &mut Command, marker: &str) -> Option<(Guard, String)> {
        let mut process = Guard::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let line = process.await_output(marker).ok()?;
        Some((process, line))
    }

    /// Calls [`await_line`] on the standard output, which must be piped.
    pub(crate) fn await_output(&mut self, marker: &str) -> Result<String, String> {
        await_line(self.0.stdout.take().expect("the output is piped"), marker)
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    /// The exit status, if the process has ended.
    pub(crate) fn status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("the process is a child")
    }

    /// Waits until the process ends by itself.
    #[track_caller]
    pub(crate) fn wait(&mut self) -> ExitStatus {
        eventually("the exit of a process", || self.status())
    }

    /// Sends a signal, such as `-TERM`.
    #[track_caller]
    pub(crate) fn signal(&self, name: &str) {
        let sent = kill().arg(name).arg(self.id().to_string()).output().expect("there is a shell");
        assert!(sent.status.success(), "kill {name}: {sent:?}");
    }

    pub(crate) fn kill(&mut self) {
        // The process may have ended already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the first line that contains `marker`, or else all of the output.
///
/// A thread discards the output after that line, so that the writer never blocks.
pub(crate) fn await_line(output: impl Read + Send + 'static, marker: &str) -> Result<String, String> {
    let mut output = BufReader::new(output);
    let mut skipped = String::new();
    for line in output.by_ref().lines().map_while(Result::ok) {
        if line.contains(marker) {
            thread::spawn(move || io::copy(&mut output, &mut io::sink()));
            return Ok(line);
        }
        skipped += &line;
        skipped.push('\n');
    }
    Err(skipped)
}
