//! The witnesses of the model of replication.

use dkv::geo::{Batch, Change, Command};
use dkv::sim::links::{PREFIX, Region, Writes};
use stateright::Property;

use super::{GeoModel, State};
use crate::geo::bugs::Injected;

/// The situations that a scenario can require, to show that its search is not vacuous.
pub(super) fn all_witnesses() -> Vec<Property<GeoModel>> {
    vec![
        Property::sometimes("ends_without_tombstones", |model: &GeoModel, state: &State| {
            state.violation.is_none() && model.has_ended(state) && state.tombstones() == 0
        }),
        Property::sometimes("batch_is_stale", |_, state: &State| {
            state.delayed.iter().any(|(to, batch)| {
                let pull = state.regions[*to].state().pull(batch.pull.source, PREFIX.as_bytes());
                pull.is_some_and(|pull| pull.cursor > batch.next)
            })
        }),
        Property::sometimes("batch_has_two_keys", |model: &GeoModel, state| {
            model.has_batch(state, |_, batch| batch.changes.len() >= 2)
        }),
        Property::sometimes("batch_ends_early", |model: &GeoModel, state| {
            let is_early = |it: &Batch| {
                if it.copied_from.is_some() { it.next.copying.is_some() } else { !it.is_complete }
            };
            model.has_batch(state, |_, batch| is_early(batch))
        }),
        Property::sometimes("merge_is_partial", |model: &GeoModel, state| {
            model.has_batch(state, |to, batch| {
                let mut region = Region::clone(&state.regions[to]);
                _ = region.execute::<Injected>(&Command::Merge(batch.clone()), &mut Writes::new());
                let pull = region.state().pull(batch.pull.source, PREFIX.as_bytes());
                pull.as_ref() == Some(&batch.pull) && region.values() != state.regions[to].values()
            })
        }),
        Property::sometimes("rollback_is_noticed", |_, state: &State| {
            state.regions[0].state().spaces.iter().any(|space| space.is_rolled_back)
        }),
        Property::sometimes("tombstone_is_revisited", |_, state: &State| {
            state.regions.iter().any(|region| !region.revisits::<Injected>().is_empty())
        }),
        Property::sometimes("cursor_outlasts_epoch", |model: &GeoModel, state| {
            model.has_batch(state, |_, batch| changes_origin(batch) && batch.copied_from.is_none())
        }),
        Property::sometimes("cursor_is_unknown", |model: &GeoModel, state| {
            model.has_batch(state, |_, batch| changes_origin(batch) && batch.copied_from.is_some())
        }),
        Property::sometimes("lost_write_returns", |model: &GeoModel, state| {
            model.has_batch(state, |to, batch| {
                // A put of the model has its region in its value.
                let own = format!("r{to}-");
                let is_own =
                    |it: &Change| it.version.value.as_ref().is_some_and(|it| it.starts_with(own.as_bytes()));
                batch.changes.iter().any(|change| is_own(change) && !state.regions[to].has_held(change))
            })
        }),
    ]
}

/// Whether a batch takes a cursor from one epoch to another.
fn changes_origin(batch: &Batch) -> bool {
    batch.pull.cursor.origin != 0 && batch.pull.cursor.origin != batch.next.origin
}
