//! A long-distance line for any TCP traffic. It delays bytes by a fixed time, and can be cut.
//!
//! A cut is silent, as on a real network: connections stay open and their bytes wait. A connection that one side closes
//! during a cut loses those bytes.
//!
//! Left out: the round trip of TCP's handshake, its slow start, and its backoff after a cut.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// One direction of a connection has at most this many reads of this size in flight. The sender then has to wait.
const CHUNKS_MAX: usize = 1024;
const CHUNK_BYTES: usize = 32 << 10;

/// The pause after a failure to accept a connection.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Dropping the line closes its ports and connections.
pub(crate) struct Line {
    state: State,
    listeners: JoinSet<()>,
}

#[derive(Clone)]
struct State {
    delay: Duration,
    is_cut: watch::Sender<bool>,
}

impl Line {
    /// A line with this delay in each direction.
    pub(crate) fn new(delay: Duration) -> Line {
        Line { state: State { delay, is_cut: watch::Sender::new(false) }, listeners: JoinSet::new() }
    }

    /// Returns a new loopback address whose connections reach `target` over this line.
    pub(crate) async fn route_to(&mut self, target: &str) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        self.listeners.spawn(self.state.clone().serve(listener, target.to_owned()));
        Ok(address)
    }

    pub(crate) fn set_cut(&self, is_cut: bool) {
        self.state.is_cut.send_replace(is_cut);
    }
}

impl State {
    async fn serve(self, listener: TcpListener, target: String) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((source, _)) => drop(connections.spawn(self.clone().connect(source, target.clone()))),
                    Err(_) => sleep(ACCEPT_BACKOFF).await,
                },
                // After an error both sides see a closed connection.
                Some(_) = connections.join_next() => {}
            }
        }
    }

    async fn connect(self, mut source: TcpStream, target: String) -> io::Result<()> {
        let mut target = TcpStream::connect(target).await?;
        source.set_nodelay(true)?;
        target.set_nodelay(true)?;
        let (requests, back) = source.split();
        let (responses, forth) = target.split();
        tokio::try_join!(self.carry(requests, forth), self.carry(responses, back)).map(drop)
    }

    /// Carries one direction until its end.
    async fn carry(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let (sender, mut in_flight) = mpsc::channel(CHUNKS_MAX);
        let read = async move {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let length @ 1.. = from.read(&mut buffer).await? {
                let chunk = (Instant::now() + self.delay, buffer[..length].to_vec());
                sender.send(chunk).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            }
            if *self.is_cut.borrow() { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
        };
        let write = async {
            let mut is_cut = self.is_cut.subscribe();
            while let Some((due, bytes)) = in_flight.recv().await {
                sleep_until(due).await;
                drop(is_cut.wait_for(|is_cut| !is_cut).await);
                to.write_all(&bytes).await?;
            }
            to.shutdown().await
        };
        tokio::try_join!(read, write).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const DELAY: Duration = Duration::from_millis(20);
    const DEADLINE: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn bytes_are_delayed_and_wait_out_a_cut() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut line = Line::new(DELAY);
        let mut near = TcpStream::connect(line.route_to(&listener.local_addr()?.to_string()).await?).await?;
        let (mut far, _) = timeout(DEADLINE, listener.accept()).await??;

        let sent = Instant::now();
        near.write_u8(1).await?;
        assert_eq!(timeout(DEADLINE, far.read_u8()).await??, 1);
        assert!(sent.elapsed() >= DELAY);

        line.set_cut(true);
        far.write_u8(2).await?;
        assert!(timeout(3 * DELAY, near.read_u8()).await.is_err());
        line.set_cut(false);
        assert_eq!(timeout(DEADLINE, near.read_u8()).await??, 2);

        drop(line);
        assert!(timeout(DEADLINE, near.read_u8()).await?.is_err());
        Ok(())
    }
}
