//! Records the replica's inputs for [`recording`](crate::sim::recording) and `dkv replay`.
//!
//! The event loop keeps a copy of each input and its effects, which is cheap because commands are shared. It passes them
//! on whenever the recorder thread has finished the previous batch. That thread encodes and writes a batch and then
//! pauses, so it wakes a hundred times a second and not for every message.
//!
//! The server never waits for the recorder. The recording ends, with a warning, when too much is queued, the file
//! reaches its limit, or the disk is full.
//!
//! Left out: syncing. A killed server loses the last hundredths of a second. A power failure may lose more.

use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::core::codec::recording::format::{End, MAGIC, Start, put_end, put_steps, write_start};
use crate::core::codec::recording::output::Output;
use crate::core::codec::recording::{Effects, Input};
use crate::core::host;
use crate::core::raft::{Bytes, Durable, Message, Payload};
use crate::core::replica::{Forward, Packet, Request};
use crate::server::handoff::{Publisher, Receiver, Sender, Watch, block_on, queue, watch};
use crate::server::node::process::{Event, Process};
use crate::server::node::storage::disk::create_for_owner;
use crate::server::threads;

/// Before the thread looks again.
const PAUSE: Duration = Duration::from_millis(10);

/// How long a stopping server waits for the recording, whose disk may hang.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// So much may wait for the thread, in bytes of commands and in steps.
const WAITING_BYTES_MAX: usize = 64 << 20;
const WAITING_STEPS_MAX: usize = 1 << 18;

/// As many earlier recordings are kept beside the new one, as `FILE.1`, `FILE.2`, the latest first.
const KEPT_MAX: u32 = 3;

/// The file and the size limit of a recording.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The path of the recording. An earlier recording there is renamed to `FILE.1`. If the path holds any
    /// other file, that file is kept and nothing is recorded.
    pub file: PathBuf,
    /// The size limit. Recording stops before the file would exceed it.
    pub bytes_max: u64,
}

/// An input, and what came of it; nothing while the replica is at it.
struct Step {
    time_us: u64,
    input: Input,
    effects: Option<Effects>,
}

/// What is handed to the thread: what happened, and why nothing more comes.
struct Batch {
    steps: Vec<Step>,
    end: Option<End>,
}

/// Sees everything that the replica is given, if that is to be recorded.
#[derive(Default)]
pub(super) struct Recorder(Option<Open>);

struct Open {
    /// What happened since the last was handed over, and about how many bytes of commands are in it.
    steps: Vec<Step>,
    bytes: usize,
    to_write: Sender<Batch>,
    /// How often something was handed over, and how much of that is written.
    handed: u64,
    written: Watch<u64, ()>,
    thread: JoinHandle<()>,
}

/// By the clock of this machine, in microseconds since 1970.
pub(super) fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// About how much memory an input keeps. What clients are answered shares its values with the store.
fn size_bytes(input: &Input) -> usize {
    match input {
        Input::Request(Request::Propose(commands)) => commands.iter().map(|(_, command)| command.len()).sum(),
        Input::Packet(Packet::Forward { forward: Forward::Propose { command, .. }, .. }) => command.len(),
        Input::Packet(Packet::Raft { envelope, chunk }) => match &envelope.message {
            Message::AppendEntries { entries, .. } => {
                let commands = entries.iter().map(|entry| match &entry.payload {
                    Payload::Command(command) => command.len(),
                    Payload::Noop | Payload::Configuration(_) => 0,
                });
                commands.sum()
            }
            _ => chunk.as_ref().map_or(0, |chunk| chunk.len()),
        },
        _ => 0,
    }
}

