//! A blocking client for one prefix of an S3 bucket. `rusty-s3` signs the requests and parses the responses, and the
//! server's own HTTP and TLS libraries carry them.
//!
//! A signed URL is a credential, so no error includes one.
//!
//! Left out: proxies, redirects, and reuse of connections.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use md5::{Digest, Md5};
use prost::bytes::Bytes;
use rusty_s3::actions::{CompleteMultipartUploadResponse, CreateMultipartUpload, ListObjectsV2};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::credentials::{self, variable};
use super::stopping;
use crate::node::runtime;
use crate::node::storage::disk::DiskFile;
use crate::node::storage::snapshots::Put;
use crate::tls::Stream;
use crate::tls::suites::provider;

/// The size of a download, and of the first parts of an upload. An upload has at most 10,000 parts, so their size doubles
/// after each [`PARTS_PER_SIZE`].
const PART_BYTES: usize = 8 << 20;
const PARTS_PER_SIZE: usize = 1000;

/// A request may take this long, and a second more for each [`BYTES_PER_SECOND_MIN`] that it moves.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const BYTES_PER_SECOND_MIN: usize = 256 << 10;

/// Stores refuse a part with a signature that has expired when the part has arrived.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);

/// The pauses before a request is repeated, after a broken connection or an error of the server.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(2)];

const STOP_POLL: Duration = Duration::from_millis(100);

pub(crate) struct Store {
    bucket: Bucket,
    prefix: String,
    credentials: Credentials,
    tls: Option<TlsConnector>,
    is_stopping: Arc<AtomicBool>,
}

