//! One linked cluster as a single state machine, with the checks that the simulation and the model share.
//!
//! The terms are those of [replication between clusters](crate::core::geo):
//!
//! - A *region* is a whole cluster. Over a *link* it pulls batches of changes from another region, and merges them.
//! - A *space* is one replicated key prefix, with its links.
//! - A *stamp* is a write's hybrid logical time and origin. Of two writes to a key, the higher stamp *outranks* the
//!   other and wins. A *version* is a stamp with a value, or with none for a tombstone.
//! - A space's *frontier* is a version vector of the writes that the region has seen.
//! - To *tidy* is to do deferred work: to stamp keys that are older than the link, to collect tombstones, and to forget
//!   a prefix that is no longer replicated.

mod checks;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::mem;

use self::checks::{IN_MEMORY, Observation, Transition, check_tables, require};
use crate::core::auth;
use crate::core::codec::to_bytes;
use crate::core::geo::{self, Batch, Change, Command, Peer, Pull, Reply, Rules, State, Version};
use crate::core::kv::{self, Delete, Key, KeyRange, Members, Put, View};
use crate::core::machine::{self, Level, ReferenceEngine, Sizes, Table, Tables, members_digest};
use crate::core::raft::{Bytes, Entry, EntryId, Payload, Term};
use crate::core::state_machine::{Proposal, RuleSet, StateMachine};
use crate::sim::isolation::Anomaly;

/// The replicated prefix.
pub const PREFIX: &str = "/";

/// The writes of all clients in all regions.
pub type Writes = BTreeSet<Change>;

/// The entry that raises a new cluster to the level that links need.
#[must_use]
pub fn raise() -> Bytes {
    raise_to(Level::HISTORY)
}

fn raise_to(level: Level) -> Bytes {
    let digest = members_digest(&Members::default());
    to_bytes(&machine::Command::Raise { level, digest }).into()
}

/// A put, or a delete if there is no value.
#[must_use]
pub fn write(key: &str, value: Option<&str>, clock: u64) -> Command {
    let op = match value {
        Some(value) => kv::Op::Put(Put::new(key, value)),
        None => kv::Op::Del(Delete::new(KeyRange::One(key.into()))),
    };
    Command::Write { clock, command: to_bytes(&kv::Command::new(op)).into() }
}

/// The command that removes the link to the region with this number.
#[must_use]
pub fn unlink(number: usize) -> Command {
    Command::Unlink { name: format!("r{number}"), prefix: None }
}

/// A cluster's state machine, and the versions that it has ever held.
#[derive(Clone, Debug, Default)]
pub struct Region {
    machine: StateMachine,
    held: BTreeSet<Change>,
}

impl PartialEq for Region {
    fn eq(&self, other: &Region) -> bool {
        self.canonical_state() == other.canonical_state()
    }
}

impl Hash for Region {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.canonical_state().hash(hasher);
    }
}

impl Region {
    /// The state that equality and hashing use, so that the model checker visits equivalent regions once. It omits the
    /// log index, the revisions, the history and the links' counters, because no merge depends on them. Of leases,
    /// accounts and compactions it keeps only enough to show that a command of the model has changed them.
    fn canonical_state(&self) -> impl PartialEq + Hash + use<> {
        let mut state = self.state();
        for link in state.spaces.iter_mut().flat_map(|space| &mut space.links) {
            link.merged = 0;
            link.conflicts = 0;
            link.overwritten = 0;
            link.state_merges = 0;
        }
        let rows = |table| {
            Vec::from_iter(self.machine.engine().rows(table, "".into()).map(|row| row.expect(IN_MEMORY)))
        };
        let view = self.machine.engine();
        // The first write of a new term records a gap in the stamps, so a restart changes what later writes do.
        let term = self.machine.applied().term;
        let is_compacted = machine::Meta::of(view).expect(IN_MEMORY).compacted.is_some();
        let others = (
            term,
            is_compacted,
            rows(Table::Leases).len(),
            auth::Summary::of(view).expect(IN_MEMORY).version,
        );
        // The stamp of each replicated key, those keys in the order of their last change, and the keys of each lease.
        let tables = [Table::Stamps, Table::Feed, Table::Leased].map(rows);
        (to_bytes(&state), self.values(), self.held.clone(), tables, others)
    }

    /// Creates an empty cluster. The sizes must be those of the cluster whose log it will apply.
    #[must_use]
    pub fn with_sizes(sizes: Sizes) -> Region {
        Region { machine: StateMachine::open(ReferenceEngine::with_sizes(sizes)), held: BTreeSet::new() }
    }

    /// A cluster at feature level 2.
    #[must_use]
    pub fn raised() -> Region {
        Region::raised_with_sizes(Sizes::PRODUCTION)
    }

    /// A cluster at feature level 2 with these sizes.
    #[must_use]
    pub fn raised_with_sizes(sizes: Sizes) -> Region {
        Region::at_level(Level::HISTORY, sizes)
    }

