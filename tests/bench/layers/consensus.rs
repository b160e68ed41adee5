//! The work of three event loops, without sockets, disks or state machines. No time passes.

use std::mem::{forget, take};
use std::time::Duration;

use dkv::codec::{Wire, crc32c, from_bytes};
use dkv::host::metadata::{Metadata, Roster};
use dkv::host::turn::drain_effects;
use dkv::host::{ApplyWork, Config, Effect, Host, Input, Output, ReplicaInput, Request, Timeouts};
use dkv::kv::{self, PutOutcome, Revision, View};
use dkv::raft::{Configuration, Durable, Limits, NodeId};
use dkv::replica::{Replica, SnapshotPolicy};
use dkv::state_machine::{Response, StateMachine};

use crate::apply::put;
use crate::members::Result;

const MEMBERS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// A put needs about five rounds.
const ROUNDS_MAX: usize = 1000;

struct Member {
    host: Host,
    output: Output,
    /// The inputs of its next turn.
    inputs: Vec<Input>,
    /// It applies the entries until the members have announced themselves. Later entries are puts, which need no store.
    machine: Option<StateMachine>,
}

struct Cluster {
    members: [Member; 3],
    buffer: Vec<u8>,
    answered: u64,
}

impl Member {
    fn start(id: NodeId) -> Member {
        let configuration = Configuration::of_voters(MEMBERS);
        let genesis = Durable::genesis(MEMBERS[0], configuration.clone());
        let (replica, effects) =
            Replica::bootstrap(id, Limits::default(), SnapshotPolicy::default(), &genesis);
        let config = Config::new(Timeouts::default(), 1, id.0, Metadata::default());
        let roster = Roster { configuration, ..Roster::default() };
        let mut output = Output::default();
        let host = Host::start(Duration::ZERO, config, replica, effects, roster, &mut output);
        Member { host, output, inputs: Vec::new(), machine: Some(StateMachine::default()) }
    }

    /// Adds the reports of the apply thread to the next turn.
    fn apply(&mut self, work: ApplyWork) -> Result<()> {
        let ApplyWork::Entries { entries, wants_responses, .. } = work else { return Ok(()) };
        let Some(last) = entries.last().map(|entry| entry.id.index) else { return Ok(()) };
        let mut responses = Vec::new();
        if let Some(machine) = &mut self.machine {
            for entry in &entries {
                responses.extend(machine.apply(entry)?.map(|response| (entry.id, response)));
            }
            let configuration = Configuration::of_voters(MEMBERS);
            self.inputs
                .push(Input::Roster(Roster { configuration, members: machine.engine().members().clone() }));
        } else if wants_responses {
            responses.extend(entries.iter().map(|entry| (entry.id, put_response())));
        }
        self.inputs.push(Input::Report(ReplicaInput::Applied { last, responses }));
        Ok(())
    }
}

fn put_response() -> Response {
    let outcome = kv::Outcome::Put(PutOutcome { prev_kv: None });
    Response::Machine(kv::Response { revision: Revision(2), outcome }.into())
}

impl Cluster {
    /// Lets the members take turns until none has work.
    fn settle(&mut self) -> Result<()> {
        for _ in 0..ROUNDS_MAX {
            (0..MEMBERS.len()).try_for_each(|at| self.turn(at))?;
            if self.members.iter().all(|member| member.inputs.is_empty()) {
                return Ok(());
            }
        }
        Err("the members do not become idle".into())
    }

    fn turn(&mut self, at: usize) -> Result<()> {
        let Member { host, output, inputs, .. } = &mut self.members[at];
        for input in inputs.drain(..) {
            host.step_into(Duration::ZERO, input, output);
        }
        let limits = *host.replica().node().limits();
        let mut effects = take(&mut output.effects);

        let mut writes = 0;
        for effect in drain_effects(&mut effects, &limits) {
            match effect {
                Effect::Write(write) => {
                    self.encode(&write);
                    writes += 1;
                }
                Effect::Send(packet) => {
                    self.encode(&packet);
                    self.members[packet.to().0 as usize]
                        .inputs
                        .push(Input::Packet(from_bytes(&self.buffer)?));
                }
                Effect::Apply(work) => self.members[at].apply(work)?,
                Effect::Reply(_, outcome) => self.answered += u64::from(outcome.is_ok()),
                _ => {}
            }
        }
        let member = &mut self.members[at];
        member.inputs.extend((writes > 0).then_some(Input::Report(ReplicaInput::Persisted(writes))));
        member.output.effects = effects;
        Ok(())
    }

    fn encode(&mut self, value: &impl Wire) {
        self.buffer.clear();
        value.encode(&mut self.buffer);
        std::hint::black_box(crc32c(&self.buffer));
    }
}

/// Gives the members `batch` puts in turn, and lets the cluster settle after each round.
pub(crate) fn run(batch: u64, requests: u64) -> Result<()> {
    let mut cluster = Cluster { members: MEMBERS.map(Member::start), buffer: Vec::new(), answered: 0 };
    cluster.settle()?;
    cluster.members.iter_mut().for_each(|member| member.machine = None);
    let command = put(0);
    let mut tickets = 0..requests;
    while !tickets.is_empty() {
        for member in &mut cluster.members {
            let puts = tickets.by_ref().take(batch as usize);
            let puts = puts.map(|ticket| (ticket, Request::Propose(command.clone())));
            member.inputs.push(Input::Requests(puts.collect()));
        }
        cluster.settle()?;
    }
    assert_eq!(cluster.answered, requests);

    // Freeing the logs is no part of a put.
    forget(cluster);
    Ok(())
}
