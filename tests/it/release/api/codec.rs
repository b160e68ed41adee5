//! Uses `dkv::codec` as of release 0.1.0. Frozen: see `mod.rs`.

use std::fmt::{Debug, Display};
use std::hash::Hash;

use dkv::codec::{Crc32c, DecodeError, Reader, Wire, Writer, crc32c, from_bytes, to_bytes};
use dkv::codec::kv::{ApplyError, apply, note, read_snapshot, write_snapshot};
use dkv::codec::packet::{open_snapshot_file, snapshot_file};
use dkv::codec::raft::{COUNTER_MAX, RECORD_VERSION};
use dkv::codec::replica::write_durable;
use dkv::kv::{Engine, EngineError, MemberNote, Response, Rules, Snapshot, Store, View};
use dkv::raft::{Bytes, Configuration, Durable, EntryId};

use super::has;

// codec::Crc32c
fn crc32c_traits(this: Crc32c) -> impl Copy + Debug + Ord + Hash + Default + Send + Sync { this }
const fn crc32c_new() -> Crc32c { Crc32c::new() }
fn crc32c_update(this: Crc32c, bytes: &[u8]) -> Crc32c { Crc32c::update(this, bytes) }
const fn crc32c_finish(this: Crc32c) -> u32 { Crc32c::finish(this) }

