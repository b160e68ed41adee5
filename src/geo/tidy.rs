//! The work that is too large for one entry: stamping existing keys, collecting tombstones, and forgetting a prefix.

use alloc::vec::Vec;

use super::rows::{NO_SENDER, Stamped, Update, feed, stamps};
use super::rules::Rules;
use super::stamp::Stamp;
use super::state::{EXISTING_TIME, Phase, Space, State};
use crate::kv::{EngineError, Key, KeyRange};
use crate::machine::{RowChange, Tables};

/// Takes one step for each prefix that has work.
pub(super) fn tidy<R: Rules>(view: &impl Tables, state: &mut State) -> Result<Vec<RowChange>, EngineError> {
    let mut rows = Vec::new();
    for mut space in core::mem::take(&mut state.spaces) {
        match space.phase.clone() {
            Phase::Stamping(from) => space.phase = stamp_existing(view, &mut space, &from, &mut rows)?,
            Phase::Active if space.is_tidy_due::<R>() => collect::<R>(view, &mut space, &mut rows)?,
            Phase::Active => {}
            Phase::Forgetting => {
                if erase_stamps(view, &mut space, &mut rows)? {
                    continue;
                }
            }
        }
        state.spaces.push(space);
    }
    Ok(rows)
}

/// Returns the next phase. The stamp does not depend on when this runs, so a restored cluster repeats it exactly.
fn stamp_existing(
    view: &impl Tables,
    space: &mut Space,
    from: &Key,
    rows: &mut Vec<RowChange>,
) -> Result<Phase, EngineError> {
    let stamp = Stamp { time: EXISTING_TIME, origin: space.first_origin };
    for (visited, found) in view.index_range(&KeyRange::From(from.as_slice().into())).enumerate() {
        let key = found?.0;
        if !key.starts_with(&space.prefix) {
            break;
        } else if visited == view.sizes().keys_per_step {
            return Ok(Phase::Stamping(key));
        } else if Stamped::get(view, &key)?.is_none() {
            space.record(Update { key, stamp, is_deleted: false, sender: NO_SENDER }, None, rows);
        }
    }
    Ok(Phase::Active)
}

/// Removes the tombstones that every linked cluster has merged. The frontier stands in for them afterwards.
fn collect<R: Rules>(
    view: &impl Tables,
    space: &mut Space,
    rows: &mut Vec<RowChange>,
) -> Result<(), EngineError> {
    let end = space.collectable::<R>();
    for (visited, listed) in feed(view, space.first_origin, space.swept).enumerate() {
        let listed = listed?;
        if listed.sequence > end {
            break;
        } else if visited == view.sizes().keys_per_step {
            return Ok(());
        }
        space.swept = listed.sequence;
        if listed.is_deleted
            && let Some(tombstone) = Stamped::get(view, &listed.key)?
            && space.is_settled::<R>(&tombstone)
        {
            space.erase(listed.key, &tombstone, rows);
            space.collected = listed.sequence;
        }
    }
    space.swept = end;
    Ok(())
}

/// Returns whether no stamp remains.
fn erase_stamps(
    view: &impl Tables,
    space: &mut Space,
    rows: &mut Vec<RowChange>,
) -> Result<bool, EngineError> {
    let mut remaining = stamps(view, space.prefix.clone(), space.prefix.clone()).fuse();
    for found in remaining.by_ref().take(view.sizes().keys_per_step) {
        let (key, stamped) = found?;
        space.erase(key, &stamped, rows);
    }
    Ok(remaining.next().is_none())
}
