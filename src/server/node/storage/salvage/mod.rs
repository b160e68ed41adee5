//! Reads what is left of a damaged member, for `dkv recover --salvage`. It changes no file, except that fjall has no
//! read-only mode.
//!
//! Every store, image and snapshot holds a committed state. The salvage takes the latest one that is intact, or else the
//! empty store. It then applies the entries that [continue](crate::core::storage::salvage) that state. An older state
//! would lead no further, because it needs the same entries.

mod states;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use self::states::States;
use super::applied_hint;
use super::bootstrap::Survivor;
use super::corruption::{Damage, Kind};
use super::disk::any::AnyDisk;
use super::engine::SharedEngine;
use super::layout::MEMBER;
use super::member_file::{Identity, Record};
use super::unfinished::Unfinished;
use super::wal::{OpenError, Wal};
use crate::core::checkpoint::is_checkpoint;
use crate::core::kv::View;
use crate::core::raft::{
    Bytes, Configuration, Durable, EntryId, Index, NodeId, Payload, SnapshotMeta, Write,
};
pub(crate) use crate::core::storage::salvage::Loss;
use crate::core::storage::salvage::{Continuation, Fragments};

/// Stands for the ids in a `member` file that is lost. No cluster and no member has the id 0.
pub(crate) const UNKNOWN: Identity = Identity { cluster: 0, member: NodeId(0) };

/// What a salvage has found, besides the [`Survivor`].
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) damages: Vec<Damage>,
    /// `None` if the damage has cost no entry.
    pub(crate) loss: Option<Loss>,
    /// The snapshot file that was used although the log has lost its checksum.
    pub(crate) unverified: Option<String>,
}

impl Findings {
    /// The size of the unreadable parts of the log.
    pub(crate) fn corrupt_bytes(&self) -> u64 {
        self.damages.iter().map(|damage| damage.length_bytes).sum()
    }
}

/// What the intact writes of a log record, apart from its entries.
#[derive(Default)]
struct Records {
    /// The snapshots that have a file.
    snapshots: BTreeMap<EntryId, SnapshotMeta>,
    /// The latest snapshot or checkpoint.
    latest: SnapshotMeta,
    /// The latest configuration, and its index.
    configuration: (Index, Arc<Configuration>),
}

impl Records {
    fn add(&mut self, write: Write<Bytes>) {
        if let Some(snapshot) = write.snapshot {
            if snapshot.last.index >= self.configuration.0 {
                self.configuration = (snapshot.last.index, Arc::clone(&snapshot.configuration));
            }
            if !is_checkpoint(&snapshot) {
                self.snapshots.insert(snapshot.last, snapshot.clone());
            }
            self.latest = snapshot;
        }
        for entry in write.entries {
            if let Payload::Configuration(configuration) = entry.payload {
                self.configuration = (entry.id.index, configuration);
            }
        }
    }
}

/// Reads a member's directory in spite of damage.
///
/// # Errors
/// Nothing in it is usable, a later version has written it, or the system lacks the resources or rights to read it.
pub(crate) fn salvage(disk: &AnyDisk) -> io::Result<(Survivor, Findings)> {
    Unfinished::refuse(disk)?;
    let mut findings = Findings::default();
    let identity = read_identity(disk, &mut findings.damages)?;
    let hint = applied_hint::Found::read(disk);
    let log = Wal::find_id(disk, hint.log())?;
    let mut records = Records::default();
    let visit = |write: Option<Write<Bytes>>| write.into_iter().for_each(|write| records.add(write));
    findings.damages.extend(Wal::scan(disk, log.unwrap_or_default(), visit)?);

    let states = States::list(disk, log, &records.snapshots, &mut findings.damages)?;
    let mut known = states.ends();
    known.extend(log.map(|log| hint.in_log(log)));
    let mut state = states.latest_verified(&mut findings.damages)?;
    let mut continuation = continue_from(disk, log, &state, &known, &mut findings.damages)?;
    // A file without a checksum is the last resort.
    let reached = continuation.entries.last().map_or(state.position().applied, |entry| entry.id);
    if let Some((name, later)) = states.unverified_after(reached.index, &mut findings.damages)? {
        continuation = continue_from(disk, log, &later, &known, &mut findings.damages)?;
        findings.unverified = Some(name);
        state = later;
    }
    let base = state.position().applied;
    if base.index < records.latest.last.index {
        findings.damages.extend(states.missing(&records.latest));
    }

    let Continuation { entries, committed, loss } = continuation;
    if base == EntryId::ZERO && entries.is_empty() {
        return Err(nothing_usable(&findings.damages));
    }
    findings.loss = loss;
    let snapshot =
        SnapshotMeta { last: base, configuration: records.configuration.1, ..SnapshotMeta::default() };
    let usable = Durable { snapshot, purged: base, entries: entries.into(), ..Durable::empty() };
    Ok((Survivor::after_log(identity, state, &usable, committed)?, findings))
}

/// The new cluster needs nothing from the `member` file, so its loss is only reported.
fn read_identity(disk: &AnyDisk, damages: &mut Vec<Damage>) -> io::Result<Identity> {
    let damage = match Record::read(disk).map_err(OpenError::from) {
        Ok(Some(record)) => return Ok(record.identity),
        Ok(None) => Damage::of_file(MEMBER.to_owned(), "the file is missing"),
        Err(OpenError::Damaged(corruption)) if corruption.kind == Kind::OtherVersion => {
            return Err(corruption.into());
        }
        Err(OpenError::Damaged(corruption)) => corruption.into(),
        Err(error) => Damage::of_error(MEMBER, io::Error::other(error))?,
    };
    damages.push(damage);
    Ok(UNKNOWN)
}

/// Reads the log again, now for the entries after `state`. The archive may not fit in memory, so no others are kept.
fn continue_from(
    disk: &AnyDisk,
    log: Option<u64>,
    state: &SharedEngine,
    committed: &[EntryId],
    damages: &mut Vec<Damage>,
) -> io::Result<Continuation> {
    let mut fragments = Fragments::after(state.position().applied);
    committed.iter().for_each(|id| fragments.commit(*id));
    let mut found = Wal::scan(disk, log.unwrap_or_default(), |write| match write {
        Some(write) => fragments.replay(write),
        None => fragments.gap(),
    })?;
    // A failing disk may not return what it returned the first time.
    found.retain(|damage| !damages.contains(damage));
    damages.extend(found);
    Ok(fragments.finish())
}

fn nothing_usable(damages: &[Damage]) -> io::Error {
    let causes = String::from_iter(damages.iter().map(|damage| format!("{damage}. ")));
    let reason = format!(
        "nothing can be salvaged: no snapshot or store is intact, and the log lacks its first entry. {causes}Nothing \
         was changed. Use the directory of another member, or a backup with `dkv snapshot restore`"
    );
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests;
