//! The queue of the candidates for a lock or an election, which is the keys under its name by create revision.
//!
//! A candidate watches the key before its own, so a release wakes only one of them.
//!
//! A call that fails or is cancelled while it waits deletes its key. That may happen after the client has called again
//! with the same lease. So, unlike in etcd, every call writes the key, and deletes it only if its own write is the latest.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::sleep;
use tonic::Status;

use super::{FEATURE, LockService, as_in_etcd};
use crate::api::errors;
use crate::api::grpc::budget::Share;
use crate::api::grpc::walk::Walk;
use crate::api::member::caller;
use crate::auth::{Caller, Need};
use crate::kv::{self, Compare, Delete, KeyRange, KeyValue, LeaseId, Put, Relation, Revision, Target, View};
use crate::machine::watch::Create;
use crate::machine::{Command, Op, Outcome, Txn};
use crate::node::SharedEngine;
use crate::proto::LeaseGrantRequest;
use crate::raft::Bytes;

/// The longest name. A waiting call keeps its name, and no budget counts that memory.
const NAME_BYTES_MAX: usize = 4096;

/// The time to live of the lease that a call without one gets, as in etcd. Nothing renews it.
const LEASE_SECONDS: i64 = 60;

/// The keys of all candidates for a name.
pub(super) fn candidates(name: &[u8]) -> Result<KeyRange, Status> {
    if name.len() > NAME_BYTES_MAX {
        let length = name.len();
        return Err(Status::invalid_argument(format!(
            "the name has {length} bytes, and the limit is {NAME_BYTES_MAX}"
        )));
    }
    let with = |last: u8| Bytes::from([name, &[last]].concat());
    Ok(KeyRange::Between(with(b'/'), with(b'/' + 1)))
}

/// The key with the lowest rank. A key without a rank is passed over.
pub(super) async fn lowest<R: Ord>(
    view: SharedEngine,
    keys: &KeyRange,
    share: &Share,
    rank: impl Fn(Revision) -> Option<R> + Send + 'static,
) -> Result<Option<KeyValue>, Status> {
    caller::require(&view, Need::Read(keys))?;
    let keys = keys.clone();
    let find = move |view: &Walk<'_>| {
        let mut best = None;
        for kv in view.range(&keys) {
            let kv = kv?;
            if let Some(rank) = rank(kv.record.create_revision)
                && best.as_ref().is_none_or(|(lowest, _)| rank < *lowest)
            {
                best = Some((rank, kv));
            }
        }
        Ok(best.map(|(_, kv)| kv))
    };
    share.walk(&view, true, find).await
}

/// A transaction that runs `op` if `keys` has the revision that `target` names.
pub(super) fn guarded(keys: KeyRange, target: Target, op: Op) -> Command {
    let compares = vec![Compare { keys, target, relation: Relation::Equal }];
    Command::Txn(Txn { compares, then: vec![op], otherwise: Vec::new() })
}

/// A watcher of the changes after `revision`.
pub(super) fn watcher(keys: KeyRange, revision: Revision) -> Create {
    let mut create = Create::new(keys);
    create.start = Some(revision.next());
    create
}

/// A candidate's key. Dropping it gives the key up.
pub(super) struct Candidate {
    service: Arc<LockService>,
    caller: Arc<Caller>,
    candidates: KeyRange,
    pub(super) key: Bytes,
    pub(super) lease: LeaseId,
    pub(super) created: Revision,
    /// The revision of this call's write.
    written: Revision,
    /// False if the lease may hold the lock, through this call or an earlier one.
    gives_up: bool,
    /// Makes a stopping member wait until the key is given up.
    unsettled: watch::Receiver<()>,
}

