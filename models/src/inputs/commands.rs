//! The replicated state machine of the models: the production store behind one-byte commands.
//!
//! A fixed dictionary maps each byte to a store command. Entries and packets stay small, while applying,
//! reading and snapshots run the production [`Store`] with its sessions.
//!
//! | byte | command |
//! |---|---|
//! | 1 to 26 | put the letter `a` to `z` under the key `k` |
//! | [`DELETE`] | delete all keys |
//! | [`NESTED`] | put `x` under `k`, and in a nested transaction `y` under `l` if `k` did not exist |
//! | [`OPEN_SESSION`] | open a session, named after the index of its entry |
//! | [`tagged`]`(n)` | put under `k`, as request `n` of the session that entry 1 opened |
//!
//! Left out: leases and other store features that consensus does not see. [`crate::store::sequences`] covers
//! them.

use std::fmt::Debug;
use std::sync::Arc;

use dkv::codec::kv::ApplyError;
use dkv::kv::{
    self, BTreeEngine, ClientId, Compare, Delete, EngineError, KeyRange, Op, Put, Range, RangeOutcome,
    Relation, Response, SimpleOp, Store, Target, Txn, TxnOp,
};
use dkv::raft::EntryId;
use dkv::replica::StateMachine;

/// A client command: one byte that stands for a store command.
pub type Command = u8;
/// The result of a read, which returns all keys.
pub type View = Result<RangeOutcome, EngineError>;

/// Deletes all keys.
pub const DELETE: Command = 0x20;
/// Opens a session.
pub const OPEN_SESSION: Command = 0x21;
/// Puts `k`, and in a nested transaction also puts `l` if `k` did not exist.
pub const NESTED: Command = 0x22;
const TAGGED: Command = 0x40;
/// The session of all tagged commands: the one that entry 1 opened, if it opened one.
const CLIENT: ClientId = ClientId(1);

/// The command that is request number `sequence` of the session.
#[must_use]
pub const fn tagged(sequence: u8) -> Command {
    TAGGED + sequence
}

/// The sequence number of a command that belongs to the session.
#[must_use]
pub fn sequence_of(command: Command) -> Option<u8> {
    (command > TAGGED).then(|| command - TAGGED)
}

/// The store command that a byte stands for.
pub(crate) fn store_command(command: Command) -> kv::Command {
    let put = |letter: u8| Op::Put(Put::new("k", &[b'a' + letter.saturating_sub(1).min(25)][..]));
    match command {
        DELETE => kv::Command::new(Op::Del(Delete::new(KeyRange::all()))),
        OPEN_SESSION => kv::Command::new(Op::OpenSession),
        NESTED => kv::Command::new(Op::Txn(nested())),
        command => match sequence_of(command) {
            Some(sequence) => kv::Command::tagged(CLIENT, u64::from(sequence), put(sequence)),
            None => kv::Command::new(put(command)),
        },
    }
}

fn nested() -> Txn {
    let compare =
        Compare { keys: KeyRange::One("k".into()), target: Target::Version(0), relation: Relation::Equal };
    let other = SimpleOp::Put(Put::new("l", &b"y"[..]));
    let inner = Txn { compares: vec![compare], then: vec![other], otherwise: Vec::new() };
    let put = SimpleOp::Put(Put::new("k", &b"x"[..]));
    Txn { compares: Vec::new(), then: vec![TxnOp::Simple(put), TxnOp::Txn(inner)], otherwise: Vec::new() }
}

/// Formats a command, such as `a`, `del`, `open` or `#1`.
#[must_use]
pub fn text(command: Command) -> String {
    match command {
        DELETE => "del".to_owned(),
        OPEN_SESSION => "open".to_owned(),
        NESTED => "nested".to_owned(),
        command => match sequence_of(command) {
            Some(sequence) => format!("#{sequence}"),
            None => char::from(b'a' + command.saturating_sub(1).min(25)).to_string(),
        },
    }
}

/// The production store behind one-byte commands. It is copied on write.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Letters<K: kv::Rules>(Arc<Store<BTreeEngine, K>>);

impl<K: kv::Rules> Letters<K> {
    /// The sequence number of the session's last answered request.
    #[must_use]
    pub fn answered(&self) -> Option<u64> {
        Some(self.0.sessions().get(CLIENT)?.answered.as_ref()?.sequence)
    }

    /// The store for writing. It is copied first if it is shared.
    fn store_mut(&mut self) -> &mut Store<BTreeEngine, K> {
        Arc::make_mut(&mut self.0)
    }
}

impl<K: kv::Rules> StateMachine for Letters<K> {
    type Command = Command;
    type Response = Response;
    type Query = ();
    type View = View;
    type Fault = ApplyError;

    fn apply(&mut self, id: EntryId, command: &Command) -> Result<Response, ApplyError> {
        self.store_mut().apply(id, &store_command(*command)).map_err(ApplyError::Engine)
    }

    fn skip(&mut self, id: EntryId) -> Result<(), ApplyError> {
        StateMachine::skip(self.store_mut(), id)
    }

    fn applied(&self) -> EntryId {
        self.0.applied()
    }

    fn query(&self, (): &()) -> View {
        self.0.range(&Range::new(KeyRange::all()))
    }

    fn snapshot(&self) -> Result<Vec<u8>, ApplyError> {
        StateMachine::snapshot(&*self.0)
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), ApplyError> {
        StateMachine::restore(self.store_mut(), bytes)
    }
}

/// A message between two members.
pub type Packet = dkv::replica::Packet<Command, Response>;
