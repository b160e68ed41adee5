//! The bytes of a segment: a header, then batches in frames.
//!
//! ```text
//! header   magic "DKVLOG01"  log u64  number u64  first batch u64  crc32c u32 of these  zero u32
//! frame    length u32 of the content  crc32c u32  batch u64  content  zeros up to a multiple of 8
//! ```
//!
//! The checksum of a frame covers the log's id and the segment's number, which are not in it, then its batch number,
//! its length and its content.

use crate::core::codec::{Crc32c, Reader, Writer};
use crate::server::node::storage::corruption;

pub(crate) const MAGIC: &[u8; 8] = b"DKVLOG01";

/// The size of a header, in bytes.
pub(super) const HEADER_BYTES: usize = 40;

/// The size of a frame's header, which precedes the content of its batch, in bytes.
pub(super) const FRAME_HEADER_BYTES: usize = 16;

/// Frames begin at multiples of this, and segments end there.
pub(super) const ALIGNMENT: usize = 8;

/// The start of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The id of the log.
    pub(super) log: u64,
    /// The number of the segment, from 1.
    pub(super) number: u64,
    /// The number of its first batch.
    pub(super) first_batch: u64,
}

impl Header {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64(self.log);
        bytes.put_u64(self.number);
        bytes.put_u64(self.first_batch);
        let checksum = Crc32c::new().update(&bytes).finish();
        bytes.put_u32(checksum);
        bytes.put_u32(0);
        debug_assert_eq!(bytes.len(), HEADER_BYTES);
        bytes
    }

    /// The format version of a segment, if it differs from this build's.
    pub(super) fn other_version(segment: &[u8]) -> Option<String> {
        corruption::other_version(segment, MAGIC)
    }

    /// The header of a segment, or what is wrong with it.
    pub(super) fn of(segment: &[u8]) -> Result<Header, &'static str> {
        let bytes = segment.get(..HEADER_BYTES).ok_or("the file is shorter than a header")?;
        if !bytes.starts_with(MAGIC) {
            return Err("not a log segment: wrong magic number");
        }
        let mut reader = Reader::new(&bytes[MAGIC.len()..]);
        let mut word = || reader.u64().map_err(|_| "the file is shorter than a header");
        let header = Header { log: word()?, number: word()?, first_batch: word()? };
        // Encoding the header again checks both its checksum and its padding.
        if header.to_bytes() == bytes { Ok(header) } else { Err("the header's checksum does not match") }
    }
}

/// The size of a frame of `length` bytes with its padding.
pub(super) fn frame_bytes(length: usize) -> usize {
    length.next_multiple_of(ALIGNMENT)
}

/// The checksum of a frame. It covers the segment's number, so the old frames of a recycled file are invalid.
fn checksum(log: u64, number: u64, batch: u64, content: &[u8]) -> u32 {
    let mut salt = Vec::with_capacity(32);
    salt.put_u64(log);
    salt.put_u64(number);
    salt.put_u64(batch);
    salt.put_u64(content.len() as u64);
    Crc32c::new().update(&salt).update(content).finish()
}

/// Completes a frame: fills in its header, for which the first bytes are reserved, and pads it.
pub(super) fn seal(frame: &mut Vec<u8>, log: u64, number: u64, batch: u64) {
    let content = &frame[FRAME_HEADER_BYTES..];
    debug_assert!(!content.is_empty(), "recovery takes a frame without content for preallocated zeros");
    let mut header = Vec::with_capacity(FRAME_HEADER_BYTES);
    header.put_count(content.len());
    header.put_u32(checksum(log, number, batch, content));
    header.put_u64(batch);
    frame[..FRAME_HEADER_BYTES].copy_from_slice(&header);
    frame.resize(frame_bytes(frame.len()), 0);
}

/// An intact batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame<'a> {
    pub(super) batch: u64,
    pub(super) content: &'a [u8],
    /// The offset of the next frame.
    pub(super) end: usize,
}

/// The batch that begins at `offset`, if there is one and it is intact.
pub(super) fn frame_at(segment: &[u8], offset: usize, header: Header) -> Option<Frame<'_>> {
    let mut reader = Reader::new(segment.get(offset..)?);
    let length = reader.u32().ok()?;
    let expected = reader.u32().ok()?;
    let batch = reader.u64().ok()?;
    // These are preallocated zeros, or an old frame of a recycled file. Neither needs a checksum to be rejected.
    if length == 0 || batch < header.first_batch {
        return None;
    }
    let content = reader.take(length as usize).ok()?;
    if checksum(header.log, header.number, batch, content) != expected {
        return None;
    }
    Some(Frame { batch, content, end: offset + frame_bytes(FRAME_HEADER_BYTES + content.len()) })
}

/// The batch number that a frame at `offset` would have. Nothing is verified.
pub(super) fn batch_named_at(segment: &[u8], offset: usize) -> Option<u64> {
    let number = segment.get(offset + 8..offset + FRAME_HEADER_BYTES)?;
    number.try_into().ok().map(u64::from_le_bytes)
}

/// Searches from `offset` on for an intact batch later than `batch`. Returns its offset and its number.
pub(super) fn later_frame(segment: &[u8], offset: usize, header: Header, batch: u64) -> Option<(usize, u64)> {
    // A segment cannot hold more batches than frame headers. So a higher number belongs to no frame, and needs no
    // checksum.
    let most = batch + (segment.len() / FRAME_HEADER_BYTES) as u64;

    // A frame begins with a length that is not zero, so none begins in the preallocated zeros at the end.
    const ZEROS: [u8; 4096] = [0; 4096];
    let zero_blocks = segment.rchunks(ZEROS.len()).take_while(|block| **block == ZEROS).count();
    let end = segment.len() - zero_blocks * ZEROS.len();

    for at in (offset.next_multiple_of(ALIGNMENT)..end).step_by(ALIGNMENT) {
        if let Some(number) = batch_named_at(segment, at)
            && number > batch
            && number <= most
            && let Some(frame) = frame_at(segment, at, header)
        {
            return Some((at, frame.batch));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_frame_is_found_between_zeros_even_if_it_ends_in_zeros() {
        let header = Header { log: 1, number: 1, first_batch: 1 };
        let mut frame = vec![0; FRAME_HEADER_BYTES + 5000];
        seal(&mut frame, header.log, header.number, 3);
        for at in (8160..8224).step_by(ALIGNMENT) {
            let mut segment = vec![0; 5 * 4096];
            assert_eq!(later_frame(&segment, 0, header, 2), None);
            segment[at..][..frame.len()].copy_from_slice(&frame);
            assert_eq!(later_frame(&segment, 0, header, 2), Some((at, 3)));
        }
    }
}
