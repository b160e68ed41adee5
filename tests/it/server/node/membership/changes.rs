//! Adds, removes and replaces the members of a running cluster with `dkv member`, and with `etcdctl` if it is
//! installed.

use std::collections::BTreeSet;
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
use crate::kit::{
    Cluster, Fault, Member, Scratch, await_cluster, despite, dkv, eventually, free_address, free_port, parse,
    printed, succeed, wait_while,
};

const WRITERS: usize = 8;

/// A writer moves to the next member after this many requests, so that all members get writes.
const REQUESTS_PER_MEMBER: usize = 50;

/// The logs are short, so that a member that joins needs a snapshot.
const SHORT_LOG: &str = "--snapshot-count=1000";

/// Bootstraps a cluster of three members.
fn start(name: &str) -> Cluster {
    let mut cluster = Cluster::new(name);
    for member in 0..3 {
        let started = cluster.try_start_member(member, &[0, 1, 2], &[SHORT_LOG]);
        cluster.members.push(Some(started.expect("the member starts")));
    }
    await_cluster(cluster.members.iter().flatten());
    cluster
}

/// Runs a client command that must succeed against all members, and returns its JSON output.
#[track_caller]
fn ask(cluster: &Cluster, line: &str) -> Value {
    parse(&cluster.dkv.succeed(&format!("{line} --json {}", cluster.endpoints())))
}

fn list(cluster: &Cluster) -> Vec<Value> {
    ask(cluster, "member list")["members"].as_array().expect("the members are a list").clone()
}

fn names(cluster: &Cluster) -> Vec<String> {
    let name = |member: &Value| member["name"].as_str().expect("the name is a string").to_owned();
    list(cluster).iter().map(name).collect()
}

/// The report of `dkv wal verify` on a data directory.
fn verify_log(cluster: &Cluster, directory: &str) -> Value {
    parse(&cluster.dkv.succeed(&format!("wal verify --json {directory}")))
}

/// How a member that was added starts.
struct Start {
    /// The command line that `member add` has printed.
    line: String,
    clients: String,
}

impl Start {
    fn launch(&self, cluster: &mut Cluster) {
        let arguments = self.line.strip_prefix("dkv ").expect("the line runs dkv");
        let member = Member::launch(&mut cluster.dkv.command(arguments), &self.clients);
        cluster.members.push(Some(member));
    }
}

/// Adds a member, starts it with the command line that `member add` prints, and waits until it is a voter.
fn join(cluster: &mut Cluster, name: &str, address: &str) -> Start {
    let clients = free_address();
    let added = ask(cluster, &format!("member add {name} {address} --clients {clients}"));
    let line = added["start"].as_str().expect("the start command is a string").to_owned();
    let start = Start { line, clients };
    start.launch(cluster);
    wait_while(|| !list(cluster).iter().any(|member| member["name"] == name && member["learner"] == false));
    start
}

/// Starts a member with the variables that `etcdctl member add` has printed.
fn serve_with_variables(cluster: &Cluster, added: &str, clients: u16) -> Member {
    let clients = format!("127.0.0.1:{clients}");
    let mut serve = cluster.dkv.command(&format!("serve --listen-client-urls {clients}"));
    for line in added.lines().filter(|line| line.starts_with("ETCD_")) {
        let (setting, value) = line.split_once('=').expect("the line assigns a variable");
        serve.env(setting, value.trim_matches('"'));
    }
    Member::launch(&mut serve, clients)
}

/// Removes a member that the cluster no longer keeps, and checks that it logs its removal and exits.
fn leave(cluster: &Cluster, name: &str, leaving: Member) {
    ask(cluster, &format!("member remove {name}"));
    let (status, message) = leaving.await_exit();
    assert!(
        status.code() == Some(1) && message.contains("this member was removed from the cluster"),
        "{status}: {message}"
    );
}

/// The errors that a client may get during a leader change.
const LEADER_CHANGES: [&str; 3] = [
    "etcdserver: no leader",
    "etcdserver: leader changed",
    "etcdserver: request timed out, possibly due to previous leader failure",
];

