//! The witnesses of the model of races: situations that a scenario's search must reach.

use dkv::shard::{Call, Command, Cursor, Page, Reply, Request, TxnError};
use stateright::Property;

use super::{ShardModel, State, command};
use crate::shard::history::{Status, answered};
use crate::shard::task::{Progress, Role};

/// The situations of transactions that a scenario can require, to show that its search is not vacuous.
pub(super) fn transaction_witnesses() -> Vec<Property<ShardModel>> {
    vec![
        Property::sometimes("everything_completes", |model: &ShardModel, state: &State| {
            answered(&state.history).count_ones() as usize == state.history.len()
                && state.moves_begun == model.setup.moves.len()
                && !state.cluster.map().is_busy()
                && state.cluster.open_transactions().next().is_none()
        }),
        Property::sometimes("half_finished", |_, state: &State| state.has_lock_after_commit(true)),
        Property::sometimes("late_prepare_locks_again", |_, state: &State| {
            state.has_lock_after_commit(false)
        }),
        Property::sometimes("unknown_and_committed", |_, state: &State| {
            state.has_unknown_outcome() && state.has_commit()
        }),
        Property::sometimes("unknown_and_aborted", |_, state: &State| {
            let has_abort = state.cluster.data_groups().all(|(_, group)| !group.aborted.is_empty());
            state.has_unknown_outcome() && has_abort && !state.has_commit()
        }),
        Property::sometimes("conflict", |_, state: &State| {
            state.history.contains(&Status::Failed(TxnError::Contended))
        }),
        Property::sometimes("reader_is_queued", |_, state: &State| {
            let mut calls = state.tasks.iter().flat_map(|task| &task.round);
            calls.any(|(_, progress)| {
                let Progress::Replied(reply) = progress else { return false };
                matches!(**reply, Reply::Prepared { verdicts: None, .. })
            })
        }),
        Property::sometimes("lock_waits_its_turn", |_, state: &State| {
            let mut calls = state.tasks.iter().flat_map(|task| task.pending());
            calls.any(|(_, call, _)| matches!(**call, (_, Request::StaleRead(_))))
        }),
    ]
}

/// The situations of moves that a scenario can require.
pub(super) fn move_witnesses() -> Vec<Property<ShardModel>> {
    vec![
        Property::sometimes("move_is_undone", |_, state: &State| {
            state.cluster.map().cancellation().is_some() && !state.cluster.map().is_busy()
        }),
        Property::sometimes("map_is_stale", |_, state: &State| {
            let mut calls = state.tasks.iter().flat_map(|task| task.pending());
            let is_outdated = |(group, request): &Call| {
                let Request::Propose(Command::Run { scope, .. }) = request else { return false };
                !scope.slots.intersects(&state.cluster.map().groups[group].slots)
            };
            calls.any(|(_, call, _)| is_outdated(call))
        }),
        Property::sometimes("request_meets_move", |_, state: &State| {
            state.history.contains(&Status::Failed(TxnError::Moving))
        }),
        Property::sometimes("freeze_meets_lock", |_, state: &State| {
            state.cluster.data_groups().all(|(_, group)| !group.locks.is_empty())
                && state.pending_commands().any(|command| matches!(command, Command::Freeze { .. }))
        }),
        Property::sometimes("last_page_has_changes", |_, state: &State| {
            state.imports(|page| page.is_last && page.puts.len() + page.deletes.len() > 0)
        }),
        Property::sometimes("copy_starts_again", |_, state: &State| {
            state.imports(|page| page.to == Cursor::Start)
        }),
        Property::sometimes("mover_outlives_its_move", |_, state: &State| {
            let current = state.cluster.map().moves.first().map(|intent| intent.epoch);
            state.tasks.iter().any(|task| matches!(task.role, Role::Mover(epoch) if Some(epoch) != current))
        }),
    ]
}

impl State {
    fn pending_commands(&self) -> impl Iterator<Item = &Command> {
        self.tasks.iter().flat_map(|task| task.pending()).filter_map(|(_, call, _)| command(call))
    }

    /// Whether a mover is sending such a page.
    fn imports(&self, is_wanted: impl Fn(&Page) -> bool) -> bool {
        self.pending_commands()
            .any(|command| matches!(command, Command::Import { page, .. } if is_wanted(page)))
    }

    /// Whether a committed transaction has a lock that its record names, or one that it does not name.
    fn has_lock_after_commit(&self, is_named: bool) -> bool {
        let mut decisions = self.cluster.data_groups().flat_map(|(_, group)| &group.decisions);
        decisions.any(|(txn, record)| {
            record.iter().any(|vote| {
                let lock = self.cluster.group(vote.group).locks.get(txn);
                lock.is_some_and(|index| (*index == vote.prepared) == is_named)
            })
        })
    }

    /// Whether a client's coordinator has ended without a definite result.
    fn has_unknown_outcome(&self) -> bool {
        self.history.iter().enumerate().any(|(client, status)| {
            matches!(status, Status::Open { .. })
                && self.tasks.iter().all(|it| it.role != Role::Client(client))
        })
    }

    fn has_commit(&self) -> bool {
        self.cluster.data_groups().any(|(_, group)| !group.decisions.is_empty())
    }
}
