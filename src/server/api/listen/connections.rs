//! Accepts client connections, and serves HTTP on them.
//!
//! A connection that ends at a limit is counted and logged. A TLS port answers plain-text clients only with an error in
//! their own protocol.

use std::future::ready;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::cork::Corked;
use super::http2::Admission;
use super::sockets::{Listener, Socket};
use super::workers::{Job, Workers};
use super::{Answer, Api, BEGINNING_TIMEOUT, Service, http1, http2};
use crate::server::api::grpc::admission::is_urgent;
use crate::server::api::grpc::budget::Share;
use crate::server::api::grpc::sender::READ_TIMEOUT;
use crate::server::api::grpc::{Remote, RequestBody, is_grpc};
use crate::server::api::observe::Closure;
use crate::server::api::web::response::{TEXT, text};
use crate::server::node::quota::Pressure;
use crate::server::tls::refusals::{self, Ends};
use crate::server::tls::{self, ClientName, Credentials, Stream};

/// How HTTP/2's preface begins. It is no method of HTTP/1.
pub(super) const HTTP2_START: &[u8] = b"PRI ";

/// How long an HTTP/1 connection may wait for its next request. A proxy does not repeat a POST that meets the end of a
/// connection, so this is longer than most proxies keep theirs.
const IDLE_TIMEOUT: Duration = Duration::from_mins(15);

/// The same at a metrics port, which has few connections and serves only requests that clients repeat.
const METRICS_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a stopping member waits for a client to read the end of its streams.
const STREAM_END_TIMEOUT: Duration = Duration::from_millis(500);

/// The time between two new connections of a member that is near its memory limit.
const PRESSED_ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// The settings of a listening port.
#[derive(Clone, Default)]
pub struct Port {
    /// The TLS credentials. `None` means plain text.
    pub credentials: Option<Arc<Credentials>>,
    /// Whether the port serves only metrics, health checks and the status page.
    pub is_for_watching: bool,
}

/// A connection after its TLS handshake, if it has one.
pub(super) struct Opened {
    pub(super) stream: Stream,
    pub(super) service: Service,
    uses_tls: bool,
    name: Option<ClientName>,
}

/// Serves connections until the API [closes](Api::close) or the task is dropped.
pub async fn serve(listener: TcpListener, port: Port, api: Arc<Api>) {
    let service = if port.is_for_watching { Service::Watching } else { Service::All };
    serve_on(Listener::Tcp(listener), port.credentials, service, api, None).await;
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
    let mut closing = api.router.member.closing.subscribe();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = closing.wait_for(|closes| *closes) => return,
        };
        let (socket, ends) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // The system is out of descriptors or memory, which may pass.
                log_failed_accept(&error);
                tokio::time::sleep(Duration::from_millis(20)).await;
                continue;
            }
        };
        // A client that is turned away asks another member.
        let Some(permit) = api.connections.admit(&api.router, service, ends) else { continue };
        let memory = api.router.member.client.memory_gauge();
        if let Some(bytes) = memory.plan().receive_buffer_bytes(api.connections.open_clients()) {
            socket.limit_received(bytes);
        }
        let is_pressed = memory.latest().pressure > Pressure::None;
        let api = Arc::clone(&api);
        let credentials = credentials.clone();
        spawn(Box::pin(async move {
            serve_socket(socket, ends, credentials.as_deref(), service, &api).await;
            drop(permit);
        }));
        // A refusal would lock out the operator too. A pause only keeps new connections from outrunning the backstop.
        if is_pressed {
            tokio::time::sleep(PRESSED_ACCEPT_PAUSE).await;
        }
    }
}

/// Serves a connection from its first byte until its socket is closed.
async fn serve_socket(
    socket: Socket,
    ends: Option<Ends>,
    credentials: Option<&Credentials>,
    service: Service,
    api: &Arc<Api>,
) {
    let Ok((stream, closer)) = socket.register() else { return };
    let opened = match timeout(BEGINNING_TIMEOUT, open(stream, ends, credentials, service)).await {
        Ok(Ok(opened)) => opened,
        // The client has left, or the handshake has logged its failure.
        Ok(Err(_)) => return,
        Err(_) => return api.router.intake.calls.closures.report(Closure::NoRequest, ends),
    };
    let Opened { stream, service, uses_tls, name } = opened;
    let remote = Remote::new(ends.map(|ends| ends.remote), uses_tls, name);
    let share = Share::of_client(&api.router.intake.budget, remote);
    let outcome = tokio::select! {
        biased;
        () = share.buffers.evicted() => Err(Closure::Memory),
        outcome = serve_connection(stream, service, &share, api) => outcome,
    };
    if let Err(closure) = outcome {
        api.router.intake.calls.closures.report(closure, ends);
    }

    let mut closing = api.router.member.closing.subscribe();
    let give_up = async {
        if !matches!(outcome, Err(Closure::Memory | Closure::Unresponsive)) {
            drop(timeout(READ_TIMEOUT, share.buffers.evicted()).await);
        }
    };
    tokio::select! {
        // If the connection is broken, the kernel has nothing left to send.
        _ = closer.close(give_up) => {}
        // A stopping member leaves the rest to the kernel.
        _ = closing.wait_for(|closes| *closes) => {}
    }
}

