//! The dkv cluster, as one production state machine.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use dkv::auth::Caller;
use dkv::codec::to_bytes;
use dkv::kv::{Key, KeyRange, LeaseId, Members, Record, Revision, View};
use dkv::machine::{self, Lease, Level, Meta, ReferenceEngine, Refusal, Sizes, Table, Tables};
use dkv::sim::quotas::check_usage;
use dkv::state_machine::{Proposal, RuleSet, StateMachine};
use dkv::takeover::{self, Command, Source};
use dkv::{auth, geo, shard};

use super::bugs::Injected;
use crate::machine::IN_MEMORY;
use crate::machine::script::{self, entry_after};

type Rules = RuleSet<machine::Shipped, auth::Shipped, geo::Shipped, shard::Shipped, Injected>;

/// etcd's cluster id.
pub(super) const CLUSTER: u64 = 7;

/// The command that starts to follow the etcd with this cluster id.
pub(super) fn start(cluster: u64, fence_tag: u32) -> Command {
    Command::Start { source: Source { cluster, urls: Vec::new() }, fence_tag }
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Store {
    pub(super) machine: StateMachine<ReferenceEngine, Rules>,
}

/// Stores that differ only in log indexes count as one, because no decision of a takeover reads those.
impl Hash for Store {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.revision().hash(hasher);
        self.view().range(&KeyRange::all()).flatten().for_each(|kv| kv.hash(hasher));
        self.leases().hash(hasher);
        for table in Table::ALL.into_iter().filter(|table| *table != Table::Leases) {
            self.view().rows(table, "".into()).flatten().for_each(|row| (table, row).hash(hasher));
        }
    }
}

impl Store {
    /// An empty store. From level 4 on it has a quota, which must count the keys that a takeover changes.
    pub(super) fn new(level: Level, sizes: Sizes) -> Store {
        let mut store = Store { machine: StateMachine::open(ReferenceEngine::with_sizes(sizes)) };
        let digest = machine::members_digest(&Members::default());
        store.apply(&to_bytes(&machine::Command::Raise { level, digest })).expect("a raise is never refused");
        if level >= Level::EPOCHS {
            store.apply(&to_bytes(&script::command("quota * keys 99", ""))).expect("the level has quotas");
        }
        store
    }

    /// Applies the next entry.
    pub(super) fn apply(&mut self, entry: &[u8]) -> Result<(), Refusal> {
        let response = self.machine.apply(&entry_after(self.machine.applied(), entry)).expect(IN_MEMORY);
        response.and_then(Command::reply).unwrap_or(Ok(()))
    }

    pub(super) fn execute(&mut self, command: &Command) -> Result<(), Refusal> {
        let reply =
            self.apply(&command.entry(self.view(), &Caller::Anonymous, u64::default).expect(IN_MEMORY));
        check_usage(self.view()).expect("the quota counts the keys of etcd");
        reply
    }

    pub(super) fn view(&self) -> &ReferenceEngine {
        self.machine.engine()
    }

    pub(super) fn takeover(&self) -> takeover::State {
        takeover::State::of(self.view()).expect(IN_MEMORY)
    }

    pub(super) fn meta(&self) -> Meta {
        Meta::of(self.view()).expect(IN_MEMORY)
    }

    /// The compacted revision, or 0.
    pub(super) fn compacted(&self) -> u64 {
        self.meta().compacted.map_or(0, |revision| revision.0)
    }

    pub(super) fn revision(&self) -> Revision {
        self.view().position().revision
    }

    pub(super) fn keys_at(&self, revision: Revision) -> BTreeMap<Key, Record> {
        let all = KeyRange::all();
        machine::range_at(self.view(), &all, revision).flatten().map(|kv| (kv.key, kv.record)).collect()
    }

    pub(super) fn leases(&self) -> BTreeMap<LeaseId, u64> {
        Lease::all(self.view()).flatten().map(|lease| (lease.id, lease.ttl_seconds)).collect()
    }

    pub(super) fn accounts(&self) -> auth::Accounts {
        auth::Accounts::of(self.view()).expect(IN_MEMORY)
    }

    pub(super) fn accounts_mark(&self) -> takeover::AccountsMark {
        takeover::AccountsMark::of(self.view()).expect(IN_MEMORY)
    }
}
