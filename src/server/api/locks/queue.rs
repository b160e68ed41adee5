//! Drives a [`Candidate`] for a lock or an election.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Status;

use super::{FEATURE, LockService, as_in_etcd};
use crate::core::auth::{Caller, Need, Shipped, permits};
use crate::core::kv::{KeyRange, LeaseId, Revision, View};
use crate::core::machine::lock::{self, Candidate, Next};
use crate::server::api::errors;
use crate::server::api::errors::takeover::{require_serving, timed_out};
use crate::server::api::grpc::budget::{Held, Share};
use crate::server::api::grpc::walk::Walk;
use crate::server::api::member::caller::{self, HeldKeys};
use crate::server::node::SharedEngine;
use crate::server::proto::LeaseGrantRequest;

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
    Ok(lock::candidates(name))
}

/// A call that has written its key. Dropping it gives the key up.
pub(super) struct Call {
    service: Arc<LockService>,
    caller: Arc<Caller>,
    pub(super) candidate: Candidate,
    pub(super) lease: LeaseId,
    /// Whether the key is the client's.
    is_kept: bool,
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

    /// Writes a candidate's key. The request's `memory` is then freed.
    pub(super) async fn join(
        self: &Arc<Self>,
        name: &[u8],
        lease: i64,
        value: Vec<u8>,
        memory: Held,
    ) -> Result<Call, Status> {
        let candidates = candidates(name)?;
        self.member.require_history(FEATURE).await?;
        // Without this permission the call could write its key, and then neither wait nor give the key up.
        caller::require(&self.member.client.view(), Need::Read(&candidates))?;
        let lease = self.lease_or_new(lease).await?;
        let put = lock::join(name, lease, value.into());
        let name = name.to_vec();
        let service = Arc::clone(self);
        let unsettled = self.unsettled.subscribe();
        // The task outlives a call that is cancelled during the write, and then gives the key up.
        let write = tokio::spawn(caller::inherit(async move {
            let response = service.member.submit(&put).await.map_err(as_in_etcd)?;
            drop(memory);
            let candidate = Candidate::joined(&name, lease, response);
            Ok::<_, Status>(Call {
                service,
                caller: caller::current(),
                candidate,
                lease,
                is_kept: false,
                unsettled,
            })
        }));
        let call = write.await.map_err(|_| errors::stopped())??;
        caller::hold(HeldKeys { read: candidates, written: Some(call.candidate.key.clone()) })?;
        Ok(call)
    }
}

impl Call {
    /// Waits until no earlier candidate is left, and returns a revision at which this key was the first. Returns `None`
    /// as soon as the key is gone.
    pub(super) async fn turn(&mut self, share: &Share) -> Result<Option<Revision>, Status> {
        let service = Arc::clone(&self.service);
        let mut view = match service.member.client.view_after(self.candidate.written).await {
            Some(view) => view,
            None => service.member.read_keys().await?,
        };
        // During a takeover, etcd has named that revision. A faulty or restored etcd may never reach it.
        if view.position().revision < self.candidate.written {
            return Err(timed_out());
        }
        loop {
            view = match self.step(view, share).await? {
                Next::Watch(watchers) => {
                    service.watches.first_event(watchers).await?;
                    service.member.client.view()
                }
                Next::Read => service.member.read_keys().await?,
                Next::Acquired(revision) => return Ok(Some(revision)),
                Next::Expired => return Ok(None),
            };
        }
    }

    /// Consumes the view, because a waiting call must not keep replaced values alive.
    async fn step(&mut self, view: SharedEngine, share: &Share) -> Result<Next, Status> {
        let candidate = self.candidate.clone();
        let caller = caller::current();
        let step = move |view: &Walk<'_>| {
            require_serving(view)?;
            let mut candidate = candidate.clone();
            if candidate.reads_candidates(view)? {
                permits::<Shipped>(view, &caller, Need::Read(&candidate.candidates))?;
            }
            Ok((candidate.step(view)?, candidate))
        };
        let (next, candidate) = share.walk(&view, true, step).await?;
        self.candidate = candidate;
        Ok(next)
    }

    /// Leaves the key to the client.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let delete = if self.is_kept { None } else { self.candidate.give_up() };
        // Without a runtime the process is ending. The key then goes with its lease.
        let (Some(delete), Ok(runtime)) = (delete, tokio::runtime::Handle::try_current()) else { return };
        let member = Arc::clone(&self.service.member);
        let caller = Arc::clone(&self.caller);
        let unsettled = self.unsettled.clone();
        runtime.spawn(async move {
            while member.submit_as(&delete, &caller).await.is_err() && !*member.closing.borrow() {
                sleep(member.client.timeouts().election).await;
            }
            drop(unsettled);
        });
    }
}
