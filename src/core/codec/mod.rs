//! The canonical binary encoding used on the network, in the log and for hashes.
//!
//! # Canonical form
//!
//! Every value has exactly one encoding, and every byte string decodes to at most one value. A checksum of
//! the bytes is therefore a checksum of the value.
//!
//! * Integers are little-endian and have a fixed width. Variable-length integers are not used, because they
//!   allow several encodings of one value.
//! * A boolean, or the presence flag of an [`Option`], is one byte: 0 or 1. Any other byte is rejected.
//! * A byte string, list or set starts with its length as a `u32`. Set elements and map keys must be strictly
//!   ascending. The decoder rejects any other order.
//! * An enum starts with a one-byte tag. Tags are never reused.
//! * There is no padding, and [`from_bytes`] rejects trailing bytes.
//!
//! # Untrusted input
//!
//! Decoding never panics. Any input yields a value or a [`DecodeError`] with an offset and a reason. Memory
//! use is bounded by the input size, because each length is checked against the remaining bytes before
//! allocation ([`Reader::counted`]). Recursion is bounded, because no [`Wire`] type contains itself.
//!
//! # Not included
//!
//! The code that stores or sends records adds framing and checksums, using [`crc32c()`]. There is no
//! compression or encryption. Formats that outlive a process carry a version (see [`kv`]). The primitives in
//! this module have none and never change. The exams in `cluster::exams` (frozen cross-language workloads)
//! have their own formats and do not use this module.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

pub use self::crc::{Crc32c, crc32c};
use crate::core::raft::types::{Bytes, EntryId, Index, NodeId, RequestId, Term};

mod crc;
pub mod kv;
pub(crate) mod limits;
pub mod packet;
pub(crate) mod pieces;
pub mod raft;
pub(crate) mod recording;
pub mod replica;

/// A decoding failure. Discard the reader that returned it. The partly decoded value is dropped, and nothing
/// else has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DecodeError {
    /// The offset of the invalid item, in bytes from the start of the input.
    pub offset: usize,
    /// A short human-readable description of the problem.
    pub reason: &'static str,
}

impl DecodeError {
    /// Creates an error for the item at `offset`.
    #[must_use]
    pub fn new(offset: usize, reason: &'static str) -> DecodeError {
        DecodeError { offset, reason }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "byte {}: {}", self.offset, self.reason)
    }
}

impl core::error::Error for DecodeError {}

/// Decodes values from a byte slice. After a method fails, the reader is at the start of the invalid item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reader<'a> {
    rest: &'a [u8],
    length: usize,
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes, length: bytes.len() }
    }

    /// The number of bytes read so far.
    #[must_use]
    pub fn offset(&self) -> usize {
        self.length - self.rest.len()
    }

    /// The number of unread bytes.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Creates an error at the current offset.
    #[must_use]
    pub fn error(&self, reason: &'static str) -> DecodeError {
        DecodeError::new(self.offset(), reason)
    }

    /// Reads `count` raw bytes. Fails if fewer remain.
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        match self.rest.split_at_checked(count) {
            Some((taken, rest)) => {
                self.rest = rest;
                Ok(taken)
            }
            None => Err(self.error("the input ends too early")),
        }
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        match self.rest.split_first_chunk::<N>() {
            Some((taken, rest)) => {
                self.rest = rest;
                Ok(*taken)
            }
            None => Err(self.error("the input ends too early")),
        }
    }

    /// One byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.array::<1>()?[0])
    }

    /// Two bytes, little-endian.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    /// Four bytes, little-endian.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    /// Eight bytes, little-endian.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Eight bytes, little-endian two's complement.
    #[inline]
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from_le_bytes(self.array()?))
    }

    /// One byte, which must be 0 or 1.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        let start = self.rest;
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => {
                self.rest = start;
                Err(self.error("a flag is neither 0 nor 1"))
            }
        }
    }

    /// Reads an enum's one-byte tag, which must be less than `variants`.
    #[inline]
    pub fn tag(&mut self, variants: u8) -> Result<u8, DecodeError> {
        let start = self.rest;
        let tag = self.u8()?;
        if tag < variants {
            return Ok(tag);
        }
        self.rest = start;
        Err(self.error("unknown tag"))
    }

    /// A `u32` length and that many bytes, borrowed from the input.
    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let start = self.rest;
        let length = self.u32()? as usize;
        match self.rest.split_at_checked(length) {
            Some((taken, rest)) => {
                self.rest = rest;
                Ok(taken)
            }
            None => {
                self.rest = start;
                Err(self.error("a byte string is longer than the rest of the input"))
            }
        }
    }

    /// Reads a presence flag and, if it is set, calls `value` to read the content.
    #[inline]
    pub fn option<T>(
        &mut self,
        value: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.bool()? { value(self).map(Some) } else { Ok(None) }
    }

    /// Reads a `u32` count of items that each take at least `min_item_bytes` (0 is treated as 1). Fails if
    /// the remaining input is too short for that many items. The caller may therefore loop over the count and
    /// allocate for it without another check.
    #[inline]
    pub fn counted(&mut self, min_item_bytes: usize) -> Result<usize, DecodeError> {
        let start = self.rest;
        let count = self.u32()? as usize;
        if count <= self.rest.len() / min_item_bytes.max(1) {
            return Ok(count);
        }
        self.rest = start;
        Err(self.error("a count is larger than the rest of the input allows"))
    }

    /// Consumes the reader. Fails if unread bytes remain.
    #[inline]
    pub fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.error("bytes follow the end of the value")) }
    }
}

