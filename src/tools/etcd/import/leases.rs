//! The target's copies of the source's leases, with the same ids and times to live.
//!
//! Only the source decides when a lease ends. The import keeps every copy alive, and the deletes arrive through the watch.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Error;
use super::cluster::Cluster;
use crate::api::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use crate::client::ClientError;

/// The time to live of a copy whose original has already ended. Its keys expire even if the import stops before their
/// deletes arrive.
const ENDED_TTL_SECONDS: i64 = 10;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(60);
const CONCURRENT_RENEWALS: usize = 256;

/// When each lease of the target is to be renewed.
pub(super) struct Leases(RefCell<BTreeMap<i64, Instant>>);

fn next_renewal(ttl_seconds: i64) -> Instant {
    Instant::now() + (Duration::from_secs(ttl_seconds.unsigned_abs()) / 4).min(RENEWAL_INTERVAL_MAX)
}

async fn look_up(cluster: &mut Cluster<'_>, id: i64, keys: bool) -> Result<LeaseTimeToLiveResponse, Error> {
    cluster.call("/etcdserverpb.Lease/LeaseTimeToLive", LeaseTimeToLiveRequest { id, keys }).await
}

/// Accepts the error that a call gets when an earlier attempt has taken effect.
fn accepting<T>(message: &str, result: Result<T, Error>) -> Result<(), Error> {
    match result {
        Err(Error::Client(_, ClientError::Rejected(status))) if status.message() == message => Ok(()),
        result => result.map(drop),
    }
}

impl Leases {
    pub(super) fn new(existing: BTreeSet<i64>) -> Leases {
        Leases(RefCell::new(existing.into_iter().map(|id| (id, Instant::now())).collect()))
    }

    pub(super) fn count(&self) -> usize {
        self.0.borrow().len()
    }

    /// Grants a lease at the target, unless it exists there.
    pub(super) async fn copy(
        &self,
        id: i64,
        source: &mut Cluster<'_>,
        target: &mut Cluster<'_>,
    ) -> Result<(), Error> {
        if self.0.borrow().contains_key(&id) {
            return Ok(());
        }
        let granted = look_up(source, id, false).await?.granted_ttl;
        let ttl = if granted > 0 { granted } else { ENDED_TTL_SECONDS };
        let result = target.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { ttl, id }).await;
        accepting::<LeaseGrantResponse>("etcdserver: lease already exists", result)?;
        self.0.borrow_mut().insert(id, next_renewal(ttl));
        Ok(())
    }

    /// Copies the leases that no key has named, and revokes those that have ended and lost their keys.
    pub(super) async fn reconcile(
        &self,
        source: &mut Cluster<'_>,
        target: &mut Cluster<'_>,
    ) -> Result<(), Error> {
        let wanted = source.leases().await?;
        for &id in &wanted {
            self.copy(id, source, target).await?;
        }
        let ended = Vec::from_iter(self.0.borrow().keys().copied().filter(|id| !wanted.contains(id)));
        for id in ended {
            if look_up(target, id, true).await?.keys.is_empty() {
                let result = target.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id }).await;
                accepting::<LeaseRevokeResponse>("etcdserver: requested lease not found", result)?;
                self.0.borrow_mut().remove(&id);
            }
        }
        Ok(())
    }

    /// Renews the leases until the target fails for good.
    pub(super) async fn keep_alive(&self, mut target: Cluster<'_>) -> Error {
        loop {
            let now = Instant::now();
            let due = Vec::from_iter(self.0.borrow().iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id));
            for ids in due.chunks(CONCURRENT_RENEWALS) {
                match target.renew(ids).await {
                    Ok(responses) => {
                        responses.iter().for_each(|response| self.renewed(response.id, response.ttl))
                    }
                    Err(error) => {
                        if let Err(error) = target.recover(error).await {
                            return error;
                        }
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn renewed(&self, id: i64, ttl_seconds: i64) {
        let mut leases = self.0.borrow_mut();
        if ttl_seconds > 0 {
            leases.entry(id).and_modify(|at| *at = next_renewal(ttl_seconds));
        } else {
            leases.remove(&id);
        }
    }
}
