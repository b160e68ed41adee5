//! Decodes requests within bounds on memory and stack.
//!
//! An empty element takes two bytes on the wire and over a hundred in memory, so the limit on the size of a
//! request does not bound the memory for decoding it. The elements of repeated fields are therefore counted.
//!
//! prost stops at 100 nested messages, and each level of a transaction takes two. So this module follows the
//! nesting of transactions itself, and prost decodes the rest with its limit in place.

use prost::bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use tonic::Status;

use crate::core::kv::{Refusal, TXN_OPS_MAX};
use crate::server::api::errors;
use crate::server::api::observe::Described;
use crate::server::proto::{self, Request, RequestOp, TxnRequest, dkv};

/// The compares and operations of a transaction, over all levels. This admits the largest valid transaction of
/// two levels: each of its three lists has half of [`TXN_OPS_MAX`] elements, and each operation is a transaction
/// with three such lists. `--max-txn-ops` raises neither this limit nor the depth.
const TXN_ELEMENTS_MAX: usize = {
    let half = TXN_OPS_MAX / 2;
    3 * half + 2 * half * 3 * half
};

/// How many transactions may enclose another. Each uses at least one operation of the budget. The budget itself
/// is checked after decoding, so that a request with several errors gets the same one as from etcd.
const TXN_DEPTH_MAX: usize = TXN_OPS_MAX;

const PEER_URLS_MAX: usize = 128;

/// A request message.
pub(crate) trait Bounded: Message + Default + Described {
    /// Decodes the message. A message with repeated fields must override this and limit their elements.
    ///
    /// From a slice, prost would copy each key and value twice.
    fn decode_bounded(encoded: Bytes) -> Result<Self, Status> {
        Self::decode(encoded).map_err(malformed)
    }
}

impl Bounded for () {}
impl Bounded for dkv::ChangeRequest {}
impl Bounded for dkv::ComparePageRequest {}
impl Bounded for dkv::FinishRequest {}
impl Bounded for dkv::ForgetRequest {}
impl Bounded for dkv::GeoStatusRequest {}
impl Bounded for dkv::NamedValue {}
impl Bounded for dkv::Principal {}
impl Bounded for dkv::PullRequest {}
impl Bounded for dkv::Quota {}
impl Bounded for dkv::RateLimit {}
impl Bounded for dkv::RemoveQuotaRequest {}
impl Bounded for dkv::StampsRequest {}
impl Bounded for dkv::TopRequest {}
impl Bounded for dkv::UnlinkRequest {}
impl Bounded for proto::AlarmRequest {}
impl Bounded for proto::DefragmentRequest {}
impl Bounded for proto::DeleteRangeRequest {}
impl Bounded for proto::DowngradeRequest {}
impl Bounded for proto::HashKvRequest {}
impl Bounded for proto::HealthCheckRequest {}
impl Bounded for proto::MemberListRequest {}
impl Bounded for proto::MemberRequest {}
impl Bounded for proto::MoveLeaderRequest {}
impl Bounded for proto::PutRequest {}
impl Bounded for proto::RangeRequest {}
impl Bounded for proto::SnapshotRequest {}
impl Bounded for proto::StatusRequest {}
impl Bounded for proto::CampaignRequest {}
impl Bounded for proto::CompactionRequest {}
impl Bounded for proto::LeaderRequest {}
impl Bounded for proto::LeaseGrantRequest {}
impl Bounded for proto::LeaseKeepAliveRequest {}
impl Bounded for proto::LeaseLeasesRequest {}
impl Bounded for proto::LeaseRevokeRequest {}
impl Bounded for proto::LeaseTimeToLiveRequest {}
impl Bounded for proto::LockRequest {}
impl Bounded for proto::ProclaimRequest {}
impl Bounded for proto::ResignRequest {}
impl Bounded for proto::UnlockRequest {}
// Its only repeated field holds filters, which take four bytes each in memory.
impl Bounded for proto::WatchRequest {}
// The same holds for the numbers of groups.
impl Bounded for dkv::SpaceRequest {}

impl Bounded for proto::MemberAddRequest {
    fn decode_bounded(encoded: Bytes) -> Result<Self, Status> {
        decode_with_urls(encoded, 1)
    }
}

impl Bounded for proto::MemberUpdateRequest {
    fn decode_bounded(encoded: Bytes) -> Result<Self, Status> {
        decode_with_urls(encoded, 2)
    }
}

impl Bounded for dkv::LinkRequest {
    fn decode_bounded(encoded: Bytes) -> Result<Self, Status> {
        decode_short(encoded)
    }
}

impl Bounded for dkv::TakeoverSource {
    fn decode_bounded(encoded: Bytes) -> Result<Self, Status> {
        decode_short(encoded)
    }
}

/// Decodes a request that lists addresses or prefixes.
fn decode_short<M: Message + Default>(encoded: Bytes) -> Result<M, Status> {
    /// More than any valid request. It also bounds the number of elements.
    const BYTES_MAX: usize = 16 << 10;
    if encoded.len() > BYTES_MAX {
        return Err(errors::too_large());
    }
    M::decode(encoded).map_err(malformed)
}

impl Bounded for TxnRequest {
    fn decode_bounded(encoded: Bytes) -> Result<Self, Status> {
        let mut txn = TxnRequest::default();
        merge_txn(&mut txn, &encoded, 0, &mut 0)?;
        Ok(txn)
    }
}

fn malformed(error: DecodeError) -> Status {
    errors::malformed(&error.to_string())
}

