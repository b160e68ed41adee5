//! The cluster from which a search starts: three servers under an elected leader, at the latest feature level.

use std::collections::VecDeque;
use std::sync::Arc;

use dkv::machine::Level;
use dkv::raft::{NodeId, Timer};
use dkv::sim::servers::{Message, Release, Settings};

use super::bugs::ServerBug;
use super::requests::{Request, accounts};
use super::server::{Packet, Server, Setup, position, timeouts};
use crate::actors::{Event, Process};

const MEMBERS: u64 = 3;

/// The heartbeats at the end of the setup, whose answers from the last member are lost.
///
/// A leader keeps its log for a follower that it has heard within two election timeouts. After these heartbeats it
/// purges at once if that member is cut off, so a search need not spend its clock steps on the wait. They also leave a
/// lease of one second with one heartbeat interval to live.
const SILENT_HEARTBEATS: usize = 8;

/// What the cluster holds at the start, and what its clients propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Workload {
    /// A key has a lease that ends at the leader's next heartbeat. Clients compact the history and renew the lease.
    Lease,
    /// A user may write a key. The user does so through a follower, and root revokes the permission.
    Auth,
    /// All members are on disk, and clients put a key.
    Copy,
}

impl Workload {
    /// All workloads.
    pub const ALL: [Workload; 3] = [Workload::Lease, Workload::Auth, Workload::Copy];

    /// Every member takes a snapshot and purges its log after the first entry that follows the setup.
    pub(super) fn setup(self, bug: Option<ServerBug>) -> Setup {
        let mut settings = Settings::new(MEMBERS);
        settings.timeouts = timeouts();
        settings.release = Release::Latest;
        if self == Workload::Copy {
            settings.on_disk = settings.initial_members().collect();
            settings.rows_per_piece = 4;
        }

        // A trial run of the setup counts its entries.
        settings.snapshots.every_entries = self.servers(&settings, bug)[0].applied().0 + 1;
        let requests: &[Request] = match self {
            Workload::Lease => &[Request::Compact, Request::Renew],
            Workload::Auth => &[Request::PutAsUser, Request::RevokePermission],
            Workload::Copy => &[],
        };
        Setup { servers: self.servers(&settings, bug).into(), requests }
    }

    fn first_requests(self) -> Vec<Request> {
        match self {
            Workload::Lease => vec![Request::Put(0), Request::Grant, Request::Attach],
            Workload::Auth => (0..).map(Request::Account).take(accounts().len()).collect(),
            Workload::Copy => vec![Request::Put(0)],
        }
    }

    /// Runs the setup: a new cluster, the workload's first requests, and the silent heartbeats.
    fn servers(self, settings: &Settings, bug: Option<ServerBug>) -> Vec<Server> {
        let mut cluster = Cluster::default();
        for id in settings.initial_members() {
            let (server, sent) = Server::new(id, Arc::new(settings.clone()), bug);
            cluster.servers.push(server);
            cluster.in_flight.extend(sent);
        }
        cluster.deliver_all();
        assert_eq!(cluster.servers[0].meta().level, Level::LATEST, "a new cluster raises its level at once");
        for request in self.first_requests() {
            cluster.step(0, &Event::Propose(request));
            cluster.deliver_all();
        }
        cluster.heartbeat();
        cluster.silent = Some(NodeId(MEMBERS));
        for _ in 0..SILENT_HEARTBEATS {
            cluster.heartbeat();
        }
        cluster.servers
    }
}

/// Servers whose messages arrive in the order in which they were sent.
#[derive(Default)]
struct Cluster {
    servers: Vec<Server>,
    in_flight: VecDeque<Message>,
    /// The member whose messages are lost.
    silent: Option<NodeId>,
}

impl Cluster {
    fn step(&mut self, at: usize, event: &Event<Server>) {
        for message in self.servers[at].step(event) {
            let (from, _) = message.link();
            if Some(from) != self.silent {
                self.in_flight.push_back(message);
            }
        }
    }

    fn deliver_all(&mut self) {
        while let Some(message) = self.in_flight.pop_front() {
            let (_, to) = message.link();
            self.step(position(to), &Event::Packet(Packet(message).into()));
        }
    }

    /// Advances all clocks by one heartbeat interval.
    fn heartbeat(&mut self) {
        for at in 0..self.servers.len() {
            self.step(at, &Event::Timeout(Timer::Heartbeat));
        }
        self.deliver_all();
    }
}
