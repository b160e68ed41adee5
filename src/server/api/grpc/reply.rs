//! A protobuf message whose length is known and whose bytes are produced piece by piece.
//!
//! Keys and values stay in the store until their piece is due, and are then copied. Protobuf allows fields in any
//! order, so a reply is an ordinary message with its small fields, followed by its keys and its nested replies.
//!
//! Most replies are small. Those are encoded at once, into the one buffer that is sent.

use std::collections::VecDeque;
use std::mem::take;
use std::ops::Deref;
use std::vec;

use prost::bytes::{Buf, Bytes};
use prost::{Message, encode_length_delimiter, length_delimiter_len};
use tonic::Status;

use super::budget::{PIECE_BYTES, Permit};
use super::series::Series;
use crate::core::geo::Stamp;
use crate::core::kv::{KeyRange, KeyValue, Revision};
use crate::core::machine::{IndexRow, Visit, visits_at};
use crate::server::api::errors;
use crate::server::api::limits::{REPLY_BYTES_MAX, SHORT_BYTES, SHORT_KEYS};
use crate::server::node::SharedEngine;
use crate::server::proto;

/// The bytes before a gRPC message: whether it is compressed, and its length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// A reply is encoded at once for as long as it fits into this size. No budget counts these bytes while the reply waits.
const FRONT_BYTES_MAX: usize = 1 << 10;

/// The field numbers of the key and the value in [`proto::KeyValue`].
const KEY: u8 = 1;
const VALUE: u8 = 5;

/// A message that is not encoded yet.
pub(crate) struct Reply {
    /// The encoded bytes before the parts.
    front: Vec<u8>,
    parts: VecDeque<Part>,
    /// The bytes that are still to be produced.
    length: usize,
    /// The memory that was reserved for the parts.
    pub(crate) reservation: Option<Permit>,
    /// The stamp of a write to a replicated key. It becomes a header of the response.
    pub(crate) stamp: Option<Stamp>,
}

enum Part {
    Encoded(Bytes),
    Series(Box<Series>),
    List(Field, vec::IntoIter<KeyValue>),
    Scan(Field, Box<Scan>),
}

/// The first `count` keys of a range at a revision that pass a filter.
pub(crate) struct Scan {
    pub(crate) view: SharedEngine,
    pub(crate) revision: Revision,
    pub(crate) keys: KeyRange,
    pub(crate) filter: Filter,
    pub(crate) count: usize,
}

/// The least and the greatest revisions of the keys that a read returns. 0 is no bound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filter {
    pub(crate) modified: (i64, i64),
    pub(crate) created: (i64, i64),
}

impl Filter {
    pub(crate) fn passes(self, KeyValue { record, .. }: &KeyValue) -> bool {
        self.admits(record.mod_revision, record.create_revision)
    }

    pub(crate) fn passes_row(self, row: &IndexRow) -> bool {
        self.admits(row.mod_revision(), row.create_revision())
    }

    fn admits(self, modified: Revision, created: Revision) -> bool {
        let within = |(least, most): (i64, i64), revision: i64| {
            (least == 0 || revision >= least) && (most == 0 || revision <= most)
        };
        within(self.modified, modified.0.cast_signed()) && within(self.created, created.0.cast_signed())
    }
}

/// A field that holds [`proto::KeyValue`]s.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field {
    pub(crate) number: u8,
    pub(crate) keys_only: bool,
}

impl Reply {
    pub(crate) fn of(message: &impl Message) -> Reply {
        let length = message.encoded_len();
        if length > FRONT_BYTES_MAX {
            return Reply::encoded(message.encode_to_vec().into());
        }
        let mut reply = Reply::with_capacity(0);
        message.encode(reply.extend_front(length)).expect("a vector grows");
        reply
    }

    /// A message that is already encoded.
    pub(crate) fn encoded(bytes: Bytes) -> Reply {
        let mut reply = Reply::with_capacity(1);
        reply.push_encoded(bytes);
        reply
    }

