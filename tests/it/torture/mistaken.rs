//! Runs this test binary as a server with an injected bug, so that the production binary contains none.
//!
//! The protocol bugs come from `models/src/bugs`. The disk bug `syncs-later` reports a sync before the
//! data is written. The kernel keeps the writes of a killed process, so that disk buffers them in its own
//! memory in order to lose them.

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

/// The mistake, and the arguments of a member that is to have it.
const MISTAKE: &str = "PLANTED_MISTAKE";
const ARGUMENTS: &str = "PLANTED_ARGUMENTS";

/// A program in `folder` that serves as `dkv` does, with this mistake.
pub(super) fn program_with(mistake: &str, folder: &Path) -> PathBuf {
    let tests = env::current_exe().unwrap_or_else(|error| panic!("{error}"));
    let text = format!(
        "{MISTAKE}={mistake} {ARGUMENTS}=\"$*\" exec '{}' --exact \
         torture::mistaken::serves_with_a_mistake --nocapture",
        tests.display()
    );
    script(&folder.join("mistaken"), &text)
}

/// Writes a shell script with this one line.
pub(super) fn script(program: &Path, line: &str) -> PathBuf {
    let text = format!("#!/bin/sh\n{line}\n");
    // Written by somebody else: as long as any process has it open to be written, it cannot be started.
    let mut write = programs::program("sh");
    write.args(["-c", "printf %s \"$1\" > \"$0\" && chmod +x \"$0\""]).arg(program).arg(text);
    assert!(write.status().is_ok_and(|status| status.success()), "{write:?}");
    program.to_owned()
}

/// Not a test but what the others start, with a mistake in the environment. Without one there is nothing to do.
#[test]
fn serves_with_a_mistake() {
    let (Ok(mistake), Ok(arguments)) = (env::var(MISTAKE), env::var(ARGUMENTS)) else { return };
    // The first one is the command.
    let arguments: Vec<OsString> = arguments.split(' ').skip(1).map(OsString::from).collect();
    let status = if mistake == "syncs-later" {
        serve_by::<Raft, _>(arguments, Later)
    } else {
        let bug = Bug::from_name(&mistake).unwrap_or_else(|| panic!("there is no bug {mistake}"));
        inject_everywhere(bug).expect("it is the first");
        serve_by::<Injected, _>(arguments, |directory| directory)
    };
    assert_eq!(status, ExitCode::SUCCESS);
}

/// How much later.
const DELAY: Duration = Duration::from_millis(300);

/// A directory whose log is written later than it says.
struct Later(Directory);

/// A file of it, and what is not written yet, by when it is due.
struct Behind {
    file: fs::File,
    waiting: VecDeque<(Instant, u64, Vec<u8>)>,
}

enum LaterFile {
    Honest(fs::File),
    Log(Arc<Mutex<Behind>>),
}

impl Behind {
    /// Writes all that was due then.
    fn catch_up(&mut self, then: Instant) -> io::Result<()> {
        while let Some((_, offset, bytes)) = self.waiting.pop_front_if(|(due, ..)| *due <= then) {
            self.file.write_at(offset, &bytes)?;
        }
        Ok(())
    }
}

fn behind(log: &Mutex<Behind>) -> MutexGuard<'_, Behind> {
    log.lock().expect("nobody panics with it")
}

impl Later {
    /// A file that is written late, if the log is written to it.
    fn file(name: &str, file: fs::File) -> LaterFile {
        if name != "next" && !name.starts_with("log-") {
            return LaterFile::Honest(file);
        }
        let log = Arc::new(Mutex::new(Behind { file, waiting: VecDeque::new() }));
        let writes = Arc::clone(&log);
        thread::spawn(move || {
            while Arc::strong_count(&writes) > 1 || !behind(&writes).waiting.is_empty() {
                behind(&writes).catch_up(Instant::now()).expect("there is room");
                thread::sleep(DELAY / 10);
            }
        });
        LaterFile::Log(log)
    }
}

impl Disk for Later {
    type File = LaterFile;

    fn names(&self) -> io::Result<Vec<String>> {
        self.0.names()
    }

    fn open(&self, name: &str) -> io::Result<LaterFile> {
        Ok(Later::file(name, self.0.open(name)?))
    }

    fn create(&self, name: &str) -> io::Result<LaterFile> {
        Ok(Later::file(name, self.0.create(name)?))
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

impl DiskFile for LaterFile {
    fn length_bytes(&self) -> io::Result<u64> {
        match self {
            LaterFile::Honest(file) => file.length_bytes(),
            LaterFile::Log(log) => behind(log).file.length_bytes(),
        }
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        match self {
            LaterFile::Honest(file) => file.read_at(offset, bytes),
            LaterFile::Log(log) => behind(log).file.read_at(offset, bytes),
        }
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        match self {
            LaterFile::Honest(file) => file.write_at(offset, bytes),
            LaterFile::Log(log) => {
                let mut log = behind(log);
                log.waiting.push_back((Instant::now() + DELAY, offset, bytes.to_vec()));
                // A segment that has no beginning would be noticed.
                if offset == 0 { log.catch_up(Instant::now() + DELAY) } else { Ok(()) }
            }
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        match self {
            LaterFile::Honest(file) => file.sync(),
            LaterFile::Log(_) => Ok(()),
        }
    }
}
