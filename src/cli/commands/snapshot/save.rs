//! `dkv snapshot save`: receives a backup from a member, and verifies it.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, process};

use tokio::time::timeout;
use tonic::Streaming;

use super::error::{SILENCE_MAX, SnapshotError, io_error, require_local};
use super::input::nearest_directory;
use crate::cli::snapshot_file::{EtcdOptions, SnapshotFile, progress};
use crate::core::kv::View;
use crate::server::client::{
    ClientError, Endpoints, Reachable, call, request_timeout, requiring_leader, stream,
};
use crate::server::node::disk::{create_for_owner, sync_parent};
use crate::server::proto::{MemberListRequest, MemberListResponse, SnapshotResponse, method};

/// How long a member may take to catch up. After that, an older backup is better than none.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

const STALE_WARNING: &str = ". Warning: the member that sent it has no leader or lags behind it, so other members may have later revisions";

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
    let (is_current, mut messages) = begin(members).await?;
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
        let options = EtcdOptions { scratch_parent: nearest_directory(file), ..EtcdOptions::of_client(None) };
        let (_, saved) = SnapshotFile::open(&writing, &options).map_err(io_error(&writing))?;
        fs::rename(&writing, file).and_then(|()| sync_parent(file)).map_err(here)?;
        let revision = saved.head.position().revision.0;
        let warning = if is_current { "" } else { STALE_WARNING };
        Ok(format!("saved {place} at revision {revision}{warning}\n").into_bytes())
    };
    let outcome: Result<_, SnapshotError> = outcome.await;
    if outcome.is_err() {
        drop(fs::remove_file(&writing));
    }
    outcome
}

/// Has the first member that answers send a backup. Also returns whether that member had all acknowledged writes.
async fn begin(members: &Endpoints) -> Result<(bool, Streaming<SnapshotResponse>), ClientError> {
    let mut reachable = Reachable::of(members);
    loop {
        let (address, channel) = reachable.next().await?;
        // A member sends its own state, which may lag even if it knows a leader. A linearizable read lets it catch up.
        let request = requiring_leader(MemberListRequest { linearizable: true });
        let read = call::<MemberListRequest, MemberListResponse>(
            channel.clone(),
            method::cluster::MEMBER_LIST,
            request,
        );
        let is_current = matches!(timeout(CATCH_UP_TIMEOUT, read).await, Ok(Ok(_)));
        match timeout(request_timeout(), stream(channel)).await {
            Ok(answer) => return Ok((is_current, answer.map_err(ClientError::Rejected)?)),
            Err(_) => reachable.skip(address),
        }
    }
}
