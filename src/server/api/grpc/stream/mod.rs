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
//! | the caller loses the rights that the stream needs | the error that a new call gets |
//! | a request is malformed or too large | the error that a unary call gets |
//!
//! A stream has buffers of its own, so it may be idle or stalled for any time without delaying other calls.
//! The [budget](crate::server::api::grpc::budget) limits the number of streams.

mod reader;
mod writer;

use std::sync::Arc;

use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;

pub(crate) use self::reader::Reader;
pub(crate) use self::writer::Writer;
use super::admission::is_urgent;
use super::call::Call;
use super::repeated::Bounded;
use super::{Intake, RequestBody};
use crate::server::api::errors;
use crate::server::api::grpc;
use crate::server::api::grpc::budget::Held;
use crate::server::api::member::caller::{self, Handler};
use crate::server::api::member::{Member, leadership};

/// Opens the streams of a member. A handler's result is the status of its call.
pub(crate) struct Streams {
    pub(crate) intake: Arc<Intake>,
    pub(crate) member: Arc<Member>,
}

impl Streams {
    /// Serves a call with any number of requests and replies.
    pub(crate) async fn bidi<S, I, F>(
        &self,
        request: Request<RequestBody>,
        service: &Arc<S>,
        handle: impl FnOnce(Arc<S>, Reader<I>, Writer) -> F + Send + 'static,
    ) -> Response<Body>
    where
        S: Send + Sync + 'static,
        I: Bounded + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let intake = Arc::clone(&self.intake);
        let service = Arc::clone(service);
        let run = |body, writer: Writer| async move {
            let (feeder, reader) =
                reader::new(&intake, Arc::clone(writer.share()), Arc::clone(&writer.trace));
            let serve = async {
                caller::admit().await?;
                caller::while_allowed(Box::pin(handle(service, reader, writer))).await
            };
            tokio::select! {
                biased;
                Err(status) = feeder.run(body) => Err(status),
                outcome = serve => outcome,
            }
        };
        self.open(request, Box::new(|body, writer| Box::pin(run(body, writer)))).await
    }

    /// Serves a call with one request and any number of replies. The handler gets the request's part of the member's
    /// memory for requests, and must drop that before it waits without a limit.
    pub(crate) async fn server<S, I, F>(
        &self,
        request: Request<RequestBody>,
        service: &Arc<S>,
        handle: impl FnOnce(Arc<S>, I, Held, Writer) -> F + Send + 'static,
    ) -> Response<Body>
    where
        S: Send + Sync + 'static,
        I: Bounded + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let intake = Arc::clone(&self.intake);
        let service = Arc::clone(service);
        let run = |body, writer: Writer| async move {
            let (message, memory) = intake.read_in_time(body, writer.share(), &writer.trace).await?;
            caller::while_allowed(Box::pin(handle(service, message, memory, writer))).await
        };
        self.open(request, Box::new(|body, writer| Box::pin(run(body, writer)))).await
    }

    async fn open(
        &self,
        request: Request<RequestBody>,
        run: Box<dyn FnOnce(RequestBody, Writer) -> Handler + Send>,
    ) -> Response<Body> {
        let share = grpc::share(&request);
        let call = Call::begin(&self.intake.calls, &request, false);
        let slot = match share.stream(is_urgent(request.uri().path())) {
            Ok(slot) => slot,
            Err(error) => {
                grpc::drain(request.into_body()).await;
                let error = call.retries.reword(error);
                return grpc::refused(call, error);
            }
        };
        let requires_leader = leadership::requires_leader(request.headers());
        let (writer, ending, body) = writer::new(share, slot, Arc::clone(&call.trace));
        let handler = caller::inherit(run(request.into_body(), writer));
        let member = Arc::clone(&self.member);
        tokio::spawn(async move {
            let mut closing = member.closing.subscribe();
            let outcome = tokio::select! {
                biased;
                () = ending.cancelled() => return,
                _ = closing.wait_for(|closes| *closes) => Err(errors::stopped()),
                alarm = member.client.integrity().alarmed() => {
                    Err(call.retries.reword(errors::corrupt(alarm)))
                }
                () = member.leader_lost(), if requires_leader => Err(errors::no_leader()),
                outcome = call.run(handler) => outcome,
            };
            let status = outcome.err().unwrap_or_else(|| Status::ok(""));
            call.end(Some(&status));
            drop(member);
            ending.send(status).await;
        });
        grpc::answered(Body::new(body))
    }
}
