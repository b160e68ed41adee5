//! Streams one view of the store, as a backup of dkv or as a snapshot of etcd.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use super::Local;
use crate::core::auth::{Accounts, Need};
use crate::core::kv::{Revision, View};
use crate::core::raft::Configuration;
use crate::core::takeover::{Phase, State};
use crate::server::api::backend::{SendChunk, WriteBackup};
use crate::server::api::grpc::walk::Walk;
use crate::server::api::member::caller;
use crate::server::node::disk::{create_for_owner, is_full, require_space};
use crate::server::node::etcd::export;
use crate::server::node::etcd::scratch::Scratch;
use crate::server::node::storage::snapshots::CHUNK_BYTES;
use crate::server::node::{SharedEngine, backup};

/// A backup that has had nothing to send for this long sends an empty message.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// How long a snapshot waits while others are written, and how often it asks for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(600);
const TURN_POLL: Duration = Duration::from_millis(20);

/// A snapshot leaves the member as much free space as its store takes, within these bounds.
const RESERVE_BYTES_MIN: u64 = 64 << 20;
const RESERVE_BYTES_MAX: u64 = 512 << 20;

/// The free space is checked again after so many bytes of the store.
const SPACE_CHECK_BYTES: usize = 256 << 10;

impl Local {
    pub(in crate::server::api::backend) fn backup(
        &self,
        as_etcd: Option<Arc<EtcdSnapshots>>,
    ) -> Result<(WriteBackup, Revision), Status> {
        let view = self.member.client.view();
        let configuration = self.member.client.raft_status().configuration.clone();
        caller::require(&view, Need::Root)?;
        // After an abort, this store may be the only one that is left.
        let takeover = State::of(&view)?;
        if takeover.phase == Phase::Copying || view.position().revision < takeover.floor {
            return Err(Status::unavailable(
                "the copy of etcd is incomplete, so there is nothing to back up",
            ));
        }
        let cluster = self.member.cluster;
        let revision = view.position().revision;
        let write = move |send: SendChunk<'_>| {
            let stream = Stream::new(send);
            match as_etcd {
                Some(snapshots) => snapshots.send(view, &stream),
                None => send_backup(&view, cluster, &configuration, &stream),
            }
        };
        Ok((Box::new(write), revision))
    }
}

/// The messages to one client.
struct Stream<'a> {
    send: RefCell<SendChunk<'a>>,
    /// As in etcd, the checksum at the end does not count.
    remaining_bytes: Cell<u64>,
    sent_at: Cell<Instant>,
}

impl<'a> Stream<'a> {
    fn new(send: SendChunk<'a>) -> Stream<'a> {
        Stream { send: RefCell::new(send), remaining_bytes: Cell::new(0), sent_at: Cell::new(Instant::now()) }
    }

    fn send(&self, blob: &[u8]) -> Result<(), Status> {
        self.remaining_bytes.update(|bytes| bytes.saturating_sub(blob.len() as u64));
        let sent = self.send.borrow_mut()(blob, self.remaining_bytes.get());
        self.sent_at.set(Instant::now());
        sent
    }

    /// A pass over the store may take minutes. An empty message shows the client that the member is working, and it fails
    /// if the client has gone.
    fn keep_alive(&self) -> Result<(), Status> {
        if self.sent_at.get().elapsed() < SILENCE_MAX { Ok(()) } else { self.send(&[]) }
    }
}

fn send_backup(
    view: &SharedEngine,
    cluster: u64,
    configuration: &Configuration,
    stream: &Stream<'_>,
) -> Result<(), Status> {
    stream.remaining_bytes.set(backup::content_bytes(view, configuration)?);
    let step = |_| stream.keep_alive().is_ok();
    let end =
        backup::write_content(&Walk::new(view, &step), cluster, configuration, |blob| stream.send(blob))?;
    stream.remaining_bytes.set(0);
    end.iter().try_for_each(|piece| stream.send(piece))
}

/// Writes snapshots in etcd's format. The first pages of a database depend on all others, so each snapshot goes through a
/// temporary file.
pub(crate) struct EtcdSnapshots {
    directory: PathBuf,
    /// The cache of the store that sorts the keys.
    cache_bytes: u64,
    /// One snapshot is written at a time, which bounds the memory.
    turn: Semaphore,
}

impl EtcdSnapshots {
    pub(crate) fn new(directory: PathBuf, cache_bytes: u64) -> EtcdSnapshots {
        EtcdSnapshots { directory, cache_bytes, turn: Semaphore::new(1) }
    }