impl Recorder {
    /// Begins a recording of a replica that starts from `disk` in a thread of its own, and returns at once.
    ///
    /// # Errors
    /// There is no thread to be had.
    pub(super) fn begin(
        settings: &Settings,
        start: Start,
        disk: Durable<Bytes>,
        server: Process,
    ) -> io::Result<Recorder> {
        // For what happened since the last time, and for the last words.
        let (to_write, handed) = queue(2);
        let (progress, written) = watch(0, ());
        let Settings { file, bytes_max } = settings.clone();
        let thread = threads::spawn("recorder", move || {
            if let Err(reason) = record(&file, bytes_max, &start, disk, handed, progress) {
                let place = file.display();
                server.report(Event::Warning(format!(
                    "stopped recording to {place}: {reason}. The member keeps running"
                )));
            }
        })?;
        Ok(Recorder(Some(Open { steps: Vec::new(), bytes: 0, to_write, handed: 0, written, thread })))
    }

    pub(super) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Takes the replica's steps from the host's journal. Turns the journal off if the recording has ended.
    pub(super) fn record(&mut self, output: &mut host::Output) {
        let (Some(open), Some(journal)) = (&mut self.0, &mut output.journal) else {
            output.journal = None;
            return;
        };
        let time_us = now_us();
        for (input, effects) in journal.drain(..) {
            open.bytes += size_bytes(&input);
            open.steps.push(Step { time_us, input, effects });
        }
    }

    /// Passes the recorded steps to the thread, unless it is still busy with the previous batch.
    pub(super) fn flush(&mut self) {
        let Some(open) = &mut self.0 else { return };
        if open.steps.is_empty() {
            return;
        }
        if open.written.latest().version == open.handed {
            open.handed += 1;
            open.bytes = 0;
            // About as much will happen until the next time, and steps are large to be moved when room is short.
            let room = Vec::with_capacity(open.steps.len());
            let steps = std::mem::replace(&mut open.steps, room);
            if open.to_write.push(Batch { steps, end: None }).is_err() {
                // It has said why.
                self.0 = None;
            }
        } else if open.bytes > WAITING_BYTES_MAX || open.steps.len() > WAITING_STEPS_MAX {
            // Its thread says so, and is not waited for.
            drop(open.to_write.push(Batch { steps: Vec::new(), end: Some(End::Late) }));
            self.0 = None;
        }
    }
}

impl Drop for Recorder {
    /// Waits until everything is written, but no longer than [`CLOSE_TIMEOUT`].
    fn drop(&mut self) {
        let Some(Open { steps, to_write, thread, .. }) = self.0.take() else { return };
        let end = if thread::panicking() { End::Panicked } else { End::Stopped };
        drop(to_write.push(Batch { steps, end: Some(end) }));
        let start = Instant::now();
        while !thread.is_finished() && start.elapsed() < CLOSE_TIMEOUT {
            thread::sleep(PAUSE);
        }
    }
}

// --- the thread --------------------------------------------------------------------------------------

/// Why a recording ends before its server does.
#[derive(Debug, thiserror::Error)]
enum RecordError {
    #[error("another member is recording to this file")]
    InUse,
    #[error("{} exists and is not a recording: move it away, or record elsewhere", .0.display())]
    ForeignFile(PathBuf),
    #[error(transparent)]
    Create(#[from] io::Error),
    #[error("{0}: {1}")]
    Write(End, io::Error),
    #[error("{0}")]
    Ended(End),
}

/// The file that is written.
struct Writer {
    file: File,
    length_bytes: u64,
    bytes_max: u64,
    /// The number of the next step.
    next: u64,
    frame: Vec<u8>,
}

/// Writes until it is told that nothing more comes.
///
/// # Errors
/// The recording ends before the server does, and why.
fn record(
    path: &Path,
    bytes_max: u64,
    start: &Start,
    disk: Durable<Bytes>,
    mut handed: Receiver<Batch>,
    mut written: Publisher<u64, ()>,
) -> Result<(), RecordError> {
    let mut batch = Vec::new();
    // A server that ends before its first step has nothing to tell, and leaves what earlier ones have told.
    if block_on(handed.take(&mut batch)).is_err() || batch.iter().all(|handed| handed.steps.is_empty()) {
        return Ok(());
    }
    let mut rotated = (0..=KEPT_MAX).map(|number| numbered(path, number));
    if let Some(foreign) = rotated.find(|path| path.symlink_metadata().is_ok() && !is_recording(path)) {
        return Err(RecordError::ForeignFile(foreign));
    }
    if File::open(path).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock))) {
        return Err(RecordError::InUse);
    }
    // Without its start a recording is of no use, so it has its name once that is there.
    let beginning = with_ending(path, format_args!("{}.new", process::id()));
    let file = create_for_owner(&beginning)?;
    // Where files cannot be locked, nobody is kept away.
    drop(file.try_lock());
    let mut writer = Writer { file, length_bytes: 0, bytes_max, next: 1, frame: Vec::new() };
    let started = write_start(start, &disk, |piece| writer.write(piece));
    keep_earlier(path).and_then(|()| fs::rename(&beginning, path))?;
    started?;
    drop(disk);
    let mut count = 0;
    let mut buffer = Vec::new();
    loop {
        for Batch { steps, end } in batch.drain(..) {
            writer.write_steps(&steps, &mut buffer)?;
            drop(steps);
            match end {
                None => {}
                Some(End::Late) => return Err(RecordError::Ended(writer.end(End::Late))),
                Some(end) => {
                    writer.end(end);
                    return Ok(());
                }
            }
            count += 1;
        }
        thread::sleep(PAUSE);
        written.advance(count);
        if block_on(handed.take(&mut batch)).is_err() {
            return Ok(());
        }
    }
}

