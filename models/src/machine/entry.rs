//! The content and the result of one step of the [model of entries](super::entries).

use dkv::codec::to_bytes;
use dkv::machine::{self, ReferenceEngine};
use dkv::raft::{Bytes, Payload};
use dkv::shard;
use dkv::state_machine::Response;

/// The content of an entry.
pub(super) enum Input {
    Empty,
    Machine(machine::Command),
    Shard(shard::Command),
    Encoded(Vec<u8>),
}

impl Input {
    pub(super) fn payload(&self) -> Payload<Bytes> {
        match self {
            Input::Empty => Payload::Noop,
            Input::Machine(command) => Payload::Command(to_bytes(command).into()),
            Input::Shard(command) => Payload::Command(command.to_entry().into()),
            Input::Encoded(bytes) => Payload::Command(bytes.clone().into()),
        }
    }
}

/// The result of an entry.
#[derive(Debug, PartialEq)]
pub(super) struct Applied {
    pub(super) response: Option<Response>,
    pub(super) engine: ReferenceEngine,
}
