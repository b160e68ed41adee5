//! Decodes a long response in parts while it arrives, so that it is never in memory as a whole.
//!
//! Any run of a protobuf message's fields is a message of the same type. So a response is cut between its fields, and
//! each part has a stretch of its list. The member sees an ordinary call. That keeps a range one snapshot on every
//! server: pages would not be one in a sharded cluster or without history, and `RangeStream` is refused there.
//!
//! HTTP/2's flow control makes the member wait while the parts are not taken.

use http::header::CONTENT_TYPE;
use http::uri::PathAndQuery;
use http_body_util::BodyExt;
use prost::bytes::{Buf, Bytes, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use prost::{DecodeError, Message};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{IntoRequest, Request, Status, Streaming};
use tower::ServiceExt;

use super::encoded::{Encoded, decode, encode};
use super::{ClientError, Connection, Endpoints, request_timeout, submit_with};
use crate::server::proto::method;

/// A part ends with the field that takes it to this length. Short keys take ten times as much once they are decoded.
const PART_BYTES: usize = 256 << 10;

/// The bytes before a gRPC message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// A field starts with its number, and then has its length or its value. Both are varints.
const FIELD_HEAD_BYTES_MAX: usize = 5 + 10;

/// The field numbers that lead from a transaction's response to the response of one of its ranges.
const RANGE_IN_TXN: &[u32] = &[3, 1];

/// A response, or a run of its fields. etcd and dkv send the header before the list, so the first part has it.
#[derive(Debug)]
pub(crate) struct Part<O> {
    pub(crate) message: O,
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
    /// Whether its first operation of a transaction is the rest of the previous part's last one.
    pub(crate) continues_operation: bool,
}

impl Part<Bytes> {
    fn decode<O: Message + Default>(self) -> Result<Part<O>, Status> {
        let Part { message, is_first, is_last, continues_operation } = self;
        Ok(Part { message: decode(message)?, is_first, is_last, continues_operation })
    }
}

/// The responses of a call.
pub(crate) struct Parts {
    /// The bytes of the responses, divided as they arrive.
    pieces: Streaming<Bytes>,
    cutter: Cutter,
}

impl Parts {
    /// Makes a call with one request and any number of responses.
    pub(crate) async fn call(
        connection: Connection,
        method: &'static str,
        request: Request<impl Message>,
    ) -> Result<Parts, Status> {
        connection.refresh().await?;
        let request = request.map(|message| Bytes::from(message.encode_to_vec()));
        connection.send(request, |_, request| Parts::open(connection.channel(), method, request)).await
    }

    async fn open(channel: Channel, method: &'static str, request: Request<Bytes>) -> Result<Parts, Status> {
        let mut client = Grpc::new(channel.map_response(message_per_frame));
        client.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let response = client.server_streaming(request, PathAndQuery::from_static(method), Encoded).await?;
        let nesting = if method == method::kv::TXN { RANGE_IN_TXN } else { &[] };
        Ok(Parts { pieces: response.into_inner(), cutter: Cutter { nesting, ..Cutter::default() } })
    }

    /// The next part, unless the call has ended. Dropping the future loses nothing.
    pub(crate) async fn next<O: Message + Default>(&mut self) -> Result<Option<Part<O>>, Status> {
        loop {
            if let Some(part) = self.cutter.cut()? {
                return part.decode().map(Some);
            }
            match self.pieces.message().await? {
                Some(piece) => self.cutter.buffer.extend_from_slice(&piece),
                None if self.cutter.is_between_responses() => return Ok(None),
                None => return Err(Status::unavailable("the response has ended early")),
            }
        }
    }

    /// The next part of a call with one response. The last part waits for the status of the call.
    async fn next_of_one<O: Message + Default>(&mut self) -> Result<Part<O>, Status> {
        let part = self.next().await?.ok_or_else(|| Status::internal("the member has sent no response"))?;
        if part.is_last {
            self.pieces.trailers().await?;
        }
        Ok(part)
    }
}

/// Makes tonic pass on the bytes as they arrive, where it would collect a whole message. It still handles the status.
fn message_per_frame(response: http::Response<Body>) -> http::Response<Body> {
    let content_type = response.headers().get(CONTENT_TYPE);
    // tonic's error for any other answer shows that the port is wrong.
    if !content_type.is_some_and(|name| name.as_bytes().starts_with(b"application/grpc")) {
        return response;
    }
    let prefixed = |data: Bytes| {
        let length = u32::try_from(data.len()).expect("a frame has at most 16 MiB");
        Bytes::from([&[0][..], &length.to_be_bytes(), &data].concat())
    };
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(prefixed))))
}