    /// A cluster at this feature level with these sizes.
    #[must_use]
    pub fn at_level(level: Level, sizes: Sizes) -> Region {
        let mut region = Region::with_sizes(sizes);
        region
            .machine
            .apply(&Entry { id: region.next_id(), payload: Payload::Command(raise_to(level)) })
            .expect(IN_MEMORY);
        region
    }

    /// The state machine.
    #[must_use]
    pub fn machine(&self) -> &StateMachine {
        &self.machine
    }

    /// Whether the cluster has the feature level from which it may start from an old copy.
    #[must_use]
    pub fn has_epochs(&self) -> bool {
        machine::Meta::of(self.machine.engine()).expect(IN_MEMORY).level >= Level::EPOCHS
    }

    /// The cluster's links and replicated prefixes.
    #[must_use]
    pub fn state(&self) -> State {
        State::of(self.machine.engine()).expect(IN_MEMORY)
    }

    /// The cluster's keys and values.
    #[must_use]
    pub fn values(&self) -> BTreeMap<Key, Bytes> {
        let all = KeyRange::all();
        let found = self.machine.engine().range(&all).map(|found| found.expect(IN_MEMORY));
        found.map(|found| (found.key, found.record.value)).collect()
    }

    /// Whether the cluster has held this version at any time since it last forgot the prefix.
    #[must_use]
    pub fn has_held(&self, change: &Change) -> bool {
        self.held.contains(change)
    }

    /// The command that links another region to this one. `number` is this region's number.
    #[must_use]
    pub fn link(&self, number: usize) -> Command {
        let peer = Peer::new(format!("r{number}"), self.state().id, Vec::new());
        Command::Link { peer, prefixes: alloc::vec![PREFIX.into()] }
    }

    /// The response to a pull, or `None` if the pull is refused.
    #[must_use]
    pub fn answer<R: Rules>(&self, pull: &Pull) -> Option<Batch> {
        geo::read_batch::<R>(self.machine.engine(), pull).expect(IN_MEMORY).ok()
    }

    /// The next batch from `source`, if the two are linked and the batch has anything new.
    #[must_use]
    pub fn news<R: Rules>(&self, source: &Region) -> Option<Batch> {
        self.news_of::<R>(source, PREFIX)
    }

    /// Like [`news`](Region::news), for any prefix.
    #[must_use]
    pub fn news_of<R: Rules>(&self, source: &Region, prefix: &str) -> Option<Batch> {
        let state = self.state();
        source
            .answer::<R>(&state.pull(source.state().id, prefix.as_bytes())?)
            .filter(|batch| state.has_news(batch))
    }

    /// The commands that discard old tombstones. Garbage collection passes over a tombstone that is still needed, so a
    /// leader scans each space again later. These are the commands of one whole scan.
    #[must_use]
    pub fn revisits<R: Rules>(&self) -> Vec<Command> {
        let mut commands = Vec::new();
        for space in self.state().spaces {
            let step =
                |after| geo::revisit::<R>(self.machine.engine(), &space.prefix, after).expect(IN_MEMORY);

            // Each step returns the position at which to go on, which is 0 at the end.
            let mut after = 0;
            loop {
                let (command, next) = step(after);
                assert!(next == 0 || next > after, "the search for tombstones does not advance");
                commands.extend(command);
                if next == 0 {
                    break;
                }
                after = next;
            }
        }
        commands
    }

    /// The cluster that results from restoring a backup of this one.
    #[must_use]
    pub fn restored(&self) -> Region {
        let backup = machine::Snapshot::from_bytes(&self.machine.snapshot().expect(IN_MEMORY));
        let mut restored =
            Region { held: self.held.clone(), ..Region::with_sizes(self.machine.engine().sizes()) };
        restored.machine.restore(backup.expect("a snapshot decodes")).expect(IN_MEMORY);
        geo::detach(restored.machine.engine_mut()).expect(IN_MEMORY);
        restored
    }

    /// Begins a new Raft term, as every restart of a whole cluster does.
    pub fn restart(&mut self) {
        let EntryId { term, index } = self.next_id();
        let id = EntryId::new(Term(term.0 + 1), index);
        self.machine.apply(&Entry { id, payload: Payload::Noop }).expect(IN_MEMORY);
    }

    fn next_id(&self) -> EntryId {
        EntryId::new(self.machine.applied().term.max(Term(1)), self.machine.applied().index.next())
    }

    /// Applies a command as the next entry. See [`apply`](Region::apply).
    pub fn execute<R: Rules>(
        &mut self,
        command: &Command,
        writes: &mut Writes,
    ) -> Result<Option<Reply>, Anomaly> {
        self.execute_bytes::<R>(&command.to_entry(), writes)
    }

    /// Like [`execute`](Region::execute), for an encoded command of any kind.
    pub fn execute_bytes<R: Rules>(
        &mut self,
        command: &[u8],
        writes: &mut Writes,
    ) -> Result<Option<Reply>, Anomaly> {
        self.apply::<R>(&Entry { id: self.next_id(), payload: Payload::Command(command.into()) }, writes)
    }

