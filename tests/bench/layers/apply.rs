//! The work of the apply thread, without its queues and files.

use std::hint::black_box;
use std::mem::forget;

use dkv::cluster::random::Random;
use dkv::codec::to_bytes;
use dkv::kv::{self, Members, Op, Put, SESSION_TTL_ENTRIES, View};
use dkv::machine::{Command, Level, members_digest};
use dkv::node::SharedEngine;
use dkv::raft::{Bytes, Entry, EntryId, Payload, Term};
use dkv::state_machine::StateMachine;

use crate::members::Result;
use crate::{REQUESTS_MAX, VALUE_BYTES};

/// The entries between two views.
const BATCH: usize = 10;

/// The overwrites before the measured ones, which repeat their commands.
const WARM_UP: usize = REQUESTS_MAX as usize;

pub(crate) fn put(key: u64) -> Bytes {
    let put = Put::new(format!("/registry/pods/{key:012}").as_str(), &[b'v'; VALUE_BYTES][..]);
    to_bytes(&kv::Command::new(Op::Put(put))).into()
}

struct Applier {
    machine: StateMachine<SharedEngine>,
    published: SharedEngine,
}

impl Applier {
    fn apply(&mut self, commands: &[Bytes]) -> Result<()> {
        for batch in commands.chunks(BATCH) {
            let applied = self.machine.applied().index;
            let entries = Vec::from_iter((1..).zip(batch).map(|(offset, command)| Entry {
                id: EntryId::new(Term(1), applied.plus(offset)),
                payload: Payload::Command(command.clone()),
            }));
            self.machine.engine().prefetch(entries.iter());
            for entry in &entries {
                black_box(self.machine.apply(entry)?);
            }
            black_box(self.machine.take_report()?);
            self.published = self.machine.engine().clone();
            drop(self.machine.engine_mut().switch_maps());
        }
        Ok(())
    }
}

/// Fills a store, and then overwrites random keys.
pub(crate) fn run(keys: u64, requests: u64) -> Result<()> {
    let engine = SharedEngine::new(SESSION_TTL_ENTRIES);
    let mut applier = Applier { machine: StateMachine::open(engine.clone()), published: engine };
    let raise = Command::Raise { level: Level::LATEST, digest: members_digest(&Members::default()) };
    applier.apply(&[to_bytes(&raise).into()])?;
    applier.apply(&Vec::from_iter((0..keys).map(put)))?;

    let mut random = Random::new(0);
    let overwrites = Vec::from_iter((0..WARM_UP).map(|_| put(random.below(keys))));
    applier.apply(&overwrites)?;
    applier.apply(&overwrites[..requests as usize])?;
    assert_eq!(applier.published.position().revision.0, 1 + keys + WARM_UP as u64 + requests);

    // Freeing the store is no part of a put.
    forget((applier, overwrites));
    Ok(())
}
