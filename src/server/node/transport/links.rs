//! Opens and accepts peer connections, with TLS if the members have certificates.
//!
//! A connection is a TCP connection or a QUIC stream. With QUIC, TCP is the fallback for a peer that does
//! not answer over UDP, and a long-lived connection returns to QUIC as soon as that works.
//!
//! A peer needs a server certificate. Client certificates often come from the same CA, and must not admit their holder.
//! The exceptions are a member with allowed names, and one that itself connects with a client-only certificate.
//!
//! Left out: binding a certificate to a member. Any server certificate from the CA can impersonate any member.

use std::future::pending;
use std::io;
use std::net::UdpSocket;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::time::sleep;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::quic::{Quic, QuicCounters, Wanted};
use crate::server::tls::refusals::{self, Ends};
use crate::server::tls::{self, Credentials, Stream};

/// A connection is closed if its peer is silent for this long. Otherwise a member that lost power would be
/// unreachable for minutes after its restart.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(5);

/// How long QUIC may take before TCP is tried too.
const HEAD_START: Duration = Duration::from_millis(250);

/// The pause after `accept` fails, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// How a member's peer connections are carried and encrypted. The default is TCP in plain text.
#[derive(Clone, Default)]
pub struct Links {
    credentials: Option<Arc<Credentials>>,
    quic: Option<Arc<Quic>>,
    more_listeners: Arc<[TcpListener]>,
    /// Counts the clones. It is the last field, so that each clone drops its sockets first.
    clones: Arc<()>,
}

/// An outgoing connection.
pub(super) struct Link {
    pub(super) stream: Stream,
    /// The QUIC connection that this one stands in for.
    awaited: Option<Wanted>,
}

impl Link {
    /// The stream, and a future that completes when it should be replaced by QUIC.
    pub(super) fn into_parts(self) -> (Stream, impl Future<Output = ()>) {
        let has_quic = async {
            match self.awaited {
                Some(mut wanted) => drop(wanted.connected().await),
                None => pending().await,
            }
        };
        (self.stream, has_quic)
    }
}

/// An incoming connection, before its TLS handshake if it uses TCP.
pub(super) enum Arrival {
    Tcp(TcpStream),
    Quic(Incoming, Result<(), TlsMismatch>),
    /// This member has opened it for a peer, which now acts as if it had dialled.
    CallBack(Stream),
}

/// An incoming connection whose sender has proven nothing yet.
pub(super) struct Incoming {
    pub(super) stream: Stream,
    pub(super) ends: Option<Ends>,
}

/// Why an incoming connection does not fit this member's TLS settings. Release 0.1.0 sends the first two
/// messages too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TlsMismatch {
    #[error("its certificate is one for clients alone, and members need one for servers, too")]
    ClientCertificate,
    #[error("members there speak TLS with each other, for which this one needs --peer-cert-file")]
    Required,
    #[error("the peer does not use TLS")]
    Unexpected,
}

impl Links {
    /// Uses TLS if `credentials` are given. Every member then needs a certificate from a CA that all members
    /// trust.
    #[must_use]
    pub fn new(credentials: Option<Credentials>) -> Links {
        Links { credentials: credentials.map(Arc::new), ..Links::default() }
    }

    /// Has a strong reference for each clone of these links. Any thread with a clone keeps their ports open.
    pub(crate) fn holders(&self) -> Weak<()> {
        Arc::downgrade(&self.clones)
    }

    /// Accepts peers on these listeners too.
    pub(crate) fn with_listeners(self, listeners: Vec<TcpListener>) -> Links {
        Links { more_listeners: listeners.into(), ..self }
    }

