//! Turns a gRPC response into a JSON response.
//!
//! Each piece of JSON keeps its gRPC piece until it is written. So the [budget](crate::api::budget) for replies also
//! bounds the JSON, and a slow client slows only its own call.
//!
//! Builds of etcd spell errors in two ways, depending on their version of grpc-gateway. An error here has the fields
//! of both.

use std::pin::Pin;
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

use super::printer::Printer;
use super::requests::Failure;
use super::{METADATA_PREFIX, charged};
use crate::api::http::{JSON, text};

/// Waits for the first reply or the end of the call, which decides the HTTP status.
pub(super) async fn to_json(
    response: Response<Body>,
    method: &MethodDescriptor,
    failure: Failure,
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
    let mut response = Response::new(Body::new(Replies { first, body: Some(body), printer, failure }));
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
    /// `None` after the end of the call.
    body: Option<Body>,
    printer: Printer,
    failure: Failure,
}

impl hyper::body::Body for Replies {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let next = match (this.first.take(), &mut this.body) {
            (Some(first), _) => Ok(first),
            (None, Some(body)) => piece(ready!(Pin::new(body).poll_frame(cx)), &this.failure),
            (None, None) => return Poll::Ready(None),
        };
        if next.is_err() {
            this.body = None;
        }
        let json = match next {
            Ok(piece) => this.printer.print(&piece).map(|json| charged(json.into_bytes(), piece)),
            Err(status) if status.code() == Code::Ok => return Poll::Ready(None),
            Err(status) if this.printer.is_between_results() => Ok(stream_error(&status).into()),
            // An aborted response is the only way to take back half a message.
            Err(status) => Err(status),
        };
        Poll::Ready(Some(json.map(Frame::data)))
    }
}

/// The response to a failed call with one reply.
pub(super) fn error(status: &Status) -> Response<Body> {
    let (code, message) = (status.code(), status.message());
    let body = json!({ "error": message, "code": code as i32, "message": message });
    let mut response = text(http_status(code), JSON, body.to_string());
    if let (Code::Unauthenticated, Ok(challenge)) = (code, HeaderValue::try_from(message)) {
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
    response
}

/// The last line of a failed stream.
fn stream_error(status: &Status) -> String {
    let (code, http) = (status.code() as i32, http_status(status.code()));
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
