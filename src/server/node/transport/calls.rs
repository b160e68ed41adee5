//! Connections that carry routed requests between the members of a sharded cluster, many at a time.
//!
//! ```text
//! caller   a handshake, and then a request with the meta group's cluster id
//! callee   one byte, once it is ready
//! both     frames as between peers. Content: id u64  request or reply. The callee answers id 0, a ping, at once
//! ```
//!
//! A request is sent at most once. If its connection ends before the reply, its outcome is unknown.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, split};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::frame::{FRAME_HEADER_BYTES, put_frame};
use super::links::send;
use super::requests::Request;
use super::tcp::{Admitted, Dialers};
use crate::core::codec::{Reader, Writer, crc32c};
use crate::core::host::admission::Identity;
use crate::server::node::client::Client;

/// The largest frame. A reply may hold all that a request may cover, twice for the events of a watch.
const FRAME_BYTES_MAX: usize = 256 << 20;

/// How many requests of one connection run at once. Further ones are not read.
const RUNNING_MAX: usize = 8192;

const PING: u64 = 0;

/// A frame to send, and what it holds until then.
type Frame = (u64, Vec<u8>, Option<OwnedSemaphorePermit>);

async fn write_frames(
    mut stream: impl AsyncWrite + Unpin,
    mut frames: mpsc::UnboundedReceiver<Frame>,
) -> io::Result<()> {
    let mut batch = Vec::new();
    while frames.recv_many(&mut batch, 256).await > 0 {
        let mut bytes = Vec::new();
        for (id, content, _) in &batch {
            put_frame(&mut bytes, |bytes| {
                bytes.put_u64(*id);
                bytes.extend_from_slice(content);
            });
        }
        send(&mut stream, &bytes).await?;
        batch.clear();
    }
    Ok(())
}

/// Reads frames. Memory grows with the bytes that arrive, not with the length that a frame claims.
struct Frames<S> {
    stream: S,
    buffer: Vec<u8>,
    taken: usize,
}

impl<S: AsyncRead + Unpin> Frames<S> {
    /// Waits for more bytes. Nothing is lost if it is cancelled.
    async fn fill(&mut self) -> io::Result<()> {
        self.buffer.drain(..std::mem::take(&mut self.taken));
        self.buffer.shrink_to(2 * self.buffer.len() + (128 << 10));
        self.buffer.reserve(64 << 10);
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// The next frame, if all of it has arrived.
    fn next(&mut self) -> io::Result<Option<(u64, Vec<u8>)>> {
        let mut reader = Reader::new(&self.buffer[self.taken..]);
        let (Ok(length), Ok(checksum)) = (reader.u32(), reader.u32()) else { return Ok(None) };
        if length as usize > FRAME_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let Ok(content) = reader.take(length as usize) else { return Ok(None) };
        let frame = content.split_first_chunk().filter(|_| crc32c(content) == checksum);
        let (id, rest) = frame.ok_or(io::ErrorKind::InvalidData)?;
        self.taken += FRAME_HEADER_BYTES + content.len();
        Ok(Some((u64::from_le_bytes(*id), rest.to_vec())))
    }
}

/// Answers the requests of one connection until it ends, or until the meta group would no longer admit it.
pub(crate) async fn serve<F>(
    admitted: Admitted,
    meta: Client,
    answer: impl Fn(Vec<u8>) -> F,
) -> io::Result<()>
where
    F: Future<Output = Vec<u8>> + Send + 'static,
{
    let revoked = admitted.revoked(meta);
    let mut stream = admitted.into_stream();
    send(&mut stream, &[1]).await?;
    let (stream, writer) = split(stream);
    let (replies, unsent) = mpsc::unbounded_channel();
    let mut frames = Frames { stream, buffer: Vec::new(), taken: 0 };
    let running = Semaphore::new(RUNNING_MAX);
    let running = Arc::new(running);
    let read = async {
        loop {
            frames.fill().await?;
            while let Some((id, request)) = frames.next()? {
                let permit = Arc::clone(&running).acquire_owned().await.ok();
                let reply = (id != PING).then(|| answer(request));
                let replies = replies.clone();
                tokio::spawn(async move {
                    let reply = if let Some(reply) = reply { reply.await } else { Vec::new() };
                    drop(replies.send((id, reply, permit)));
                });
            }
        }
    };
    tokio::select! {
        () = revoked => Ok(()),
        ended = read => ended,
        ended = write_frames(writer, unsent) => ended,
    }
}

/// The callers that wait for a reply. `None` once the connection has ended.
type Waiting = Option<(u64, HashMap<u64, oneshot::Sender<Vec<u8>>>)>;

/// The calling end of a connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Caller {
    requests: mpsc::UnboundedSender<Frame>,
    waiting: Arc<Mutex<Waiting>>,
}

impl Caller {
    /// Connects to a member. A member that is silent for `silence` is pinged, and after as long again it counts as gone.
    pub(crate) async fn connect(dialers: &Dialers, to: Identity, silence: Duration) -> io::Result<Caller> {
        let peer = dialers.connect(to, silence).await.ok_or(io::ErrorKind::HostUnreachable)?;
        let open = async {
            let mut stream = peer.send(&Request::Calls(to.cluster)).await?;
            stream.read_u8().await.map(|_| stream)
        };
        let (stream, writer) = split(timeout(silence, open).await??);
        let (requests, unsent) = mpsc::unbounded_channel();
        let caller = Caller { requests, waiting: Arc::new(Mutex::new(Some((PING, HashMap::new())))) };
        let own = caller.clone();
        let frames = Frames { stream, buffer: Vec::new(), taken: 0 };
        tokio::spawn(async move {
            tokio::select! {
                _ = own.read_replies(frames, silence) => {}
                _ = write_frames(writer, unsent) => {}
            }
            *own.waiting() = None;
        });
        Ok(caller)
    }

    fn waiting(&self) -> std::sync::MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no holder panics")
    }

    async fn read_replies(
        &self,
        mut frames: Frames<impl AsyncRead + Unpin>,
        silence: Duration,
    ) -> io::Result<()> {
        let mut has_pinged = false;
        loop {
            match timeout(silence, frames.fill()).await {
                Ok(filled) => {
                    filled?;
                    has_pinged = false;
                }
                Err(elapsed) if has_pinged => return Err(elapsed.into()),
                Err(_) => has_pinged = self.requests.send((PING, Vec::new(), None)).is_ok(),
            }
            while let Some((id, reply)) = frames.next()? {
                let caller = self.waiting().as_mut().and_then(|(_, callers)| callers.remove(&id));
                drop(caller.map(|caller| caller.send(reply)));
            }
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.waiting().is_some()
    }

    /// Sends a request. Returns `None`, and has sent nothing, if the connection has ended.
    pub(crate) fn send(&self, request: Vec<u8>) -> Option<oneshot::Receiver<Vec<u8>>> {
        let (caller, reply) = oneshot::channel();
        let mut waiting = self.waiting();
        let (last_id, callers) = waiting.as_mut()?;
        *last_id += 1;
        self.requests.send((*last_id, request, None)).ok()?;
        callers.insert(*last_id, caller);
        Some(reply)
    }
}