    /// Prefers QUIC, and accepts it on `socket`, which should have the address of the TCP listener. `advertised` is this
    /// member's peer address. Call this within a Tokio runtime.
    ///
    /// # Errors
    /// These links have no credentials, or the socket cannot be used.
    pub fn with_quic(self, socket: UdpSocket, advertised: &str) -> io::Result<Links> {
        let missing = || io::Error::new(io::ErrorKind::InvalidInput, "QUIC needs peer certificates");
        let credentials = self.credentials.clone().ok_or_else(missing)?;
        Ok(Links { quic: Some(Quic::start(socket, credentials, advertised)?), ..self })
    }

    pub(super) fn has_quic(&self) -> bool {
        self.quic.is_some()
    }

    pub(crate) fn quic_counters(&self) -> Option<&QuicCounters> {
        self.quic.as_ref().map(|quic| &*quic.counters)
    }

    /// Whether every incoming connection has shown a trusted certificate.
    pub(crate) fn authenticates_peers(&self) -> bool {
        self.credentials.as_ref().is_some_and(|credentials| credentials.configs().verifies_clients)
    }

    /// Connects to `address`.
    ///
    /// # Errors
    /// The connection or the TLS handshake failed ([`tls::explain`]).
    pub(super) async fn connect(&self, address: &str) -> io::Result<Stream> {
        self.open(address, 0).await.map(|link| link.stream)
    }

    /// As [`connect`](Links::connect). Over QUIC, what the connection sends waits for those of a higher `priority`.
    pub(super) async fn open(&self, address: &str, priority: i32) -> io::Result<Link> {
        let Some(quic) = &self.quic else { return self.open_tcp(address).await };
        let mut wanted = quic.want(address);
        let head_start = if wanted.lacks_quic() { Duration::ZERO } else { HEAD_START };
        let over_tcp = async {
            sleep(head_start).await;
            self.connect_tcp(address).await
        };
        let stream = tokio::select! {
            biased;
            stream = wanted.open(priority) => return Ok(Link { stream: stream?, awaited: None }),
            stream = over_tcp => stream?,
        };
        wanted.note_tcp();
        Ok(Link { stream, awaited: Some(wanted) })
    }

    /// As [`open`](Links::open), but never over QUIC.
    pub(super) async fn open_tcp(&self, address: &str) -> io::Result<Link> {
        Ok(Link { stream: self.connect_tcp(address).await?, awaited: None })
    }

    /// Acts as the dialler on a stream that the peer at `address` has opened.
    ///
    /// That stream has its own TLS, in which each certificate was checked for the other role. A second handshake inside it
    /// makes the checks of a dial: the host's name here, and the allowed names and the usage at the peer.
    pub(super) async fn open_on(&self, address: &str, stream: Stream) -> io::Result<Link> {
        let stream = match &self.credentials {
            Some(credentials) => credentials.connect_on(address, stream).await?,
            None => stream,
        };
        Ok(Link { stream, awaited: None })
    }

    /// The other end of [`open_on`](Links::open_on).
    async fn accept_on(&self, stream: Stream) -> io::Result<(Incoming, Result<(), TlsMismatch>)> {
        let Some(credentials) = &self.credentials else {
            return Ok((Incoming { stream, ends: None }, Ok(())));
        };
        let (stream, shown) = credentials.accept_on(None, stream).await?;
        Ok((Incoming { stream, ends: None }, check_usage(credentials, shown.as_ref(), None)))
    }

    async fn connect_tcp(&self, address: &str) -> io::Result<Stream> {
        let unresolved = |error| io::Error::other(format!("cannot resolve the host name ({error})"));
        let resolved = Vec::from_iter(lookup_host(address).await.map_err(unresolved)?);
        let stream = TcpStream::connect(resolved.as_slice()).await?;
        stream.set_nodelay(true)?;
        set_keepalive(&stream)?;
        match &self.credentials {
            Some(credentials) => credentials.connect(address, stream).await,
            None => Ok(Box::new(stream)),
        }
    }

