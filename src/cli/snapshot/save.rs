//! `dkv snapshot save`: receives a backup from a member, and verifies it.

use std::io::Write;
use std::path::PathBuf;
use std::{fs, process};

use tokio::time::timeout;
use tonic::Streaming;

use super::error::{SILENCE_MAX, SnapshotError, io_error, require_local};
use super::input::nearest_directory;
use crate::cli::snapshot_file::{EtcdOptions, SnapshotFile, progress};
use crate::client::{ClientError, Endpoints, Reachable, TIMEOUT, stream, submit};
use crate::kv::View;
use crate::node::EngineOptions;
use crate::node::disk::{create_for_owner, sync_parent};
use crate::proto::{SnapshotResponse, StatusRequest, StatusResponse, method};

#[derive(clap::Args, Debug)]
pub(super) struct Save {
    /// The backup file to write
    file: PathBuf,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(super) async fn save(Save { file, endpoints: members }: &Save) -> Result<Vec<u8>, SnapshotError> {
    require_local(file)?;
    let place = file.display();
    let here = io_error(file);
    let mut writing = file.as_os_str().to_owned();
    // Another backup may be on its way to the same place: the last one stays.
    writing.push(format!(".{}.part", process::id()));
    if file.exists() && !file.is_file() {
        return Err(SnapshotError::NotAFile(file.to_owned()));
    }
    let (address, mut messages) = begin(members).await?;
    let writing = PathBuf::from(writing);
    let outcome = async {
        let mut out = create_for_owner(&writing).map_err(here)?;
        let mut report = progress("receiving the backup");
        let mut received_bytes = 0;
        let silent = |_| SnapshotError::Stalled;
        while let Some(message) =
            timeout(SILENCE_MAX, messages.message()).await.map_err(silent)?.map_err(ClientError::Rejected)?
        {
            out.write_all(&message.blob).map_err(here)?;
            received_bytes += message.blob.len() as u64;
            report(received_bytes, received_bytes.saturating_add(message.remaining_bytes));
        }
        out.sync_all().map_err(here)?;
        let options = EtcdOptions {
            skips_hash: false,
            cache_bytes: EngineOptions::CACHE_BYTES,
            scratch_parent: nearest_directory(file),
            may_fall_back: true,
        };
        let (_, saved) = SnapshotFile::open(&writing, &options).map_err(io_error(&writing))?;
        fs::rename(&writing, file).and_then(|()| sync_parent(file)).map_err(here)?;
        let status: Result<StatusResponse, _> =
            submit(&members.only(address), method::maintenance::STATUS, StatusRequest {}).await;
        let alone = if status.is_ok_and(|status| status.leader != 0) {
            ""
        } else {
            ". Warning: the member that sent it has no leader, so other members may have later revisions"
        };
        Ok(format!("saved {place} at revision {}{alone}\n", saved.head.position().revision.0).into_bytes())
    };
    let outcome: Result<_, SnapshotError> = outcome.await;
    if outcome.is_err() {
        drop(fs::remove_file(&writing));
    }
    outcome
}

/// Has the first member that answers send a backup, and says which one that is.
async fn begin(members: &Endpoints) -> Result<(&String, Streaming<SnapshotResponse>), ClientError> {
    let mut reachable = Reachable::of(members);
    loop {
        let (address, channel) = reachable.next().await?;
        match timeout(TIMEOUT, stream(channel)).await {
            Ok(answer) => {
                return Ok((address, answer.map_err(ClientError::Rejected)?));
            }
            Err(_) => reachable.skip(address),
        }
    }
}
