//! Applies the entries of any group: those of sharding here, and all others in the [state machine](crate::machine).

use super::codec::VERSION;
use super::map::{Change, Map};
use super::message::{Command, Reply};
use super::rules::Rules;
use super::scope::Stop;
use super::slots::Slots;
use super::state::{self, MAP, Ownership, read_map};
use super::{participant, transfer};
use crate::codec::kv::ApplyError;
use crate::codec::to_bytes;
use crate::kv::{EngineError, Revision};
use crate::machine::{
    self, Effects, Evaluation, Level, Machine, Meta, Outcome, Response, RowChange, Shipped, TableEngine,
    Tables,
};
use crate::raft::{Bytes, Entry, EntryId, Payload};

/// The reply to a command, and what it changes.
pub(super) type Applied = Result<(Reply, Effects), Stop>;

/// Whether the bytes of an entry are a [`Command`].
#[must_use]
pub fn is_command(bytes: &[u8]) -> bool {
    bytes.first() == Some(&VERSION)
}

/// As [`Machine::apply_entry`]. The response to a [`Command`] holds an encoded [`Reply`].
pub fn apply_entry<R: Rules, E: TableEngine, M: machine::Rules>(
    machine: &mut Machine<E, M>,
    entry: &Entry<Bytes>,
) -> Result<Option<Response>, ApplyError> {
    match &entry.payload {
        Payload::Command(bytes) if is_command(bytes) => {
            let command = Command::of_entry(bytes).map_err(ApplyError::Undecodable)?;
            let reply = apply::<R, E, M>(machine, entry.id, &command).map_err(ApplyError::Engine)?;
            let revision = machine.engine().position().revision;
            Ok(Some(Response { revision, outcome: Outcome::Shard(to_bytes(&reply).into()) }))
        }
        _ => machine.apply_entry(entry),
    }
}

/// Applies a command as entry `id`.
pub fn apply<R: Rules, E: TableEngine, M: machine::Rules>(
    machine: &mut Machine<E, M>,
    id: EntryId,
    command: &Command,
) -> Result<Reply, EngineError> {
    let view = machine.engine();
    let (reply, effects) = match execute::<R>(view, id, command) {
        Ok(applied) => applied,
        Err(Stop::Reply(reply)) => (*reply, Effects::of_rows(view, [])),
        Err(Stop::Engine(error)) => return Err(error),
    };
    machine.commit(id, effects).map(|()| reply)
}

fn execute<R: Rules>(view: &impl Tables, id: EntryId, command: &Command) -> Applied {
    match command {
        Command::Map(change) => change_map(view, change),
        Command::Found(slots) => found(view, slots),
        Command::Run { scope, txn } => participant::run::<R>(view, scope, txn),
        Command::Prepare { txn, part, is_read_only } => {
            participant::prepare::<R>(view, id.index, *txn, part, *is_read_only)
        }
        Command::Decide { txn, record } => participant::decide::<R>(view, *txn, record),
        Command::Finish { txn, vote } => participant::finish::<R>(view, *txn, vote),
        Command::Abort(txn) => participant::abort(view, *txn),
        Command::Forget(txn) => Ok(participant::forget(view, *txn)),
        Command::Receive { epoch, slots } => transfer::receive::<R>(view, *epoch, slots),
        Command::Import { epoch, page } => transfer::import::<R>(view, *epoch, page),
        Command::Freeze { epoch, slots } => transfer::freeze::<R>(view, *epoch, slots),
        Command::Release(epoch) => transfer::release(view, *epoch),
        Command::Purge => transfer::purge::<R>(view),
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

fn change_map(view: &impl Tables, change: &Change) -> Applied {
    let map = Map::changed(read_map(view)?, change).map_err(Reply::Unchanged)?;
    Ok((Reply::Done, Effects::of_rows(view, with_history(view)?.into_iter().chain([state::set(MAP, &map)]))))
}

fn found(view: &impl Tables, slots: &Slots) -> Applied {
    if Ownership::of(view)?.is_some() {
        return Err(Reply::Done.into());
    }
    let ownership = Ownership { slots: slots.clone(), ..Ownership::default() };
    Ok((Reply::Done, Effects::of_rows(view, with_history(view)?.into_iter().chain([ownership.to_change()]))))
}
