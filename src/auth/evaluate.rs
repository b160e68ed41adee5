//! Applies any entry of a server's log: it checks the caller, and passes the entry to the module that owns it.

use alloc::vec::Vec;

use super::accounts::{Accounts, Secret, Summary};
use super::change::Change;
use super::codec::VERSION;
use super::permits::{Need, is_internal, permits};
use super::rights::Caller;
use super::rules::Rules;
use crate::codec::kv::ApplyError;
use crate::codec::to_bytes;
use crate::machine::{
    self, Effects, Halt, Level, Machine, Meta, Outcome, Refusal, Response, Row, RowChange, Table,
    TableEngine, Tables,
};
use crate::raft::{Bytes, Entry, Index, Payload};
use crate::{geo, kv, shard};

/// The row of a data group with the index of the entry that brought its copy of the accounts.
const COPIED: &[u8] = b"state/auth/copied";

/// The content of a log entry. All commands need feature level 2.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Command {
    /// Applies another module's encoded command, if the caller may. A client's command without this is anonymous.
    As(Caller, Bytes),
    /// Changes the accounts, if the caller is root or authentication is off.
    Change(Caller, Change),
    /// Sets the key that signs tokens, unless there is one.
    TokenKey(Secret),
    /// Gives a data group the meta group's accounts, unless it has later ones. The reply is `Conflict` while a
    /// transaction that was checked under older accounts can still commit, and then `Done`.
    Copy(Accounts),
}

/// Whether the bytes of an entry are a [`Command`].
#[must_use]
pub fn is_command(bytes: &[u8]) -> bool {
    bytes.first() == Some(&VERSION)
}

/// What becomes of an entry.
enum Verdict {
    /// Another module applies this command.
    Pass(Bytes),
    Done(Outcome, Vec<RowChange>),
}

/// As [`Machine::apply_entry`], for the commands of all modules.
pub fn apply_entry<R: Rules, E: TableEngine, M: machine::Rules>(
    machine: &mut Machine<E, M>,
    entry: &Entry<Bytes>,
) -> Result<Option<Response>, ApplyError> {
    apply_with::<R, geo::Shipped, shard::Shipped, E, M>(machine, entry)
}

pub(crate) fn apply_with<R: Rules, G: geo::Rules, S: shard::Rules, E: TableEngine, M: machine::Rules>(
    machine: &mut Machine<E, M>,
    entry: &Entry<Bytes>,
) -> Result<Option<Response>, ApplyError> {
    let Payload::Command(bytes) = &entry.payload else { return machine.apply_entry(entry) };
    let view = machine.engine();
    let verdict = if is_command(bytes) {
        execute::<R>(view, entry.id.index, Command::of_entry(bytes).map_err(ApplyError::Undecodable)?)
    } else if Summary::is_enabled_in(view).map_err(ApplyError::Engine)? && !is_internal(bytes) {
        execute::<R>(view, entry.id.index, Command::As(Caller::Anonymous, bytes.clone()))
    } else {
        return pass_on::<G, S, E, M>(machine, entry);
    };
    let (outcome, rows) = match verdict {
        Ok(Verdict::Pass(command)) => {
            return pass_on::<G, S, E, M>(
                machine,
                &Entry { id: entry.id, payload: Payload::Command(command) },
            );
        }
        Ok(Verdict::Done(outcome, rows)) => (outcome, rows),
        Err(Halt::Refused(refusal)) => (Outcome::Refused(refusal), Vec::new()),
        Err(Halt::Engine(error)) => return Err(ApplyError::Engine(error)),
    };
    let (revision, effects) = (view.position().revision, Effects::of_rows(view, rows));
    machine.commit(entry.id, effects).map_err(ApplyError::Engine)?;
    Ok(Some(Response { revision, outcome }))
}

fn pass_on<G: geo::Rules, S: shard::Rules, E: TableEngine, M: machine::Rules>(
    machine: &mut Machine<E, M>,
    entry: &Entry<Bytes>,
) -> Result<Option<Response>, ApplyError> {
    match &entry.payload {
        Payload::Command(bytes) if shard::is_command(bytes) => shard::apply_entry::<S, _, _>(machine, entry),
        _ => geo::apply_entry::<G, _, _>(machine, entry),
    }
}

fn execute<R: Rules>(view: &impl Tables, index: Index, command: Command) -> Result<Verdict, Halt> {
    let rows = match command {
        Command::As(caller, command) => {
            if R::checks_in_apply() {
                permits::<R>(view, &caller, Need::Entry(&command))?;
            }
            return Ok(Verdict::Pass(command));
        }
        _ if Meta::of(view)?.level < Level::HISTORY => return Err(Refusal::LevelTooLow.into()),
        Command::Change(caller, change) => {
            permits::<R>(view, &caller, Need::Root)?;
            let old = Accounts::of(view)?;
            old.changed(&change)?.rows_over(&old)
        }
        Command::TokenKey(token_key) => {
            let old = Summary::of(view)?;
            let is_due = old.token_key.bytes.is_empty();
            Vec::from_iter(is_due.then(|| Summary { token_key, version: old.version + 1, ..old }.to_change()))
        }
        Command::Copy(accounts) => return copy(view, index, &accounts),
    };
    Ok(Verdict::Done(Outcome::Store(kv::Outcome::NoOp), rows))
}

fn copy(view: &impl Tables, index: Index, accounts: &Accounts) -> Result<Verdict, Halt> {
    let (mut rows, mut copied) = (Vec::new(), view.row(Table::Meta, COPIED)?.unwrap_or_default());
    if accounts.summary.version > Summary::of(view)?.version {
        copied = Row { words: [index.0, 0, 0, 0], ..Row::default() };
        rows = accounts.rows_over(&Accounts::of(view)?);
        rows.push(RowChange { table: Table::Meta, key: COPIED.into(), row: Some(copied.clone()) });
    }
    let is_pending = shard::oldest_lock(view)?.is_some_and(|prepared| prepared.0 < copied.words[0]);
    let reply = if is_pending { shard::Reply::Conflict } else { shard::Reply::Done };
    Ok(Verdict::Done(Outcome::Shard(to_bytes(&reply).into()), rows))
}
