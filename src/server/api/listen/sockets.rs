//! The sockets on which clients connect: TCP, Unix domain sockets, or pipes within the process.

use std::future::pending;
use std::io;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::DuplexStream;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::mpsc;

use crate::server::tls::Stream;
use crate::server::tls::refusals::Ends;

/// TCP probes a connection that has been silent for this many seconds, at this interval, and this many times. These are
/// etcd's values.
const KEEPALIVE_IDLE_SECONDS: u32 = 30;
const KEEPALIVE_INTERVAL_SECONDS: u32 = 15;
const KEEPALIVE_PROBES: u32 = 9;

pub(crate) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
    /// Gets the server's end of each pipe that an embedded member's client opens.
    InProcess(mpsc::Receiver<DuplexStream>),
}

/// An accepted connection that belongs to no runtime yet.
pub(crate) enum Socket {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
    InProcess(DuplexStream),
}

impl Socket {
    /// Registers the connection with the current runtime.
    pub(crate) fn register(self) -> io::Result<Stream> {
        Ok(match self {
            Socket::Tcp(stream) => Box::new(TcpStream::from_std(stream)?),
            Socket::Unix(stream) => Box::new(UnixStream::from_std(stream)?),
            Socket::InProcess(stream) => Box::new(stream),
        })
    }
}

/// The probes keep an idle watch alive behind a NAT, and end the connection of a machine that has vanished.
///
/// As in etcd, there is no `TCP_USER_TIMEOUT`. It would also end the connection of a client that only pauses its reads.
fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    #[cfg(target_os = "linux")]
    setsockopt(stream, sockopt::TcpKeepIdle, &KEEPALIVE_IDLE_SECONDS)?;
    #[cfg(target_os = "macos")]
    setsockopt(stream, sockopt::TcpKeepAlive, &KEEPALIVE_IDLE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &KEEPALIVE_INTERVAL_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepCount, &KEEPALIVE_PROBES)?;
    Ok(())
}

impl Listener {
    /// Waits for a connection. Only a TCP connection has addresses for the log.
    pub(crate) async fn accept(&mut self) -> io::Result<(Socket, Option<Ends>)> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                // If the connection is broken, its first read fails.
                drop(set_options(&stream));
                let ends = Ends::of(&stream);
                Ok((Socket::Tcp(stream.into_std()?), ends))
            }
            Listener::Unix(listener) => Ok((Socket::Unix(listener.accept().await?.0.into_std()?), None)),
            Listener::InProcess(pipes) => match pipes.recv().await {
                Some(stream) => Ok((Socket::InProcess(stream), None)),
                // No client is left that could connect.
                None => pending().await,
            },
        }
    }
}
