//! Replaces the `:authority` header of incoming HTTP/2 requests with a valid one.
//!
//! etcd clients up to 3.4 send the endpoint as typed, such as `http://10.0.0.1:2379`. gRPC's C library sends a list of
//! members, or the path of a Unix socket. The HTTP library rejects all these. gRPC needs no authority, so this module
//! overwrites it in place with filler of the same length. It follows frames (RFC 9113 §4.1, §6.2, §6.10) and header
//! fields (RFC 7541 §5, §6.1 to §6.3), and leaves validation to the library.
//!
//! Left out: a name from the dynamic table with a new value. Encoders take a name from the static table, or spell it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How HTTP/2 begins.
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const FRAME_HEADER_BYTES: usize = 9;

/// Kinds of frames that hold fields, and their flags.
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 8;
const PRIORITY: u8 = 32;

/// What a frame with that flag has before its fields.
const PRIORITY_BYTES: usize = 5;

/// The number of `:authority` in the static table (RFC 7541 appendix A).
const AUTHORITY: u8 = 1;

/// That name as a text, plain and in Huffman's code (RFC 7541 appendix B).
const PLAIN_NAME: &[u8] = b":authority";
const CODED_NAME: &[u8] = &[0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];

/// A connection on which every authority is legal.
#[derive(Debug)]
pub(crate) struct Legal<S> {
    stream: S,
    authorities: Authorities,
}

