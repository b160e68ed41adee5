//! Writes down what the replica is given, for [`recording`](crate::recording) and `dkv replay`.
//!
//! The consensus task keeps a copy of each input and of what came of it, which costs little since commands are shared, and
//! hands over what it has whenever the thread that writes has done with the last. That one encodes, takes checksums and
//! writes, and then rests a little, so that it is woken a hundred times in a second and not for every message.
//!
//! Nothing waits for the recorder. When too much waits for it, when the file is as long as it may be, or when the disk does
//! not take more, the recording ends and says why, and the server goes on without it.
//!
//! Left out: syncing. A server that is killed loses the last hundredths of a second of its recording; a machine that loses
//! its power may lose more.

use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process;
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::handoff::{Publisher, Receiver, Sender, Watch, block_on, queue, watch};
use crate::node::server::News;
use crate::node::storage::disk::create_for_owner;
use crate::raft::{Bytes, Durable, Message, Payload};
use crate::recording::format::{End, Start, put_end, put_steps, write_start};
use crate::recording::output::Output;
use crate::recording::{Effects, Input};
use crate::replica::{Forward, Packet, Request};

/// Before the thread looks again.
const PAUSE: Duration = Duration::from_millis(10);

/// So much may wait for the thread, in bytes of commands and in steps.
const WAITING_BYTES_MAX: usize = 64 << 20;
const WAITING_STEPS_MAX: usize = 1 << 18;

/// As many earlier recordings are kept beside the new one, as `FILE.1`, `FILE.2`, the latest first.
const KEPT_MAX: u32 = 3;

/// Where to record, and how much.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The file. What it held before becomes `FILE.1`.
    pub file: PathBuf,
    /// The recording ends before the file is longer.
    pub bytes_max: u64,
}

/// An input, and what came of it; nothing while the replica is at it.
struct Taken {
    time_us: u64,
    input: Input,
    effects: Option<Effects>,
}

/// What is handed to the thread: what happened, and why nothing more comes.
struct Handed {
    steps: Vec<Taken>,
    end: Option<End>,
}

/// Sees everything that the replica is given, if that is to be recorded.
#[derive(Default)]
pub(crate) struct Recorder(Option<Open>);

struct Open {
    /// What happened since the last was handed over, and about how many bytes of commands are in it.
    steps: Vec<Taken>,
    bytes: usize,
    to_write: Sender<Handed>,
    /// How often something was handed over, and how much of that is written.
    handed: u64,
    written: Watch<u64, ()>,
    thread: JoinHandle<()>,
}

/// By the clock of this machine, in microseconds since 1970.
pub(crate) fn now_us() -> u64 {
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
    pub(crate) fn begin(
        settings: &Settings,
        start: Start,
        disk: Durable<Bytes>,
        tell: Sender<News>,
    ) -> io::Result<Recorder> {
        // For what happened since the last time, and for the last words.
        let (to_write, handed) = queue(2);
        let (progress, written) = watch(0, ());
        let Settings { file, bytes_max } = settings.clone();
        let thread = thread::Builder::new().name("recorder".to_owned()).spawn(move || {
            if let Err(reason) = record(&file, bytes_max, (&start, disk), handed, progress) {
                let place = file.display();
                drop(tell.push(News::Notice(format!(
                    "the recording {place} ends, and all else goes on: {reason}"
                ))));
            }
        })?;
        Ok(Recorder(Some(Open { steps: Vec::new(), bytes: 0, to_write, handed: 0, written, thread })))
    }

    /// Has the replica take an input.
    pub(crate) fn step(&mut self, input: Input, step: impl FnOnce(Input) -> Effects) -> Effects {
        let Some(open) = &mut self.0 else { return step(input) };
        open.bytes += size_bytes(&input);
        // Before the step: if that panics, it is what there is to be found.
        open.steps.push(Taken { time_us: now_us(), input: input.clone(), effects: None });
        let effects = step(input);
        if let Some(taken) = open.steps.last_mut() {
            taken.effects = Some(effects.clone());
        }
        effects
    }

    /// Hands over what happened, unless the thread has still to do with what was before.
    pub(crate) fn hand_over(&mut self) {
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
            if open.to_write.push(Handed { steps, end: None }).is_err() {
                // It has said why.
                self.0 = None;
            }
        } else if open.bytes > WAITING_BYTES_MAX || open.steps.len() > WAITING_STEPS_MAX {
            // Its thread says so, and is not waited for.
            drop(open.to_write.push(Handed { steps: Vec::new(), end: Some(End::Late) }));
            self.0 = None;
        }
    }
}