impl Store {
    pub(super) fn new(bucket: &str, prefix: &str, is_stopping: Arc<AtomicBool>) -> io::Result<Store> {
        let region =
            variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned());
        let endpoint = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        // Amazon's certificate does not cover a host name with further dots.
        let style =
            if endpoint.is_some() || bucket.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let url = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com")).parse().ok();
        let bucket =
            url.and_then(|url| Bucket::new(url, style, bucket.to_owned(), region).ok()).ok_or_else(|| {
                io::Error::other(
                    "AWS_ENDPOINT_URL must be a URL such as https://s3.example.com, and AWS_REGION a region",
                )
            })?;
        let tls = (bucket.base_url().scheme() == "https").then(connector).transpose()?;
        Ok(Store { bucket, prefix: prefix.to_owned(), credentials: credentials::load()?, tls, is_stopping })
    }

    /// The names and lengths of the objects right below the prefix.
    pub(super) fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let mut objects = Vec::new();
        let mut token = None::<String>;
        loop {
            let mut list = self.bucket.list_objects_v2(Some(&self.credentials));
            list.with_prefix(&self.prefix);
            list.with_delimiter("/");
            token.iter().for_each(|token| list.with_continuation_token(token.clone()));
            let page =
                parse(&self.send(Method::GET, &list, None, Bytes::new())?, ListObjectsV2::parse_response)?;
            objects.extend(page.contents.iter().filter_map(|object| {
                Some((object.key.strip_prefix(&self.prefix)?.to_owned(), object.size.unwrap_or(0)))
            }));
            match page.next_continuation_token {
                None => return Ok(objects),
                next if next == token => {
                    return Err(io::Error::other("the store repeats a page of its list"));
                }
                next => token = next,
            }
        }
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        let key = self.key(name);
        let delete = self.bucket.delete_object(Some(&self.credentials), &key);
        self.send(Method::DELETE, &delete, None, Bytes::new()).map(drop)
    }

    /// Uploads what `write` produces, and returns its length. It holds one part in memory.
    pub(super) fn put(&self, name: &str, write: impl FnOnce(Put<'_>) -> io::Result<()>) -> io::Result<u64> {
        let key = self.key(name);
        let credentials = Some(&self.credentials);
        let create = self.bucket.create_multipart_upload(credentials, &key);
        let created = self.send(Method::POST, &create, None, Bytes::new())?;
        let created = parse(&created, CreateMultipartUpload::parse_response)?;
        self.put_parts(&key, created.upload_id(), write).inspect_err(|_| {
            let abort = self.bucket.abort_multipart_upload(credentials, &key, created.upload_id());
            drop(self.send(Method::DELETE, &abort, None, Bytes::new()));
        })
    }

    fn put_parts(
        &self,
        key: &str,
        upload: &str,
        write: impl FnOnce(Put<'_>) -> io::Result<()>,
    ) -> io::Result<u64> {
        let mut part = Vec::new();
        let mut tags = Vec::<String>::new();
        let mut length_bytes = 0;
        let send = |part: Vec<u8>, tags: &mut Vec<String>| {
            let digest = STANDARD.encode(Md5::digest(&part));
            let mut action =
                self.bucket.upload_part(Some(&self.credentials), key, tags.len() as u16 + 1, upload);
            action.headers_mut().insert("content-md5", digest.clone());
            let response = self.send(Method::PUT, &action, Some(("content-md5", &digest)), part.into())?;
            header_text(&response, header::ETAG).map(|tag| tags.push(tag.to_owned()))
        };
        write(&mut |mut chunk| {
            length_bytes += chunk.len() as u64;
            // Some stores require that all parts but the last have one size.
            loop {
                let room = (PART_BYTES << (tags.len() / PARTS_PER_SIZE)) - part.len();
                let (head, rest) = chunk.split_at(room.min(chunk.len()));
                part.extend_from_slice(head);
                if rest.is_empty() {
                    return Ok(());
                }
                send(std::mem::take(&mut part), &mut tags)?;
                chunk = rest;
            }
        })?;
        send(part, &mut tags)?;
        let tags = tags.iter().map(String::as_str);
        let complete = self.bucket.complete_multipart_upload(Some(&self.credentials), key, upload, tags);
        let response = self.send(Method::POST, &complete, None, complete.clone().body().into())?;
        // This call can fail after its status 200.
        parse(&response, CompleteMultipartUploadResponse::parse).map(|_| length_bytes)
    }

    /// An object that is downloaded as it is read.
    pub(crate) fn object(&self, name: &str) -> io::Result<Object<'_>> {
        let key = self.key(name);
        let first = self.get(&key, 0)?;
        let length =
            header_text(&first, header::CONTENT_RANGE)?.rsplit('/').next().and_then(|it| it.parse().ok());
        let length_bytes =
            length.ok_or_else(|| io::Error::other("the store does not state the object's length"))?;
        Ok(Object { store: self, key, length_bytes, window: RefCell::new((0, first.into_body())) })
    }

    fn get(&self, key: &str, offset: u64) -> io::Result<Response<Bytes>> {
        let range = format!("bytes={offset}-{}", offset + PART_BYTES as u64 - 1);
        let get = self.bucket.get_object(Some(&self.credentials), key);
        self.send(Method::GET, &get, Some(("range", &range)), Bytes::new())
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Makes a request. A status other than success is an error.
    fn send<'a>(
        &self,
        method: Method,
        action: &impl S3Action<'a>,
        extra: Option<(&str, &str)>,
        body: Bytes,
    ) -> io::Result<Response<Bytes>> {
        let uri: Uri = action.sign(SIGNATURE_LIFETIME).as_str().parse().map_err(io::Error::other)?;
        let host = uri.authority().map_or("", |authority| authority.as_str());
        let mut request =
            Request::builder().method(method).uri(uri.path_and_query().map_or("/", |it| it.as_str()));
        for (name, value) in
            [("host", host), ("content-length", &body.len().to_string())].into_iter().chain(extra)
        {
            request = request.header(name, value);
        }
        let moved_bytes = if matches!(extra, Some(("range", _))) { PART_BYTES } else { body.len() };
        let limit = REQUEST_TIMEOUT + Duration::from_secs((moved_bytes / BYTES_PER_SECOND_MIN) as u64);
        let request = request.body(Full::new(body)).map_err(io::Error::other)?;
        let runtime = runtime::new()?;
        let outcome = runtime.block_on(self.exchange_patiently(&uri, request, limit));
        // A name lookup may still be blocked.
        runtime.shutdown_background();
        let response = outcome.map_err(|error| io::Error::other(format!("{host}: {error}")))?;
        if response.status().is_success() { Ok(response) } else { Err(refusal(&response)) }
    }

    async fn exchange_patiently(
        &self,
        uri: &Uri,
        request: Request<Full<Bytes>>,
        limit: Duration,
    ) -> io::Result<Response<Bytes>> {
        let attempts = async {
            let mut pauses = RETRY_PAUSES.into_iter();
            loop {
                let late =
                    |_| io::Error::other(format!("a request took more than {} seconds", limit.as_secs()));
                let outcome = timeout(limit, self.exchange(uri, request.clone())).await.map_err(late)?;
                let is_final = outcome.as_ref().is_ok_and(|response| !response.status().is_server_error());
                match pauses.next() {
                    Some(pause) if !is_final => sleep(pause).await,
                    _ => return outcome,
                }
            }
        };
        let stop = async {
            while !self.is_stopping.load(Ordering::Relaxed) {
                sleep(STOP_POLL).await;
            }
        };
        tokio::select! {
            outcome = attempts => outcome,
            () = stop => Err(stopping()),
        }
    }

    async fn exchange(&self, uri: &Uri, request: Request<Full<Bytes>>) -> io::Result<Response<Bytes>> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = uri.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let socket = TcpStream::connect((host, port)).await?;
        socket.set_nodelay(true)?;
        let stream: Stream = match &self.tls {
            Some(tls) => {
                let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
                Box::new(tls.connect(name, socket).await?)
            }
            None => Box::new(socket),
        };
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (mut sender, driver) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(driver);
        let (head, body) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, PART_BYTES).collect().await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

