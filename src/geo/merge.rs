//! Merges a batch of a linked cluster. The keys, their stamps and the cursor change in one entry and one revision.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::evaluate::Stop;
use super::message::{Batch, Change, Conflict, Cursor, Refusal, Reply};
use super::rows::{NO_SENDER, Stamped, Update, stamps};
use super::rules::Rules;
use super::stamp::{Side, Version, join};
use super::state::{Space, State};
use crate::kv::{Delete, EngineError, Key, KeyRange, Put};
use crate::machine::{self, Effects, Evaluation, Meta, Op, Tables};

/// The source's version of each key. `None` means that it has neither a value nor a tombstone.
type RemoteVersions<'a> = BTreeMap<Key, Option<&'a Version>>;

/// What a merge does to one key.
struct Step {
    update: Update,
    old: Option<Stamped>,
    write: Option<Op>,
}

/// What a merge does.
#[derive(Default)]
struct Plan {
    steps: Vec<Step>,
    conflicts: Vec<Conflict>,
    /// Whether keys are left. The cursor then stays, and the next batch repeats the keys that are done to no effect.
    is_partial: bool,
}

pub(super) fn merge<R: Rules>(
    view: &impl Tables,
    state: &mut State,
    batch: &Batch,
) -> Result<(Reply, Effects), Stop> {
    check::<R>(state, batch)?;
    let space = state.space_mut(&batch.pull.prefix)?;
    space.is_rolled_back |= space.has_lost_writes(&batch.frontier);
    if space.is_rolled_back || batch.gaps.iter().any(|gap| gap.contradicts(&space.frontier)) {
        return Ok((Reply::Refused(Refusal::RolledBack), Effects::of_rows(view, [])));
    }
    let (remote_versions, cursor) = remote_versions(view, batch)?;
    let Plan { steps, mut conflicts, is_partial } = plan::<R>(view, space, batch, remote_versions)?;
    if R::clock_follows_merges() {
        space.clock = space.clock.max(batch.clock);
    }
    if batch.is_complete && !is_partial {
        batch.frontier.stamps.iter().for_each(|stamp| space.frontier.advance(*stamp));
    }

    let mut evaluation = Evaluation::<_, machine::Shipped>::new(view, Meta::of(view)?);
    let mut rows = Vec::new();
    let mut merged = 0;
    for Step { mut update, old, write } in steps {
        if let Some(write) = write {
            evaluation.operation(&write)?;
            merged += 1;
        }
        if R::restamps_merged_writes() {
            update.stamp = space.next_stamp(0, space.term, view.sizes().gaps_max);
        }
        space.record(update, old, &mut rows);
    }

    let link =
        space.links.iter_mut().find(|link| link.peer == batch.pull.source).ok_or(Refusal::NotLinked)?;
    if !is_partial {
        link.cursor = cursor;
        if batch.copied_from.as_ref() == Some(&batch.pull.prefix) {
            link.state_merges += 1;
            link.acknowledged = 0;
        } else if batch.is_complete {
            // No later batch can hold a value that the acknowledged tombstones have replaced at the source.
            link.acknowledged = link.acknowledged.max(batch.acknowledged.min(space.sequence));
        }
    }
    link.merged += merged;
    link.conflicts += conflicts.len() as u64;
    link.overwritten += conflicts.iter().filter(|conflict| conflict.is_overwritten).count() as u64;
    conflicts.truncate(view.sizes().listed_conflicts_max);
    let mut effects = evaluation.finish();
    effects.rows.append(&mut rows);
    Ok((Reply::Merged(conflicts), effects))
}

fn plan<R: Rules>(
    view: &impl Tables,
    space: &Space,
    batch: &Batch,
    remote_versions: RemoteVersions<'_>,
) -> Result<Plan, EngineError> {
    let mut plan = Plan::default();
    let mut replaced_bytes = 0;
    for (key, remote) in remote_versions {
        if replaced_bytes >= view.sizes().replaced_bytes_per_merge {
            return Ok(Plan { is_partial: true, ..plan });
        }
        let old = Stamped::get(view, &key)?;
        let local = old.as_ref().map(|old| old.version(view, &key)).transpose()?;
        let own = (local.as_ref(), &space.frontier);
        let other = (remote, &batch.frontier);
        plan.conflicts.extend(conflict(&key, own, other));
        let Some(joined) = join::<R>(own, other) else { continue };
        let is_new = Some(&joined) != local.as_ref();
        let is_deleted = joined.value.is_none();
        if is_new || (is_deleted && has_value(remote) && R::repeats_winning_tombstones()) {
            let write = (!is_deleted || has_value(local.as_ref())).then(|| write(&key, &joined));
            let sender = if Some(&joined) == remote { batch.next.origin } else { NO_SENDER };
            replaced_bytes += local.and_then(|local| local.value).map_or(0, |value| value.len());
            plan.steps.push(Step {
                update: Update { key, stamp: joined.stamp, is_deleted, sender },
                old,
                write,
            });
        }
    }
    Ok(plan)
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
fn remote_versions<'a>(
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
        } else if versions.len() >= batch.changes.len() + view.sizes().keys_per_step {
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
    let local = local?;
    let remote = remote?;
    let is_concurrent =
        local.stamp.origin != remote.stamp.origin && !own.covers(remote.stamp) && !other.covers(local.stamp);
    (is_concurrent && local.value != remote.value).then(|| Conflict {
        key: key.clone(),
        winner: local.stamp.max(remote.stamp),
        loser: local.stamp.min(remote.stamp),
        is_overwritten: remote.stamp > local.stamp,
    })
}