impl LockService {
    /// The lease with this id, or a new one for 0.
    pub(super) async fn lease_or_new(&self, id: i64) -> Result<LeaseId, Status> {
        if id != 0 {
            return Ok(LeaseId(id));
        }
        Ok(LeaseId(self.leases.grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id }).await?.id))
    }

    /// Writes a candidate's key. A lease that has a key already keeps its place. The request's `memory` is then freed.
    pub(super) async fn join(
        self: &Arc<Self>,
        name: &[u8],
        lease: i64,
        value: Vec<u8>,
        memory: OwnedSemaphorePermit,
    ) -> Result<Candidate, Status> {
        let candidates = candidates(name)?;
        self.member.require_history(FEATURE).await?;
        // Without this permission the call could write its key, and then neither wait nor give the key up.
        caller::require(&self.member.client.view(), Need::Read(&candidates))?;
        let lease = self.lease_or_new(lease).await?;
        let suffix = format!("/{}{:x}", if lease.0 < 0 { "-" } else { "" }, lease.0.unsigned_abs());
        let key = Bytes::from([name, suffix.as_bytes()].concat());
        let put = Command::Put(Put { lease, prev_kv: true, ..Put::new(key.clone(), value) });
        let (service, unsettled) = (Arc::clone(self), self.unsettled.subscribe());
        // The task outlives a call that is cancelled during the write, and then drops the candidate.
        let write = tokio::spawn(caller::inherit(async move {
            let response = service.member.submit(&put).await.map_err(as_in_etcd)?;
            drop(memory);
            let Outcome::Store(kv::Outcome::Put(outcome)) = response.outcome else {
                unreachable!("unexpected outcome of a put: {:?}", response.outcome)
            };
            let written = response.revision;
            let created = outcome.prev_kv.map_or(written, |kv| kv.record.create_revision);
            Ok(Candidate {
                service,
                caller: caller::current(),
                candidates,
                key,
                lease,
                created,
                written,
                gives_up: created == written,
                unsettled,
            })
        }));
        write.await.map_err(|_| errors::stopped())?
    }
}

impl Candidate {
    /// Waits until no earlier candidate is left, and returns a revision at which this key was the first. Returns `None`
    /// as soon as the key is gone.
    pub(super) async fn turn(&mut self, share: &Share) -> Result<Option<Revision>, Status> {
        let (client, created) = (&self.service.member.client, self.created);
        let mut view = match client.view_after(self.written).await {
            Some(view) => view,
            None => client.read().await.map_err(errors::failed)?,
        };
        let mut has_waited = false;
        while self.is_in(&view)? {
            let revision = view.position().revision;
            let distance = move |other: Revision| (other < created).then(|| created.0 - other.0);
            let Some(KeyValue { key, .. }) = lowest(view, &self.candidates, share, distance).await? else {
                if !has_waited {
                    return Ok(Some(revision));
                }
                // The view may be stale, and the lease may have ended since.
                let view = client.read().await.map_err(errors::failed)?;
                return Ok(self.is_in(&view)?.then(|| view.position().revision));
            };
            (has_waited, self.gives_up) = (true, true);
            let deletes = [key.as_slice().into(), self.key.clone()].map(|key| {
                let mut create = watcher(KeyRange::One(key), revision);
                create.selector.no_put = true;
                create
            });
            self.service.watches.first_event(deletes.into()).await?;
            view = client.view();
        }
        self.gives_up = false;
        Ok(None)
    }

    /// Leaves the key to the client.
    pub(super) fn keep(mut self) {
        self.gives_up = false;
    }

    fn is_in(&self, view: &SharedEngine) -> Result<bool, Status> {
        Ok(view.get(&self.key)?.is_some_and(|kv| kv.record.create_revision == self.created))
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        // Without a runtime the process is ending. The key then goes with its lease.
        let (true, Ok(runtime)) = (self.gives_up, tokio::runtime::Handle::try_current()) else { return };
        let (key, written) = (KeyRange::One(self.key.clone()), self.written.0.cast_signed());
        let delete = guarded(key.clone(), Target::ModRevision(written), Op::Delete(Delete::new(key)));
        let (member, caller, unsettled) =
            (Arc::clone(&self.service.member), Arc::clone(&self.caller), self.unsettled.clone());
        runtime.spawn(async move {
            // The key blocks later candidates as long as its lease lives, and the delete is safe to repeat.
            while member.client.submit(&delete, &caller).await.is_err() && !*member.closing.borrow() {
                sleep(member.client.timeouts().election).await;
            }
            drop(unsettled);
        });
    }
}
