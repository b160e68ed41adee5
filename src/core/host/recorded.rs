//! The steps of a replica as a [recording](crate::sim::recording) holds them.
//!
//! A recording holds responses of level 1. The replica only passes responses on and never looks into them, so a replay
//! with [stand-ins](Response::into_level_1) takes the same steps.

use super::{ReplicaEffects, ReplicaInput};
use crate::core::kv;
use crate::core::raft::Bytes;
use crate::core::replica::{Answer, Effects, Forward, Input, Packet, Reply};
use crate::core::state_machine::Response;

/// An input of the replica, and its effects unless the step panicked.
pub type RecordedStep = (Input<Bytes, kv::Response>, Option<Effects<Bytes, kv::Response>>);

fn forward(forward: Forward<Bytes, Response>) -> Forward<Bytes, kv::Response> {
    match forward {
        Forward::Propose { request, term, command } => Forward::Propose { request, term, command },
        Forward::Answer { request, outcome } => {
            Forward::Answer { request, outcome: outcome.map(|(id, response)| (id, response.into_level_1())) }
        }
    }
}

pub(super) fn input(input: ReplicaInput) -> Input<Bytes, kv::Response> {
    match input {
        Input::Packet(Packet::Raft { envelope, chunk }) => Input::Packet(Packet::Raft { envelope, chunk }),
        Input::Packet(Packet::Forward { from, to, forward: content }) => {
            Input::Packet(Packet::Forward { from, to, forward: forward(content) })
        }
        Input::Applied { last, responses } => {
            let responses = responses.into_iter().map(|(id, response)| (id, response.into_level_1()));
            Input::Applied { last, responses: responses.collect() }
        }
        Input::Timeout(timer) => Input::Timeout(timer),
        Input::Persisted(count) => Input::Persisted(count),
        Input::Request(request) => Input::Request(request),
        Input::Cancel(request) => Input::Cancel(request),
        Input::Compact => Input::Compact,
        Input::SnapshotWritten { last, size_bytes, checksum } => {
            Input::SnapshotWritten { last, size_bytes, checksum }
        }
        Input::SnapshotInstalled(last) => Input::SnapshotInstalled(last),
        Input::SnapshotRejected(last) => Input::SnapshotRejected(last),
    }
}

fn answer(Answer { request, outcome }: Answer<Response>) -> Answer<kv::Response> {
    let outcome = outcome.map(|reply| match reply {
        Reply::Applied { id, response } => Reply::Applied { id, response: response.into_level_1() },
        Reply::Read { index } => Reply::Read { index },
        Reply::MembersChanged(configuration) => Reply::MembersChanged(configuration),
        Reply::Transferred => Reply::Transferred,
    });
    Answer { request, outcome }
}

/// The effects of a step, for a recording.
pub fn recorded_effects(effects: ReplicaEffects) -> Effects<Bytes, kv::Response> {
    Effects {
        forwards: effects.forwards.into_iter().map(|(to, content)| (to, forward(content))).collect(),
        answers: effects.answers.into_iter().map(answer).collect(),
        write: effects.write,
        messages: effects.messages,
        stage: effects.stage,
        install: effects.install,
        load: effects.load,
        apply: effects.apply,
        wants_responses: effects.wants_responses,
        take_snapshot: effects.take_snapshot,
        set: effects.set,
        cancelled: effects.cancelled,
        leadership: effects.leadership,
        confirmed_round: effects.confirmed_round,
    }
}
