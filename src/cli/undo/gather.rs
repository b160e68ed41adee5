//! Fills a plan: from the cluster's history, or from a backup and the cluster's current keys.

use std::collections::BTreeMap;
use std::io;

use tonic::Code;

use super::decision::{Facts, Old};
use super::{Plan, Progress, Revisions, UndoError};
use crate::cli::keyspace::{Change, Keyspace, Pager};
use crate::core::kv::{self, KeyRange, Revision};
use crate::core::machine::{self, ChangeId, Tables, range_at};
use crate::server::proto::watch_create_request::FilterType;
use crate::server::proto::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, WatchCreateRequest, method};

/// How many answers about leases are remembered.
const KNOWN_LEASES_MAX: usize = 100_000;

/// Adds the keys that `revisions` have changed. A key's first change says what it was, and its last one up to `latest`
/// what it is.
pub(crate) async fn from_history(
    plan: &mut Plan<'_>,
    keys: &mut Keyspace<'_>,
    revisions: Revisions,
    latest: i64,
    progress: Progress<'_>,
) -> Result<(), UndoError> {
    let before = revisions.first - 1;
    match keys.header(before).await {
        Err(error) if error.says("has been compacted") => return Err(UndoError::Compacted(before)),
        header => header?,
    };

    let mut count: u64 = 0;
    let mut take = |change: Change| {
        let revision = change.kv.mod_revision;
        count += 1;
        progress(format_args!("reading the history: {count} changes, at revision {revision} of {latest}"));
        let is_later = revision > revisions.last;
        let facts = match (plan.get(&change.kv.key)?, &change.previous) {
            (Some(facts), _) => Facts { is_written_again: is_later, ..facts },
            (None, _) if is_later => return Ok(()),
            (None, _) if change.is_creation() => Facts::default(),
            (None, Some(old)) => plan.keep(&old.value, old.lease)?,
            // A compaction at the first revision leaves its events, but not their previous values.
            (None, None) => return Err(UndoError::Compacted(before)),
        };
        let facts = plan.observe(facts, (!change.is_delete).then_some(&change.kv))?;
        Ok(plan.set(&change.kv.key, &facts)?)
    };
    let options = WatchCreateRequest { prev_kv: true, ..WatchCreateRequest::default() };
    let compacted = keys.changes(revisions.first..=latest, &options, &mut take).await?;
    if compacted.is_some() { Err(UndoError::Compacted(before)) } else { Ok(()) }
}

/// Adds a key as a backup has it.
pub(crate) fn add_old(plan: &mut Plan<'_>, kv: &kv::KeyValue) -> io::Result<()> {
    let facts = plan.keep(&kv.record.value, kv.record.lease.0)?;
    plan.set(&kv.key, &facts)
}

/// Adds the keys that a mistake has changed, from a backup whose history has all of it.
pub(crate) fn from_backup_history(
    plan: &mut Plan<'_>,
    backup: &impl Tables,
    keys: &KeyRange,
    mistake: Revisions,
    progress: Progress<'_>,
) -> io::Result<()> {
    let first = mistake.first.cast_unsigned();
    for (count, change) in machine::changes(backup, ChangeId::first_of(Revision(first))).enumerate() {
        progress(format_args!("reading the history of the backup: {count} changes"));
        let change = change?;
        if change.id.revision.0 > mistake.last.cast_unsigned() {
            plan.update(&change.key, |facts| facts.is_written_again = true)?;
        } else if keys.contains(&change.key) && plan.get(&change.key)?.is_none() {
            match range_at(backup, &KeyRange::One(change.key.clone()), Revision(first - 1)).next() {
                Some(old) => add_old(plan, &old?)?,
                None => plan.set(&change.key, &Facts::default())?,
            }
        }
    }
    Ok(())
}