/// The name with a dot and something more at its end.
fn with_ending(path: &Path, ending: impl Display) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{ending}"));
    PathBuf::from(name)
}

/// The name of the recording that is `number` starts old.
fn numbered(path: &Path, number: u32) -> PathBuf {
    if number == 0 { path.to_owned() } else { with_ending(path, number) }
}

/// Whether `path` is a recording of any version. A full disk or a power failure can leave an empty one.
pub(crate) fn is_recording(path: &Path) -> bool {
    let kind = &MAGIC[..6];
    let mut head = Vec::new();
    let mut read = |file: File| file.take(kind.len() as u64).read_to_end(&mut head);
    path.is_file() && File::open(path).and_then(&mut read).is_ok() && (head.is_empty() || head == kind)
}

/// Gives earlier recordings their next names.
fn keep_earlier(path: &Path) -> io::Result<()> {
    for number in (0..KEPT_MAX).rev() {
        match fs::rename(numbered(path, number), numbered(path, number + 1)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

impl Writer {
    fn write_steps(&mut self, steps: &[Step], buffer: &mut Vec<u8>) -> Result<(), RecordError> {
        let mut steps = steps.iter().map(|Step { time_us, input, effects }| {
            (*time_us, input, effects.as_ref().map(|effects| Output::of(effects, buffer)))
        });
        let mut steps = steps.by_ref().peekable();
        while steps.peek().is_some() {
            let mut frame = std::mem::take(&mut self.frame);
            frame.clear();
            self.next += put_steps(self.next, &mut steps, &mut frame);
            let written = self.write(&frame);
            self.frame = frame;
            written?;
        }
        Ok(())
    }

    /// Writes whole frames.
    ///
    /// # Errors
    /// The recording has ended, and why.
    fn write(&mut self, frames: &[u8]) -> Result<(), RecordError> {
        if self.length_bytes + frames.len() as u64 > self.bytes_max {
            return Err(RecordError::Ended(self.end(End::Full)));
        }
        if let Err(error) = self.file.write_all(frames) {
            // What was written of them is cut off, which may leave the room for the mark.
            drop(self.file.set_len(self.length_bytes));
            return Err(RecordError::Write(self.end(End::Disk), error));
        }
        self.length_bytes += frames.len() as u64;
        Ok(())
    }

    /// Writes why the recording ends, if there is room for that, and returns it.
    fn end(&mut self, end: End) -> End {
        self.frame.clear();
        put_end(end, &mut self.frame);
        // Without the mark it ends like that of a server that was killed.
        drop(self.file.write_all_at(&self.frame, self.length_bytes));
        end
    }
}
