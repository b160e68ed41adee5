//! `dkv snapshot`: saves a backup, verifies it, and restores a new cluster from it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};
use std::time::{Duration, Instant};

use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::time::timeout;
use tonic::Streaming;

use super::initial_cluster::{self, InitialClusterError};
use super::request::run as run_request;
use super::revision_bump::{BumpError, RevisionBump};
use super::{FAILED, USAGE, fail, print};
use crate::api::messages::{SnapshotResponse, StatusRequest, StatusResponse};
use crate::client::{ClientError, Endpoints, Reachable, TIMEOUT, stream, submit};
use crate::kv::{EngineError, Revision, View};
use crate::machine::{Level, Meta};
use crate::node::backup::{self, Frame, Summary};
use crate::node::disk::{Directory, create_for_owner, missing_directories, sync_parent};
use crate::node::founding::{NewMember, draw, finish, found_with};
use crate::node::member::Identity;
use crate::node::storage::layout::{self, Contents, GROUPS, LOCK};
use crate::node::storage::restore::Layout;
use crate::node::storage::snapshots::Put;
use crate::node::wal::SEGMENT_BYTES;
use crate::shard::{ChangeError, GROUPS_MAX};
use crate::tools::json;

/// How long a member may say nothing while it sends a backup.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The time between two lines about long work.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Save a backup of one member's store; the file appears only once it is complete
    Save(Save),
    /// Check a backup's integrity, and print its revision, key count, hash, history and leases
    Verify(Verify),
    /// Create a data directory for a new cluster from a backup; run it once for each member
    Restore(Restore),
}

#[derive(clap::Args, Debug)]
struct Save {
    /// The backup file to write
    file: PathBuf,
    #[command(flatten)]
    endpoints: Endpoints,
}

#[derive(clap::Args, Debug)]
struct Verify {
    /// The backup file
    file: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args, Debug)]
struct Restore {
    /// The backup file
    file: PathBuf,
    /// Name of this member in --initial-cluster
    #[arg(long, default_value = "default")]
    name: String,
    /// Names and peer addresses of all members of the new cluster [default: only this member]
    #[arg(long, value_name = "NAME=ADDRESS,…", value_delimiter = ',')]
    initial_cluster: Vec<String>,
    /// Token of the new cluster; must differ from the token of the backed-up cluster
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: String,
    /// The data directory, which must be empty or not exist [default: NAME.dkv]
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Create a sharded cluster with this many data groups; pass the same number for every member
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=i64::from(GROUPS_MAX)))]
    shards: Option<u16>,
    #[command(flatten)]
    bump: RevisionBump,
}

#[derive(Debug, thiserror::Error)]
enum SnapshotError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
    #[error(transparent)]
    Bump(#[from] BumpError),
    #[error("--shards is too large for these members: {0}")]
    Shards(#[from] ChangeError),
    #[error(
        "the backup has {0} leases, which a sharded cluster does not offer: restore it without --shards, or revoke \
         the leases and save another backup"
    )]
    HasLeases(usize),
    #[error("{} exists and is not a regular file", .0.display())]
    NotAFile(PathBuf),
    #[error("the member sent nothing for {} seconds", SILENCE_MAX.as_secs())]
    Stalled,
    #[error(
        "the backed-up cluster has the same member names and token, so the two clusters could be confused: \
         choose another --initial-cluster-token"
    )]
    SameClusterId,
    #[error("{} is not empty (it contains {found}): move it away, or choose another --data-dir", path.display())]
    DirectoryNotEmpty { path: PathBuf, found: String },
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> SnapshotError + Copy {
    move |source| SnapshotError::Io { path: path.to_owned(), source }
}

/// The `--json` output of `verify`.
#[derive(Serialize)]
#[serde(untagged)]
enum VerifyJson {
    Valid {
        file: String,
        whole: bool,
        revision: u64,
        keys: usize,
        hash: u32,
        index: u64,
        term: u64,
        cluster: String,
        members: Vec<String>,
        level: u8,
        oldest_revision: u64,
        leases: usize,
    },
    Invalid {
        file: String,
        whole: bool,
        reason: String,
    },
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    match &arguments.command {
        Command::Save(Save { file, endpoints }) => run_request(save(file, endpoints)),
        Command::Verify(arguments) => verify(arguments),
        Command::Restore(arguments) => match restore(arguments) {
            Ok(text) => print(&text).err().unwrap_or(ExitCode::SUCCESS),
            Err(
                error @ (SnapshotError::InitialCluster(_)
                | SnapshotError::SameClusterId
                | SnapshotError::Shards(_)
                | SnapshotError::Bump(_)),
            ) => fail(USAGE, &error),
            Err(error) => fail(FAILED, &error),
        },
    }
}