    /// Applies an entry of any kind and checks its changes. Changes that do not come from a merge are added to
    /// `writes`.
    pub fn apply<R: Rules>(
        &mut self,
        entry: &Entry<Bytes>,
        writes: &mut Writes,
    ) -> Result<Option<Reply>, Anomaly> {
        let before = Observation::of(self.machine.engine());
        // The rules `R` are a parameter of this call, so move the engine into a temporary state machine that has them.
        let engine = self.machine.engine_mut();
        let mut machine =
            StateMachine::<_, RuleSet<machine::Shipped, auth::Shipped, R>>::open(mem::take(engine));
        let response = machine.apply(entry).expect("the entry is valid");
        mem::swap(engine, machine.engine_mut());
        let reply = response.and_then(Command::reply);
        let view = self.machine.engine();
        let after = Observation::of(self.machine.engine());
        for change in after.versions.difference(&before.versions) {
            if let Some(Reply::Merged(_)) = reply {
                let returns = change.version.value.is_some() && self.held.contains(change);
                require(!returns, "no_value_returns", || format!("{change:?} was replaced, and is back"))?;
            } else {
                let outranks =
                    |held: &&Change| held.key == change.key && held.version.stamp >= change.version.stamp;
                let higher = self.held.iter().find(outranks);
                require(higher.is_none(), "writes_outrank_what_they_saw", || {
                    format!("{higher:?} outranks {change:?}")
                })?;
                writes.insert(change.clone());
            }
            self.held.insert(change.clone());
        }
        // A prefix that is linked again starts with the lowest stamps.
        for space in after.state.spaces.iter().filter(|space| space.phase == geo::Phase::Forgetting) {
            self.held.retain(|held| !held.key.starts_with(&space.prefix));
        }
        if let Payload::Command(bytes) = &entry.payload {
            Transition { view, before: &before, after: &after, reply: reply.as_ref() }.check(bytes)?;
        }
        check_tables(view, &after.state).map(|()| reply)
    }

    /// Checks the region's values against `writes`. Each value must come from a client, and a winning put that the
    /// region has seen must be there. Set `is_strict` if the links have not changed since before the first write. Then
    /// no key may hold a value that a write which the region has seen outranks.
    pub fn check(&self, writes: &Writes, is_strict: bool) -> Result<(), Anomaly> {
        let Observation { state, versions, .. } = Observation::of(self.machine.engine());
        let winners = winners(writes);
        let space_of = |key: &Key| {
            state
                .spaces
                .iter()
                .find(|space| space.phase == geo::Phase::Active && key.starts_with(&space.prefix))
        };
        let mut live = BTreeMap::new();
        for change in versions.iter().filter(|change| change.version.value.is_some()) {
            require(writes.contains(change), "only_clients_write", || format!("no client wrote {change:?}"))?;
            live.insert(&change.key, &change.version);
        }
        let is_seen = |write: &&Change| {
            space_of(&write.key)
                .is_some_and(|space| space.frontier.covers(write.version.stamp) || self.held.contains(write))
        };
        for Change { key, version } in writes.iter().filter(is_seen) {
            let found = live.get(key).copied();
            let witness = || format!("the cluster has seen {version:?} of {key:?}, and holds {found:?}");
            let must_be_held = winners[key] == version && version.value.is_some();
            require(!must_be_held || found == Some(version), "no_write_lost", witness)?;
            let is_outranked = found.is_some_and(|found| found.stamp < version.stamp);
            require(!(is_strict && is_outranked), "no_outranked_value", witness)?;
        }
        Ok(())
    }
}

/// The write with the highest stamp of each key.
fn winners(writes: &Writes) -> BTreeMap<&Key, &Version> {
    writes.iter().map(|write| (&write.key, &write.version)).collect()
}

/// Checks that connected regions hold the same values under [`PREFIX`], and under every other prefix that they all
/// pull. Call it once they have nothing left to pull or tidy. With `is_strict`, as in [`Region::check`], those values
/// must also be the winning writes.
pub fn check_convergence(regions: &[&Region], writes: &Writes, is_strict: bool) -> Result<(), Anomaly> {
    let states = Vec::from_iter(regions.iter().map(|region| region.state()));
    let pulls = |state: &State, key: &Key| {
        state.spaces.iter().any(|space| key.starts_with(&space.prefix) && !space.links.is_empty())
    };
    let shared = |mut values: BTreeMap<Key, Bytes>| {
        values.retain(|key, _| {
            key.starts_with(PREFIX.as_bytes()) || states.iter().all(|state| pulls(state, key))
        });
        values
    };
    let live = |(key, version): (&Key, &Version)| Some((key.clone(), version.value.clone()?));
    let expected = shared(if is_strict {
        winners(writes).into_iter().filter_map(live).collect()
    } else {
        regions[0].values()
    });
    regions.iter().try_for_each(|region| {
        let found = shared(region.values());
        require(found == expected, "healed_regions_converge", || format!("found {found:?}, not {expected:?}"))
    })
}