impl Drop for Recorder {
    /// Waits until everything is written: nobody else waits for this server any more.
    fn drop(&mut self) {
        let Some(Open { steps, to_write, thread, .. }) = self.0.take() else { return };
        let end = if thread::panicking() { End::Panicked } else { End::Stopped };
        drop(to_write.push(Handed { steps, end: Some(end) }));
        drop(thread.join());
    }
}

// --- the thread --------------------------------------------------------------------------------------

/// The file that is written.
struct Tape {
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
    (start, disk): (&Start, Durable<Bytes>),
    mut handed: Receiver<Handed>,
    mut written: Publisher<u64, ()>,
) -> Result<(), String> {
    let mut batch = Vec::new();
    // A server that ends before its first step has nothing to tell, and leaves what earlier ones have told.
    if block_on(handed.take(&mut batch)).is_err() || batch.iter().all(|handed| handed.steps.is_empty()) {
        return Ok(());
    }
    let failed = |error: io::Error| error.to_string();
    if File::open(path).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock))) {
        return Err("another member is recording there".to_owned());
    }
    // Without its start a recording is of no use, so it has its name once that is there.
    let beginning = with_ending(path, format_args!("{}.new", process::id()));
    let file = create_for_owner(&beginning).map_err(failed)?;
    // Where files cannot be locked, nobody is kept away.
    drop(file.try_lock());
    let mut tape = Tape { file, length_bytes: 0, bytes_max, next: 1, frame: Vec::new() };
    let started = write_start(start, &disk, |piece| tape.write(piece));
    keep_earlier(path).and_then(|()| fs::rename(&beginning, path)).map_err(failed)?;
    started?;
    drop(disk);
    let (mut count, mut buffer) = (0, Vec::new());
    loop {
        for Handed { steps, end } in batch.drain(..) {
            tape.write_steps(&steps, &mut buffer)?;
            drop(steps);
            match end {
                None => {}
                Some(End::Late) => return Err(tape.end(End::Late)),
                Some(end) => {
                    tape.end(end);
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

/// Gives earlier recordings their next names.
fn keep_earlier(path: &Path) -> io::Result<()> {
    let named = |number: u32| if number == 0 { path.to_owned() } else { with_ending(path, number) };
    for number in (0..KEPT_MAX).rev() {
        match fs::rename(named(number), named(number + 1)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

impl Tape {
    fn write_steps(&mut self, steps: &[Taken], buffer: &mut Vec<u8>) -> Result<(), String> {
        let mut steps = steps.iter().map(|Taken { time_us, input, effects }| {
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
    fn write(&mut self, frames: &[u8]) -> Result<(), String> {
        if self.length_bytes + frames.len() as u64 > self.bytes_max {
            return Err(self.end(End::Full));
        }
        if let Err(error) = self.file.write_all(frames) {
            // What was written of them is cut off, which may leave the room for the mark.
            drop(self.file.set_len(self.length_bytes));
            return Err(format!("{}: {error}", self.end(End::Disk)));
        }
        self.length_bytes += frames.len() as u64;
        Ok(())
    }

    /// Writes why the recording ends, if there is room for that, and returns it.
    fn end(&mut self, end: End) -> String {
        self.frame.clear();
        put_end(end, &mut self.frame);
        // Without the mark it ends like that of a server that was killed.
        drop(self.file.write_all_at(&self.frame, self.length_bytes));
        end.to_string()
    }
}