/// Trusts the CAs in `AWS_CA_BUNDLE`, or else those of the system.
fn connector() -> io::Result<TlsConnector> {
    let found = match variable(&["AWS_CA_BUNDLE"]) {
        Some(file) => rustls_native_certs::load_certs_from_paths(Some(Path::new(&file)), None),
        None => rustls_native_certs::load_native_certs(),
    };
    let mut roots = RootCertStore::empty();
    if roots.add_parsable_certificates(found.certs).0 == 0 {
        let cause = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
        return Err(io::Error::other(format!("found no CA for S3{cause}: set AWS_CA_BUNDLE to a PEM file")));
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()).into())
}

fn parse<T, E>(response: &Response<Bytes>, parse: impl Fn(&str) -> Result<T, E>) -> io::Result<T> {
    parse(&String::from_utf8_lossy(response.body())).map_err(|_| refusal(response))
}

fn header_text(response: &Response<Bytes>, name: header::HeaderName) -> io::Result<&str> {
    let text = response.headers().get(&name).and_then(|value| value.to_str().ok());
    text.ok_or_else(|| io::Error::other(format!("the store's response lacks the header {name}")))
}

/// The error for an unwanted response. The rest of its body may repeat the signature.
fn refusal(response: &Response<Bytes>) -> io::Error {
    let body = String::from_utf8_lossy(response.body());
    let status = response.status();
    let element = |name: &str| Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let reason = match (element("Code"), element("Message")) {
        (Some(code), message) => {
            format!("{code:.64}: {:.300}", message.unwrap_or_default().trim_end_matches('.'))
        }
        (None, _) => "this is not a response of S3".to_owned(),
    };
    let advice = match status.as_u16() {
        401 | 403 => ". Check the credentials and their permissions",
        301 | 307 | 400 => ". Check AWS_REGION and AWS_ENDPOINT_URL",
        _ => "",
    };
    io::Error::other(format!("the store answered {status} ({reason}){advice}"))
}

/// A read-only file in a bucket.
pub(crate) struct Object<'a> {
    store: &'a Store,
    key: String,
    length_bytes: u64,
    /// The latest download and its offset.
    window: RefCell<(u64, Bytes)>,
}

impl DiskFile for Object<'_> {
    fn length_bytes(&self) -> io::Result<u64> {
        Ok(self.length_bytes)
    }

    fn read_at(&self, mut offset: u64, mut bytes: &mut [u8]) -> io::Result<()> {
        let (start, window) = &mut *self.window.borrow_mut();
        while !bytes.is_empty() {
            if offset < self.length_bytes && !(*start..*start + window.len() as u64).contains(&offset) {
                *window = self.store.get(&self.key, offset)?.into_body();
                *start = offset;
            }
            let available = window.get(offset.saturating_sub(*start) as usize..).unwrap_or_default();
            let count = available.len().min(bytes.len());
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            bytes[..count].copy_from_slice(&available[..count]);
            offset += count as u64;
            bytes = &mut bytes[count..];
        }
        Ok(())
    }

    fn write_at(&mut self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}
