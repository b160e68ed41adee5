//! Opens and accepts peer connections, with TLS if the members have certificates.
//!
//! A peer needs a server certificate. Client certificates often come from the same CA, and must not admit their holder.
//!
//! Left out: binding a certificate to a member. Any server certificate from the CA can impersonate any member.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::tls::refusals::{self, Ends};
use crate::tls::{self, Credentials, Stream};

/// The kernel closes a connection whose peer is silent for this long. Otherwise a member that lost power would be
/// unreachable for minutes after its restart.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The TLS settings of a member's peer connections. The default is plain text.
#[derive(Clone, Default)]
pub struct Links {
    credentials: Option<Arc<Credentials>>,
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
        Links { credentials: credentials.map(Arc::new) }
    }

    /// Connects to `address`.
    ///
    /// # Errors
    /// The connection or the TLS handshake failed ([`tls::explain`]).
    pub(crate) async fn connect(&self, address: &str) -> io::Result<Stream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        set_keepalive(&stream)?;
        match &self.credentials {
            Some(credentials) => credentials.connect(address, stream).await,
            None => Ok(Box::new(stream)),
        }
    }

    /// Completes the TLS handshake of an incoming connection, if it has one. After a mismatch the stream can still
    /// carry the reason.
    ///
    /// # Errors
    /// The connection ended, or the peer has no trusted certificate.
    pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<(Stream, Result<(), TlsMismatch>)> {
        set_keepalive(&stream)?;
        let ends = Ends::of(&stream);
        match (&self.credentials, tls::is_spoken(&stream).await?) {
            (Some(credentials), true) => {
                let (stream, shown) = credentials.accept(stream).await?;
                if shown.is_none_or(|certificate| tls::is_for_servers(&certificate)) {
                    return Ok((stream, Ok(())));
                }
                let remedy = "Issue peer certificates with the extended key usages serverAuth and clientAuth";
                refusals::log(ends, &"the certificate is for clients only", remedy);
                Ok((stream, Err(TlsMismatch::ClientCertificate)))
            }
            (Some(_), false) => {
                refusals::log_plain_text(&stream);
                Ok((Box::new(stream), Err(TlsMismatch::Required)))
            }
            (None, false) => Ok((Box::new(stream), Ok(()))),
            (None, true) => {
                let remedy = "Set --peer-cert-file on all members or on none";
                refusals::log(ends, &"the peer uses TLS, but this port does not", remedy);
                Ok((Box::new(stream), Err(TlsMismatch::Unexpected)))
            }
        }
    }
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
