//! Adds, removes and replaces the members of a running cluster with `dkv member`, and with `etcdctl` if it is
//! installed.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use dkv::api::messages::{PutRequest, PutResponse};
use serde_json::Value;
use tonic::transport::Endpoint;

use crate::kit::grpc::call_kv;
use crate::kit::programs::{has, program};
use crate::kit::{Member, Scratch, dkv, eventually, free_address, free_port, succeed, wait_while};

const WRITERS: usize = 8;

/// Before a writer goes to another member, so that all take part.
const REQUESTS_AT_ONE: usize = 50;

/// A cluster whose members come and go.
struct Cluster {
    scratch: Scratch,
    founders: String,
    /// By name the line that starts each member, and where it serves clients then.
    lines: BTreeMap<String, (String, String)>,
    running: BTreeMap<String, Member>,
}

impl Cluster {
    /// Three members that found it.
    fn start(name: &str) -> Cluster {
        let founders = ["a", "b", "c"].map(|name| format!("{name}=127.0.0.1:{}", free_port())).join(",");
        let scratch = Scratch::new(name);
        let lines = BTreeMap::new();
        let running = BTreeMap::new();
        let mut cluster = Cluster { scratch, founders, lines, running };
        for name in ["a", "b", "c"] {
            let founders = &cluster.founders;
            let clients = free_address();
            let line = format!(
                "dkv serve --name {name} --initial-cluster {founders} --listen-client-urls {clients} --snapshot-count 1000"
            );
            cluster.lines.insert(name.to_owned(), (line, clients));
            cluster.run(name);
        }
        cluster
    }

    /// Starts a member with its line.
    fn run(&mut self, name: &str) {
        let (line, clients) = &self.lines[name];
        let mut words = line.split(' ');
        assert_eq!(words.next(), Some("dkv"));
        let mut serve = dkv(&[]);
        let member = Member::try_launch(serve.args(words).current_dir(self.scratch.path()), clients.clone());
        self.running.insert(name.to_owned(), member.unwrap_or_else(|(_, said)| panic!("{name}: {said}")));
    }

    /// Starts a member with the variables that `etcdctl member add` has printed.
    fn serve_as_told(&self, added: &str, clients: u16) -> Member {
        let mut serve = dkv(&[]);
        for line in added.lines().filter(|line| line.starts_with("ETCD_")) {
            let (setting, value) = line.split_once('=').expect("it is a setting");
            serve.env(setting, value.trim_matches('"'));
        }
        let clients = format!("127.0.0.1:{clients}");
        serve.args(["serve", "--listen-client-urls", &clients]).current_dir(self.scratch.path());
        Member::launch(&mut serve, clients)
    }

    fn endpoints(&self) -> String {
        self.running.values().map(|member| member.address.as_str()).collect::<Vec<_>>().join(",")
    }

    /// What `dkv` prints as JSON, once it succeeds: whoever leads may have been stopped.
    fn dkv(&self, arguments: &[&str]) -> Value {
        let mut dkv = dkv(arguments);
        dkv.args(["--json", "--endpoints", &self.endpoints()]);
        let output = dkv.output().unwrap_or_else(|error| panic!("{error}"));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {said}");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
    }

    /// Adds a member, starts it with the very line that was printed for that, and waits until it votes.
    fn join(&mut self, name: &str, address: &str) {
        let clients = free_address();
        let added = self.dkv(&["member", "add", name, address, "--clients", &clients]);
        let line = added["start"].as_str().expect("it is a line").to_owned();
        self.lines.insert(name.to_owned(), (line, clients));
        self.run(name);
        wait_while(|| !self.list().iter().any(|member| member["name"] == name && member["learner"] == false));
    }

