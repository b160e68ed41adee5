//! The lease clients: each grants a lease, attaches keys, renews it a few times, and then abandons or revokes it.
//!
//! The end of a lease takes a revision that no client asked for. When the reference watcher sees it, the history gets an
//! operation that reads and deletes those keys at that revision, between the grant and that moment. So every revision
//! still has a known owner, and the linearizability check needs no exception for leases.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tonic::{Code, Streaming};

use super::observed::{Event, Lease, by_revision, lease_of, leased_key};
use super::{Cluster, call, open, receive};
use crate::lab::torture::history::Outcome;
use crate::lab::torture::requests::{is_refusal, revision};
use crate::server::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, PutRequest, PutResponse, method,
};
use crate::sim::history::{Call, Return, Step};

/// The number of lease clients.
pub(super) const CLIENTS: usize = 4;

/// How many members a client tries for one renewal.
const RENEW_ATTEMPTS: usize = 4;

pub(super) struct LeaseClient {
    /// The client's number in the history.
    pub(super) number: usize,
    pub(super) cluster: Cluster,
    /// When the faults stop. No lease lasts much longer, so that a short run stays short.
    pub(super) end: Duration,
    pub(super) stop: watch::Receiver<bool>,
    /// The stream of the last renewal, if that was answered.
    pub(super) keep_alive:
        Option<(mpsc::UnboundedSender<LeaseKeepAliveRequest>, Streaming<LeaseKeepAliveResponse>)>,
}

impl LeaseClient {
    /// Holds one lease after another until `stop` is set.
    pub(super) async fn run(mut self) {
        // The clients have consecutive numbers, so their ids differ.
        for id in (self.number as i64 + 1..).step_by(CLIENTS) {
            if !self.cluster.pause(50, 500, &mut self.stop).await {
                return;
            }
            self.hold(id).await;
        }
    }

    fn update(&self, id: i64, change: impl FnOnce(&mut Lease)) {
        self.cluster.observe(|observed| observed.leases.get_mut(&id).map(change));
    }

    /// Returns `None` if the lease is abandoned early.
    async fn hold(&mut self, id: i64) -> Option<()> {
        let ttl_ms = self.grant(id).await?.as_millis() as u64;
        for number in 0..self.cluster.random.between(1, 4) {
            self.attach(id, number).await;
        }
        for _ in 0..self.cluster.random.below(5) {
            // Some renewals race with the expiry.
            let (low, high) =
                if self.cluster.random.chance(200) { (ttl_ms, ttl_ms + 100) } else { (0, ttl_ms / 2) };
            self.cluster.pause(low, high, &mut self.stop).await.then_some(())?;
            self.renew(id).await?;
        }
        if self.cluster.random.chance(250) {
            let (_, channel) = self.cluster.connect_to_write().await?;
            let now = self.cluster.recorder.now();
            self.update(id, |lease| lease.revoked = Some(now));
            call::<_, LeaseRevokeResponse>(channel, method::lease::LEASE_REVOKE, LeaseRevokeRequest { id })
                .await
                .ok()?;
        }
        Some(())
    }

    /// Returns the granted TTL. One lease in five outlasts a tick of the replicated lease clock.
    async fn grant(&mut self, id: i64) -> Option<Duration> {
        let (_, channel) = self.cluster.connect_to_write().await?;
        let Cluster { random, recorder, .. } = &mut self.cluster;
        let seconds = if random.chance(200) { random.between(6, 14) } else { random.between(1, 3) };
        let sent = recorder.now();
        let ttl = seconds.min(self.end.saturating_sub(sent).as_secs() + 1).cast_signed();
        let granted: LeaseGrantResponse =
            call(channel, method::lease::LEASE_GRANT, LeaseGrantRequest { ttl, id }).await.ok()?;
        let ttl = Duration::from_secs(granted.ttl.max(ttl).cast_unsigned());
        let lease = Lease { ttl, renewed: sent, granted: Some(recorder.tick()), ..Lease::default() };
        self.cluster.observe(|observed| observed.leases.insert(id, lease));
        Some(ttl)
    }

