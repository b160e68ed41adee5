//! Connections between members, from either end: encrypted if they have certificates, and ended by the system when the other end
//! is gone.
//!
//! Who connects needs a certificate that a server may have, so that those of clients, which often are of the same authority, do not
//! make anybody a member.
//!
//! Left out: which member a certificate is for, beyond the address at which others find it. Whoever has one may say that he is
//! any of them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::tls::{self, Credentials, Stream};

/// What was sent is acknowledged within this time, or the other end is gone. Without it a member whose machine lost its power
/// could not be reached for minutes after it is back.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// How a member connects with others. Clones do it alike.
#[derive(Clone, Default)]
pub struct Links {
    credentials: Option<Arc<Credentials>>,
}

impl Links {
    /// With credentials everything is encrypted, and all members must have certificates of an authority that all believe.
    #[must_use]
    pub fn new(credentials: Option<Credentials>) -> Links {
        Links { credentials: credentials.map(Arc::new) }
    }

    /// Connects with whoever listens at `address`.
    ///
    /// # Errors
    /// Nobody is there, or he does not agree on encryption ([`tls::explain`]).
    pub(crate) async fn connect(&self, address: &str) -> io::Result<Stream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        end_with_the_other_end(&stream)?;
        match &self.credentials {
            Some(credentials) => credentials.connect(address, stream).await,
            None => Ok(Box::new(stream)),
        }
    }

    /// Agrees with whoever has connected on whether the connection is encrypted, or finds out that he does not: the connection
    /// is good to tell him why.
    ///
    /// # Errors
    /// He is gone, or has no certificate that is believed here.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<(Stream, Result<(), String>)> {
        end_with_the_other_end(&stream)?;
        match (&self.credentials, tls::is_spoken(&stream).await?) {
            (Some(credentials), true) => {
                let (stream, shown) = credentials.accept(stream).await?;
                let is_a_members = shown.is_none_or(|certificate| tls::is_for_servers(&certificate));
                let reason =
                    "its certificate is one for clients alone, and members need one for servers, too";
                Ok((stream, if is_a_members { Ok(()) } else { Err(reason.to_owned()) }))
            }
            (Some(_), false) => {
                let reason =
                    "members there speak TLS with each other, for which this one needs --peer-cert-file";
                Ok((Box::new(stream), Err(reason.to_owned())))
            }
            (None, false) => Ok((Box::new(stream), Ok(()))),
            (None, true) => Ok((Box::new(stream), Err(String::new()))),
        }
    }
}

/// Writes all of this, and keeps nothing of it back to encrypt it with what follows.
pub(crate) async fn send(stream: &mut (impl AsyncWriteExt + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Has the system end a connection whose other end is gone, whether something is under way or not.
fn end_with_the_other_end(stream: &TcpStream) -> io::Result<()> {
    let seconds = SILENCE_MAX.as_secs() as u32;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &seconds)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &1)?;
    setsockopt(stream, sockopt::TcpUserTimeout, &(seconds * 1000))?;
    Ok(())
}
