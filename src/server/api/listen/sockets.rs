//! The sockets on which clients connect: TCP, Unix domain sockets, or pipes within the process.

use std::future::pending;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};

use crate::server::tls::Stream;
use crate::server::tls::refusals::Ends;

/// TCP probes a connection that has been silent for this many seconds, at this interval, and this many times. These are
/// etcd's values.
const KEEPALIVE_IDLE_SECONDS: u32 = 30;
const KEEPALIVE_INTERVAL_SECONDS: u32 = 15;
const KEEPALIVE_PROBES: u32 = 9;

/// Without a limit, the kernel takes several MiB for a client that does not read, and charges them to the member.
const UNSENT_BYTES: u32 = 32 << 10;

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
    /// Fixes the size of the kernel's buffer for received bytes.
    pub(crate) fn limit_received(&self, bytes: usize) {
        if let Socket::Tcp(stream) = self {
            // If the connection is broken, its first read fails.
            _ = setsockopt(stream, sockopt::RcvBuf, &bytes);
        }
    }

    /// Registers the connection with the current runtime.
    pub(crate) fn register(self) -> io::Result<(Stream, Closer)> {
        let (back, closer) = oneshot::channel();
        let stream: Stream = match self {
            Socket::Tcp(stream) => Box::new(Lent(Some((TcpStream::from_std(stream)?, back)))),
            Socket::Unix(stream) => Box::new(UnixStream::from_std(stream)?),
            Socket::InProcess(stream) => Box::new(stream),
        };
        Ok((stream, Closer(closer)))
    }
}

/// A TCP socket that goes back to its [`Closer`] when TLS and HTTP are done with it.
struct Lent(Option<(TcpStream, oneshot::Sender<TcpStream>)>);

impl Lent {
    fn stream(&mut self) -> Pin<&mut TcpStream> {
        let (stream, _) = self.0.as_mut().expect("only the drop takes the socket");
        Pin::new(stream)
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let Some((stream, back)) = self.0.take() {
            // Without a closer, this closes the socket.
            drop(back.send(stream));
        }
    }
}

impl AsyncRead for Lent {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream().poll_read(context, buffer)
    }
}

impl AsyncWrite for Lent {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream().poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The socket is closed right after this. Once it is shut down, it would no longer tell whether bytes are unsent.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Closes a TCP socket so that it leaves nothing behind.
///
/// The kernel keeps the unsent bytes of a closed socket for minutes, and charges them to the member. No limit on
/// connections would count those sockets.
pub(crate) struct Closer(oneshot::Receiver<TcpStream>);

impl Closer {
    /// Closes the socket when it has sent everything, or discards the rest when `give_up` completes. The socket's stream
    /// must have been dropped.
    pub(crate) async fn close(mut self, give_up: impl Future) -> io::Result<()> {
        let Ok(stream) = self.0.try_recv() else { return Ok(()) };
        limit_unsent(&stream, 1)?;
        // A new registration forgets that the socket was writable under the earlier limit.
        let stream = TcpStream::from_std(stream.into_std()?)?;
        tokio::select! {
            writable = stream.writable() => writable,
            _ = give_up => stream.set_zero_linger(),
        }
    }
}

/// Makes the socket writable only while it has fewer unsent bytes than this. Bytes in flight do not count.
fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    cfg_select! {
        target_os = "linux" => socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes),
        _ => Ok(()),
    }
}

/// The probes keep an idle watch alive behind a NAT, and end the connection of a machine that has vanished.
///
/// As in etcd, there is no `TCP_USER_TIMEOUT`. It would also end the connection of a client that only pauses its reads.
fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    limit_unsent(stream, UNSENT_BYTES)?;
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