    /// Waits for the next connection on `listener` or over QUIC.
    pub(super) async fn arrival(&self, listener: &TcpListener) -> Arrival {
        loop {
            let accept = std::future::poll_fn(|context| {
                let listeners = std::iter::once(listener).chain(&*self.more_listeners);
                listeners.map(|one| one.poll_accept(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
            });
            tokio::select! {
                accepted = accept => match accepted {
                    Ok((stream, _)) => return Arrival::Tcp(stream),
                    Err(_) => sleep(ACCEPT_PAUSE).await,
                },
                Some((incoming, fit)) = async { self.quic.as_ref()?.accept().await } => {
                    return Arrival::Quic(incoming, fit);
                }
            }
        }
    }

    /// Completes the TLS handshake of an incoming connection, if it has one. After a mismatch the stream can still
    /// carry the reason.
    ///
    /// # Errors
    /// The connection ended, or the peer has no trusted certificate.
    pub(super) async fn accept(&self, arrival: Arrival) -> io::Result<(Incoming, Result<(), TlsMismatch>)> {
        let stream = match arrival {
            Arrival::Tcp(stream) => stream,
            Arrival::Quic(incoming, fit) => return Ok((incoming, fit)),
            Arrival::CallBack(stream) => return self.accept_on(stream).await,
        };
        // This end sends the packets if the connection is a call back.
        stream.set_nodelay(true)?;
        set_keepalive(&stream)?;
        let ends = Ends::of(&stream);
        let (stream, fit): (Stream, _) = match (&self.credentials, tls::is_spoken(&stream).await?) {
            (Some(credentials), true) => {
                let (stream, shown) = credentials.accept(stream).await?;
                (stream, check_usage(credentials, shown.as_ref(), ends))
            }
            (Some(_), false) => {
                refusals::log_plain_text(ends);
                (Box::new(stream), Err(TlsMismatch::Required))
            }
            (None, false) => (Box::new(stream), Ok(())),
            (None, true) => {
                let remedy = "Set --peer-cert-file on all members or on none";
                refusals::log(ends, &"the peer uses TLS, but this port does not", remedy);
                (Box::new(stream), Err(TlsMismatch::Unexpected))
            }
        };
        Ok((Incoming { stream, ends }, fit))
    }
}

/// Checks that a peer's certificate is one for servers, and logs if it is not.
pub(super) fn check_usage(
    credentials: &Credentials,
    shown: Option<&CertificateDer<'_>>,
    ends: Option<Ends>,
) -> Result<(), TlsMismatch> {
    // A port with a CA completes no handshake without a certificate, so only a port that asks for none gets none.
    let Some(shown) = shown else { return Ok(()) };
    if tls::is_for_servers(shown) || credentials.configs().admits_client_only {
        return Ok(());
    }
    let remedy = "Issue peer certificates with the extended key usages serverAuth and clientAuth, or set \
                  --peer-cert-allowed-cn";
    refusals::log(ends, &"the certificate is for clients only", remedy);
    Err(TlsMismatch::ClientCertificate)
}

/// Writes and flushes, so that TLS holds nothing back.
pub(crate) async fn send(stream: &mut (impl AsyncWriteExt + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Lets the kernel detect a dead peer, on an idle connection too.
fn set_keepalive(stream: &TcpStream) -> io::Result<()> {
    let seconds = SILENCE_MAX.as_secs() as u32;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    #[cfg(target_os = "linux")]
    {
        setsockopt(stream, sockopt::TcpKeepIdle, &seconds)?;
        setsockopt(stream, sockopt::TcpKeepInterval, &1)?;
        setsockopt(stream, sockopt::TcpUserTimeout, &(seconds * 1000))?;
    }
    #[cfg(target_os = "macos")]
    {
        setsockopt(stream, sockopt::TcpKeepAlive, &seconds)?;
        setsockopt(stream, sockopt::TcpKeepInterval, &1)?;
        setsockopt(stream, sockopt::TcpKeepCount, &seconds)?;
    }
    Ok(())
}
