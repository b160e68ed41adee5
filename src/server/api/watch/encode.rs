//! Encodes watch messages as gRPC messages.
//!
//! A `WatchResponse` is a short head for its watcher, followed by its events. Watchers with equal selectors share the
//! bytes of the events.
//!
//! A message becomes one response for each of its revisions, unless it is a [replay](super::replays). Each header has the
//! revision of its events, so a client can resume after any response. The last one has the message's revision, which may
//! be higher. The responses before the last usually form a [`Series`], so their number adds no work for each watcher here.
//!
//! One revision may replace more values than fit into memory, or than fit a second time. Its events are then
//! [deferred](Deferred): each stream reads and encodes them one fragment at a time, as its client takes them.

use std::ops::Range;
use std::sync::Arc;

use prost::Message as _;
use prost::bytes::Bytes;
use tonic::Status;

use super::backlog::{Backlog, Charge};
use super::buffers::Buffers;
use crate::core::kv::{EngineError, KeyValue, LeaseId, Record, Revision};
use crate::core::machine::watch::{Body, Message, Rejection, is_cured_by_login};
use crate::core::machine::{Event, IndexRow};
use crate::server::api::errors;
use crate::server::api::grpc::reply::{Field, PREFIX_BYTES, field_len, put_head};
use crate::server::api::grpc::series::{Series, Template, Templates};
use crate::server::api::limits::{REPLY_BYTES_MAX, REQUEST_BYTES_MAX};
use crate::server::node::SharedEngine;
use crate::server::proto::event::EventType;
use crate::server::proto::{self, ResponseHeader, WatchResponse};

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

/// The memory of a template, without its events.
const TEMPLATE_BYTES: usize = size_of::<Template>() + HEAD_BYTES_MAX;

/// Some bytes of a stream.
#[derive(Clone)]
pub(super) enum Part {
    Encoded(Bytes),
    Series(Box<Series>),
    Deferred(Arc<Deferred>),
}

impl Part {
    fn len(&self) -> usize {
        match self {
            Part::Encoded(bytes) => bytes.len(),
            Part::Series(series) => series.len(),
            Part::Deferred(deferred) => deferred.length,
        }
    }
}

/// Events that fit into one response.
struct Fragment {
    /// The last revision of the response from which it is cut.
    revision: Revision,
    events: Part,
}

/// The events of one fragment.
pub(super) struct Deferred {
    events: Vec<Arc<Event>>,
    prev_kv: bool,
    /// The view that has their previous values, unless all are loaded. A compaction does not change it.
    view: Option<Arc<SharedEngine>>,
    /// The length of the encoded events.
    pub(super) length: usize,
    /// For the events of all fragments, until the last one is sent.
    _charge: Arc<Charge>,
}

impl Deferred {
    /// Encodes the events. This may read from disk.
    pub(super) fn encode(&self) -> Result<Vec<u8>, EngineError> {
        let mut bytes = Vec::with_capacity(self.length);
        for event in &self.events {
            let mut fields = Fields::of(event, self.prev_kv);
            if let Some((row, view)) = event.unread.as_ref().zip(self.view.as_deref()) {
                fields.prev_kv = Some(IndexRow::clone(row).key_value(event.key.clone(), view, true)?);
            }
            fields.encode(&mut bytes);
        }
        assert_eq!(bytes.len(), self.length, "a view returns a value only with the length in its row");
        Ok(bytes)
    }
}

/// Encodes a run of messages.
pub(super) struct Encoder<'a> {
    header: ResponseHeader,
    backlog: &'a Backlog,
    buffers: &'a mut Buffers,
    /// The view for which the messages were made, if one of them needs it.
    view: Option<Arc<SharedEngine>>,
    /// The latest list of events.
    list: Arc<[Arc<Event>]>,
    is_replay: bool,
    /// Its first responses, as far as each is one encoded fragment. They never include the last one.
    templates: Option<Arc<Templates>>,
    /// The rest of its bytes.
    fragments: Vec<Fragment>,
}

