//! The frames on a connection between two members.
//!
//! ```text
//! frame   length u32  crc32c u32 of the content  content
//! ```
//!
//! The content is a packet, or a leader's durable position: `0xff  term u64  index u64`. On the gossip lane it is a
//! gossip message. A bad frame closes the connection. Memory grows with the bytes that arrive, not with the length that a frame claims.

use crate::codec::{Reader, Writer, crc32c};
use crate::host::admission::LogPosition;
use crate::raft::{Index, Term};

pub(super) const FRAME_HEADER_BYTES: usize = 8;

/// The most that a connection's buffer keeps between two frames. The usual frames fit.
pub(super) const KEPT_BUFFER_BYTES: usize = 4 << 20;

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
