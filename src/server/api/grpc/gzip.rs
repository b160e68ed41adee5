//! Decompresses the messages of requests. As in etcd, gzip is the only encoding. Replies are never compressed.
//!
//! A decompressed message counts against the size limit, the memory for requests and the client's rate.

use std::io::Read;
use std::sync::Arc;

use flate2::bufread::MultiGzDecoder;
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::budget::{Held, Share};
use super::reply::PREFIX_BYTES;
use super::without_prefix;
use crate::server::api::errors;

/// How gzip begins (RFC 1952 §2.3.1). Other encodings begin otherwise, so no call needs a search for `grpc-encoding`.
const MAGIC: [u8; 2] = [0x1f, 0x8b];

/// A message grows by at most this much before it takes its memory.
const STEP_BYTES: usize = 8 << 10;

/// A worker thread decompresses up to this size itself. Such a message grows to at most 256 KiB.
const SHORT_BYTES: usize = 256;

/// Whether a message with its prefix is compressed.
pub(super) fn is_compressed(message: &[u8]) -> bool {
    message.first().is_some_and(|flag| *flag != 0)
}

/// Replaces a compressed message and its memory with the plain ones. Both messages have their prefix.
pub(super) async fn decompress(
    message: Vec<u8>,
    held: Held,
    share: &Arc<Share>,
    bytes_max: usize,
) -> Result<(Vec<u8>, Held), Status> {
    let is_short = message.len() <= SHORT_BYTES;
    let of_work = Arc::clone(share);
    let work = move || {
        let _held = held;
        inflate(without_prefix(&message)?, &of_work, bytes_max)
    };
    share.compute(is_short, work).await
}

fn inflate(compressed: &[u8], share: &Share, bytes_max: usize) -> Result<(Vec<u8>, Held), Status> {
    if !compressed.starts_with(&MAGIC) {
        return Err(unknown_encoding());
    }
    let mut decoder = MultiGzDecoder::new(compressed);
    let mut message = vec![0; PREFIX_BYTES];
    let mut held = share.hold(PREFIX_BYTES, 0)?;
    let mut step = [0; STEP_BYTES];
    loop {
        let count = decoder.read(&mut step).map_err(|error| errors::malformed(&format!("gzip: {error}")))?;
        if count == 0 {
            break;
        }
        if message.len() + count > PREFIX_BYTES + bytes_max {
            return Err(errors::too_large());
        }
        held.merge(share.hold(count, message.len())?);
        message.extend_from_slice(&step[..count]);
    }
    let length = u32::try_from(message.len() - PREFIX_BYTES).expect("no request may have 4 GiB");
    message[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    message.shrink_to_fit();
    Ok((message, held))
}

fn unknown_encoding() -> Status {
    let mut status = Status::unimplemented("messages must be compressed with gzip, or not at all");
    status.metadata_mut().insert("grpc-accept-encoding", MetadataValue::from_static("gzip"));
    status
}
