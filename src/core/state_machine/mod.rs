//! The state machine that servers, simulations and models apply their logs to. It is deterministic and performs no I/O.
//!
//! It has five parts. [`machine`] holds the keys, their history and the leases. [`auth`] (users and roles), [`geo`]
//! (links between clusters) and [`shard`] (slots and two-phase commit) keep their state in its tables. These three do
//! not know each other, and everything that connects them is in this module. [`takeover`] fills the keys and the
//! accounts from a running etcd.
//!
//! [`StateMachine::apply`] takes every command through the same steps:
//!
//! 1. **Decode** the entry into a command, its caller and its proposer's clock (`command`).
//! 2. **Authorize** the caller against the accounts as they are at this point of the log (`authorize`).
//! 3. **Evaluate** the command in the part that owns it. A part only reads. It returns a reply and the changes to make.
//! 4. **Commit** those changes, unless they exceed the quota of a prefix.
//!
//! A [`Proposal`] is the other end: it encodes an entry, and takes the typed reply out of the [`Response`].
//!
//! # Invariants
//!
//! * Equal logs give equal responses and equal snapshots.
//! * Each entry is exactly one batch of the engine. No view or flush shows a key without its history or its stamp.
//! * A command that authorization refuses has the effect of an entry without a command.
//! * Any other command that cannot be decoded stops the member, because a member that skipped it would diverge.

mod authorize;
mod command;
pub(crate) mod compat;
mod proposal;
mod response;
mod rules;
pub(crate) mod sample;

use alloc::boxed::Box;
use alloc::vec::Vec;

use self::authorize::authorize;
pub use self::authorize::{authorize_entry, need_of_query};
#[cfg(feature = "server")]
pub(crate) use self::command::first_key;
pub(crate) use self::command::{Command, Envelope, keeps_order};
pub use self::proposal::Proposal;
pub use self::response::Response;
pub use self::rules::{RuleSet, Rules, Shipped};
use crate::core::auth::{self, Rules as _};
use crate::core::codec::kv::ApplyError;
use crate::core::kv::{self, EngineError, Revision};
use crate::core::machine::{
    self, Decoded, Effects, Halt, Machine, Outcome, ReferenceEngine, Removal, Report, Snapshot, TableEngine,
};
use crate::core::raft::{Bytes, Entry, EntryId, Payload};
use crate::core::takeover::{self, Phase, Rules as _, TakeoverError};
use crate::core::{geo, shard};

/// The response to a command, and what the command changes.
type Evaluated = Result<(Response, Effects), Halt>;

/// The replicated state of one Raft group, on top of an engine. It must not be used after an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateMachine<E = ReferenceEngine, R: Rules = Shipped> {
    machine: Machine<E, R::Machine>,
}

impl<E: TableEngine, R: Rules> StateMachine<E, R> {
    /// Opens a state machine with the content of `engine`.
    #[must_use]
    pub fn open(engine: E) -> Self {
        StateMachine { machine: Machine::open(engine) }
    }

    /// Applies the entry after [`applied`](Self::applied), and panics for any other.
    /// An entry of Raft's own has no response.
    ///
    /// # Errors
    /// This build cannot decode the command, or the engine failed.
    pub fn apply(&mut self, entry: &Entry<Bytes>) -> Result<Option<Response>, ApplyError> {
        let (response, effects) = match &entry.payload {
            Payload::Command(bytes) => {
                let (response, effects) = self.execute(entry.id, bytes)?;
                (Some(response), effects)
            }
            Payload::Noop | Payload::Configuration(_) => (None, Effects::of_rows(self.engine(), [])),
        };
        let refusal = self.machine.commit(entry.id, effects).map_err(ApplyError::Engine)?;
        Ok(refusal.map(Response::Machine).or(response))
    }

    /// Decodes, authorizes and evaluates the command of entry `id`.
    fn execute(&self, id: EntryId, bytes: &Bytes) -> Result<(Response, Effects), ApplyError> {
        let envelope = Envelope::open(bytes);
        let command = envelope.command();
        // The caller is checked here, because a revocation may overtake a check at the API.
        if R::Auth::checks_in_apply()
            && let Err(halt) = authorize::<R::Auth>(self.engine(), &envelope, command.as_ref().ok())
        {
            return self.refuse(halt);
        }
        let command = command.map_err(ApplyError::Undecodable)?;
        // So is the phase, because the start of a takeover may overtake a write.
        let phase = Phase::of(self.engine()).map_err(ApplyError::Engine)?;
        if R::Takeover::refuses_local_writes(phase) && command.is_local_write() {
            return self.refuse(TakeoverError::IsMirror.into());
        }
        let evaluated = match command {
            Command::Machine(command) => self.evaluate_machine(id, &command, envelope.clock),
            Command::Auth(command) => self.evaluate_auth(id, command),
            Command::Geo(command) => self.evaluate_geo(&command),
            Command::Shard(command) => self.evaluate_shard(id, &command),
            Command::Takeover(command) => self.evaluate_takeover(id, command),
        };
        evaluated.or_else(|halt| self.refuse(halt))
    }

