//! Decodes arbitrary bytes as each type that dkv reads from outside. The first byte selects the type.
//!
//! An accepted value must have only one encoding, and the consensus core must handle it without a panic.
#![no_main]

use dkv::codec::{Wire, from_bytes, to_bytes};
use dkv::raft::message::Envelope;
use dkv::raft::ready::{Input, Limits, Timer};
use dkv::raft::types::{Bytes, Configuration, Index, NodeId};
use dkv::raft::{Durable, Node, Write};
use dkv::replica::{self, Packet, Replica, SnapshotPolicy};
use dkv::{kv, machine};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let Some((choice, bytes)) = input.split_first() else { return };
    match choice % 12 {
        0 | 1 => drop(decode::<Envelope<Bytes>>(bytes).map(empty_node_receives)),
        2 => drop(decode::<Envelope<u8>>(bytes)),
        3 => drop(decode::<Write<Bytes>>(bytes)),
        4 => drop(decode::<Durable<Bytes>>(bytes).map(node_starts)),
        5 => drop(decode::<kv::Command>(bytes)),
        6 => drop(decode::<kv::Response>(bytes)),
        7 => drop(decode::<Packet<Bytes, kv::Response>>(bytes).map(empty_replica_receives)),
        8 => drop(decode::<machine::Command>(bytes)),
        9 => drop(decode::<machine::Response>(bytes)),
        10 => machine_loads(bytes),
        _ => {
            drop(decode::<kv::Snapshot>(bytes));
            drop(decode::<Configuration>(bytes));
        }
    }
});

/// Decodes `bytes`, and asserts that they are the only encoding of the value.
fn decode<T: Wire>(bytes: &[u8]) -> Option<T> {
    match from_bytes::<T>(bytes) {
        Ok(value) => {
            assert_eq!(to_bytes(&value), bytes, "a second encoding of the same value");
            Some(value)
        }
        Err(error) => {
            assert!(error.offset <= bytes.len(), "{error} of {}", bytes.len());
            None
        }
    }
}

/// A state machine loads any snapshot, sweeps, and writes one that it can load again. Rows that await the sweep are left
/// out, so the bytes may differ from the input.
fn machine_loads(bytes: &[u8]) {
    let rewritten = |snapshot: machine::Snapshot| {
        let mut machine: machine::Machine = Default::default();
        let revision = snapshot.position().revision;
        let swept = machine.restore(snapshot).and_then(|()| machine.sweep(revision, usize::MAX));
        swept.and_then(|_| machine.snapshot()).expect("an engine in memory does not fail")
    };
    match machine::Snapshot::from_bytes(bytes).map(rewritten) {
        Ok(written) => assert_eq!(machine::Snapshot::from_bytes(&written).map(rewritten), Ok(written)),
        Err(error) => assert!(error.offset <= bytes.len(), "{error} of {}", bytes.len()),
    }
}

/// Delivers a message twice to a node with an empty log, and then fires its election timer.
fn empty_node_receives(envelope: Envelope<Bytes>) {
    let disk = Durable::empty();
    let (mut node, _) = Node::<Bytes>::restore(envelope.to, Limits::default(), &disk, Index::ZERO);
    for input in [Input::Message(envelope.clone()), Input::Message(envelope), Input::Timeout(Timer::Election)]
    {
        let _ = node.step(input);
    }
}

/// Delivers a packet to a replica with an empty log, and then fires its election timer.
fn empty_replica_receives(packet: Packet<Bytes, kv::Response>) {
    let disk = Durable::empty();
    let policy = SnapshotPolicy::default();
    let (mut replica, _) =
        Replica::<Bytes, kv::Response>::restore(packet.to(), Limits::default(), policy, &disk, Index::ZERO);
    for input in [replica::Input::Packet(packet), replica::Input::Timeout(Timer::Election)] {
        let _ = replica.step(input);
    }
}

/// Starts a node from the disk with its store at the snapshot, and then fires its election timer.
fn node_starts(disk: Durable<Bytes>) {
    let applied = disk.snapshot.last.index;
    let (mut node, _) = Node::<Bytes>::restore(NodeId(0), Limits::default(), &disk, applied);
    let _ = node.step(Input::Timeout(Timer::Election));
}
