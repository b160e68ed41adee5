//! Decodes a sequence of items from bytes that arrive in pieces, so that they are never all in memory.

use alloc::vec::Vec;

use super::{DecodeError, Reader};

/// A stream of bytes. `more` appends its next piece to a buffer, and returns false at the end.
pub(crate) struct Pieces<M> {
    more: M,
    bytes: Vec<u8>,
    /// Where the next item starts in `bytes`, and how many bytes were dropped before these.
    start: usize,
    passed: usize,
    is_over: bool,
}

impl<M> Pieces<M> {
    pub(crate) fn new(more: M) -> Pieces<M> {
        Pieces { more, bytes: Vec::new(), start: 0, passed: 0, is_over: false }
    }

    /// Fails if unread bytes remain in the current piece.
    pub(crate) fn finish<E: From<DecodeError>>(mut self) -> Result<(), E>
    where
        M: FnMut(&mut Vec<u8>) -> Result<bool, E>,
    {
        self.next(|reader| reader.clone().finish())
    }

    /// Decodes the next item.
    pub(crate) fn next<T, E: From<DecodeError>>(
        &mut self,
        decode: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<T, E>
    where
        M: FnMut(&mut Vec<u8>) -> Result<bool, E>,
    {
        loop {
            let mut reader = Reader::new(&self.bytes[self.start..]);
            match decode(&mut reader) {
                Ok(item) => {
                    self.start += reader.offset();
                    return Ok(item);
                }
                Err(error) if self.is_over => {
                    let offset = self.passed + self.start + error.offset;
                    return Err(DecodeError { offset, ..error }.into());
                }
                // It may only be that the rest has not come yet.
                Err(_) => {
                    self.passed += self.start;
                    self.bytes.drain(..self.start);
                    self.start = 0;
                    self.is_over = !(self.more)(&mut self.bytes)?;
                }
            }
        }
    }
}