    /// What `dkv wal` says of what a member keeps.
    fn log(&self, name: &str) -> Value {
        let mut wal = dkv(&["wal", "verify", "--json"]);
        wal.arg(self.scratch.join(format!("{name}.dkv")));
        serde_json::from_str(&succeed(&mut wal)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    fn list(&self) -> Vec<Value> {
        self.dkv(&["member", "list"])["members"].as_array().expect("it is a list").clone()
    }

    fn names(&self) -> Vec<String> {
        self.list().iter().map(|member| member["name"].as_str().expect("it is text").to_owned()).collect()
    }

    /// Removes a member, which says so and ends.
    fn leave(&mut self, name: &str) {
        let leaves = self.running.remove(name).expect("it runs");
        self.dkv(&["member", "remove", name]);
        let (status, said) = leaves.await_exit();
        assert!(
            status.code() == Some(1) && said.contains("this member was removed from the cluster"),
            "{status}: {said}"
        );
    }
}

/// What is said to those who ask while somebody else becomes the leader.
const LEADER_CHANGES: [&str; 3] = [
    "etcdserver: no leader",
    "etcdserver: leader changed",
    "etcdserver: request timed out, possibly due to previous leader failure",
];

/// How many puts of [`write`] have succeeded.
static ACKNOWLEDGED: AtomicUsize = AtomicUsize::new(0);

/// Puts one key after the other, at one member after the other, until there is none. Returns the keys that were acknowledged,
/// and why the others were not: it may only be that somebody else leads, or that the member is gone.
async fn write(writer: usize, members: Arc<Mutex<Vec<String>>>) -> (Vec<String>, Vec<String>) {
    let mut written = Vec::new();
    let mut failures = Vec::new();
    for number in writer.. {
        let place = {
            let members = members.lock().expect("nobody panics with it");
            let Some(place) = members.get(number % members.len().max(1)) else { break };
            place.clone()
        };
        let url = format!("http://{place}");
        let channel = Endpoint::from_shared(url).expect("it is an address").connect_lazy();
        for request in 0..REQUESTS_AT_ONE {
            let key = format!("{writer}-{number}-{request}");
            let put = PutRequest {
                key: key.clone().into_bytes(),
                value: b"here".to_vec(),
                ..PutRequest::default()
            };
            if let Err(status) = call_kv::<_, PutResponse>(channel.clone(), "Put", put).await {
                // Only the connection to a member that was removed may end.
                let is_gone = || !members.lock().expect("nobody panics with it").contains(&place);
                assert!(
                    LEADER_CHANGES.contains(&status.message()) || (status.source().is_some() && is_gone()),
                    "{status:?}"
                );
                failures.push(status.message().to_owned());
                break;
            }
            written.push(key);
            ACKNOWLEDGED.fetch_add(1, Ordering::Relaxed);
        }
    }
    (written, failures)
}

/// Writes from several places at once, in a thread of its own.
fn load(members: Arc<Mutex<Vec<String>>>) -> (Vec<String>, Vec<String>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime can be built").block_on(async {
        let writers: Vec<_> =
            (0..WRITERS).map(|writer| tokio::spawn(write(writer, Arc::clone(&members)))).collect();
        let mut written = Vec::new();
        let mut failures = Vec::new();
        for writer in writers {
            let (keys, reasons) = writer.await.expect("it does not panic");
            written.extend(keys);
            failures.extend(reasons);
        }
        (written, failures)
    })
}

/// None of the first members is left in the end, and everything that was acknowledged is still there.
#[test]
#[ignore = "slow"]
fn all_members_are_replaced_one_by_one_under_load() {
    let mut cluster = Cluster::start("replaced");
    let places = |cluster: &Cluster| cluster.running.values().map(|member| member.address.clone()).collect();
    let members: Arc<Mutex<Vec<String>>> = Arc::new(Mutex::new(places(&cluster)));
    let to_members = Arc::clone(&members);
    let load = thread::spawn(|| load(to_members));
    // What the first members keep of the log is not to reach back to its beginning, so that others need a snapshot.
    let is_whole = |name: &&str| cluster.log(name)["entries"][0].as_u64().is_none_or(|first| first == 1);
    // That takes thousands of writes, so the deadline is on their progress.
    for steps in (1..=100).take_while(|_| ["a", "b", "c"].iter().any(is_whole)) {
        wait_while(|| ACKNOWLEDGED.load(Ordering::Relaxed) < 500 * steps);
    }
    for (old, new) in [("a", "d"), ("b", "e"), ("c", "f")] {
        cluster.join(new, &free_address());
        assert!(cluster.log(new)["snapshot"]["index"].as_u64() > Some(0), "it began with a snapshot");
        let left = cluster.running.iter().filter(|(name, _)| *name != old);
        *members.lock().expect("nobody panics with it") =
            left.map(|(_, member)| member.address.clone()).collect();
        cluster.leave(old);
    }
    assert_eq!(cluster.names(), ["d", "e", "f"]);
    members.lock().expect("nobody panics with it").clear();
    let (written, failures) = load.join().expect("it does not panic");
    println!("{} keys were written, and these requests were not: {failures:#?}", written.len());
    let log = succeed(dkv(&["wal", "dump"]).arg(cluster.scratch.join("f.dkv")));
    let notes = log.matches("metadata of member").count();
    assert!(notes < 60, "members published their metadata {notes} times");
    // None of them was there in the beginning, and each is told of others that are gone when it starts.
    let names: Vec<_> = std::mem::take(&mut cluster.running).into_keys().collect();
    names.iter().for_each(|name| cluster.run(name));
    wait_while(|| !cluster.running["d"].succeeds(&["get", "0"]));
    for member in cluster.running.values() {
        let of_writer = |writer: usize| {
            let (is_answered, found) = member.run(&["get", &format!("{writer}-"), "--prefix"]);
            assert!(is_answered, "{found}");
            found
        };
        let found: Vec<_> = (0..WRITERS).map(of_writer).collect();
        let found: BTreeSet<_> = found.iter().flat_map(|found| found.lines().step_by(2)).collect();
        let lost: Vec<_> = written.iter().filter(|key| !found.contains(key.as_str())).collect();
        assert!(lost.is_empty(), "{} of {} keys are lost: {:?}", lost.len(), written.len(), lost[0]);
    }
}

