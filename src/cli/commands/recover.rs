//! `dkv recover`: turns one surviving member into a new single-member cluster after quorum is lost.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::builder::{PathBufValueParser, TypedValueParser};

use super::snapshot::start;
use crate::cli::inspect;
use crate::cli::output::{FAILED, USAGE, fail, print};
use crate::cli::revision_bump::{BumpError, RevisionBump};
use crate::cli::salvage;
use crate::core::kv::View;
use crate::server::embed::initial_cluster::{self, InitialClusterError};
use crate::server::embed::recover::{
    RecoverError, archive_and_replace, new_identity, random_token, unusable, warning,
};
use crate::server::node::EngineKind;
use crate::server::node::disk::{Directory, Disk};
use crate::server::node::etcd::layout::existing_directory;
use crate::server::node::metadata::Metadata;
use crate::server::node::storage::bootstrap::{finish, finish_replacement, foreign_file, read_survivor};
use crate::server::node::storage::engine::start::record_engine;
use crate::server::node::storage::layout::segment_number;
use crate::server::node::storage::unfinished::Unfinished;

/// The default of `--name`.
const UNNAMED: &str = "default";

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Data directory of the surviving member, which must be stopped
    #[arg(value_parser = PathBufValueParser::new().map(existing_directory))]
    directory: PathBuf,
    /// Make this member the only member of a new cluster; writes that it has not received are lost
    #[arg(long, required = true)]
    force_new_cluster: bool,
    /// Use what is intact in a damaged directory, if no other member is left; the writes from the damage on may be lost
    #[arg(long)]
    salvage: bool,
    /// A name from which the new cluster's id is derived; the member takes its own name from its settings at its next start
    #[arg(long, default_value = UNNAMED)]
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
        Err(CommandError::Output(status)) => status,
        Err(error) => fail(error.exit_status(), &format_args!("{}: {error}", arguments.directory.display())),
    }
}

#[derive(Debug, thiserror::Error)]
enum CommandError {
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
    #[error("not confirmed; nothing was changed")]
    Declined,
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl CommandError {
    fn exit_status(&self) -> u8 {
        match self {
            Self::InvalidName(_)
            | Self::Bump(_)
            | Self::NoDirectory(_)
            | Self::ForeignFile(_)
            | Self::Recover(RecoverError::Sharded | RecoverError::SameClusterId) => USAGE,
            Self::Output(_) | Self::Declined | Self::Recover(_) | Self::Io(_) => FAILED,
        }
    }
}

impl From<ExitCode> for CommandError {
    fn from(status: ExitCode) -> CommandError {
        CommandError::Output(status)
    }
}

fn recover(arguments: &Arguments) -> Result<(), CommandError> {
    let Arguments { directory: path, name, initial_cluster_token, bump, yes, .. } = arguments;
    initial_cluster::check_name(name)?;
    // Locking creates a missing directory and a lock file. A wrong path must get neither, so these checks come first.
    let found = Directory::look_at(path).map_err(CommandError::NoDirectory)?;
    match foreign_file(&found) {
        // Without its `member` file, only the log shows that the directory is dkv's.
        Ok(Some(_))
            if arguments.salvage && found.names()?.iter().any(|name| segment_number(name).is_some()) => {}
        Ok(Some(name)) => return Err(CommandError::ForeignFile(name)),
        // This check reads the `member` file. A salvage can do without it, and reports any other failure itself.
        Err(error) if !arguments.salvage => return Err(error.into()),
        Ok(None) | Err(_) => {}
    }
    Unfinished::refuse(&found)?;
    if inspect::group_of(path).is_some() {
        return Err(RecoverError::Sharded.into());
    }
    let disk = Directory::take(path)?;
    let (remains, findings) = if arguments.salvage {
        finish_replacement(&disk)?;
        let (remains, findings) = salvage::read(path)?;
        (remains, Some(findings))
    } else {
        finish(&disk)?;
        (read_survivor(&disk).map_err(unusable)?, None)
    };
    let kind = inspect::engine(&disk)?;
    let engine = match kind {
        EngineKind::Memory => String::new(),
        engine => format!(" --engine {engine}"),
    };
    let state = bump.apply(&remains.state)?;
    let token = match initial_cluster_token {
        Some(token) => token.clone(),
        None => random_token()?,
    };
    let identity = new_identity(name, &token, &remains)?;
    if let Some(findings) = &findings {
        let skipped_revisions = state.position().revision.0 - remains.state.position().revision.0;
        print(&salvage::describe(&remains, findings, skipped_revisions))?;
    }
    print(&warning(path.display(), &remains))?;
    if !yes {
        print("\nType yes to continue: ")?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        if answer.trim() != "yes" {
            return Err(CommandError::Declined);
        }
    }
    let kept = archive_and_replace(&disk, path, identity, &state)?;
    let own = remains.state.members().get(remains.identity.member).and_then(|note| Metadata::of(note).ok());
    let uses_tls =
        own.as_ref().is_some_and(|own| own.peer_urls.iter().any(|url| url.starts_with("https://")));
    // Without --name, the member's settings stay as they are. The new cluster takes the name from its first start.
    let old_name = own.as_ref().map(|own| &own.name).filter(|old| name == UNNAMED && !old.is_empty());
    // The old store must be closed before another gets its name.
    drop((state, remains));
    record_engine(disk, kind)?;
    let open =
        if uses_tls { "" } else { " Without peer certificates, they need `dkv config set open-join on`." };
    let start = start::after_recovery(old_name.unwrap_or(name), path, &engine, uses_tls);
    let kept = kept.display();
    print(&format!(
        "\nDone. The old data directory is preserved in {kept}.\n{start}Then start each other member with --replace and an \
         empty data directory, one at a time.{open}\n"
    ))?;
    Ok(())
}
