//! The target's copies of the source's leases, with the same ids and times to live.
//!
//! Only the source decides when a lease ends. The import keeps every copy alive, and the deletes arrive through the watch.
//! Grants have no events, so an id may have been granted again with another time to live. That is corrected at the end.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::batch::Batch;
use super::cluster::{CONCURRENT_CALLS, Cluster, Ttls};
use super::{Error, Import};
use crate::server::client::ClientError;
use crate::server::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, method,
};

/// The time to live of a copy whose original has already ended. Its keys expire even if the import stops before their
/// deletes arrive.
const ENDED_TTL_SECONDS: i64 = 10;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// When each lease of the target is to be renewed.
pub(super) struct Leases(RefCell<BTreeMap<i64, Instant>>);

fn next_renewal(ttl_seconds: i64) -> Instant {
    Instant::now() + (Duration::from_secs(ttl_seconds.unsigned_abs()) / 4).min(RENEWAL_INTERVAL_MAX)
}

async fn look_up(cluster: &mut Cluster<'_>, id: i64, keys: bool) -> Result<LeaseTimeToLiveResponse, Error> {
    cluster.call(method::lease::LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest { id, keys }).await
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
        self.grant(id, if granted > 0 { granted } else { ENDED_TTL_SECONDS }, target).await
    }

    async fn grant(&self, id: i64, ttl: i64, target: &mut Cluster<'_>) -> Result<(), Error> {
        let result = target.call(method::lease::LEASE_GRANT, LeaseGrantRequest { ttl, id }).await;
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
                self.revoke(id, target).await?;
            }
        }
        Ok(())
    }

    async fn revoke(&self, id: i64, target: &mut Cluster<'_>) -> Result<(), Error> {
        self.0.borrow_mut().remove(&id);
        let result = target.call(method::lease::LEASE_REVOKE, LeaseRevokeRequest { id }).await;
        accepting::<LeaseRevokeResponse>("etcdserver: requested lease not found", result)
    }

    /// Renews the leases until the target fails for good.
    pub(super) async fn keep_alive(&self, mut target: Cluster<'_>) -> Error {
        loop {
            let now = Instant::now();
            let due = Vec::from_iter(self.0.borrow().iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id));
            for ids in due.chunks(CONCURRENT_CALLS) {
                match target.renew(ids).await {
                    Ok(ttls) => ids.iter().for_each(|id| self.renewed(*id, ttls.get(id).copied(), now)),
                    Err(error) => return error,
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Takes the result of a renewal that was due at `due`, unless the lease has been replaced since.
    fn renewed(&self, id: i64, ttl_seconds: Option<i64>, due: Instant) {
        let mut leases = self.0.borrow_mut();
        if leases.get(&id).is_some_and(|at| *at <= due) {
            match ttl_seconds {
                Some(ttl_seconds) => leases.insert(id, next_renewal(ttl_seconds)),
                None => leases.remove(&id),
            };
        }
    }
}

impl Import<'_> {
    /// Replaces each copy that is missing, or has another time to live than its original. Returns the originals.
    pub(super) async fn correct_leases(&mut self) -> Result<Ttls, Error> {
        let ids = Vec::from_iter(self.source.leases().await?);
        let (wanted, present) =
            tokio::try_join!(self.source.granted_ttls(&ids), self.target.granted_ttls(&ids))?;
        for (&id, &ttl) in wanted.iter().filter(|(id, ttl)| present.get(id) != Some(ttl)) {
            // The revoke would delete the keys.
            let keys = look_up(&mut self.target, id, true).await?.keys;
            self.attach(&keys, 0).await?;
            self.leases.revoke(id, &mut self.target).await?;
            self.leases.grant(id, ttl, &mut self.target).await?;
            self.attach(&keys, id).await?;
        }
        Ok(wanted)
    }

    async fn attach(&mut self, keys: &[Vec<u8>], lease: i64) -> Result<(), Error> {
        let mut batch = Batch::default();
        for key in keys {
            let (value, _) = self.target.get(key).await?.ok_or(Error::TargetChanged)?;
            self.add(&mut batch, vec![(key.clone(), Some((value, lease)))]).await?;
        }
        self.write(batch).await
    }

    /// Gives the target's leases their whole time, and compares them with the originals. Returns their number, and how
    /// many of them the target has raised to its least time to live.
    pub(super) async fn verify_leases(&mut self, wanted: &Ttls) -> Result<(usize, usize), Error> {
        let ids = Vec::from_iter(self.target.leases().await?);
        let present = self.target.renew(&ids).await?;
        let has_foreign =
            present.keys().any(|id| !wanted.contains_key(id) && !self.leases.0.borrow().contains_key(id));
        if has_foreign || wanted.iter().any(|(id, ttl)| present.get(id) < Some(ttl)) {
            return Err(Error::TargetChanged);
        }
        Ok((present.len(), wanted.iter().filter(|(id, ttl)| present.get(id) > Some(ttl)).count()))
    }
}
