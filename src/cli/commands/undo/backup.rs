//! `dkv undo --backup`: chooses a backup, and reads the old keys from it.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use tonic::Code;

use super::Undo;
use crate::cli::keyspace::Keyspace;
use crate::cli::output::warn;
use crate::cli::snapshot_file::{self, SnapshotFile};
use crate::cli::undo::{Plan, Progress, gather};
use crate::core::kv::{KeyRange, Revision, View};
use crate::core::machine::{Item, Meta, range_at, read_items};
use crate::server::client::ClientError;
use crate::server::node::backup::Summary;
use crate::server::node::backups::{Location, Series};
use crate::server::proto::dkv::Problems;
use crate::server::proto::method;

/// What tells the backups of the running cluster from others. Clusters with the same names and token share an id.
pub(super) struct Owner {
    cluster: u64,
    directories: BTreeSet<u64>,
}

impl Owner {
    pub(super) async fn ask(keys: &mut Keyspace<'_>, cluster: u64) -> Result<Owner, ClientError> {
        let problems: Problems = match keys.call(method::diagnostics::PROBLEMS, &()).await {
            // A file that the user names needs no owner.
            Err(error) if error.is_denied() || error.code() == Some(Code::Unimplemented) => {
                Problems::default()
            }
            answer => answer?,
        };
        Ok(Owner { cluster, directories: problems.backup_directories.into_iter().collect() })
    }
}

impl Undo {
    /// Adds the old keys to the plan. `place` is a file, or a target of scheduled backups.
    pub(super) fn read_backup(
        &self,
        place: &Path,
        owner: &Owner,
        plan: &mut Plan<'_>,
        progress: Progress<'_>,
    ) -> io::Result<()> {
        let mut reasons = Vec::new();
        for path in self.candidates(place, owner)? {
            let name = path.file_name().unwrap_or_default().display();
            let (file, summary) = match SnapshotFile::open(&path, &self.file_options()) {
                Err(error) if path != place && error.kind() == io::ErrorKind::InvalidData => {
                    reasons.push(format!("{name}: {error}"));
                    continue;
                }
                opened => opened?,
            };
            let oldest = Meta::of(&summary.head)?.oldest_revision().0;
            let latest = summary.head.position().revision.0;
            let wanted = self.wanted_revision().map_or(latest, i64::cast_unsigned);
            // An older backup still helps against a mistake, but it is not the state that --to asks for.
            if wanted < oldest || (wanted > latest && self.to.is_some()) {
                reasons.push(format!("{name} has revisions {oldest} to {latest}, and not {wanted}"));
                continue;
            }

            reasons.iter().for_each(|reason| warn(reason));
            let lacks_mistake = self.mistake.is_some_and(|mistake| mistake.last.cast_unsigned() > latest);
            if lacks_mistake && self.policy.overwrite {
                return Err(io::Error::other(
                    "--overwrite needs a backup from after the mistake. This one does not show which keys the mistake \
                     changed, so all later writes would be reverted",
                ));
            }
            let revision = wanted.min(latest);
            warn(&format_args!("the old values are those of revision {revision} in {}", path.display()));
            if matches!(&file, SnapshotFile::Backup(_, frame) if frame.cluster != owner.cluster) {
                warn(
                    &"the backup is from a cluster with another id, so its revisions and leases may be unrelated",
                );
            }
            if lacks_mistake {
                warn(
                    &"the backup is older than the mistake. It lacks any writes in between, and brings back keys that \
                      were deleted in between. Every later write counts as written again. While the cluster's history \
                      has the mistake, an undo without --backup is exact",
                );
            }
            return self.add_keys(&file, &summary, Revision(revision), plan, progress);
        }
        Err(io::Error::other(reasons.join("; ")))
    }

    /// The files to try, the best first. There is at least one.
    fn candidates(&self, place: &Path, owner: &Owner) -> io::Result<Vec<PathBuf>> {
        let url = place.to_str().filter(|text| text.contains("://") && !place.exists());
        let location = match url {
            Some(url) if !url.ends_with(".backup") => url.parse().map_err(io::Error::other)?,
            None if place.is_dir() => Location::Directory(place.to_owned()),
            _ => return Ok(vec![place.to_owned()]),
        };
        let mut backups = location.list(None)?;
        // A URL without backups below it names one object, or else its error says what is missing.
        if url.is_some() && backups.is_empty() {
            return Ok(vec![place.to_owned()]);
        }
        backups.retain(|backup| backup.is_verified());
        let backups = Series::take(&mut backups, owner.cluster, owner.directories.clone()).backups;
        if backups.is_empty() {
            let reason = if owner.directories.is_empty() {
                "only a member with --backup-to can tell which backups are its own, and it tells only root"
            } else {
                "it has no verified backup of this cluster"
            };
            return Err(io::Error::other(format!("{reason}. Pass a file that `dkv snapshot list` shows")));
        }

        // The first backup after the revision has it, unless its history is compacted. The others are from before it.
        let before =
            |revision: Option<i64>, backup: u64| revision.is_none_or(|it| backup < it.cast_unsigned());
        let later = backups.iter().find(|it| !before(self.last_revision(), it.name.revision));
        let first = self.mistake.map(|mistake| mistake.first).or(self.to);
        let earlier = backups.iter().rfind(|it| before(first, it.name.revision)).or(backups.first());
        let mut paths =
            Vec::from_iter(later.into_iter().chain(earlier).map(|it| PathBuf::from(location.join(&it.name))));
        paths.dedup();
        Ok(paths)
    }

    fn add_keys(
        &self,
        file: &SnapshotFile,
        summary: &Summary,
        revision: Revision,
        plan: &mut Plan<'_>,
        progress: Progress<'_>,
    ) -> io::Result<()> {
        let (key, range_end) = self.keys.range();
        let keys = KeyRange::of_pair(key.into(), range_end.into());
        let latest = summary.head.position().revision;
        // The latest keys of a backup can be read in one pass, without a temporary store.
        if revision == latest
            && let SnapshotFile::Backup(file, frame) = file
        {
            return frame.decode(file, &mut snapshot_file::progress("reading the backup"), |more| {
                read_items(more, |item| match item {
                    Item::Key(kv) if keys.contains(&kv.key) => gather::add_old(plan, &kv),
                    _ => Ok(()),
                })
            });
        }

        let store = file.load(summary, &self.file_options())?;
        if let Some(mistake) = self.mistake.filter(|mistake| mistake.last.cast_unsigned() <= latest.0) {
            return gather::from_backup_history(plan, &store.view, &keys, mistake, progress);
        }
        range_at(&store.view, &keys, revision).enumerate().try_for_each(|(count, kv)| {
            progress(format_args!("reading the backup: {count} keys"));
            gather::add_old(plan, &kv?)
        })
    }
}