    /// An empty run of messages, whose parts will bring their own prefixes.
    pub(crate) fn with_capacity(parts: usize) -> Reply {
        let parts = VecDeque::with_capacity(parts);
        Reply { front: Vec::new(), parts, length: 0, reservation: None, stamp: None }
    }

    /// Whether the next bytes can be appended to the front.
    fn fits_front(&self, length: usize) -> bool {
        self.parts.is_empty() && self.length + length <= FRONT_BYTES_MAX
    }

    /// Returns the front, to which the caller must append exactly `length` bytes.
    fn extend_front(&mut self, length: usize) -> &mut Vec<u8> {
        self.length += length;
        self.front.reserve(length + PREFIX_BYTES);
        &mut self.front
    }

    /// Turns the front into the first part.
    fn split_off_front(&mut self) {
        if !self.front.is_empty() {
            self.parts.push_front(Part::Encoded(take(&mut self.front).into()));
        }
    }

    /// Appends bytes that are already encoded.
    pub(crate) fn push_encoded(&mut self, bytes: Bytes) {
        self.length += bytes.len();
        self.parts.push_back(Part::Encoded(bytes));
    }

    /// Appends whole messages.
    pub(crate) fn push_series(&mut self, series: Box<Series>) {
        self.length += series.len();
        self.parts.push_back(Part::Series(series));
    }

    /// Appends keys from a list.
    pub(crate) fn with_list(mut self, field: Field, kvs: Vec<KeyValue>) -> Reply {
        let length = kvs.iter().map(|kv| field.encoded_len(kv)).sum();
        if self.fits_front(length) {
            let front = self.extend_front(length);
            kvs.iter().for_each(|kv| field.encode(kv, front));
        } else if !kvs.is_empty() {
            self.length += length;
            self.parts.push_back(Part::List(field, kvs.into_iter()));
        }
        self
    }

    /// Appends keys from a view. `length` is the sum of their [encoded lengths](Field::encoded_len).
    pub(crate) fn with_scan(mut self, field: Field, scan: Scan, length: usize) -> Reply {
        if scan.count > 0 {
            self.length += length;
            self.parts.push_back(Part::Scan(field, Box::new(scan)));
        }
        self
    }

    /// Appends another reply as the field `number`.
    pub(crate) fn with_nested(mut self, number: u8, mut nested: Reply) -> Reply {
        let length = field_len(nested.length);
        if nested.parts.is_empty() && self.fits_front(length) {
            let front = self.extend_front(length);
            put_head(front, number, nested.length);
            front.extend_from_slice(&nested.front);
            return self;
        }
        let mut head = Vec::new();
        put_head(&mut head, number, nested.length);
        head.extend_from_slice(&nested.front);
        self.length += length;
        self.parts.push_back(Part::Encoded(head.into()));
        self.parts.append(&mut nested.parts);
        self
    }

    pub(crate) fn with_reservation(self, reservation: Option<Permit>) -> Reply {
        Reply { reservation, ..self }
    }

    pub(crate) fn with_stamp(self, stamp: Option<Stamp>) -> Reply {
        Reply { stamp, ..self }
    }

    /// The revision in the header of one of etcd's replies, before it is [framed](Reply::framed).
    pub(crate) fn revision(&self) -> Option<i64> {
        let bytes = match self.parts.front() {
            Some(Part::Encoded(bytes)) if self.front.is_empty() => &bytes[..],
            _ => &self.front,
        };
        // This message has only a header, and decoding skips the other fields.
        let header = proto::CompactionResponse::decode(bytes).ok()?.header?;
        Some(header.revision).filter(|revision| *revision != 0)
    }

    /// Prepends gRPC's prefix, or refuses a message that is too large.
    pub(crate) fn framed(mut self) -> Result<Reply, Status> {
        if self.length > REPLY_BYTES_MAX {
            return Err(errors::reply_too_large(self.length));
        }
        let mut prefix = [0; PREFIX_BYTES];
        prefix[1..].copy_from_slice(&(self.length as u32).to_be_bytes());
        self.front.splice(..0, prefix);
        self.length += PREFIX_BYTES;
        Ok(self)
    }

