//! Builds plain HTTP responses.

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use serde::Serialize;
use tonic::body::Body;

pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
pub(crate) const JSON: &str = "application/json";

pub(super) fn json(status: StatusCode, body: &impl Serialize) -> Response<Body> {
    text(status, JSON, serde_json::to_string(body).expect("the body has only string keys"))
}

/// A response whose body is text of this content type.
pub(crate) fn text(
    status: StatusCode,
    content_type: &'static str,
    text: impl Into<String>,
) -> Response<Body> {
    let mut response = Response::new(Body::new(text.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
