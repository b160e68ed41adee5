//! `dkv snapshot export`: converts a backup into a snapshot of etcd.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::error::{SnapshotError, io_error, require_local};
use super::input::{Input, describe_accounts, refuse_sharded};
use super::passwords::PasswordFile;
use crate::cli::scratch;
use crate::cli::snapshot_file::progress;
use crate::core::auth::Accounts;
use crate::core::geo;
use crate::core::kv::View;
use crate::core::machine::{Meta, QuotaState, RateLimit};
use crate::server::node::backup::{Progress, Summary, sha256};
use crate::server::node::disk::{create_for_owner, sync_parent};
use crate::server::node::etcd::export::write;
use crate::server::node::{SharedEngine, StoredEngine};

/// The default of etcd's `--quota-backend-bytes`.
const ETCD_QUOTA_BYTES: u64 = 2 << 30;

#[derive(clap::Args, Debug)]
pub(super) struct Export {
    #[command(flatten)]
    input: Input,
    /// The snapshot to write, for `etcdutl snapshot restore`; the file appears only once it is complete
    output: PathBuf,
    /// File with a line NAME:PASSWORD for each user that gets a new password. etcd cannot check the passwords that
    /// were set in dkv, so other users with such a password are locked
    #[arg(long, value_name = "FILE")]
    passwords_file: Option<PathBuf>,
}

pub(super) fn export(Export { input, output, passwords_file }: &Export) -> Result<String, SnapshotError> {
    let failed = io_error(output);
    check_output(output, [&input.file].into_iter().chain(passwords_file))?;
    let passwords = passwords_file.as_deref().map(PasswordFile::read).transpose()?.unwrap_or_default();
    let directory = output.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // The snapshot is written beside its final place, in a directory that an error or a signal removes.
    let staging = scratch::create(directory).map_err(io_error(directory))?;
    let staged = staging.path.join("snapshot");

    let (file, summary) = input.open(directory)?;
    refuse_sharded(&file, &summary, "restore it without --shards, and copy that cluster with `dkv import`")?;
    let mut accounts = Accounts::of(&summary.head)?;
    let locked = passwords.apply(&mut accounts)?;

    let options = input.options(directory);
    let store = file.load(&summary, &options).map_err(io_error(&input.file))?;
    let scratch = options.scratch().map_err(failed)?;
    let sorter = scratch.empty_store(options.cache_bytes).map_err(failed)?;
    write_snapshot(&store.view, &accounts, sorter, &staged)
        .map_err(|error| failed(scratch.explain(error)))?;
    let size_bytes = fs::metadata(&staged).map_err(failed)?.len();
    let report = report(output, size_bytes, &summary, &accounts, &locked)?;
    fs::rename(&staged, output).and_then(|()| sync_parent(output)).map_err(failed)?;
    Ok(report)
}

/// Durably writes the database and its checksum.
fn write_snapshot(
    store: &SharedEngine,
    accounts: &Accounts,
    sorter: StoredEngine,
    path: &Path,
) -> io::Result<()> {
    let file = create_for_owner(path)?;
    let passes: [Progress<'_>; 2] =
        [&mut progress("sorting the keys by revision"), &mut progress("writing the snapshot")];
    let size_bytes = write(store, accounts, sorter, &file, passes)?;
    // The first pages are written last, so the checksum needs its own pass.
    let checksum = sha256(&fs::File::open(path)?, size_bytes, &mut progress("computing the checksum"))?;
    file.write_all_at(&checksum, size_bytes)?;
    file.sync_all()
}

/// The output may replace only a regular file, and none of the inputs.
fn check_output<'a>(
    output: &Path,
    mut inputs: impl Iterator<Item = &'a PathBuf>,
) -> Result<(), SnapshotError> {
    require_local(output)?;
    let old = match output.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        old => old.map_err(io_error(output))?,
    };
    let is_output =
        |path: &&PathBuf| path.metadata().is_ok_and(|it| (it.dev(), it.ino()) == (old.dev(), old.ino()));
    match inputs.find(is_output) {
        Some(input) => Err(SnapshotError::ReplacesInput(input.clone())),
        None if old.is_file() => Ok(()),
        None => Err(SnapshotError::NotAFile(output.to_owned())),
    }
}

fn report(
    output: &Path,
    size_bytes: u64,
    Summary { head, keys, leases, .. }: &Summary,
    accounts: &Accounts,
    locked: &[String],
) -> Result<String, SnapshotError> {
    let place = output.display();
    let revision = head.position().revision.0;
    let oldest = Meta::of(head)?.oldest_revision().0;
    let mut text = format!(
        "Exported {place} at revision {revision}, with {keys} keys, {leases} leases and history from revision {oldest}.\n"
    );
    text.extend(describe_accounts(accounts).map(|text| format!("It has {text}.\n")));
    for name in locked {
        text += &format!(
            "Warning: user {name:?} is locked. Set a password in etcd with `etcdctl user passwd`.\n"
        );
    }
    for geo::Peer { name, .. } in geo::State::of(head)?.peers {
        text += &format!("Warning: the link to cluster {name:?} was dropped, because etcd has no links.\n");
    }
    if !QuotaState::all(head)?.is_empty() || !RateLimit::all(head)?.is_empty() {
        text += "Warning: etcd will not enforce the quotas of prefixes or the rate limits.\n";
    }
    if size_bytes > ETCD_QUOTA_BYTES {
        let size_mib = size_bytes.div_ceil(1 << 20);
        text += &format!(
            "Warning: the snapshot takes {size_mib} MiB. Give etcd a --quota-backend-bytes above that.\n"
        );
    }
    Ok(text + "Restore it on each member with etcd's own `etcdutl snapshot restore`.\n")
}