impl<S> Legal<S> {
    pub(crate) fn new(stream: S) -> Legal<S> {
        Legal { stream, authorities: Authorities::default() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Legal<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.authorities.replace(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Legal<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Where in what a client sends the next byte lies.
#[derive(Clone, Copy, Debug)]
enum Place {
    /// So far into the preface.
    Preface(usize),
    /// Outside of HTTP/2.
    Elsewhere,
    /// So far into the header of a frame.
    Header(usize),
    /// At the length of the padding, with so many bytes of the frame after it.
    PaddingLength(usize),
    /// So many bytes before fields, and so many bytes of them.
    Fields { before: usize, left: usize },
    /// So many bytes before the next frame.
    Skipped(usize),
}

/// Follows the frames of a connection.
#[derive(Debug)]
struct Authorities {
    place: Place,
    /// Of the frame that it is in.
    header: [u8; FRAME_HEADER_BYTES],
    /// So many bytes at the frame's end hold no fields.
    padding: usize,
    field: Field,
}

impl Default for Authorities {
    fn default() -> Authorities {
        let header = [0; FRAME_HEADER_BYTES];
        Authorities { place: Place::Preface(0), header, padding: 0, field: Field::default() }
    }
}

impl Authorities {
    /// Takes what came next, in pieces of any size.
    fn replace(&mut self, bytes: &mut [u8]) {
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            let mut taken = 1;
            self.place = match self.place {
                Place::Elsewhere => return,
                Place::Preface(count) if byte != PREFACE[count] => Place::Elsewhere,
                Place::Preface(count) if count + 1 < PREFACE.len() => Place::Preface(count + 1),
                Place::Preface(_) => Place::Header(0),
                Place::Header(count) => {
                    taken = (FRAME_HEADER_BYTES - count).min(bytes.len() - at);
                    self.header[count..][..taken].copy_from_slice(&bytes[at..][..taken]);
                    if count + taken < FRAME_HEADER_BYTES {
                        Place::Header(count + taken)
                    } else {
                        self.frame()
                    }
                }
                Place::PaddingLength(left) => {
                    self.padding = usize::from(byte);
                    self.fields(left)
                }
                Place::Fields { before, left } if before > 0 => Place::Fields { before: before - 1, left },
                Place::Fields { left: 0, .. } => {
                    taken = 0;
                    self.skip(self.padding)
                }
                Place::Fields { left, .. } => {
                    let end = bytes.len().min(at + left);
                    taken = self.field.take(&mut bytes[at..end]);
                    Place::Fields { before: 0, left: left - taken }
                }
                Place::Skipped(left) => {
                    taken = left.min(bytes.len() - at);
                    self.skip(left - taken)
                }
            };
            at += taken;
        }
    }

    /// What follows the header of a frame.
    fn frame(&mut self) -> Place {
        let [high, middle, low, kind, flags, ..] = self.header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        self.padding = 0;
        match kind {
            HEADERS => {
                self.field = Field::default();
                if flags & PADDED != 0 && length > 0 {
                    Place::PaddingLength(length - 1)
                } else {
                    self.fields(length)
                }
            }
            CONTINUATION => self.fields(length),
            _ => self.skip(length),
        }
    }

    /// Fields in the last `length` bytes of a frame, between what comes before them and the padding.
    fn fields(&self, length: usize) -> Place {
        let [_, _, _, kind, flags, ..] = self.header;
        let before = if kind == HEADERS && flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 };
        Place::Fields { before, left: length.saturating_sub(before + self.padding) }
    }

    fn skip(&self, length: usize) -> Place {
        if length == 0 { Place::Header(0) } else { Place::Skipped(length) }
    }
}

/// Where in a list of fields the next byte lies.
#[derive(Clone, Copy, Debug, Default)]
enum Part {
    /// A field begins.
    #[default]
    Begin,
    /// Its number goes on.
    Number,
    /// A text's length begins.
    Length,
    /// It goes on: so much of it, and how far its next bits are shifted.
    MoreLength(usize, u32),
    /// So many bytes of a text.
    Text(usize),
}

/// Follows a list of fields.
#[derive(Debug, Default)]
struct Field {
    part: Part,
    /// So many texts of this field are still to come.
    texts: u8,
    is_authority: bool,
    /// The bytes that must still follow if the name that is being spelled is `:authority`.
    name_rest: Option<&'static [u8]>,
}

impl Field {
    /// Takes the first byte, or all that belong to a text. Returns how many that were.
    fn take(&mut self, bytes: &mut [u8]) -> usize {
        let mut taken = 1;
        let byte = &mut bytes[0];
        self.part = match self.part {
            Part::Begin => {
                // How many bits belong to the number, and whether a value follows.
                let (number_bits, has_value) = match *byte {
                    0x80.. => (0x7f, false),
                    0x40.. => (0x3f, true),
                    0x20.. => (0x1f, false),
                    _ => (0x0f, true),
                };
                let number = *byte & number_bits;
                self.is_authority = has_value && number == AUTHORITY;
                // Without a number the name is a text too.
                self.texts = u8::from(has_value) + u8::from(has_value && number == 0);
                if number == number_bits { Part::Number } else { self.next() }
            }
            Part::Number if *byte & 0x80 != 0 => Part::Number,
            Part::Number => self.next(),
            Part::Length => {
                let length = usize::from(*byte & 0x7f);
                // The name is the only text that another follows.
                let is_name = self.texts == 1;
                let name = if *byte & 0x80 == 0 { PLAIN_NAME } else { CODED_NAME };
                self.name_rest = (is_name && length == name.len()).then_some(name);
                if self.is_authority {
                    // The text is not compressed any more.
                    *byte &= 0x7f;
                }
                if length == 0x7f { Part::MoreLength(length, 0) } else { self.text(length) }
            }
            Part::MoreLength(length, shift) => {
                // No text is so long that a fourth byte says something.
                let more = if shift < 21 { usize::from(*byte & 0x7f) << shift } else { 0 };
                let length = length + more;
                if *byte & 0x80 != 0 {
                    Part::MoreLength(length, shift.saturating_add(7))
                } else {
                    self.text(length)
                }
            }
            Part::Text(left) => {
                taken = left.min(bytes.len());
                if self.is_authority {
                    bytes[..taken].fill(b'x');
                }
                self.name_rest = self.name_rest.and_then(|rest| rest.strip_prefix(&bytes[..taken]));
                self.is_authority |= self.name_rest.is_some_and(<[u8]>::is_empty);
                self.text(left - taken)
            }
        };
        taken
    }

    fn text(&mut self, left: usize) -> Part {
        if left > 0 { Part::Text(left) } else { self.next() }
    }

    /// What follows a number or a text.
    fn next(&mut self) -> Part {
        match self.texts.checked_sub(1) {
            Some(texts) => {
                self.texts = texts;
                Part::Length
            }
            None => Part::Begin,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).expect("it is short").to_be_bytes();
        let mut frame = vec![length[1], length[2], length[3], kind, flags, 0, 0, 0, 1];
        frame.extend(payload);
        frame
    }

    /// What a client sends, with an authority of these bytes: a request, another one with everything that a frame may
    /// have, and one in two frames.
    fn sent(name: &[u8], authority: &[u8]) -> Vec<u8> {
        let plain =
            [&[0x83][..], name, authority, &[0x40, 1, b'a', 2, b'b', b'c', 0x3f, 0xe1, 0x1f, 0x86]].concat();
        let priority = [1, 0x41, 0x41, 0x41, 0x41];
        let full = [&[3][..], &priority, &plain, &[0x41, 1, 0]].concat();
        let (first, second) = plain.split_at(4);
        let data = [0, 0, 0, 0, 3, 0x41, 0x01, b'/'];
        let frames = [
            frame(4, 0, &[]),
            frame(HEADERS, 4, &plain),
            frame(0, 1, &data),
            frame(HEADERS, 4 | PADDED | PRIORITY, &full),
            frame(HEADERS, 0, first),
            frame(CONTINUATION, 4, second),
            frame(0, 1, &data),
        ];
        [&PREFACE[..], &frames.concat()].concat()
    }

    #[test]
    fn an_authority_becomes_legal_and_nothing_else_changes() {
        // One that is compressed, one that is not.
        let values = [&[0x83, 0x9d, 0x29, 0xff][..], b"\x03h:/"];
        let coded = [&[0x10, 0x88][..], CODED_NAME].concat();
        let authorities = [&[0x41][..], &[0x01], b"\x40\x0a:authority", b"\x00\x0a:authority", &coded];
        let others = [&[0x42][..], b"\x40\x0a:authoritz", b"\x40\x09:authorit", b"\x40\x8a:authority"];
        for name in authorities.into_iter().chain(others) {
            for (value, piece_bytes) in
                values.into_iter().flat_map(|it| [1, 2, 7, 1000].map(|size| (it, size)))
            {
                let mut bytes = sent(name, value);
                let mut follower = Authorities::default();
                bytes.chunks_mut(piece_bytes).for_each(|piece| follower.replace(piece));
                let expected = if authorities.contains(&name) { b"\x03xxx" } else { value };
                assert_eq!(bytes, sent(name, expected), "{name:x?} in pieces of {piece_bytes}");
            }
        }
        let mut long = [&[0x7f, 3][..], &[b'/'; 130]].concat();
        let whole = [&[0x41][..], &long].concat();
        let mut bytes = [&PREFACE[..], &frame(HEADERS, 4, &whole)].concat();
        Authorities::default().replace(&mut bytes);
        long[2..].fill(b'x');
        assert!(bytes.ends_with(&long));
    }

    #[test]
    fn anything_is_followed_somewhere() {
        let mut random = crate::sim::cluster::random::Random::new(0);
        for _ in 0..20_000 {
            let mut bytes = PREFACE.to_vec();
            bytes.extend((0..random.below(60)).map(|_| *random.pick(&[0, 0, 1, 9, 0x41, 0x7f, 0xff, 40])));
            let length = bytes.len();
            Authorities::default().replace(&mut bytes);
            assert_eq!(bytes.len(), length);
        }
        let mut other = b"GET /health HTTP/1.1\r\n\r\n".to_vec();
        Authorities::default().replace(&mut other);
        assert_eq!(other, b"GET /health HTTP/1.1\r\n\r\n");
    }
}
