//! Splits a request body into JSON objects, and encodes each as a gRPC message.
//!
//! The JSON counts against the member's memory for requests. A parsed value takes far more memory than its text, so
//! the values are counted before they are parsed.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Frame};
use prost::Message;
use prost::bytes::{Buf, Bytes};
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor};
use tokio::time::timeout;
use tonic::Status;

use super::charged;
use crate::server::api::errors;
use crate::server::api::grpc::budget::{Held, Share};
use crate::server::api::grpc::reply::PREFIX_BYTES;
use crate::server::api::grpc::{self, Intake, REQUEST_TIMEOUT, RequestBody};

/// The fields and list elements of one request.
const VALUES_MAX: usize = 32_768;

/// The JSON of a request may be this many times as large as a gRPC request. Base64 alone adds a third.
const EXPANSION_MAX: usize = 2;

/// Longer JSON is parsed on another thread.
const SHORT_BYTES: usize = 16 << 10;

/// An error may quote a value of the request, so its text is cut.
const ERROR_CHARS_MAX: usize = 300;

/// Why the requests of a stream broke off. The handler sees only a cancelled call.
pub(super) type Failure = Arc<OnceLock<Status>>;

/// The requests in a JSON body.
pub(super) struct Requests {
    intake: Arc<Intake>,
    share: Arc<Share>,
    descriptor: MessageDescriptor,
    body: RequestBody,
    /// The unread part of the latest frame.
    rest: Bytes,
}

impl Requests {
    pub(super) fn new(
        intake: Arc<Intake>,
        share: Arc<Share>,
        descriptor: MessageDescriptor,
        body: RequestBody,
    ) -> Requests {
        Requests { intake, share, descriptor, body, rest: Bytes::new() }
    }

    /// Waits for the first request, and returns the gRPC body. As in etcd, a call with one request takes an empty body
    /// for `{}`, and ignores what follows the first object.
    pub(super) async fn into_body(mut self, is_stream: bool) -> Result<(RequestBody, Failure), Status> {
        let first = timeout(REQUEST_TIMEOUT, self.next()).await.map_err(|_| errors::request_late())?;
        let failure = Failure::default();
        let share = Arc::clone(&self.share);
        let body = if is_stream && first.is_ok() {
            Stream { next: Some(Box::pin(async { (first, self) })), failure: Arc::clone(&failure) }.boxed()
        } else {
            grpc::drain(self.body).await;
            let message = first?.unwrap_or(Bytes::from_static(&[0; PREFIX_BYTES]));
            Full::new(message).map_err(|never| match never {}).boxed()
        };
        Ok((RequestBody::transcoded(share, body), failure))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            self.rest.advance(self.rest.len() - self.rest.trim_ascii_start().len());
            let first = self.rest.first().copied();
            match first {
                Some(b'{') => break,
                Some(_) => return Err(Status::invalid_argument("a request must be a JSON object")),
                None if self.read_frame().await? => {}
                None => return Ok(None),
            }
        }
        let (json, held) =
            timeout(REQUEST_TIMEOUT, self.read_object()).await.map_err(|_| errors::request_late())??;
        let descriptor = self.descriptor.clone();
        let is_short = json.len() <= SHORT_BYTES;
        self.share.compute(is_short, move || Ok(Some(charged(encode(descriptor, &json)?, held)))).await
    }

    /// Returns `false` at the end of the body.
    async fn read_frame(&mut self) -> Result<bool, Status> {
        // An empty slice would keep the connection's read buffer alive while a stream is idle.
        self.rest = Bytes::new();
        let Some(frame) = self.body.frame().await else { return Ok(false) };
        self.rest = frame.map_err(|_| errors::request_cancelled())?.into_data().unwrap_or_default();
        Ok(true)
    }

    async fn read_object(&mut self) -> Result<(Vec<u8>, Held), Status> {
        let mut json = Vec::new();
        let mut held = self.share.hold(0, 0)?;
        let mut scanner = Scanner::default();
        loop {
            let last = self.rest.iter().position(|&byte| scanner.is_last(byte));
            let length = last.map_or(self.rest.len(), |last| last + 1);
            if json.len() + length > EXPANSION_MAX * self.intake.request_bytes_max() {
                return Err(errors::too_large());
            }
            if scanner.values > VALUES_MAX {
                return Err(Status::invalid_argument(format!(
                    "the request has more than {VALUES_MAX} JSON values: split it, or use gRPC"
                )));
            }
            held.merge(self.share.hold(length, json.len())?);
            json.extend_from_slice(&self.rest.split_to(length));
            if last.is_some() {
                return Ok((json, held));
            }
            if !self.read_frame().await? {
                return Err(Status::invalid_argument("unexpected EOF"));
            }
        }
    }
}

/// Finds the end of a JSON object, starting at its brace. It does not validate the object.
#[derive(Default)]
struct Scanner {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    /// An upper bound on the fields and list elements so far.
    values: usize,
}

impl Scanner {
    fn is_last(&mut self, byte: u8) -> bool {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => self.is_escaped = byte == b'\\',
            b'{' | b'[' => {
                self.depth += 1;
                self.values += 1;
            }
            b'}' | b']' => self.depth -= 1,
            b',' => self.values += 1,
            _ => {}
        }
        self.depth == 0
    }
}

/// The gRPC message for a JSON object, with its prefix.
fn encode(descriptor: MessageDescriptor, json: &[u8]) -> Result<Vec<u8>, Status> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut parser = serde_json::Deserializer::from_slice(json);
    let message =
        DynamicMessage::deserialize_with_options(descriptor, &mut parser, &options).map_err(|error| {
            Status::invalid_argument(format!("invalid request: {:.ERROR_CHARS_MAX$}", error.to_string()))
        })?;
    let mut bytes = vec![0; PREFIX_BYTES];
    message.encode(&mut bytes).expect("a vector grows");
    let length = u32::try_from(bytes.len() - PREFIX_BYTES).map_err(|_| errors::too_large())?;
    bytes[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(bytes)
}

/// Yields a request, and the reader for those that follow.
type Next = Pin<Box<dyn Future<Output = (Result<Option<Bytes>, Status>, Requests)> + Send + Sync>>;

/// The gRPC body of a call with any number of requests.
struct Stream {
    next: Option<Next>,
    failure: Failure,
}

impl Body for Stream {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(next) = &mut self.next else { return Poll::Ready(None) };
        let (message, mut requests) = ready!(next.as_mut().poll(cx));
        self.next = None;
        match &message {
            Ok(Some(_)) => self.next = Some(Box::pin(async move { (requests.next().await, requests) })),
            Ok(None) => {}
            Err(status) => drop(self.failure.set(status.clone())),
        }
        Poll::Ready(message.map(|message| message.map(Frame::data)).transpose())
    }
}