/// The one response to a request.
pub(crate) struct Reply<O> {
    first: Option<Part<O>>,
    /// `None` once the last part has arrived.
    rest: Option<Parts>,
}

impl<O: Message + Default> Reply<O> {
    /// As [`submit`](super::submit), up to the first part.
    pub(crate) async fn submit<I: Message>(
        members: &Endpoints,
        method: &'static str,
        request: impl IntoRequest<I>,
    ) -> Result<Reply<O>, ClientError> {
        let begin = |channel, request| async move {
            let mut parts = Parts::open(channel, method, request).await?;
            let first = parts.next_of_one().await?;
            let rest = (!first.is_last).then_some(parts);
            Ok(Reply { first: Some(first), rest })
        };
        let call = |connection: Connection, request| async move {
            connection.send(request, |_, request| begin(connection.channel(), request)).await
        };
        submit_with(members, method, encode(request), call).await
    }

    /// The first part, which must not have been taken yet.
    pub(crate) fn first(&self) -> &O {
        &self.first.as_ref().expect("no part has been taken").message
    }

    /// The next part. Each has the whole time of a request, because the caller may take any time in between.
    pub(crate) async fn next(&mut self) -> Result<Option<Part<O>>, ClientError> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let Some(parts) = &mut self.rest else { return Ok(None) };
        let received = timeout(request_timeout(), parts.next_of_one()).await;
        let received = received.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")));
        let part = received.map_err(ClientError::Broken)?;
        if part.is_last {
            self.rest = None;
        }
        Ok(Some(part))
    }
}

/// Cuts the bytes of gRPC messages into parts.
#[derive(Default)]
struct Cutter {
    /// The path of field numbers to the nested messages that may be cut too.
    nesting: &'static [u32],
    buffer: BytesMut,
    /// The bytes that are left of the response and of each nested message that is being cut. A message does not count
    /// those of the next one.
    left: Vec<usize>,
    /// How many of those messages have begun in an earlier part.
    begun: usize,
    /// The length of the fields that are known to belong to the next part.
    part_bytes: usize,
}

/// The start of a field.
struct Field {
    number: u32,
    head_bytes: usize,
    body_bytes: usize,
}

impl Field {
    fn decode(head: &[u8]) -> Result<Field, DecodeError> {
        let mut rest = head;
        let (number, wire_type) = decode_key(&mut rest)?;
        let body_bytes = match wire_type {
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest)?).unwrap_or(usize::MAX),
            WireType::Varint => decode_varint(&mut rest).map(|_| 0)?,
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
            // proto3 has no groups. A part with half of one fails when it is decoded.
            WireType::StartGroup | WireType::EndGroup => 0,
        };
        Ok(Field { number, head_bytes: head.len() - rest.len(), body_bytes })
    }
}

impl Cutter {
    fn is_between_responses(&self) -> bool {
        self.left.is_empty() && self.buffer.is_empty()
    }

    /// The next part, if all of it has arrived.
    fn cut(&mut self) -> Result<Option<Part<Bytes>>, Status> {
        if self.left.is_empty() {
            if self.buffer.len() < PREFIX_BYTES {
                return Ok(None);
            } else if self.buffer.get_u8() != 0 {
                return Err(Status::internal("the response is compressed, which was not asked for"));
            }
            self.left.push(self.buffer.get_u32() as usize);
        }
        let has_arrived = self.find_end()? && self.buffer.len() >= self.part_bytes;
        Ok(has_arrived.then(|| self.take_part()))
    }

    /// Raises `part_bytes` to the end of the next part. Returns false if that needs more bytes.
    fn find_end(&mut self) -> Result<bool, Status> {
        while self.part_bytes < PART_BYTES {
            let depth = self.left.len() - 1;
            let left = self.left[depth];
            if left <= PART_BYTES {
                self.part_bytes = left;
                break;
            }
            let head_end = left.min(self.part_bytes + FIELD_HEAD_BYTES_MAX);
            let Some(head) = self.buffer.get(self.part_bytes..head_end) else { return Ok(false) };
            let field = Field::decode(head).map_err(|error| Status::internal(error.to_string()))?;
            let field_bytes = field.head_bytes.saturating_add(field.body_bytes);
            if field_bytes > left - self.part_bytes {
                return Err(Status::internal("a field of the response is longer than its message"));
            }

            let is_cut_too = self.nesting.get(depth) == Some(&field.number) && field.body_bytes > PART_BYTES;
            if !is_cut_too {
                self.part_bytes += field_bytes;
            } else if self.part_bytes > 0 {
                // A part has the fields of only one message.
                break;
            } else {
                self.buffer.advance(field.head_bytes);
                self.left[depth] -= field_bytes;
                self.left.push(field.body_bytes);
            }
        }
        Ok(true)
    }