fn decode_with_urls<M: Message + Default>(encoded: Bytes, urls_field: u32) -> Result<M, Status> {
    let mut rest = &encoded[..];
    let mut count = 0;
    while let Some(field) = next_field(&mut rest)? {
        count += usize::from(field.number == urls_field);
        if count > PEER_URLS_MAX {
            return Err(errors::bad_urls());
        }
    }
    M::decode(encoded).map_err(malformed)
}

/// Decodes into `txn`, which `depth` transactions enclose. `count` is the number of elements so far.
fn merge_txn(txn: &mut TxnRequest, encoded: &Bytes, depth: usize, count: &mut usize) -> Result<(), Status> {
    const COMPARE: u32 = 1;
    const SUCCESS: u32 = 2;
    const FAILURE: u32 = 3;
    if depth > TXN_DEPTH_MAX {
        return Err(errors::refused(Refusal::TooManyOperations));
    }
    let mut rest = &encoded[..];
    while let Some(field) = next_field(&mut rest)? {
        *count += usize::from(matches!(field.number, COMPARE | SUCCESS | FAILURE));
        match (field.number, field.content) {
            _ if *count > TXN_ELEMENTS_MAX => return Err(errors::refused(Refusal::TooManyOperations)),
            (SUCCESS, Some(op)) => txn.success.push(decode_op(&encoded.slice_ref(op), depth, count)?),
            (FAILURE, Some(op)) => txn.failure.push(decode_op(&encoded.slice_ref(op), depth, count)?),
            _ => txn.merge(encoded.slice_ref(field.encoded)).map_err(malformed)?,
        }
    }
    Ok(())
}

fn decode_op(encoded: &Bytes, depth: usize, count: &mut usize) -> Result<RequestOp, Status> {
    const REQUEST_TXN: u32 = 4;
    let mut op = RequestOp::default();
    let mut rest = &encoded[..];
    while let Some(field) = next_field(&mut rest)? {
        if let (REQUEST_TXN, Some(nested)) = (field.number, field.content) {
            // Protobuf merges a message field that occurs twice.
            let mut txn = if let Some(Request::Txn(txn)) = op.request { txn } else { TxnRequest::default() };
            merge_txn(&mut txn, &encoded.slice_ref(nested), depth + 1, count)?;
            op.request = Some(Request::Txn(txn));
        } else {
            op.merge(encoded.slice_ref(field.encoded)).map_err(malformed)?;
        }
    }
    Ok(op)
}

/// One field of an encoded message.
struct Field<'a> {
    number: u32,
    /// The whole field, with its tag.
    encoded: &'a [u8],
    /// The content, if the field is length-delimited.
    content: Option<&'a [u8]>,
}

/// Splits off the first field.
///
/// A field that overruns its parent is refused here. prost would decode it first.
fn next_field<'a>(rest: &mut &'a [u8]) -> Result<Option<Field<'a>>, Status> {
    let start = *rest;
    if start.is_empty() {
        return Ok(None);
    }
    let (number, wire_type) = decode_key(rest).map_err(malformed)?;
    let mut value = *rest;
    skip_field(wire_type, number, rest, DecodeContext::default()).map_err(malformed)?;
    let mut content = None;
    if wire_type == WireType::LengthDelimited {
        let length = decode_varint(&mut value).map_err(malformed)?;
        content = Some(&value[..length as usize]);
    }
    Ok(Some(Field { number, encoded: &start[..start.len() - rest.len()], content }))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tonic::Code;

    use super::*;

    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let mut encoded = Vec::new();
        prost::encoding::bytes::encode(number.into(), &content.to_vec(), &mut encoded);
        encoded
    }

    fn nested(depth: usize, innermost: Vec<u8>) -> Vec<u8> {
        (0..depth).fold(innermost, |txn, level| field(2 + level as u8 % 2, &field(4, &txn)))
    }

    #[test]
    fn transactions_nest_as_deep_as_the_budget_of_operations() {
        let deepest = nested(TXN_OPS_MAX, Vec::new());
        assert_eq!(
            TxnRequest::decode_bounded(deepest.clone().into()).expect("etcd accepts it").encode_to_vec(),
            deepest
        );
        for depth in [TXN_OPS_MAX + 1, 5000] {
            let refusal =
                TxnRequest::decode_bounded(nested(depth, Vec::new()).into()).expect_err("it is too deep");
            assert_eq!(refusal.message(), "etcdserver: too many operations in txn request");
        }
    }

    #[test]
    fn nested_groups_do_not_overflow_the_stack() {
        const START_OF_GROUP_15: u8 = 15 << 3 | 3;
        let refusal =
            TxnRequest::decode_bounded(nested(TXN_OPS_MAX, vec![START_OF_GROUP_15; 100_000]).into());
        assert_eq!(refusal.err().map(|status| status.code()), Some(Code::Internal));
    }

    /// Trees of fields, including repeated, unknown and mistyped ones.
    fn fields() -> impl Strategy<Value = Vec<u8>> {
        let leaf = prop_oneof![9 => Just(Vec::new()), 1 => (1..6_u8).prop_map(|number| vec![number << 3, 1])];
        leaf.prop_recursive(5, 40, 3, |inner| {
            let one = (1..6_u8, inner).prop_map(|(number, content)| field(number, &content));
            prop::collection::vec(one, 1..4).prop_map(|fields| fields.concat())
        })
    }

    proptest! {
        #[test]
        fn shallow_transactions_decode_as_with_prost(first in fields(), second in fields()) {
            let twice = field(2, &[field(4, &first), field(4, &second)].concat());
            for encoded in [first, twice] {
                prop_assert_eq!(TxnRequest::decode_bounded(encoded.clone().into()).ok(), TxnRequest::decode(&encoded[..]).ok());
            }
        }
    }
}