    fn send(&self, view: SharedEngine, stream: &Stream<'_>) -> Result<(), Status> {
        // This is an estimate until the file is written. A client may take 0 for the end.
        stream.remaining_bytes.set(view.size_bytes().max(1));
        let turn = self.await_turn(stream)?;
        let mut file = self.write(&view, stream)?;
        // A slow client holds up neither the next snapshot nor the reuse of the store's space.
        drop(turn);
        drop(view);

        stream.remaining_bytes.set(file.metadata().map_err(failed)?.len());
        let mut hash = Sha256::new();
        let mut chunk = vec![0; CHUNK_BYTES];
        while stream.remaining_bytes.get() > 0 {
            chunk.truncate(stream.remaining_bytes.get().min(CHUNK_BYTES as u64) as usize);
            file.read_exact(&mut chunk).map_err(failed)?;
            hash.update(&chunk);
            stream.send(&chunk)?;
        }
        stream.send(&hash.finalize())
    }

    fn await_turn(&self, stream: &Stream<'_>) -> Result<SemaphorePermit<'_>, Status> {
        let began = Instant::now();
        while began.elapsed() < TURN_TIMEOUT {
            if let Ok(turn) = self.turn.try_acquire() {
                return Ok(turn);
            }
            stream.keep_alive()?;
            thread::sleep(TURN_POLL);
        }
        Err(failed(io::Error::other("the member is still writing other snapshots")))
    }

    /// Returns the database as a file without a name. Stops when the client has gone, or the disk is nearly full.
    fn write(&self, view: &SharedEngine, stream: &Stream<'_>) -> Result<File, Status> {
        let reserve_bytes = view.size_bytes().clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX);
        require_space(&self.directory, view.size_bytes() + reserve_bytes).map_err(failed)?;

        // Padding can make the file larger than the store, and the member goes on writing.
        let unchecked_bytes = Cell::new(0);
        let check = |row_bytes: usize| {
            unchecked_bytes.update(|bytes| bytes + row_bytes);
            if unchecked_bytes.get() >= SPACE_CHECK_BYTES {
                unchecked_bytes.set(0);
                require_space(&self.directory, reserve_bytes).map_err(failed)?;
            }
            stream.keep_alive()
        };
        // A walk does not report why it was stopped.
        let reason = OnceCell::new();
        let step = |row_bytes| check(row_bytes).map_err(|status| drop(reason.set(status))).is_ok();
        let written = self.write_file(&Walk::new(view, &step));
        written.map_err(|error| reason.into_inner().unwrap_or_else(|| failed(error)))
    }

    fn write_file(&self, store: &Walk<'_>) -> io::Result<File> {
        let scratch = Scratch::create(&self.directory)?;
        let path = scratch.path.join("snapshot");
        let file = create_for_owner(&path)?;
        let sorter = scratch.empty_store(self.cache_bytes)?;
        // etcd matches no password against a hash of dkv, and keeps that hash for a later restore into dkv.
        export::write(store, &Accounts::of(store)?, sorter, &file, [&mut |_, _| (), &mut |_, _| ()])?;
        File::open(path)
    }
}

/// Also logs the failure, because the caller is often a job whose output is not read.
fn failed(error: io::Error) -> Status {
    let message = format!(
        "cannot write a snapshot in etcd's format to the data directory: {error}. `dkv snapshot save` needs no space \
         there"
    );
    tracing::warn!("{message}");
    if is_full(&error) { Status::resource_exhausted(message) } else { Status::internal(message) }
}
