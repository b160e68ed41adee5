//! Accepts client connections, and serves HTTP on them.
//!
//! Connections that never send a request or stop answering pings are closed. A TLS port answers plain-text clients only
//! with an error in their own protocol.

use std::future::ready;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::authority::Legal;
use super::cork::Corked;
use super::sockets::{Listener, Socket};
use super::workers::{Job, Workers};
use super::{Answer, Api, Service};
use crate::server::api::grpc::budget::Share;
use crate::server::api::grpc::{Remote, RequestBody, is_grpc};
use crate::server::api::limits::RequestLimits;
use crate::server::api::web::response::{TEXT, text};
use crate::server::tls::refusals::{self, Ends};
use crate::server::tls::{self, ClientName, Credentials, Stream};

/// The flow-control windows of one request and of a connection.
const REQUEST_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// How many calls a client may cancel before the server has started them. Past that, the connection is closed as a
/// rapid-reset attack. The limit is above that of concurrent calls, because cancelled calls pile up while a member is paused.
const EARLY_CANCELLATIONS_MAX: usize = 10_000;

/// How long the beginning of a connection, or the header of a request in HTTP/1, may take.
const BEGINNING_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a stopping member waits for a client to read the end of its streams.
const STREAM_END_TIMEOUT: Duration = Duration::from_millis(500);

/// The limit on the headers of a request in HTTP/1.
const HTTP1_BYTES_MAX: usize = 16 << 10;

/// The settings of a listening port.
#[derive(Clone, Default)]
pub struct Port {
    /// The TLS credentials. `None` means plain text.
    pub credentials: Option<Arc<Credentials>>,
    /// Whether the port serves only metrics, health checks and the status page.
    pub is_for_watching: bool,
}

/// A connection after its TLS handshake, if it has one.
struct Opened {
    stream: Stream,
    service: Service,
    uses_tls: bool,
    name: Option<ClientName>,
}

/// Serves connections until the API [closes](Api::close) or the task is dropped.
pub async fn serve(listener: TcpListener, port: Port, api: Arc<Api>) {
    let service = if port.is_for_watching { Service::Watching } else { Service::All };
    serve_on(Listener::Tcp(listener), port.credentials, service, api, None).await;
}

pub(crate) fn http_server(limits: RequestLimits) -> auto::Builder<TokioExecutor> {
    let pings = !limits.keepalive_interval.is_zero() && !limits.keepalive_timeout.is_zero();
    let mut server = auto::Builder::new(TokioExecutor::new());
    server
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(BEGINNING_TIMEOUT)
        .max_buf_size(HTTP1_BYTES_MAX);
    server
        .http2()
        // `dkv doctor` compares clocks by this header.
        .auto_date_header(true)
        .timer(TokioTimer::new())
        .keep_alive_interval(pings.then_some(limits.keepalive_interval))
        .keep_alive_timeout(limits.keepalive_timeout)
        .max_concurrent_streams(limits.calls)
        .max_pending_accept_reset_streams(EARLY_CANCELLATIONS_MAX)
        .initial_stream_window_size(REQUEST_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    server
}

/// As [`serve`], for any kind of socket and service. With `workers`, this task only accepts.
pub(crate) async fn serve_on(
    mut listener: Listener,
    credentials: Option<Arc<Credentials>>,
    service: Service,
    api: Arc<Api>,
    workers: Option<Arc<Workers>>,
) {
    let spawn = |job: Job| match &workers {
        Some(workers) => workers.spawn(job),
        None => drop(tokio::spawn(job)),
    };
    api.router.member.await_first_leader();
    let geo = Arc::clone(&api.router.geo);
    spawn(Box::pin(async move { geo.start_links() }));
    let takeover = Arc::clone(&api.router.takeover);
    spawn(Box::pin(async move { takeover.start_tasks() }));
    let router = Arc::clone(&api.router);
    spawn(Box::pin(async move { router.limits.start_logging() }));
    let server = Arc::new(http_server(api.router.intake.limits));
    let mut closing = api.router.member.closing.subscribe();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = closing.wait_for(|closes| *closes) => return,
        };
        let Ok((socket, ends)) = accepted else {
            // The system is out of descriptors or memory, which may pass.
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        // A client that is turned away asks another member.
        let Some(permit) = api.connections.admit(&api.router, service, ends) else { continue };
        let server = Arc::clone(&server);
        let api = Arc::clone(&api);
        let credentials = credentials.clone();
        spawn(Box::pin(async move {
            let opening = open(socket, ends, credentials.as_deref(), service);
            if let Ok(Ok(opened)) = timeout(BEGINNING_TIMEOUT, opening).await {
                serve_connection(&server, opened, ends, &api).await;
            }
            drop(permit);
        }));
    }
}

