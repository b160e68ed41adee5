//! No request stops or hangs a member.
//!
//! A round starts a cluster, and sends a generated request to every route, several times over. Every request must end.
//! The members must live, log no panic, serve a write and a read, and start again after a kill.
//!
//! | module | job |
//! |---|---|
//! | `routes` | lists the HTTP routes and the metadata |
//! | `draw` | draws a request for a route |
//! | `request` | sends it |
//! | `state` | prepares the keys, leases, users and links to which requests refer |
//!
//! Left out: TLS, a takeover that has started, and the removal of a running member from a larger cluster.

mod draw;
mod request;
mod routes;
mod state;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use dkv::cluster::random::Random;
use dkv::codec::crc32c;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use self::draw::{Drawer, Route};
use self::request::{Client, Request, Response};
use self::state::Addresses;
use crate::kit::generated::{rounds, seed};
use crate::kit::{Cluster, Member, TIMEOUT, await_cluster, eventually_async, gateway};

/// How often a round goes through all routes. The first pass is tame.
const PASSES: usize = 6;

/// A request that takes longer goes on beside the next ones.
const TURN: Duration = Duration::from_millis(100);

/// A failure prints this many of the latest requests.
const REMEMBERED: usize = 8;

/// In a cluster of several, these methods rightly stop a member or cut it off.
const EXPELLING: &[&str] = &["MemberRemove", "MemberUpdate"];

#[derive(Clone, Copy, Debug)]
struct Setup {
    size: usize,
    flags: &'static str,
    has_auth: bool,
}

/// A request that has been sent. Its response is `None` if the connection has ended first.
struct Sent {
    route: String,
    is_tame: bool,
    request: Arc<Request>,
    response: JoinHandle<Option<Response>>,
}

/// The routes that have answered, each with whether it has ever succeeded.
type Tally = BTreeMap<String, bool>;

struct Round<'a> {
    setup: Setup,
    seed: u64,
    cluster: Cluster,
    addresses: Addresses,
    root: Client,
    drawer: Drawer,
    unfinished: Vec<Sent>,
    latest: VecDeque<Arc<Request>>,
    tally: &'a mut Tally,
}

impl Drop for Round<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the latest requests, oldest first:");
            self.latest.iter().for_each(|request| eprintln!("{request}"));
            eprintln!("repeat this round with DKV_SEED={}", self.seed);
        }
    }
}

impl Round<'_> {
    async fn run(&mut self, routes: &[Route]) {
        for pass in 0..PASSES {
            self.drawer.is_tame = pass == 0;
            self.readmit().await;
            self.furnish().await;
            let mut left = routes.to_vec();
            while !left.is_empty() {
                let at = self.drawer.generator.random.below(left.len() as u64);
                self.send(&left.swap_remove(at as usize)).await;
            }
        }
        self.readmit().await;
        self.await_unfinished().await;
        self.write_and_read("MQ==").await;
        self.assert_alive();
        self.restart().await;
        self.assert_value("MQ==").await;
        self.write_and_read("Mg==").await;
        self.assert_alive();
    }

    /// Undoes what keeps clients out. Unfinished requests may interfere, so an attempt may fail.
    async fn readmit(&mut self) {
        eventually_async("a cluster that admits root", async || {
            self.assert_alive();
            if self.setup.has_auth {
                self.drawer.tokens = state::log_in(&mut self.root).await?;
            }
            state::remove_limits(&self.root).await
        })
        .await;
    }

    async fn furnish(&mut self) {
        let seed = self.drawer.generator.random.next_u64();
        eventually_async("a cluster that takes changes", async || {
            self.assert_alive();
            // The later requests must not depend on the number of attempts.
            self.drawer.generator.random = Random::new(seed.wrapping_add(1));
            state::remove_limits(&self.root).await?;
            state::furnish(&self.root, &self.addresses, &mut self.drawer.generator).await
        })
        .await;
        self.drawer.generator.random = Random::new(seed);
    }

    async fn send(&mut self, route: &Route) {
        let request = Arc::new(self.drawer.request(route));
        let at = self.drawer.generator.random.below(self.setup.size as u64);
        let address = self.cluster.member(at as usize).address.clone();
        self.latest.push_back(Arc::clone(&request));
        if self.latest.len() > REMEMBERED {
            self.latest.pop_front();
        }

        // The rest of the pass would test no permissions, or could not show that each route can succeed.
        let needs_undoing =
            route.calls(&["AuthDisable"]) || (self.drawer.is_tame && route.calls(&["SetRate"]));
        if self.drawer.dares(30) && !needs_undoing {
            // The client gives up at once.
            drop(timeout(Duration::from_millis(1), request.send(&address)).await);
            return;
        }
        let shared = Arc::clone(&request);
        let response = tokio::spawn(async move { shared.send(&address).await.ok() });
        let mut sent = Sent { route: route.path(), is_tame: self.drawer.is_tame, request, response };
        if needs_undoing {
            self.await_end(&mut sent).await;
            self.readmit().await;
        } else if !self.ends_within(TURN, &mut sent).await {
            self.unfinished.push(sent);
        }
        self.assert_running();
    }

    async fn ends_within(&mut self, limit: Duration, sent: &mut Sent) -> bool {
        let Ok(joined) = timeout(limit, &mut sent.response).await else { return false };
        if let Some(response) = joined.expect("the client does not panic") {
            assert!(!(sent.is_tame && response.is_unrouted()), "{} has no handler", sent.route);
            *self.tally.entry(sent.route.clone()).or_default() |= response.is_success();
        }
        true
    }

    async fn await_end(&mut self, sent: &mut Sent) {
        assert!(self.ends_within(TIMEOUT, sent).await, "this request does not end: {}", sent.request);
    }

    async fn await_unfinished(&mut self) {
        for mut sent in std::mem::take(&mut self.unfinished) {
            self.await_end(&mut sent).await;
        }
        self.readmit().await;
    }

    fn assert_running(&mut self) {
        for member in self.cluster.members.iter_mut().flatten() {
            assert_eq!(member.process.status(), None, "the member at {} has ended", member.address);
        }
    }

    fn assert_alive(&mut self) {
        self.assert_running();
        for name in ["a", "b", "c"] {
            let log = self.cluster.dkv.log(name);
            assert_eq!(log.lines().find(|line| line.contains("panic")), None, "in the log of {name}");
        }
    }

    async fn restart(&mut self) {
        self.cluster.members.clear();
        self.cluster.members = (0..self.setup.size).map(|at| Some(self.cluster.serve(at))).collect();
        await_cluster(self.cluster.members.iter().flatten());
        self.root = Client::new(&self.cluster.member(0).address);
        self.readmit().await;
    }

    /// The requests may have begun an election or a move of slots, so an attempt may fail.
    async fn write_and_read(&self, value: &str) {
        let put =
            async || self.root.call("etcdserverpb.KV/Put", json!({ "key": "eg==", "value": value })).await;
        eventually_async("a write", put).await;
        self.assert_value(value).await;
    }

    async fn assert_value(&self, value: &str) {
        let range = async || self.root.call("etcdserverpb.KV/Range", json!({ "key": "eg==" })).await;
        assert_eq!(eventually_async("a read", range).await["kvs"][0]["value"], value);
    }
}

