//! Merges a batch of a linked cluster. The keys, their stamps and the cursor change in one entry and one revision.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::machine::Stop;
use super::message::{Batch, Change, Conflict, Cursor, Refusal, Reply};
use super::rows::{NO_SENDER, Stamped, Update, stamps};
use super::rules::Rules;
use super::stamp::{Side, Version, join};
use super::state::State;
use crate::kv::{Delete, EngineError, Key, KeyRange, Put};
use crate::machine::{self, Effects, Evaluation, Meta, Op, Tables};

/// How many conflicts a reply lists. The link counts all.
const LISTED_CONFLICTS_MAX: usize = 8;

/// The source's version of each key. `None` means that it has neither a value nor a tombstone.
type RemoteVersions<'a> = BTreeMap<Key, Option<&'a Version>>;

pub(super) fn merge<R: Rules>(
    view: &impl Tables,
    state: &mut State,
    batch: &Batch,
) -> Result<(Reply, Effects), Stop> {
    check::<R>(state, batch)?;
    let (remote_versions, cursor) = remote_versions::<R>(view, batch)?;
    let space = state.space_mut(&batch.pull.prefix)?;
    let frontier = space.frontier.clone();
    if R::clock_follows_merges() {
        space.clock = space.clock.max(batch.clock);
    }
    if batch.is_complete {
        batch.frontier.stamps.iter().for_each(|stamp| space.frontier.advance(*stamp));
    }

    let mut evaluation = Evaluation::<_, machine::Shipped>::new(view, Meta::of(view)?);
    let (mut rows, mut conflicts, mut merged) = (Vec::new(), Vec::new(), 0);
    for (key, remote) in remote_versions {
        let old = Stamped::get(view, &key)?;
        let local = old.as_ref().map(|old| old.version(view, &key)).transpose()?;
        let (own, other) = ((local.as_ref(), &frontier), (remote, &batch.frontier));
        conflicts.extend(conflict(&key, own, other));
        let Some(joined) = join::<R>(own, other) else { continue };
        let (is_new, is_deleted) = (Some(&joined) != local.as_ref(), joined.value.is_none());
        if is_new && (!is_deleted || has_value(local.as_ref())) {
            evaluation.operation(&write(&key, &joined))?;
            merged += 1;
        }
        if is_new || is_deleted && has_value(remote) && R::repeats_winning_tombstones() {
            let stamp = if R::restamps_merged_writes() { space.next_stamp(0) } else { joined.stamp };
            let sender = if Some(&joined) == remote { cursor.origin } else { NO_SENDER };
            space.record(Update { key, stamp, is_deleted, sender }, old, &mut rows);
        }
    }

    let link =
        space.links.iter_mut().find(|link| link.peer == batch.pull.source).ok_or(Refusal::NotLinked)?;
    if batch.copied_from.as_ref() == Some(&batch.pull.prefix) {
        (link.state_merges, link.acknowledged) = (link.state_merges + 1, 0);
    } else if batch.is_complete {
        // No later batch can hold a value that the acknowledged tombstones have replaced at the source.
        link.acknowledged = link.acknowledged.max(batch.acknowledged.min(space.sequence));
    }
    link.cursor = cursor;
    link.merged += merged;
    link.conflicts += conflicts.len() as u64;
    link.overwritten += conflicts.iter().filter(|conflict| conflict.is_overwritten).count() as u64;
    conflicts.truncate(LISTED_CONFLICTS_MAX);
    let mut effects = evaluation.finish();
    effects.rows.append(&mut rows);
    Ok((Reply::Merged(conflicts), effects))
}

fn check<R: Rules>(state: &State, batch: &Batch) -> Result<(), Refusal> {
    let expected = state.pull(batch.pull.source, &batch.pull.prefix).ok_or(Refusal::NotLinked)?;
    if expected != batch.pull && R::checks_cursor() {
        return Err(Refusal::Stale);
    }
    let is_valid = |Change { key, version }: &Change| {
        key.starts_with(&expected.prefix) && (version.stamp.time <= batch.clock || !R::clock_follows_merges())
    };
    batch.changes.iter().all(is_valid).then_some(()).ok_or(Refusal::Malformed)
}

/// The keys to merge, and the cursor after them. A merge of whole states includes the local keys that the batch lacks. It
/// ends early if there are too many.
fn remote_versions<'a, R: Rules>(
    view: &impl Tables,
    batch: &'a Batch,
) -> Result<(RemoteVersions<'a>, Cursor), EngineError> {
    let mut versions: RemoteVersions<'a> =
        batch.changes.iter().map(|change| (change.key.clone(), Some(&change.version))).collect();
    let mut cursor = batch.next.clone();
    let Some(from) = batch.copied_from.clone() else { return Ok((versions, cursor)) };
    for found in stamps(view, batch.pull.prefix.clone(), from) {
        let (key, _) = found?;
        if batch.next.copying.as_ref().is_some_and(|until| key >= *until) {
            break;
        } else if versions.len() >= batch.changes.len() + R::keys_per_step() {
            versions.split_off(&key);
            cursor.copying = Some(key);
            break;
        }
        versions.entry(key).or_default();
    }
    Ok((versions, cursor))
}

fn has_value(version: Option<&Version>) -> bool {
    version.is_some_and(|version| version.value.is_some())
}

fn write(key: &[u8], version: &Version) -> Op {
    match &version.value {
        Some(value) => Op::Put(Put::new(key, value.clone())),
        None => Op::Delete(Delete::new(KeyRange::One(key.into()))),
    }
}

/// Two writes conflict if they differ, and neither cluster had seen the other's.
fn conflict(key: &Key, (local, own): Side<'_>, (remote, other): Side<'_>) -> Option<Conflict> {
    let (local, remote) = (local?, remote?);
    let is_concurrent =
        local.stamp.origin != remote.stamp.origin && !own.covers(remote.stamp) && !other.covers(local.stamp);
    (is_concurrent && local.value != remote.value).then(|| Conflict {
        key: key.clone(),
        winner: local.stamp.max(remote.stamp),
        loser: local.stamp.min(remote.stamp),
        is_overwritten: remote.stamp > local.stamp,
    })
}
