//! How a host turns checkpoints into the work of copying a store. `cargo model engine` checks the copy itself.

use std::collections::VecDeque;
use std::time::Duration;

use dkv::host::metadata::{Metadata, Roster};
use dkv::host::{ApplyWork, Config, CopyWork, Effect, Host, Input, Output, Packet, ReplicaInput, Timeouts};
use dkv::kv::View;
use dkv::machine::ReferenceEngine;
use dkv::raft::{
    Bytes, Configuration, Durable, EntryId, Envelope, Index, Limits, Message, NodeId, SnapshotMeta, Term,
};
use dkv::replica::{Replica, SnapshotPolicy};
use dkv::state_machine::StateMachine;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

/// Starts a member on disk in a new cluster that `A` leads.
fn start(id: NodeId, voters: &[NodeId]) -> (Host, Roster, Vec<Effect>) {
    let configuration = Configuration::of_voters(voters.iter().copied());
    let genesis = Durable::genesis(A, configuration.clone());
    let (replica, effects) = Replica::bootstrap(id, Limits::default(), SnapshotPolicy::default(), &genesis);
    let metadata = Metadata { name: id.to_string(), ..Metadata::default() };
    let mut config = Config::new(Timeouts::default(), 1, 7, metadata);
    config.is_on_disk = true;
    let roster = Roster { configuration, ..Roster::default() };
    let mut output = Output::default();
    (
        Host::start(Duration::ZERO, config, replica, effects, roster.clone(), &mut output),
        roster,
        output.effects,
    )
}

fn at(index: u64) -> EntryId {
    EntryId { term: Term(1), index: Index(index) }
}

fn packet(from: NodeId, term: u64, message: Message<Bytes>) -> Input {
    let chunk = matches!(message, Message::InstallSnapshot { .. }).then(Bytes::default);
    Input::Packet(Packet::Raft { envelope: Envelope { from, to: B, term: Term(term), message }, chunk })
}

fn announcement(from: NodeId, term: u64, index: u64) -> Input {
    let configuration = Configuration::of_voters([A, B, C]).into();
    let snapshot = SnapshotMeta { last: at(index), configuration, size_bytes: 0, checksum: 0 };
    packet(from, term, Message::InstallSnapshot { snapshot, offset: 0, length: 0 })
}

/// The effects that concern stores and snapshots.
#[derive(Debug, PartialEq)]
enum StoreEffect {
    Copy(CopyWork),
    Mark(EntryId),
    Load(EntryId),
    TakeSnapshot,
    FileWork,
}

fn step(host: &mut Host, input: Input) -> Vec<StoreEffect> {
    let seen = |effect| match effect {
        Effect::Copy(work) => Some(StoreEffect::Copy(work)),
        Effect::Write(write) => write.snapshot.map(|snapshot| StoreEffect::Mark(snapshot.last)),
        Effect::Apply(ApplyWork::Load(snapshot)) => Some(StoreEffect::Load(snapshot.last)),
        Effect::Apply(ApplyWork::Entries { snapshot: Some(_), .. }) => Some(StoreEffect::TakeSnapshot),
        Effect::Snapshot(_) => Some(StoreEffect::FileWork),
        _ => None,
    };
    host.step(Duration::ZERO, input).into_iter().filter_map(seen).collect()
}

/// Follower `B`, which copies from `A` up to entry 5.
fn copying() -> Host {
    let (mut host, ..) = start(B, &[A, B, C]);
    assert_eq!(step(&mut host, announcement(A, 1, 5)), [StoreEffect::Copy(CopyWork::Reach(A, at(5)))]);
    host
}

/// The only member of a cluster, after it has applied its first entries.
fn leader() -> (Host, EntryId) {
    let (mut host, mut roster, effects) = start(A, &[A]);
    let mut effects = VecDeque::from(effects);
    let mut store = StateMachine::<ReferenceEngine>::default();
    while let Some(effect) = effects.pop_front() {
        let report = match effect {
            Effect::Write(_) => ReplicaInput::Persisted(1),
            Effect::Apply(ApplyWork::Entries { entries, .. }) => {
                let applied = entries
                    .iter()
                    .filter_map(|entry| Some((entry.id, store.apply(entry).expect("the entry is valid")?)));
                let responses = applied.collect();
                roster.members = store.engine().members().clone();
                effects.extend(host.step(Duration::ZERO, Input::Roster(roster.clone())));
                ReplicaInput::Applied { last: store.applied().index, responses }
            }
            _ => continue,
        };
        effects.extend(host.step(Duration::ZERO, Input::Report(report)));
    }
    assert!(store.applied().index > Index::ZERO);
    (host, store.applied())
}

