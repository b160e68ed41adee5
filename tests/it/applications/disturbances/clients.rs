//! The long-lived clients, and the work by which each one shows that it has survived.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::Client::*;
use super::members::Members;
use crate::kit::{Process, eventually};

/// The seconds that a lease lasts. `etcdctl elect` has no flag for it.
pub(super) const LEASE_TTL: u64 = 60;

/// A client that does not do its work within this time is lost.
const SILENCE: Duration = Duration::from_secs(90);

/// The key that the watchers watch.
pub(super) const KEY: &str = "/key";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    Watch,
    KeepAlive,
    LockHolder,
    LockWaiter,
    Leader,
    Candidate,
    Observer,
    GatewayWatch,
    GatewayLock,
    /// Any of the short-lived clients of a burst.
    Writer,
}

/// The clients that did not survive, with their last errors.
pub(super) type Losses = BTreeMap<Client, String>;

#[derive(Default)]
pub(super) struct Clients {
    running: BTreeMap<Client, Process>,
    pub(super) lost: Losses,
    /// The revision of the last write that the watchers have reported.
    pub(super) revision: i64,
}

/// The values of a field in the output of `--write-out fields`.
fn field(lines: &[String], name: &str) -> Vec<i64> {
    let prefix = format!("\"{name}\" : ");
    lines.iter().filter_map(|line| line.strip_prefix(&prefix)?.parse().ok()).collect()
}

/// Writes a value that needs several HTTP/2 frames. Returns its revision.
fn write(members: &Members) -> i64 {
    field(&members.as_root(&format!("put -w fields {KEY} {}", "v".repeat(100_000))), "Revision")[0]
}

impl Clients {
    /// Starts all clients, and waits until each one is at work.
    pub(super) fn start(members: &Members) -> Clients {
        let mut clients = Clients { revision: write(members), ..Clients::default() };
        let lease = field(&members.as_root(&format!("lease grant -w fields {LEASE_TTL}")), "ID")[0];
        let lock = format!("lock --ttl {LEASE_TTL} /queue/lock");
        clients.running.extend([
            (KeepAlive, members.etcdctl(&format!("lease keep-alive -w fields {lease:x}"))),
            (LockHolder, members.etcdctl(&lock)),
            (Leader, members.etcdctl("elect /queue/election first")),
            (Observer, members.etcdctl("elect --listen /queue/election")),
            (GatewayLock, members.etcd3gw(&format!("lock {LEASE_TTL}"))),
        ]);
        clients.start_watcher(Watch, members);
        clients.start_watcher(GatewayWatch, members);
        for client in Vec::from_iter(clients.running.keys().copied()) {
            clients.expect(client, "start", |process| !process.lines().is_empty());
        }
        clients.running.insert(LockWaiter, members.etcdctl(&lock));
        clients.running.insert(Candidate, members.etcdctl("elect /queue/election second"));
        eventually("both queues", || {
            let count = field(&members.as_root("get -w fields --prefix /queue/"), "Count");
            if count == [4] { Ok(()) } else { Err(format!("{count:?} keys")) }
        });
        clients
    }

    /// Starts a watcher where its predecessor has stopped.
    pub(super) fn start_watcher(&mut self, watcher: Client, members: &Members) {
        let process = match watcher {
            Watch => members.etcdctl(&format!("watch -w fields --rev {} {KEY}", self.revision)),
            _ => members.etcd3gw(&format!("watch {KEY} {}", self.revision)),
        };
        if !self.lost.contains_key(&watcher) {
            self.running.insert(watcher, process);
        }
    }

    /// Waits until a client has done something. It is lost if it exits or stays silent instead.
    pub(super) fn expect(&mut self, client: Client, goal: &str, is_done: impl Fn(&mut Process) -> bool) {
        let Some(process) = self.running.get_mut(&client) else { return };
        let started = Instant::now();
        let has_survived = eventually(goal, || {
            let is_over = process.status().is_some() || started.elapsed() > SILENCE;
            Some(is_done(process)).filter(|is_done| *is_done || is_over).ok_or_else(String::new)
        });
        if !has_survived {
            let errors = process.errors();
            let last = Vec::from_iter(errors.lines().rev().take(3));
            self.lost.insert(client, format!("did not {goal}; status {:?}; {last:?}", process.status()));
            self.running.remove(&client);
        }
    }

    /// Each watcher reports all writes once and in order, and no client has exited.
    pub(super) fn check(&mut self, members: &Members, when: &str) {
        let revision = write(members);
        for watcher in [Watch, GatewayWatch] {
            self.expect(watcher, &format!("report every write {when}"), |process| {
                let lines = process.lines();
                field(&lines, "ModRevision").contains(&revision)
                    && field(&lines, "Version").windows(2).all(|pair| pair[0] + 1 == pair[1])
            });
        }
        self.revision = revision;
        for client in Vec::from_iter(self.running.keys().copied()) {
            self.expect(client, &format!("run {when}"), |process| process.status().is_none());
        }
    }

    /// Waits for the next renewal of the clients that report theirs.
    pub(super) fn await_renewals(&mut self) {
        let renewals =
            |process: &Process| field(&process.lines(), "TTL").iter().filter(|ttl| **ttl > 0).count();
        for client in [KeepAlive, GatewayLock] {
            let before = self.running.get(&client).map_or(0, renewals);
            self.expect(client, "renew its lease", |process| renewals(process) > before);
        }
    }

    /// The lock and the leadership pass to the waiting clients now, and have not done so before.
    pub(super) fn hand_over(&mut self) {
        for (holder, waiter) in [(LockHolder, LockWaiter), (Leader, Candidate)] {
            self.expect(waiter, "wait for its turn", |process| process.lines().is_empty());
            self.expect(holder, "hold on", |process| process.status().is_none());
            self.running.get(&holder).into_iter().for_each(Process::interrupt);
            self.expect(holder, "release", |process| process.status().is_some_and(|status| status.success()));
            self.expect(waiter, "take over", |process| !process.lines().is_empty());
        }
        self.expect(Observer, "report the new leader", |process| {
            process.lines().iter().any(|line| line == "second")
        });
    }
}
