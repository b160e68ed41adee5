//! A run of gRPC messages that many streams share, except for one field.
//!
//! A stream's messages are put together only as its client reads them. Until then, they cost the stream the same time and
//! memory whatever their number is.

use std::sync::Arc;

use prost::bytes::Bytes;

use super::reply::PREFIX_BYTES;

/// The encoded fields of one message, before and after the field that differs.
pub(crate) struct Template {
    pub(crate) before: Vec<u8>,
    pub(crate) after: Bytes,
}

/// The shared part of the messages.
pub(crate) struct Templates {
    list: Vec<Template>,
    bytes: usize,
}

impl Templates {
    pub(crate) fn new(list: Vec<Template>) -> Templates {
        let bytes = list.iter().map(|template| template.before.len() + template.after.len()).sum();
        Templates { list, bytes }
    }

    pub(crate) fn count(&self) -> usize {
        self.list.len()
    }
}

/// The messages of one stream, and how far they are written.
#[derive(Clone)]
pub(crate) struct Series {
    templates: Arc<Templates>,
    field: Vec<u8>,
    /// The next message, and how many of its bytes are written.
    next: usize,
    written: usize,
}

impl Series {
    pub(crate) fn new(templates: Arc<Templates>, field: Vec<u8>) -> Series {
        Series { templates, field, next: 0, written: 0 }
    }

    /// The bytes of all messages with their prefixes.
    pub(crate) fn len(&self) -> usize {
        self.templates.bytes + self.templates.count() * (PREFIX_BYTES + self.field.len())
    }

    /// Passes bytes to `take`, which returns how many it took, until it leaves some. Returns whether all are written.
    pub(super) fn write(&mut self, mut take: impl FnMut(&[u8]) -> usize) -> bool {
        while let Some(Template { before, after }) = self.templates.list.get(self.next) {
            let length = before.len() + self.field.len() + after.len();
            let mut prefix = [0; PREFIX_BYTES];
            prefix[1..].copy_from_slice(&(length as u32).to_be_bytes());
            let mut start = 0;
            for bytes in [&prefix[..], before, &self.field, after] {
                let unwritten = bytes.get(self.written - start..).unwrap_or_default();
                self.written += take(unwritten);
                start += bytes.len();
                if self.written < start {
                    return false;
                }
            }
            self.next += 1;
            self.written = 0;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_continues_after_any_byte() {
        let template =
            |before: &str, after: &'static str| Template { before: before.into(), after: after.into() };
        let templates = Arc::new(Templates::new(vec![template("ab", "cde"), template("", "f")]));
        for (field, expected) in
            [("", "\0\0\0\0\x05abcde\0\0\0\0\x01f"), ("XY", "\0\0\0\0\x07abXYcde\0\0\0\0\x03XYf")]
        {
            for piece_bytes in 1..=expected.len() {
                let mut series = Series::new(Arc::clone(&templates), field.into());
                let mut out = Vec::new();
                for end in (1..=expected.len().div_ceil(piece_bytes)).map(|pieces| pieces * piece_bytes) {
                    let is_done = series.write(|bytes| {
                        let count = bytes.len().min(end - out.len());
                        out.extend_from_slice(&bytes[..count]);
                        count
                    });
                    assert_eq!(is_done, end >= series.len());
                }
                assert_eq!(out, expected.as_bytes());
            }
        }
    }
}
