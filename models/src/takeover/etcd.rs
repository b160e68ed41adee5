//! A naive etcd. It shares only data types with the production code, and keeps every change for the checks.
//!
//! ```text
//! request  put KEY [lease LEASE] | delete KEY | txn request, request… | grant LEASE for SECONDS | revoke LEASE
//!          | compact | password USER | enable | disable
//! ```
//!
//! `compact` compacts at the current revision. `password` adds the user if necessary.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use dkv::auth::Accounts;
use dkv::kv::{Change, Key, KeyValue, LeaseId, Record, Revision};
use dkv::takeover::{AccountsMark, Alarm, Event, Survey};

use crate::machine::script::number;

/// Which rows a compaction has removed by the time of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Removal {
    /// All that no read or watch from the compacted revision on needs.
    #[default]
    Complete,
    /// None, because etcd removes them in the background.
    Pending,
    /// Also the deletes of the compacted revision itself, as older releases do.
    WithLastDeletes,
}

/// etcd's reply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Done,
    /// A `CORRUPT` alarm is raised.
    Corrupt,
    /// The lease does not exist, or exists already.
    Invalid,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Etcd {
    /// All changes, including the compacted ones.
    pub(super) history: Vec<Event>,
    /// The compacted revision, or 0.
    pub(super) compacted: u64,
    pub(super) leases: BTreeMap<LeaseId, u64>,
    pub(super) accounts: Accounts,
    pub(super) alarms: BTreeSet<Alarm>,
    pub(super) removal: Removal,
}

/// The key of a change, and its new record unless it is deleted.
pub(super) fn parts(event: &Event) -> (&Key, Option<&Record>) {
    match &event.change {
        Change::Put(kv) => (&kv.key, Some(&kv.record)),
        Change::Delete(key) => (key, None),
    }
}

impl Etcd {
    pub(super) fn revision(&self) -> Revision {
        self.history.last().map_or(Revision(1), |event| event.revision)
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.alarms.iter().any(|alarm| alarm.is_corrupt)
    }

    pub(super) fn keys_at(&self, revision: Revision) -> BTreeMap<Key, Record> {
        let mut keys = BTreeMap::new();
        for event in self.history.iter().filter(|event| event.revision <= revision) {
            match parts(event) {
                (key, Some(record)) => keys.insert(key.clone(), record.clone()),
                (key, None) => keys.remove(key),
            };
        }
        keys
    }

    /// A response of a watch, which is assumed to be complete. With [`Removal::WithLastDeletes`], a real watch that lags
    /// may lose the deletes of the compacted revision. Only the server's comparison of the contents finds that.
    pub(super) fn events(&self, revisions: RangeInclusive<u64>) -> impl Iterator<Item = Event> {
        self.history.iter().filter(move |event| revisions.contains(&event.revision.0)).cloned()
    }

    /// The changes that a snapshot contains.
    pub(super) fn rows(&self) -> impl Iterator<Item = Event> {
        let compacted = Revision(self.compacted);
        let live = self.keys_at(compacted);
        let is_kept = move |event: &&Event| match parts(event) {
            _ if event.revision > compacted || self.removal == Removal::Pending => true,
            (key, Some(record)) => live.get(key) == Some(record),
            (_, None) => event.revision == compacted && self.removal == Removal::Complete,
        };
        self.history.iter().filter(is_kept).cloned()
    }

    pub(super) fn accounts_mark(&self) -> AccountsMark {
        let summary = &self.accounts.summary;
        AccountsMark { revision: summary.revision, is_enabled: summary.is_enabled }
    }

    pub(super) fn survey(&self) -> Survey {
        Survey {
            revision: self.revision(),
            leases: self.leases.clone(),
            accounts: self.accounts_mark(),
            alarms: self.alarms.iter().copied().collect(),
        }
    }

    /// Executes a request. Its puts write `value`.
    pub(super) fn execute(&mut self, request: &str, value: &str) -> Reply {
        let summary = &mut self.accounts.summary;
        match Vec::from_iter(request.split(' '))[..] {
            // etcd does not count this change.
            ["enable"] => summary.is_enabled = true,
            ["disable"] => {
                summary.is_enabled = false;
                summary.revision += 1;
            }
            ["password", name] => {
                summary.revision += 1;
                let user = self.accounts.users.entry(name.to_owned()).or_default();
                user.password = Some(value.as_bytes().into());
            }
            _ if self.is_fenced() => return Reply::Corrupt,
            ["compact"] => self.compacted = self.revision().0,
            ["grant", id, ..] if self.leases.contains_key(&LeaseId(number(id))) => return Reply::Invalid,
            ["grant", id, "for", seconds] => _ = self.leases.insert(LeaseId(number(id)), number(seconds)),
            ["revoke", id] => return self.revoke(LeaseId(number(id))),
            _ => return self.write(request.trim_start_matches("txn "), value),
        }
        Reply::Done
    }

    fn revoke(&mut self, lease: LeaseId) -> Reply {
        let revision = self.revision().next();
        let attached = self.keys_at(revision).into_iter().filter(|(_, record)| record.lease == lease);
        self.history.extend(attached.map(|(key, _)| Event { revision, change: Change::Delete(key) }));
        self.leases.remove(&lease).map_or(Reply::Invalid, |_| Reply::Done)
    }

    /// Puts and deletes different keys in one revision.
    fn write(&mut self, operations: &str, value: &str) -> Reply {
        let revision = self.revision().next();
        let keys = self.keys_at(revision);
        let mut changes = Vec::new();
        for operation in operations.split(", ") {
            let words = Vec::from_iter(operation.split(' '));
            let key = Key::from(words[1]);
            let old = keys.get(&key);
            let lease = words.get(3).map(|id| LeaseId(number(id)));
            match words[0] {
                "delete" => changes.extend(old.map(|_| Change::Delete(key))),
                "put" if lease.is_some_and(|id| !self.leases.contains_key(&id)) => return Reply::Invalid,
                "put" => {
                    let record = Record {
                        value: value.into(),
                        create_revision: old.map_or(revision, |old| old.create_revision),
                        mod_revision: revision,
                        version: old.map_or(1, |old| old.version + 1),
                        lease: lease.unwrap_or(LeaseId::NONE),
                    };
                    changes.push(Change::Put(KeyValue { key, record }));
                }
                _ => panic!("unknown operation {operation:?}"),
            }
        }
        self.history.extend(changes.into_iter().map(|change| Event { revision, change }));
        Reply::Done
    }
}
