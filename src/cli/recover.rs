//! `dkv recover`: when most members are gone for good, a new cluster begins with one that is left.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use super::initial_cluster::{self, InitialClusterError};
use super::revision_bump::{BumpError, RevisionBump};
use super::{FAILED, USAGE, fail, print};
use crate::node::damage::{Corruption, Kind};
use crate::node::disk::Directory;
use crate::node::founding::{BEFORE, NewMember, Survivor, draw, finish, remains, replace, stranger};
use crate::node::wal::{OpenError, SEGMENT_BYTES};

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
enum RecoverError {
    /// Printing failed. That is already reported, and this is the exit status.
    #[error("cannot write the output")]
    Output(ExitCode),
    #[error(transparent)]
    InvalidName(#[from] InitialClusterError),
    #[error(transparent)]
    Bump(#[from] BumpError),
    #[error(transparent)]
    NoDirectory(io::Error),
    #[error("it is not a data directory: it contains {0}")]
    ForeignFile(String),
    #[error("the new cluster would have the id of the old one: choose another --initial-cluster-token")]
    SameClusterId,
    #[error("nothing was changed")]
    Declined,
    #[error("cannot create {} for the old files: {source}. Move away what an earlier recovery left", path.display())]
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
    let disk = Directory::take(path)?;
    finish(&disk)?;
    let remains = remains(&disk).map_err(unusable)?;
    let state = bump.apply(&remains.state)?;
    let token = match initial_cluster_token {
        Some(token) => token.clone(),
        None => format!("{:016x}", draw()?[0]),
    };
    let members = [(name.clone(), String::new())].into();
    let identity = initial_cluster::identity(name, &members, &token).expect("it is the only one");
    if identity.cluster == remains.identity.cluster {
        return Err(RecoverError::SameClusterId);
    }
    print(&warning(path.display(), &remains))?;
    if !yes {
        print("\nType yes to go on: ")?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        if answer.trim() != "yes" {
            return Err(RecoverError::Declined);
        }
    }
    let kept = path.join(BEFORE);
    disk.make_directory(BEFORE).map_err(|source| RecoverError::Archive { path: kept.clone(), source })?;
    let founding = NewMember {
        identity,
        members: initial_cluster::ids(&members),
        state: &state,
        drawn: draw()?,
        segment_bytes: SEGMENT_BYTES,
    };
    replace(&disk, &founding)?;
    let (place, kept) = (path.display(), kept.display());
    print(&format!(
        "\nDone. What was there is in {kept}, a directory as it was. The new cluster starts with\n  dkv serve --name {name} \
         --data-dir {place} --initial-cluster {name}=ADDRESS --initial-cluster-token {token}\n"
    ))?;
    Ok(())
}

/// Replaces the usual remedy for corruption, replacing the member, which needs a running cluster.
fn unusable(error: io::Error) -> RecoverError {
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
        "{place} is that of member {:x} of cluster {:016x}, in which {configuration} took part.\n\n\
         LOST is whatever only the others have: every write after entry {last}, also those that clients were told are done. If \
         there are several directories left, `dkv doctor DIRECTORY…` says whose log reaches furthest.\n",
        identity.member, identity.cluster
    );
    let id = &identity.member;
    if !configuration.contains(*id) {
        text.push_str(
            "REMOVED is this member from its cluster, as it knows itself, and nothing reached it after that. Take any other \
             directory that is left.\n",
        );
    } else if !configuration.is_voter(*id) {
        text.push_str(
            "A LEARNER is this member: writes were done without it, and it may lack many. A voter's directory is better.\n",
        );
    }
    if let Some(lost) = lost {
        text.push_str(&format!(
            "LOST too is the end of its own log: it had applied up to entry {lost}, and the file with that is gone or damaged.\n"
        ));
    }
    if last.index > committed.index {
        let (first, count) = (committed.index.next(), last.index.0 - committed.index.0);
        text.push_str(&format!(
            "NOT KNOWN to have been committed are the last {count} entries of its own log, from {first} on. All are kept: a \
             write may appear whose client was told that it failed. `dkv wal dump {place}` shows them.\n"
        ));
    }
    text.push_str(
        "The others must never run again with what they have: together they could go on as the old cluster, beside the new \
         one. Remove their directories.\n",
    );
    text
}
