//! One request, and its exchange with a member over a connection of its own.

use std::error::Error;
use std::fmt;

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use prost::bytes::Bytes;
use prost_reflect::DynamicMessage;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::kit::generated;

/// The bytes before each gRPC message: a flag and a length.
pub(super) const PREFIX_BYTES: usize = 5;

/// The most of a response's body that is kept.
const KEPT_BYTES: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) is_http2: bool,
    pub(super) verb: Method,
    pub(super) path: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) grpc: Option<Status>,
    pub(super) body: Vec<u8>,
}

/// A gRPC message with its prefix.
pub(super) fn framed(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("the message is short");
    [&[0][..], &length.to_be_bytes(), message].concat()
}

impl Request {
    pub(super) fn http(verb: Method, path: String, body: Vec<u8>) -> Request {
        Request { is_http2: false, verb, path, headers: HeaderMap::new(), body: body.into() }
    }

    pub(super) fn grpc(path: &str, body: Vec<u8>) -> Request {
        let mut request = Request { is_http2: true, ..Request::http(Method::POST, path.to_owned(), body) };
        request.set("content-type", "application/grpc");
        request
    }

    /// Sets a header. The value loses the bytes that HTTP forbids.
    pub(super) fn set(&mut self, name: &str, value: impl AsRef<[u8]>) {
        let allowed = value.as_ref().iter().copied().filter(|byte| *byte >= b' ' && *byte != 0x7f);
        let value = HeaderValue::from_bytes(&Vec::from_iter(allowed)).expect("the bytes are allowed");
        self.headers.insert(HeaderName::try_from(name).expect("the name is valid"), value);
    }

    /// Sends the request, and reads the response to its end. Of a stream of events it reads only the beginning.
    pub(super) async fn send(&self, address: &str) -> Result<Response, Box<dyn Error + Send + Sync>> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let socket = TokioIo::new(socket);
        let uri = if self.is_http2 { format!("http://{address}{}", self.path) } else { self.path.clone() };
        let builder = http::Request::builder().method(self.verb.clone()).uri(uri);
        let mut request = builder.body(Full::new(self.body.clone()))?;
        request.headers_mut().clone_from(&self.headers);

        // Dropping the set closes the connection.
        let mut driver = JoinSet::new();
        let response = if self.is_http2 {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), socket).await?;
            driver.spawn(connection);
            sender.send_request(request).await?
        } else {
            request.headers_mut().entry("host").or_insert(address.parse()?);
            let (mut sender, connection) = http1::handshake(socket).await?;
            driver.spawn(connection);
            sender.send_request(request).await?
        };

        let (head, mut body) = response.into_parts();
        let kind = head.headers.get("content-type");
        let is_endless = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"));
        let grpc = Status::from_header_map(&head.headers);
        let mut response = Response { status: head.status, grpc, body: Vec::new() };
        while let Some(frame) = body.frame().await {
            let frame = frame?;
            if let Some(trailers) = frame.trailers_ref() {
                response.grpc = Status::from_header_map(trailers);
            }
            if let Some(data) = frame.data_ref().filter(|_| response.body.len() < KEPT_BYTES) {
                response.body.extend_from_slice(data);
            }
            if is_endless {
                break;
            }
        }
        Ok(response)
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = if self.is_http2 { "HTTP/2" } else { "HTTP/1.1" };
        write!(f, "{} {:.200} {version}", self.verb, self.path)?;
        for (name, value) in &self.headers {
            write!(f, "\n  {name}: {}", abridged(value.as_bytes()))?;
        }
        write!(f, "\n  {} bytes: {}", self.body.len(), abridged(&self.body))
    }
}

/// The start of some bytes, escaped. A long run of one byte becomes its count.
fn abridged(bytes: &[u8]) -> String {
    let mut text = String::new();
    for run in bytes.chunk_by(|a, b| a == b).take(600) {
        match run.len() {
            count @ 9.. => text += &format!("({count} times {})", run[0].escape_ascii()),
            _ => text += &run.escape_ascii().to_string(),
        }
    }
    text
}

impl Response {
    /// Whether the member has carried the request out. A stream counts if it has had a message before its deadline.
    pub(super) fn is_success(&self) -> bool {
        let is_ok = |status: &Status| status.code() == Code::Ok || !self.body.is_empty();
        self.status.is_success() && self.grpc.as_ref().is_none_or(is_ok)
    }

    /// Whether the member has found no handler for the path.
    pub(super) fn is_unrouted(&self) -> bool {
        match &self.grpc {
            Some(status) => status.message().starts_with("dkv does not implement /"),
            None => self.status == StatusCode::NOT_FOUND && self.body.windows(9).any(|it| it == b"Not Found"),
        }
    }
}

/// Makes well-formed gRPC calls, with messages in JSON.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) address: String,
    pub(super) token: Option<String>,
}

impl Client {
    pub(super) fn new(address: &str) -> Client {
        Client { address: address.to_owned(), token: None }
    }

    /// Calls a method such as `etcdserverpb.KV/Put`.
    pub(super) async fn call(&self, method: &str, message: Value) -> Result<Value, String> {
        let path = format!("/{method}");
        let descriptor = generated::method(&path).expect("the method exists");
        let message = DynamicMessage::deserialize(descriptor.input(), message).expect("the fields exist");
        let mut request = Request::grpc(&path, framed(&message.encode_to_vec()));
        request.set("grpc-timeout", "10S");
        if let Some(token) = &self.token {
            request.set("token", token);
        }
        let response = request.send(&self.address).await.map_err(|error| format!("{method}: {error}"))?;
        let Some(bytes) = response.body.get(PREFIX_BYTES..) else {
            return Err(format!("{method}: {:?}", response.grpc));
        };
        let reply = DynamicMessage::decode(descriptor.output(), bytes).map_err(|error| error.to_string())?;
        Ok(serde_json::to_value(reply).expect("the reply has a form in JSON"))
    }
}