impl<'a> Encoder<'a> {
    pub(super) fn new(
        header: ResponseHeader,
        backlog: &'a Backlog,
        buffers: &'a mut Buffers,
        view: Option<SharedEngine>,
    ) -> Encoder<'a> {
        Encoder {
            header,
            backlog,
            buffers,
            view: view.map(Arc::new),
            list: Arc::default(),
            is_replay: false,
            templates: None,
            fragments: Vec::new(),
        }
    }

    /// Appends the responses of a message to `parts`, and returns their number.
    pub(super) fn message(
        &mut self,
        message: &Message,
        is_replay: bool,
        parts: &mut Vec<Part>,
    ) -> Result<usize, Status> {
        let header = Some(self.header_at(message.revision));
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
                if !Arc::ptr_eq(events, &self.list) || is_replay != self.is_replay {
                    self.load(events, *prev_kv, is_replay);
                }
                return self.responses(watch_id, message.revision, *fragment, parts);
            }
        }
        frame(&response, &[], parts)?;
        Ok(1)
    }

    fn header_at(&self, revision: Revision) -> ResponseHeader {
        ResponseHeader { revision: revision.0.cast_signed(), ..self.header }
    }

    /// Makes `events` the latest list.
    fn load(&mut self, events: &Arc<[Arc<Event>]>, prev_kv: bool, is_replay: bool) {
        // A large revision ends its message. It is encoded apart, so that the small ones before it are not deferred too.
        let last = events.last().expect("a message has events").revision;
        let earlier = if is_replay { 0 } else { events.partition_point(|event| event.revision < last) };
        self.fragments.clear();
        for run in [&events[..earlier], &events[earlier..]].into_iter().filter(|run| !run.is_empty()) {
            let needs_view = prev_kv && run.iter().any(|event| event.unread.is_some());
            let view = needs_view.then(|| self.view.as_ref().expect("the hub keeps a view that is needed"));
            self.fragments.extend(fragments(run, prev_kv, is_replay, view, self.backlog, self.buffers));
        }
        self.templates = self.take_templates();
        self.list = Arc::clone(events);
        self.is_replay = is_replay;
    }

    /// Turns the first fragments into templates, as far as their responses differ only in the watcher's id.
    fn take_templates(&mut self) -> Option<Arc<Templates>> {
        let templates = Vec::from_iter(self.fragments.windows(2).map_while(|pair| match &pair[0] {
            Fragment { revision, events: Part::Encoded(events) } if *revision < pair[1].revision => {
                let head =
                    WatchResponse { header: Some(self.header_at(*revision)), ..WatchResponse::default() };
                Some(Template { before: head.encode_to_vec(), after: events.clone() })
            }
            _ => None,
        }));
        self.fragments.drain(..templates.len());
        (!templates.is_empty()).then(|| Arc::new(Templates::new(templates)))
    }

    /// Appends one watcher's responses for the latest list, which brings it to `reached`. Returns their number.
    fn responses(
        &self,
        watch_id: i64,
        reached: Revision,
        allows_fragments: bool,
        parts: &mut Vec<Part>,
    ) -> Result<usize, Status> {
        let mut response = WatchResponse { watch_id, ..WatchResponse::default() };
        let mut count = 0;
        if let Some(templates) = &self.templates {
            let series = Series::new(Arc::clone(templates), response.encode_to_vec());
            parts.push(Part::Series(Box::new(series)));
            count += templates.count();
        }
        let last = self.fragments.last().expect("the last fragment is no template").revision;
        let is_joined = |one: &Fragment, next: &Fragment| !allows_fragments && one.revision == next.revision;
        let mut groups = self.fragments.chunk_by(is_joined).peekable();
        while let Some(group) = groups.next() {
            let revision = group[0].revision;
            // A client resumes after the header's revision, so that must not cover events which are still to come.
            response.header = Some(self.header_at(if revision == last { reached } else { revision }));
            response.fragment = groups.peek().is_some_and(|next| next[0].revision == revision);
            frame(&response, group, parts)?;
            count += 1;
        }
        Ok(count)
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
fn frame(response: &WatchResponse, fragments: &[Fragment], parts: &mut Vec<Part>) -> Result<(), Status> {
    let head_bytes = response.encoded_len();
    let length = head_bytes + fragments.iter().map(|fragment| fragment.events.len()).sum::<usize>();
    if length > REPLY_BYTES_MAX {
        return Err(Status::resource_exhausted(format!(
            "the events of one revision have {length} bytes, and the limit is {REPLY_BYTES_MAX}: watch with fragment"
        )));
    }
    let mut head = Vec::with_capacity(PREFIX_BYTES + head_bytes);
    head.push(0);
    head.extend((length as u32).to_be_bytes());
    response.encode(&mut head).expect("a vector grows");
    parts.push(Part::Encoded(head.into()));
    parts.extend(fragments.iter().map(|fragment| fragment.events.clone()));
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

/// Cuts events with these encoded lengths into fragments, each within one response. Returns the events of each fragment,
/// and its length.
fn cut(
    lengths: impl Iterator<Item = usize>,
    response_of: impl Fn(usize) -> Revision,
) -> Vec<(Range<usize>, usize)> {
    let mut fragments: Vec<(Range<usize>, usize)> = Vec::new();
    for (at, event_length) in lengths.enumerate() {
        match fragments.last_mut() {
            Some((events, length))
                if *length + event_length <= FRAGMENT_BYTES
                    && response_of(events.start) == response_of(at) =>
            {
                events.end += 1;
                *length += event_length;
            }
            _ => fragments.push((at..at + 1, event_length)),
        }
    }
    fragments
}

/// Encodes events, or defers them. `view` is for a watcher with `prev_kv`, some of whose previous values are not loaded.
fn fragments(
    events: &[Arc<Event>],
    prev_kv: bool,
    is_replay: bool,
    view: Option<&Arc<SharedEngine>>,
    backlog: &Backlog,
    buffers: &mut Buffers,
) -> Vec<Fragment> {
    let response_of = |at: usize| events[if is_replay { events.len() - 1 } else { at }].revision;
    let mut loaded_bytes = 0;
    let lengths = events.iter().map(|event| {
        let loaded = Fields::of(event, prev_kv).content_len();
        let row = event.unread.as_ref().filter(|_| view.is_some());
        loaded_bytes += size_of::<Event>() + loaded;
        field_len(loaded + row.map_or(0, |row| PREV_KV.encoded_len_of(&event.key, row)))
    });
    let fragments = cut(lengths, response_of);

    let length = fragments.iter().map(|(_, length)| length).sum();
    if view.is_none() && length <= backlog.charge_bytes_max() {
        let mut bytes = Vec::with_capacity(length);
        events.iter().for_each(|event| Fields::of(event, prev_kv).encode(&mut bytes));
        let mut bytes = buffers.share(bytes, (fragments.len() - 1) * TEMPLATE_BYTES, backlog);
        let split = |(range, length): (Range<usize>, usize)| Fragment {
            revision: response_of(range.start),
            events: Part::Encoded(bytes.split_to(length)),
        };
        return fragments.into_iter().map(split).collect();
    }

    let charge = Arc::new(backlog.charge(loaded_bytes));
    let defer = |(range, length): (Range<usize>, usize)| {
        let revision = response_of(range.start);
        let events = events[range].to_vec();
        let _charge = Arc::clone(&charge);
        let deferred = Deferred { events, prev_kv, view: view.cloned(), length, _charge };
        Fragment { revision, events: Part::Deferred(Arc::new(deferred)) }
    };
    fragments.into_iter().map(defer).collect()
}
