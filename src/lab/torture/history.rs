//! Records the clients' operations and the nemesis's faults: in memory for the checker, and in `history.jsonl`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde::Serialize;
use tonic::Status;

use super::error::HarnessError;
use super::lines::{FaultLine, Header, OperationLine};
use super::requests::is_refusal;
use super::streams::Observed;
use crate::cli::output::json;
use crate::core::raft::Bytes;
use crate::sim::history::{Call, Operation, Return};

/// The client number of the operations that stand for the ends of leases.
pub(super) const LEASE_END: usize = usize::MAX - 1;

/// The client number of the writes that the nemesis sends while a region is lost, or to etcd in a takeover.
pub(super) const PROBE: usize = usize::MAX - 2;

/// An operation, with its client and its member.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) operation: Operation,
    /// The time since the start of the run.
    pub(super) invoked: Duration,
    pub(super) took: Duration,
    pub(super) client: usize,
    /// The slot of the member that got the last attempt.
    pub(super) member: usize,
    /// Set for a serializable read. It holds the slot's generation if that did not change during the read.
    pub(super) serializable: Option<Option<u64>>,
}

/// A fault that the nemesis injected.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) kind: &'static str,
    pub(super) what: String,
    pub(super) from: Duration,
    pub(super) to: Duration,
}

/// The outcomes of the requests that completed within one second.
#[derive(Clone, Debug, Default)]
pub(super) struct Second {
    /// The latencies of the answered requests, in microseconds.
    pub(super) latencies: Vec<u32>,
    pub(super) refused: u32,
    pub(super) unknown: u32,
}

impl Second {
    pub(super) fn add_latency(&mut self, took: Duration) {
        self.latencies.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
    }
}

/// Everything that was recorded.
#[derive(Default)]
pub(super) struct History {
    /// The operations to check. Refused operations and unanswered reads constrain nothing and are left out.
    pub(super) entries: Vec<Entry>,
    pub(super) faults: Vec<Fault>,
    pub(super) seconds: Vec<Second>,
    pub(super) observed: Observed,
}

/// A handle through which all tasks record into one history.
#[derive(Clone)]
pub(super) struct Recorder {
    start: Instant,
    state: Arc<Mutex<State>>,
}

struct State {
    history: History,
    /// A logical clock that ticks at each invocation and completion.
    clock: u64,
    path: PathBuf,
    file: BufWriter<File>,
    /// The first error in writing the file.
    error: Option<io::Error>,
}

/// An operation that is in progress.
pub(super) struct Invocation {
    clock: u64,
    at: Duration,
    call: Call,
    /// The stamp in the response, if the operation wrote a replicated key.
    pub(super) stamp: Option<String>,
}

/// How an operation ended.
pub(super) enum Outcome {
    Answered(Return),
    /// The operation had no effect and never will.
    Refused(String),
    /// The operation may take effect at any later time, or never.
    Unknown(String),
}

impl From<Result<Return, Status>> for Outcome {
    fn from(answer: Result<Return, Status>) -> Outcome {
        match answer {
            Ok(answer) => Outcome::Answered(answer),
            Err(status) if is_refusal(&status) => Outcome::Refused(status.message().to_owned()),
            Err(status) => Outcome::Unknown(status.message().to_owned()),
        }
    }
}

/// Whether the file starts with the header of a history. A run that was killed early leaves an empty one.
pub(super) fn is_history(path: &Path) -> bool {
    let is_header = |line: String| {
        let header = serde_json::from_str::<serde_json::Value>(&line);
        header.is_ok_and(|header| header.get("seed").and(header.get("members")).is_some())
    };
    File::open(path)
        .is_ok_and(|file| BufReader::new(file).lines().next().is_none_or(|line| line.is_ok_and(is_header)))
}

