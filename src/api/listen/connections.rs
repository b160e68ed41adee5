//! Accepts client connections and limits their resources.
//!
//! Connections that never send a request or stop answering pings are closed. The connection limit leaves file
//! descriptors for the disk, the peers and the metrics ports. A TLS port answers plain-text clients only with
//! an error in their own protocol.
//!
//! Left out: limits per client address. One client can hold all connections.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::authority::Legal;
use super::cork::Corked;
use super::sockets::Socket;
use super::workers::{Job, Workers};
use crate::api::grpc::budget::Share;
use crate::api::{Api, Listener, RequestLimits, errors, is_grpc};
use crate::tls::refusals::{self, Ends};
use crate::tls::{self, ClientName, Credentials, Stream};

/// How much a client may send before it is told to go on: of one request, and of all on a connection.
const REQUEST_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// How many calls a client may cancel before the server has started them. Past that, the connection is closed as a
/// rapid-reset attack. The limit is above that of concurrent calls, because cancelled calls pile up while a member is paused.
const EARLY_CANCELLATIONS_MAX: usize = 10_000;

/// How long the beginning of a connection, or the header of a request in HTTP/1, may take.
const BEGINNING_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a stopping member waits for a client to read the end of its streams.
const STREAM_END_TIMEOUT: Duration = Duration::from_millis(500);

/// What HTTP/1 is for has short headers.
const HTTP1_BYTES_MAX: usize = 16 << 10;

/// More connections are closed at once.
const CONNECTIONS_MAX: u64 = 20_000;

/// Descriptors that clients cannot use: a quarter for the metrics ports, the rest for the disk and the peers.
const RESERVED_DESCRIPTORS: u64 = 256;

/// The part of that reserve which is for Raft groups. What they need beyond it is taken from the clients.
const RESERVED_FOR_GROUPS: u64 = 32;

/// Clients get this many connections even if the groups might need all descriptors.
const CONNECTIONS_MIN: u64 = 32;

/// The connection limits of a member. Metrics ports have their own, so that clients cannot lock out probes.
pub(crate) struct Limits {
    /// Each open connection holds one of [`CONNECTIONS_MAX`] permits.
    clients: Arc<Semaphore>,
    metrics: Arc<Semaphore>,
    open_files: u64,
    /// The descriptors that clients and groups share.
    unreserved: u64,
    metrics_max: u64,
}

/// Raises the open-file limit as far as the system allows, and returns it.
pub(crate) fn raise_descriptor_limit() -> u64 {
    let (current, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 1024));
    if setrlimit(Resource::RLIMIT_NOFILE, most, most).is_ok() { most } else { current }
}

impl Limits {
    /// Divides the open-file limit.
    pub(crate) fn of_process(workers: Option<&Workers>) -> Limits {
        let open_files = raise_descriptor_limit();
        let reserved = RESERVED_DESCRIPTORS.min(open_files.div_ceil(2));
        // An eighth of the reserve is for the workers. The rest of their descriptors is taken from the clients.
        let unreserved =
            open_files - reserved - workers.map_or(0, Workers::descriptors).saturating_sub(reserved / 8);
        let permits = || Arc::new(Semaphore::new(CONNECTIONS_MAX as usize));
        Limits { clients: permits(), metrics: permits(), open_files, unreserved, metrics_max: reserved / 4 }
    }

    /// Waits until no connection is open.
    pub(crate) async fn all_closed(&self) {
        for permits in [&self.clients, &self.metrics] {
            drop(permits.acquire_many(CONNECTIONS_MAX as u32).await);
        }
    }
}

impl Api {
    /// The limit on client connections. It follows the groups that this member runs or is about to start.
    fn clients_max(&self) -> u64 {
        let (Limits { open_files, unreserved, .. }, engine) = (&self.connections, self.client.engine());
        let mut needed = engine.descriptors(*open_files);
        if let Some(shards) = &self.shards {
            let (running, own) = (shards.replicas(), self.client.raft_status().id);
            let listed = shards.map().map_or(0, |map| map.groups_at(own).count()) as u64;
            let starting = listed.saturating_sub(running.len() as u64);
            needed += running.values().map(|client| client.engine().descriptors(*open_files)).sum::<u64>();
            needed += starting * engine.shared_among(listed.max(1)).descriptors(*open_files);
        }
        let left = unreserved.saturating_sub(needed.saturating_sub(RESERVED_FOR_GROUPS));
        left.clamp(CONNECTIONS_MIN.min(*unreserved), CONNECTIONS_MAX)
    }

