//! Carries the messages of unary calls as bytes, so that tonic's client is compiled once and not for each method.

use prost::Message;
use prost::bytes::{Buf, BufMut, Bytes};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{IntoRequest, Request, Status};

pub(super) fn encode<I: Message>(request: impl IntoRequest<I>) -> Request<Bytes> {
    request.into_request().map(|message| message.encode_to_vec().into())
}

pub(super) fn decode<O: Message + Default>(message: Bytes) -> Result<O, Status> {
    O::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// The codec for messages that are already encoded.
pub(super) struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Encoded;
    type Decoder = Encoded;

    fn encoder(&mut self) -> Encoded {
        Encoded
    }

    fn decoder(&mut self) -> Encoded {
        Encoded
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
