//! A gRPC proxy on loopback that changes the answers of a correct server.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::{io, iter, thread};

use dkv::codec::{Wire, from_bytes, to_bytes};
use dkv::geo::{Batch, Change, Stamp};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::BodyExt;
use http_body_util::channel::{Channel as Pipe, Sender};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use prost::bytes::Bytes;
use prost::encoding::{bytes as bytes_field, string, uint64};
use prost_reflect::{DynamicMessage, ReflectMessage, Value};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt;

use super::Odd;
use crate::kit::generated::{Generator, method};

/// The messages by which a client recognises etcd's errors.
const ERRORS: &[&str] = &[
    "etcdserver: corrupt cluster",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: user name is empty",
    "etcdserver: authentication is not enabled",
    "%ff%",
];

/// What the proxy sends for one message of the server.
pub(super) enum Action {
    Send(Vec<u8>),
    /// Sends a message this many times.
    Repeat(Vec<u8>, usize),
    /// Sends bytes without the prefix of a message.
    Raw(Vec<u8>),
    /// Ends the call with these trailers.
    End(HeaderMap),
    Reset,
    Silence,
}

/// Changes the answers to the method with a path.
pub(super) trait Spoiler: Send + Sync + 'static {
    /// May return a response that replaces the server's, and has no body.
    fn head(&self, _path: &str) -> Option<(StatusCode, HeaderMap)> {
        None
    }

    fn message(&self, path: &str, message: Vec<u8>) -> Action;
}

impl<F: Fn(&str, Vec<u8>) -> Action + Send + Sync + 'static> Spoiler for F {
    fn message(&self, path: &str, message: Vec<u8>) -> Action {
        self(path, message)
    }
}

/// Dropping it closes its port and its connections.
pub(super) struct Proxy {
    pub(super) address: String,
    _running: oneshot::Sender<()>,
}

impl Proxy {
    pub(super) fn start(server: &str, spoiler: impl Spoiler) -> Proxy {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("it starts");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port is free");
        let address = listener.local_addr().expect("the socket is bound").to_string();
        let server = Endpoint::from_shared(format!("http://{server}")).expect("the address is valid");
        runtime.spawn(accept(listener, server, Arc::new(spoiler)));
        let (_running, stopped) = oneshot::channel();
        thread::spawn(move || runtime.block_on(stopped));
        Proxy { address, _running }
    }
}

async fn accept(listener: TcpListener, server: Endpoint, spoiler: Arc<dyn Spoiler>) {
    while let Ok((stream, _)) = listener.accept().await {
        drop(stream.set_nodelay(true));
        let channel = server.connect_lazy();
        let spoiler = Arc::clone(&spoiler);
        let service =
            hyper::service::service_fn(move |request| relay(request, channel.clone(), Arc::clone(&spoiler)));
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
    }
}

async fn relay(
    request: Request<Incoming>,
    server: Channel,
    spoiler: Arc<dyn Spoiler>,
) -> Result<Response<Body>, Infallible> {
    let path = request.uri().path().to_owned();
    let response = match server.oneshot(request.map(Body::new)).await {
        Ok(response) => response,
        Err(error) => return Ok(tonic::Status::unavailable(error.to_string()).into_http()),
    };
    let (mut head, body) = response.into_parts();
    if let Some(replacement) = spoiler.head(&path) {
        (head.status, head.headers) = replacement;
        return Ok(Response::from_parts(head, Body::empty()));
    }
    let (sender, piped) = Pipe::new(1);
    tokio::spawn(async move { pump(body, sender, &path, &*spoiler).await });
    Ok(Response::from_parts(head, Body::new(piped)))
}

fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}

/// Returns `None` if either side has gone.
async fn pump(
    mut body: Body,
    mut client: Sender<Bytes, io::Error>,
    path: &str,
    spoiler: &dyn Spoiler,
) -> Option<()> {
    let mut buffer = Vec::new();
    loop {
        match body.frame().await?.ok()?.into_data() {
            Ok(data) => buffer.extend_from_slice(&data),
            Err(frame) => return client.send_trailers(frame.into_trailers().ok()?).await.ok(),
        }
        while let Some(message) = take_message(&mut buffer) {
            let (bytes, count) = match spoiler.message(path, message) {
                Action::Send(message) => (framed(&message), 1),
                Action::Repeat(message, count) => (framed(&message), count),
                Action::Raw(bytes) => (bytes.into(), 1),
                Action::End(trailers) => return client.send_trailers(trailers).await.ok(),
                Action::Reset => {
                    client.abort(io::ErrorKind::ConnectionReset.into());
                    return None;
                }
                Action::Silence => pending().await,
            };
            for bytes in iter::repeat_n(bytes, count) {
                client.send_data(bytes).await.ok()?;
            }
        }
    }
}