    /// Returns a permit for a new connection, or logs that there is none.
    fn admit_connection(&self, service: Service, ends: Option<Ends>) -> Option<OwnedSemaphorePermit> {
        let (permits, max, kind) = match service {
            Service::Watching => (&self.connections.metrics, self.connections.metrics_max, "metrics"),
            _ => (&self.connections.clients, self.clients_max(), "client"),
        };
        let permit = Arc::clone(permits).try_acquire_owned().ok();
        let permit = permit.filter(|_| CONNECTIONS_MAX - permits.available_permits() as u64 <= max);
        if permit.is_none() {
            let remedy = match (service, max) {
                (Service::Watching, _) => "Look for a probe or scraper that leaks connections",
                (_, CONNECTIONS_MAX) => {
                    "Spread the clients over more members, or look for a client that leaks connections"
                }
                _ => "Raise the open-file limit (ulimit -n), or look for a client that leaks connections",
            };
            refusals::log(ends, &format_args!("the limit of {max} {kind} connections is reached"), remedy);
        }
        permit
    }
}

/// The settings of a listening port.
#[derive(Clone, Default)]
pub struct Port {
    /// The TLS credentials. `None` means plain text.
    pub credentials: Option<Arc<Credentials>>,
    /// Whether the port serves only metrics, health checks and the status page.
    pub is_for_watching: bool,
}

/// What a connection may be used for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    All,
    Grpc,
    Http,
    /// Metrics, health checks and the status page.
    Watching,
    /// Every request gets the error that the port requires TLS.
    Nothing,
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
    listener: Listener,
    credentials: Option<Arc<Credentials>>,
    service: Service,
    api: Arc<Api>,
    workers: Option<Arc<Workers>>,
) {
    let spawn = |job: Job| match &workers {
        Some(workers) => workers.spawn(job),
        None => drop(tokio::spawn(job)),
    };
    api.await_first_leader();
    let linked = Arc::clone(&api);
    spawn(Box::pin(async move { linked.start_links() }));
    let server = Arc::new(http_server(api.intake.limits));
    let mut closing = api.closing.subscribe();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = closing.wait_for(|closes| *closes) => return,
        };
        let Ok((socket, ends)) = accepted else {
            // The system is out of something, which others may give back meanwhile.
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        // A client that is turned away asks another member.
        let Some(permit) = api.admit_connection(service, ends) else { continue };
        let (server, api, credentials) = (Arc::clone(&server), Arc::clone(&api), credentials.clone());
        spawn(Box::pin(async move {
            let opening = open(socket, ends, credentials.as_deref(), service);
            if let Ok(Ok(opened)) = timeout(BEGINNING_TIMEOUT, opening).await {
                talk(&server, opened, &api).await;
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
    let name = certificate.as_ref().filter(|_| credentials.names_users).and_then(ClientName::of);
    Ok(Opened { stream, service, uses_tls: true, name })
}

fn only_grpc() -> http::Response<Body> {
    let text = "this port serves only gRPC: use an address from --listen-client-http-urls\n";
    let mut response = http::Response::new(Body::new(text.to_owned()));
    *response.status_mut() = http::StatusCode::NOT_FOUND;
    response
}

fn only_http() -> http::Response<Body> {
    Status::unimplemented("this port serves only HTTP: use an address from --listen-client-urls").into_http()
}

async fn talk(server: &auto::Builder<TokioExecutor>, opened: Opened, api: &Arc<Api>) {
    let Opened { stream, service, uses_tls, name } = opened;
    let share = Share::of(&api.intake.budget);
    let answer = service_fn(|mut request: http::Request<_>| {
        request.extensions_mut().insert(Arc::clone(&share));
        if uses_tls {
            request.extensions_mut().insert(http::uri::Scheme::HTTPS);
        }
        if let Some(name) = &name {
            request.extensions_mut().insert(name.clone());
        }
        let api = Arc::clone(api);
        async move {
            Ok::<_, Infallible>(match service {
                Service::Grpc if !is_grpc(&request) => only_grpc(),
                Service::Http if is_grpc(&request) => only_http(),
                Service::All | Service::Grpc | Service::Http => api.answer(request).await,
                Service::Watching => Box::pin(api.page(&request)).await,
                Service::Nothing => errors::speaks_tls(&request),
            })
        }
    });
    let stream = Corked::new(stream);
    let mut connection = pin!(server.serve_connection(TokioIo::new(Legal::new(stream.clone())), answer));
    let mut closing = api.closing.subscribe();
    tokio::select! {
        () = stream.drive(connection.as_mut()) => return,
        _ = closing.wait_for(|closes| *closes) => {}
    }
    // What is under way is answered, and the client is told to ask somebody else from now on.
    connection.as_mut().graceful_shutdown();
    while timeout(STREAM_END_TIMEOUT, stream.drive(connection.as_mut())).await.is_err()
        && !share.has_only_ended_streams()
    {}
}
