//! The commands that change the accounts, and their evaluation.

use alloc::vec::Vec;

use super::accounts::{Accounts, Secret, Summary};
use super::change::Change;
use super::permits::{Need, permits};
use super::rights::Caller;
use super::rules::Rules;
use crate::core::machine::{Effects, Halt, Level, Meta, Refusal, Row, RowChange, Table, Tables};
use crate::core::raft::{Bytes, Index};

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

/// Returns what the command of entry `index` changes. For a `Copy` it also returns the index of the entry that brought
/// the group's latest accounts.
pub(crate) fn evaluate<R: Rules>(
    view: &impl Tables,
    index: Index,
    command: Command,
) -> Result<(Option<Index>, Effects), Halt> {
    let rows = match command {
        Command::As(..) => unreachable!("the state machine unwraps a caller's command"),
        // A member of level 1 could neither store nor enforce the accounts.
        _ if Meta::of(view)?.level < Level::HISTORY => return Err(Refusal::LevelTooLow.into()),
        Command::Change(caller, change) => {
            // The caller is checked at this point of the log, because a revocation may have overtaken the change.
            permits::<R>(view, &caller, Need::Root)?;
            let old = Accounts::of(view)?;
            old.changed(&change, view.sizes().accounts_bytes_max)?.rows_over(&old)
        }
        Command::TokenKey(token_key) => {
            let old = Summary::of(view)?;
            // Several members may propose a key at once.
            // The first one stays, because it may have signed tokens already.
            if old.token_key.bytes.is_empty() {
                alloc::vec![Summary { token_key, version: old.version + 1, ..old }.to_change()]
            } else {
                Vec::new()
            }
        }
        Command::Copy(accounts) => return copy(view, index, &accounts),
    };
    Ok((None, Effects::of_rows(view, rows)))
}

/// Replaces a data group's accounts by later ones.
/// Returns the index of the entry that brought the latest, and the changes.
fn copy(view: &impl Tables, index: Index, accounts: &Accounts) -> Result<(Option<Index>, Effects), Halt> {
    let mut rows = Vec::new();
    let mut copied = view.row(Table::Meta, COPIED)?.unwrap_or_default();
    // A late copy must not undo a revocation. A repeated one keeps the first index, so that its sender waits only for
    // the transactions that were authorized under older accounts.
    if accounts.summary.version > Summary::of(view)?.version {
        copied = Row { words: [index.0, 0, 0, 0], ..Row::default() };
        rows = accounts.rows_over(&Accounts::of(view)?);
        rows.push(RowChange::new(Table::Meta, COPIED.into(), Some(copied.clone())));
    }
    Ok((Some(Index(copied.words[0])), Effects::of_rows(view, rows)))
}