    /// The bytes that are still to be produced.
    pub(crate) fn remaining(&self) -> usize {
        self.length
    }

    /// The view from which keys are still to be read. A scan is the last part of its reply.
    pub(crate) fn view(&self) -> Option<&SharedEngine> {
        let Part::Scan(_, scan) = self.parts.back()? else { return None };
        Some(&scan.view)
    }

    /// Whether the next piece may block on a disk.
    pub(crate) fn reads_disk(&self) -> bool {
        self.view().is_some_and(SharedEngine::is_on_disk)
    }

    /// Encodes up to [`PIECE_BYTES`]. The piece is shorter, or empty, after much was read and left out.
    pub(crate) fn next_piece(&mut self) -> Result<Vec<u8>, Status> {
        if self.parts.is_empty() {
            self.length = 0;
            return Ok(take(&mut self.front));
        }
        self.split_off_front();
        let size = self.length.min(PIECE_BYTES);
        let mut piece =
            Piece { bytes: Vec::with_capacity(size), size, overflow: Vec::new(), scratch: Vec::new() };
        let mut work = 0;
        while !piece.is_full() && work <= SHORT_KEYS {
            let is_done = match self.parts.front_mut().expect("the parts have the stated length") {
                Part::Encoded(bytes) => {
                    bytes.advance(piece.fill(bytes));
                    bytes.is_empty()
                }
                Part::Series(series) => series.write(|bytes| piece.fill(bytes)),
                Part::List(field, kvs) => {
                    piece.put_kv(*field, kvs.next().expect("an empty list is removed"));
                    kvs.as_slice().is_empty()
                }
                Part::Scan(field, scan) => {
                    scan.advance(*field, &mut piece, &mut work)?;
                    scan.count == 0
                }
            };
            if is_done {
                self.parts.pop_front();
            }
        }
        piece.overflow.into_iter().rev().for_each(|bytes| self.parts.push_front(Part::Encoded(bytes)));
        self.length -= piece.bytes.len();
        Ok(piece.bytes)
    }
}

/// The work of a visit, of which a thread does [`SHORT_KEYS`] without a pause. A store on disk reads the values that are
/// in its rows, even those that are left out of the reply.
pub(crate) fn work_of(visit: &Visit, view: &SharedEngine) -> usize {
    match visit {
        _ if !view.is_on_disk() => 1,
        Visit::Found(_, row) => 1 + row.inline_bytes() / (SHORT_BYTES as usize / SHORT_KEYS),
        // Its size is not known.
        Visit::Skipped(_) => 4,
    }
}

impl Scan {
    /// Encodes keys until the piece is full or the work is too much, and remembers where to continue.
    fn advance(&mut self, field: Field, piece: &mut Piece, work: &mut usize) -> Result<(), Status> {
        let mut visits = visits_at(&self.view, &self.keys, self.revision);
        let next = loop {
            let visit =
                visits.next().ok_or_else(|| Status::internal("the store lacks keys that it had"))??;
            if piece.is_full() || *work > SHORT_KEYS {
                let (Visit::Found(key, _) | Visit::Skipped(key)) = visit;
                break key.as_slice().into();
            }
            let cost = work_of(&visit, &self.view);
            let found = visit.found().filter(|(_, row)| self.filter.passes_row(row));
            // The size of the piece bounds the work for the keys that it gets whole.
            let is_whole = found.is_some() && !(field.keys_only && self.view.is_on_disk());
            *work += if is_whole { 0 } else { cost };
            let Some((key, row)) = found else { continue };
            let has_value = !field.keys_only || row.reference().is_none();
            piece.put_kv(field, row.key_value(key, &self.view, has_value)?);
            self.count -= 1;
            if self.count == 0 {
                return Ok(());
            }
        };
        drop(visits);
        // The count ends the scan, so the range needs no end.
        self.keys = KeyRange::From(next);
        Ok(())
    }
}

