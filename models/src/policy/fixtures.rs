//! The entries and stores that several tests need.

use dkv::auth::{Access, Caller, Change, Command, Permission, ROOT, Secret};
use dkv::codec::to_bytes;
use dkv::kv::{self, MemberNote, View};
use dkv::machine::{self, Level, ReferenceEngine};
use dkv::raft::{Bytes, Entry, EntryId, Index, NodeId, Payload, Term};
use dkv::state_machine::{Response, StateMachine};

pub(super) type Machine = StateMachine<ReferenceEngine>;

/// The id of an entry of the first term.
pub(super) fn id(index: u64) -> EntryId {
    EntryId::new(Term(index.min(1)), Index(index))
}

/// Applies a command as the next entry.
pub(super) fn apply(machine: &mut Machine, command: impl Into<Bytes>) -> Option<Response> {
    let id = id(machine.engine().position().applied.index.0 + 1);
    machine.apply(&Entry { id, payload: Payload::Command(command.into()) }).expect("the command is valid")
}

pub(super) fn set_metadata(member: NodeId, note: Bytes) -> Vec<u8> {
    to_bytes(&kv::Command::new(kv::Op::Note(MemberNote { member, known: None, note })))
}

/// A store with authentication on. The user `app` may read `a` and `b`, and write `b` and `c`.
pub(super) fn with_accounts() -> Machine {
    let mut machine = Machine::open(ReferenceEngine::default());
    let digest = machine::members_digest(machine.engine().members());
    apply(&mut machine, to_bytes(&machine::Command::Raise { level: Level::HISTORY, digest }));
    let account = |name: &str| {
        [
            Change::AddUser { name: name.into(), password: Some(Secret::default()) },
            Change::AddRole(name.into()),
            Change::GrantRole { user: name.into(), role: name.into() },
        ]
    };
    let grants = [Permission::new(Access::Read, "a", "c"), Permission::new(Access::Write, "b", "d")]
        .map(|permission| Change::GrantPermission { role: "app".into(), permission });
    for change in [ROOT, "app"].into_iter().flat_map(account).chain(grants).chain([Change::Enable]) {
        apply(&mut machine, Command::Change(Caller::Anonymous, change).to_entry());
    }
    machine
}
