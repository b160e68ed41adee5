//! Encodes watch messages as gRPC messages.
//!
//! A `WatchResponse` is a short head for its watcher, followed by its events. Watchers with equal selectors share the
//! bytes of the events.

use std::sync::Arc;

use prost::Message as _;
use prost::bytes::Bytes;
use tonic::Status;

use super::backlog::{Backlog, Charge};
use crate::api::errors;
use crate::api::grpc::reply::{Field, PREFIX_BYTES, field_len, put_head};
use crate::api::limits::{REPLY_BYTES_MAX, REQUEST_BYTES_MAX};
use crate::kv::{KeyValue, LeaseId, Record, Revision};
use crate::machine::Event;
use crate::machine::watch::{Body, Message, Rejection, is_cured_by_login};
use crate::proto::event::EventType;
use crate::proto::{self, ResponseHeader, WatchResponse};

/// The id in a response that is for no single watcher.
const NO_WATCHER: i64 = -1;

/// The field numbers of `WatchResponse::events`, `Event::kv` and `Event::prev_kv`.
const EVENTS: u8 = 11;
const KV: Field = Field { number: 2, keys_only: false };
const PREV_KV: Field = Field { number: 3, keys_only: false };

/// The longest head of a response with events.
const HEAD_BYTES_MAX: usize = 64;

/// The events of a fragment. Only a single event can make a fragment larger than a request may be.
const FRAGMENT_BYTES: usize = REQUEST_BYTES_MAX - HEAD_BYTES_MAX;

/// Encodes a run of messages.
pub(super) struct Encoder<'a> {
    header: ResponseHeader,
    backlog: &'a Backlog,
    /// The latest list of events.
    list: Arc<[Arc<Event>]>,
    /// Its bytes, cut into fragments.
    fragments: Vec<Bytes>,
}

impl Encoder<'_> {
    pub(super) fn new(header: ResponseHeader, backlog: &Backlog) -> Encoder<'_> {
        Encoder { header, backlog, list: Arc::default(), fragments: Vec::new() }
    }

    /// Appends a message, or its fragments, to `parts`.
    pub(super) fn message(&mut self, message: &Message, parts: &mut Vec<Bytes>) -> Result<(), Status> {
        let header = Some(ResponseHeader { revision: message.revision.0.cast_signed(), ..self.header });
        let watch_id = message.watch.unwrap_or(NO_WATCHER);
        let mut response = WatchResponse { header, watch_id, ..WatchResponse::default() };
        match &message.body {
            Body::Created => response.created = true,
            Body::Rejected(rejection) => {
                response.created = true;
                response.canceled = true;
                response.cancel_reason = reason(*rejection);
            }
            Body::Progress => {}
            Body::Cancelled => response.canceled = true,
            // The stream is about to end. Without this progress report, an idle watcher would resume from a compacted revision.
            Body::Denied(error) if is_cured_by_login(*error) => {}
            Body::Denied(error) => {
                response.canceled = true;
                response.cancel_reason = reason(Rejection::Denied(*error))
            }
            Body::Compacted(revision) => {
                response.canceled = true;
                response.compact_revision = revision.0.cast_signed();
                // As in etcd: the watcher has reached no revision.
                response.header = Some(ResponseHeader { revision: 0, ..self.header });
            }
            Body::Events { events, prev_kv, fragment } => {
                if !Arc::ptr_eq(events, &self.list) {
                    self.fragments = fragments(events, *prev_kv, self.backlog);
                    self.list = Arc::clone(events);
                }
                let mut groups = self.fragments.chunks(if *fragment { 1 } else { usize::MAX }).peekable();
                while let Some(events) = groups.next() {
                    response.fragment = groups.peek().is_some();
                    frame(&response, events, parts)?;
                }
                return Ok(());
            }
        }
        frame(&response, &[], parts)
    }
}

fn reason(rejection: Rejection) -> String {
    match rejection {
        Rejection::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream".to_owned(),
        Rejection::EmptyRange => "mvcc: watcher range is empty".to_owned(),
        Rejection::NegativeStart => errors::compacted().message().to_owned(),
        Rejection::Denied(error) => {
            // Some clients compare this whole text, and log in again after an invalid token.
            let status = Status::from(error);
            format!("rpc error: code = {} desc = {}", errors::code_name(status.code()), status.message())
        }
        Rejection::SpansGroups => errors::shards::WATCH_SPANS_GROUPS.to_owned(),
        Rejection::TooMany => errors::too_many().message().to_owned(),
    }
}

/// Appends gRPC's prefix, a response and its encoded events.
fn frame(response: &WatchResponse, events: &[Bytes], parts: &mut Vec<Bytes>) -> Result<(), Status> {
    let head_bytes = response.encoded_len();
    let length = head_bytes + events.iter().map(Bytes::len).sum::<usize>();
    if length > REPLY_BYTES_MAX {
        return Err(Status::resource_exhausted(format!(
            "the events of one revision have {length} bytes, and the limit is {REPLY_BYTES_MAX}: watch with fragment"
        )));
    }
    let mut head = Vec::with_capacity(PREFIX_BYTES + head_bytes);
    head.push(0);
    head.extend((length as u32).to_be_bytes());
    response.encode(&mut head).expect("a vector grows");
    parts.push(head.into());
    parts.extend_from_slice(events);
    Ok(())
}

/// The fields of an encoded event.
struct Fields {
    kind: proto::Event,
    kv: KeyValue,
    prev_kv: Option<KeyValue>,
}

impl Fields {
    fn of(event: &Event, prev_kv: bool) -> Fields {
        let kv = |record| KeyValue { key: event.key.clone(), record };
        let tombstone = || Record {
            value: Default::default(),
            create_revision: Revision(0),
            mod_revision: event.revision,
            version: 0,
            lease: LeaseId::NONE,
        };
        let kind = if event.record.is_some() { EventType::Put } else { EventType::Delete };
        Fields {
            kind: proto::Event { r#type: kind.into(), kv: None, prev_kv: None },
            kv: kv(event.record.clone().unwrap_or_else(tombstone)),
            prev_kv: event.previous.as_ref().filter(|_| prev_kv).cloned().map(kv),
        }
    }

    fn content_len(&self) -> usize {
        let previous = self.prev_kv.as_ref().map_or(0, |kv| PREV_KV.encoded_len(kv));
        self.kind.encoded_len() + KV.encoded_len(&self.kv) + previous
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_head(out, EVENTS, self.content_len());
        self.kind.encode(out).expect("a vector grows");
        KV.encode(&self.kv, out);
        self.prev_kv.iter().for_each(|kv| PREV_KV.encode(kv, out));
    }
}

fn fragments(events: &[Arc<Event>], prev_kv: bool, backlog: &Backlog) -> Vec<Bytes> {
    let fields = || events.iter().map(|event| Fields::of(event, prev_kv));
    let length = fields().map(|fields| field_len(fields.content_len())).sum();
    let mut bytes = Vec::with_capacity(length);
    let mut ranges = Vec::new();
    let mut start = 0;
    for fields in fields() {
        let end = bytes.len();
        fields.encode(&mut bytes);
        if bytes.len() - start > FRAGMENT_BYTES && end > start {
            ranges.push(start..end);
            start = end;
        }
    }
    ranges.push(start..length);
    let bytes = Bytes::from_owner(Charged { bytes, _charge: backlog.charge(length) });
    ranges.into_iter().map(|range| bytes.slice(range)).collect()
}

struct Charged {
    bytes: Vec<u8>,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