/// Performs the TLS handshake, if the port has credentials.
async fn open(
    socket: Socket,
    ends: Option<Ends>,
    credentials: Option<&Credentials>,
    service: Service,
) -> io::Result<Opened> {
    let stream = socket.register()?;
    let Some(credentials) = credentials else {
        return Ok(Opened { stream, service, uses_tls: false, name: None });
    };
    // The buffer keeps the first byte. Later reads bypass it.
    let mut stream = Box::new(BufReader::with_capacity(1, stream));
    if *stream.fill_buf().await?.first().ok_or(io::ErrorKind::UnexpectedEof)? != tls::HANDSHAKE {
        if credentials.allows_plain_text {
            return Ok(Opened { stream, service, uses_tls: false, name: None });
        }
        refusals::log_plain_text(ends);
        return Ok(Opened { stream, service: Service::Nothing, uses_tls: false, name: None });
    }
    let (stream, certificate) = credentials.accept_on(ends, stream).await?;
    let name = match &certificate {
        Some(certificate) if credentials.names_users => ClientName::of(certificate),
        _ => None,
    };
    Ok(Opened { stream, service, uses_tls: true, name })
}

fn only_grpc() -> http::Response<Body> {
    text(
        StatusCode::NOT_FOUND,
        TEXT,
        "this port serves only gRPC: use an address from --listen-client-http-urls\n",
    )
}

/// The response to plain text at a TLS port. gRPC clients do not retry this code.
fn requires_tls<B>(request: &http::Request<B>) -> http::Response<Body> {
    let reason = "this port requires TLS: use an https:// endpoint and pass the CA with --cacert";
    if is_grpc(request) {
        return Status::failed_precondition(reason).into_http();
    }
    text(StatusCode::BAD_REQUEST, TEXT, format!("{reason}\n"))
}

fn only_http() -> http::Response<Body> {
    Status::unimplemented("this port serves only HTTP: use an address from --listen-client-urls").into_http()
}

/// hyper moves the future of a response several times on its way into a task, so all of it is in one box.
fn answer(api: Arc<Api>, service: Service, request: http::Request<RequestBody>) -> Answer {
    let at_once = |response| -> Answer { Box::pin(ready(Ok(response))) };
    match service {
        Service::Grpc if !is_grpc(&request) => at_once(only_grpc()),
        Service::Http if is_grpc(&request) => at_once(only_http()),
        Service::All | Service::Grpc | Service::Http => api.answer(request),
        Service::Watching => Box::pin(async move { Ok(api.web.page(&request).await) }),
        Service::Nothing => at_once(requires_tls(&request)),
    }
}

async fn serve_connection(
    server: &auto::Builder<TokioExecutor>,
    opened: Opened,
    ends: Option<Ends>,
    api: &Arc<Api>,
) {
    let Opened { stream, service, uses_tls, name } = opened;
    let remote = Remote::new(ends.map(|ends| ends.remote), uses_tls, name);
    let share = Share::of_client(&api.router.intake.budget, remote);
    let answer = service_fn(|request: http::Request<Incoming>| {
        let request = request.map(|frames| RequestBody::received(Arc::clone(&share), frames));
        answer(Arc::clone(api), service, request)
    });
    let stream = Corked::new(stream);
    let mut connection = pin!(server.serve_connection(TokioIo::new(Legal::new(stream.clone())), answer));
    let mut closing = api.router.member.closing.subscribe();
    tokio::select! {
        () = stream.drive(connection.as_mut()) => return,
        _ = closing.wait_for(|closes| *closes) => {}
    }
    // Calls in progress are answered, and the client is told to use another member.
    connection.as_mut().graceful_shutdown();
    while timeout(STREAM_END_TIMEOUT, stream.drive(connection.as_mut())).await.is_err()
        && !share.has_only_ended_streams()
    {}
}
