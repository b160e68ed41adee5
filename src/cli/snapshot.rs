//! `dkv snapshot`: saves a backup, verifies it, and restores a new cluster from it or from an etcd snapshot.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};
use std::time::Duration;

use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::time::timeout;
use tonic::Streaming;

use super::request::run as run_request;
use super::revision_bump::{BumpError, RevisionBump};
use super::snapshot_file::{EtcdOptions, SnapshotFile, progress};
use super::{FAILED, USAGE, fail, print};
use crate::auth::{ACCOUNTS_BYTES_MAX, Accounts};
use crate::client::{ClientError, Endpoints, Reachable, TIMEOUT, stream, submit};
use crate::codec::to_bytes;
use crate::embed::config::engine::cache_size;
use crate::embed::initial_cluster::{self, InitialClusterError};
use crate::geo;
use crate::kv::{EngineError, Revision, View};
use crate::machine::{Level, Meta};
use crate::node::backup::{Frame, Summary};
use crate::node::disk::{Directory, create_for_owner, missing_directories, sync_parent};
use crate::node::member::Identity;
use crate::node::storage::bootstrap::{NewMember, create_member_with, finish, random_ids};
use crate::node::storage::contents::{Contents, contents, remove_member_files};
use crate::node::storage::layout::{GROUPS, LOCK};
use crate::node::storage::restore::{Extract, Layout};
use crate::node::storage::snapshots::Put;
use crate::node::storage::wal::SEGMENT_BYTES;
use crate::node::{EngineOptions, SharedEngine};
use crate::proto::{SnapshotResponse, StatusRequest, StatusResponse, method};
use crate::shard::{ChangeError, GROUPS_MAX};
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
    /// Check a backup or an etcd snapshot, and print its revision, key count, hash, history and leases
    #[command(alias = "status")]
    Verify(Verify),
    /// Create a data directory for a new cluster from a backup or an etcd snapshot; run it once for each member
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
struct Input {
    /// A backup of dkv, or a snapshot of etcd. A snapshot of etcd is converted in a temporary store on disk
    file: PathBuf,
    /// Do not check the SHA-256 of an etcd snapshot; a copy of etcd's member/snap/db has none
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    skip_hash_check: Option<bool>,
    /// Existing directory for the temporary store of an etcd snapshot [default: the data directory or its nearest
    /// existing parent for restore, and the directory of the file for verify]
    #[arg(long, value_name = "DIRECTORY")]
    scratch_dir: Option<PathBuf>,
    /// Size of the cache of that temporary store
    #[arg(long, value_name = "SIZE", default_value = "128MiB", value_parser = cache_size)]
    cache_bytes: u64,
}

impl Input {
    /// `scratch_parent` is the default of `--scratch-dir`.
    fn open(&self, scratch_parent: &Path) -> Result<(SnapshotFile, Summary), SnapshotError> {
        let options = EtcdOptions {
            skips_hash: self.skip_hash_check == Some(true),
            cache_bytes: self.cache_bytes,
            scratch_parent: self.scratch_dir.as_deref().unwrap_or(scratch_parent),
            may_fall_back: self.scratch_dir.is_none(),
        };
        SnapshotFile::open(&self.file, &options).map_err(io_error(&self.file))
    }
}

/// `path` if it is a directory, and otherwise its nearest parent that exists.
fn nearest_directory(path: &Path) -> &Path {
    path.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("."))
}

#[derive(clap::Args, Debug)]
struct Verify {
    #[command(flatten)]
    input: Input,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args, Debug)]