fn log_failed_accept(error: &io::Error) {
    let remedy = "Check the open-file limit (ulimit -n) and the machine's memory";
    if let Some((_, more)) = refusals::admit_line(None, remedy) {
        tracing::warn!("cannot accept a client's connection: {error}. {remedy}{more}");
    }
}

/// Performs the TLS handshake, if the port has credentials.
pub(super) async fn open(
    stream: Stream,
    ends: Option<Ends>,
    credentials: Option<&Credentials>,
    service: Service,
) -> io::Result<Opened> {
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
pub(super) fn requires_tls<B>(request: &http::Request<B>) -> http::Response<Body> {
    let reason = "this port requires TLS: use an https:// endpoint and pass the CA with --cacert";
    if is_grpc(request) {
        return Status::failed_precondition(reason).into_http();
    }
    text(StatusCode::BAD_REQUEST, TEXT, format!("{reason}\n"))
}

fn only_http() -> http::Response<Body> {
    Status::unimplemented("this port serves only HTTP: use an address from --listen-client-urls").into_http()
}

/// The response to a call that has found no place.
fn refusal(api: &Api, request: &http::Request<RequestBody>, error: Status) -> http::Response<()> {
    if is_grpc(request) {
        return api.router.intake.refuse_unread(request, error);
    }
    let mut response = http::Response::new(());
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    response
}

/// The future of a response is moved several times on its way into a task, so all of it is in one box.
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

/// Serves a connection until it ends, or until the member stops and has answered the calls in progress.
async fn serve_connection(
    stream: Stream,
    service: Service,
    share: &Arc<Share>,
    api: &Arc<Api>,
) -> Result<(), Closure> {
    let stream = Corked::new(stream, Arc::clone(&share.buffers));
    let (stop, stopped) = oneshot::channel();
    let mut serving = pin!(stream.drive(serve_http(&stream, service, share, api, stopped)));
    let mut closing = api.router.member.closing.subscribe();
    tokio::select! {
        outcome = &mut serving => {
            return match stream.closure() { Some(closure) => Err(closure), None => outcome.unwrap_or(Ok(())) };
        }
        _ = closing.wait_for(|closes| *closes) => {}
    }
    _ = stop.send(());
    while timeout(STREAM_END_TIMEOUT, &mut serving).await.is_err() && !share.has_only_ended_streams() {}
    Ok(())
}

/// Serves the version of HTTP that the client's first bytes have.
async fn serve_http(
    stream: &Corked,
    service: Service,
    share: &Arc<Share>,
    api: &Arc<Api>,
    mut stop: oneshot::Receiver<()>,
) -> Result<(), Closure> {
    let start = tokio::select! {
        start = timeout(BEGINNING_TIMEOUT, stream.starts_with(HTTP2_START)) => start,
        _ = &mut stop => return Ok(()),
    };
    let Ok(is_http2) = start.map_err(|_| Closure::NoRequest)? else { return Ok(()) };
    if is_http2 {
        let answer = |request: http::Request<_>| {
            let request = request.map(|frames| RequestBody::of_http2(Arc::clone(share), frames));
            match share.call(|| is_grpc(&request) && is_urgent(request.uri().path())) {
                Ok(place) => Admission::Taken(answer(Arc::clone(api), service, request), Some(place)),
                Err(error) => Admission::Refused(refusal(api, &request, error)),
            }
        };
        return http2::serve(stream, api.router.intake.limits, &share.buffers, answer, &mut stop).await;
    }
    let answer = |request: http::Request<_>| {
        let request = request.map(|frames| RequestBody::of_http1(Arc::clone(share), frames));
        answer(Arc::clone(api), service, request)
    };
    let idle_timeout = if service == Service::Watching { METRICS_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
    http1::serve(stream, idle_timeout, answer, &mut stop).await
}