impl Recorder {
    /// Creates the history file and writes its first line.
    pub(super) fn new(path: &Path, header: &Header) -> Result<Recorder, HarnessError> {
        let file = BufWriter::new(File::create(path).map_err(HarnessError::write(path))?);
        let mut state =
            State { history: History::default(), clock: 0, path: path.to_owned(), file, error: None };
        state.write(header);
        Ok(Recorder { start: Instant::now(), state: Arc::new(Mutex::new(state)) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of the lock panics")
    }

    /// The time since the start of the run.
    pub(super) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// The number of answered operations.
    pub(super) fn answered(&self) -> usize {
        self.state().history.seconds.iter().map(|second| second.latencies.len()).sum()
    }

    /// Every key that a recorded operation names.
    pub(super) fn keys(&self) -> BTreeSet<Bytes> {
        let state = self.state();
        state.history.entries.iter().flat_map(|entry| entry.operation.call.keys().cloned()).collect()
    }

    /// Records that a client begins an operation.
    pub(super) fn invoke(&self, call: Call) -> Invocation {
        Invocation { clock: self.tick(), at: self.now(), call, stamp: None }
    }

    /// Records that an operation was answered or given up.
    pub(super) fn complete(
        &self,
        Invocation { clock, at, call, stamp }: Invocation,
        outcome: Outcome,
        client: usize,
        member: usize,
        serializable: Option<Option<u64>>,
    ) {
        let mut state = self.state();
        state.clock += 1;
        let now = self.now();
        let end = state.clock;
        let took = now - at;
        let second = state.history.second(now);
        let (returned, refused, unknown) = match outcome {
            Outcome::Answered(answer) => {
                second.add_latency(took);
                (Some((end, answer)), None, None)
            }
            Outcome::Refused(reason) => {
                second.refused += 1;
                (None, Some(reason), None)
            }
            Outcome::Unknown(reason) => {
                second.unknown += 1;
                (None, None, Some(reason))
            }
        };
        let is_checked = returned.is_some() || (unknown.is_some() && !matches!(call, Call::Read(_)));
        let operation = Operation { call, invoked: clock, returned };
        let entry = Entry { operation, invoked: at, took, client, member, serializable };
        state.write(&OperationLine::new(&entry, refused.as_deref(), unknown.as_deref()).stamped(stamp));
        if is_checked {
            state.history.entries.push(entry);
        }
    }

    /// Writes a line to the file, for an operation that the caller checks by itself.
    pub(super) fn write(&self, line: &impl Serialize) {
        self.state().write(line);
    }

    /// Counts the outcome of such an operation in the current second.
    pub(super) fn count(&self, count: impl FnOnce(&mut Second)) {
        count(self.state().history.second(self.now()));
    }

    /// Returns a new logical time.
    pub(super) fn tick(&self) -> u64 {
        let mut state = self.state();
        state.clock += 1;
        state.clock
    }

    /// Records that the keys of leases were deleted after the logical time `granted`. Without an answer it is unknown
    /// whether they were. No client waited for this, so it counts in no figure.
    pub(super) fn lease_end(&self, granted: u64, call: Call, answer: Option<Return>, member: usize) {
        let unknown = answer.is_none().then_some("no watcher saw the end");
        let returned = answer.map(|answer| (self.tick(), answer));
        let operation = Operation { call, invoked: granted, returned };
        let invoked = self.now();
        let took = Duration::ZERO;
        let entry = Entry { operation, invoked, took, client: LEASE_END, member, serializable: None };
        let mut state = self.state();
        state.write(&OperationLine::new(&entry, None, unknown));
        state.history.entries.push(entry);
    }

    /// Gives access to the observations of watchers and lease clients.
    pub(super) fn observe<T>(&self, access: impl FnOnce(&mut Observed) -> T) -> T {
        access(&mut self.state().history.observed)
    }

    /// Records a fault that lasted from `from` until now.
    pub(super) fn fault(&self, kind: &'static str, what: String, from: Duration) {
        let fault = Fault { kind, what, from, to: self.now() };
        let mut state = self.state();
        state.write(&FaultLine::new(&fault));
        state.history.faults.push(fault);
    }

    /// Flushes the file and returns the history. Fails if the file is incomplete.
    pub(super) fn finish(&self) -> Result<History, HarnessError> {
        let mut state = self.state();
        let written = state.error.take().map_or_else(|| state.file.flush(), Err);
        written.map_err(HarnessError::write(&state.path))?;
        Ok(std::mem::take(&mut state.history))
    }
}

impl State {
    fn write(&mut self, line: &impl Serialize) {
        if let Err(error) = self.file.write_all(json::line(line).as_bytes()) {
            self.error.get_or_insert(error);
        }
    }
}

impl History {
    fn second(&mut self, at: Duration) -> &mut Second {
        let at = at.as_secs() as usize;
        if self.seconds.len() <= at {
            self.seconds.resize_with(at + 1, Second::default);
        }
        &mut self.seconds[at]
    }
}