impl Field {
    /// The bytes that a key takes in a reply.
    pub(crate) fn encoded_len(self, kv: &KeyValue) -> usize {
        field_len(self.content_len(kv))
    }

    /// The same for a key whose value is not loaded.
    pub(crate) fn encoded_len_of(self, key: &[u8], row: &IndexRow) -> usize {
        let [create_revision, mod_revision, version, lease] = row.words.map(u64::cast_signed);
        let numbers = proto::KeyValue { create_revision, mod_revision, version, lease, ..Default::default() };
        field_len(self.length(key.len(), &numbers, row.value_bytes()))
    }

    /// Encodes a key at once, for bytes that several replies share.
    pub(crate) fn encode(self, kv: &KeyValue, out: &mut Vec<u8>) {
        put_head(out, self.number, self.content_len(kv));
        put_head(out, KEY, kv.key.len());
        out.extend_from_slice(&kv.key);
        numbers(kv).encode(out).expect("a vector grows");
        if self.has_value(kv) {
            put_head(out, VALUE, kv.record.value.len());
            out.extend_from_slice(&kv.record.value);
        }
    }

    fn content_len(self, kv: &KeyValue) -> usize {
        self.length(kv.key.len(), &numbers(kv), kv.record.value.len())
    }

    fn length(self, key_bytes: usize, numbers: &proto::KeyValue, value_bytes: usize) -> usize {
        let value = if self.keys_only || value_bytes == 0 { 0 } else { field_len(value_bytes) };
        field_len(key_bytes) + numbers.encoded_len() + value
    }

    fn has_value(self, kv: &KeyValue) -> bool {
        !self.keys_only && !kv.record.value.is_empty()
    }
}

/// The message for a key, without the key and the value.
fn numbers(KeyValue { record, .. }: &KeyValue) -> proto::KeyValue {
    proto::KeyValue {
        create_revision: record.create_revision.0.cast_signed(),
        mod_revision: record.mod_revision.0.cast_signed(),
        version: record.version.cast_signed(),
        lease: record.lease.0,
        ..proto::KeyValue::default()
    }
}

/// The length of a length-delimited field whose number is below 16.
pub(crate) fn field_len(content: usize) -> usize {
    1 + length_delimiter_len(content) + content
}

/// Writes the tag and the length of such a field.
pub(crate) fn put_head(out: &mut Vec<u8>, number: u8, content: usize) {
    const LENGTH_DELIMITED: u8 = 2;
    out.push(number << 3 | LENGTH_DELIMITED);
    encode_length_delimiter(content, out).expect("a vector grows");
}

/// A piece that is being filled.
struct Piece {
    bytes: Vec<u8>,
    size: usize,
    /// The rest of the last key, which did not fit. It keeps the key and the value alive.
    overflow: Vec<Bytes>,
    scratch: Vec<u8>,
}

impl Piece {
    fn is_full(&self) -> bool {
        self.bytes.len() == self.size
    }

    /// Copies what fits, and returns how much that was.
    fn fill(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.size - self.bytes.len());
        self.bytes.extend_from_slice(&bytes[..count]);
        count
    }

    fn put_kv(&mut self, field: Field, kv: KeyValue) {
        let numbers = numbers(&kv);
        let has_value = field.has_value(&kv);
        put_head(&mut self.scratch, field.number, field.content_len(&kv));
        put_head(&mut self.scratch, KEY, kv.key.len());
        self.put_scratch();
        self.put_shared(kv.key);
        numbers.encode(&mut self.scratch).expect("a vector grows");
        if has_value {
            put_head(&mut self.scratch, VALUE, kv.record.value.len());
        }
        self.put_scratch();
        if has_value {
            self.put_shared(kv.record.value);
        }
    }

    fn put_scratch(&mut self) {
        let mut scratch = take(&mut self.scratch);
        let count = self.fill(&scratch);
        if count < scratch.len() {
            self.overflow.push(Bytes::copy_from_slice(&scratch[count..]));
        }
        scratch.clear();
        self.scratch = scratch;
    }

    fn put_shared(&mut self, bytes: impl Deref<Target = [u8]> + Send + 'static) {
        let count = self.fill(&bytes);
        if count < bytes.len() {
            self.overflow.push(Bytes::from_owner(Shared(bytes)).slice(count..));
        }
    }
}

