//! Serves `RangeStream`: a range in chunks that, merged, are the reply of `Range`.
//!
//! All chunks come from one view, so a compaction does not end the stream. A view keeps replaced values in memory, so
//! the stream ends if its client stops reading.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;
use tokio::task::yield_now;
use tokio::time::timeout;
use tonic::Status;

use super::KvService;
use super::translate::{Read, range_response};
use crate::api::backend::{Routing, readable};
use crate::api::errors;
use crate::api::grpc::reply::{Reply, work_of};
use crate::api::grpc::sender::READ_TIMEOUT;
use crate::api::grpc::stream::Writer;
use crate::api::limits::{SHORT_BYTES, SHORT_KEYS};
use crate::kv::View;
use crate::machine::{count_at, visits_at};
use crate::proto::RangeRequest;

/// A chunk ends at this many keys, or once it has [`SHORT_BYTES`].
const CHUNK_KEYS: usize = 256;

/// The field number of the response in [`RangeStreamResponse`](crate::proto::RangeStreamResponse).
const RANGE_RESPONSE: u8 = 1;

impl KvService {
    pub(crate) async fn range_stream(
        self: Arc<Self>,
        request: RangeRequest,
        mut routing: Routing,
        _memory: OwnedSemaphorePermit,
        writer: Writer,
    ) -> Result<(), Status> {
        let Read { range, revision, shape } = Read::of(&request)?;
        if shape.order.is_some() {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        } else if !shape.is_plain() {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        self.member.require_history("RangeStream").await?;
        routing.is_serializable = request.serializable;
        let view = self.backend.view(&range.keys, &routing).await?;
        let view = Arc::unwrap_or_clone(view.ok_or_else(errors::shards::no_range_stream)?);
        let (revision, latest) = (readable(&view, revision)?, view.position().revision);
        let send = async |response: Reply| {
            let sent = writer.send_reply(Reply::of(&()).with_nested(RANGE_RESPONSE, response));
            timeout(READ_TIMEOUT, sent).await.map_err(|_| errors::reply_unread())?
        };

        let limit = if range.count_only { 0 } else { shape.limit };
        let (mut chunk, mut chunk_bytes, mut found, mut work) = (Vec::new(), 0, 0, 0);
        for visit in visits_at(&view, &range.keys, revision) {
            if found == limit {
                break;
            }
            let visit = visit?;
            work += work_of(&visit, &view);
            if work >= SHORT_KEYS {
                work = 0;
                yield_now().await;
            }
            let Some(kv) = visit.found() else { continue };
            if chunk.len() == CHUNK_KEYS || chunk_bytes >= SHORT_BYTES {
                send(Reply::of(&()).with_list(shape.field, std::mem::take(&mut chunk))).await?;
                chunk_bytes = 0;
            }
            chunk_bytes += shape.field.encoded_len(&kv) as u64;
            chunk.push(shape.trim(kv));
            found += 1;
        }

        let (keys, mut count) = (range.keys, found as u64);
        if found == limit {
            count =
                writer.share().walk(&view, true, move |view| Ok(count_at(view, &keys, revision)?)).await?;
        }
        let more = !range.count_only && count > found as u64;
        send(range_response(self.member.header(latest), more, count).with_list(shape.field, chunk)).await
    }
}