/// Appends primitives to a buffer. Each method is the inverse of one [`Reader`] method.
pub trait Writer {
    /// One byte.
    fn put_u8(&mut self, value: u8);
    /// Two bytes, little-endian.
    fn put_u16(&mut self, value: u16);
    /// Four bytes, little-endian.
    fn put_u32(&mut self, value: u32);
    /// Eight bytes, little-endian.
    fn put_u64(&mut self, value: u64);
    /// Eight bytes, little-endian two's complement.
    fn put_i64(&mut self, value: i64);
    /// One byte, 0 or 1.
    fn put_bool(&mut self, value: bool);
    /// The length of a list or byte string, as a `u32`. Panics above `u32::MAX`, which is far beyond the
    /// limits on requests.
    fn put_count(&mut self, count: usize);
    /// A `u32` length and the bytes.
    fn put_bytes(&mut self, bytes: &[u8]);
}

impl Writer for Vec<u8> {
    fn put_u8(&mut self, value: u8) {
        self.push(value);
    }

    fn put_u16(&mut self, value: u16) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    fn put_u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    fn put_u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    fn put_i64(&mut self, value: i64) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    fn put_bool(&mut self, value: bool) {
        self.push(u8::from(value));
    }

    fn put_count(&mut self, count: usize) {
        self.put_u32(u32::try_from(count).expect("list or byte string length must fit in u32"));
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.put_count(bytes.len());
        self.extend_from_slice(bytes);
    }
}

/// A type with a canonical encoding: `decode` accepts exactly what `encode` writes.
pub trait Wire: Sized {
    /// The minimum encoded size, at least 1. List decoding uses it to reject impossible counts.
    const MIN_BYTES: usize = 1;

    /// Appends the encoding to `out`.
    fn encode(&self, out: &mut Vec<u8>);

    /// Reads one value. Fails on any input that `encode` could not have written.
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
}

/// Encodes `value` into a new vector.
#[must_use]
pub fn to_bytes<T: Wire>(value: &T) -> Vec<u8> {
    let mut out = Vec::new();
    value.encode(&mut out);
    out
}

/// Decodes one value that must span all of `bytes`.
pub fn from_bytes<T: Wire>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::new(bytes);
    let value = T::decode(&mut reader)?;
    reader.finish()?;
    Ok(value)
}

/// How many elements a list reserves up front. Beyond it the list grows with what was really decoded,
/// so that memory follows the input even where an element is much larger in memory than in bytes.
const RESERVED_ITEMS_MAX: usize = 1024;

macro_rules! wire_integer {
    ($($type:ty: $put:ident, $get:ident;)*) => {$(
        impl Wire for $type {
            const MIN_BYTES: usize = size_of::<$type>();

            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                out.$put(*self);
            }

            #[inline]
            fn decode(reader: &mut Reader<'_>) -> Result<$type, DecodeError> {
                reader.$get()
            }
        }
    )*};
}

wire_integer! {
    u8: put_u8, u8;
    u16: put_u16, u16;
    u32: put_u32, u32;
    u64: put_u64, u64;
    i64: put_i64, i64;
    bool: put_bool, bool;
}

macro_rules! wire_number {
    ($($type:ident),*) => {$(
        impl Wire for $type {
            const MIN_BYTES: usize = 8;

            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                out.put_u64(self.0);
            }

            #[inline]
            fn decode(reader: &mut Reader<'_>) -> Result<$type, DecodeError> {
                reader.u64().map($type)
            }
        }
    )*};
}

wire_number!(NodeId, Term, Index, RequestId);

impl Wire for EntryId {
    const MIN_BYTES: usize = 16;

    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        self.term.encode(out);
        self.index.encode(out);
    }

    #[inline]
    fn decode(reader: &mut Reader<'_>) -> Result<EntryId, DecodeError> {
        Ok(EntryId { term: Term::decode(reader)?, index: Index::decode(reader)? })
    }
}

impl Wire for Bytes {
    const MIN_BYTES: usize = 4;

    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_bytes(self);
    }

    #[inline]
    fn decode(reader: &mut Reader<'_>) -> Result<Bytes, DecodeError> {
        reader.bytes().map(Bytes::from)
    }
}

impl Wire for String {
    const MIN_BYTES: usize = 4;

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_bytes(self.as_bytes());
    }

    fn decode(reader: &mut Reader<'_>) -> Result<String, DecodeError> {
        String::from_utf8(reader.bytes()?.to_vec()).map_err(|_| reader.error("the text is not UTF-8"))
    }
}

