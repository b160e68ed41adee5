//! The floor of `dkv bench compare`: a member's threads, HTTP/2 and protobuf, without consensus, a store or a disk.
//!
//! It answers every `Range` with the requested key and a value of zeros. It has no limits, metrics or permissions, so
//! their cost counts against dkv.

use std::future::pending;
use std::io;
use std::num::NonZeroU16;
use std::sync::Arc;

use http::{Request, Response};
use http_body_util::{BodyExt, Limited};
use prost::Message;
use tokio::net::TcpListener;
use tonic::Status;
use tonic::body::Body;

use super::cork::Corked;
use super::http2::{self, Admission};
use super::sockets::Listener;
use super::workers::Workers;
use crate::server::api::errors;
use crate::server::api::grpc::inbound::Inbound;
use crate::server::api::grpc::reply::PREFIX_BYTES;
use crate::server::api::grpc::{self, sender};
use crate::server::api::limits::{REQUEST_BYTES_MAX, RequestLimits};
use crate::server::proto::{KeyValue, RangeRequest, RangeResponse, ResponseHeader, method};

/// Serves connections until it is dropped.
pub(crate) async fn serve(
    listener: TcpListener,
    threads: Option<NonZeroU16>,
    value_bytes: usize,
) -> io::Result<()> {
    let mut listener = Listener::Tcp(listener);
    let workers = Workers::start(threads)?;
    loop {
        let (socket, _) = listener.accept().await?;
        workers.spawn(Box::pin(async move {
            let Ok((stream, _)) = socket.register() else { return };
            let buffers = Arc::default();
            let stream = Corked::new(stream, Arc::clone(&buffers));
            let answer = |request| {
                let answer =
                    async move { Ok(range(request, value_bytes).await.unwrap_or_else(Status::into_http)) };
                Admission::Taken(Box::pin(answer), None)
            };
            stream
                .drive(http2::serve(&stream, RequestLimits::DEFAULT, &buffers, answer, pending::<()>()))
                .await;
        }));
    }
}

async fn range(request: Request<Inbound>, value_bytes: usize) -> Result<Response<Body>, Status> {
    if request.uri().path() != method::kv::RANGE {
        return Err(Status::unimplemented("the floor serves only Range"));
    }
    let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await;
    let RangeRequest { key, .. } = grpc::message(body.map_err(|_| errors::too_large())?.to_bytes())?;
    let response = RangeResponse {
        header: Some(ResponseHeader { cluster_id: u64::MAX, member_id: 1, revision: 2, raft_term: 1 }),
        kvs: vec![KeyValue {
            key,
            value: vec![0; value_bytes],
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            lease: 0,
        }],
        count: 1,
        more: false,
    };
    let length = response.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.push(0);
    bytes.extend((length as u32).to_be_bytes());
    response.encode(&mut bytes).expect("a vector grows");
    Ok(grpc::answered(sender::whole_body(bytes.into())))
}