    fn take_part(&mut self) -> Part<Bytes> {
        let depth = self.left.len() - 1;
        let length = std::mem::take(&mut self.part_bytes);
        let mut message = self.buffer.split_to(length).freeze();
        for number in self.nesting[..depth].iter().rev() {
            message = nested(*number, &message).into();
        }
        self.left[depth] -= length;
        while self.left.pop_if(|left| *left == 0).is_some() {}
        let begun = std::mem::replace(&mut self.begun, self.left.len());
        Part { message, is_first: begun == 0, is_last: self.left.is_empty(), continues_operation: begun > 1 }
    }
}

/// A message whose only field is another message.
fn nested(number: u32, message: &[u8]) -> Vec<u8> {
    let mut outer = Vec::with_capacity(FIELD_HEAD_BYTES_MAX + message.len());
    encode_key(number, WireType::LengthDelimited, &mut outer);
    encode_varint(message.len() as u64, &mut outer);
    outer.extend_from_slice(message);
    outer
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::proto::{KeyValue, PutResponse, RangeResponse, Response, ResponseOp, TxnResponse};

    fn framed(message: &[u8]) -> Vec<u8> {
        [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
    }

    fn range(keys: usize, value_bytes: usize) -> RangeResponse {
        let kv = |at: usize| KeyValue {
            key: at.to_string().into(),
            value: vec![b'v'; value_bytes],
            ..KeyValue::default()
        };
        RangeResponse { kvs: (0..keys).map(kv).collect(), count: keys as i64, ..RangeResponse::default() }
    }

    /// The parts of bytes that arrive in pieces of this length.
    fn parts(nesting: &'static [u32], bytes: &[u8], piece_bytes: usize) -> Vec<Part<Bytes>> {
        let mut cutter = Cutter { nesting, ..Cutter::default() };
        let mut parts = Vec::new();
        for piece in bytes.chunks(piece_bytes) {
            assert!(cutter.buffer.len() < 3 * PART_BYTES, "the cutter holds one part");
            cutter.buffer.extend_from_slice(piece);
            parts.extend(std::iter::from_fn(|| cutter.cut().expect("the bytes are valid")));
        }
        assert!(cutter.is_between_responses());
        parts
    }

    #[test]
    fn the_parts_of_each_response_add_up_to_it() {
        let responses = [range(0, 0), range(9000, 100), range(1, 1), range(4, PART_BYTES), range(0, 0)];
        let bytes = Vec::from_iter(responses.iter().flat_map(|response| framed(&response.encode_to_vec())));
        for piece_bytes in [3, 16 << 10] {
            let mut merged = Vec::new();
            let mut was_last = true;
            for part in parts(&[], &bytes, piece_bytes) {
                assert_eq!(part.is_first, std::mem::replace(&mut was_last, part.is_last));
                merged.extend(part.is_first.then(RangeResponse::default));
                merged.last_mut().expect("one has begun").merge(part.message).expect("a part is a message");
            }
            assert!(was_last && merged == responses);
        }
    }

    #[test]
    fn a_transaction_is_cut_within_its_ranges() {
        let operation = |response| ResponseOp { response: Some(response) };
        let ranges = [range(9000, 100), range(0, 0), range(3, PART_BYTES), range(9000, 100), range(2, 1)];
        let mut responses = Vec::from(ranges.map(|range| operation(Response::Range(range))));
        responses.insert(1, operation(Response::Put(PutResponse::default())));
        let whole = TxnResponse { succeeded: true, responses, ..TxnResponse::default() };

        let mut merged: Vec<ResponseOp> = Vec::new();
        for part in parts(RANGE_IN_TXN, &framed(&whole.encode_to_vec()), 1000) {
            let part = part.decode::<TxnResponse>().expect("a part is a message");
            assert_eq!(part.message.succeeded, part.is_first);
            let mut responses = part.message.responses.into_iter();
            if part.continues_operation {
                let rest = responses.next().expect("it has the operation").encode_to_vec();
                merged.last_mut().expect("it has begun").merge(&rest[..]).expect("it is a message");
            }
            merged.extend(responses);
        }
        assert!(merged == whole.responses);
    }

    #[test]
    fn a_field_must_end_within_its_message() {
        let message = nested(2, &vec![0; 2 * PART_BYTES]);
        let mut cutter = Cutter::default();
        cutter.buffer.extend(framed(&message[..message.len() - 1]));
        assert!(cutter.cut().is_err());
    }
}
