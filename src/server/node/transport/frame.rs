//! The frames on a connection between two members.
//!
//! ```text
//! frame   length u32  crc32c u32 of the content  content
//! ```
//!
//! The content is a packet, or a leader's durable position: `0xff  term u64  index u64`. On the gossip lane it is a
//! gossip message. A bad frame closes the connection. Memory grows with the bytes that arrive, not with the length that a frame claims.

use std::io;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};

use crate::core::codec::{Reader, Writer, crc32c};
use crate::core::host::admission::LogPosition;
use crate::core::raft::{Index, Term};

pub(super) const FRAME_HEADER_BYTES: usize = 8;

/// The most that a connection's buffer keeps between two frames. The usual frames fit.
pub(super) const KEPT_BUFFER_BYTES: usize = 4 << 20;

/// The most that one system call reads ahead.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// The first byte of a frame that holds a position. No packet begins with it.
const POSITION: u8 = 0xff;

/// Appends a frame whose content `write` produces.
pub(super) fn put_frame(bytes: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = bytes.len();
    bytes.resize(start + FRAME_HEADER_BYTES, 0);
    write(bytes);
    let content = &bytes[start + FRAME_HEADER_BYTES..];
    let length = content.len() as u64 as u32;
    let checksum = crc32c(content);
    bytes[start..start + 4].copy_from_slice(&length.to_le_bytes());
    bytes[start + 4..start + FRAME_HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
}

/// Reads the frames of a connection. One that has arrived in full is read in place, with no copy and no wait.
pub(super) struct FrameReader<S> {
    stream: BufReader<S>,
    content_bytes_max: usize,
    /// The size of the latest frame's content, if that is still in the stream's buffer.
    buffered_bytes: usize,
    /// The content of the latest frame otherwise.
    gathered: Vec<u8>,
}

/// A frame whose checksum is right.
pub(super) struct Frame<'a> {
    pub(super) content: &'a [u8],
    /// How long the content took to arrive after the header.
    pub(super) delay: Duration,
}

impl<S: AsyncRead + Unpin> FrameReader<S> {
    pub(super) fn new(stream: S, content_bytes_max: usize) -> FrameReader<S> {
        let stream = BufReader::with_capacity(content_bytes_max.min(READ_AHEAD_BYTES), stream);
        FrameReader { stream, content_bytes_max, buffered_bytes: 0, gathered: Vec::new() }
    }

    /// Waits for the next frame.
    pub(super) async fn next(&mut self) -> io::Result<Frame<'_>> {
        self.stream.consume(std::mem::take(&mut self.buffered_bytes));
        self.gathered.clear();
        self.gathered.shrink_to(KEPT_BUFFER_BYTES);

        let mut header = [0; FRAME_HEADER_BYTES];
        self.stream.read_exact(&mut header).await?;
        let mut fields = Reader::new(&header);
        let length = fields.u32()? as usize;
        let checksum = fields.u32()?;
        if length > self.content_bytes_max {
            return Err(io::ErrorKind::InvalidData.into());
        }

        let frame = if self.stream.buffer().len() >= length {
            self.buffered_bytes = length;
            Frame { content: &self.stream.buffer()[..length], delay: Duration::ZERO }
        } else {
            let begun = Instant::now();
            (&mut self.stream).take(length as u64).read_to_end(&mut self.gathered).await?;
            Frame { content: &self.gathered, delay: begun.elapsed() }
        };
        if frame.content.len() < length || crc32c(frame.content) != checksum {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(frame)
    }
}

pub(super) fn put_position(position: LogPosition, bytes: &mut Vec<u8>) {
    bytes.push(POSITION);
    bytes.put_u64(position.term.0);
    bytes.put_u64(position.last.0);
}

/// The position in a frame's content, unless it holds a packet.
pub(super) fn position(content: &[u8]) -> Option<LogPosition> {
    let mut reader = Reader::new(content.strip_prefix(&[POSITION])?);
    Some(LogPosition { term: Term(reader.u64().ok()?), last: Index(reader.u64().ok()?) })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    fn frames(contents: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        contents.iter().for_each(|content| put_frame(&mut bytes, |bytes| bytes.extend(content)));
        bytes
    }

    #[tokio::test]
    async fn frames_are_read_from_pieces_of_any_size() {
        let contents = [3, 0, 200, READ_AHEAD_BYTES + 1, 1].map(|length| vec![length as u8; length]);
        for piece_bytes in [1, 7, 100, 1 << 20] {
            let (mut near, far) = duplex(piece_bytes);
            let bytes = frames(&contents);
            tokio::spawn(async move { near.write_all(&bytes).await });
            let mut reader = FrameReader::new(far, 1 << 20);
            for content in &contents {
                assert!(reader.next().await.expect("it is intact").content == content);
            }
            assert!(reader.next().await.is_err());
        }
    }

    #[tokio::test]
    async fn a_damaged_short_or_long_frame_is_an_error() {
        let intact = frames(&[vec![7; 20]]);
        let mut damaged = intact.clone();
        damaged[15] ^= 1;
        for (bytes, limit) in [(&damaged[..], 100), (&intact[..27], 100), (&intact[..], 19)] {
            assert!(FrameReader::new(bytes, limit).next().await.is_err());
        }
    }
}
