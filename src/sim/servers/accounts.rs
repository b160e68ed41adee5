//! Checks entries and watches against the naive reference of the accounts.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;

use super::properties::{Checked, Property};
use crate::core::auth::{self, Caller, Need, ROOT};
use crate::core::kv::KeyRange;
use crate::core::machine::Tables;
use crate::core::machine::watch::{Body, Rejection};
use crate::core::raft::{Bytes, Index};
use crate::core::shard;
use crate::core::state_machine::Response;
use crate::sim::isolation::Anomaly;
use crate::sim::permissions::{Decision, Permissions, check_decision, decision_of};

/// The caller of every request that names no other.
pub(super) fn root() -> Caller {
    Caller::Certificate(ROOT.into())
}

fn authorized(checked: Result<(), Anomaly>) -> Checked {
    checked.map_err(|Anomaly { name, witness }| Property::Authorized.violated(format!("{name}: {witness}")))
}

/// The accounts at each entry, and the client of each entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Accounts {
    /// By the entry that changed them.
    versions: BTreeMap<Index, Arc<Permissions>>,
    /// The accounts before the first change.
    none: Arc<Permissions>,
    /// The client of each entry that was proposed by a member that knew of accounts.
    callers: BTreeMap<Bytes, Caller>,
    /// A data group has confirmed the accounts of this entry. No transaction from before it may still commit.
    confirmed: Index,
}

/// What the reference expects of the next entry.
pub(super) struct Expected {
    permissions: Option<Permissions>,
    decision: Decision,
    /// The decision if the entry names its client, as it should.
    of_client: Decision,
}

impl Accounts {
    /// The accounts after an entry.
    pub(super) fn at(&self, index: Index) -> &Permissions {
        self.versions.range(..=index).next_back().map_or(&self.none, |(_, permissions)| permissions)
    }

    /// A member that knows of accounts proposes an entry for a client.
    pub(super) fn send(&mut self, entry: &Bytes, caller: &Caller) {
        self.callers.insert(entry.clone(), caller.clone());
    }

    /// Forgets the requests. None may be under way.
    pub(super) fn trim(&mut self) {
        self.callers.clear();
    }

    /// Decides the entry after `view`.
    pub(super) fn expect(&self, view: &impl Tables, entry: &Bytes) -> Expected {
        let current = self.at(view.position().applied.index);
        let body = match auth::Command::of_entry(entry) {
            Ok(auth::Command::As(_, body)) => body,
            Err(_) => entry.clone(),
            Ok(_) => {
                let mut next = current.clone();
                let decision = next.apply(view, entry);
                return Expected {
                    permissions: Some(next).filter(|next| next != current),
                    decision,
                    of_client: decision,
                };
            }
        };
        let decision = current.decide_entry(view, entry);

        // Decide the entry again for the client that really sent it. This detects a member that drops or changes the
        // caller.
        let of_client = match (self.callers.get(entry), shard::Command::of_entry(&body)) {
            (None, _) => decision,
            (
                Some(caller),
                Err(_)
                | Ok(
                    shard::Command::Run { .. }
                    | shard::Command::Prepare { .. }
                    | shard::Command::Enqueue { .. },
                ),
            ) => current.decide_entry(view, &caller.wrap(&body)),
            // A revocation must not keep a transaction from ending.
            (Some(_), Ok(_)) => Ok(()),
        };
        Expected { permissions: None, decision, of_client }
    }

    /// Checks the entry that has led to `view`. Returns whether it has changed the accounts.
    pub(super) fn follow(
        &mut self,
        Expected { permissions, decision, of_client }: Expected,
        entry: &Bytes,
        response: &Response,
        view: &impl Tables,
        has_written: bool,
    ) -> Result<bool, super::Violation> {
        let index = view.position().applied.index;
        let found = decision_of(response);
        for expected in [decision, of_client] {
            authorized(check_decision(found, expected, || format!("entry {index}")))?;
        }
        let has_changed = permissions.is_some();
        if let Some(permissions) = permissions {
            self.versions.insert(index, Arc::new(permissions));
        }
        if auth::is_command(entry) && !auth::has_caller(entry) {
            authorized(self.at(index).check(view))?;
            if matches!(response, Response::Shard(_, reply) if **reply == shard::Reply::Done) {
                self.confirmed = self.versions.last_key_value().map_or(Index::ZERO, |(copied, _)| *copied);
            }
        } else if has_written && self.confirmed > Index::ZERO {
            // A transaction that was prepared earlier had its permissions checked against older accounts.
            let commits_old = matches!(
            shard::Command::of_entry(entry),
            Ok(shard::Command::Finish { vote, .. }) if vote.prepared < self.confirmed
            );
            Property::Authorized.require(!commits_old, || {
                format!(
                    "entry {index} commits a transaction from before the confirmed accounts of {}",
                    self.confirmed
                )
            })?;
        }
        Ok(has_changed)
    }

    /// Checks a message that a member has made from `view` for a watcher of `keys`.
    pub(super) fn check_message(
        &self,
        view: &impl Tables,
        caller: &Caller,
        keys: &KeyRange,
        body: &Body,
    ) -> Checked {
        let found = match *body {
            Body::Denied(error) | Body::Rejected(Rejection::Denied(error)) => Err(error),
            Body::Created | Body::Events { .. } => Ok(()),
            _ => return Ok(()),
        };
        let expected = self.at(view.position().applied.index).decide(view, caller, Need::Read(keys));
        authorized(check_decision(found, expected, || format!("a watch of {keys:?} by {caller:?}")))
    }
}
