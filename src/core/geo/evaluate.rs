//! Evaluates the commands of links, and stamps the writes of this cluster.
//!
//! A *stamp* identifies and orders the writes of one key. Its *origin* names the writer.

use alloc::vec::Vec;

use super::epoch::{NO_TERM, has_epochs, mix};
use super::merge::merge;
use super::message::{Command, Refusal, Reply};
use super::rows::{NO_SENDER, Stamped, Update};
use super::rules::Rules;
use super::stamp::Stamp;
use super::state::{Space, State};
use super::tidy::tidy;
use crate::core::codec::{Crc32c, to_bytes};
use crate::core::kv::{EngineError, Key, Record};
use crate::core::machine::{Effects, Halt, Level, Meta, TableEngine, Tables, commit_rows};
use crate::core::raft::Term;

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
            // Only a merge runs operations, so a refused one came from a batch.
            Halt::Refused(_) => Stop::Refused(Refusal::Malformed),
            Halt::Engine(error) => Stop::Engine(error),
        }
    }
}

/// Returns the reply to any command but a `Write`, and what the command changes.
pub(crate) fn evaluate<R: Rules>(
    view: &impl Tables,
    command: &Command,
) -> Result<(Reply, Effects), EngineError> {
    execute::<R>(view, command).or_else(|stop| match stop {
        Stop::Refused(refusal) => Ok((Reply::Refused(refusal), Effects::of_rows(view, []))),
        Stop::Engine(error) => Err(error),
    })
}

/// Evaluates a command on a copy of the state. A refusal that is returned as an error discards that copy.
fn execute<R: Rules>(view: &impl Tables, command: &Command) -> Result<(Reply, Effects), Stop> {
    // A member of level 1 could not store the stamps.
    if Meta::of(view)?.level < Level::HISTORY {
        return Err(Refusal::LevelTooLow.into());
    }
    let mut state = State::of(view)?;
    let mut reply = Reply::Done;
    let mut effects = Effects::of_rows(view, []);
    match command {
        Command::Write { .. } => unreachable!("the state machine unwraps a write"),
        Command::Identify(random) => {
            state.identify::<R>(*random);
            if has_epochs(view)? && R::identify_skips_origins() {
                state.skip_origins(*random);
            }
            reply = Reply::Id(state.id);
        }
        // The origins of new prefixes derive from the id, so `Identify` must come first.
        Command::Link { .. } if state.id == 0 => return Err(Refusal::Busy.into()),
        Command::Link { peer, prefixes } => {
            state.link(peer, prefixes, view.position().applied.term, &view.sizes())?
        }
        Command::Unlink { name, prefix } => state.unlink(name, prefix.as_ref())?,
        Command::Forget(prefix) => state.forget(prefix)?,
        Command::Merge(batch) => (reply, effects) = merge::<R>(view, &mut state, batch)?,
        Command::Tidy(random) => {
            // A restored cluster gets its new id with its first `Tidy`.
            state.identify::<R>(*random);
            for space in state.spaces.iter_mut().filter(|space| space.awaits_epoch) {
                space.begin_epoch::<R>(view.position().applied.term, *random, view.sizes().gaps_max);
            }
            effects.rows = tidy::<R>(view, &mut state)?;
            if state.is_tidy_due::<R>() {
                reply = Reply::More;
            }
        }
    }
    effects.rows.push(state.to_change());
    Ok((reply, effects))
}

/// Adds stamps for the replicated keys that a local command changes in an entry of `term`. Returns the highest stamp.
pub(crate) fn stamp_changes<R: Rules>(
    view: &impl Tables,
    effects: &mut Effects,
    term: Term,
    clock: u64,
) -> Result<Option<Stamp>, EngineError> {
    // A command that takes no revision has changed no key.
    if effects.revision == view.position().revision || !State::is_replicating(view)? {
        return Ok(None);
    }

    let changed = Vec::from_iter(effects.keys_with_events());
    let mut state = State::of(view)?;
    let mut rows = Vec::new();
    let mut highest = None;
    // A restored cluster may take a write before its first `Tidy`.
    state.identify::<R>(clock);

    for space in &mut state.spaces {
        // All keys that one command changes in a prefix share a stamp. A prefix that it does not touch issues none.
        let mut issued = None;
        for &(key, record) in &changed {
            if space.stamps(key) {
                let stamp = *issued
                    .get_or_insert_with(|| issue::<R>(space, &changed, term, clock, view.sizes().gaps_max));
                let update =
                    Update { key: key.clone(), stamp, is_deleted: record.is_none(), sender: NO_SENDER };
                space.record(update, Stamped::get(view, key)?, &mut rows);
            }
        }
        highest = highest.max(issued);
    }

    // A write of local keys alone does not rewrite the state.
    if highest.is_some() {
        effects.rows.extend(rows.into_iter().chain([state.to_change()]));
    }
    Ok(highest)
}

/// Issues the stamp for the `changed` keys of a local write. The first write of a term may precede the leader's `Tidy`,
/// and then begins the epoch.
fn issue<R: Rules>(
    space: &mut Space,
    changed: &[(&Key, Option<&Record>)],
    term: Term,
    clock: u64,
    terms_max: usize,
) -> Stamp {
    if !space.awaits_epoch {
        return space.next_stamp(clock, term, terms_max);
    }

    // A write has no random number. Its content and its time in microseconds stand in for one.
    let mut content = Crc32c::new();
    for (key, record) in changed {
        content = content.update(&to_bytes(*key));
        content = content.update(&to_bytes(&record.map(|record| record.value.clone())));
    }
    space.begin_epoch::<R>(term, mix(&[clock, content.finish().into()]), terms_max);
    let stamp = space.next_stamp(clock, term, terms_max);

    // The end of a lease has no time, so two clusters that start from one copy may both get this origin.
    // Their later changes differ, and need another.
    if clock == 0 && R::epoch_needs_clock() {
        space.term = NO_TERM;
    }
    stamp
}

/// Prepares a store for a restored or recovered cluster: it loses its id and its links, and keeps its stamps.
pub fn detach(engine: &mut impl TableEngine) -> Result<(), EngineError> {
    let mut state = State::of(engine)?;
    // The store has never been linked, or is detached already.
    if state.id == 0 {
        return Ok(());
    }
    // The store may have lost writes. Without an id it gets new origins, and its old peers no longer pull from it.
    state.id = 0;
    state.peers = Vec::new();
    for space in &mut state.spaces {
        space.links.clear();
    }
    commit_rows(engine, alloc::vec![state.to_change()])
}