struct Shared<T>(T);

impl<T: Deref<Target = [u8]>> AsRef<[u8]> for Shared<T> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::{LeaseId, Record};
    use crate::server::proto::RangeResponse;

    const KVS: Field = Field { number: 2, keys_only: false };

    fn kv(key: &[u8], value: &[u8]) -> KeyValue {
        KeyValue { key: key.into(), record: Record::created(value.into(), LeaseId(-7), Revision(300)) }
    }

    #[test]
    fn a_piece_may_end_at_any_byte_of_a_key() {
        for first_bytes in PIECE_BYTES - 140..PIECE_BYTES {
            let kvs = vec![kv(b"a", &vec![1; first_bytes]), kv(&[b'b'; 30], b"value"), kv(b"c", b"")];
            let whole = |kv: &KeyValue| proto::KeyValue {
                key: kv.key.to_vec(),
                value: kv.record.value.to_vec(),
                ..numbers(kv)
            };
            let small = RangeResponse { count: 3, ..RangeResponse::default() };
            let expected = RangeResponse { kvs: kvs.iter().map(whole).collect(), ..small.clone() };
            let mut reply = Reply::of(&small).with_list(KVS, kvs);
            let mut bytes = Vec::new();
            assert_eq!(reply.remaining(), expected.encoded_len());
            while reply.remaining() > 0 {
                let piece = reply.next_piece().expect("a list cannot fail");
                assert!(piece.len() <= PIECE_BYTES);
                bytes.extend(piece);
            }
            assert_eq!(RangeResponse::decode(&bytes[..]), Ok(expected));
        }
    }

    #[test]
    fn a_reply_is_the_same_whichever_of_its_fields_are_encoded_at_once() {
        let header = proto::ResponseHeader { revision: 9, ..Default::default() };
        let small = RangeResponse { header: Some(header.clone()), ..RangeResponse::default() };
        for value_bytes in (0..FRONT_BYTES_MAX + 100).step_by(7) {
            let key = kv(b"a", &vec![1; value_bytes]);
            let range = || Reply::of(&small).with_list(KVS, vec![key.clone()]);
            let op = || Reply::of(&()).with_nested(1, range());
            let outer = proto::TxnResponse { header: Some(header.clone()), ..Default::default() };
            let reply = Reply::of(&outer).with_nested(3, op()).with_nested(3, op());
            assert_eq!(reply.revision(), Some(9));

            let whole = proto::KeyValue { key: b"a".into(), value: vec![1; value_bytes], ..numbers(&key) };
            let response = proto::Response::Range(RangeResponse { kvs: vec![whole], ..small.clone() });
            let responses = vec![proto::ResponseOp { response: Some(response) }; 2];
            let mut reply = reply.framed().expect("it is small");
            let bytes = reply.next_piece().expect("a list cannot fail");
            assert_eq!(reply.remaining(), 0);
            assert_eq!(bytes[1..PREFIX_BYTES], ((bytes.len() - PREFIX_BYTES) as u32).to_be_bytes());
            let decoded = proto::TxnResponse::decode(&bytes[PREFIX_BYTES..]);
            assert_eq!(decoded, Ok(proto::TxnResponse { responses, ..outer }));
        }
    }

    #[test]
    fn a_reply_beyond_two_gibibytes_is_refused() {
        let mebibyte = kv(b"k", &vec![0; 1 << 20]);
        let framed = |count| Reply::of(&()).with_list(KVS, vec![mebibyte.clone(); count]).framed();
        assert!(framed(2047).is_ok());
        assert_eq!(framed(2048).err().map(|status| status.code()), Some(tonic::Code::ResourceExhausted));
    }
}
