//! Finds out whether a process runs at a peer address. This needs no handshake, so it works before a member has started.

use std::time::Duration;
use std::{fmt, io};

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::failures::explain;
use super::links::Links;
use super::rpc::{Inquiry, ask};
use crate::core::codec::from_bytes;
use crate::core::host::address::Address;
use crate::core::host::seeds::Answer;
use crate::server::tls;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What is at a peer address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// A member of the cluster with this id answers.
    Member(u64),
    /// A process answers that it waits for a cluster.
    Seed,
    /// A process runs, but this one cannot talk to it, for this reason.
    Blocked(String),
    /// The machine refuses the connection.
    Stopped,
    /// Nothing answers. The machine may be off or cut off, or its member may be loading its store.
    Silent(String),
}

impl fmt::Display for Presence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Presence::Member(_) => f.write_str("runs"),
            Presence::Seed => f.write_str("waits for a cluster"),
            Presence::Blocked(reason) => write!(f, "runs, but cannot be reached ({reason})"),
            Presence::Stopped => f.write_str("does not run"),
            Presence::Silent(reason) => write!(f, "does not answer ({reason})"),
        }
    }
}

impl Presence {
    /// Asks at `peer_url`. An open port in `client_urls` shows that a member runs although its peer port is blocked.
    pub(crate) async fn at(links: &Links, peer_url: &str, client_urls: &[String]) -> Presence {
        let error = match meet(links, peer_url).await {
            Ok(Answer::Running(cluster)) => return Presence::Member(cluster),
            Ok(Answer::Waiting(..)) => return Presence::Seed,
            Err(error) => error,
        };
        if let Some(reason) = tls::explain(&error) {
            return Presence::Blocked(reason);
        }
        let peer = Address::of(peer_url);
        let reason = explain(&error);
        // A member that loads its store has bound all its ports, and answers no peer yet.
        if error.kind() == io::ErrorKind::TimedOut && is_open(&peer).await {
            return Presence::Silent(reason);
        }
        // Another host may be a load balancer, whose port is always open.
        let client =
            client_urls.iter().map(|url| Address::of(url)).find(|client| client.has_same_host(&peer));
        match client {
            Some(client) if is_open(&client).await => Presence::Blocked(reason),
            _ if error.kind() == io::ErrorKind::ConnectionRefused => Presence::Stopped,
            _ => Presence::Silent(reason),
        }
    }
}

async fn meet(links: &Links, peer_url: &str) -> io::Result<Answer> {
    let response = timeout(ANSWER_TIMEOUT, ask(links, peer_url, &Inquiry::Meet, ANSWER_TIMEOUT)).await??;
    Ok(from_bytes(&response)?)
}

async fn is_open(address: &Address) -> bool {
    matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(address.as_str())).await, Ok(Ok(_)))
}
