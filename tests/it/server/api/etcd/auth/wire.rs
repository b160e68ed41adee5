//! Makes any call with a token, and reduces its first response to the fields that both servers must agree on.

use std::time::Duration;

use dkv::api::messages::{KeyValue, ResponseHeader};
use prost::bytes::{Buf, BufMut};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use crate::kit::grpc::{next, prepare};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A message of any type: its field numbers and their values.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Fields(Vec<(u32, Value)>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    Number(u64),
    Bytes(prost::bytes::Bytes),
}

impl Message for Fields {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        for (tag, value) in &self.0 {
            match value {
                Value::Number(number) => encoding::uint64::encode(*tag, number, buffer),
                Value::Bytes(bytes) => encoding::bytes::encode(*tag, bytes, buffer),
            }
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        let mut value =
            if wire == WireType::Varint { Value::Number(0) } else { Value::Bytes(Default::default()) };
        match &mut value {
            Value::Number(number) => encoding::uint64::merge(wire, number, buffer, context)?,
            Value::Bytes(bytes) => encoding::bytes::merge(wire, bytes, buffer, context)?,
        }
        self.0.push((tag, value));
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        let mut bytes = Vec::new();
        self.encode_raw(&mut bytes);
        bytes.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

impl Fields {
    pub(super) fn to<M: Message + Default>(&self) -> M {
        M::decode(&*self.encode_to_vec()).expect("the message has this type")
    }

    /// Leaves out ids, tokens, remaining times, and the order of lists and fields.
    pub(super) fn comparable(mut self, method: &str) -> Fields {
        self.0.retain_mut(|(tag, value)| match (method, *tag, &*value) {
            ("Auth/Authenticate" | "Cluster/MemberList" | "Maintenance/Alarm", ..)
            | ("KV/Txn" | "Lease/LeaseTimeToLive", 3, _) => false,
            (_, 1, Value::Bytes(header)) => {
                let header = ResponseHeader::decode(&**header).expect("the first field is a header");
                *value = Value::Number(header.revision.cast_unsigned());
                true
            }
            ("KV/Range" | "KV/Put" | "KV/DeleteRange", _, Value::Bytes(kv)) => {
                let kv = KeyValue::decode(&**kv).expect("the other messages are keys");
                *value = Value::Bytes(kv.encode_to_vec().into());
                true
            }
            _ => true,
        });
        self.0.sort();
        self
    }
}

pub(super) type Answer = Result<Fields, (Code, String)>;

/// A request to a method of the package `etcdserverpb`.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) method: &'static str,
    pub(super) request: Fields,
    /// The request, for a failure's message.
    pub(super) text: String,
}

impl Call {
    pub(super) fn new(method: &'static str, request: impl Message + std::fmt::Debug) -> Call {
        let text = format!("{method} {request:?}");
        Call {
            method,
            request: Fields::decode(&*request.encode_to_vec()).expect("the message decodes"),
            text,
        }
    }

    pub(super) async fn send(&self, channel: &Channel, token: Option<&String>) -> Answer {
        let mut request = Request::new(self.request.clone());
        if let Some(token) = token {
            request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
        }
        let call = async {
            let (mut client, path) =
                prepare(channel.clone(), &format!("/etcdserverpb.{}", self.method)).await?;
            if self.method == "Watch/Watch" {
                return next(client.server_streaming(request, path, ProstCodec::default()).await?.get_mut())
                    .await;
            }
            Ok(client.unary(request, path, ProstCodec::default()).await?.into_inner())
        };
        let answer = timeout(TIMEOUT, call).await.unwrap_or_else(|_| panic!("no answer to {}", self.text));
        answer.map_err(|status| (status.code(), status.message().to_owned()))
    }
}
