//! Serves `RangeStream`: a range in chunks that, merged, are the reply of `Range`.
//!
//! All chunks come from one view, so a compaction does not end the stream. A view keeps replaced values in memory, so
//! the stream ends if its client stops reading or the member needs that memory. It also ends if its caller may no longer read the range.

use std::sync::Arc;

use tokio::task::yield_now;
use tokio::time::timeout;
use tonic::Status;

use super::KvService;
use super::translate::{Read, Shape, range_response};
use crate::core::kv::{KeyRange, KeyValue, Revision, View};
use crate::core::machine::{Visit, count_at, visits_at};
use crate::server::api::backend::{Routing, readable};
use crate::server::api::errors;
use crate::server::api::grpc::budget::Held;
use crate::server::api::grpc::long_reads::Kept;
use crate::server::api::grpc::reply::{Reply, work_of};
use crate::server::api::grpc::sender::READ_TIMEOUT;
use crate::server::api::grpc::stream::Writer;
use crate::server::api::limits::{SHORT_BYTES, SHORT_KEYS};
use crate::server::api::member::caller::{self, HeldKeys};
use crate::server::node::SharedEngine;
use crate::server::proto::RangeRequest;

/// A chunk ends at this many keys, or once it has [`SHORT_BYTES`].
const CHUNK_KEYS: usize = 256;

/// The field number of the response in [`RangeStreamResponse`](crate::server::proto::RangeStreamResponse).
const RANGE_RESPONSE: u8 = 1;

/// The keys of the next message.
#[derive(Default)]
struct Chunk {
    kvs: Vec<KeyValue>,
    bytes: u64,
    /// Whether it is full, and a further key is due.
    is_complete: bool,
}

impl Chunk {
    /// Adds up to `limit` keys in a bounded amount of work. Returns the rest of the range, unless that has ended.
    fn fill(
        &mut self,
        view: &SharedEngine,
        keys: &KeyRange,
        revision: Revision,
        shape: Shape,
        mut limit: usize,
    ) -> Result<Option<KeyRange>, Status> {
        let mut work = 0;
        for visit in visits_at(view, keys, revision) {
            let visit = visit?;
            let is_full = self.kvs.len() == CHUNK_KEYS || self.bytes >= SHORT_BYTES;
            self.is_complete = is_full && limit > 0 && matches!(visit, Visit::Found(..));
            if limit == 0 || self.is_complete || work >= SHORT_KEYS {
                let (Visit::Found(from, _) | Visit::Skipped(from)) = visit;
                return Ok(Some(match keys {
                    KeyRange::One(_) => keys.clone(),
                    KeyRange::Between(_, until) => KeyRange::Between(from.as_slice().into(), until.clone()),
                    KeyRange::From(_) => KeyRange::From(from.as_slice().into()),
                }));
            }
            work += work_of(&visit, view);
            let Some((key, row)) = visit.found() else { continue };
            self.bytes += shape.field.encoded_len_of(&key, &row) as u64;
            self.kvs.push(row.key_value(key, view, shape.needs_values())?);
            limit -= 1;
        }
        Ok(None)
    }
}

impl KvService {
    pub(crate) async fn range_stream(
        self: Arc<Self>,
        request: RangeRequest,
        mut routing: Routing,
        _memory: Held,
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
        caller::hold(HeldKeys { read: range.keys.clone(), written: None })?;
        let revision = readable(&view, revision)?;
        let latest = view.position().revision;
        let mut read = writer.share().long_read(Kept::of(&view));
        let mut send = async |response: Reply| {
            let sent = writer.send_reply(Reply::of(&()).with_nested(RANGE_RESPONSE, response));
            read.run(async { timeout(READ_TIMEOUT, sent).await.map_err(|_| errors::reply_unread())? }).await
        };

        let limit = if range.count_only { 0 } else { shape.limit };
        let mut chunk = Chunk::default();
        let mut rest = Some(range.keys.clone());
        let mut found = 0;
        while let Some(keys) = rest.take().filter(|_| found < limit) {
            let is_on_disk = view.is_on_disk();
            let view = view.clone();
            let had = chunk.kvs.len();
            let step =
                move || chunk.fill(&view, &keys, revision, shape, limit - found).map(|rest| (chunk, rest));
            (chunk, rest) = if is_on_disk { writer.share().read(step).await?? } else { step()? };
            found += chunk.kvs.len() - had;
            if chunk.is_complete {
                send(Reply::of(&()).with_list(shape.field, std::mem::take(&mut chunk).kvs)).await?;
            }
            yield_now().await;
        }

        let keys = range.keys;
        let mut count = found as u64;
        if found == limit {
            count =
                writer.share().walk(&view, true, move |view| Ok(count_at(view, &keys, revision)?)).await?;
        }
        let more = !range.count_only && count > found as u64;
        send(range_response(self.member.header(latest), more, count).with_list(shape.field, chunk.kvs)).await
    }
}