async fn run_round(setup: Setup, seed: u64, routes: &[Route], tally: &mut Tally) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let closing = listener.local_addr().expect("the socket is bound").to_string();
    let mut closer = JoinSet::<()>::new();
    closer.spawn(async move {
        loop {
            drop(listener.accept().await);
        }
    });
    let other = Member::in_memory("");
    let tag = crc32c(format!("{setup:?}").as_bytes());
    let cluster = Cluster::start(&format!("generated-{tag:x}"), setup.size, setup.flags);
    if setup.has_auth {
        gateway::enable(cluster.member(0));
    }
    let mut round = Round {
        setup,
        seed,
        addresses: Addresses { closing, other: other.address.clone() },
        root: Client::new(&cluster.member(0).address),
        cluster,
        // Each setup gets other requests.
        drawer: Drawer::new(seed ^ (u64::from(tag) << 32)),
        unfinished: Vec::new(),
        latest: VecDeque::new(),
        tally,
    };
    round.run(routes).await;
}

async fn check(setup: Setup) {
    let mut routes = Route::all();
    routes.retain(|route| setup.size == 1 || !route.calls(EXPELLING));
    let mut tally = Tally::new();
    for round in 0..rounds(1) {
        run_round(setup, seed().wrapping_add(round), &routes, &mut tally).await;
    }

    let paths = BTreeSet::from_iter(routes.iter().map(Route::path));
    let silent = Vec::from_iter(paths.iter().filter(|path| !tally.contains_key(*path)));
    assert!(silent.is_empty(), "these routes have never answered: {silent:?}");
    let refused = Vec::from_iter(paths.iter().filter(|path| !tally[*path]));
    println!("{} of {} routes have never succeeded: {refused:?}", refused.len(), paths.len());
    // A sharded cluster has no leases, locks, elections or links.
    let percent_max = if setup.flags.contains("--shards") { 50 } else { 30 };
    assert!(refused.len() * 100 <= paths.len() * percent_max, "too few requests get past the validation");
}

#[tokio::test]
#[ignore = "gate"]
async fn in_memory() {
    check(Setup { size: 1, flags: "--engine memory", has_auth: false }).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn in_memory_with_users() {
    check(Setup { size: 1, flags: "--engine memory", has_auth: true }).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn on_redb() {
    check(Setup { size: 1, flags: "--engine redb", has_auth: false }).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn on_redb_with_users() {
    check(Setup { size: 1, flags: "--engine redb", has_auth: true }).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn on_fjall() {
    check(Setup { size: 1, flags: "--engine fjall", has_auth: false }).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn on_fjall_with_users() {
    check(Setup { size: 1, flags: "--engine fjall", has_auth: true }).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn with_shards() {
    check(Setup { size: 1, flags: "--shards 2", has_auth: false }).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn on_three_members_with_users() {
    check(Setup { size: 3, flags: "", has_auth: true }).await;
}

#[tokio::test]
#[ignore = "nightly"]
async fn on_three_members_with_shards_and_users() {
    check(Setup { size: 3, flags: "--shards 2 --engine redb", has_auth: true }).await;
}
