//! `--force-new-cluster`: runs the recovery of `dkv recover` at startup, at most once.
//!
//! A forgotten flag must not split the cluster after members have joined again. So the first start with the flag leaves
//! an empty marker file, whose name has the id of the cluster to leave. A recovery is due only while the directory
//! belongs to that cluster, so a crash at any point is harmless. A start without the flag removes the marker.

use std::path::Path;

use super::recover::{RecoverError, recover_at_startup, unusable};
use crate::node::disk::{Directory, Disk};
use crate::node::member::Record;
use crate::node::storage::bootstrap::read_survivor;
use crate::node::storage::layout::GROUPS;

const MARKER_PREFIX: &str = ".force-new-cluster-";

fn marker(cluster: Option<u64>) -> String {
    cluster.map_or_else(|| format!("{MARKER_PREFIX}none"), |id| format!("{MARKER_PREFIX}{id:016x}"))
}

pub(super) fn apply(is_set: bool, disk: &Directory, path: &Path, name: &str) -> Result<(), RecoverError> {
    let found = disk.names()?.into_iter().find(|name| name.starts_with(MARKER_PREFIX));
    if !is_set {
        return Ok(found.map_or(Ok(()), |marker| disk.remove(&marker).and_then(|()| disk.sync_names()))?);
    }
    let cluster = Record::read(disk)?.map(|record| record.identity.cluster);
    if found.as_ref().is_some_and(|found| *found != marker(cluster)) {
        tracing::warn!(
            "ignoring --force-new-cluster: the previous start had it too. To force another cluster, start once \
             without the flag, or run `dkv recover`"
        );
        return Ok(());
    } else if path.join(GROUPS).is_dir() {
        return Err(RecoverError::Sharded);
    }
    let survivor = cluster.map(|_| read_survivor(disk)).transpose().map_err(unusable)?;
    let survivor =
        survivor.filter(|it| found.is_some() || !it.configuration.members().eq([it.identity.member]));
    if found.is_none() {
        disk.create(&marker(cluster.filter(|_| survivor.is_some())))?;
        disk.sync_names()?;
    }
    match survivor {
        Some(survivor) => recover_at_startup(disk, path, name, &survivor)?,
        None => tracing::warn!("ignoring --force-new-cluster: the data directory lists no other member"),
    }
    Ok(())
}