fn take_message(buffer: &mut Vec<u8>) -> Option<Vec<u8>> {
    let [_, length @ ..] = *buffer.first_chunk::<5>()?;
    let end = 5 + u32::from_be_bytes(length) as usize;
    (buffer.len() >= end).then(|| buffer.drain(..end).skip(5).collect())
}

impl Spoiler for Odd {
    fn head(&self, path: &str) -> Option<(StatusCode, HeaderMap)> {
        let mut head = None;
        // Most oddities belong into the messages, where they reach more code.
        if self.draws().generator.random.chance(150) {
            self.sometimes(path, |generator| {
                let code = *generator.random.pick(&[200, 200, 200, 204, 301, 401, 404, 429, 503, 999]);
                let status = StatusCode::from_u16(code).expect("it has three digits");
                format!("{:?}", head.insert((status, odd_headers(generator))))
            });
        }
        head
    }

    fn message(&self, path: &str, message: Vec<u8>) -> Action {
        let mut action = None;
        self.sometimes(path, |generator| {
            let (chosen, description) = spoil(path, message.clone(), generator);
            action = Some(chosen);
            description
        });
        action.unwrap_or(Action::Send(message))
    }
}

fn odd_headers(generator: &mut Generator) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let code = if generator.random.chance(800) { generator.random.below(18) } else { generator.number() };
    headers.insert("grpc-status", code.into());
    headers.insert("grpc-message", HeaderValue::from_static(generator.random.pick::<&str>(ERRORS)));
    let names = ["grpc-status", "grpc-message", "grpc-status-details-bin", "grpc-encoding", "a-bin"];
    for name in names {
        if generator.random.chance(200) {
            let value = HeaderValue::from_bytes(&generator.bytes(4096));
            headers.insert(name, value.unwrap_or(HeaderValue::from_static("!")));
        }
    }
    headers
}

fn spoil(path: &str, message: Vec<u8>, generator: &mut Generator) -> (Action, String) {
    let (action, description) = match generator.random.below(40) {
        0 => (Action::Repeat(message, 0), "left out"),
        1 => (Action::Repeat(message, 2), "repeated"),
        2 => (Action::Repeat(message, 500), "repeated often"),
        3 => (Action::Repeat(Vec::new(), 5000), "many empty messages"),
        4 => (Action::Reset, "reset"),
        5 => (Action::Silence, "silence"),
        6 | 7 => {
            let trailers = odd_headers(generator);
            return (Action::End(trailers.clone()), format!("{trailers:?}"));
        }
        8 | 9 => {
            let flag = *generator.random.pick(&[0, 0, 1, 255]);
            let length = generator.number() as u32;
            let bytes = [&[flag][..], &length.to_be_bytes(), &message].concat();
            return (Action::Raw(bytes), format!("the flag {flag} and the length {length}"));
        }
        _ => {
            let (message, description) = spoil_content(path, &message, generator);
            return (Action::Send(message), description);
        }
    };
    (action, description.to_owned())
}

fn spoil_content(path: &str, message: &[u8], generator: &mut Generator) -> (Vec<u8>, String) {
    let Some(method) = method(path) else { return partial_success(generator) };
    let mut message = DynamicMessage::decode(method.output(), message).expect("the server is correct");
    match generator.random.below(10) {
        0 => (generator.malformed(&message), "malformed".to_owned()),
        1 => (generator.message(&method.output()).encode_to_vec(), "generated".to_owned()),
        _ => {
            let description = alter(&mut message, generator);
            (message.encode_to_vec(), description)
        }
    }
}

/// An answer of a collector, whose messages have no descriptors here.
fn partial_success(generator: &mut Generator) -> (Vec<u8>, String) {
    let rejected = generator.number();
    let mut partial = Vec::new();
    uint64::encode(1, &rejected, &mut partial);
    string::encode(2, &generator.text(1 << 20), &mut partial);
    let mut message = Vec::new();
    bytes_field::encode(1, &partial, &mut message);
    (message, format!("{rejected} rejected spans"))
}