/// Adds the current state to a plan that has the keys of a backup.
pub(crate) async fn current_keys(
    plan: &mut Plan<'_>,
    keys: &mut Keyspace<'_>,
    mistake: Option<Revisions>,
    progress: Progress<'_>,
) -> Result<(), UndoError> {
    // The pages need not be of one revision, because each key gets its own compare.
    let mut pager = Pager::new(keys.range());
    let mut count = 0;
    while let Some(page) = keys.page(&mut pager).await? {
        count += page.len();
        progress(format_args!("comparing the current keys: {count}"));
        for kv in page {
            let facts = match (plan.get(&kv.key)?, mistake) {
                (known, None) => Some(known.unwrap_or_default()),
                // The mistake has not touched this key, even if it differs from an older backup.
                (_, Some(mistake)) if kv.mod_revision < mistake.first => None,
                (Some(known), Some(mistake)) => {
                    Some(Facts { is_written_again: kv.mod_revision > mistake.last, ..known })
                }
                (None, Some(mistake)) if kv.mod_revision > mistake.last => None,
                (None, Some(mistake)) => Some(Facts {
                    is_newer_than_backup: kv.create_revision < mistake.first,
                    ..Facts::default()
                }),
            };
            match facts {
                Some(facts) => plan.set(&kv.key, &plan.observe(facts, Some(&kv))?)?,
                None => plan.remove(&kv.key)?,
            }
        }
    }
    let Some(mistake) = mistake else { return Ok(()) };
    // A key that was put and deleted again has left no trace among the current ones.
    mark_deleted(plan, keys, mistake.last, |facts| facts.is_written_again = true).await
}

/// Notes the keys that were deleted since the plan was made at this revision. The user may have taken long to confirm it.
pub(crate) async fn deletes_since(
    plan: &mut Plan<'_>,
    keys: &mut Keyspace<'_>,
    revision: i64,
) -> Result<(), UndoError> {
    mark_deleted(plan, keys, revision, |facts| facts.is_overtaken = true).await
}

/// Marks the keys that were deleted after a revision, as far as the history still shows that.
async fn mark_deleted(
    plan: &mut Plan<'_>,
    keys: &mut Keyspace<'_>,
    after: i64,
    mark: fn(&mut Facts),
) -> Result<(), UndoError> {
    let latest = keys.header(0).await?.revision;
    let options =
        WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..WatchCreateRequest::default() };
    let mut take = |change: Change| plan.update(&change.kv.key, mark).map_err(UndoError::Io);
    let mut first = after + 1;
    loop {
        match keys.changes(first..=latest, &options, &mut take).await {
            Ok(Some(oldest)) => first = oldest.max(first + 1),
            // A cluster at feature level 1 has no history.
            Err(UndoError::Client(error)) if error.code() == Some(Code::Unimplemented) => return Ok(()),
            outcome => return outcome.map(drop),
        }
    }
}

/// Notes which of the old leases have ended. A sharded cluster has none.
pub(crate) async fn leases(
    plan: &mut Plan<'_>,
    keys: &mut Keyspace<'_>,
    progress: Progress<'_>,
) -> Result<(), UndoError> {
    let mut known: BTreeMap<i64, bool> = BTreeMap::new();
    let mut key = Vec::new();
    let mut count: u64 = 0;
    while let Some(facts) = plan.next(&mut key)? {
        // A key that still has its lease proves that the lease exists.
        let Some(old) = facts.old.filter(|old| old.lease != 0 && old.lease != facts.lease) else { continue };
        count += 1;
        progress(format_args!("checking the leases: {count} keys"));
        let exists = match known.get(&old.lease) {
            Some(exists) => *exists,
            None => has_lease(keys, old.lease).await?,
        };
        if known.len() == KNOWN_LEASES_MAX {
            known.clear();
        }
        known.insert(old.lease, exists);
        if !exists {
            plan.set(&key, &Facts { old: Some(Old { lease: 0, has_lease_ended: true, ..old }), ..facts })?;
        }
    }
    Ok(())
}

async fn has_lease(keys: &mut Keyspace<'_>, id: i64) -> Result<bool, UndoError> {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    match keys.call::<_, LeaseTimeToLiveResponse>(method::lease::LEASE_TIME_TO_LIVE, &request).await {
        Err(error) if error.code() == Some(Code::Unimplemented) => Ok(false),
        answer => Ok(answer?.granted_ttl > 0),
    }
}
