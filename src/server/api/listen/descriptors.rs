//! Divides the file descriptors of the process, and so limits the connections.
//!
//! The limit on clients leaves descriptors for the disk, the peers and the metrics ports.
//!
//! Left out: limits per client address. One client can hold all connections.

use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Service;
use crate::server::api::router::Router;
use crate::server::tls::refusals::Ends;

/// More connections are closed at once, whatever the memory and the open-file limit are.
const CONNECTIONS_MAX: u64 = 20_000;

/// Descriptors that clients cannot use: a quarter for the metrics ports, the rest for the disk and the peers.
const RESERVED_DESCRIPTORS: u64 = 256;

/// The part of that reserve which is for Raft groups. What they need beyond it is taken from the clients.
const RESERVED_FOR_GROUPS: u64 = 32;

/// Clients get this many connections even if the groups might need all descriptors.
const CONNECTIONS_MIN: u64 = 32;

/// The connection limits of a member. Metrics ports have their own, so that clients cannot lock out probes.
pub(super) struct Limits {
    /// Each open connection holds one of [`CONNECTIONS_MAX`] permits.
    clients: Arc<Semaphore>,
    metrics: Arc<Semaphore>,
    open_files: u64,
    /// The descriptors that clients and groups share.
    unreserved: u64,
    metrics_max: u64,
}

/// Raises the open-file limit as far as the system allows, and returns it.
pub(super) fn raise_descriptor_limit() -> u64 {
    let (current, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 1024));
    if setrlimit(Resource::RLIMIT_NOFILE, most, most).is_ok() { most } else { current }
}

impl Limits {
    /// Divides the open-file limit.
    pub(super) fn of_process(worker_descriptors: u64) -> Limits {
        let open_files = raise_descriptor_limit();
        let reserved = RESERVED_DESCRIPTORS.min(open_files.div_ceil(2));
        // An eighth of the reserve is for the workers. The rest of their descriptors is taken from the clients.
        let unreserved = open_files - reserved - worker_descriptors.saturating_sub(reserved / 8);
        let permits = || Arc::new(Semaphore::new(CONNECTIONS_MAX as usize));
        Limits { clients: permits(), metrics: permits(), open_files, unreserved, metrics_max: reserved / 4 }
    }

    /// The number of open client connections.
    pub(super) fn open_clients(&self) -> u64 {
        CONNECTIONS_MAX - self.clients.available_permits() as u64
    }

    /// Waits until no connection is open.
    pub(super) async fn all_closed(&self) {
        for permits in [&self.clients, &self.metrics] {
            drop(permits.acquire_many(CONNECTIONS_MAX as u32).await);
        }
    }

    /// The limit on client connections. It follows the groups that this member runs or is about to start.
    fn clients_max(&self, Router { member, backend, .. }: &Router) -> u64 {
        let Limits { open_files, unreserved, .. } = self;
        let engine = member.client.engine();
        let mut needed = engine.descriptors(*open_files);
        if let Some(shards) = backend.shards() {
            let running = shards.replicas();
            let own = member.client.raft_status().id;
            let listed = shards.map().map_or(0, |map| map.groups_at(own).count()) as u64;
            let starting = listed.saturating_sub(running.len() as u64);
            needed += running.values().map(|client| client.engine().descriptors(*open_files)).sum::<u64>();
            needed += starting * engine.shared_among(listed.max(1)).descriptors(*open_files);
        }
        let left = unreserved.saturating_sub(needed.saturating_sub(RESERVED_FOR_GROUPS));
        left.clamp(
            CONNECTIONS_MIN.min(*unreserved),
            member.client.memory().connections().min(CONNECTIONS_MAX),
        )
    }

    /// Returns a permit for a new connection, or reports that there is none.
    pub(super) fn admit(
        &self,
        router: &Router,
        service: Service,
        ends: Option<Ends>,
    ) -> Option<OwnedSemaphorePermit> {
        let (permits, max, kind) = match service {
            Service::Watching => (&self.metrics, self.metrics_max, "metrics"),
            _ => (&self.clients, self.clients_max(router), "client"),
        };
        let permit = Arc::clone(permits).try_acquire_owned().ok();
        let permit = permit.filter(|_| CONNECTIONS_MAX - permits.available_permits() as u64 <= max);
        if permit.is_none() {
            let remedy = match (service, max) {
                (Service::Watching, _) => "Look for a probe or scraper that leaks connections",
                (_, CONNECTIONS_MAX) => {
                    "Spread the clients over more members, or look for a client that leaks connections"
                }
                _ if max == router.member.client.memory().connections() => {
                    "Give the member more memory, or look for a client that leaks connections"
                }
                _ => "Raise the open-file limit (ulimit -n), or look for a client that leaks connections",
            };
            let cause = format_args!("the limit of {max} {kind} connections is reached");
            router.intake.calls.closures.report_rejection(ends, &cause, remedy);
        }
        permit
    }
}