    async fn attach(&mut self, id: i64, number: u64) {
        let Some((member, channel)) = self.cluster.connect_to_write().await else { return };
        let key = leased_key(id, number);
        let recorder = &self.cluster.recorder;
        self.update(id, |lease| lease.keys.push(key.clone()));
        let put = PutRequest { key: key.to_vec(), value: key.to_vec(), lease: id, ..PutRequest::default() };
        let invocation = recorder.invoke(write(vec![Step::Put(key.clone(), key)]));
        let outcome = match call::<_, PutResponse>(channel, method::kv::PUT, put).await {
            Ok(answer) => Outcome::Answered(Return {
                succeeded: true,
                revision: revision(answer.header),
                found: Vec::new(),
            }),
            Err(status) if status.code() == Code::NotFound => {
                self.cluster.end_lease(id);
                Outcome::Refused(status.message().to_owned())
            }
            Err(status) if is_refusal(&status) => Outcome::Refused(status.message().to_owned()),
            Err(status) => Outcome::Unknown(status.message().to_owned()),
        };
        recorder.complete(invocation, outcome, self.number, member, None);
    }

    /// Returns `None` if the lease has ended or no member answers.
    async fn renew(&mut self, id: i64) -> Option<()> {
        for _ in 0..RENEW_ATTEMPTS {
            let sent = self.cluster.recorder.now();
            match self.send_keep_alive(id).await {
                Some(answer) if answer.ttl > 0 => {
                    self.cluster.observe(|observed| observed.renew_lease(id, sent));
                    return Some(());
                }
                Some(_) => {
                    self.cluster.end_lease(id);
                    break;
                }
                None if *self.stop.borrow() => break,
                None => {}
            }
        }
        None
    }

    async fn send_keep_alive(&mut self, id: i64) -> Option<LeaseKeepAliveResponse> {
        let request = LeaseKeepAliveRequest { id };
        let (requests, mut responses) = match self.keep_alive.take() {
            Some(stream) => stream.0.send(request).ok().map(|()| stream)?,
            None => open(self.cluster.connect().await?.1, method::lease::LEASE_KEEP_ALIVE, request).await?,
        };
        let answer = receive(&mut responses).await?;
        self.keep_alive = Some((requests, responses));
        Some(answer)
    }
}

fn write(then: Vec<Step>) -> Call {
    Call::Write { compares: Vec::new(), then, otherwise: Vec::new() }
}

/// Records the ends of leases that these events show. The reference watcher names its member, and its events become
/// operations of the history.
pub(super) fn record_ends(cluster: &Cluster, events: &[Event], reference_member: Option<usize>) {
    for events in by_revision(events) {
        let ended = events.iter().map(|event| lease_of(&event.key).filter(|_| event.current.is_none()));
        let Some(ids) = ended.collect::<Option<BTreeSet<i64>>>() else { continue };
        ids.iter().for_each(|id| cluster.end_lease(*id));
        let Some(member) = reference_member else { continue };
        let granted = cluster.observe(|observed| {
            ids.iter().filter_map(|id| observed.leases.get_mut(id)?.granted.take()).max()
        });
        // A lease ends once. A second revision for it stays without an owner, which is a finding.
        let Some(granted) = granted else { continue };
        let steps =
            events.iter().flat_map(|event| [Step::Get(event.key.clone()), Step::Delete(event.key.clone())]);
        let found = events.iter().map(|event| (event.key.clone(), event.previous.clone())).collect();
        let answer = Return { succeeded: true, revision: Some(events[0].revision), found };
        cluster.recorder.lease_end(granted, write(steps.collect()), Some(answer), member);
    }
}

/// Records an operation of unknown outcome for each lease whose end was not seen, because the run was cut short.
pub(super) fn record_unseen_ends(cluster: &Cluster) {
    let unseen: Vec<_> = cluster.observe(|observed| {
        let leases = observed.leases.values_mut().filter(|lease| !lease.keys.is_empty());
        leases.filter_map(|lease| Some((lease.granted.take()?, lease.keys.clone()))).collect()
    });
    for (granted, keys) in unseen {
        cluster.recorder.lease_end(granted, write(keys.into_iter().map(Step::Delete).collect()), None, 0);
    }
}