    /// Replicated keys get stamps whichever command changes them. Only a write with a clock is told its stamp.
    fn evaluate_machine(&self, id: EntryId, command: &Decoded<'_>, clock: Option<u64>) -> Evaluated {
        let (response, mut effects) = self.machine.evaluate(id, command)?;
        let stamp = geo::stamp_changes::<R::Geo>(self.engine(), &mut effects, id.term, clock.unwrap_or(0))?;
        let response = match clock.and(stamp) {
            Some(stamp) => Response::Geo(effects.revision, Box::new(geo::Reply::Written(stamp, response))),
            None => Response::Machine(response),
        };
        Ok((response, effects))
    }

    /// A data group confirms a copy of the accounts only when no transaction that was authorized earlier can commit.
    fn evaluate_auth(&self, id: EntryId, command: auth::Command) -> Evaluated {
        let (copied, effects) = auth::evaluate::<R::Auth>(self.engine(), id.index, command)?;
        let Some(copied) = copied else { return Ok(respond(Outcome::Store(kv::Outcome::NoOp), effects)) };
        // A lock from before the copy was authorized under older accounts. `Conflict` makes the sender ask again.
        let is_pending = shard::oldest_lock(self.engine())?.is_some_and(|prepared| prepared < copied);
        let reply = if is_pending { shard::Reply::Conflict } else { shard::Reply::Done };
        Ok((Response::Shard(effects.revision, Box::new(reply)), effects))
    }

    fn evaluate_geo(&self, command: &geo::Command) -> Evaluated {
        let (reply, effects) = geo::evaluate::<R::Geo>(self.engine(), command)?;
        Ok((Response::Geo(effects.revision, Box::new(reply)), effects))
    }

    fn evaluate_shard(&self, id: EntryId, command: &shard::Command) -> Evaluated {
        let (reply, effects) = shard::evaluate::<R::Shard>(self.engine(), id, command)?;
        Ok((Response::Shard(effects.revision, Box::new(reply)), effects))
    }

    fn evaluate_takeover(&self, id: EntryId, command: takeover::Command) -> Evaluated {
        let effects = takeover::evaluate::<R::Takeover>(self.engine(), id.index, command)?;
        Ok(respond(Outcome::Store(kv::Outcome::NoOp), effects))
    }

    /// A refusal depends only on the log, so it is a response. A failure of the engine never is.
    fn refuse(&self, halt: Halt) -> Result<(Response, Effects), ApplyError> {
        match halt {
            Halt::Refused(refusal) => {
                Ok(respond(Outcome::Refused(refusal), Effects::of_rows(self.engine(), [])))
            }
            Halt::Engine(error) => Err(ApplyError::Engine(error)),
        }
    }

    /// The engine, which is also a view of the latest state.
    #[must_use]
    pub fn engine(&self) -> &E {
        self.machine.engine()
    }

    /// The engine, for work that changes none of its content.
    pub fn engine_mut(&mut self) -> &mut E {
        self.machine.engine_mut()
    }

    /// The last applied entry.
    #[must_use]
    pub fn applied(&self) -> EntryId {
        self.machine.applied()
    }

    /// The keys that the next entry will replace. Returns `None` if a limit of its own keeps their values small.
    pub(crate) fn removal_of(&self, entry: &Entry<Bytes>) -> Result<Option<Removal>, EngineError> {
        let Payload::Command(bytes) = &entry.payload else { return Ok(None) };
        let envelope = Envelope::open(bytes);
        // `apply` reports a command that cannot be decoded.
        let Ok(command) = envelope.command() else { return Ok(None) };
        let is_refused = || authorize::<R::Auth>(self.engine(), &envelope, Some(&command)).is_err();
        match &command {
            // A put replaces one value, a merge ends after `replaced_bytes_per_merge`, and accounts are no keys.
            Command::Machine(Decoded::Put { .. }) | Command::Geo(_) | Command::Auth(_) => Ok(None),
            // A takeover starts with an empty store, which has nothing to convert.
            Command::Takeover(_) => Ok(None),
            // A caller who may not delete the keys must not make the member convert them either.
            _ if is_refused() => Ok(None),
            Command::Machine(Decoded::Other(command)) => Removal::of_command(self.engine(), command),
            Command::Shard(command) => shard::removal_of::<R::Shard>(self.engine(), command),
        }
    }

    /// Frees compacted history. See [`Machine::sweep`].
    pub fn sweep(&mut self, compacted: Revision, budget: usize) -> Result<bool, EngineError> {
        self.machine.sweep(compacted, budget)
    }

    /// Reports to the host. See [`Machine::take_report`].
    pub fn take_report(&mut self) -> Result<Option<Report>, EngineError> {
        let is_mirror = Phase::of(self.engine())?.is_mirror();
        Ok(self.machine.take_report()?.map(|report| Report { is_mirror, ..report }))
    }

    /// Encodes a snapshot in memory.
    pub fn snapshot(&self) -> Result<Vec<u8>, EngineError> {
        self.machine.snapshot()
    }

    /// Replaces all content. See [`Machine::restore`].
    pub fn restore(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        self.machine.restore(snapshot)
    }
}

fn respond(outcome: Outcome, effects: Effects) -> (Response, Effects) {
    (Response::Machine(machine::Response { revision: effects.revision, outcome }), effects)
}