struct Restore {
    #[command(flatten)]
    input: Input,
    /// Name of this member in --initial-cluster
    #[arg(long, default_value = "default")]
    name: String,
    /// Names and peer addresses of all members of the new cluster [default: only this member]
    #[arg(long, value_name = "NAME=ADDRESS,…", value_delimiter = ',')]
    initial_cluster: Vec<String>,
    /// Accepted as in etcd; --initial-cluster has this member's address
    #[arg(long = "initial-advertise-peer-urls", value_name = "URL,…", hide = true)]
    _peer_urls: Option<String>,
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
    #[error(
        "the users and roles take {0} bytes, and a sharded cluster allows {ACCOUNTS_BYTES_MAX}: restore without \
         --shards, or delete some and save another backup"
    )]
    AccountsTooLarge(usize),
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
        level: u8,
        oldest_revision: u64,
        leases: usize,
        users: usize,
        roles: usize,
        auth_enabled: bool,
        #[serde(flatten)]
        origin: OriginJson,
    },
    Invalid {
        file: String,
        whole: bool,
        reason: String,
    },
}

#[derive(Serialize)]
#[serde(tag = "format", rename_all = "lowercase")]
enum OriginJson {
    Dkv { index: u64, term: u64, cluster: String, members: Vec<String> },
    Etcd { size_bytes: u64 },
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

fn verify(Verify { input, json }: &Verify) -> ExitCode {
    let file = &input.file;
    let read = input
        .open(nearest_directory(file))
        .and_then(|(opened, store)| Ok((Meta::of(&store.head)?, Accounts::of(&store.head)?, opened, store)));
    let (meta, accounts, opened, Summary { head, keys, leases, hash }) = match read {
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
    let (origin, origin_text) = match opened {
        SnapshotFile::Backup(_, Frame { cluster, configuration, .. }) => (
            OriginJson::Dkv {
                index: position.applied.index.0,
                term: position.applied.term.0,
                cluster: format!("{cluster:016x}"),
                members: configuration.members().map(|member| format!("{member:x}")).collect(),
            },
            format!("cluster {cluster:016x} with members {configuration}, up to entry {}", position.applied),
        ),
        SnapshotFile::Etcd { .. } => {
            (OriginJson::Etcd { size_bytes: head.size_bytes() }, format!("etcd; {}", describe_size(&head)))
        }
    };
    let text = if *json {
        json::line(&VerifyJson::Valid {
            file: place.to_string(),
            whole: true,
            revision: position.revision.0,
            keys,
            hash,
            level: level.number(),
            oldest_revision,
            leases,
            users: accounts.users.len(),
            roles: accounts.roles.len(),
            auth_enabled: accounts.summary.is_enabled,
            origin,
        })
    } else {
        let history = if level >= Level::HISTORY {
            format!(", history from revision {oldest_revision}, {leases} leases")
        } else {
            String::new()
        };
        format!(
            "{place} is valid\n  revision {}, {keys} keys, hash {hash}\n  from {origin_text}\n  \
             feature level {level}{history}\n{}",
            position.revision.0,
            describe_accounts(&accounts).map(|text| format!("  {text}\n")).unwrap_or_default()
        )
    };
    print(&text).err().unwrap_or(ExitCode::SUCCESS)
}

fn describe_size(store: &SharedEngine) -> String {
    format!("the store takes {} MiB of --quota-backend-bytes", store.size_bytes().div_ceil(1 << 20))
}

fn describe_accounts(Accounts { summary, roles, users }: &Accounts) -> Option<String> {
    let state = if summary.is_enabled { "on" } else { "off" };
    (summary.version > 0)
        .then(|| format!("{} users and {} roles, with authentication {state}", users.len(), roles.len()))
}

/// The lines that say what a restore keeps and drops.
fn notes(file: &SnapshotFile, Summary { head, keys, leases, .. }: &Summary) -> Result<String, EngineError> {
    let mut notes = String::new();
    if let SnapshotFile::Etcd { converted, .. } = file {
        let detached_keys = converted.detached_keys;
        notes += &format!("etcd's snapshot has {keys} keys and {leases} leases; {}.\n", describe_size(head));
        if detached_keys > 0 {
            notes += &format!(
                "Warning: the leases of {detached_keys} keys are missing, so these keys will not expire.\n"
            );
        }
    }
    notes.extend(describe_accounts(&Accounts::of(head)?).map(|text| format!("It has {text}.\n")));
    for geo::Peer { name, .. } in geo::State::of(head)?.peers {
        notes += &format!(
            "Warning: the link to cluster {name:?} was dropped. Create it again with `dkv geo link`.\n"
        );
    }
    Ok(notes)
}

/// Mixes the store and the number of shards into the cluster id. Members with the same names and token, but with
/// different stores, must not accept each other.
fn beginning_with(identity: Identity, file: &SnapshotFile, store: &Summary, shards: Option<u16>) -> Identity {
    let position = store.head.position();
    let words = [identity.cluster, position.applied.index.0, position.revision.0, store.hash.into()];
    let checksum = if let SnapshotFile::Etcd { checksum, .. } = *file { Some(checksum.into()) } else { None };
    let words = words.into_iter().chain(shards.map(u64::from)).chain(checksum);
    let digest = Sha256::digest(Vec::from_iter(words.flat_map(u64::to_be_bytes)));
    Identity { cluster: u64::from_be_bytes(std::array::from_fn(|at| digest[at])).max(1), ..identity }
}

fn restore(arguments: &Restore) -> Result<String, SnapshotError> {
    let Restore {
        input, name, initial_cluster, initial_cluster_token: token, data_dir, shards, bump, ..
    } = arguments;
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
    let (file, mut store) = input.open(nearest_directory(&directory))?;
    if matches!(&file, SnapshotFile::Backup(_, frame) if frame.cluster == identity.cluster) {
        return Err(SnapshotError::SameClusterId);
    } else if layout.is_some() && store.leases > 0 {
        return Err(SnapshotError::HasLeases(store.leases));
    }
    let notes = notes(&file, &store)?;
    store.head = bump.apply(&store.head)?.for_new_cluster();
    let accounts = Accounts::of(&store.head)?;
    let accounts_bytes = to_bytes(&accounts).len();
    if layout.is_some() && accounts_bytes > ACCOUNTS_BYTES_MAX {
        return Err(SnapshotError::AccountsTooLarge(accounts_bytes));
    }
    let layout = layout.map(|layout| layout.with_accounts(&accounts));
    let identity = beginning_with(identity, &file, &store, *shards);
    let place = directory.display();
    let founding = NewMember {
        identity,
        members: ids,
        state: layout.as_ref().map_or(&store.head, |layout| &layout.meta),
        drawn: random_ids().map_err(io_error(&directory))?,
        segment_bytes: SEGMENT_BYTES,
    };
    let (revision, report) = (store.head.position().revision, &mut progress("restoring"));
    create_member(&directory, &founding, |put| match &layout {
        Some(layout) => {
            let extract: Extract<'_> = &|part, progress, put| file.extract(&store, part, progress, put);
            layout.write((&directory, &founding), (extract, revision), report, put)
        }
        None => file.rewrite(&store, report, put),
    })?;
    let (revision, groups) =
        (revision.0, shards.map(|count| format!(" with {count} shards")).unwrap_or_default());
    Ok(format!(
        "Restored member {name} of a new cluster{groups} into {place}, at revision {revision}.\n{notes}Restore the other \
         members, if any. Then start this one, adding your --listen-client-urls and TLS flags:\n  dkv serve --name {name} --data-dir {place} \
         --initial-cluster {} --initial-cluster-token {token}\n",
        initial_cluster.join(",")
    ))
}

fn require_empty(disk: &Directory, path: &Path) -> Result<(), SnapshotError> {
    let found = match contents(disk).map_err(io_error(path))? {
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
        finish(&disk).and_then(|()| create_member_with(&disk, member, content)).map_err(|error| {
            // The `member` file keeps a member from starting while some groups are left.
            match fs::remove_dir_all(path.join(GROUPS)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {}
                _ => drop(remove_member_files(&disk)),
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