/// Gives one field an extreme value. The rest stays correct, so the message passes most checks.
fn alter(message: &mut DynamicMessage, generator: &mut Generator) -> String {
    let mut fields = Vec::from_iter(message.descriptor().fields());
    if generator.random.chance(700) && message.fields().next().is_some() {
        fields.retain(|field| message.has_field(field));
    }
    if fields.is_empty() {
        return "unchanged".to_owned();
    }
    let field = generator.random.pick(&fields).clone();
    let name = field.name();
    if message.has_field(&field) && generator.random.chance(850) {
        let mut value = message.get_field_mut(&field);
        if let Value::List(items) = value {
            let at = generator.random.below(items.len() as u64) as usize;
            value = &mut items[at];
        }
        match value {
            Value::Message(inner) => return format!("{name}.{}", alter(inner, generator)),
            Value::Bytes(bytes) if name == "batch" => {
                let mut batch = from_bytes(&bytes[..]).expect("the server is correct");
                let description = alter_batch(&mut batch, generator);
                *bytes = to_bytes(&batch).into();
                return description;
            }
            _ => {}
        }
    }
    let donor = generator.message_with(&message.descriptor(), 1000);
    let value = donor.get_field(&field).into_owned();
    let description = match &value {
        Value::Bytes(bytes) => format!("{name} has {} bytes", bytes.len()),
        Value::List(items) => format!("{name} has {} items", items.len()),
        Value::Message(_) | Value::String(_) => format!("{name} is generated"),
        scalar => format!("{name} = {scalar:?}"),
    };
    message.set_field(&field, value);
    description
}

/// Changes a batch of a link. It still answers its request, so it reaches the log.
fn alter_batch(batch: &mut Batch, generator: &mut Generator) -> String {
    let mut description = String::new();
    for _ in 0..generator.random.between(1, 3) {
        let number = generator.number();
        let key = odd_key(batch, generator);
        let stamps = Vec::from_iter((0..generator.random.below(4)).map(|_| odd_stamp(batch, generator)));
        let part = generator.random.below(13);
        description += &format!("part {part} of the batch with {number}; ");
        match part {
            0 => batch.clock = number,
            1 => batch.acknowledged = number,
            2 => batch.next.origin = number,
            3 => batch.next.sequence = number,
            4 => batch.next.head = number,
            5 => batch.next.copying = Some(key[..].into()),
            6 => batch.copied_from = Some(key[..].into()),
            7 => batch.is_complete ^= true,
            8 => batch.frontier = from_bytes(&to_bytes(&stamps)).expect("a frontier is a list of stamps"),
            9 => {
                let gap = |stamp| from_bytes(&[to_bytes(&number), to_bytes(stamp)].concat());
                batch.gaps = stamps.iter().map(|stamp| gap(stamp).expect("it is a gap")).collect();
            }
            _ => {
                for stamp in stamps {
                    let mut change: Change = from_bytes(&[0; Change::MIN_BYTES]).expect("zeros are a change");
                    change.key = key[..].into();
                    change.version.stamp = stamp;
                    change.version.value =
                        generator.random.chance(500).then(|| generator.bytes(1 << 20).into());
                    batch.changes.push(change);
                }
                // Only a batch with news is proposed.
                batch.next.head = batch.next.head.wrapping_add(1);
            }
        }
    }
    description
}

fn odd_key(batch: &Batch, generator: &mut Generator) -> Vec<u8> {
    match generator.random.below(5) {
        0 => generator.bytes(1 << 20),
        1 | 2 => [&batch.pull.prefix[..], &generator.bytes(1 << 20)].concat(),
        _ => [&batch.pull.prefix[..], generator.random.below(3).to_string().as_bytes()].concat(),
    }
}

fn odd_stamp(batch: &Batch, generator: &mut Generator) -> Stamp {
    let times = [0, 1, batch.clock.saturating_sub(1), batch.clock, generator.number()];
    let origins = [0, batch.next.origin, batch.pull.target_origin, generator.number()];
    let mut stamp = Stamp::default();
    stamp.time = *generator.random.pick(&times);
    stamp.origin = *generator.random.pick(&origins);
    stamp
}
