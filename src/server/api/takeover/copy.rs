//! Downloads a snapshot of etcd, and logs its revisions.

use std::fs::File;
use std::io::{self, Write};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Request, Status, Streaming};

use super::session::{Pipeline, Session, blocking};
use crate::core::auth::Accounts;
use crate::core::codec::to_bytes;
use crate::core::kv::Revision;
use crate::core::takeover::{Batcher, Event, Step};
use crate::server::api::source::Etcd;
use crate::server::client::call_streaming;
use crate::server::node::disk::require_space;
use crate::server::node::etcd::scratch::Scratch;
use crate::server::node::etcd::snapshot;
use crate::server::proto::{SnapshotRequest, SnapshotResponse, method};

/// The disk space that a download leaves to the member.
pub(super) const RESERVE_BYTES: u64 = 128 << 20;

/// How much of a download is written at once.
const WRITE_BYTES: usize = 1 << 20;

/// How long etcd may be silent during a download.
const SILENCE_MAX: Duration = Duration::from_secs(10);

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
        let request = Request::new(SnapshotRequest {});
        let opened = call_streaming(etcd.connection.clone(), method::maintenance::SNAPSHOT, request);
        let mut stream: Streaming<SnapshotResponse> =
            timeout(SILENCE_MAX, opened).await.map_err(silent)??;

        let parent = directory.clone();
        let file = Arc::new(blocking(move || create_unnamed(&parent)).await?);
        let mut buffer = Vec::new();
        while let Some(chunk) = timeout(SILENCE_MAX, stream.message()).await.map_err(silent)?? {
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
            }
        }
        blocking(move || (&*file).write_all(&buffer).and_then(|()| Snapshot::open(file))).await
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
        let read = blocking(move || read_steps(&file, compacted, batcher, &sender));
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
