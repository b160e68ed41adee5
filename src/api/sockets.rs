//! The sockets on which clients connect: TCP, or Unix domain sockets.

use std::io;

use tokio::net::{TcpListener, UnixListener};

use crate::tls::Stream;
use crate::tls::refusals::Ends;

pub(crate) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    /// Moves the listener to the current runtime.
    pub(crate) fn reregister(self) -> io::Result<Listener> {
        match self {
            Listener::Tcp(listener) => TcpListener::from_std(listener.into_std()?).map(Listener::Tcp),
            Listener::Unix(listener) => UnixListener::from_std(listener.into_std()?).map(Listener::Unix),
        }
    }

    /// Waits for a connection. Only a TCP connection has addresses for the log.
    pub(super) async fn accept(&self) -> io::Result<(Stream, Option<Ends>)> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                // If the connection is broken, its first read fails.
                drop(stream.set_nodelay(true));
                let ends = Ends::of(&stream);
                Ok((Box::new(stream), ends))
            }
            Listener::Unix(listener) => Ok((Box::new(listener.accept().await?.0), None)),
        }
    }
}
