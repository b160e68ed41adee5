//! Two API servers move from etcd to dkv one at a time during a takeover, while their clients keep working.

use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::super::cluster::Cluster;
use super::super::control_plane::{Api, ControlPlane, Watch, revision};
use super::super::objects::{CONFIG_MAPS, Version, create, version, versions};
use super::kubernetes::{assert_kept, objects};
use super::succeeds;
use crate::kit::programs::{has_all, installed};
use crate::kit::{Process, Purpose, delay, eventually, parse};

/// The store serves the watches of ConfigMaps. An API server's cache serves those of Secrets.
const COLLECTIONS: [&str; 2] = [CONFIG_MAPS, SECRETS];
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

/// The duration of both leases. It is the default of Kubernetes' leader election.
const TTL: Duration = Duration::from_secs(15);

/// Without compactions, the revisions that the test reads stay readable.
const FLAGS: [&str; 1] = ["--etcd-compaction-interval=0"];

/// The pause between two rounds of the load.
const PAUSE: Duration = Duration::from_millis(100);

/// How many rounds the load completes in each stage of the move, at least.
const ROUNDS_PER_STAGE: usize = 10;

/// What the load shares with the test.
struct State {
    /// The API servers that get requests, as behind a load balancer.
    apis: Vec<Api>,
    /// The acknowledged objects of each collection.
    created: [Vec<Version>; 2],
    lease: Value,
    /// When the last acknowledged renewal of the Lease was sent.
    renewed: Instant,
}

impl State {
    /// Creates an object in each collection and renews the Lease. Nothing is retried, so no request may fail.
    fn run_round(&mut self) {
        let round = self.created[0].len();
        let api = &self.apis[round % self.apis.len()];
        let other = &self.apis[(round + 1) % self.apis.len()];
        let name = format!("object-{round:05}");
        for (collection, created) in COLLECTIONS.into_iter().zip(&mut self.created) {
            let object = json!({ "metadata": { "name": name, "labels": { "test": "" } } });
            let object = api.create(collection, &object).expect("the object is created");
            assert_eq!(other.get(&format!("{collection}/{name}")).as_ref(), Ok(&object));
            created.push(version(&object));
        }

        // Rivals compare no clocks. They only watch whether the record changes within its duration.
        let time = format!("2020-01-01T00:00:00.{round:06}Z");
        self.lease["spec"]["renewTime"] = time.into();
        let sent = Instant::now();
        self.lease = api.update(&format!("{LEASES}/holder"), &self.lease).expect("the Lease is renewed");
        assert!(self.renewed.elapsed() < TTL, "the Lease has lapsed");
        self.renewed = sent;
    }
}

/// A thread that runs rounds until this is stopped or dropped.
struct Load {
    state: Arc<Mutex<State>>,
    thread: JoinHandle<()>,
}

impl Load {
    fn start(apis: Vec<Api>) -> Load {
        let spec = json!({ "holderIdentity": "holder", "leaseDurationSeconds": TTL.as_secs() });
        let lease = create(&apis[0], LEASES, &json!({ "metadata": { "name": "holder" }, "spec": spec }));
        let state = State { apis, created: Default::default(), lease, renewed: Instant::now() };
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::downgrade(&state);
        let thread = thread::spawn(move || {
            while let Some(state) = shared.upgrade() {
                state.lock().expect("the test has not failed").run_round();
                delay(Purpose::Pacing, PAUSE);
            }
        });
        Load { state, thread }
    }

    /// No request is in flight while the guard lives.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the load has not failed")
    }

    /// Waits for more rounds. Each watch must then deliver exactly the objects that were created since it began.
    fn assert_progress(&self, watchers: &mut [Watcher]) {
        let goal = self.state().created[0].len() + ROUNDS_PER_STAGE;
        eventually("the load", || self.state().created[0].len() >= goal);
        for Watcher { watch, collection, first } in watchers {
            let expected = self.state().created[*collection][*first..].to_vec();
            let events = eventually("the events", || {
                Some(watch.events()).filter(|events| events.len() >= expected.len())
            });
            assert!(events.iter().all(|event| event["type"] == "ADDED"), "{events:?}");
            let seen = Vec::from_iter(events.iter().map(|event| version(&event["object"])));
            assert_eq!(seen[..expected.len()], expected);
        }
    }

    /// Watches both collections at an API server, from the latest objects on.
    fn watch(&self, api: &Api) -> [Watcher; 2] {
        let state = self.state();
        [0, 1].map(|collection| {
            let created = &state.created[collection];
            let (_, after) = created.last().expect("the load has begun");
            Watcher { watch: api.watch(&query(collection), *after), collection, first: created.len() }
        })
    }

    fn stop(self) {
        drop(self.state);
        self.thread.join().expect("the load has not failed");
    }
}

struct Watcher {
    watch: Watch,
    collection: usize,
    /// The number of the first object that it must deliver.
    first: usize,
}

fn query(collection: usize) -> String {
    format!("{}?labelSelector=test", COLLECTIONS[collection])
}

