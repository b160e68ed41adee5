//! Turns a surviving member into the only member of a new cluster, for `dkv recover` and `--force-new-cluster`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::initial_cluster;
use super::stored_peers::StoredPeers;
use crate::server::node::SharedEngine;
use crate::server::node::disk::{Directory, Disk, sync_parent};
use crate::server::node::member::Identity;
use crate::server::node::storage::bootstrap::{BEFORE, NewMember, Survivor, random_ids, replace};
use crate::server::node::storage::corruption::{Corruption, Kind};
use crate::server::node::storage::files::{in_file, sync_tree};
use crate::server::node::storage::layout::{MEMBER, token_of_file};
use crate::server::node::storage::salvage::UNKNOWN;
use crate::server::node::storage::wal::{OpenError, SEGMENT_BYTES};

/// What to do if a survivor's log is damaged.
const OTHER_SOURCES: &str = "Use the directory of another member, or a backup with `dkv snapshot restore`. If neither is \
     left, `dkv recover --force-new-cluster --salvage` keeps what precedes the damage";

#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoverError {
    #[error(
        "the directory belongs to a sharded cluster, whose groups cannot be recovered from one member without \
         breaking transactions. Nothing was changed. Restore a backup with `dkv snapshot restore --shards N`"
    )]
    Sharded,
    #[error("the new cluster would have the id of the old one: choose another --initial-cluster-token")]
    SameClusterId,
    #[error("cannot create {} for the old files: {source}. If an earlier recovery created it, move it away", path.display())]
    Archive { path: PathBuf, source: io::Error },
    #[error("{} is corrupt at byte {}: {}. Nothing was changed. {OTHER_SOURCES}", .0.file, .0.offset_bytes, .0.reason)]
    Corrupt(#[source] Corruption),
    #[error("no write-ahead log found. Nothing was changed. {OTHER_SOURCES}")]
    NoLog,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The recovery of `dkv serve --force-new-cluster`. It logs the warnings and asks for no confirmation.
pub(crate) fn recover_at_startup(
    disk: &Directory,
    path: &Path,
    name: &str,
    survivor: &Survivor,
) -> Result<(), RecoverError> {
    let identity = new_identity(name, &random_token()?, survivor)?;
    for line in warning(path.display(), survivor).lines().filter(|line| !line.is_empty()) {
        tracing::warn!("{line}");
    }
    keep_earlier_archive(path)?;
    let kept = archive_and_replace(disk, path, identity, &survivor.state)?;
    tracing::warn!(
        "forced the new cluster {:016x}; the old files are in {}",
        identity.cluster,
        kept.display()
    );
    Ok(())
}

/// Gives the archive of an earlier recovery a number. A distribution that forces a new cluster would not move it away.
fn keep_earlier_archive(path: &Path) -> io::Result<()> {
    let archive = path.join(BEFORE);
    if !archive.join(MEMBER).is_file() {
        return Ok(());
    }
    let mut numbered = (1..=u32::MAX).map(|number| path.join(format!("{BEFORE}-{number}")));
    let free = numbered.find(|path| !path.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
    tracing::warn!("moving the files of an earlier recovery to {}", free.display());
    fs::rename(&archive, free).map_err(in_file(&archive))
}

pub(crate) fn random_token() -> io::Result<String> {
    Ok(format!("{:016x}", random_ids()?[0]))
}

pub(crate) fn new_identity(name: &str, token: &str, survivor: &Survivor) -> Result<Identity, RecoverError> {
    let identity =
        initial_cluster::identity(name, &[(name.to_owned(), ())].into(), token, None).expect("it is listed");
    if identity.cluster == survivor.identity.cluster {
        Err(RecoverError::SameClusterId)
    } else {
        Ok(identity)
    }
}

/// Makes the directory that of the only member of a new cluster. Returns where the old files are.
pub(crate) fn archive_and_replace(
    disk: &Directory,
    path: &Path,
    identity: Identity,
    state: &SharedEngine,
) -> Result<PathBuf, RecoverError> {
    // The directory may be a fresh copy, and the old files must survive in the archive.
    sync_tree(path)?;
    let kept = path.join(BEFORE);
    disk.make_directory(BEFORE).map_err(|source| RecoverError::Archive { path: kept.clone(), source })?;
    let members = [identity.member].into();
    replace(
        disk,
        &NewMember { identity, members, state, drawn: random_ids()?, segment_bytes: SEGMENT_BYTES },
    )?;
    // The operator's configuration keeps its token, so both the new cluster and the old one go by it.
    for name in disk.names()?.iter().filter(|name| token_of_file(name).is_some()) {
        disk.create(&format!("{BEFORE}/{name}"))?;
        sync_parent(&kept.join(name)).map_err(in_file(&kept))?;
    }
    // The archive is a data directory too, and must start without flags as the old one did.
    if let Some(peers) = StoredPeers::read(path) {
        peers.write(&kept)?;
    }
    Ok(kept)
}

/// Replaces the usual remedy for corruption, replacing the member, which needs a running cluster.
pub(crate) fn unusable(error: io::Error) -> RecoverError {
    match error.get_ref().and_then(|error| error.downcast_ref::<OpenError>()) {
        Some(OpenError::Damaged(damage)) if damage.kind != Kind::OtherVersion => {
            RecoverError::Corrupt(damage.clone())
        }
        Some(OpenError::Missing) => RecoverError::NoLog,
        _ => RecoverError::Io(error),
    }
}

/// Tells the operator what the recovery may lose.
pub(crate) fn warning(place: impl std::fmt::Display, remains: &Survivor) -> String {
    let Survivor { identity, configuration, committed, last, lost, .. } = remains;
    let id = &identity.member;
    let owner = if *identity == UNKNOWN {
        "an unknown member".to_owned()
    } else {
        format!("member {id:x} of cluster {:016x}", identity.cluster)
    };
    let mut text = format!(
        "{place} belongs to {owner} (members {configuration}).\n\n\
         Warning: every write after entry {last} will be lost, even if it was acknowledged. If several \
         data directories survive, `dkv doctor DIRECTORY…` shows which has the most up-to-date log.\n"
    );
    // A salvage may find no `member` file, or no configuration.
    let is_role_known = *identity != UNKNOWN && configuration.members().next().is_some();
    if is_role_known && !configuration.contains(*id) {
        text.push_str(
            "Warning: this member was removed from the cluster and received no writes after that. Use \
             another member's directory if one survives.\n",
        );
    } else if is_role_known && !configuration.is_voter(*id) {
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
        let first = committed.index.next();
        let count = last.index.0 - committed.index.0;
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
