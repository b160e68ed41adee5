//! `dkv snapshot`: saves a backup, verifies it, and restores a new cluster from it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};
use std::time::Duration;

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
use crate::kv::{EngineError, KeyRange, Revision, View};
use crate::machine::{Level, Meta};
use crate::node::SharedEngine;
use crate::node::backup::{self, Backup};
use crate::node::disk::{Directory, create_for_owner, missing_directories, sync_parent};
use crate::node::founding::{NewMember, draw, finish, found};
use crate::node::member::Identity;
use crate::node::storage::layout::{self, Contents, LOCK};
use crate::node::wal::SEGMENT_BYTES;
use crate::tools::json;

/// How long a member may say nothing while it sends a backup.
const SILENCE_MAX: Duration = Duration::from_secs(30);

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
                | SnapshotError::Bump(_)),
            ) => fail(USAGE, &error),
            Err(error) => fail(FAILED, &error),
        },
    }
}

fn open(file: &Path) -> Result<Backup, SnapshotError> {
    let found = File::open(file).and_then(|opened| backup::read(&opened));
    found.map_err(io_error(file))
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
        let silent = |_| SnapshotError::Stalled;
        while let Some(message) =
            timeout(SILENCE_MAX, messages.message()).await.map_err(silent)?.map_err(ClientError::Rejected)?
        {
            out.write_all(&message.blob).map_err(here)?;
        }
        out.sync_all().map_err(here)?;
        let saved = open(&writing)?;
        fs::rename(&writing, file).and_then(|()| sync_parent(file)).map_err(here)?;
        let status: Result<StatusResponse, _> =
            submit(&members.only(address), "/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
        let alone = if status.is_ok_and(|status| status.leader != 0) {
            ""
        } else {
            ". Warning: the member that sent it has no leader, so other members may have later revisions"
        };
        Ok(format!("saved {place} at revision {}{alone}\n", saved.state.position().revision.0).into_bytes())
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
    let read = open(file).and_then(|found| {
        let keys = found.state.range(&KeyRange::all()).count();
        let hash = backup::hash(&found.state)?;
        Ok((Meta::of(&found.state)?, found, keys, hash))
    });
    let (meta, found, keys, hash) = match read {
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
    let Backup { cluster, configuration, state } = found;
    let (position, place) = (state.position(), file.display());
    let (level, leases) = (meta.level, state.lease_count());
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

/// A member of a cluster that begins with this. Whoever begins with nothing, or with another backup, is told the same names and the
/// same token, and must not be taken for one of them: they would differ for ever.
fn beginning_with(identity: Identity, state: &SharedEngine) -> Result<Identity, EngineError> {
    let position = state.position();
    let words =
        [identity.cluster, position.applied.index.0, position.revision.0, backup::hash(state)?.into()];
    let digest = Sha256::digest(words.map(u64::to_be_bytes).concat());
    Ok(Identity { cluster: u64::from_be_bytes(std::array::from_fn(|at| digest[at])).max(1), ..identity })
}

fn restore(arguments: &Restore) -> Result<String, SnapshotError> {
    let Restore { file, name, initial_cluster, initial_cluster_token: token, data_dir, bump } = arguments;
    let alone = initial_cluster::alone(name, None);
    let initial_cluster = if initial_cluster.is_empty() { &alone } else { initial_cluster };
    let speak_tls = initial_cluster.iter().any(|member| member.contains("=https://"));
    let members = initial_cluster::members(initial_cluster, speak_tls, true)?;
    let identity = initial_cluster::identity(name, &members, token)?;
    let Backup { cluster, state, .. } = open(file)?;
    if identity.cluster == cluster {
        return Err(SnapshotError::SameClusterId);
    }
    let state = bump.apply(&state)?;
    let identity = beginning_with(identity, &state)?;
    let directory = data_dir.clone().unwrap_or_else(|| format!("{name}.dkv").into());
    let place = directory.display();
    let founding = NewMember {
        identity,
        members: initial_cluster::ids(&members),
        state: &state,
        drawn: draw().map_err(io_error(&directory))?,
        segment_bytes: SEGMENT_BYTES,
    };
    create_member(&directory, &founding)?;
    let revision = state.position().revision.0;
    Ok(format!(
        "Restored member {name} of a new cluster into {place}, at revision {revision}.\nRestore the other \
         members, if any. Then start this one, adding your --listen-client-urls and TLS flags:\n  dkv serve --name {name} --data-dir {place} \
         --initial-cluster {} --initial-cluster-token {token}\n",
        initial_cluster.join(",")
    ))
}

/// Creates the member in an empty directory. After a failure, removes what it created and nothing else.
fn create_member(path: &Path, member: &NewMember<'_>) -> Result<(), SnapshotError> {
    let (failed, lock) = (io_error(path), path.join(LOCK));
    let require_empty = |disk: &Directory| {
        let found = match layout::contents(disk).map_err(failed)? {
            Contents::Empty => return Ok(()),
            Contents::Member => "a member's data".to_owned(),
            Contents::Foreign(name) => format!("{name:?}"),
        };
        Err(SnapshotError::DirectoryNotEmpty { path: path.to_owned(), found })
    };
    let (new_directories, is_lock_new) = (missing_directories(path), !lock.exists());
    if new_directories.is_empty() {
        require_empty(&Directory::look_at(path).map_err(failed)?)?;
    }
    let created = Directory::take(path).map_err(failed).and_then(|disk| {
        // Another process may have used the directory before this one locked it.
        require_empty(&disk)?;
        finish(&disk).and_then(|()| found(&disk, member)).map_err(|error| {
            drop(layout::remove_member_files(&disk));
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