impl<T: Wire> Wire for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_bool(self.is_some());
        if let Some(value) = self {
            value.encode(out);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Option<T>, DecodeError> {
        reader.option(T::decode)
    }
}

impl<T: Wire> Wire for Vec<T> {
    const MIN_BYTES: usize = 4;

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_count(self.len());
        for item in self {
            item.encode(out);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Vec<T>, DecodeError> {
        let count = reader.counted(T::MIN_BYTES)?;
        let mut items = Vec::with_capacity(count.min(RESERVED_ITEMS_MAX));
        for _ in 0..count {
            items.push(T::decode(reader)?);
        }
        Ok(items)
    }
}

impl<T: Wire + Ord> Wire for BTreeSet<T> {
    const MIN_BYTES: usize = 4;

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_count(self.len());
        for item in self {
            item.encode(out);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<BTreeSet<T>, DecodeError> {
        let count = reader.counted(T::MIN_BYTES)?;
        let mut items = BTreeSet::new();
        for _ in 0..count {
            let offset = reader.offset();
            let item = T::decode(reader)?;
            if items.last().is_some_and(|last| *last >= item) {
                return Err(DecodeError::new(offset, "set elements are not strictly ascending"));
            }
            items.insert(item);
        }
        Ok(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use alloc::vec;

    /// Encodes, compares with the expected bytes, decodes, and refuses every truncation and a tail.
    fn pins<T: Wire + PartialEq + fmt::Debug>(value: &T, expected: &[u8]) {
        let mut bytes = to_bytes(value);
        assert_eq!(bytes, expected, "{value:?}");
        assert!(bytes.len() >= T::MIN_BYTES, "{value:?}");
        assert_eq!(from_bytes::<T>(&bytes).as_ref(), Ok(value));
        for length in 0..bytes.len() {
            assert!(from_bytes::<T>(&bytes[..length]).is_err(), "{value:?} cut to {length}");
        }
        bytes.push(0);
        assert_eq!(
            from_bytes::<T>(&bytes),
            Err(DecodeError::new(expected.len(), "bytes follow the end of the value"))
        );
    }

    #[test]
    fn every_primitive_has_its_bytes() {
        pins(&7u8, &[7]);
        pins(&0x0102u16, &[2, 1]);
        pins(&0x0102_0304u32, &[4, 3, 2, 1]);
        pins(&0x0102_0304_0506_0708u64, &[8, 7, 6, 5, 4, 3, 2, 1]);
        pins(&-2i64, &[0xfe, 255, 255, 255, 255, 255, 255, 255]);
        pins(&true, &[1]);
        pins(&Bytes::from("ab"), &[2, 0, 0, 0, b'a', b'b']);
        pins(&Some(5u8), &[1, 5]);
        pins(&None::<u8>, &[0]);
        pins(&vec![1u16, 2], &[2, 0, 0, 0, 1, 0, 2, 0]);
        pins(&BTreeSet::from([3u8, 1]), &[2, 0, 0, 0, 1, 3]);
        pins(&NodeId(9), &[9, 0, 0, 0, 0, 0, 0, 0]);
        let id = EntryId::new(Term(1), Index(2));
        pins(&id, &[1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn other_encodings_of_a_value_are_refused_where_they_start() {
        assert_eq!(from_bytes::<bool>(&[2]), Err(DecodeError::new(0, "a flag is neither 0 nor 1")));
        assert_eq!(from_bytes::<Option<u8>>(&[9, 9]).expect_err("refused").offset, 0);
        for unsorted in [[2, 0, 0, 0, 3, 1], [2, 0, 0, 0, 3, 3]] {
            assert_eq!(
                from_bytes::<BTreeSet<u8>>(&unsorted),
                Err(DecodeError::new(5, "set elements are not strictly ascending"))
            );
        }
    }

    #[test]
    fn a_length_is_checked_before_memory_is_reserved() {
        let hostile = [255, 255, 255, 255, 0, 0, 0, 0];
        assert_eq!(from_bytes::<Vec<u64>>(&hostile).expect_err("refused").offset, 0);
        assert_eq!(from_bytes::<Bytes>(&hostile).expect_err("refused").offset, 0);
        let mut reader = Reader::new(&[2, 0, 0, 0, 1, 1, 1]);
        assert!(reader.clone().counted(2).is_err(), "two items of two bytes need four bytes");
        assert_eq!(reader.counted(0), Ok(2));
        assert_eq!(reader.remaining(), 3);
    }

    #[test]
    fn a_failed_read_leaves_the_reader_at_the_item() {
        let mut reader = Reader::new(&[7, 5, 0, 0, 0, 1]);
        assert_eq!(reader.u8(), Ok(7));
        assert_eq!(reader.bytes().expect_err("refused").offset, 1);
        assert_eq!(reader.u64().expect_err("refused").offset, 1);
        assert_eq!(reader.tag(5).expect_err("refused").to_string(), "byte 1: unknown tag");
        assert_eq!(reader.tag(6), Ok(5));
        assert_eq!(reader.take(3), Ok(&[0, 0, 0][..]));
        assert_eq!(reader.finish().expect_err("refused").offset, 5);
    }
}
