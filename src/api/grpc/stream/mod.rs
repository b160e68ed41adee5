//! Long-lived gRPC streams, such as watches.
//!
//! A stream answers its headers at once and runs its handler in a task. The handler is dropped, wherever it
//! waits, when one of these happens:
//!
//! | event | status |
//! |---|---|
//! | the client cancels or disconnects | none |
//! | the client's `grpc-timeout` passes | `DeadlineExceeded` |
//! | the member stops | `etcdserver: server stopped` |
//! | the client sent `hasleader`, and the member has had no leader for three election timeouts | `etcdserver: no leader` |
//! | a request is malformed or too large | the error that a unary call gets |
//!
//! A stream has buffers of its own, so it may be idle or stalled for any time without delaying other calls.
//! The [budget](crate::api::grpc::budget) limits the number of streams.

mod reader;
mod writer;

use std::pin::Pin;
use std::sync::Arc;

use http::{Request, Response};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;
use tonic::body::Body;

pub(crate) use self::reader::Reader;
pub(crate) use self::writer::Writer;
use super::RequestBody;
use super::call::Call;
use super::repeated::Bounded;
use crate::api::grpc::{self};
use crate::api::member::leadership;
use crate::api::{Api, errors};

/// A running handler. It is boxed so that the task around it is compiled once.
type Handler = Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;

impl Api {
    /// Serves a call with any number of requests and replies. The handler's result is the call's status.
    pub(crate) async fn bidi_stream<I, F>(
        self: &Arc<Api>,
        request: Request<RequestBody>,
        handle: impl FnOnce(Arc<Api>, Reader<I>, Writer) -> F + Send + 'static,
    ) -> Response<Body>
    where
        I: Bounded + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let run = |api: Arc<Api>, body, writer: Writer| async move {
            let (feeder, reader) = reader::new(&api.intake, Arc::clone(&writer.method));
            tokio::select! {
                biased;
                Err(status) = feeder.run(body) => Err(status),
                outcome = handle(Arc::clone(&api), reader, writer) => outcome,
            }
        };
        self.open_stream(request, Box::new(|api, body, writer| Box::pin(run(api, body, writer)))).await
    }

    /// Serves a call with one request and any number of replies. The handler's result is the call's status.
    pub(crate) async fn server_stream<I, F>(
        self: &Arc<Api>,
        request: Request<RequestBody>,
        handle: impl FnOnce(Arc<Api>, I, Writer) -> F + Send + 'static,
    ) -> Response<Body>
    where
        I: Bounded + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let holding = |api, message, memory, writer| async move {
            let _memory = memory;
            handle(api, message, writer).await
        };
        self.waiting_stream(request, holding).await
    }

    /// Like [`server_stream`](Api::server_stream), for a handler that may wait for any time. It gets the request's part
    /// of the member's memory for requests, and must drop that before it waits.
    pub(crate) async fn waiting_stream<I, F>(
        self: &Arc<Api>,
        request: Request<RequestBody>,
        handle: impl FnOnce(Arc<Api>, I, OwnedSemaphorePermit, Writer) -> F + Send + 'static,
    ) -> Response<Body>
    where
        I: Bounded + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let run = |api: Arc<Api>, body, writer| async move {
            let (message, memory) = api.intake.read_in_time(body).await?;
            handle(api, message, memory, writer).await
        };
        self.open_stream(request, Box::new(|api, body, writer| Box::pin(run(api, body, writer)))).await
    }

    async fn open_stream(
        self: &Arc<Api>,
        request: Request<RequestBody>,
        run: Box<dyn FnOnce(Arc<Api>, RequestBody, Writer) -> Handler + Send>,
    ) -> Response<Body> {
        let (call, share) = (Call::begin(&self.intake.calls, &request), grpc::share(&request));
        let Some(slot) = share.stream() else {
            grpc::drain(request.into_body()).await;
            let error = call.retries.reword(errors::too_many());
            return grpc::refused(call, error);
        };
        let requires_leader = leadership::requires_leader(request.headers());
        let (writer, ending, body) =
            writer::new(share, slot, Arc::clone(&self.intake.calls), Arc::clone(&call.method));
        let handler = crate::api::auth::inherit(run(Arc::clone(self), request.into_body(), writer));
        let api = Arc::clone(self);
        tokio::spawn(async move {
            let mut closing = api.closing.subscribe();
            let outcome = tokio::select! {
                biased;
                () = ending.cancelled() => return,
                _ = closing.wait_for(|closes| *closes) => Err(errors::stopped()),
                alarm = api.client.integrity().alarmed() => {
                    Err(call.retries.reword(crate::api::member::corruption::error(alarm)))
                }
                () = api.leader_lost(), if requires_leader => Err(errors::no_leader()),
                outcome = call.run(handler) => outcome,
            };
            let status = outcome.err().unwrap_or_else(|| Status::ok(""));
            call.end(status.code());
            drop(api);
            ending.send(status).await;
        });
        grpc::answered(Body::new(body))
    }
}
