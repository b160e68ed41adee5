//! Evaluates the commands of the meta group and of the data groups.
//!
//! A move's *epoch* is its number. Moves of slots run one at a time, in that order. A *ticket* keeps a place in the
//! queue of locks for a request that touches only one group.

use super::map::{Change, Map};
use super::message::{Command, Reply};
use super::rules::Rules;
use super::scope::Stop;
use super::slots::Slots;
use super::state::{self, MAP, Ownership, read_map};
use super::{handover, participant, transfer};
use crate::core::kv::{EngineError, Revision};
use crate::core::machine::{self, Effects, Evaluation, Level, Meta, Removal, RowChange, Shipped, Tables};
use crate::core::raft::EntryId;

/// The reply to a command, and what it changes.
pub(super) type Applied = Result<(Reply, Effects), Stop>;

/// Returns the reply to the command of entry `id`, and what the command changes.
pub(crate) fn evaluate<R: Rules>(
    view: &impl Tables,
    id: EntryId,
    command: &Command,
) -> Result<(Reply, Effects), EngineError> {
    let (reply, mut effects) = execute::<R>(view, id, command).or_else(|stop| match stop {
        Stop::Reply(reply) => Ok((*reply, Effects::of_rows(view, []))),
        Stop::Engine(error) => Err(error),
    })?;

    // All members have agreed to the meta group's level. A data group takes it with the first command that needs it.
    let level = command.level();
    if level > Level::HISTORY {
        let meta = Meta::of(view)?;
        // A group below level 2 is not founded yet, and `with_history` must raise it first.
        if (Level::HISTORY..level).contains(&meta.level) {
            effects.rows.push(Meta { level, ..meta }.to_change());
        }
    }
    Ok((reply, effects))
}

/// The keys that a command will replace. Returns `None` if it runs no client's operations, or will be refused. The
/// pages and purges of a move are small, and bypass the history.
pub(crate) fn removal_of<R: Rules>(
    view: &impl Tables,
    command: &Command,
) -> Result<Option<Removal>, EngineError> {
    let removal = match command {
        Command::Run { scope, txn } => participant::removal_of_run::<R>(view, scope, txn),
        Command::Decide { txn, record } => match record.iter().find(|vote| vote.group == txn.home) {
            Some(own) => participant::removal_of_finish(view, *txn, own),
            None => return Ok(None),
        },
        Command::Finish { txn, vote } => participant::removal_of_finish(view, *txn, vote),
        _ => return Ok(None),
    };
    match removal {
        Ok(removal) => Ok(Some(removal)),
        Err(Stop::Reply(_)) => Ok(None),
        Err(Stop::Engine(error)) => Err(error),
    }
}

/// Passes a command to its handler. A handler that returns a reply as an error has changed nothing.
fn execute<R: Rules>(view: &impl Tables, id: EntryId, command: &Command) -> Applied {
    match command {
        Command::Map(change) => change_map(view, change),
        Command::Found(slots) => found(view, slots),
        Command::Run { scope, txn } => participant::run::<R>(view, scope, txn),
        Command::Prepare { txn, part, is_read_only } => {
            participant::prepare::<R>(view, id.index, *txn, part, *is_read_only)
        }
        Command::Enqueue { txn, part, is_ticket } => {
            participant::enqueue::<R>(view, id.index, *txn, part, *is_ticket)
        }
        Command::Renew(txn) => participant::renew(view, id.index, *txn),
        Command::Decide { txn, record } => participant::decide::<R>(view, *txn, record),
        Command::Finish { txn, vote } => participant::finish::<R>(view, *txn, vote),
        Command::Abort(txn) => participant::abort(view, *txn),
        Command::Forget(txn) => Ok(participant::forget(view, *txn)),
        Command::Receive { epoch, slots } => transfer::receive::<R>(view, *epoch, slots),
        Command::Import { epoch, page } => transfer::import::<R>(view, *epoch, page),
        Command::Freeze { epoch, slots } => handover::freeze::<R>(view, *epoch, slots),
        Command::Suspend { epoch, slots, cursor } => handover::suspend::<R>(view, *epoch, slots, cursor),
        Command::Resume(epoch) => handover::resume::<R>(view, *epoch),
        Command::Cancel { epoch, slots } => handover::cancel::<R>(view, *epoch, slots),
        Command::Discard(epoch) => transfer::discard(view, *epoch),
        Command::Release(epoch) => handover::release(view, *epoch),
        Command::Purge => transfer::purge(view),
        Command::Compact(revision) => {
            let mut evaluation = Evaluation::<_, Shipped>::new(view, Meta::of(view)?);
            evaluation.command(id, &machine::Command::Compact(*revision))?;
            Ok((Reply::Done, evaluation.finish()))
        }
    }
}

/// Raises a new group to level 2. No older release can be its member, so this needs no agreement.
fn with_history(view: &impl Tables) -> Result<Option<RowChange>, EngineError> {
    let meta = Meta::of(view)?;
    let raised = Meta { level: Level::HISTORY, compacted: None, first_event: Revision::FIRST, ..meta };
    Ok((meta.level < Level::HISTORY).then(|| raised.to_change()))
}

/// Applies a change to the meta group's map, or replies why the map refuses it.
fn change_map(view: &impl Tables, change: &Change) -> Applied {
    let map = Map::changed(read_map(view)?, change).map_err(Reply::Unchanged)?;
    Ok((Reply::Done, Effects::of_rows(view, with_history(view)?.into_iter().chain([state::set(MAP, &map)]))))
}

/// Gives a new data group its initial slots.
fn found(view: &impl Tables, slots: &Slots) -> Applied {
    // A late copy of the command must not undo the moves since.
    if Ownership::of(view)?.is_some() {
        return Err(Reply::Done.into());
    }
    let ownership = Ownership { slots: slots.clone(), ..Ownership::default() };
    Ok((Reply::Done, Effects::of_rows(view, with_history(view)?.into_iter().chain([ownership.to_change()]))))
}