#[test]
fn a_member_whose_directory_is_lost_is_replaced() {
    let mut cluster = Cluster::start("lost-and-replaced");
    let address = cluster.founders.rsplit('=').next().expect("it is c's").to_owned();
    drop(cluster.running.remove("c"));
    let place = cluster.scratch.join("c.dkv");
    let kept = cluster.scratch.join("kept");
    std::fs::rename(&place, &kept).expect("it is there");
    cluster.dkv(&["member", "remove", "c"]);
    cluster.join("c", &address);
    assert_eq!(cluster.names(), ["a", "b", "c"]);
    assert_eq!(cluster.list()[2]["id"], "4", "its id is a new one");

    // Whoever was not added is told what to do.
    let others = format!("{},x=127.0.0.1:{}", cluster.founders, free_port());
    let arguments = ["--name", "x", "--initial-cluster-state", "existing", "--initial-cluster", &others];
    let (status, said) = Member::try_start(&cluster.scratch.join("x"), free_port(), &arguments)
        .err()
        .expect("nobody knows it");
    assert!(
        status.code() == Some(1) && said.contains("add it first, with `dkv member add`"),
        "{status}: {said}"
    );

    // The old one turns up again.
    let arguments =
        ["--name", "c", "--initial-cluster", &cluster.founders, "--listen-peer-urls", "127.0.0.1:0"];
    let (status, said) =
        Member::try_start(&kept, free_port(), &arguments).err().expect("it must not take part");
    assert!(
        status.code() == Some(1) && said.contains("this member was removed from the cluster"),
        "{status}: {said}"
    );
}

/// As its documentation has it; what is refused is refused in etcd's words.
#[test]
#[ignore = "slow"]
fn etcdctl_changes_the_members() {
    if !has("etcdctl") {
        return;
    }
    let mut cluster = Cluster::start("etcdctl-members");
    let etcdctl = |cluster: &Cluster, arguments: &[&str]| -> Output {
        let mut etcdctl = program("etcdctl");
        etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &cluster.endpoints()]).args(arguments);
        etcdctl.output().unwrap_or_else(|error| panic!("etcdctl: {error}"))
    };
    let says = |cluster: &Cluster, arguments: &[&str]| {
        let output = etcdctl(cluster, arguments);
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let refuses = |cluster: &Cluster, arguments: &[&str], reason: &str| {
        let output = etcdctl(cluster, arguments);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(reason), "{arguments:?}: {said}");
    };
    wait_while(|| cluster.names() != ["a", "b", "c"]);
    let listed = says(&cluster, &["member", "list"]);
    assert!(listed.starts_with("1, started, a, http://127.0.0.1:"), "{listed}");

    let peers = free_port();
    let clients = free_port();
    let url = format!("--peer-urls=http://127.0.0.1:{peers}");
    let added = says(&cluster, &["member", "add", "d", "--learner", &url]);
    assert!(added.contains(" 4 added to cluster "), "{added}");
    refuses(&cluster, &["member", "add", "e", "--learner", &url], "etcdserver: Peer URLs already exists");
    refuses(
        &cluster,
        &["member", "promote", "4"],
        "etcdserver: can only promote a learner member which is in sync with leader",
    );
    refuses(&cluster, &["member", "promote", "1"], "etcdserver: can only promote a learner member");
    refuses(&cluster, &["member", "remove", "99"], "etcdserver: member not found");
    refuses(&cluster, &["member", "update", "99", "--peer-urls=http://x:1"], "etcdserver: member not found");
    refuses(&cluster, &["move-leader", "4"], "etcdserver: bad leader transferee");

    let member = cluster.serve_as_told(&added, clients);
    cluster.running.insert("d".to_owned(), member);
    wait_while(|| !etcdctl(&cluster, &["member", "promote", "4"]).status.success());
    let moved = says(&cluster, &["move-leader", "4"]);
    assert!(moved.starts_with("Leadership transferred from "), "{moved}");
    assert_eq!(cluster.dkv(&["member", "list"])["leader"], "4");
    cluster.dkv(&["move-leader", "b"]);
    assert_eq!(cluster.dkv(&["member", "list"])["leader"], "2");

    let url = format!("http://127.0.0.2:{peers}");
    let updated = says(&cluster, &["member", "update", "4", &format!("--peer-urls={url}")]);
    assert!(updated.contains(" 4 updated in cluster "), "{updated}");
    assert_eq!(cluster.list()[3]["peer_urls"][0], url.as_str());
    let removed = cluster.running.remove("d").expect("it runs");
    assert!(says(&cluster, &["member", "remove", "4"]).contains(" 4 removed from cluster "));
    let (_, said) = removed.await_exit();
    assert!(said.contains("this member was removed from the cluster"), "{said}");
    assert_eq!(cluster.names(), ["a", "b", "c"]);

    // Those that have not started have no names yet, and the last one is told of the others.
    let add = |name| {
        let url = format!("--peer-urls=http://127.0.0.1:{}", free_port());
        says(&cluster, &["member", "add", name, "--learner", &url])
    };
    let [.., added] = ["e", "f", "g"].map(add);
    assert!(added.contains(",=http://"), "{added}");
    cluster.serve_as_told(&added, free_port());
}

