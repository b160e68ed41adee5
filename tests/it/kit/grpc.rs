//! gRPC calls through tonic, and through plain HTTP/2 for responses that are too large to keep.

use std::future::poll_fn;

use http::uri::PathAndQuery;
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost::bytes::Bytes;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, IntoRequest, Status, Streaming};
use tonic_prost::ProstCodec;

use super::Member;

impl Member {
    /// A new connection. An unread reply stalls after 64 KiB.
    pub(crate) async fn connect(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address)).expect("the URL is valid");
        let endpoint = endpoint.initial_stream_window_size(64 << 10).initial_connection_window_size(1 << 30);
        endpoint.connect().await.expect("the member listens")
    }

    /// Sends one request on a new connection, and returns the stream of responses.
    pub(crate) async fn stream<I: Message + 'static, O: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: impl IntoRequest<I>,
    ) -> Result<Streaming<O>, Status> {
        let endpoint =
            Endpoint::from_shared(format!("http://{}", self.address)).expect("the address is valid");
        let mut client = Grpc::new(endpoint.connect().await.expect("the member listens"));
        client.ready().await.expect("the connection is open");
        let method = PathAndQuery::from_static(method);
        let codec = ProstCodec::<I, O>::default();
        Ok(client.server_streaming(request.into_request(), method, codec).await?.into_inner())
    }

    /// Sends one request on a new connection, and returns the first response.
    pub(crate) async fn call<I: Message + 'static, O: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: impl IntoRequest<I>,
    ) -> Result<O, Status> {
        Ok(self.stream(method, request).await?.message().await?.expect("a call has a response"))
    }
}

/// The paths of all gRPC methods.
pub(crate) fn methods() -> Vec<&'static str> {
    let strings = include_str!("../../../src/server/proto/generated/method.rs").split('"').skip(1).step_by(2);
    strings.filter(|path| !path.ends_with('/')).collect()
}

/// The end of a method's path, such as `KV/Put`.
pub(crate) fn short(path: &str) -> &str {
    path.rsplit('.').next().expect("a split has a part")
}

/// A client that is ready for one call, and the path of its method.
pub(crate) async fn prepare(channel: Channel, path: &str) -> Result<(Grpc<Channel>, PathAndQuery), Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok((client, PathAndQuery::try_from(path).expect("the path is valid")))
}

/// Calls a method of the KV service.
pub(crate) async fn call_kv<I: Message + 'static, O: Message + Default + 'static>(
    channel: Channel,
    method: &str,
    request: I,
) -> Result<O, Status> {
    unary(&channel, &format!("/etcdserverpb.KV/{method}"), request).await
}

/// Calls the method with this path.
pub(crate) async fn unary<I: Message + 'static, O: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    request: I,
) -> Result<O, Status> {
    let (mut client, path) = prepare(channel.clone(), path).await?;
    Ok(client.unary(tonic::Request::new(request), path, ProstCodec::default()).await?.into_inner())
}

/// Opens a stream with its first request, because etcd sends no response headers before its first response.
pub(crate) async fn open<I: Message + 'static, O: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    first: I,
) -> Result<(UnboundedSender<I>, Streaming<O>), Status> {
    let (mut client, path) = prepare(channel.clone(), path).await?;
    let (requests, receiver) = unbounded_channel();
    requests.send(first).expect("the receiver exists");
    let request = tonic::Request::new(UnboundedReceiverStream::new(receiver));
    Ok((requests, client.streaming(request, path, ProstCodec::default()).await?.into_inner()))
}

/// Sends one request, and returns the stream of responses.
pub(crate) async fn responses<I: Message + 'static, O: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    request: I,
) -> Result<Streaming<O>, Status> {
    let (mut client, path) = prepare(channel.clone(), path).await?;
    Ok(client.server_streaming(tonic::Request::new(request), path, ProstCodec::default()).await?.into_inner())
}

/// The next response of a stream that must not end.
pub(crate) async fn next<O>(responses: &mut Streaming<O>) -> Result<O, Status> {
    responses.message().await?.ok_or_else(|| Status::aborted("the stream ended"))
}

/// The request for a method such as `KV/Put`.
pub(crate) fn http_request(method: &str, message: &impl Message) -> http::Request<Body> {
    let length = u32::try_from(message.encoded_len()).expect("the request is short").to_be_bytes();
    let body = Full::new(Bytes::from([&[0][..], &length, &message.encode_to_vec()].concat()));
    let request = http::Request::post(format!("/etcdserverpb.{method}"));
    request.header("content-type", "application/grpc").body(Body::new(body)).expect("the request is valid")
}

/// Sends a request and waits for the beginning of its response.
pub(crate) async fn begin(mut channel: Channel, request: http::Request<Body>) -> http::Response<Body> {
    poll_fn(|context| channel.poll_ready(context)).await.expect("the connection is open");
    channel.call(request).await.expect("the connection stays open")
}

/// Reads a response without keeping it, and returns its length.
pub(crate) async fn drain(response: http::Response<Body>) -> Result<usize, Status> {
    let mut status = Status::from_header_map(response.headers());
    let mut length = 0;
    let mut body = response.into_body();
    while let Some(frame) = body.frame().await {
        let frame = frame?;
        length += frame.data_ref().map_or(0, Bytes::len);
        status = status.or(frame.trailers_ref().and_then(Status::from_header_map));
    }
    let status = status.expect("every response has a status");
    if status.code() == Code::Ok { Ok(length) } else { Err(status) }
}

/// Calls a method such as `KV/Put`, and returns the length of the response.
pub(crate) async fn ask(channel: &Channel, method: &str, message: &impl Message) -> Result<usize, Status> {
    drain(begin(channel.clone(), http_request(method, message)).await).await
}

/// Checks that a call has failed with this code, and with a message that contains `text`.
#[track_caller]
pub(crate) fn assert_refused<T>(outcome: Result<T, Status>, code: Code, text: &str) {
    let status = outcome.err().expect("the request is refused");
    assert!(status.code() == code && status.message().contains(text), "{status}");
}
