//! What a salvage keeps and loses, for `dkv recover --salvage` and for `dkv wal verify --json`.

use std::fmt::Write as _;
use std::io;
use std::path::Path;

use serde::Serialize;

use super::output::json::EntryJson;
use crate::core::auth::Summary;
use crate::core::kv::View;
use crate::server::node::disk::Directory;
use crate::server::node::disk::any::AnyDisk;
use crate::server::node::storage::bootstrap::Survivor;
use crate::server::node::storage::corruption::{DEVICE_FAILED, Damage, mentions};
use crate::server::node::storage::salvage::{Findings, Loss, salvage};

/// The bump that the manual recommends. It exceeds the writes that any member can have missed.
const BUMP: u64 = 1_000_000_000;

/// Salvages a directory without changing it. The caller holds its lock.
pub(super) fn read(path: &Path) -> io::Result<(Survivor, Findings)> {
    salvage(&AnyDisk::new(Directory::look_at(path)?))
}

/// The lines for the operator, whose flags skip `skipped_revisions`.
pub(super) fn describe(survivor: &Survivor, findings: &Findings, skipped_revisions: u64) -> String {
    let Findings { damages, loss, unverified } = findings;
    let last = survivor.last;
    let revision = survivor.state.position().revision.0;
    let mut text = String::from_iter(damages.iter().map(|damage| format!("Damaged: {damage}.\n")));
    _ = writeln!(text, "The salvage keeps all writes up to entry {last}, at revision {revision}.");
    if damages.iter().any(|damage| mentions(&damage.reason, DEVICE_FAILED)) {
        _ = writeln!(
            text,
            "Warning: the disk has failed to read a part. A remount or a second try may save more."
        );
    }
    if let Some(file) = unverified {
        _ = writeln!(
            text,
            "Warning: {file} is used unverified, because the log has lost its checksum. Its values may be wrong."
        );
    }
    let Some(Loss { entries_min, intact_entries }) = *loss else {
        return text + "This member is not known to have had a later entry.\n\n";
    };
    let first_index = last.index.next();
    let first_revision = revision + 1;
    let writes = format!("all writes from entry index {first_index} and revision {first_revision} on");
    if entries_min == 0 {
        _ = writeln!(
            text,
            "Warning: the end of the log is damaged or missing. If it had more entries, {writes} are lost."
        );
    } else {
        _ = writeln!(
            text,
            "Warning: {writes} are lost, even if they were acknowledged. Later entries that this member had: at least \
             {entries_min}. Intact but unusable among them: {intact_entries}."
        );
    }
    if survivor.committed != last {
        let committed = survivor.committed;
        _ = writeln!(
            text,
            "Warning: the damage may hide that a later leader replaced the entries after {committed}. The last revisions \
             would then differ from those that clients have seen, and a backup at the same revision is the better one."
        );
    }
    // The lost writes may have turned authentication on, or taken rights away.
    let has_authentication = Summary::of(&survivor.state).is_ok_and(|summary| summary.is_enabled);
    let authentication = if has_authentication { "on" } else { "off" };
    _ = writeln!(
        text,
        "Warning: later changes of users, roles and settings are lost too. Authentication will be {authentication}."
    );
    if findings.corrupt_bytes() > 0 {
        _ = writeln!(text, "Up to {} bytes of the log are corrupt.", findings.corrupt_bytes());
    }
    // An entry takes at most one revision.
    if skipped_revisions <= entries_min {
        _ = writeln!(
            text,
            "Warning: clients may have seen the lost revisions, and the new cluster will give them to other writes. \
             To prevent that, pass --bump-revision {BUMP}."
        );
    }
    text + "\n"
}

#[derive(Serialize)]
pub(super) struct SalvageJson {
    last: EntryJson,
    committed: EntryJson,
    revision: u64,
    damages: Vec<Damage>,
    unverified: Option<String>,
    loss: Option<LossJson>,
}

#[derive(Serialize)]
struct LossJson {
    first_index: u64,
    first_revision: u64,
    entries_min: u64,
    intact_entries: u64,
    corrupt_bytes: u64,
}

impl SalvageJson {
    pub(super) fn of(survivor: &Survivor, findings: Findings) -> SalvageJson {
        let revision = survivor.state.position().revision.0;
        let loss = findings.loss.map(|Loss { entries_min, intact_entries }| LossJson {
            first_index: survivor.last.index.next().0,
            first_revision: revision + 1,
            entries_min,
            intact_entries,
            corrupt_bytes: findings.corrupt_bytes(),
        });
        let Findings { damages, unverified, .. } = findings;
        let last = survivor.last.into();
        SalvageJson { last, committed: survivor.committed.into(), revision, damages, unverified, loss }
    }
}
