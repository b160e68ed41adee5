//! Logs each request at level `debug`, with its id, method, outcome and duration. At other levels it does
//! nothing.
//!
//! A client can set the id in `x-request-id` to trace a request across programs. Otherwise the id is random.
//! The response carries it too.
//!
//! Left out: requests that are cancelled before the response.

use std::time::Instant;

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use tonic::Code;
use tracing::{Level, debug, enabled};

use crate::server::api::errors::code_name;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Longer names are not taken.
const ID_BYTES_MAX: usize = 64;

/// What the log needs of a request that is being answered.
pub(super) struct Entry {
    id: HeaderValue,
    begun: Instant,
    uri: Uri,
}

impl Entry {
    /// Returns `None` unless the level is `debug`.
    pub(super) fn begin<B>(request: &Request<B>) -> Option<Box<Entry>> {
        enabled!(Level::DEBUG).then(|| {
            let id = named(request.headers()).unwrap_or_else(drawn);
            Box::new(Entry { id, begun: Instant::now(), uri: request.uri().clone() })
        })
    }
}

/// Logs a request if it has an entry, and adds its id to the response.
pub(super) fn end<B>(entry: Option<Box<Entry>>, mut response: Response<B>) -> Response<B> {
    let Some(Entry { id, begun, uri }) = entry.map(|entry| *entry) else { return response };
    let micros = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
    debug!(
        id = id.to_str().unwrap_or_default(),
        method = uri.path(),
        outcome = outcome(&response),
        micros,
        "request"
    );
    response.headers_mut().insert(REQUEST_ID, id);
    response
}

/// The name that whoever asks has given, if it is one that a line can hold.
fn named(headers: &HeaderMap) -> Option<HeaderValue> {
    let id = headers.get(REQUEST_ID)?;
    let is_name = (1..=ID_BYTES_MAX).contains(&id.len()) && id.as_bytes().iter().all(u8::is_ascii_graphic);
    is_name.then(|| id.clone())
}

fn drawn() -> HeaderValue {
    // Without a source of chance names are worth little, and requests go on.
    let id = format!("{:016x}", getrandom::u64().unwrap_or_default());
    HeaderValue::from_str(&id).expect("these are digits")
}

/// A code of gRPC, or of HTTP where there is none.
fn outcome<B>(response: &Response<B>) -> String {
    let code = response.headers().get(GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
    // Of a call that succeeded the code follows the answer.
    let code = code.or_else(|| (response.status() == StatusCode::OK).then_some(Code::Ok));
    code.map_or_else(|| response.status().as_str().to_owned(), |code| code_name(code).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_taken_if_a_line_can_hold_it() {
        let given = |id: &[u8]| {
            let id = HeaderValue::from_bytes(id).expect("it is a header's value");
            named(&HeaderMap::from_iter([(REQUEST_ID, id)]))
        };
        assert_eq!(given(b"shop-17").as_ref().map(HeaderValue::as_bytes), Some(&b"shop-17"[..]));
        assert_eq!(given(b""), None);
        assert_eq!(given(b"two words"), None);
        assert_eq!(given("für".as_bytes()), None);
        assert_eq!(given(&[b'x'; ID_BYTES_MAX + 1]), None);
        assert_eq!(named(&HeaderMap::new()), None);
        assert_eq!(drawn().len(), 16);
    }
}
