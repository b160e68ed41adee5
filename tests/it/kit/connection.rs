//! A gRPC client for the tests of watches and locks. It sends and reads only when a test says so.

use std::future::poll_fn;

use dkv::api::messages::{PutRequest, PutResponse};
use dkv::api::proto::watch_request::RequestUnion;
use dkv::api::proto::{WatchCreateRequest, WatchRequest, WatchResponse};
use http_body_util::channel;
use prost::Message;
use prost::bytes::Bytes;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::Codec;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::{Member, TIMEOUT};

/// The metric that counts a member's watchers.
pub(crate) const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";

/// Expects that the member has reset the stream with this code of HTTP/2.
#[track_caller]
pub(crate) fn assert_reset<T>(outcome: Result<T, Status>, reason: h2::Reason) {
    let status = outcome.err().expect("the call fails");
    let mut causes = std::iter::successors(std::error::Error::source(&status), |error| error.source());
    assert_eq!(
        causes.find_map(|error| error.downcast_ref::<h2::Error>()?.reason()),
        Some(reason),
        "{status}"
    );
}

/// One connection. An unread stream stalls after 64 KiB.
#[derive(Clone)]
pub(crate) struct Connection {
    channel: Channel,
    metadata: Vec<(&'static str, &'static str)>,
}

impl Connection {
    pub(crate) async fn to(member: &Member) -> Connection {
        Connection { channel: member.connect().await, metadata: Vec::new() }
    }

    /// The same connection, whose calls carry this metadata.
    pub(crate) fn with(&self, name: &'static str, value: &'static str) -> Connection {
        Connection { channel: self.channel.clone(), metadata: vec![(name, value)] }
    }

    /// Starts a call, and sends no request yet.
    pub(crate) async fn open<O: Message + Default + 'static>(&self, method: &str) -> Call<O> {
        let (requests, body) = channel::Channel::<Bytes>::new(1);
        let mut channel = self.channel.clone();
        let mut request = http::Request::post(method).header("content-type", "application/grpc");
        for (name, value) in &self.metadata {
            request = request.header(*name, *value);
        }
        poll_fn(|context| channel.poll_ready(context)).await.expect("the connection is open");
        let response = channel.call(request.body(Body::new(body)).expect("the request is valid"));
        Call { requests: Some(requests), response: Some(Box::pin(response)), replies: None }
    }

    /// Starts a call with one request. Dropping it cancels the call.
    pub(crate) async fn begin<O: Message + Default + 'static>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Call<O> {
        let mut call = self.open(method).await;
        call.send(&request).await;
        call.close();
        call
    }

    pub(crate) async fn call<O: Message + Default + 'static>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Result<O, Status> {
        self.begin(method, request).await.reply().await
    }

    /// Writes a key with one request, which must succeed. Returns the revision.
    pub(crate) async fn put(&self, key: &str, value: impl Into<Vec<u8>>) -> i64 {
        let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        let outcome = self.call::<PutResponse>("/etcdserverpb.KV/Put", request).await;
        let response = outcome.unwrap_or_else(|status| panic!("the put of {key}: {status}"));
        response.header.expect("the response has a header").revision
    }

    pub(crate) async fn watch(&self) -> Call<WatchResponse> {
        self.open("/etcdserverpb.Watch/Watch").await
    }
}

type Response = std::pin::Pin<Box<<Channel as GrpcService<Body>>::Future>>;

/// A call in progress, whose replies have the type `O`.
pub(crate) struct Call<O> {
    requests: Option<channel::Sender<Bytes>>,
    response: Option<Response>,
    replies: Option<Streaming<O>>,
}

impl<O: Message + Default + 'static> Call<O> {
    /// Sends a request. If the call has ended, the next read says why.
    pub(crate) async fn send(&mut self, request: &impl Message) {
        let length = u32::try_from(request.encoded_len()).expect("the request is short").to_be_bytes();
        let framed = [&[0][..], &length, &request.encode_to_vec()].concat();
        drop(self.requests.as_mut().expect("this side is open").send_data(framed.into()).await);
    }

    /// Closes the client's side.
    pub(crate) fn close(&mut self) {
        self.requests = None;
    }

    async fn read(&mut self) -> Result<Option<O>, Status> {
        if let Some(response) = self.response.take() {
            let response = response.await.map_err(|error| Status::from_error(error.into()))?;
            if let Some(status) = Status::from_header_map(response.headers()) {
                return Err(status);
            }
            let decoder = ProstCodec::<(), O>::default().decoder();
            let code = response.status();
            self.replies =
                Some(Streaming::new_response(decoder, response.into_body(), code, None, Some(usize::MAX)));
        }
        self.replies.as_mut().expect("the call has begun").message().await
    }

    /// The next reply, or the error that ends the call.
    pub(crate) async fn try_next(&mut self) -> Result<O, Status> {
        let reply = timeout(TIMEOUT, self.read()).await.expect("the member answers in time")?;
        Ok(reply.expect("there is another reply"))
    }

    pub(crate) async fn next(&mut self) -> O {
        self.try_next().await.expect("the stream goes on")
    }

    /// The only reply.
    pub(crate) async fn reply(mut self) -> Result<O, Status> {
        let reply = self.try_next().await?;
        assert!(self.read().await?.is_none(), "the call has one reply");
        Ok(reply)
    }
}

impl Call<WatchResponse> {
    pub(crate) async fn request(&mut self, request: RequestUnion) {
        self.send(&WatchRequest { request_union: Some(request) }).await;
    }

    /// Creates a watcher, and returns the next response.
    pub(crate) async fn create(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.request(RequestUnion::CreateRequest(request)).await;
        let response = self.next().await;
        assert!(response.created, "{response:?}");
        response
    }
}
