//! Child processes that end with their test, and waiting with a deadline.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::programs::{kill, program_that_ends_with_the_test, search_path};

/// How long a test waits for one condition. Only a failing test waits this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

/// How many lines of each output a failing test prints.
const TAIL_LINES: usize = 30;

/// Polls until `attempt` succeeds. At the deadline, the test fails with the last error.
#[track_caller]
pub(crate) fn eventually<T>(goal: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let started = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(started.elapsed() < TIMEOUT, "timed out waiting for {goal}: {error}"),
        }
        // The pause grows with the wait, so that polling leaves the processors to the servers.
        thread::sleep((started.elapsed() / 4).clamp(Duration::from_millis(20), Duration::from_millis(500)));
    }
}

/// A command that runs in `directory` and inherits only `PATH`, so no proxy or cluster setting reaches it.
///
/// The process ends with the thread that started it, even if the test itself is killed.
#[track_caller]
pub(crate) fn command(program: impl AsRef<OsStr>, directory: &Path) -> Command {
    let mut command = program_that_ends_with_the_test(program);
    command.current_dir(directory).stdin(Stdio::null());
    command.env_clear().env("PATH", search_path());
    command
}

/// Runs a command to its end. Returns its output, or its output and errors if it fails.
pub(crate) fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    if output.status.success() { Ok(stdout.into_owned()) } else { Err(format!("{stdout}{stderr}")) }
}

/// A background process. Dropping it kills it, and prints the end of its output if the test is failing.
pub(crate) struct Process {
    name: String,
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Process {
    /// Starts a [`command`]. Its output goes to files in its working directory.
    pub(crate) fn start(name: &str, command: &mut Command) -> Process {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let directory = command.get_current_dir().expect("the command has a directory");
        let [stdout, stderr] = ["out", "err"].map(|stream| directory.join(format!("{number}.{stream}")));
        let create = |path| File::create(path).expect("the directory is writable");
        let child = command.stdout(create(&stdout)).stderr(create(&stderr)).spawn();
        let child = child.unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Process { name: name.to_owned(), child, stdout, stderr }
    }

    /// The complete lines of standard output so far.
    pub(crate) fn lines(&self) -> Vec<String> {
        lines(&self.stdout)
    }

    /// The complete lines of standard error so far.
    pub(crate) fn errors(&self) -> String {
        lines(&self.stderr).join("\n")
    }

    /// Waits for at least `count` lines of standard output, and returns all lines.
    #[track_caller]
    pub(crate) fn wait_for_lines(&mut self, count: usize) -> Vec<String> {
        eventually(&format!("{count} lines from {}", self.name), || {
            let status = self.status();
            let lines = self.lines();
            if lines.len() >= count {
                return Ok(lines);
            }
            assert_eq!(status, None, "{} exited after {lines:?}", self.name);
            Err(format!("{lines:?}"))
        })
    }

    /// The exit status, if the process has ended.
    pub(crate) fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the process is a child")
    }

    #[track_caller]
    pub(crate) fn assert_running(&mut self) {
        assert_eq!(self.status(), None, "{} exited", self.name);
    }

    #[track_caller]
    pub(crate) fn wait(&mut self) -> ExitStatus {
        eventually(&format!("the exit of {}", self.name), || self.status().ok_or("still running".to_owned()))
    }

    /// Does what Ctrl-C does.
    pub(crate) fn interrupt(&self) {
        run(kill().args(["-INT", &self.child.id().to_string()])).expect("the process exists");
    }

    pub(crate) fn kill(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            eprintln!("---- the last output of {}", self.name);
            for lines in [lines(&self.stdout), lines(&self.stderr)] {
                for line in &lines[lines.len().saturating_sub(TAIL_LINES)..] {
                    eprintln!("{line:.400}");
                }
            }
        }
    }
}

fn lines(path: &Path) -> Vec<String> {
    let bytes = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect()
}