#[test]
fn only_another_checkpoint_moves_the_goal() {
    let mut host = copying();
    assert_eq!(step(&mut host, announcement(A, 1, 5)), []);
    assert_eq!(step(&mut host, announcement(A, 1, 9)), [StoreEffect::Copy(CopyWork::Reach(A, at(9)))]);
}

#[test]
fn an_accepted_copy_is_loaded_once_its_mark_is_durable() {
    let mut host = copying();
    let seen = step(&mut host, Input::Copied(at(5)));
    // The last effect finds no copy to discard, because the accepted one is kept.
    assert_eq!(
        seen,
        [
            StoreEffect::Mark(at(5)),
            StoreEffect::Copy(CopyWork::Accepted),
            StoreEffect::Copy(CopyWork::Cancel)
        ]
    );
    assert_eq!(step(&mut host, Input::Report(ReplicaInput::Persisted(1))), [StoreEffect::Load(at(5))]);
    assert_eq!(step(&mut host, announcement(A, 1, 5)), []);
}

#[test]
fn a_copy_of_a_former_goal_is_declined() {
    let mut host = copying();
    step(&mut host, announcement(A, 1, 9));
    assert_eq!(step(&mut host, Input::Copied(at(5))), [StoreEffect::Copy(CopyWork::Declined)]);
    assert_eq!(
        step(&mut host, Input::Copied(at(9)))[..2],
        [StoreEffect::Mark(at(9)), StoreEffect::Copy(CopyWork::Accepted)]
    );
}

#[test]
fn a_new_leader_cancels_the_copy() {
    let mut host = copying();
    let heartbeat = packet(C, 2, Message::Heartbeat { commit: Index::ZERO, round: 0 });
    assert_eq!(step(&mut host, heartbeat), [StoreEffect::Copy(CopyWork::Cancel)]);
    assert_eq!(step(&mut host, Input::Copied(at(5))), [StoreEffect::Copy(CopyWork::Declined)]);
    assert_eq!(step(&mut host, announcement(C, 2, 5)), [StoreEffect::Copy(CopyWork::Reach(C, at(5)))]);
}

#[test]
fn a_file_at_the_same_entry_does_not_install_a_checkpoint() {
    let mut host = copying();
    assert_eq!(step(&mut host, Input::Report(ReplicaInput::SnapshotInstalled(at(5)))), []);
    assert_eq!(step(&mut host, Input::Copied(at(5)))[0], StoreEffect::Mark(at(5)));
}

#[test]
fn repeated_requests_for_a_checkpoint_order_one_snapshot() {
    let (mut host, last) = leader();
    assert_eq!(step(&mut host, Input::CheckpointWanted(last.index.next())), []);
    assert_eq!(step(&mut host, Input::CheckpointWanted(last.index)), [StoreEffect::TakeSnapshot]);
    assert_eq!(step(&mut host, Input::CheckpointWanted(last.index)), []);
    let written = ReplicaInput::SnapshotWritten { last, size_bytes: 0, checksum: 0 };
    assert_eq!(step(&mut host, Input::Report(written)), [StoreEffect::Mark(last)]);
    assert_eq!(step(&mut host, Input::CheckpointWanted(last.index)), []);
}

#[test]
fn only_a_sole_voter_campaigns_as_soon_as_it_has_restarted() {
    for (voters, is_on_disk, campaigns) in
        [(&[A][..], true, true), (&[A], false, true), (&[A, B], true, false)]
    {
        let log = Durable::genesis(A, Configuration::of_voters(voters.iter().copied()));
        let (replica, effects) =
            Replica::restore(A, Limits::default(), SnapshotPolicy::default(), &log, Index::ZERO);
        let mut config = Config::new(Timeouts::default(), 2, 7, Metadata::default());
        config.is_on_disk = is_on_disk;
        let host: Host =
            Host::start(Duration::ZERO, config, replica, effects, Roster::default(), &mut Output::default());
        assert_eq!(host.deadline() == Some(Duration::ZERO), campaigns);
    }
}
