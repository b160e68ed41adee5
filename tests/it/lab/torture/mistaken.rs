//! Runs this test binary as a server with an injected bug, so that the production binary contains none.
//!
//! The protocol bugs come from `models/src/bugs`. The disk bug `syncs-later` reports a sync before the
//! data is written. The kernel keeps the writes of a killed process, so that disk buffers them in its own
//! memory in order to lose them. `slow-spare` is not a bug: it delays the start of a spare, as a busy disk does.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use dkv::cli::serve_by;
use dkv::node::disk::{Directory, Disk, DiskFile};
use dkv::raft::Raft;

use super::bugs::{Bug, Injected, inject_everywhere};
use crate::kit::programs;
use crate::kit::{Purpose, delay};

/// The environment variables with the name of the bug and the member's arguments.
const BUG: &str = "PLANTED_MISTAKE";
const ARGUMENTS: &str = "PLANTED_ARGUMENTS";

/// Longer than gossip (2 s) and the shortest `--dead-after` (3 s) take together.
const SLOW_START: Duration = Duration::from_secs(8);

/// Writes a program to `folder` that runs like `dkv serve`, with `bug` injected.
///
/// A test binary can only start in a test. The program starts in one that first asks for [`requested_server`].
pub(super) fn program_with(bug: &str, folder: &Path) -> PathBuf {
    let tests = env::current_exe().unwrap_or_else(|error| panic!("{error}"));
    let text = format!(
        "{BUG}={bug} {ARGUMENTS}=\"$*\" exec '{}' --exact \
         lab::torture::planted_mistakes_are_convicted --include-ignored --nocapture",
        tests.display()
    );
    script(&folder.join("mistaken"), &text)
}

/// Writes a shell script with this one line.
pub(super) fn script(program: &Path, line: &str) -> PathBuf {
    let text = format!("#!/bin/sh\n{line}\n");
    // A child process writes the file, because a file cannot be executed while any process has it open for writing.
    let mut write = programs::program("sh");
    write.args(["-c", "printf %s \"$1\" > \"$0\" && chmod +x \"$0\""]).arg(program).arg(text);
    assert!(write.status().is_ok_and(|status| status.success()), "{write:?}");
    program.to_owned()
}

/// The faulty server that a [program](program_with) has started this process to be.
pub(super) struct Request {
    bug: String,
    arguments: String,
}

/// `None` in the process of an ordinary test.
pub(super) fn requested_server() -> Option<Request> {
    Some(Request { bug: env::var(BUG).ok()?, arguments: env::var(ARGUMENTS).ok()? })
}

/// Runs the faulty server until it stops.
pub(super) fn serve(request: Request) {
    let Request { bug, arguments } = request;
    // The first argument is the subcommand.
    let arguments: Vec<OsString> = arguments.split(' ').skip(1).map(OsString::from).collect();
    let status = if bug == "syncs-later" {
        serve_by::<Raft, _>(arguments, LyingDisk)
    } else if bug == "slow-spare" {
        let is_spare = arguments.iter().any(|argument| argument == "--spare");
        // By the time of this call the cluster has added the spare, but has had no packet from it.
        serve_by::<Raft, _>(arguments, move |directory| {
            if is_spare {
                delay(Purpose::Fault, SLOW_START);
            }
            directory
        })
    } else {
        let known = Bug::from_name(&bug).unwrap_or_else(|| panic!("there is no bug {bug}"));
        inject_everywhere(known).expect("no other bug is injected");
        serve_by::<Injected, _>(arguments, |directory| directory)
    };
    assert_eq!(status, ExitCode::SUCCESS);
}

/// How long writes to the log are delayed.
const DELAY: Duration = Duration::from_millis(300);

/// A directory that reports log writes as synced before it performs them.
struct LyingDisk(Directory);

/// A log file and its delayed writes, each with its due time and offset.
struct DelayedLog {
    file: fs::File,
    waiting: VecDeque<(Instant, u64, Vec<u8>)>,
}

enum LyingFile {
    Honest(fs::File),
    Log(Arc<Mutex<DelayedLog>>),
}

impl DelayedLog {
    /// Performs the writes that are due by `then`.
    fn catch_up(&mut self, then: Instant) -> io::Result<()> {
        while let Some((_, offset, bytes)) = self.waiting.pop_front_if(|(due, ..)| *due <= then) {
            self.file.write_at(offset, &bytes)?;
        }
        Ok(())
    }
}

fn lock(log: &Mutex<DelayedLog>) -> MutexGuard<'_, DelayedLog> {
    log.lock().expect("the lock is not poisoned")
}

impl LyingDisk {
    /// Wraps a file, and delays its writes if it belongs to the log.
    fn file(name: &str, file: fs::File) -> LyingFile {
        if name != "next" && !name.starts_with("log-") {
            return LyingFile::Honest(file);
        }
        let log = Arc::new(Mutex::new(DelayedLog { file, waiting: VecDeque::new() }));
        let writes = Arc::clone(&log);
        thread::spawn(move || {
            while Arc::strong_count(&writes) > 1 || !lock(&writes).waiting.is_empty() {
                lock(&writes).catch_up(Instant::now()).expect("the write succeeds");
                delay(Purpose::Fault, DELAY / 10);
            }
        });
        LyingFile::Log(log)
    }
}

impl Disk for LyingDisk {
    type File = LyingFile;

    fn names(&self) -> io::Result<Vec<String>> {
        self.0.names()
    }

    fn open(&self, name: &str) -> io::Result<LyingFile> {
        Ok(LyingDisk::file(name, self.0.open(name)?))
    }

    fn create(&self, name: &str) -> io::Result<LyingFile> {
        Ok(LyingDisk::file(name, self.0.create(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.0.sync_names()
    }
}

impl DiskFile for LyingFile {
    fn length_bytes(&self) -> io::Result<u64> {
        match self {
            LyingFile::Honest(file) => file.length_bytes(),
            LyingFile::Log(log) => lock(log).file.length_bytes(),
        }
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        match self {
            LyingFile::Honest(file) => file.read_at(offset, bytes),
            LyingFile::Log(log) => lock(log).file.read_at(offset, bytes),
        }
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        match self {
            LyingFile::Honest(file) => file.write_at(offset, bytes),
            LyingFile::Log(log) => {
                let mut log = lock(log);
                log.waiting.push_back((Instant::now() + DELAY, offset, bytes.to_vec()));
                // The header is written at once, because recovery would notice a segment without one.
                if offset == 0 { log.catch_up(Instant::now() + DELAY) } else { Ok(()) }
            }
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        match self {
            LyingFile::Honest(file) => file.sync(),
            LyingFile::Log(_) => Ok(()),
        }
    }
}
