//! `dkv snapshot`: all keys of a cluster in a file, and a new cluster that begins with them.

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
use super::{FAILED, USAGE, fail, print};
use crate::api::messages::{SnapshotResponse, StatusRequest, StatusResponse};
use crate::client::{ClientError, Endpoints, Reachable, TIMEOUT, stream, submit};
use crate::kv::{EngineError, KeyRange, View};
use crate::node::SharedEngine;
use crate::node::backup::{self, Backup};
use crate::node::disk::{Directory, Disk, create_for_owner};
use crate::node::founding::{Founding, draw, finish, found, is_unused};
use crate::node::member::Identity;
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
    /// Write what one member holds to a file, which has its name only once it is whole
    Save(Save),
    /// Say whether a file is whole, and what is in it
    Verify(Verify),
    /// Make the directory of one member of a new cluster that begins with a file: run it once for each of them
    Restore(Restore),
}

#[derive(clap::Args, Debug)]
struct Save {
    file: PathBuf,
    #[command(flatten)]
    endpoints: Endpoints,
}

#[derive(clap::Args, Debug)]
struct Verify {
    file: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args, Debug)]
struct Restore {
    file: PathBuf,
    /// Which of the new members it is
    #[arg(long, default_value = "default")]
    name: String,
    /// All new members, and where they will listen for each other [default: this one alone]
    #[arg(long, value_name = "NAME=ADDRESS,…", value_delimiter = ',')]
    initial_cluster: Vec<String>,
    /// Another one than that of the cluster that the file is of
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: String,
    /// Where the member will keep everything; there must be nothing there [default: NAME.dkv]
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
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
    #[error("{} exists and is not a regular file", .0.display())]
    NotAFile(PathBuf),
    #[error("the member sent nothing for {} seconds", SILENCE_MAX.as_secs())]
    Stalled,
    #[error(
        "the backup is of a cluster with the same members and token, so the two clusters could mix: choose \
             another --initial-cluster-token"
    )]
    SameClusterId,
    #[error("{} has something in it already: move it away, or name another one", .0.display())]
    DirectoryNotEmpty(PathBuf),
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
            Err(error @ (SnapshotError::InitialCluster(_) | SnapshotError::SameClusterId)) => {
                fail(USAGE, &error)
            }
            Err(error) => fail(FAILED, &error),
        },
    }
}

fn open(file: &Path) -> Result<Backup, SnapshotError> {
    let found = File::open(file).and_then(|opened| backup::read(&opened));
    found.map_err(io_error(file))
}

/// Makes durable which names there are beside this one.
fn sync_beside(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    Directory::look_at(parent.unwrap_or(Path::new(".")))?.sync_names()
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
        fs::rename(&writing, file).and_then(|()| sync_beside(file)).map_err(here)?;
        let status: Result<StatusResponse, _> =
            submit(&members.only(address), "/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
        let alone = if status.is_ok_and(|status| status.leader != 0) {
            ""
        } else {
            ". The member that sent it sees no leader: others may have later ones"
        };
        Ok(format!("{place} holds revision {}{alone}\n", saved.state.position().revision.0).into_bytes())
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
        Ok((found, keys, hash))
    });
    let (found, keys, hash) = match read {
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
        })
    } else {
        format!(
            "{place} is whole\n  revision {}, {keys} keys, hash {hash}\n  of cluster {cluster:016x} with members \
             {configuration}, up to entry {}\n",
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
    let Restore { file, name, initial_cluster, initial_cluster_token: token, data_dir } = arguments;
    let alone = initial_cluster::alone(name, None);
    let initial_cluster = if initial_cluster.is_empty() { &alone } else { initial_cluster };
    let speak_tls = initial_cluster.iter().any(|member| member.contains("=https://"));
    let members = initial_cluster::members(initial_cluster, speak_tls, true)?;
    let identity = initial_cluster::identity(name, &members, token)?;
    let Backup { cluster, state, .. } = open(file)?;
    if identity.cluster == cluster {
        return Err(SnapshotError::SameClusterId);
    }
    let identity = beginning_with(identity, &state)?;
    let directory = data_dir.clone().unwrap_or_else(|| format!("{name}.dkv").into());
    let place = directory.display();
    let failed = io_error(&directory);
    let drawn = draw().map_err(failed)?;
    if let Some(parent) = directory.parent() {
        fs::create_dir_all(parent).map_err(failed)?;
    }
    // Nothing that is there already is touched, but for what a member made that was refused when it was to begin.
    match fs::create_dir(&directory) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let is_empty = fs::read_dir(&directory).map_err(failed)?.next().is_none();
            let is_free = || Directory::look_at(&directory).and_then(|disk| is_unused(&disk)).map_err(failed);
            if !is_empty && !is_free()? {
                return Err(SnapshotError::DirectoryNotEmpty(directory.clone()));
            }
            Directory::take(&directory).and_then(|disk| finish(&disk)).map_err(failed)?;
        }
        made => made.map_err(failed)?,
    }
    let founding = Founding {
        identity,
        members: initial_cluster::ids(&members),
        state: &state,
        drawn,
        segment_bytes: SEGMENT_BYTES,
    };
    let made = Directory::take(&directory).and_then(|disk| found(&disk, &founding));
    if let Err(error) = made.and_then(|()| sync_beside(&directory)) {
        drop(fs::remove_dir_all(&directory));
        return Err(failed(error));
    }
    let revision = state.position().revision.0;
    Ok(format!(
        "{place} is that of member {name} of a new cluster, at revision {revision}. When every member has its own:\n  dkv serve \
         --name {name} --data-dir {place} --initial-cluster {} --initial-cluster-token {token}\n",
        initial_cluster.join(",")
    ))
}
