//! The [peer RPC](super::rpc) of the corruption checks.
//!
//! ```text
//! point     applied index u64  revision u64  scope u64
//! response  0 u8: no evidence | 1 u8  hash u64 | 2 u8: the same entries have led to another revision
//! ```

use std::time::Duration;

use tokio::time::timeout;

use super::links::{Links, SILENCE_MAX};
use super::rpc::{Request, call};
use crate::codec::{DecodeError, Reader, Writer};
use crate::host::address::Address;
use crate::host::admission::Identity;
use crate::kv::Revision;
use crate::raft::{Index, NodeId};
use crate::state_machine::sample::{Evidence, Point};

/// A peer ends every RPC after this time.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn encode_request(to: Identity, point: Point, bytes: &mut Vec<u8>) {
    for word in [to.cluster, to.member.0, point.applied.0, point.revision.0, point.scope] {
        bytes.put_u64(word);
    }
}

pub(super) fn decode_request(reader: &mut Reader<'_>) -> Result<Request, DecodeError> {
    let to = Identity { cluster: reader.u64()?, member: NodeId(reader.u64()?) };
    let point =
        Point { applied: Index(reader.u64()?), revision: Revision(reader.u64()?), scope: reader.u64()? };
    Ok(Request::Hash(to, point))
}

pub(super) fn encode_response(evidence: Option<Evidence>) -> Vec<u8> {
    match evidence {
        None => vec![0],
        Some(Evidence::Hash(hash)) => [&[1][..], &hash.to_le_bytes()].concat(),
        Some(Evidence::OtherRevision) => vec![2],
    }
}

/// Asks a member about `point`, at the first of its peer URLs that answers.
pub(crate) async fn ask(links: Links, urls: Vec<String>, to: Identity, point: Point) -> Option<Evidence> {
    for url in urls {
        if let Ok(Ok(mut stream)) = timeout(SILENCE_MAX, links.connect(Address::of(&url).as_str())).await
            && let Ok(Ok(response)) =
                timeout(HASH_TIMEOUT, call(&mut stream, &Request::Hash(to, point))).await
        {
            return match response.split_first()? {
                (1, hash) => Some(Evidence::Hash(u64::from_le_bytes(hash.try_into().ok()?))),
                (2, []) => Some(Evidence::OtherRevision),
                _ => None,
            };
        }
    }
    None
}
