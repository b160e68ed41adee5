//! The connection between the embedded client and its member: HTTP/2 over a pipe in memory.
//!
//! The tasks of both ends run on the member's worker threads. The client therefore needs no runtime of its own, and
//! its calls fail when those threads end.

use std::error::Error;
use std::io;
use std::sync::{Arc, Weak};

use hyper::rt::Executor;
use hyper_util::rt::TokioIo;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use super::error::{RequestError, RequestErrorKind};
use crate::server::api::{self, Api, Listener, RequestLimits, Service, Workers};
use crate::server::client::{Connection, Login};

/// gRPC needs a URL. Nothing resolves this one.
const ADDRESS: &str = "http://embedded";

/// The capacity of the pipe in each direction.
const PIPE_BYTES: usize = 256 << 10;

/// How many bytes of one call may wait until the program reads them.
const CALL_WINDOW_BYTES: u32 = 128 << 10;

/// The largest window of HTTP/2. All calls together cannot fill it, so a watcher that is not read delays no other.
const CONNECTION_WINDOW_BYTES: u32 = i32::MAX as u32;
const _: () = assert!(RequestLimits::CALLS_CEILING * CALL_WINDOW_BYTES < CONNECTION_WINDOW_BYTES);

/// The client's end. A channel connects at its first call, and again after its connection has failed.
#[derive(Clone, Debug)]
pub(in crate::server::embed) struct Pipe {
    calls: Channel,
    /// A connection holds a limited number of streams. Watchers have their own, so that they cannot take the place
    /// that the renewal of a lease needs.
    watches: Channel,
    /// Passes the member its end of each new connection. It closes when the member stops accepting connections.
    to_member: mpsc::Sender<DuplexStream>,
}

/// The two connections of one user.
#[derive(Clone)]
pub(super) struct Connections {
    pub(super) calls: Connection,
    pub(super) watches: Connection,
}

impl Pipe {
    /// Serves `api` to the returned pipe. This must run on the runtime that accepts the member's clients.
    pub(in crate::server::embed) fn serve(api: &Arc<Api>, workers: &Arc<Workers>) -> Pipe {
        let (to_member, incoming) = mpsc::channel(1);
        let listener = Listener::InProcess(incoming);
        tokio::spawn(api::serve_on(
            listener,
            None,
            Service::Grpc,
            Arc::clone(api),
            Some(Arc::clone(workers)),
        ));

        Pipe { calls: channel(&to_member, workers), watches: channel(&to_member, workers), to_member }
    }

    /// The connections over which `login` makes its calls and its watches.
    pub(super) fn connect(&self, login: &Login) -> Connections {
        Connections {
            calls: login.over(ADDRESS, self.calls.clone()),
            watches: login.over(ADDRESS, self.watches.clone()),
        }
    }

    /// The error of a call that ended with `status`.
    pub(super) fn error(&self, status: &Status) -> RequestError {
        // A status has a source only if the connection failed, and the member gave no answer.
        if status.source().is_some() {
            return self.ended_early();
        }
        let error = RequestError::of_answer(status);
        // A stopping member tells its clients to try another member, which this client cannot do.
        let may_be_stop = matches!(error.kind(), RequestErrorKind::Unavailable | RequestErrorKind::Other);
        if may_be_stop && self.to_member.is_closed() { stopped() } else { error }
    }

    /// The error of a call that ended without an answer.
    pub(super) fn ended_early(&self) -> RequestError {
        if self.to_member.is_closed() {
            return stopped();
        }
        let message =
            "the member has ended the call: it is stopping, or has reached its limit of client connections";
        RequestError::new(RequestErrorKind::Unavailable, message)
    }
}

fn stopped() -> RequestError {
    RequestError::new(RequestErrorKind::Stopped, "the member has stopped")
}

fn channel(to_member: &mpsc::Sender<DuplexStream>, workers: &Arc<Workers>) -> Channel {
    let to_member = to_member.clone();
    Endpoint::from_static(ADDRESS)
        .executor(OnWorkers(Arc::downgrade(workers)))
        .initial_stream_window_size(CALL_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .connect_with_connector_lazy(service_fn(move |_| open(to_member.clone())))
}

async fn open(to_member: mpsc::Sender<DuplexStream>) -> io::Result<TokioIo<DuplexStream>> {
    let (client_end, member_end) = duplex(PIPE_BYTES);
    to_member.send(member_end).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
    Ok(TokioIo::new(client_end))
}

/// Runs the client's tasks on the member's workers. The reference is weak, so that a client keeps no thread alive.
#[derive(Clone)]
struct OnWorkers(Weak<Workers>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for OnWorkers {
    fn execute(&self, task: F) {
        // If the workers are gone, dropping the task fails the calls that wait for it.
        if let Some(workers) = self.0.upgrade() {
            workers.spawn(Box::pin(task));
        }
    }
}
