//! Writes log lines on a dedicated thread, so that a full pipe or a stuck file never blocks the server.
//!
//! Lines wait in a bounded buffer. Lines that do not fit, or that cannot be written, are dropped and counted.

use std::fs::File;
use std::io::{self, Write};
use std::mem;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use crate::server::threads;

/// A write of up to this size to a pipe is atomic, which keeps the lines of members that share one apart.
const WRITE_BYTES: usize = 4096;

/// Opens or creates the file of a log. A named pipe is opened for reading too, because the call would otherwise wait for
/// a reader.
pub(crate) fn open_to_append(path: &Path, mode: u32) -> io::Result<File> {
    let is_pipe = path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo());
    File::options().read(is_pipe).append(true).create(true).mode(mode).open(path)
}

/// A buffered destination for lines. Each call of `write` passes one whole line.
pub(crate) struct Output {
    /// What the member's warnings call this log.
    name: &'static str,
    buffer: Mutex<Buffer>,
    /// How many bytes may wait while the thread writes the previous batch.
    buffer_bytes: usize,
    /// Signals a new line to the thread.
    filled: Condvar,
    /// Signals the end of a batch to [`Output::flush_within`].
    drained: Condvar,
    dropped: &'static AtomicU64,
}

#[derive(Default)]
struct Buffer {
    lines: Vec<Vec<u8>>,
    bytes: usize,
    is_writing: bool,
    is_closed: bool,
}

impl Output {
    /// Starts the `thread` that writes to `sink`. `dropped` counts the lost lines.
    pub(crate) fn start(
        thread: &str,
        name: &'static str,
        sink: Box<dyn Write + Send>,
        buffer_bytes: usize,
        dropped: &'static AtomicU64,
    ) -> io::Result<Arc<Output>> {
        let output = Arc::new(Output {
            name,
            buffer: Default::default(),
            buffer_bytes,
            filled: Default::default(),
            drained: Default::default(),
            dropped,
        });
        let writer = Arc::clone(&output);
        threads::spawn(thread, move || writer.drain(sink))?;
        Ok(output)
    }

    /// Queues a line with its line feed.
    pub(crate) fn push(&self, line: Vec<u8>) {
        let mut buffer = self.lock();
        if buffer.bytes >= self.buffer_bytes {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        buffer.bytes += line.len();
        buffer.lines.push(line);
        if !buffer.is_writing {
            self.filled.notify_one();
        }
    }

    /// Waits until every line is written, but no longer than `limit`.
    pub(crate) fn flush_within(&self, limit: Duration) {
        let is_pending = |buffer: &mut Buffer| buffer.is_writing || !buffer.lines.is_empty();
        drop(self.drained.wait_timeout_while(self.lock(), limit, is_pending));
    }

    /// Lets the thread end when it has written the queued lines.
    pub(crate) fn close(&self) {
        self.lock().is_closed = true;
        self.filled.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().expect("the lock is not poisoned")
    }

    /// Waits for the next batch. It is empty only after [`close`](Output::close).
    fn take(&self) -> Vec<Vec<u8>> {
        let filled = self.filled.wait_while(self.lock(), |it| it.lines.is_empty() && !it.is_closed);
        let mut buffer = filled.expect("the lock is not poisoned");
        buffer.bytes = 0;
        buffer.is_writing = !buffer.lines.is_empty();
        mem::take(&mut buffer.lines)
    }

    fn drain(&self, sink: Box<dyn Write + Send>) {
        let mut sink = Sink { inner: sink, is_inside_line: false };
        let mut reported = 0;
        let mut is_working = true;
        loop {
            let mut lines = self.take().into_iter().peekable();
            if lines.peek().is_none() {
                return;
            }
            // The buffer is empty now, so this warning fits and marks the gap. A failing sink gets no warning, since
            // the loss of each warning would cause the next.
            let dropped = self.dropped.load(Ordering::Relaxed);
            if is_working && dropped > reported {
                let count = dropped - mem::replace(&mut reported, dropped);
                tracing::warn!(
                    "dropped {count} {} lines because their output did not accept them",
                    self.name
                );
            }
            while let Some(mut bytes) = lines.next() {
                while let Some(line) = lines.next_if(|line| bytes.len() + line.len() <= WRITE_BYTES) {
                    bytes.extend(line);
                }
                let mut rest = &bytes[..];
                let outcome = sink.write_lines(&mut rest);
                self.dropped
                    .fetch_add(rest.iter().filter(|byte| **byte == b'\n').count() as u64, Ordering::Relaxed);
                if let (true, Err(error)) = (mem::replace(&mut is_working, outcome.is_ok()), outcome) {
                    tracing::warn!("cannot write the {}, so its lines are dropped: {error}", self.name);
                }
            }
            self.lock().is_writing = false;
            self.drained.notify_all();
        }
    }
}

struct Sink {
    inner: Box<dyn Write + Send>,
    /// Whether a failure has left a part of a line.
    is_inside_line: bool,
}

impl Sink {
    /// Writes lines, and leaves in `rest` what it could not write.
    fn write_lines(&mut self, rest: &mut &[u8]) -> io::Result<()> {
        if self.is_inside_line {
            self.inner.write_all(b"\n")?;
            self.is_inside_line = false;
        }
        while !rest.is_empty() {
            let count = match self.inner.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                count => count?,
            };
            self.is_inside_line = rest[count - 1] != b'\n';
            *rest = &rest[count..];
        }
        Ok(())
    }
}

impl Write for &Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn every_line_is_written_or_counted_and_no_write_blocks() {
        static DROPPED: AtomicU64 = AtomicU64::new(0);
        const LINES: u64 = 4096;
        let (mut reader, writer) = io::pipe().expect("there are descriptors");
        let output =
            Output::start("stderr", "log", Box::new(writer), 1 << 20, &DROPPED).expect("there are threads");
        for _ in 0..LINES {
            (&*output).write_all(&[b'x'; 1024]).expect("writes cannot fail");
        }
        output.flush_within(Duration::from_millis(1));
        let dropped = DROPPED.load(Ordering::Relaxed);
        assert!((1..LINES).contains(&dropped), "{dropped}");
        let mut kept = vec![0; (LINES - dropped) as usize * 1024];
        reader.read_exact(&mut kept).expect("the other lines arrive");
        output.flush_within(Duration::from_secs(3600));
    }

    #[test]
    fn a_line_that_a_full_disk_has_cut_does_not_spoil_the_next() {
        let (mut reader, writer) = io::pipe().expect("there are descriptors");
        let mut sink = Sink { inner: Box::new(io::Cursor::new([0; 5])), is_inside_line: false };
        let mut rest = &b"one\ntwo\n"[..];
        assert_eq!((sink.write_lines(&mut rest).is_ok(), rest), (false, &b"wo\n"[..]));
        sink.inner = Box::new(writer);
        sink.write_lines(&mut &b"three\n"[..]).expect("the pipe has room");
        drop(sink);
        assert_eq!(io::read_to_string(&mut reader).expect("it is text"), "\nthree\n");
    }
}
