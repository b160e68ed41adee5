//! Decides which web pages and host names may use a client port.
//!
//! A browser sends a form or a plain-text POST to any address without asking first, so withholding CORS headers does
//! not stop a write. But it adds `Origin` to every POST. A POST with an unlisted origin is therefore refused. That
//! includes the member's own origin, which a page can obtain by DNS rebinding.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_REQUEST_HEADERS, HOST, ORIGIN, VARY,
};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use tonic::Status;
use tonic::body::Body;

use super::responses;
use crate::server::api::grpc::RequestBody;
use crate::server::api::options::Options;
use crate::server::api::web::response::{TEXT, text};

/// The settings for HTTP requests.
pub(crate) struct Access {
    pub(super) is_gateway_disabled: bool,
    pub(super) origins: Vec<String>,
    pub(super) hosts: Vec<String>,
}

impl Access {
    pub(crate) fn of(options: &Options) -> Access {
        let hosts = options.host_whitelist.iter().filter(|host| !host.is_empty()).cloned().collect();
        Access { is_gateway_disabled: options.is_gateway_disabled, origins: options.cors.clone(), hosts }
    }

    /// The response to a refused request or to `OPTIONS`. `None` lets the request through.
    pub(super) fn intercept(&self, request: &Request<RequestBody>) -> Option<Response<Body>> {
        if !self.allows_host(request) {
            let reason =
                "the host name of the request is not allowed: add it to --host-whitelist, or use TLS\n";
            return Some(text(StatusCode::MISDIRECTED_REQUEST, TEXT, reason));
        }
        // This is HAProxy's default check. As in etcd, it succeeds on every path, whatever the member's health is.
        if request.method() == Method::OPTIONS && !request.headers().contains_key(ORIGIN) {
            return Some(Response::default());
        }
        let origin = request.headers().get(ORIGIN)?;
        match *request.method() {
            Method::GET | Method::HEAD => None,
            _ if !self.allows_origin(origin) => Some(responses::error(&Status::permission_denied(format!(
                "requests from the origin {origin:?} are not allowed: add it to --cors"
            )))),
            Method::OPTIONS => Some(Response::default()),
            _ => None,
        }
    }

    /// The response headers that let a page of a listed origin read the response.
    pub(super) fn cors_headers(&self, request: &HeaderMap) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if !self.origins.is_empty() {
            headers.insert(VARY, ORIGIN.into());
        }
        if let Some(origin) = request.get(ORIGIN).filter(|origin| self.allows_origin(origin)) {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST"));
            if let Some(requested) = request.get(ACCESS_CONTROL_REQUEST_HEADERS) {
                headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, requested.clone());
            }
        }
        headers
    }

    fn allows_origin(&self, origin: &HeaderValue) -> bool {
        let matches = |listed: &str| listed.as_bytes().eq_ignore_ascii_case(origin.as_bytes());
        self.origins.iter().any(|listed| listed == "*" || matches(listed.trim_end_matches('/')))
    }

    /// With TLS, the browser has checked the name against the member's certificate.
    fn allows_host(&self, request: &Request<RequestBody>) -> bool {
        if self.hosts.is_empty() || request.body().share.remote.uses_tls {
            return true;
        }
        let header = || Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok();
        let authority = request.uri().authority().cloned().or_else(header);
        let host = authority.as_ref().map_or("", Authority::host).trim_matches(['[', ']']);
        self.hosts
            .iter()
            .any(|listed| listed == "*" || listed.trim_matches(['[', ']']).eq_ignore_ascii_case(host))
    }
}
