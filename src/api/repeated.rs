//! Counts the repeated fields of a request before it is decoded.
//!
//! An empty element takes two bytes on the wire and over a hundred in memory, so the limit on the size of a
//! request does not bound the memory for decoding it. The count allocates nothing.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use tonic::Status;

use super::{errors, messages};
use crate::kv::{Refusal, TXN_OPS_MAX};

/// The compares and operations of the largest valid transaction. Each of its three lists has half of
/// [`TXN_OPS_MAX`] elements, and each operation is a transaction with three such lists.
const TXN_ELEMENTS_MAX: usize = {
    let half = TXN_OPS_MAX / 2;
    3 * half + 2 * half * 3 * half
};

/// Bounds the recursion of the count. The limits on each list and on nesting are checked after decoding, so
/// that a request with several errors gets the same one as from etcd.
const TXN_DEPTH_MAX: usize = 32;

const PEER_URLS_MAX: usize = 128;

/// A request message.
pub(super) trait Bounded: Message + Default {
    /// Refuses an encoded message with too many elements. A message with repeated fields must override this.
    fn check(_encoded: &[u8]) -> Result<(), Status> {
        Ok(())
    }
}

impl Bounded for () {}
impl Bounded for messages::AlarmRequest {}
impl Bounded for messages::DefragmentRequest {}
impl Bounded for messages::DeleteRangeRequest {}
impl Bounded for messages::HashKvRequest {}
impl Bounded for messages::HealthCheckRequest {}
impl Bounded for messages::MemberListRequest {}
impl Bounded for messages::MemberRequest {}
impl Bounded for messages::MoveLeaderRequest {}
impl Bounded for messages::PutRequest {}
impl Bounded for messages::RangeRequest {}
impl Bounded for messages::SnapshotRequest {}
impl Bounded for messages::StatusRequest {}

impl Bounded for messages::MemberAddRequest {
    fn check(encoded: &[u8]) -> Result<(), Status> {
        count_urls(encoded, 1)
    }
}

impl Bounded for messages::MemberUpdateRequest {
    fn check(encoded: &[u8]) -> Result<(), Status> {
        count_urls(encoded, 2)
    }
}

impl Bounded for messages::TxnRequest {
    fn check(encoded: &[u8]) -> Result<(), Status> {
        count_txn(encoded, 0, &mut 0)
    }
}

fn count_urls(encoded: &[u8], urls_field: u32) -> Result<(), Status> {
    let mut count = 0;
    for_each_field(encoded, |field, _| {
        count += usize::from(field == urls_field);
        if count > PEER_URLS_MAX { Err(errors::bad_urls()) } else { Ok(()) }
    })
}

fn count_txn(encoded: &[u8], depth: usize, count: &mut usize) -> Result<(), Status> {
    const COMPARE: u32 = 1;
    const SUCCESS: u32 = 2;
    const FAILURE: u32 = 3;
    const REQUEST_TXN: u32 = 4;
    if depth > TXN_DEPTH_MAX {
        return Err(errors::nested_too_deep());
    }
    for_each_field(encoded, |field, element| {
        *count += usize::from(matches!(field, COMPARE | SUCCESS | FAILURE));
        match field {
            _ if *count > TXN_ELEMENTS_MAX => Err(errors::refused(Refusal::TooManyOperations)),
            SUCCESS | FAILURE => for_each_field(element, |field, nested| {
                if field == REQUEST_TXN { count_txn(nested, depth + 1, count) } else { Ok(()) }
            }),
            _ => Ok(()),
        }
    })
}

/// Calls `visit` with the number and the content of each length-delimited field.
///
/// A malformed message is refused here. The decoder would decode a field that overruns its parent first.
fn for_each_field(
    mut encoded: &[u8],
    mut visit: impl FnMut(u32, &[u8]) -> Result<(), Status>,
) -> Result<(), Status> {
    let malformed = |error: DecodeError| errors::malformed(&error.to_string());
    while !encoded.is_empty() {
        let (field, wire_type) = decode_key(&mut encoded).map_err(malformed)?;
        let mut value = encoded;
        skip_field(wire_type, field, &mut encoded, DecodeContext::default()).map_err(malformed)?;
        if wire_type == WireType::LengthDelimited {
            let length = decode_varint(&mut value).map_err(malformed)?;
            visit(field, &value[..length as usize])?;
        }
    }
    Ok(())
}
