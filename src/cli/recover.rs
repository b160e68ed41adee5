//! `dkv recover`: turns one surviving member into a new single-member cluster after quorum is lost.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::initial_cluster::{self, InitialClusterError};
use super::revision_bump::{BumpError, RevisionBump};
use super::{FAILED, USAGE, fail, print};
use crate::node::damage::{Corruption, Kind};
use crate::node::disk::Directory;
use crate::node::founding::{BEFORE, NewMember, Survivor, draw, finish, remains, replace, stranger};
use crate::node::member::Identity;
use crate::node::storage::engine::start::record_engine;
use crate::node::wal::{OpenError, SEGMENT_BYTES};
use crate::node::{EngineKind, SharedEngine};
use crate::tools::inspect;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Data directory of the surviving member, which must be stopped
    directory: PathBuf,
    /// Make this member the only member of a new cluster; writes that it has not received are lost
    #[arg(long, required = true)]
    force_new_cluster: bool,
    /// The member's name in the new cluster
    #[arg(long, default_value = "default")]
    name: String,
    /// The new cluster's token [default: a random token]
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: Option<String>,
    #[command(flatten)]
    bump: RevisionBump,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    match recover(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(RecoverError::Output(status)) => status,
        Err(error) => fail(error.exit_status(), &format_args!("{}: {error}", arguments.directory.display())),
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RecoverError {
    /// Printing failed. That is already reported, and this is the exit status.
    #[error("cannot write the output")]
    Output(ExitCode),
    #[error(transparent)]
    InvalidName(#[from] InitialClusterError),
    #[error(transparent)]
    Bump(#[from] BumpError),
    #[error(transparent)]
    NoDirectory(io::Error),
    #[error("not a dkv data directory: it contains {0}")]
    ForeignFile(String),
    #[error(
        "the directory belongs to a sharded cluster, whose groups cannot be recovered from one member without \
         breaking transactions. Nothing was changed. Restore a backup with `dkv snapshot restore --shards N`"
    )]
    Sharded,
    #[error("the new cluster would have the id of the old one: choose another --initial-cluster-token")]
    SameClusterId,
    #[error("not confirmed; nothing was changed")]
    Declined,
    #[error("cannot create {} for the old files: {source}. If an earlier recovery created it, move it away", path.display())]
    Archive { path: PathBuf, source: io::Error },
    #[error("{} is corrupt at byte {}: {}. Nothing was changed. Use the directory of another member, or a backup \
             with `dkv snapshot restore`", .0.file, .0.offset_bytes, .0.reason)]
    Corrupt(#[source] Corruption),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl RecoverError {
    fn exit_status(&self) -> u8 {
        match self {
            Self::InvalidName(_)
            | Self::Bump(_)
            | Self::NoDirectory(_)
            | Self::ForeignFile(_)
            | Self::Sharded
            | Self::SameClusterId => USAGE,
            Self::Output(_) | Self::Declined | Self::Archive { .. } | Self::Corrupt(_) | Self::Io(_) => {
                FAILED
            }
        }
    }
}

impl From<ExitCode> for RecoverError {
    fn from(status: ExitCode) -> RecoverError {
        RecoverError::Output(status)
    }
}

fn recover(arguments: &Arguments) -> Result<(), RecoverError> {
    let Arguments { directory: path, name, initial_cluster_token, bump, yes, .. } = arguments;
    initial_cluster::check_name(name)?;
    // None is made where there is none, and nothing in one that is somebody else's.
    let found = Directory::look_at(path).map_err(RecoverError::NoDirectory)?;
    if let Some(name) = stranger(&found)? {
        return Err(RecoverError::ForeignFile(name));
    }
    if inspect::group_of(path).is_some() {
        return Err(RecoverError::Sharded);
    }
    let disk = Directory::take(path)?;
    finish(&disk)?;
    let kind = inspect::engine(&disk)?;
    let engine = match kind {
        EngineKind::Memory => String::new(),
        engine => format!(" --engine {engine}"),
    };
    let remains = remains(&disk).map_err(unusable)?;
    let state = bump.apply(&remains.state)?;
    let token = match initial_cluster_token {
        Some(token) => token.clone(),
        None => random_token()?,
    };
    let identity = new_identity(name, &token, &remains)?;
    print(&warning(path.display(), &remains))?;
    if !yes {
        print("\nType yes to continue: ")?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        if answer.trim() != "yes" {
            return Err(RecoverError::Declined);
        }
    }
    let kept = archive_and_replace(&disk, path, identity, &state)?;
    // The old store must be closed before another gets its name.
    drop((state, remains));
    record_engine(disk, kind)?;
    let (place, kept) = (path.display(), kept.display());
    print(&format!(
        "\nDone. The old data directory is preserved in {kept}. Start the new cluster with:\n  dkv serve \
         --name {name} --data-dir {place}{engine} --initial-cluster {name}=ADDRESS --initial-cluster-token {token}\n"
    ))?;
    Ok(())
}

/// The recovery of `dkv serve --force-new-cluster`. It logs the warnings and asks for no confirmation.
pub(super) fn recover_at_startup(
    disk: &Directory,
    path: &Path,
    name: &str,
    survivor: &Survivor,
) -> Result<(), RecoverError> {
    let identity = new_identity(name, &random_token()?, survivor)?;
    for line in warning(path.display(), survivor).lines().filter(|line| !line.is_empty()) {
        tracing::warn!("{line}");
    }
    let kept = archive_and_replace(disk, path, identity, &survivor.state)?;
    tracing::warn!(
        "forced the new cluster {:016x}; the old files are in {}",
        identity.cluster,
        kept.display()
    );
    Ok(())
}

fn random_token() -> io::Result<String> {
    Ok(format!("{:016x}", draw()?[0]))
}

fn new_identity(name: &str, token: &str, survivor: &Survivor) -> Result<Identity, RecoverError> {
    let identity = initial_cluster::identity(name, &[(name.to_owned(), ())].into(), token)?;
    if identity.cluster == survivor.identity.cluster {
        Err(RecoverError::SameClusterId)
    } else {
        Ok(identity)
    }
}

/// Makes the directory that of the only member of a new cluster. Returns where the old files are.
fn archive_and_replace(
    disk: &Directory,
    path: &Path,
    identity: Identity,
    state: &SharedEngine,
) -> Result<PathBuf, RecoverError> {
    let kept = path.join(BEFORE);
    disk.make_directory(BEFORE).map_err(|source| RecoverError::Archive { path: kept.clone(), source })?;
    let members = [identity.member].into();
    replace(disk, &NewMember { identity, members, state, drawn: draw()?, segment_bytes: SEGMENT_BYTES })?;
    Ok(kept)
}

/// Replaces the usual remedy for corruption, replacing the member, which needs a running cluster.
pub(super) fn unusable(error: io::Error) -> RecoverError {
    match error.get_ref().and_then(|error| error.downcast_ref::<OpenError>()) {
        Some(OpenError::Damaged(damage)) if damage.kind != Kind::OtherVersion => {
            RecoverError::Corrupt(damage.clone())
        }
        _ => RecoverError::Io(error),
    }
}

/// What whoever does this has to know.
fn warning(place: impl std::fmt::Display, remains: &Survivor) -> String {
    let Survivor { identity, configuration, committed, last, lost, .. } = remains;
    let mut text = format!(
        "{place} belongs to member {:x} of cluster {:016x} (members {configuration}).\n\n\
         Warning: every write after entry {last} will be lost, even if it was acknowledged. If several \
         data directories survive, `dkv doctor DIRECTORY…` shows which has the most up-to-date log.\n",
        identity.member, identity.cluster
    );
    let id = &identity.member;
    if !configuration.contains(*id) {
        text.push_str(
            "Warning: this member was removed from the cluster and received no writes after that. Use \
             another member's directory if one survives.\n",
        );
    } else if !configuration.is_voter(*id) {
        text.push_str(
            "Warning: this member is a learner and may be missing many committed writes. Use a voter's \
             directory if one survives.\n",
        );
    }
    if let Some(lost) = lost {
        text.push_str(&format!(
            "Warning: the end of this member's log is lost. The member had applied entry {lost}, but the \
             file with that entry is missing or corrupt.\n"
        ));
    }
    if last.index > committed.index {
        let (first, count) = (committed.index.next(), last.index.0 - committed.index.0);
        text.push_str(&format!(
            "Warning: the last {count} log entries, starting at index {first}, may be uncommitted. \
             Recovery applies them, so a write that returned an error may take effect. `dkv wal dump \
             {place}` lists them.\n"
        ));
    }
    text.push_str(
        "Delete the other members' data directories. If those members restart with their old data, they \
         can form a quorum and run the old cluster alongside the new one.\n",
    );
    text
}
