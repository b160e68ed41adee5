//! The entries that the cluster commits, and the state of the reference engine after each.
//!
//! Committed entry `i` has term `2 i`. An entry with an odd term is never committed, so ids tell the two apart.

use std::ops::RangeInclusive;

use super::{Property, Stop};
use crate::core::codec::to_bytes;
use crate::core::kv::{self, Delete, KeyRange, LeaseId, Op, Put, Revision, View};
use crate::core::machine::{Command, Level, Meta, members_digest};
use crate::core::raft::{Bytes, Durable, Entry, EntryId, Index, Payload, Term};
use crate::core::random::Random;
use crate::core::state_machine::StateMachine;
use crate::server::node::SharedEngine;

const LEASES: u64 = 3;

/// fjall stores a key of this length in another way.
const LONG_KEY_BYTES: usize = 17 << 10;

/// The committed log. It grows when a later entry is asked for.
pub(super) struct History {
    random: Random,
    keys: u64,
    /// The chance of each entry to raise the feature level, in thousandths.
    raise_permille: u64,
    entries: Vec<Entry<Bytes>>,
    /// The state before the first entry, and after each.
    states: Vec<StateMachine>,
}

/// The id of the committed entry with this index.
pub(super) fn committed_id(index: Index) -> EntryId {
    EntryId::new(Term(2 * index.0), index)
}

/// An entry that is never committed.
pub(super) fn uncommitted_entry(index: Index) -> Entry<Bytes> {
    let put = kv::Command::new(Op::Put(Put::new("uncommitted", vec![0xEE; 300])));
    Entry { id: EntryId::new(Term(2 * index.0 - 1), index), payload: Payload::Command(to_bytes(&put).into()) }
}

/// The last committed entry that a log has.
pub(super) fn last_committed(log: &Durable<Bytes>) -> EntryId {
    let last = log.entries.iter().rfind(|entry| entry.id == committed_id(entry.id.index));
    last.map_or(log.purged, |entry| entry.id)
}

impl History {
    pub(super) fn new(seed: u64) -> History {
        let mut random = Random::new(seed);
        History {
            keys: *random.pick(&[4, 30, 300]),
            raise_permille: *random.pick(&[20, 100, 1000]),
            random,
            entries: Vec::new(),
            states: vec![StateMachine::open(Default::default())],
        }
    }

    pub(super) fn entries(&mut self, indexes: RangeInclusive<u64>) -> Vec<Entry<Bytes>> {
        self.extend_to(Index(*indexes.end()));
        self.entries[*indexes.start() as usize - 1..*indexes.end() as usize].to_vec()
    }

    /// The encoded snapshot of the state after an entry.
    pub(super) fn snapshot(&mut self, index: Index) -> Vec<u8> {
        self.extend_to(index);
        self.states[index.0 as usize].snapshot().expect("the reference is in memory")
    }

    pub(super) fn level(&mut self, index: Index) -> Level {
        self.extend_to(index);
        Meta::of(self.states[index.0 as usize].engine()).expect("the reference is in memory").level
    }

    /// Checks that a view has exactly the state after its last entry.
    pub(super) fn check(&mut self, what: &str, view: &SharedEngine) -> Result<(), Stop> {
        let applied = view.position().applied;
        let found = StateMachine::<SharedEngine>::open(view.clone()).snapshot()?;
        let is_equal = found == self.snapshot(applied.index);
        Property::EqualsReference
            .require(is_equal, || format!("{what} is not the state at its entry {applied}"))?;
        match view.check_values(|_| ())? {
            Some(problem) => Err(Stop::Violated(Property::EqualsReference, format!("{what}: {problem}"))),
            None => Ok(()),
        }
    }

    fn extend_to(&mut self, last: Index) {
        while (self.entries.len() as u64) < last.0 {
            let mut state = self.states.last().expect("there is an initial state").clone();
            let command = self.draw_command(&state);
            let id = committed_id(state.applied().index.next());
            let entry = Entry { id, payload: Payload::Command(to_bytes(&command).into()) };
            state.apply(&entry).expect("the command is valid");
            self.entries.push(entry);
            self.states.push(state);
        }
    }

    fn draw_command(&mut self, state: &StateMachine) -> Command {
        let level = Meta::of(state.engine()).expect("the reference is in memory").level;
        if level < Level::LATEST && self.random.chance(self.raise_permille) {
            return Command::Raise {
                level: Level(level.0 + 1),
                digest: members_digest(state.engine().members()),
            };
        }
        let has_history = level >= Level::HISTORY;
        let lease = LeaseId(self.random.between(1, LEASES) as i64);
        let delete = |keys: KeyRange| kv::Command::new(Op::Del(Delete::new(keys))).into();
        match self.random.below(100) {
            0..10 => delete(KeyRange::One(self.draw_key())),
            10..12 => delete(KeyRange::From(self.draw_key())),
            12..18 if has_history => {
                let latest = state.engine().position().revision.0;
                Command::Compact(Revision(latest.saturating_sub(self.random.below(8)).max(1)))
            }
            18..22 if has_history => Command::Grant { id: lease, ttl_seconds: 60 },
            22..24 if has_history => Command::Revoke(lease),
            24..32 if has_history => Command::Put(Put { lease, ..self.draw_put() }),
            _ => kv::Command::new(Op::Put(self.draw_put())).into(),
        }
    }

    fn draw_key(&mut self) -> Bytes {
        let name = format!("key{:03}", self.random.below(self.keys));
        let padding = if self.random.chance(5) { LONG_KEY_BYTES } else { 0 };
        [vec![b'k'; padding], name.into_bytes()].concat().into()
    }

    /// Values stay in their rows, are stored apart, or span pages and segments.
    fn draw_put(&mut self) -> Put {
        let length_max = match self.random.below(100) {
            0..40 => 100,
            40..95 => 3000,
            _ => 40_000,
        };
        // No two sectors are equal, so that a misplaced or stale one shows.
        let words = self.random.below(length_max).div_ceil(8);
        let value: Vec<u8> = (0..words).flat_map(|_| self.random.next_u64().to_le_bytes()).collect();
        Put::new(self.draw_key(), value)
    }
}