/// The same commands for another cluster.
#[test]
fn members_of_etcd_are_changed_as_well() {
    if !has("etcd") {
        return;
    }
    let scratch = Scratch::new("members-of-etcd");
    let clients = free_address();
    let client_url = format!("http://{clients}");
    let peer_url = format!("http://127.0.0.1:{}", free_port());
    let mut etcd = program("etcd");
    etcd.args(["--name=one", &format!("--initial-cluster=one={peer_url}"), "--data-dir"]).arg(scratch.path());
    etcd.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
    etcd.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
    let program = etcd.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let mut program = program.unwrap_or_else(|error| panic!("etcd: {error}"));
    let dkv = |arguments: &[&str]| -> Option<Value> {
        let output = dkv(arguments).args(["--json", "--endpoints", &clients]).output();
        serde_json::from_slice(&output.unwrap_or_else(|error| panic!("{error}")).stdout).ok()
    };
    // It answers before it leads.
    let leads = |listed: &Value| {
        let one = &listed["members"][0];
        one["name"] == "one" && one["id"] == listed["leader"]
    };
    let listed = eventually("the member leads", || dkv(&["member", "list"]).filter(leads));
    let added = dkv(&["member", "add", "two", "127.0.0.1:1", "--learner"]).expect("it is added");
    let id = added["member"]["id"].as_str().expect("it has one").to_owned();
    let updated = dkv(&["member", "update", &id, "127.0.0.1:2"]).expect("it is updated");
    let promoted = dkv(&["member", "promote", &id]);
    let removed = dkv(&["member", "remove", &id]).expect("it is removed");
    let moved = dkv(&["move-leader", "one"]).expect("it leads already");
    program.kill().and_then(|()| program.wait()).expect("it runs");
    assert_eq!((&updated["updated"], &removed["removed"]), (&added["member"]["id"], &added["member"]["id"]));
    assert_eq!((promoted, &moved["leader"]), (None, &listed["leader"]), "it has not even started");
}

/// What an operator says of where it is outweighs what the member was told once.
#[test]
fn a_member_moves_to_another_address() {
    let mut cluster = Cluster::start("moved");
    wait_while(|| cluster.names() != ["a", "b", "c"]);
    drop(cluster.running.remove("c"));
    let address = free_address();
    let update = ["member", "update", "c", &address];
    // It may have led.
    wait_while(|| !cluster.running["a"].succeeds(&update));
    let (line, clients) = &cluster.lines["c"];
    let moved = (format!("{line} --listen-peer-urls {address}"), clients.clone());
    cluster.lines.insert("c".to_owned(), moved);
    cluster.run("c");
    // It can only answer once whoever leads has found it.
    wait_while(|| !cluster.running["c"].succeeds(&["put", "moved", "yes"]));
    assert_eq!(cluster.list()[2]["peer_urls"][0], format!("http://{address}"));
}