/// Reports on standard error how far long work is.
fn progress(work: &str) -> impl FnMut(u64, u64) {
    let mut reported_at = Instant::now();
    move |done_bytes, total_bytes| {
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            drop(writeln!(io::stderr(), "{work}: {} of {} MiB", done_bytes >> 20, total_bytes >> 20));
        }
    }
}

/// Opens a backup and verifies it.
fn open(path: &Path) -> Result<(File, Frame, Summary), SnapshotError> {
    let verified = File::open(path).and_then(|file| {
        let frame = backup::open(&file, &mut progress("verifying the checksum"))?;
        let summary = frame.summarize(&file, &mut progress("verifying the keys"))?;
        Ok((file, frame, summary))
    });
    verified.map_err(io_error(path))
}

async fn save(file: &Path, members: &Endpoints) -> Result<Vec<u8>, SnapshotError> {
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
        let (mut report, mut received_bytes) = (progress("receiving the backup"), 0);
        let silent = |_| SnapshotError::Stalled;
        while let Some(message) =
            timeout(SILENCE_MAX, messages.message()).await.map_err(silent)?.map_err(ClientError::Rejected)?
        {
            out.write_all(&message.blob).map_err(here)?;
            received_bytes += message.blob.len() as u64;
            report(received_bytes, received_bytes.saturating_add(message.remaining_bytes));
        }
        out.sync_all().map_err(here)?;
        let (.., saved) = open(&writing)?;
        fs::rename(&writing, file).and_then(|()| sync_parent(file)).map_err(here)?;
        let status: Result<StatusResponse, _> =
            submit(&members.only(address), "/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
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

fn verify(Verify { file, json }: &Verify) -> ExitCode {
    let read = open(file).and_then(|(_, frame, summary)| Ok((Meta::of(&summary.head)?, frame, summary)));
    let (meta, Frame { cluster, configuration, .. }, Summary { head, keys, leases, hash }) = match read {
        Ok(read) => read,
        Err(reason) => {
            if *json {
                let object = VerifyJson::Invalid {
                    file: file.display().to_string(),
                    whole: false,
                    reason: reason.to_string(),
                };
                print(&json::line(&object)).ok();
            }
            return fail(FAILED, &reason);
        }
    };
    let (position, place, level) = (head.position(), file.display(), meta.level);
    let oldest_revision = meta.compacted.unwrap_or_default().max(Revision::FIRST).0;
    let text = if *json {
        json::line(&VerifyJson::Valid {
            file: place.to_string(),
            whole: true,
            revision: position.revision.0,
            keys,
            hash,
            index: position.applied.index.0,
            term: position.applied.term.0,
            cluster: format!("{cluster:016x}"),
            members: configuration.members().map(|member| format!("{member:x}")).collect(),
            level: level.number(),
            oldest_revision,
            leases,
        })
    } else {
        let history = if level >= Level::HISTORY {
            format!(", history from revision {oldest_revision}, {leases} leases")
        } else {
            String::new()
        };
        format!(
            "{place} is valid\n  revision {}, {keys} keys, hash {hash}\n  from cluster {cluster:016x} with \
             members {configuration}, up to entry {}\n  feature level {level}{history}\n",
            position.revision.0, position.applied
        )
    };
    print(&text).err().unwrap_or(ExitCode::SUCCESS)
}

/// Mixes the store and the number of shards into the cluster id. Members with the same names and token, but with
/// different stores, must not accept each other.
fn beginning_with(identity: Identity, store: &Summary, shards: Option<u16>) -> Identity {
    let position = store.head.position();
    let words = [identity.cluster, position.applied.index.0, position.revision.0, store.hash.into()];
    let words = words.into_iter().chain(shards.map(u64::from));
    let digest = Sha256::digest(Vec::from_iter(words.flat_map(u64::to_be_bytes)));
    Identity { cluster: u64::from_be_bytes(std::array::from_fn(|at| digest[at])).max(1), ..identity }
}

fn restore(arguments: &Restore) -> Result<String, SnapshotError> {
    let Restore { file, name, initial_cluster, initial_cluster_token: token, data_dir, shards, bump } =
        arguments;
    let alone = initial_cluster::alone(name, None);
    let initial_cluster = if initial_cluster.is_empty() { &alone } else { initial_cluster };
    let speak_tls = initial_cluster.iter().any(|member| member.contains("=https://"));
    let members = initial_cluster::members(initial_cluster, speak_tls, true)?;
    let identity = initial_cluster::identity(name, &members, token)?;
    let ids = initial_cluster::ids(&members);
    let layout = shards.map(|groups| Layout::new(groups, &ids)).transpose()?;
    let directory = data_dir.clone().unwrap_or_else(|| format!("{name}.dkv").into());
    // Before the verification, which may take minutes.
    if missing_directories(&directory).is_empty() {
        require_empty(&Directory::look_at(&directory).map_err(io_error(&directory))?, &directory)?;
    }
    let (opened, frame, mut store) = open(file)?;
    if identity.cluster == frame.cluster {
        return Err(SnapshotError::SameClusterId);
    } else if layout.is_some() && store.leases > 0 {
        return Err(SnapshotError::HasLeases(store.leases));
    }
    store.head = bump.apply(&store.head)?.for_new_cluster();
    let identity = beginning_with(identity, &store, *shards);
    let place = directory.display();
    let founding = NewMember {
        identity,
        members: ids,
        state: layout.as_ref().map_or(&store.head, |layout| &layout.meta),
        drawn: draw().map_err(io_error(&directory))?,
        segment_bytes: SEGMENT_BYTES,
    };
    let (revision, report) = (store.head.position().revision, &mut progress("restoring"));
    create_member(&directory, &founding, |put| match &layout {
        Some(layout) => layout.write((&directory, &founding), (&opened, &frame, revision), report, put),
        None => frame.rewrite(&opened, &store, report, put),
    })?;
    let (revision, groups) =
        (revision.0, shards.map(|count| format!(" with {count} shards")).unwrap_or_default());
    Ok(format!(
        "Restored member {name} of a new cluster{groups} into {place}, at revision {revision}.\nRestore the other \
         members, if any. Then start this one, adding your --listen-client-urls and TLS flags:\n  dkv serve --name {name} --data-dir {place} \
         --initial-cluster {} --initial-cluster-token {token}\n",
        initial_cluster.join(",")
    ))
}

fn require_empty(disk: &Directory, path: &Path) -> Result<(), SnapshotError> {
    let found = match layout::contents(disk).map_err(io_error(path))? {
        Contents::Empty if path.join(GROUPS).exists() => format!("{GROUPS:?}"),
        Contents::Empty => return Ok(()),
        Contents::Member => "a member's data".to_owned(),
        Contents::Foreign(name) => format!("{name:?}"),
    };
    Err(SnapshotError::DirectoryNotEmpty { path: path.to_owned(), found })
}

/// Creates the member in an empty directory. After a failure, removes what it created and nothing else.
fn create_member(
    path: &Path,
    member: &NewMember<'_>,
    content: impl FnOnce(Put<'_>) -> io::Result<()>,
) -> Result<(), SnapshotError> {
    let (failed, lock) = (io_error(path), path.join(LOCK));
    let (new_directories, is_lock_new) = (missing_directories(path), !lock.exists());
    let created = Directory::take(path).map_err(failed).and_then(|disk| {
        // Another process may have used the directory before this one locked it.
        require_empty(&disk, path)?;
        finish(&disk).and_then(|()| found_with(&disk, member, content)).map_err(|error| {
            // The `member` file keeps a member from starting while some groups are left.
            match fs::remove_dir_all(path.join(GROUPS)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {}
                _ => drop(layout::remove_member_files(&disk)),
            }
            if is_lock_new {
                drop(fs::remove_file(&lock));
            }
            failed(error)
        })
    });
    if created.is_err() {
        // This removes only empty directories.
        new_directories.into_iter().for_each(|directory| drop(fs::remove_dir(directory)));
    }
    created
}
