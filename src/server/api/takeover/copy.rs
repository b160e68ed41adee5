//! Downloads a snapshot of etcd, and logs its revisions.

use std::fs::File;
use std::io::{self, Write};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::session::{Pipeline, Session, blocking};
use crate::core::auth::Accounts;
use crate::core::codec::to_bytes;
use crate::core::kv::Revision;
use crate::core::takeover::{Batcher, Event, Step};
use crate::server::api::source::Etcd;
use crate::server::node::disk::require_space;
use crate::server::node::etcd::scratch::Scratch;
use crate::server::node::etcd::snapshot;
use crate::server::outside::Boundary;

/// The disk space that a download leaves to the member.
pub(super) const RESERVE_BYTES: u64 = 128 << 20;

/// How much of a download is written at once.
const WRITE_BYTES: usize = 1 << 20;

/// How long etcd may be silent during a download.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// How long etcd may take for [`WRITE_BYTES`]. Empty or tiny chunks must not keep a download alive.
const WRITE_TIME_MAX: Duration = Duration::from_secs(120);

/// By how much a snapshot may exceed the size that its first chunk announces. That size leaves out the checksum.
const UNANNOUNCED_BYTES_MAX: u64 = 1 << 20;

/// The users and roles must fit into one entry.
const ACCOUNTS_BYTES_MAX: usize = 8 << 20;

/// A snapshot in a file without a name, so that no crash leaves it behind.
pub(super) struct Snapshot {
    file: Arc<File>,
    /// Is 0 if etcd was never compacted.
    compacted: Revision,
    pub(super) accounts: Accounts,
}

impl Snapshot {
    /// Downloads a snapshot with every write that etcd has acknowledged.
    pub(super) async fn download(etcd: &Etcd, directory: PathBuf) -> Result<Snapshot, Status> {
        // A member sends its own state, so it must first catch up.
        etcd.revision().await?;
        let silent = |_| Status::unavailable("etcd has stopped sending its snapshot");
        let mut stream = timeout(SILENCE_MAX, etcd.snapshot()).await.map_err(silent)??;

        let parent = directory.clone();
        let file = Arc::new(blocking(move || create_unnamed(&parent)).await?);
        let mut buffer = Vec::new();
        let mut received_bytes = 0;
        let mut announced_bytes = None;
        let mut written_at = Instant::now();
        while let Some(chunk) = timeout(SILENCE_MAX, stream.message()).await.map_err(silent)?? {
            received_bytes += chunk.blob.len() as u64;
            let announced_bytes =
                announced_bytes.get_or_insert(chunk.remaining_bytes.saturating_add(received_bytes));
            // An endless snapshot would otherwise fill the member's disk.
            if received_bytes.saturating_sub(*announced_bytes) > UNANNOUNCED_BYTES_MAX {
                return Err(Status::unavailable("etcd's snapshot is longer than etcd has announced"));
            }
            if written_at.elapsed() > WRITE_TIME_MAX {
                return Err(Status::unavailable("etcd sends its snapshot too slowly"));
            }
            buffer.extend_from_slice(&chunk.blob);
            if buffer.len() >= WRITE_BYTES {
                let bytes = mem::take(&mut buffer);
                let file = Arc::clone(&file);
                let directory = directory.clone();
                let write = move || {
                    require_space(&directory, chunk.remaining_bytes.saturating_add(RESERVE_BYTES))?;
                    (&*file).write_all(&bytes)
                };
                blocking(write).await?;
                written_at = Instant::now();
            }
        }
        blocking(move || (&*file).write_all(&buffer).and_then(|()| confined(|| Snapshot::open(file)))).await
    }

    fn open(file: Arc<File>) -> io::Result<Snapshot> {
        snapshot::check_hash(&file, &mut |_, _| {})?;
        let (compacted, accounts) = snapshot::read_head(&file)?;
        if to_bytes(&accounts).len() > ACCOUNTS_BYTES_MAX {
            let limit = ACCOUNTS_BYTES_MAX >> 20;
            return Err(io::Error::other(format!("etcd's users and roles exceed {limit} MiB")));
        }
        Ok(Snapshot { file, compacted: compacted.unwrap_or(Revision(0)), accounts })
    }

    /// Logs what the store lacks of the snapshot. The cluster then follows etcd.
    pub(super) async fn copy(self, session: &Session) -> Result<(), Status> {
        let Snapshot { file, compacted, accounts } = self;
        session.propose(Step::Begin { compacted, accounts }).await?;
        while session.client.takeover().clearing.is_some() {
            session.propose(Step::Clear).await?;
        }

        let batcher = Batcher::new(&*session.client.latest())?;
        let (sender, mut steps) = mpsc::channel(1);
        let read = blocking(move || confined(|| read_steps(&file, compacted, batcher, &sender)));
        let log = async {
            let mut pipeline = Pipeline::default();
            while let Some(step) = steps.recv().await {
                pipeline.send(session, step).await?;
            }
            pipeline.drain().await
        };
        tokio::try_join!(read, log).map(drop)
    }
}

/// Runs work that reads only the snapshot, which is an answer of etcd like any other.
fn confined<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    Boundary::new("etcd").run(work)?
}

/// The directory keeps other users out until it is removed, which is at once.
fn create_unnamed(directory: &Path) -> io::Result<File> {
    let scratch = Scratch::create(directory)?;
    File::create_new(scratch.path.join("etcd.db"))
}

/// Sends the batches of a snapshot, and then its end. It blocks its thread.
fn read_steps(
    file: &File,
    compacted: Revision,
    mut batcher: Batcher,
    steps: &mpsc::Sender<Step>,
) -> io::Result<()> {
    let ended = || io::Error::other("the copy has ended");
    let send = |step: Option<Step>| match step {
        Some(step) => steps.blocking_send(step).map_err(|_| ended()),
        // A copy that resumes may skip most of the file.
        None if steps.is_closed() => Err(ended()),
        None => Ok(()),
    };
    let mut last = compacted.max(Revision::FIRST);
    snapshot::for_each_change(file, &mut |_, _| {}, &mut |revision, change| {
        last = last.max(revision);
        send(change.and_then(|change| batcher.push(Event { revision, change })))
    })?;
    send(batcher.flush())?;
    send(Some(batcher.end(last, compacted)))
}
