//! Carries the requests of `object_store` over the server's own HTTP and TLS libraries, and tells it which to repeat.
//!
//! A request may take long while its bytes move. The body of a refusal may repeat the signature, so no error includes it.
//!
//! Left out: proxies, redirects, and reuse of connections.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use http::{Method, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use prost::bytes::Bytes;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use url::form_urlencoded;

use super::listing;
use crate::server::http1;
use crate::server::tls::text::bare;
use crate::server::tls::x509::Authorities;
use crate::server::tls::{Outgoing, Stream};

/// The most that one response may have.
pub(super) const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// A request fails if none of its bytes have moved for this long.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The kernel hides the progress of so many bytes of an upload. They get time to leave at the lowest rate.
const BUFFERED_BYTES_MAX: usize = 4 << 20;
const BYTES_PER_SECOND_MIN: usize = 256 << 10;

/// How long a store may work on the completion of an upload without sending anything.
pub(super) const COMPLETION_TIMEOUT: Duration = Duration::from_secs(300);

/// A store may send white space for several minutes while it completes an upload, but not for ever.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(900);

/// An answer of the store other than success.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the store answered {status} ({code}: {message}){}", self.advice())]
pub(super) struct Refusal {
    status: StatusCode,
    pub(super) code: String,
    message: String,
}

impl Refusal {
    fn of(status: StatusCode, body: &[u8]) -> Refusal {
        let body = String::from_utf8_lossy(body);
        let element = |name: &str| Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
        let (code, message) = match element("Code") {
            Some(code) => (code, element("Message").unwrap_or_default().trim_end_matches('.')),
            None => ("no code", "this is not a response of S3"),
        };
        Refusal { status, code: format!("{code:.64}"), message: format!("{message:.300}") }
    }

