//! Answers on a client port while the member's start takes long. Requests fail with the reason.
//!
//! This runs on a worker, because the member's own thread blocks while it loads the store.

use std::convert::Infallible;
use std::future::ready;
use std::io::{self, Cursor};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;

use super::connections::{HTTP2_START, open, requires_tls};
use super::sockets::{Listener, Socket};
use super::workers::Workers;
use super::{BEGINNING_TIMEOUT, HEADER_BYTES_MAX, Service};
use crate::server::api::grpc::is_grpc;
use crate::server::api::web::response::{JSON, TEXT, text};
use crate::server::proto::method;
use crate::server::tls::refusals::Ends;
use crate::server::tls::{Credentials, Stream};

/// During a shorter start, connections wait in the kernel and are then served.
const DELAY: Duration = Duration::from_secs(3);

/// The pause after `accept` fails.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

const CONNECTIONS_MAX: usize = 64;

/// The sizes of HTTP/2's preface and of a frame's header, and the type of the frame that begins a request.
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS_FRAME: u8 = 1;

/// Says what the start waits for now.
pub(crate) type Reason = Arc<dyn Fn() -> String + Send + Sync>;

/// Answers on a port until it is dropped.
pub(crate) struct StartingPort {
    /// The worker copies this only after the delay, so a start that fails sooner frees the port at once.
    _descriptor: Arc<OwnedFd>,
    _end: oneshot::Sender<()>,
}

impl StartingPort {
    pub(crate) fn open(
        listener: &Listener,
        credentials: Option<Arc<Credentials>>,
        reason: Reason,
        workers: &Workers,
    ) -> io::Result<StartingPort> {
        let (descriptor, is_unix) = match listener {
            Listener::Tcp(listener) => (listener.as_fd(), false),
            Listener::Unix(listener) => (listener.as_fd(), true),
            Listener::InProcess(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
        let descriptor = Arc::new(descriptor.try_clone_to_owned()?);
        let shared = Arc::downgrade(&descriptor);
        let (end, ended) = oneshot::channel();
        workers.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                _ = ended => {}
                Err(error) = accept(shared, is_unix, credentials, reason) => {
                    tracing::warn!("cannot answer clients during the start: {error}");
                }
            }
        }));
        Ok(StartingPort { _descriptor: descriptor, _end: end })
    }
}

async fn accept(
    descriptor: Weak<OwnedFd>,
    is_unix: bool,
    credentials: Option<Arc<Credentials>>,
    reason: Reason,
) -> io::Result<()> {
    sleep(DELAY).await;
    let Some(descriptor) = descriptor.upgrade().map(|shared| shared.try_clone()) else { return Ok(()) };
    let mut listener = if is_unix {
        Listener::Unix(UnixListener::from_std(descriptor?.into())?)
    } else {
        Listener::Tcp(TcpListener::from_std(descriptor?.into())?)
    };
    let mut connections = JoinSet::new();
    loop {
        if connections.len() == CONNECTIONS_MAX {
            connections.join_next().await;
        }
        match listener.accept().await {
            Ok((socket, ends)) => {
                let connection = serve(socket, ends, credentials.clone(), Arc::clone(&reason));
                connections.spawn(timeout(BEGINNING_TIMEOUT, connection));
            }
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn serve(
    socket: Socket,
    ends: Option<Ends>,
    credentials: Option<Arc<Credentials>>,
    reason: Reason,
) -> io::Result<()> {
    let (stream, _closer) = socket.register()?;
    let opened = open(stream, ends, credentials.as_deref(), Service::All).await?;
    let mut stream = opened.stream;
    let answer = |request: &Request<()>| match opened.service {
        Service::Nothing => requires_tls(request),
        _ => unavailable(request, &reason()),
    };

    let mut start = Vec::new();
    read_up_to(&mut stream, &mut start, HTTP2_START.len()).await?;
    if start == HTTP2_START {
        read_until_request(&mut stream, &mut start).await?;
        return serve_http2(replay(start, stream), answer).await.map_err(io::Error::other);
    }
    let service = service_fn(|request: Request<_>| ready(Ok::<_, Infallible>(answer(&request.map(drop)))));
    let stream = TokioIo::new(replay(start, stream));
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).half_close(true).max_buf_size(HEADER_BYTES_MAX);
    builder.serve_connection(stream, service).await.map_err(io::Error::other)
}

fn unavailable(request: &Request<()>, reason: &str) -> Response<Body> {
    if is_grpc(request) {
        Status::unavailable(reason).into_http()
    } else if request.uri().path() == "/health" {
        let health = serde_json::json!({ "health": "false", "reason": reason });
        text(StatusCode::SERVICE_UNAVAILABLE, JSON, health.to_string())
    } else {
        text(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{reason}\n"))
    }
}

/// Appends to `bytes` until it has this length.
async fn read_up_to(stream: &mut Stream, bytes: &mut Vec<u8>, length: usize) -> io::Result<()> {
    if length > HEADER_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let filled = bytes.len();
    bytes.resize(length, 0);
    stream.read_exact(&mut bytes[filled..]).await.map(drop)
}

/// Reads until the client begins a request, and sends nothing.
///
/// gRPC's libraries use a connection only after the server's settings. If they got those, they would send a share of their
/// calls here, although other members serve.
async fn read_until_request(stream: &mut Stream, bytes: &mut Vec<u8>) -> io::Result<()> {
    let mut frame = PREFACE_BYTES;
    loop {
        read_up_to(stream, bytes, frame + FRAME_HEADER_BYTES).await?;
        if bytes[frame + 3] == HEADERS_FRAME {
            return Ok(());
        }
        let payload_bytes = u32::from_be_bytes([0, bytes[frame], bytes[frame + 1], bytes[frame + 2]]);
        frame += FRAME_HEADER_BYTES + payload_bytes as usize;
    }
}

/// The stream as it was before `start` was read from it.
fn replay(start: Vec<u8>, stream: Stream) -> impl AsyncRead + AsyncWrite + Unpin {
    let (reader, writer) = tokio::io::split(stream);
    tokio::io::join(Cursor::new(start).chain(reader), writer)
}

async fn serve_http2(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    answer: impl Fn(&Request<()>) -> Response<Body>,
) -> Result<(), h2::Error> {
    let mut builder = h2::server::Builder::new();
    builder.max_header_list_size(HEADER_BYTES_MAX as u32).max_concurrent_streams(CONNECTIONS_MAX as u32);
    let mut connection = builder.handshake(stream).await?;
    let mut unanswered = None;
    while let Some((request, mut responder)) = connection.accept().await.transpose()? {
        // The commands of releases up to 0.1.3 probe with this call, and stay with a member that gives any answer.
        if request.uri().path() == method::maintenance::STATUS {
            unanswered.replace(responder);
            continue;
        }
        let (head, body) = answer(&request.map(drop)).into_parts();
        let body = body.collect().await.unwrap_or_default().to_bytes();
        let mut sender = responder.send_response(Response::from_parts(head, ()), body.is_empty())?;
        if !body.is_empty() {
            sender.send_data(body, true)?;
        }
    }
    Ok(())
}
