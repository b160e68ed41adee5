//! Connects to the client port of a member of another cluster.

use std::error::Error;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use crate::server::client::{
    Connection, Dialer, LinkAccess, LinkTlsError, Token, UserFile, UserFileError, call, call_streaming,
    cause, is_denied,
};
use crate::server::outside::{Boundary, Panicked, Responses};
use crate::server::proto::dkv::{Hello, PullRequest, Pulled};
use crate::server::proto::method;

/// How long the other end may be silent, while connecting or later.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The bytes that may be in flight on a link. They bound its throughput per round trip.
const WINDOW_BYTES: u32 = 8 << 20;

/// More than any batch.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// More than the prefixes and links of any cluster take in a `Hello`.
const HELLO_BYTES_MAX: usize = 64 << 10;

/// How much of the other end's error message is kept.
const MESSAGE_CHARS_MAX: usize = 240;

/// Why a member of another cluster is of no use.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RemoteError {
    #[error("https needs `dkv serve --geo-trusted-ca-file` on every member of this cluster")]
    NoAuthority,
    #[error(transparent)]
    Credentials(#[from] LinkTlsError),
    #[error(transparent)]
    UserFile(#[from] UserFileError),
    #[error(
        "{0}: a link needs a user with the role root in the other cluster, from `dkv serve --geo-user-file` or \
         --geo-cert-file on every member of this cluster"
    )]
    Denied(String),
    /// A failure that may pass, or that another member may not have.
    #[error("{0}")]
    Connection(String),
    #[error("no answer for {} s", SILENCE_MAX.as_secs())]
    Silent,
    #[error("the server cannot link clusters: it is etcd, dkv 0.1.0 or another program")]
    Unsupported,
    /// The reason why the other cluster refuses.
    #[error("{0}")]
    Refused(String),
}

impl From<Status> for RemoteError {
    fn from(status: Status) -> RemoteError {
        let message =
            status.message().chars().filter(|one| !one.is_control()).take(MESSAGE_CHARS_MAX).collect();
        match status.source() {
            Some(source) => RemoteError::Connection(cause(source)),
            None if is_denied(&status) => RemoteError::Denied(message),
            None if status.code() == Code::Unimplemented => RemoteError::Unsupported,
            None if status.code() == Code::FailedPrecondition => RemoteError::Refused(message),
            None => RemoteError::Connection(message),
        }
    }
}

/// Gives up on `work` after [`SILENCE_MAX`].
pub(super) async fn in_time<T, E: Into<RemoteError>>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, RemoteError> {
    timeout(SILENCE_MAX, work).await.map_err(|_| RemoteError::Silent)?.map_err(Into::into)
}

impl From<tonic::transport::Error> for RemoteError {
    fn from(error: tonic::transport::Error) -> RemoteError {
        RemoteError::Connection(cause(&error))
    }
}

impl From<Panicked> for RemoteError {
    fn from(panic: Panicked) -> RemoteError {
        RemoteError::Connection(panic.to_string())
    }
}

/// A connection to a member of another cluster. It keeps its own token, because each login reads the user file again.
pub(super) struct Remote {
    boundary: Boundary,
    connection: Connection,
    user: Option<UserFile>,
    token: Token,
}

impl Remote {
    pub(super) async fn connect(url: &str, access: &LinkAccess) -> Result<Remote, RemoteError> {
        let mut config = None;
        if url.starts_with("https://") {
            let tls = access.tls.clone().ok_or(RemoteError::NoAuthority)?;
            let read = spawn_blocking(move || tls.config()).await;
            config = Some(read.map_err(|error| RemoteError::Connection(error.to_string()))??);
        }
        let endpoint =
            Dialer::new(url, config).map_err(|error| RemoteError::Connection(error.to_string()))?;
        let boundary = Boundary::new("a link");
        let endpoint = endpoint.with(|http2| {
            http2
                .executor(boundary.clone())
                .initial_stream_window_size(WINDOW_BYTES)
                .initial_connection_window_size(WINDOW_BYTES)
        });
        let channel = in_time(boundary.call(endpoint.connect())).await??;
        let connection = Connection::from(channel).with_response_limit(MESSAGE_BYTES_MAX);
        let mut remote = Remote { boundary, connection, user: access.user.clone(), token: Token::default() };
        remote.log_in().await.map(|()| remote)
    }

    async fn log_in(&mut self) -> Result<(), RemoteError> {
        let Some(user) = self.user.clone() else { return Ok(()) };
        let read = spawn_blocking(move || user.read()).await;
        let user = read.map_err(|error| RemoteError::Connection(error.to_string()))??;
        self.token = in_time(self.boundary.call(self.connection.authenticate(&user))).await??;
        Ok(())
    }

    fn with_token<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.token.add_to(request.metadata_mut());
        request
    }

    pub(super) async fn hello(&mut self) -> Result<Hello, RemoteError> {
        let connection = self.connection.clone().with_response_limit(HELLO_BYTES_MAX);
        let hello = call::<(), _>(connection, method::geo::HELLO, self.with_token(()));
        Ok(in_time(self.boundary.call(hello)).await??)
    }

    /// Opens a stream of batches. The token may have expired during an earlier stream.
    pub(super) async fn pull(&mut self, request: PullRequest) -> Result<Responses<Pulled>, RemoteError> {
        match self.try_pull(request.clone()).await {
            Err(RemoteError::Denied(_)) if self.user.is_some() => self.log_in().await?,
            opened => return opened,
        }
        self.try_pull(request).await
    }

    async fn try_pull(&self, request: PullRequest) -> Result<Responses<Pulled>, RemoteError> {
        let opening = call_streaming(self.connection.clone(), method::geo::PULL, self.with_token(request));
        in_time(self.boundary.open(opening)).await
    }
}