    fn is_transient(&self) -> bool {
        let code = self.code.as_str();
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502..=599)
            || matches!(code, "RequestTimeout" | "InternalError" | "ServiceUnavailable" | "SlowDown")
            || matches!(code, "BadDigest" | "IncompleteBody" | "OperationAborted")
            || code.contains("Throttl")
    }

    pub(super) fn kind(&self) -> ErrorKind {
        match self.status.as_u16() {
            _ if self.is_transient() => ErrorKind::Other,
            // An expired token and a wrong key for encryption have status 400.
            400 | 401 | 403 => ErrorKind::PermissionDenied,
            404 => ErrorKind::NotFound,
            _ => ErrorKind::Other,
        }
    }

    fn advice(&self) -> &'static str {
        match (self.status.as_u16(), self.code.as_str()) {
            _ if self.is_transient() => "",
            (_, "RequestTimeTooSkewed") => ". Check this machine's clock",
            (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden" | "VirtualHostDomainRequired") => {
                ". Set AWS_S3_ADDRESSING_STYLE=virtual"
            }
            (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => {
                ". Check the credentials and their permissions"
            }
            (301 | 307 | 400, _) => ". Check AWS_REGION, AWS_ENDPOINT_URL and the variables for encryption",
            _ => "",
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Transport {
    tls: Option<Arc<ClientConfig>>,
    /// Whether any request has reached the store.
    has_connected: Arc<AtomicBool>,
    has_silent_completion: Arc<AtomicBool>,
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // `object_store` repeats any request after an error of the kind `Request`. All of dkv's are safe to repeat.
        let kind = |is_transient| if is_transient { HttpErrorKind::Request } else { HttpErrorKind::Unknown };
        let host = request.uri().authority().map_or(String::new(), ToString::to_string);
        let is_post = request.method() == Method::POST;
        let is_list = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let response = self.exchange_in_time(request).await.map_err(|error| {
            // A wrong address or certificate is reported at once, while no work can be lost yet.
            let is_transient = self.has_connected.load(Ordering::Relaxed);
            HttpError::new(kind(is_transient), io::Error::other(format!("{host}: {error}")))
        })?;

        let (head, mut body) = response.into_parts();
        // The completion of an upload can fail after its status 200.
        if !head.status.is_success() || (is_post && String::from_utf8_lossy(&body).contains("<Error")) {
            let refusal = Refusal::of(head.status, &body);
            return Err(HttpError::new(kind(refusal.is_transient()), refusal));
        }
        if is_list {
            let no_list = || HttpError::new(HttpErrorKind::Decode, Refusal::of(StatusCode::OK, &body));
            body = listing::repair(&body).ok_or_else(no_list)?.into();
        }
        let body = Full::new(Bytes::from(body));
        Ok(Response::from_parts(head, HttpResponseBody::new(body.map_err(|never| match never {}))))
    }
}

/// `object_store` sends the file of a web identity as it is, with any line end. That request has no signature to break.
fn with_bare_token(query: &str) -> String {
    let parts = query.split('&').map(|part| match form_urlencoded::parse(part.as_bytes()).next() {
        Some((name, token)) if name == "WebIdentityToken" => {
            form_urlencoded::Serializer::new(String::new()).append_pair(&name, bare(&token)).finish()
        }
        _ => part.to_owned(),
    });
    Vec::from_iter(parts).join("&")
}

impl Transport {
    /// A transport for this URL. It trusts the CAs in `bundle`, or else those of the system.
    pub(super) fn new(url: &Uri, bundle: Option<&Path>) -> io::Result<Transport> {
        let tls = (url.scheme_str() == Some("https")).then(|| tls_config(bundle)).transpose()?;
        Ok(Transport { tls, has_connected: Arc::default(), has_silent_completion: Arc::default() })
    }

    /// Whether the store may still be completing an upload, without a word.
    pub(super) fn has_silent_completion(&self) -> bool {
        self.has_silent_completion.load(Ordering::Relaxed)
    }

    async fn exchange_in_time(&self, request: HttpRequest) -> io::Result<Response<Vec<u8>>> {
        let is_post = request.method() == Method::POST;
        let buffered_bytes = request.body().content_length().min(BUFFERED_BYTES_MAX);
        let is_completion = is_post && buffered_bytes > 0;
        // The first silence may be a dead connection. A second one is more likely a store that is slow to complete.
        let limit = if is_completion && self.has_silent_completion() {
            COMPLETION_TIMEOUT
        } else {
            SILENCE_MAX + Duration::from_secs((buffered_bytes / BYTES_PER_SECOND_MIN) as u64)
        };
        let progress = Arc::new(Notify::new());
        let silence = async { while timeout(limit, progress.notified()).await.is_ok() {} };
        let reason = tokio::select! {
            outcome = self.exchange(request, &progress) => return outcome,
            () = silence => format!("a request has made no progress for {} seconds", limit.as_secs()),
            () = sleep(REQUEST_TIMEOUT) => format!("a request took more than {} seconds", REQUEST_TIMEOUT.as_secs()),
        };
        self.has_silent_completion.fetch_or(is_completion, Ordering::Relaxed);
        Err(io::Error::other(reason))
    }

    async fn exchange(
        &self,
        mut request: HttpRequest,
        progress: &Arc<Notify>,
    ) -> io::Result<Response<Vec<u8>>> {
        let uri = request.uri().clone();
        let stream = self.open(&uri).await?;
        self.has_connected.store(true, Ordering::Relaxed);
        let host = uri.authority().map_or("", |authority| authority.as_str());
        let mut connection = http1::Connection::over(stream, host).await?;

        let length = request.body().content_length().into();
        request.headers_mut().entry(header::CONTENT_LENGTH).or_insert(length);
        let query = uri.query().map(|query| format!("?{}", with_bare_token(query))).unwrap_or_default();
        *request.uri_mut() = format!("{}{query}", uri.path()).parse().map_err(io::Error::other)?;
        let sent = Arc::clone(progress);
        let request = request.map(|body| {
            body.map_frame(move |frame| {
                sent.notify_one();
                frame
            })
        });

        let (head, body) = connection.send(request).await?.into_parts();
        progress.notify_one();
        let mut frames = Limited::new(body, RESPONSE_BYTES_MAX);
        let mut body = Vec::new();
        while let Some(frame) = frames.frame().await {
            progress.notify_one();
            body.extend_from_slice(&frame.map_err(io::Error::other)?.into_data().unwrap_or_default());
        }
        Ok(Response::from_parts(head, body))
    }

    async fn open(&self, uri: &Uri) -> io::Result<Stream> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = uri.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let socket = TcpStream::connect((host, port)).await?;
        socket.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(Box::new(socket)) };
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(Arc::clone(tls)).connect(name, socket).await?))
    }
}

fn tls_config(bundle: Option<&Path>) -> io::Result<Arc<ClientConfig>> {
    let found = match bundle {
        Some(file) => rustls_native_certs::load_certs_from_paths(Some(file), None),
        None => rustls_native_certs::load_native_certs(),
    };
    let authorities = Authorities::of(found.certs);
    if authorities.is_empty() {
        let cause = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
        return Err(io::Error::other(format!("found no CA for S3{cause}: set AWS_CA_BUNDLE to a PEM file")));
    }
    Ok(Arc::new(Outgoing::trusting(authorities).into_config(None)))
}
