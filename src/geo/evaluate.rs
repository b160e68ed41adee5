//! Applies log entries to the state machine of a cluster that may be linked, and stamps its writes.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::codec::VERSION;
use super::merge::merge;
use super::message::{Command, Refusal, Reply};
use super::rows::{NO_SENDER, Stamped, Update};
use super::rules::Rules;
use super::stamp::Stamp;
use super::state::State;
use super::tidy::tidy;
use crate::codec::kv::ApplyError;
use crate::codec::{from_bytes, to_bytes};
use crate::kv::{EngineError, Revision};
use crate::machine::{
    self, ChangeId, Effects, Halt, Level, Machine, Meta, Outcome, Response, TableEngine, Tables, changes,
    commit_rows,
};
use crate::raft::{Bytes, Entry, Payload};

/// Why a command ends early.
pub(super) enum Stop {
    Refused(Refusal),
    Engine(EngineError),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Stop {
        Stop::Refused(refusal)
    }
}

impl From<EngineError> for Stop {
    fn from(error: EngineError) -> Stop {
        Stop::Engine(error)
    }
}

impl From<Halt> for Stop {
    fn from(halt: Halt) -> Stop {
        match halt {
            Halt::Refused(_) => Stop::Refused(Refusal::Malformed),
            Halt::Engine(error) => Stop::Engine(error),
        }
    }
}

/// Whether the bytes of an entry are a [`Command`].
#[must_use]
pub fn is_command(bytes: &[u8]) -> bool {
    bytes.first() == Some(&VERSION)
}

/// As [`Machine::apply_entry`]. Changes of replicated keys get stamps, whichever command made them.
pub fn apply_entry<R: Rules, E: TableEngine, M: machine::Rules>(
    machine: &mut Machine<E, M>,
    entry: &Entry<Bytes>,
) -> Result<Option<Response>, ApplyError> {
    let Payload::Command(bytes) = &entry.payload else { return machine.apply_entry(entry) };
    let before = machine.engine().position().revision;
    if !is_command(bytes) {
        let response = machine.apply(entry.id, bytes)?;
        stamp_changes::<R>(machine.engine_mut(), before, 0).map_err(ApplyError::Engine)?;
        return Ok(Some(response));
    }
    let reply = match Command::of_entry(bytes).map_err(ApplyError::Undecodable)? {
        Command::Write { clock, command } => {
            let response = machine.apply(entry.id, &command)?;
            match stamp_changes::<R>(machine.engine_mut(), before, clock).map_err(ApplyError::Engine)? {
                Some(stamp) => Reply::Written(stamp, response),
                None => return Ok(Some(response)),
            }
        }
        command => {
            let (reply, effects) = match execute::<R>(machine.engine(), &command) {
                Ok(applied) => applied,
                Err(Stop::Refused(refusal)) => {
                    (Reply::Refused(refusal), Effects::of_rows(machine.engine(), []))
                }
                Err(Stop::Engine(error)) => return Err(ApplyError::Engine(error)),
            };
            machine.commit(entry.id, effects).map_err(ApplyError::Engine)?;
            reply
        }
    };
    let revision = machine.engine().position().revision;
    Ok(Some(Response { revision, outcome: Outcome::Geo(to_bytes(&reply).into()) }))
}

impl Reply {
    /// The reply in the response to a [`Command`]. A `Write` that changed no replicated key has none.
    #[must_use]
    pub fn of(response: &Response) -> Option<Reply> {
        if let Outcome::Geo(bytes) = &response.outcome { from_bytes(bytes).ok() } else { None }
    }
}

/// Splits the response to a [`Command::Write`] into that of its inner command, and the highest stamp that it got.
#[must_use]
pub fn unwrap(response: Response) -> (Response, Option<Stamp>) {
    match Reply::of(&response) {
        Some(Reply::Written(stamp, inner)) => (inner, Some(stamp)),
        _ => (response, None),
    }
}

fn execute<R: Rules>(view: &impl Tables, command: &Command) -> Result<(Reply, Effects), Stop> {
    if Meta::of(view)?.level < Level::HISTORY {
        return Err(Refusal::LevelTooLow.into());
    }
    let (mut state, mut reply, mut effects) = (State::of(view)?, Reply::Done, Effects::of_rows(view, []));
    match command {
        Command::Write { .. } => unreachable!("the state machine applies writes"),
        Command::Identify(random) => {
            state.identify::<R>(*random);
            reply = Reply::Id(state.id);
        }
        Command::Link { .. } if state.id == 0 => return Err(Refusal::Busy.into()),
        Command::Link { peer, prefixes } => state.link(peer, prefixes, view.position().applied.term)?,
        Command::Unlink { name, prefix } => state.unlink(name, prefix.as_ref())?,
        Command::Forget(prefix) => state.forget(prefix)?,
        Command::Merge(batch) => (reply, effects) = merge::<R>(view, &mut state, batch)?,
        Command::Tidy(random) => {
            state.identify::<R>(*random);
            effects.rows = tidy::<R>(view, &mut state)?;
            if state.is_tidy_due::<R>() {
                reply = Reply::More;
            }
        }
    }
    effects.rows.push(state.to_change());
    Ok((reply, effects))
}

/// Stamps the replicated keys that have changed after the revision `before`, and returns the highest stamp. Executors take
/// views and flush only between entries, so the stamps are atomic with the changes.
fn stamp_changes<R: Rules>(
    engine: &mut impl TableEngine,
    before: Revision,
    clock: u64,
) -> Result<Option<Stamp>, EngineError> {
    if engine.position().revision == before || !State::is_replicating(engine)? {
        return Ok(None);
    }
    let changed = changes(engine, ChangeId::first_of(before.next())).map(|change| Ok(change?.key));
    let changed = changed.collect::<Result<BTreeSet<Bytes>, EngineError>>()?;
    let (mut state, mut rows, mut highest) = (State::of(engine)?, Vec::new(), None);
    // A restored cluster may take a write before its first `Tidy`.
    state.identify::<R>(clock);
    for space in &mut state.spaces {
        let mut issued = None;
        for key in &changed {
            if space.stamps(key) {
                let stamp =
                    *issued.get_or_insert_with(|| space.next_stamp(clock, engine.position().applied.term));
                let is_deleted = engine.get(key)?.is_none();
                let update = Update { key: key.into(), stamp, is_deleted, sender: NO_SENDER };
                space.record(update, Stamped::get(engine, key)?, &mut rows);
            }
        }
        highest = highest.max(issued);
    }
    if highest.is_some() {
        rows.push(state.to_change());
        commit_rows(engine, rows)?;
    }
    Ok(highest)
}

/// Prepares a store for a restored or recovered cluster: it loses its id and its links, and keeps its stamps.
pub fn detach(engine: &mut impl TableEngine) -> Result<(), EngineError> {
    let mut state = State::of(engine)?;
    if state.id == 0 {
        return Ok(());
    }
    (state.id, state.peers) = (0, Vec::new());
    state.spaces.iter_mut().for_each(|space| space.links.clear());
    commit_rows(engine, alloc::vec![state.to_change()])
}
