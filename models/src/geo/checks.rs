//! The checks of the model that the simulation does not share: those of a batch, and those that compare two regions.

use dkv::geo::{Batch, Command, Refusal, Reply, State};
use dkv::machine::Tables;
use dkv::sim::isolation::Anomaly;
use dkv::sim::links::{Region, Writes};

use super::bugs::Injected;
use super::scenarios::Script;
use crate::machine::ensure;

/// No scenario has a feed this long, unless its merges never end.
const SEQUENCE_MAX: u64 = 250;

/// Checks a batch that `target` is about to merge.
pub(super) fn check_batch(script: &Script, target: &Region, batch: &Batch) -> Result<(), Anomaly> {
    let sizes = target.machine().engine().sizes();
    let changes = &batch.changes;
    let bytes: usize =
        changes.iter().map(|it| it.key.len() + it.version.value.as_ref().map_or(0, |it| it.len())).sum();
    // A single change may exceed the bytes, or a large value could never be sent.
    let fits = changes.len() <= sizes.keys_per_step && (changes.len() <= 1 || bytes <= sizes.batch_bytes);
    ensure!(work_is_bounded, fits, "a batch has {} keys and {bytes} bytes", changes.len());
    ensure!(work_makes_progress, batch.next.sequence <= SEQUENCE_MAX, "a feed grows without end");

    // A value may return to its writer through a third region, or after a link has ended.
    if script.regions > 2 || !script.is_strict {
        return Ok(());
    }
    let own = changes
        .iter()
        .find(|it| it.version.stamp.origin == batch.pull.target_origin && it.version.value.is_some());
    // Otherwise only a copy of the whole state may bring it back.
    ensure!(no_echo, own.is_none() || batch.copied_from.is_some(), "{own:?} returns to its writer");
    check_malformed(target, batch)
}

/// The target must refuse this batch if it has a key outside the prefix, or a stamp beyond the sender's clock.
fn check_malformed(target: &Region, batch: &Batch) -> Result<(), Anomaly> {
    // An empty batch has no change to corrupt, and a stale one would be refused for being stale.
    let expected_pull = target.state().pull(batch.pull.source, &batch.pull.prefix);
    if batch.changes.is_empty() || expected_pull.as_ref() != Some(&batch.pull) {
        return Ok(());
    }

    let mut outside = batch.clone();
    outside.changes[batch.changes.len() - 1].key = "outside".into();
    let mut ahead = batch.clone();
    ahead.changes[0].version.stamp.time = batch.clock + 1;

    for malformed in [outside, ahead].map(Command::Merge) {
        let reply = target.clone().execute::<Injected>(&malformed, &mut Writes::new())?;
        let is_refused = reply == Some(Reply::Refused(Refusal::Malformed));
        ensure!(malformed_batches_are_refused, is_refused, "{malformed:?} gets {reply:?}");
    }
    Ok(())
}

/// A batch acknowledges only what its source has merged of the target's present feed. The target collects tombstones
/// up to the acknowledgement, so a higher one could lose a delete.
pub(super) fn check_source(source: &Region, Batch { pull, acknowledged, .. }: &Batch) -> Result<(), Anomaly> {
    let merged = merged(&source.state(), &pull.prefix, pull.target, pull.target_origin);
    ensure!(
        acknowledgements_are_true,
        *acknowledged <= merged,
        "{acknowledged} is sent, and {merged} is merged"
    );
    Ok(())
}

/// How far a region has merged the feed that this origin of this cluster writes.
fn merged(state: &State, prefix: &[u8], cluster: u64, origin: u64) -> u64 {
    let cursor = state.space(prefix).and_then(|space| space.link(cluster)).map(|link| &link.cursor);
    cursor.filter(|it| it.origin == origin && it.copying.is_none()).map_or(0, |it| it.sequence)
}

/// While no link ends, a region never believes that another has merged more of its feed than that one has.
pub(super) fn check_acknowledgements(region: &Region, other: &Region) -> Result<(), Anomaly> {
    let own = region.state();
    let other = other.state();
    for space in &own.spaces {
        let merged = merged(&other, &space.prefix, own.id, space.origin);
        let believed = space.link(other.id).map_or(0, |link| link.acknowledged);
        ensure!(
            acknowledgements_are_true,
            believed <= merged,
            "{believed} is acknowledged, and {merged} is merged"
        );
    }
    Ok(())
}
