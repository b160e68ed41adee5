//! The [request](super::requests) of the corruption checks.
//!
//! ```text
//! point     applied index u64  revision u64  scope u64
//! response  0 u8: no evidence | 1 u8  hash u64 | 2 u8: the same entries have led to another revision
//! ```

use std::time::Duration;

use tokio::time::timeout;

use super::handshake::HANDSHAKE_TIMEOUT;
use super::requests::Request;
use super::tcp::Dialers;
use crate::core::codec::{DecodeError, Reader, Writer};
use crate::core::host::admission::Identity;
use crate::core::kv::Revision;
use crate::core::raft::Index;
use crate::core::state_machine::sample::{Evidence, Point};

/// A peer ends every RPC after this time.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn encode_point(point: Point, bytes: &mut Vec<u8>) {
    for word in [point.applied.0, point.revision.0, point.scope] {
        bytes.put_u64(word);
    }
}

pub(super) fn decode_point(reader: &mut Reader<'_>) -> Result<Point, DecodeError> {
    Ok(Point { applied: Index(reader.u64()?), revision: Revision(reader.u64()?), scope: reader.u64()? })
}

pub(super) fn encode_response(evidence: Option<Evidence>) -> Vec<u8> {
    match evidence {
        None => vec![0],
        Some(Evidence::Hash(hash)) => [&[1][..], &hash.to_le_bytes()].concat(),
        Some(Evidence::OtherRevision) => vec![2],
    }
}

/// Asks a member about `point`.
pub(crate) async fn ask(dialers: Dialers, to: Identity, point: Point) -> Option<Evidence> {
    let peer = dialers.connect(to, HANDSHAKE_TIMEOUT).await?;
    let response = timeout(HASH_TIMEOUT, peer.call(&Request::Hash(to, point))).await.ok()?.ok()?;
    match response.split_first()? {
        (1, hash) => Some(Evidence::Hash(u64::from_le_bytes(hash.try_into().ok()?))),
        (2, []) => Some(Evidence::OtherRevision),
        _ => None,
    }
}
