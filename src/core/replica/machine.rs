//! The interface of a replicated state machine. [`kv::Store`](crate::core::kv::Store) is one implementation.

use alloc::vec::Vec;
use core::fmt::{Debug, Display};
use core::hash::Hash;

use crate::core::codec::Wire;
use crate::core::raft::{Command, EntryId};

/// A deterministic state machine: the same entries in the same order must produce the same state and the same
/// responses on every replica. It must not read a clock, a random number generator or any external state.
pub trait StateMachine: Clone + Eq + Ord + Hash + Debug + Default {
    /// A client's command.
    type Command: Command + Wire;
    /// The result of a command. A rejection that depends on the state, such as a failed compare, is a
    /// response, because every replica produces the same one.
    type Response: Clone + Eq + Ord + Hash + Debug + Wire;
    /// A read, which bypasses the log.
    type Query: Clone + Eq + Ord + Hash + Debug;
    /// The result of a read.
    type View: Clone + Eq + Ord + Hash + Debug;
    /// A fatal error, such as a storage failure or an entry that this version cannot decode. It stops the
    /// replica and is never returned as a response.
    type Fault: Debug + Display;

    /// Applies the command of entry `id`, which must follow the last applied entry.
    ///
    /// # Errors
    /// A fault stops the replica. The state machine must not be used afterwards.
    fn apply(&mut self, id: EntryId, command: &Self::Command) -> Result<Self::Response, Self::Fault>;

    /// Skips an entry without a command: a no-op or a configuration.
    ///
    /// # Errors
    /// As for [`apply`](StateMachine::apply).
    fn skip(&mut self, id: EntryId) -> Result<(), Self::Fault>;

    /// The last entry applied or skipped.
    fn applied(&self) -> EntryId;

    /// Answers a read from the current state.
    fn query(&self, query: &Self::Query) -> Self::View;

    /// Encodes the whole state. Equal states must produce equal bytes.
    ///
    /// # Errors
    /// As for [`apply`](StateMachine::apply).
    fn snapshot(&self) -> Result<Vec<u8>, Self::Fault>;

    /// Replaces the whole state with a snapshot. Nothing of the old state may remain.
    ///
    /// # Errors
    /// The bytes are not a valid snapshot. The state is then unchanged.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), Self::Fault>;
}
