//! Asks a member for its `/status`, at its peer port or its client port.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Member;
use crate::server::http1::Connection;
use crate::server::node::member::Identity;
use crate::server::node::metadata::Listed;
use crate::server::node::monitor::report::Reporter;
use crate::server::node::tcp::Dialers;
use crate::server::node::transport::requests::member_status;
use crate::server::tls::{Credentials, HandshakeError, Stream};

/// A member that does not answer within this time is unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The limit on the size of a status.
const ANSWER_BYTES_MAX: usize = 1 << 16;

/// A member, and how it is asked.
pub struct Place {
    /// Its name.
    pub name: String,
    /// How it is asked.
    pub source: Source,
}

/// Where a member's status comes from.
#[allow(clippy::large_enum_variant, reason = "release 0.1.0 has published the variants")]
pub enum Source {
    /// This member.
    Here(Reporter),
    /// Another member.
    There {
        /// Returns its client URLs. A member that has just started may not have announced any.
        urls: Box<dyn Fn() -> Vec<String> + Send + Sync>,
        /// The credentials for `https` URLs.
        credentials: Option<Arc<Credentials>>,
    },
}

/// The ways to ask a member for its status.
pub(crate) struct Contact {
    pub(crate) place: Place,
    pub(crate) peer_port: Option<PeerPort>,
    /// The id of the member's cluster, if it is known.
    cluster: Option<u64>,
}

impl From<Place> for Contact {
    fn from(place: Place) -> Contact {
        Contact { place, peer_port: None, cluster: None }
    }
}

/// The peer port of another member.
pub(crate) struct PeerPort {
    dialers: Dialers,
    member: Identity,
}

/// Why a member's status is unavailable. The page shows the message after the member's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StatusError {
    #[error("is overloaded")]
    Overloaded,
    #[error("cannot be reached: {}", describe(.0))]
    Unreachable(#[source] io::Error),
    #[error("is not responding")]
    Timeout,
}

fn describe(error: &io::Error) -> String {
    HandshakeError::find(error).map_or_else(|| error.to_string(), |handshake| handshake.to_string())
}

impl Source {
    /// Fetches the member's `/status`.
    async fn status(&self, connection: &mut Option<Connection>) -> Result<Value, StatusError> {
        let answer = timeout(ANSWER_TIMEOUT, async {
            match self {
                Source::Here(reporter) => reporter.report().await.ok_or(StatusError::Overloaded),
                Source::There { urls, credentials } => {
                    ask(urls, credentials.as_deref(), connection).await.map_err(StatusError::Unreachable)
                }
            }
        });
        answer.await.unwrap_or(Err(StatusError::Timeout))
    }
}

impl Contact {
    /// Fetches the member's status once, from its peer port if possible.
    pub(crate) async fn status(&self) -> Result<Value, StatusError> {
        match self.ask_peer_port().await {
            Some(status) => Ok(status),
            None => self.ask_client_port(&mut None).await,
        }
    }

    /// Fetches the member's status over the open connection, or over a new one.
    pub(crate) async fn ask_client_port(
        &self,
        connection: &mut Option<Connection>,
    ) -> Result<Value, StatusError> {
        let status = self.place.source.status(connection).await?;
        // A client port has no handshake, and another cluster may have taken over the address.
        let ids = Option::zip(self.cluster, status["cluster"].as_str());
        if ids.is_some_and(|(expected, found)| u64::from_str_radix(found, 16) != Ok(expected)) {
            let error = io::Error::other("a member of another cluster answers at its address");
            return Err(StatusError::Unreachable(error));
        }
        Ok(status)
    }

    pub(crate) async fn ask_peer_port(&self) -> Option<Value> {
        let PeerPort { dialers, member } = self.peer_port.as_ref()?;
        timeout(ANSWER_TIMEOUT, member_status(dialers, *member)).await.ok()?
    }
}

/// Connects to this host, and encrypts the connection if there are credentials for it.
async fn open(host: &str, credentials: Option<&Credentials>) -> io::Result<Stream> {
    let stream = TcpStream::connect(host).await?;
    match credentials {
        Some(credentials) => credentials.connect(host, stream).await,
        None => Ok(Box::new(stream)),
    }
}

/// Connects to the first of these URLs that accepts a connection.
async fn connect(urls: &[String], credentials: Option<&Credentials>) -> io::Result<Connection> {
    let mut failed = io::Error::other("its address is not known yet");
    for url in urls {
        let opened = match url.split_once("://") {
            Some(("http", host)) => open(host, None).await.map(|stream| (stream, host)),
            Some(("https", host)) if credentials.is_some() => {
                open(host, credentials).await.map(|stream| (stream, host))
            }
            _ => Err(io::Error::other(format!(
                "cannot connect to {url}: unknown scheme, or this member has no TLS certificate"
            ))),
        };
        match opened {
            Ok((stream, host)) => return Connection::over(stream, host).await,
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Asks another member over the open connection, or over a new one.
async fn ask(
    urls: &(dyn Fn() -> Vec<String> + Send + Sync),
    credentials: Option<&Credentials>,
    connection: &mut Option<Connection>,
) -> io::Result<Value> {
    let connection = match connection {
        Some(connection) => connection,
        None => connection.insert(connect(&urls(), credentials).await?),
    };
    let body = connection.get("/status", ANSWER_BYTES_MAX).await?;
    serde_json::from_slice(&body).map_err(io::Error::other)
}

impl Member {
    /// How to ask a member for its status.
    pub(crate) fn contact(&self, Listed { id, note, .. }: Listed) -> Contact {
        let name = note.name;
        if id == self.client.raft_status().id {
            return Place { name, source: Source::Here(self.reporter.clone()) }.into();
        }
        let client = self.client.clone();
        let metadata = move || {
            let known = client.members().into_iter().find(|member| member.id == id);
            known.map(|member| member.note).unwrap_or_default()
        };
        let member = Identity { cluster: self.cluster, member: id };
        let peer_port = self.dialers.clone().map(|dialers| PeerPort { dialers, member });
        let urls = Box::new(move || metadata().client_urls);
        let source = Source::There { urls, credentials: self.credentials.clone() };
        Contact { place: Place { name, source }, peer_port, cluster: Some(self.cluster) }
    }
}
