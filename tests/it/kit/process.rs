//! A background process whose output a test can read at any time.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use super::{Guard, eventually};

/// How many lines of each output a failing test prints.
const TAIL_LINES: usize = 30;

/// A background process. Dropping it kills it, and prints the end of its output if the test is failing.
pub(crate) struct Process {
    name: String,
    child: Guard,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Process {
    /// Starts an [`isolated`](super::isolated) command. Its output goes to files in its working directory.
    pub(crate) fn start(name: &str, command: &mut Command) -> Process {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let directory = command.get_current_dir().expect("the command has a directory");
        let [stdout, stderr] = ["out", "err"].map(|stream| directory.join(format!("{number}.{stream}")));
        let create = |path| File::create(path).expect("the directory is writable");
        let child = Guard::spawn(command.stdout(create(&stdout)).stderr(create(&stderr)));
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
        self.child.status()
    }

    #[track_caller]
    pub(crate) fn assert_running(&mut self) {
        assert_eq!(self.status(), None, "{} exited", self.name);
    }

    #[track_caller]
    pub(crate) fn wait(&mut self) -> ExitStatus {
        eventually(&format!("the exit of {}", self.name), || self.status())
    }

    /// Does what Ctrl-C does.
    pub(crate) fn interrupt(&self) {
        self.child.signal("-INT");
    }

    /// Asks for a graceful stop.
    pub(crate) fn terminate(&self) {
        self.child.signal("-TERM");
    }

    pub(crate) fn kill(&mut self) {
        self.child.kill();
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