/// How many puts of [`write`] have succeeded.
static ACKNOWLEDGED: AtomicUsize = AtomicUsize::new(0);

/// Puts new keys at each member in turn, until `members` is empty. Returns the acknowledged keys and the errors. A put
/// may fail only because the leader changes, or because its member was removed.
async fn write(writer: usize, members: Arc<Mutex<Vec<String>>>) -> (Vec<String>, Vec<String>) {
    let mut written = Vec::new();
    let mut failures = Vec::new();
    for number in writer.. {
        let address = {
            let members = members.lock().expect("the lock is not poisoned");
            let Some(address) = members.get(number % members.len().max(1)) else { break };
            address.clone()
        };
        let url = format!("http://{address}");
        let channel = Endpoint::from_shared(url).expect("the address is valid").connect_lazy();
        for request in 0..REQUESTS_PER_MEMBER {
            let key = format!("{writer}-{number}-{request}");
            let put = PutRequest {
                key: key.clone().into_bytes(),
                value: b"here".to_vec(),
                ..PutRequest::default()
            };
            if let Err(status) = call_kv::<_, PutResponse>(channel.clone(), "Put", put).await {
                // Only the connection to a member that was removed may end.
                let is_gone = || !members.lock().expect("the lock is not poisoned").contains(&address);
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

/// Runs all writers concurrently on the calling thread.
fn load(members: Arc<Mutex<Vec<String>>>) -> (Vec<String>, Vec<String>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime can be built").block_on(async {
        let writers: Vec<_> =
            (0..WRITERS).map(|writer| tokio::spawn(write(writer, Arc::clone(&members)))).collect();
        let mut written = Vec::new();
        let mut failures = Vec::new();
        for writer in writers {
            let (keys, reasons) = writer.await.expect("the writer does not panic");
            written.extend(keys);
            failures.extend(reasons);
        }
        (written, failures)
    })
}

/// No initial member remains at the end, and no acknowledged write is lost.
#[test]
#[ignore = "gate"]
fn all_members_are_replaced_one_by_one_under_load() {
    let mut cluster = start("replaced");
    let addresses =
        |cluster: &Cluster| cluster.members.iter().flatten().map(|member| member.address.clone()).collect();
    let members: Arc<Mutex<Vec<String>>> = Arc::new(Mutex::new(addresses(&cluster)));
    let to_members = Arc::clone(&members);
    let load = thread::spawn(|| load(to_members));
    // The initial members must have purged the start of their logs, so that new members need a snapshot.
    let has_whole_log =
        |name: &&str| verify_log(&cluster, name)["entries"][0].as_u64().is_none_or(|first| first == 1);
    // That takes thousands of writes, so the deadline is on their progress.
    for steps in (1..=100).take_while(|_| ["a", "b", "c"].iter().any(has_whole_log)) {
        wait_while(|| ACKNOWLEDGED.load(Ordering::Relaxed) < 500 * steps);
    }
    let mut starts = Vec::new();
    for (at, (old, new)) in [("a", "d"), ("b", "e"), ("c", "f")].into_iter().enumerate() {
        starts.push(join(&mut cluster, new, &free_address()));
        let log = verify_log(&cluster, &format!("{new}.dkv"));
        assert!(log["snapshot"]["index"].as_u64() > Some(0), "the member joined by snapshot");
        let leaving = cluster.members[at].take().expect("the member is running");
        *members.lock().expect("the lock is not poisoned") = addresses(&cluster);
        leave(&cluster, old, leaving);
    }
    assert_eq!(names(&cluster), ["d", "e", "f"]);
    members.lock().expect("the lock is not poisoned").clear();
    let (written, failures) = load.join().expect("the load does not panic");
    println!("{} keys were written, and these requests were not: {failures:#?}", written.len());
    let log = succeed(dkv(&["wal", "dump"]).arg(cluster.dkv.path("f.dkv")));
    let updates = log.matches("metadata of member").count();
    assert!(updates < 60, "members published their metadata {updates} times");
    // All members restart. None is an initial member, and their flags name members that have been removed.
    cluster.members.clear();
    for start in &starts {
        start.launch(&mut cluster);
    }
    await_cluster(cluster.members.iter().flatten());
    for member in cluster.members.iter().flatten() {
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
    let mut cluster = start("lost-and-replaced");
    let peers = cluster.ports.map(|ports| format!("127.0.0.1:{}", ports.peer));
    let initial_cluster = format!("a={},b={},c={}", peers[0], peers[1], peers[2]);
    cluster.members[2] = None;
    let directory = cluster.directory(2);
    let kept = cluster.dkv.path("kept");
    std::fs::rename(&directory, &kept).expect("the directory exists");
    await_cluster(cluster.members.iter().flatten());
    ask(&cluster, "member remove c");
    join(&mut cluster, "c", &peers[2]);
    assert_eq!(names(&cluster), ["a", "b", "c"]);
    assert_eq!(list(&cluster)[2]["id"], "4", "the replacement has a new id");

    // A member that was never added gets an error that says how to add it.
    let others = format!("{initial_cluster},x=127.0.0.1:{}", free_port());
    let arguments = ["--name", "x", "--initial-cluster-state", "existing", "--initial-cluster", &others];
    let (status, message) = Member::try_start(&cluster.dkv.path("x"), free_port(), &arguments)
        .err()
        .expect("the unknown member is refused");
    assert!(
        status.code() == Some(1) && message.contains("add it first, with `dkv member add`"),
        "{status}: {message}"
    );

    // The removed member returns with its old directory.
    let arguments =
        ["--name", "c", "--initial-cluster", &initial_cluster, "--listen-peer-urls", "127.0.0.1:0"];
    let (status, message) =
        Member::try_start(&kept, free_port(), &arguments).err().expect("the removed member is refused");
    assert!(
        status.code() == Some(1) && message.contains("this member was removed from the cluster"),
        "{status}: {message}"
    );
}

/// Follows etcd's documented procedure. Each refusal has etcd's message.
#[test]
#[ignore = "gate"]
fn etcdctl_changes_the_members() {
    if !has("etcdctl") {
        return;
    }
    let mut cluster = start("etcdctl-members");
    let etcdctl = |cluster: &Cluster, arguments: &[&str]| -> Output {
        let mut etcdctl = program("etcdctl");
        etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &cluster.addresses()]).args(arguments);
        etcdctl.output().unwrap_or_else(|error| panic!("etcdctl: {error}"))
    };
    let succeeds = |cluster: &Cluster, arguments: &[&str]| {
        let output = etcdctl(cluster, arguments);
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let assert_refused = |cluster: &Cluster, arguments: &[&str], reason: &str| {
        let output = etcdctl(cluster, arguments);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && message.contains(reason), "{arguments:?}: {message}");
    };
    wait_while(|| names(&cluster) != ["a", "b", "c"]);
    let listed = succeeds(&cluster, &["member", "list"]);
    assert!(listed.starts_with("1, started, a, http://127.0.0.1:"), "{listed}");

    let peers = free_port();
    let clients = free_port();
    let url = format!("--peer-urls=http://127.0.0.1:{peers}");
    let added = succeeds(&cluster, &["member", "add", "d", "--learner", &url]);
    assert!(added.contains(" 4 added to cluster "), "{added}");
    assert_refused(
        &cluster,
        &["member", "add", "e", "--learner", &url],
        "etcdserver: Peer URLs already exists",
    );
    assert_refused(
        &cluster,
        &["member", "promote", "4"],
        "etcdserver: can only promote a learner member which is in sync with leader",
    );
    assert_refused(&cluster, &["member", "promote", "1"], "etcdserver: can only promote a learner member");
    assert_refused(&cluster, &["member", "remove", "99"], "etcdserver: member not found");
    assert_refused(
        &cluster,
        &["member", "update", "99", "--peer-urls=http://x:1"],
        "etcdserver: member not found",
    );
    assert_refused(&cluster, &["move-leader", "4"], "etcdserver: bad leader transferee");

    let member = serve_with_variables(&cluster, &added, clients);
    cluster.members.push(Some(member));
    despite(Fault::MembershipChange, || {
        let output = etcdctl(&cluster, &["member", "promote", "4"]);
        if output.status.success() { Ok(()) } else { Err(printed(&output)) }
    });
    let moved = succeeds(&cluster, &["move-leader", "4"]);
    assert!(moved.starts_with("Leadership transferred from "), "{moved}");
    assert_eq!(ask(&cluster, "member list")["leader"], "4");
    ask(&cluster, "move-leader b");
    assert_eq!(ask(&cluster, "member list")["leader"], "2");

    let url = format!("http://127.0.0.2:{peers}");
    let updated = succeeds(&cluster, &["member", "update", "4", &format!("--peer-urls={url}")]);
    assert!(updated.contains(" 4 updated in cluster "), "{updated}");
    assert_eq!(list(&cluster)[3]["peer_urls"][0], url.as_str());
    let removed = cluster.members[3].take().expect("the member is running");
    assert!(succeeds(&cluster, &["member", "remove", "4"]).contains(" 4 removed from cluster "));
    let (_, message) = removed.await_exit();
    assert!(message.contains("this member was removed from the cluster"), "{message}");
    assert_eq!(names(&cluster), ["a", "b", "c"]);

    // Members that have not started have no names yet, but appear in the initial cluster of the last one.
    let add = |name| {
        let url = format!("--peer-urls=http://127.0.0.1:{}", free_port());
        succeeds(&cluster, &["member", "add", name, "--learner", &url])
    };
    let [.., added] = ["e", "f", "g"].map(add);
    assert!(added.contains(",=http://"), "{added}");
    serve_with_variables(&cluster, &added, free_port());
}

/// The `dkv member` commands also work against etcd.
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
    // etcd responds before it has elected itself.
    let leads = |listed: &Value| {
        let one = &listed["members"][0];
        one["name"] == "one" && one["id"] == listed["leader"]
    };
    let listed = eventually("the member leads", || dkv(&["member", "list"]).filter(leads));
    let added = dkv(&["member", "add", "two", "127.0.0.1:1", "--learner"]).expect("etcd adds the member");
    let id = added["member"]["id"].as_str().expect("the member has an id").to_owned();
    let updated = dkv(&["member", "update", &id, "127.0.0.1:2"]).expect("etcd updates the member");
    let promoted = dkv(&["member", "promote", &id]);
    let removed = dkv(&["member", "remove", &id]).expect("etcd removes the member");
    let moved = dkv(&["move-leader", "one"]).expect("the member is the leader already");
    program.kill().and_then(|()| program.wait()).expect("etcd is running");
    assert_eq!((&updated["updated"], &removed["removed"]), (&added["member"]["id"], &added["member"]["id"]));
    assert_eq!(
        (promoted, &moved["leader"]),
        (None, &listed["leader"]),
        "a learner that never started is not promoted"
    );
}

/// `member update` overrides the peer address in the member's original flags.
#[test]
fn a_member_moves_to_another_address() {
    let mut cluster = start("moved");
    wait_while(|| names(&cluster) != ["a", "b", "c"]);
    cluster.members[2] = None;
    let address = free_address();
    let update = ["member", "update", "c", &address];
    // The stopped member may have been the leader.
    cluster.member(0).await_ready();
    cluster.member(0).request(&update);
    let moved = cluster.try_start_member(2, &[0, 1, 2], &[SHORT_LOG, "--listen-peer-urls", &address]);
    cluster.members[2] = Some(moved.expect("the member starts"));
    // The put can succeed only after the leader has reached the new address.
    cluster.member(2).put("moved", "yes");
    assert_eq!(list(&cluster)[2]["peer_urls"][0], format!("http://{address}"));
}