// codec::DecodeError
fn decode_error_literal(offset: usize, reason: &'static str) -> DecodeError { DecodeError { offset, reason } }
fn decode_error_traits(this: std::io::Error) -> impl From<DecodeError> { this }
fn decode_error_traits_2(this: DecodeError)
    -> impl Copy + Debug + Ord + Hash + Display + std::error::Error + Send + Sync
{
    this
}
fn decode_error_new(offset: usize, reason: &'static str) -> DecodeError { DecodeError::new(offset, reason) }

// codec::Reader
fn reader_traits<'a>(this: Reader<'a>) -> impl Clone + Debug + Eq + Send + Sync { this }
fn reader_new<'a>(bytes: &'a [u8]) -> Reader<'a> { Reader::<'a>::new(bytes) }
fn reader_offset<'a>(this: &Reader<'a>) -> usize { Reader::<'a>::offset(this) }
fn reader_remaining<'a>(this: &Reader<'a>) -> usize { Reader::<'a>::remaining(this) }
fn reader_error<'a>(this: &Reader<'a>, reason: &'static str) -> DecodeError {
    Reader::<'a>::error(this, reason)
}
fn reader_take<'a>(this: &mut Reader<'a>, count: usize) -> Result<&'a [u8], DecodeError> {
    Reader::<'a>::take(this, count)
}
fn reader_u8<'a>(this: &mut Reader<'a>) -> Result<u8, DecodeError> { Reader::<'a>::u8(this) }
fn reader_u16<'a>(this: &mut Reader<'a>) -> Result<u16, DecodeError> { Reader::<'a>::u16(this) }
fn reader_u32<'a>(this: &mut Reader<'a>) -> Result<u32, DecodeError> { Reader::<'a>::u32(this) }
fn reader_u64<'a>(this: &mut Reader<'a>) -> Result<u64, DecodeError> { Reader::<'a>::u64(this) }
fn reader_i64<'a>(this: &mut Reader<'a>) -> Result<i64, DecodeError> { Reader::<'a>::i64(this) }
fn reader_bool<'a>(this: &mut Reader<'a>) -> Result<bool, DecodeError> { Reader::<'a>::bool(this) }
fn reader_tag<'a>(this: &mut Reader<'a>, variants: u8) -> Result<u8, DecodeError> {
    Reader::<'a>::tag(this, variants)
}
fn reader_bytes<'a>(this: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> { Reader::<'a>::bytes(this) }
fn reader_option<'a, T>(this: &mut Reader<'a>, value: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>)
    -> Result<Option<T>, DecodeError>
{
    Reader::<'a>::option::<T>(this, value)
}
fn reader_counted<'a>(this: &mut Reader<'a>, min_item_bytes: usize) -> Result<usize, DecodeError> {
    Reader::<'a>::counted(this, min_item_bytes)
}
fn reader_finish<'a>(this: Reader<'a>) -> Result<(), DecodeError> { Reader::<'a>::finish(this) }

// codec::Wire
struct OwnWire<T>(T);
impl<T> Wire for OwnWire<T> where Self: Sized {
    fn encode(&self, _: &mut Vec<u8>) { unreachable!() }
    fn decode(_: &mut Reader<'_>) -> Result<Self, DecodeError> { unreachable!() }
}
const fn wire_min_bytes<This: Wire>() -> usize { This::MIN_BYTES }
fn wire_encode<This: Wire>(this: &This, out: &mut Vec<u8>) { <This as Wire>::encode(this, out) }
fn wire_decode<This: Wire>(reader: &mut Reader<'_>) -> Result<This, DecodeError> {
    <This as Wire>::decode(reader)
}

// codec::Writer
struct OwnWriter<T>(T);
impl<T> Writer for OwnWriter<T> {
    fn put_u8(&mut self, _: u8) { unreachable!() }
    fn put_u16(&mut self, _: u16) { unreachable!() }
    fn put_u32(&mut self, _: u32) { unreachable!() }
    fn put_u64(&mut self, _: u64) { unreachable!() }
    fn put_i64(&mut self, _: i64) { unreachable!() }
    fn put_bool(&mut self, _: bool) { unreachable!() }
    fn put_count(&mut self, _: usize) { unreachable!() }
    fn put_bytes(&mut self, _: &[u8]) { unreachable!() }
}
fn writer_object(_: &dyn Writer) {}
fn writer_put_u8<This: Writer>(this: &mut This, value: u8) { <This as Writer>::put_u8(this, value) }
fn writer_put_u16<This: Writer>(this: &mut This, value: u16) { <This as Writer>::put_u16(this, value) }
fn writer_put_u32<This: Writer>(this: &mut This, value: u32) { <This as Writer>::put_u32(this, value) }
fn writer_put_u64<This: Writer>(this: &mut This, value: u64) { <This as Writer>::put_u64(this, value) }
fn writer_put_i64<This: Writer>(this: &mut This, value: i64) { <This as Writer>::put_i64(this, value) }
fn writer_put_bool<This: Writer>(this: &mut This, value: bool) { <This as Writer>::put_bool(this, value) }
fn writer_put_count<This: Writer>(this: &mut This, count: usize) { <This as Writer>::put_count(this, count) }
fn writer_put_bytes<This: Writer>(this: &mut This, bytes: &[u8]) { <This as Writer>::put_bytes(this, bytes) }

// codec::crc32c
fn call_crc32c(bytes: &[u8]) -> u32 { crc32c(bytes) }

// codec::from_bytes
fn call_from_bytes<T: Wire>(bytes: &[u8]) -> Result<T, DecodeError> { from_bytes::<T>(bytes) }

// codec::to_bytes
fn call_to_bytes<T: Wire>(value: &T) -> Vec<u8> { to_bytes::<T>(value) }

// codec::kv::ApplyError
fn apply_error_match(this: ApplyError) {
    match this {
        ApplyError::Undecodable(a) => has::<DecodeError>(a),
        ApplyError::Engine(a) => has::<EngineError>(a),
    }
}
fn apply_error_traits(this: ApplyError)
    -> impl Clone + Debug + Ord + Hash + Display + std::error::Error + Send + Sync
{
    this
}

// codec::kv::apply
fn call_apply<E: Engine, R: Rules>(store: &mut Store<E, R>, id: EntryId, bytes: &Bytes)
    -> Result<Response, ApplyError>
{
    apply::<E, R>(store, id, bytes)
}

// codec::kv::note
fn call_note(bytes: &[u8]) -> Option<MemberNote> { note(bytes) }

// codec::kv::read_snapshot
fn call_read_snapshot<E: From<DecodeError>>(more: impl FnMut(&mut Vec<u8>) -> Result<bool, E>)
    -> Result<Snapshot, E>
{
    read_snapshot::<E>(more)
}

// codec::kv::write_snapshot
fn call_write_snapshot<R: Rules, E: From<EngineError>>(
    view: &impl View, piece_bytes: usize, take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    write_snapshot::<R, E>(view, piece_bytes, take)
}

// codec::packet::open_snapshot_file
fn call_open_snapshot_file(file: &[u8]) -> Result<(EntryId, Configuration, &[u8]), DecodeError> {
    open_snapshot_file(file)
}

// codec::packet::snapshot_file
fn call_snapshot_file(last: EntryId, configuration: &Configuration, state: &[u8]) -> Vec<u8> {
    snapshot_file(last, configuration, state)
}

// codec::raft::COUNTER_MAX
const _: u64 = COUNTER_MAX;

// codec::raft::RECORD_VERSION
const _: u8 = RECORD_VERSION;

// codec::replica::write_durable
fn call_write_durable<C: Clone + Wire, E>(
    disk: &Durable<C>, piece_bytes: usize, take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    write_durable::<C, E>(disk, piece_bytes, take)
}
