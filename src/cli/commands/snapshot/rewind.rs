//! `dkv snapshot restore --revision`: builds a store with the keys of an earlier revision.
//!
//! Only the keys have a history. The leases, users, roles, settings and limits are those of the backup. Two things
//! describe the undone writes, and are dropped: the sessions, which would repeat their responses, and the stamps of replicated
//! prefixes, which would tell a linked cluster that both have the same values.

use std::io;

use super::error::{SnapshotError, io_error};
use super::input::{Input, refuse_sharded};
use crate::cli::output::warn;
use crate::cli::snapshot_file::{EtcdOptions, SnapshotFile, progress};
use crate::core::geo;
use crate::core::kv::{Batch, Change, Engine, EngineError, KeyRange, LeaseId, Revision, View};
use crate::core::machine::{
    Lease, Meta, Replay, RowChange, Table, TableEngine, Tables, range_at, recount_quotas,
};
use crate::server::node::backup::Summary;
use crate::server::node::etcd::scratch::Scratch;
use crate::server::node::{SharedEngine, StoredEngine};

/// The row of the `Meta` table that lists the replicated prefixes.
const GEO_STATE: &[u8] = b"state/geo";

/// The keys of an earlier revision, in a store that is still at the backup's revision.
pub(super) struct Rewound {
    /// Replaces the head of the backup's [`Summary`].
    pub(super) head: SharedEngine,
    /// Lines for the operator.
    pub(super) notes: String,
    _temporary: Option<(StoredEngine, Scratch)>,
}

pub(super) fn rewind(
    input: &Input,
    file: &SnapshotFile,
    summary: &Summary,
    revision: Revision,
    options: &EtcdOptions<'_>,
) -> Result<Rewound, SnapshotError> {
    refuse_sharded(file, summary, "restore it without --revision")?;
    let oldest = Meta::of(&summary.head)?.oldest_revision();
    let latest = summary.head.position().revision;
    if !(oldest..=latest).contains(&revision) {
        return Err(SnapshotError::OutsideHistory {
            revision: revision.0,
            oldest: oldest.0,
            latest: latest.0,
        });
    }
    let mut notes =
        format!("The keys are those of revision {}, and the backup ends at {}.\n", revision.0, latest.0);
    if revision == latest {
        return Ok(Rewound { head: summary.head.clone(), notes, _temporary: None });
    }
    let build = || {
        let backup = file.load(summary, options)?;
        let scratch = options.scratch()?;
        let (store, left_out) = copy_keys(&backup.view, revision, scratch.empty_store(options.cache_bytes)?)
            .map_err(|error| scratch.explain(error.into()))?;
        io::Result::Ok((store, scratch, left_out))
    };
    let (store, scratch, left_out) = build().map_err(io_error(&input.file))?;
    if left_out > 0 {
        notes += &format!("Warning: keys whose lease has ended were left out: {left_out}.\n");
    }
    for space in geo::State::of(&summary.head)?.spaces {
        notes += &format!(
            "Warning: the prefix \"{}\" has lost its stamps. If you link it again, the other cluster's writes and \
             deletes win.\n",
            space.prefix.escape_ascii()
        );
    }
    Ok(Rewound {
        head: with_state_of(&summary.head, store.view())?,
        notes,
        _temporary: Some((store, scratch)),
    })
}

/// Fills an empty store with the keys at `revision` and with all leases. Names and counts the keys that it leaves out.
fn copy_keys(
    backup: &SharedEngine,
    revision: Revision,
    empty: StoredEngine,
) -> Result<(StoredEngine, u64), EngineError> {
    let mut replay = Replay::new(empty, Some(backup.position().revision));
    replay.advance(revision);
    let all = KeyRange::all();
    let mut report = progress("copying the keys");
    let mut done_bytes = 0;
    let mut left_out = 0;
    for kv in range_at(backup, &all, revision) {
        let kv = kv?;
        done_bytes += (kv.key.len() + kv.record.value.len()) as u64;
        report(done_bytes, backup.size_bytes());
        let lease = kv.record.lease;
        if lease == LeaseId::NONE || Lease::get(backup, lease)?.is_some() {
            replay.apply(Change::Put(kv))?;
        } else {
            left_out += 1;
            warn(&format_args!(
                "left out \"{}\", because its lease {:016x} has ended",
                kv.key.escape_ascii(),
                lease.0
            ));
        }
    }
    for lease in Lease::all(backup) {
        let Lease { id, ttl_seconds, .. } = lease?;
        replay.grant(id, ttl_seconds)?;
    }
    let mut report = progress("attaching keys to leases");
    let (store, _) = replay.finish(|read_bytes| report(read_bytes, done_bytes))?;
    Ok((store, left_out))
}

/// Gives `store` the feature level, the accounts, the settings and the log position of the backup.
fn with_state_of(backup: &SharedEngine, mut store: SharedEngine) -> Result<SharedEngine, EngineError> {
    let mut rows = Vec::new();
    for found in backup.rows(Table::Meta, "".into()) {
        let (key, row) = found?;
        if *key != *GEO_STATE {
            rows.push(RowChange::new(Table::Meta, key, Some(row)));
        }
    }
    // The leases were granted anew, so the lease clock stays that of `store`.
    rows.push(Meta { level: Meta::of(backup)?.level, ..Meta::of(&store)? }.to_change());
    // A session's id is a log index, so the index must not fall. Nor may it precede the grants of the leases.
    let mut position = backup.position();
    position.applied.index = position.applied.index.max(store.position().applied.index);
    store.commit_all(Batch { changes: [], sessions: Vec::new(), note: None, position }, rows)?;
    recount_quotas(&mut store)?;
    Ok(store)
}
