//! Writes log lines on a dedicated thread, so that a full pipe or a stuck file never blocks the server.
//!
//! Lines wait in a bounded buffer. Lines that do not fit, or that cannot be written, are dropped and counted.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;
use std::{mem, thread};

/// How many bytes may wait while the thread writes the previous batch.
const BUFFER_BYTES: usize = 1 << 20;

/// A buffered destination for lines. Each call of `write` passes one whole line.
pub(super) struct Output {
    buffer: Mutex<Buffer>,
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
}

impl Output {
    /// Starts the thread that writes to `sink`. `dropped` counts the lost lines.
    pub(super) fn start(sink: Box<dyn Write + Send>, dropped: &'static AtomicU64) -> io::Result<Arc<Output>> {
        let (filled, drained) = (Condvar::new(), Condvar::new());
        let output = Arc::new(Output { buffer: Mutex::default(), filled, drained, dropped });
        let writer = Arc::clone(&output);
        thread::Builder::new().name("stderr".to_owned()).spawn(move || writer.drain(sink))?;
        Ok(output)
    }

    /// Waits until every line is written, but no longer than `limit`.
    pub(super) fn flush_within(&self, limit: Duration) {
        let is_pending = |buffer: &mut Buffer| buffer.is_writing || !buffer.lines.is_empty();
        drop(self.drained.wait_timeout_while(self.lock(), limit, is_pending));
    }

    fn lock(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().expect("the lock is not poisoned")
    }

    fn drain(&self, mut sink: Box<dyn Write + Send>) {
        let (mut reported, mut is_working) = (0, true);
        loop {
            let lines = {
                let filled = self.filled.wait_while(self.lock(), |buffer| buffer.lines.is_empty());
                let mut buffer = filled.expect("the lock is not poisoned");
                mem::replace(&mut *buffer, Buffer { is_writing: true, ..Buffer::default() }).lines
            };
            // The buffer is empty now, so this warning fits and marks the gap. A failing sink gets no warning, since
            // the loss of each warning would cause the next.
            let dropped = self.dropped.load(Ordering::Relaxed);
            if is_working && dropped > reported {
                let count = dropped - mem::replace(&mut reported, dropped);
                tracing::warn!("dropped {count} log lines because standard error did not accept them");
            }
            // One write for each line keeps the lines of members that share a pipe apart.
            for line in lines {
                is_working = sink.write_all(&line).is_ok();
                self.dropped.fetch_add(u64::from(!is_working), Ordering::Relaxed);
            }
            self.lock().is_writing = false;
            self.drained.notify_all();
        }
    }
}

impl Write for &Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut buffer = self.lock();
        if buffer.bytes < BUFFER_BYTES {
            buffer.bytes += line.len();
            buffer.lines.push(line.to_vec());
            self.filled.notify_one();
        } else {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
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
        let output = Output::start(Box::new(writer), &DROPPED).expect("there are threads");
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
}
