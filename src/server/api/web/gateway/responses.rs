//! Turns a gRPC response into a JSON response.
//!
//! Each piece of JSON keeps its gRPC piece until it is written. So the [budget](crate::server::api::grpc::budget) for replies also
//! bounds the JSON, and a slow client slows only its own call.
//!
//! Builds of etcd spell errors in two ways, depending on their version of grpc-gateway. An error here has the fields
//! of both.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Frame;
use prost::bytes::Bytes;
use prost_reflect::MethodDescriptor;
use serde_json::json;
use tonic::body::Body;
use tonic::{Code, Status};

use super::lines::Lines;
use super::printer::Printer;
use super::requests::Failure;
use super::{METADATA_PREFIX, charged};
use crate::server::api::grpc::budget::Budget;
use crate::server::api::web::response::{JSON, text};

/// Waits for the first reply or the end of the call, which decides the HTTP status.
pub(super) async fn to_json(
    response: Response<Body>,
    method: &MethodDescriptor,
    failure: Failure,
    budget: &Arc<Budget>,
) -> Response<Body> {
    let (head, mut body) = response.into_parts();
    let is_stream = method.is_server_streaming();
    let first = match Status::from_header_map(&head.headers) {
        Some(status) => Err(status),
        None => piece(body.frame().await, &failure),
    };
    let first = match first {
        Ok(first) => Some(first),
        Err(status) if status.code() == Code::Ok => return text(StatusCode::OK, JSON, ""),
        Err(status) if is_stream => return text(http_status(status.code()), JSON, stream_error(&status)),
        Err(status) => return error(&status),
    };
    let printer = Printer::new(method.output(), is_stream);
    let lines = is_stream.then(|| Lines::new(Arc::clone(budget)));
    let replies = Replies { first, body, printer, json: Bytes::new(), lines, failure };
    let mut response = Response::new(Body::new(Chunks(Some(Box::pin(replies.next())))));
    response.headers_mut().extend(head.headers.iter().filter_map(|(name, value)| {
        Some((HeaderName::try_from(format!("{METADATA_PREFIX}{name}")).ok()?, value.clone()))
    }));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    response
}

/// The data of a frame, or the status with which the call has ended.
fn piece(frame: Option<Result<Frame<Bytes>, Status>>, failure: &Failure) -> Result<Bytes, Status> {
    let no_status = || Status::internal("the call ended without a status");
    frame.ok_or_else(no_status)??.into_data().map_err(|frame| {
        let status = failure.get().cloned().or_else(|| Status::from_header_map(frame.trailers_ref()?));
        status.unwrap_or_else(no_status)
    })
}

struct Replies {
    first: Option<Bytes>,
    body: Body,
    printer: Printer,
    /// What is printed and not yet passed on.
    json: Bytes,
    /// `None` for a call with one reply.
    lines: Option<Lines>,
    failure: Failure,
}

/// The next chunk, and the source of those after it.
type Next = (Option<Result<Bytes, Status>>, Option<Replies>);

impl Replies {
    async fn next(mut self) -> Next {
        match self.chunk().await {
            Ok(chunk) => (Some(Ok(chunk)), Some(self)),
            Err(status) if status.code() == Code::Ok => (None, None),
            Err(status) if self.lines.is_some_and(|lines| !lines.is_split) => {
                (Some(Ok(stream_error(&status).into())), None)
            }
            // An aborted response is the only way to take back half a message.
            Err(status) => (Some(Err(status)), None),
        }
    }

    async fn chunk(&mut self) -> Result<Bytes, Status> {
        loop {
            while self.json.is_empty() {
                // The call sends its next piece only when the previous one is dropped.
                self.json = Bytes::new();
                let piece = match self.first.take() {
                    Some(first) => first,
                    None => piece(self.body.frame().await, &self.failure)?,
                };
                self.json = charged(self.printer.print(&piece)?.into_bytes(), piece);
            }
            let Some(lines) = &mut self.lines else { return Ok(std::mem::take(&mut self.json)) };
            if let Some(chunk) = lines.take(&mut self.json, self.printer.message_bytes).await {
                return Ok(chunk);
            }
        }
    }
}

/// The body of a JSON response.
struct Chunks(Option<Pin<Box<dyn Future<Output = Next> + Send>>>);

impl hyper::body::Body for Chunks {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(next) = &mut self.0 else { return Poll::Ready(None) };
        let (chunk, rest) = ready!(next.as_mut().poll(cx));
        self.0 = rest.map(|rest| Box::pin(rest.next()) as _);
        Poll::Ready(chunk.map(|chunk| chunk.map(Frame::data)))
    }
}

/// The response to a failed call with one reply.
pub(super) fn error(status: &Status) -> Response<Body> {
    let code = status.code();
    let message = status.message();
    let body = json!({ "error": message, "code": code as i32, "message": message });
    let mut response = text(http_status(code), JSON, body.to_string());
    if let (Code::Unauthenticated, Ok(challenge)) = (code, HeaderValue::try_from(message)) {
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
    response
}

/// The last line of a failed stream.
fn stream_error(status: &Status) -> String {
    let code = status.code() as i32;
    let http = http_status(status.code());
    let error = json!({
        "code": code,
        "message": status.message(),
        "grpc_code": code,
        "http_code": http.as_u16(),
        "http_status": http.canonical_reason(),
    });
    format!("{}\n", json!({ "error": error }))
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}
