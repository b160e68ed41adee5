//! Merges a batch of a linked cluster. The keys, their stamps and the cursor change in one entry and one revision.
//!
//! Terms:
//!
//! * A *stamp* identifies and orders the writes of one key. Its *origin* names the writer.
//! * A *frontier* is a version vector: the latest write of each writer that a cluster has seen.
//! * The *feed* lists a cluster's changed keys in order, for linked clusters to pull.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::evaluate::Stop;
use super::message::{Batch, Change, Conflict, Cursor, Refusal, Reply};
use super::rows::{NO_SENDER, Stamped, Update, stamps};
use super::rules::Rules;
use super::stamp::{Side, Version, join};
use super::state::{Link, Space, State};
use crate::core::kv::{Delete, EngineError, Key, KeyRange, Put};
use crate::core::machine::{self, Effects, Evaluation, Meta, Op, Tables};

/// The source's version of each key. `None` means that it has neither a value nor a tombstone.
type RemoteVersions<'a> = BTreeMap<Key, Option<&'a Version>>;

/// What a merge does to one key.
struct Step {
    update: Update,
    /// The row that the update replaces.
    old: Option<Stamped>,
    /// The put or the delete. A tombstone for a key without a value needs neither.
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

/// Merges a batch into the keys, and advances its link in `state`.
pub(super) fn merge<R: Rules>(
    view: &impl Tables,
    state: &mut State,
    batch: &Batch,
) -> Result<(Reply, Effects), Stop> {
    check::<R>(state, batch)?;
    let space = state.space_mut(&batch.pull.prefix)?;

    // A cluster that keeps its origin on an old copy has a frontier that covers writes which it lacks. A merge would
    // take those for deleted, whichever side has lost them. The refusal is not an `Err`, because the flag must be
    // stored.
    space.is_rolled_back |= space.has_lost_writes(&batch.frontier);
    let is_source_rolled_back = batch.gaps.iter().any(|gap| gap.contradicts(&space.frontier));
    if space.is_rolled_back || is_source_rolled_back {
        return Ok((Reply::Refused(Refusal::RolledBack), Effects::of_rows(view, [])));
    }

    let (remote_versions, cursor) = remote_versions(view, batch)?;
    let Plan { steps, mut conflicts, is_partial } = plan::<R>(view, space, batch, remote_versions)?;

    // A later local write must outrank all that is merged here, whatever the clocks show.
    if R::clock_follows_merges() {
        space.clock = space.clock.max(batch.clock);
    }
    // Only at the end of the feed does this cluster have every write that the source's frontier covers.
    if batch.is_complete && !is_partial {
        space.frontier.advance_to(&batch.frontier);
    }

    let merged = steps.iter().filter(|step| step.write.is_some()).count();
    let effects = carry_out::<R>(view, space, steps)?;

    let link =
        space.links.iter_mut().find(|link| link.peer == batch.pull.source).ok_or(Refusal::NotLinked)?;
    // After a partial merge the cursor stays, so that the remaining keys are pulled again.
    if !is_partial {
        advance(link, batch, cursor, space.sequence);
    }
    link.merged += merged as u64;
    link.conflicts += conflicts.len() as u64;
    link.overwritten += conflicts.iter().filter(|conflict| conflict.is_overwritten).count() as u64;

    conflicts.truncate(view.sizes().listed_conflicts_max);
    Ok((Reply::Merged(conflicts), effects))
}

/// Writes the keys of a plan in one revision, and records their stamps.
fn carry_out<R: Rules>(view: &impl Tables, space: &mut Space, steps: Vec<Step>) -> Result<Effects, Stop> {
    let mut evaluation = Evaluation::<_, machine::Shipped>::new(view, Meta::of(view)?);
    let mut rows = Vec::new();
    for Step { mut update, old, write } in steps {
        debug_assert!(
            write.is_some() || update.is_deleted,
            "a value's stamp changes only together with its key"
        );
        if let Some(write) = write {
            evaluation.operation(&write)?;
        }
        // A merged write keeps its stamp. With a new one, as under an injected bug,
        // it would travel back as a new write.
        if R::restamps_merged_writes() {
            update.stamp = space.next_stamp(0, space.term, view.sizes().gaps_max);
        }
        space.record(update, old, &mut rows);
    }
    let mut effects = evaluation.finish();
    effects.rows.append(&mut rows);
    Ok(effects)
}

/// Moves a link past a merged batch, and notes how much of the local feed, which ends at `head`, the source has merged.
fn advance(link: &mut Link, batch: &Batch, cursor: Cursor, head: u64) {
    link.cursor = cursor;
    if batch.copied_from.as_ref() == Some(&batch.pull.prefix) {
        // A merge of whole states begins. The source may have been restored, and then lacks what it had acknowledged.
        link.state_merges += 1;
        link.acknowledged = 0;
    } else if batch.is_complete {
        // No later batch can hold a value that the acknowledged tombstones have replaced at the source.
        link.acknowledged = link.acknowledged.max(batch.acknowledged.min(head));
    }
}

/// Decides for each key which version this cluster keeps, and what it must write for that.
fn plan<R: Rules>(
    view: &impl Tables,
    space: &Space,
    batch: &Batch,
    remote_versions: RemoteVersions<'_>,
) -> Result<Plan, EngineError> {
    let mut plan = Plan::default();
    let mut replaced_bytes = 0;
    for (key, remote) in remote_versions {
        // A small batch can replace many large values, and the entry must load each of them.
        if replaced_bytes >= view.sizes().replaced_bytes_per_merge {
            return Ok(Plan { is_partial: true, ..plan });
        }

        let old = Stamped::get(view, &key)?;
        let local = old.as_ref().map(|old| old.version(view, &key)).transpose()?;
        let own = Side { version: local.as_ref(), frontier: &space.frontier };
        let other = Side { version: remote, frontier: &batch.frontier };
        plan.conflicts.extend(conflict(&key, own, other));

        let Some(joined) = join::<R>(own, other) else { continue };
        if !enters_feed::<R>(&joined, local.as_ref(), remote) {
            continue;
        }

        // A tombstone for a key without a value changes only the stamps.
        let is_deleted = joined.value.is_none();
        let changes_key = !is_deleted || has_value(local.as_ref());
        let write = changes_key.then(|| write(&key, &joined));
        // The source needs no copy of the version that it has sent, but it does need any other.
        let sender = if Some(&joined) == remote { batch.next.origin } else { NO_SENDER };
        replaced_bytes += local.and_then(|local| local.value).map_or(0, |value| value.len());
        plan.steps.push(Step { update: Update { key, stamp: joined.stamp, is_deleted, sender }, old, write });
    }
    Ok(plan)
}

/// Whether a merge records `joined`, the version that it keeps, and so lists the key at the end of the feed.
fn enters_feed<R: Rules>(joined: &Version, local: Option<&Version>, remote: Option<&Version>) -> bool {
    // The version changes, and linked clusters must learn of that.
    if Some(joined) != local {
        return true;
    }
    // The local value stays. It is in the feed already, and a value is never collected.
    if joined.value.is_some() {
        return false;
    }
    // The local tombstone stays, and the source agrees that the key is deleted.
    if !has_value(remote) {
        return false;
    }
    // The local tombstone has defeated the source's value. The source may have merged that tombstone and
    // collected it before it got the value. It would then keep the value for ever, so the tombstone is sent again.
    R::repeats_winning_tombstones()
}

/// Refuses a batch that does not continue its link, or that no correct source sends.
fn check<R: Rules>(state: &State, batch: &Batch) -> Result<(), Refusal> {
    let expected = state.pull(batch.pull.source, &batch.pull.prefix).ok_or(Refusal::NotLinked)?;
    // The batch is repeated, or the one before it was lost. In the latter case the cursor would skip changes.
    if expected != batch.pull && R::checks_cursor() {
        return Err(Refusal::Stale);
    }
    for Change { key, version } in &batch.changes {
        // A link may write only within its prefix.
        if !key.starts_with(&expected.prefix) {
            return Err(Refusal::Malformed);
        }
        // The local clock advances only to the batch's. A stamp beyond it could outrank later local writes.
        if version.stamp.time > batch.clock && R::clock_follows_merges() {
            return Err(Refusal::Malformed);
        }
    }
    Ok(())
}

/// The keys to merge, and the cursor after them. A merge of whole states includes the local keys that the batch lacks.
/// It ends early if there are too many.
fn remote_versions<'a>(
    view: &impl Tables,
    batch: &'a Batch,
) -> Result<(RemoteVersions<'a>, Cursor), EngineError> {
    let mut versions: RemoteVersions<'a> =
        batch.changes.iter().map(|change| (change.key.clone(), Some(&change.version))).collect();
    let mut cursor = batch.next.clone();
    // A batch of the feed says nothing about the keys that it lacks.
    let Some(from) = batch.copied_from.clone() else { return Ok((versions, cursor)) };

    // This batch has all the source's keys of a range.
    // One that it lacks may be deleted there, with its tombstone collected.
    for found in stamps(view, batch.pull.prefix.clone(), from) {
        let (key, _) = found?;
        // The range of the batch ends here.
        if batch.next.copying.as_ref().is_some_and(|until| key >= *until) {
            break;
        }
        // The work of one entry is bounded. The rest of the batch is dropped, and is pulled again from this key.
        if versions.len() >= batch.changes.len() + view.sizes().keys_per_step {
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

/// The operation that gives a key this version's value, or deletes it.
fn write(key: &[u8], version: &Version) -> Op {
    match &version.value {
        Some(value) => Op::Put(Put::new(key, value.clone())),
        None => Op::Delete(Delete::new(KeyRange::One(key.into()))),
    }
}

/// Two writes conflict if they differ, and neither cluster had seen the other's.
fn conflict(key: &Key, own: Side<'_>, other: Side<'_>) -> Option<Conflict> {
    let local = own.version?;
    let remote = other.version?;
    // The writes of one origin follow each other.
    if local.stamp.origin == remote.stamp.origin {
        return None;
    }
    // A cluster that has seen the other's write has settled the matter already.
    if own.frontier.covers(remote.stamp) || other.frontier.covers(local.stamp) {
        return None;
    }
    // With equal values, nothing is lost whichever write wins.
    if local.value == remote.value {
        return None;
    }
    Some(Conflict {
        key: key.clone(),
        winner: local.stamp.max(remote.stamp),
        loser: local.stamp.min(remote.stamp),
        is_overwritten: remote.stamp > local.stamp,
    })
}