fn endpoints(cluster: &Cluster) -> String {
    [0, 1, 2].map(|member| format!("https://{}", cluster.endpoint(member))).join(",")
}

#[track_caller]
fn takeover(dkv: &Cluster, arguments: &str) -> String {
    let credentials = "--cacert certs/ca.crt --cert certs/client.crt --key certs/client.key";
    let line = format!("takeover {arguments} --endpoints {} {credentials}", endpoints(dkv));
    let mut command = Process::start("dkv takeover", &mut super::dkv(dkv.directory(), &line));
    assert!(command.wait().success(), "{line}");
    command.lines().join("\n")
}

/// Renews a lease of the store until the process is dropped.
fn keep_alive(cluster: &Cluster, lease: &str) -> Process {
    let mut holder =
        Process::start("the holder", &mut cluster.etcdctl_at(0, &format!("lease keep-alive {lease}")));
    holder.wait_for_lines(1);
    holder
}

/// The record of the leased key, or null.
fn leased_key(cluster: &Cluster) -> Value {
    parse(&succeeds(cluster.etcdctl_at(1, "get held -w json")))["kvs"][0].clone()
}

#[test]
#[ignore = "nightly"]
fn two_api_servers_move_to_dkv_without_downtime() {
    let Some(tools) = installed("kubernetes").filter(|_| has_all(&["curl", "etcd", "etcdctl"])) else {
        return;
    };
    let start_api_server =
        |cluster: &Cluster| ControlPlane::start_api_server(&tools.join("bin"), cluster, &FLAGS);
    let mut etcd = Cluster::start_etcd("live-etcd");
    let dkv = etcd.start_successor("live-dkv");
    let old_servers = [start_api_server(&etcd), start_api_server(&etcd)];
    let mut apis = old_servers.each_ref().map(|(api, _)| api.clone());

    let granted = succeeds(etcd.etcdctl_at(0, &format!("lease grant {}", TTL.as_secs())));
    let lease = granted.split(' ').nth(1).expect("the output has the id");
    let old_holder = keep_alive(&etcd, lease);
    succeeds(etcd.etcdctl_at(0, &format!("put held value --lease {lease}")));
    let held = leased_key(&etcd);
    assert!(held["lease"].is_number(), "{held}");

    let load = Load::start(apis.to_vec());
    let first_revision = revision(&load.state().lease);
    load.assert_progress(&mut []);
    let mut watchers = Vec::from_iter(apis.iter().flat_map(|api| load.watch(api)));
    let on_etcd = objects(&apis[0]);
    assert!(on_etcd.len() > 150, "only {} objects", on_etcd.len());

    takeover(&dkv, &format!("check --from {}", endpoints(&etcd)));
    takeover(&dkv, &format!("start --from {}", endpoints(&etcd)));
    load.assert_progress(&mut watchers);
    drop(old_holder);
    let mut holder = keep_alive(&dkv, lease);

    let mut new_servers = Vec::new();
    for (number, old_server) in old_servers.into_iter().enumerate() {
        let other = &apis[1 - number];
        load.state().apis = vec![other.clone()];
        watchers.iter_mut().for_each(|watcher| watcher.watch.resume_at(other.clone()));
        drop(old_server);
        load.assert_progress(&mut watchers);

        let (api, server) = start_api_server(&dkv);
        new_servers.push(server);
        apis[number] = api;
        load.state().apis = apis.to_vec();
        load.assert_progress(&mut watchers);
        watchers.extend(load.watch(&apis[number]));
    }

    assert_eq!(parse(&takeover(&dkv, "status --json"))["contents_agree"], true);
    eprintln!("{}", takeover(&dkv, "finish"));
    load.assert_progress(&mut watchers);
    (0..3).for_each(|member| etcd.kill(member));
    // The switch restarts the TTL. Only after that time does the key show that dkv accepts the renewals.
    let stopped = Instant::now();
    while stopped.elapsed() < TTL {
        load.assert_progress(&mut watchers);
    }
    holder.assert_running();
    assert_eq!(leased_key(&dkv), held);
    drop(holder);

    // dkv also has the events from before the takeover.
    let first = load.state().created[0].partition_point(|(_, revision)| *revision <= first_revision);
    watchers.push(Watcher { watch: apis[0].watch(&query(0), first_revision), collection: 0, first });
    load.assert_progress(&mut watchers);
    for api in &apis {
        assert_kept(api, &on_etcd);
        let state = load.state();
        for (collection, created) in state.created.iter().enumerate() {
            assert_eq!(&versions(&api.get(&query(collection)).expect("the objects are listed")), created);
        }
        assert_eq!(api.get(&format!("{LEASES}/holder")).as_ref(), Ok(&state.lease));
    }
    eprintln!("{} rounds, {} watches", load.state().created[0].len(), watchers.len());
    load.stop();
    new_servers.iter_mut().for_each(Process::assert_running);
    eventually("the end of the abandoned lease", || leased_key(&dkv).is_null());
}
