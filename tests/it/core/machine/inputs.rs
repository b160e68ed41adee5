//! Random watch requests, and the step that fits a random command to the current state.

use dkv::kv::{KeyRange, Revision};
use dkv::machine::watch::Create;
use dkv::machine::{Command, Op, Txn, members_digest};
use proptest::option;
use proptest::prelude::*;

use super::reference::Reference;
use crate::kit::engines::TERM;
use crate::kit::random_commands::keys;

/// Makes a random command fit `state`. Its revisions, digests, terms, indexes and ticks are offsets from their current
/// values.
pub(super) fn aim(mut command: Command, state: &Reference) -> Command {
    let next = state.revision().next();
    match &mut command {
        Command::Raise { digest, .. } => *digest ^= members_digest(state.store.members()),
        Command::Txn(txn) => aim_reads(txn, next),
        Command::Compact(revision) => revision.0 = next.0.saturating_sub(revision.0),
        Command::Expire { term, leases } => {
            term.0 = TERM.0 - term.0;
            for (id, renewed) in leases {
                renewed.0 = state.leases.get(id).map_or(0, |lease| lease.1.0 - renewed.0);
            }
        }
        Command::Tick(count) => *count = state.ticks.saturating_sub(*count),
        _ => {}
    }
    command
}

fn aim_reads(txn: &mut Txn, next: Revision) {
    for op in txn.then.iter_mut().chain(&mut txn.otherwise) {
        match op {
            Op::Range(_, Some(revision)) => revision.0 = next.0.saturating_sub(revision.0),
            Op::Txn(nested) => aim_reads(nested, next),
            _ => {}
        }
    }
}

pub(super) fn request() -> impl Strategy<Value = Create> {
    (keys(), option::of(0..20u64), 0..8u8, any::<[bool; 3]>()).prop_map(|(keys, start, filter, flags)| {
        let mut create = Create::new(match keys {
            KeyRange::Between(from, until) if from >= until => KeyRange::From(until),
            keys => keys,
        });
        create.selector.no_put = filter == 0;
        create.selector.no_delete = filter == 1;
        [create.selector.prev_kv, create.progress_notify, create.fragment] = flags;
        create.start = start.map(Revision);
        create
    })
}
