//! Sharded clusters of real members: etcd's clients, refusals, growing and shrinking, and the engines.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, thread};

use dkv::api::messages::{PutRequest, Request, RequestOp, TxnRequest, TxnResponse};
use serde_json::Value;
use tonic::transport::Endpoint;

use crate::kit::grpc::call_kv;
use crate::kit::programs::{has, program};
use crate::kit::{
    Cluster, Dkv, Fault, Guard, Member, Purpose, await_cluster, delay_async, despite, eventually, free_port,
    initial_cluster,
};

fn etcdctl(member: &Member, line: &str) -> Command {
    let mut command = program("etcdctl");
    command.env("ETCDCTL_API", "3").args(["--endpoints", &member.address, "--command-timeout=60s"]);
    command.args(line.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// The words that `etcdctl` prints, or its error.
fn words(member: &Member, line: &str, input: &str) -> Result<String, String> {
    let mut process = etcdctl(member, line).spawn().expect("etcdctl is installed");
    process
        .stdin
        .take()
        .expect("the input is piped")
        .write_all(input.as_bytes())
        .expect("the program reads its input");
    let output = process.wait_with_output().expect("the process exits");
    let text = |bytes| String::from_utf8_lossy(bytes).split_whitespace().collect::<Vec<_>>().join(" ");
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[test]
#[ignore = "gate"]
fn etcdctl_works_across_groups_and_is_told_what_does_not() {
    if !has("etcdctl") {
        return;
    }
    let cluster = Cluster::start("shards-etcdctl", 1, "--shards 4");
    let run = |line: &str| words(cluster.member(0), line, "");
    let group = |key: &str| cluster.json(0, &format!("shard list {key}"))["group"].to_string();
    let keys = ["ant", "bee", "cat", "dog", "eel"];
    assert!(BTreeSet::from_iter(keys.map(group)).len() > 1);
    cluster.json(0, "get a --prefix");
    keys.iter().for_each(|key| assert_eq!(run(&format!("put {key} 1")), Ok("OK".to_owned())));

    let txn = "value(\"ant\") = \"1\"\nversion(\"eel\") = \"1\"\n\nput bee 2\ndel cat\nput dog 2\nget bee\n\nget ant\n\n";
    assert_eq!(words(cluster.member(0), "txn", txn), Ok("SUCCESS OK 1 OK bee 2".to_owned()));
    assert_eq!(run("get a z --limit 3"), Ok("ant 1 bee 2 dog 2".to_owned()));
    assert_eq!(run("get a z --order DESCEND --keys-only --limit 2"), Ok("eel dog".to_owned()));
    assert_eq!(run("del b e"), Ok("2".to_owned()));
    let revision = |line| {
        let reply: Value =
            serde_json::from_str(&run(line).expect("the read succeeds")).expect("the text is JSON");
        reply["header"]["revision"].as_u64()
    };
    assert!(revision("get a z -w json").is_none() && revision("get ant -w json") > Some(1));

    for (line, remedy) in [
        ("lease grant 10", "use an unsharded cluster"),
        ("put ant 1 --lease 1", "use an unsharded cluster"),
        ("get ant --rev 2", "set the metadata dkv-shard"),
        ("compact 2", "set the metadata dkv-shard"),
        ("watch a --prefix", "use `dkv watch`"),
    ] {
        let error = run(line).expect_err(line);
        assert!(error.contains(remedy), "{line}: {error}");
    }

    // A watch of one tag is complete until its slot moves.
    run("put {t}/1 first").expect("the write commits");
    let mut watch = Guard::spawn(&mut etcdctl(cluster.member(0), "watch {t}/ --prefix --rev 1"));
    let mut lines =
        BufReader::new(watch.0.stdout.take().expect("the output is piped")).lines().map_while(Result::ok);
    run("del {t}/ --prefix").expect("the write commits");
    assert_eq!(Vec::from_iter(lines.by_ref().take(6)).join(" "), "PUT {t}/1 first DELETE {t}/1 ");
    let location = cluster.json(0, "shard list {t}");
    let to = location["group"].as_u64().expect("the value is a number") % 4 + 1;
    let at_target = (0..).map(|number| format!("k{number}x")).find(|key| group(key) == to.to_string());
    // A target that is ahead of the source cannot continue its revisions.
    (0..12).for_each(|_| drop(run(&format!("put {} 1", at_target.as_ref().expect("the search is endless")))));
    cluster.json(0, &format!("shard move --slots {} --to {to}", location["slot"]));
    let error = std::io::read_to_string(watch.0.stderr.take().expect("the output is piped"))
        .expect("the output is UTF-8");
    assert!(error.contains("required revision has been compacted"), "{error}");
}

/// Puts two keys in each transaction until `stop`. Returns the numbers of the acknowledged transactions.
fn write_pairs(endpoint: &str, stop: &AtomicBool, acknowledged: &AtomicU64) -> Vec<u64> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("the runtime starts");
    runtime.block_on(async {
        let channel =
            Endpoint::from_shared(format!("http://{endpoint}")).expect("the address is valid").connect_lazy();
        let mut written = Vec::new();
        for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let put = |side| {
                let put = PutRequest { key: format!("k/{number}/{side}").into(), ..PutRequest::default() };
                RequestOp { request: Some(Request::Put(put)) }
            };
            let txn = TxnRequest { success: vec![put("left"), put("right")], ..TxnRequest::default() };
            let outcome = call_kv::<_, TxnResponse>(channel.clone(), "Txn", txn).await;
            if Fault::MembershipChange.tolerate(outcome).is_ok() {
                written.push(number);
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            delay_async(Purpose::Pacing, std::time::Duration::from_millis(5)).await;
        }
        written
    })
}

/// Sets its flag when it is dropped, so that a failing test ends its load.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Every original member leaves, so all keys must travel. Each engine is both a source and a target.
#[test]
#[ignore = "gate"]
fn a_cluster_grows_to_six_members_and_shrinks_again_under_load() {
    let dkv = Dkv::new("shards-growth");
    let peers = ["a", "b", "c", "d", "e", "f"].map(|name| (name, free_port()));
    let serve = |at: usize, flags: &str| {
        let engine = ["memory", "redb", "fjall"][at % 3];
        let cluster = initial_cluster(&peers[..3.max(at + 1)]);
        dkv.serve(peers[at].0, &format!("{cluster} --engine {engine} --snapshot-count 200 {flags}"), &[])
    };
    let mut members = Vec::from_iter((0..3).map(|at| serve(at, "--shards 2")));
    for (at, (name, port)) in peers.iter().enumerate().skip(3) {
        dkv.request(&members[0], &format!("member add {name} 127.0.0.1:{port}"));
        members.push(serve(at, "--initial-cluster-state existing"));
        eventually("the promotion", || members[at].get("/readyz").status == 200);
    }
    let router = &members[3];
    let replicas =
        |name: &str| fs::read_dir(dkv.path(name).join("groups")).expect("the member is sharded").count();
    let stop = AtomicBool::new(false);
    let acknowledged = AtomicU64::new(0);
    let written = thread::scope(|scope| {
        let _stop = Stop(&stop);
        let load = scope.spawn(|| write_pairs(&router.address, &stop, &acknowledged));
        let change = |line: &str| {
            let before = acknowledged.load(Ordering::Relaxed);
            eventually("writes", || acknowledged.load(Ordering::Relaxed) > before + 20);
            dkv.request(router, line);
        };
        change("shard rebalance");
        eventually("one replica each", || peers.iter().all(|(name, _)| replicas(name) == 1));
        change("shard add");
        change("member remove a");
        change("shard rebalance --without b,c");
        change("shard remove 1");
        eventually("empty members", || ["b", "c"].iter().all(|name| replicas(name) == 0));
        ["b", "c"].iter().for_each(|name| change(&format!("member remove {name}")));
        stop.store(true, Ordering::Relaxed);
        load.join().expect("the load does not fail")
    });

    drop(members);
    let members = [3, 4, 5].map(|at| serve(at, ""));
    await_cluster(&members);
    let found = dkv.request(&members[1], "get k/ --prefix --json");
    let found: Value = serde_json::from_str(&found).expect("the text is JSON");
    let mut sides = BTreeMap::<u64, usize>::new();
    for kv in found["kvs"].as_array().expect("the value is a list") {
        let number = kv["key"].as_str().and_then(|key| key.split('/').nth(1)?.parse().ok());
        *sides.entry(number.expect("the key belongs to the load")).or_default() += 1;
    }
    assert!(written.iter().all(|number| sides.contains_key(number)), "an acknowledged write is lost");
    assert!(sides.values().all(|count| *count == 2), "a transaction took effect in part");
}

#[test]
#[ignore = "gate"]
fn a_lost_replica_is_replaced_and_a_lost_majority_does_not_start_again() {
    let dkv = Dkv::new("shards-lost");
    let flags = format!("{} --shards 1", initial_cluster(&["a", "b", "c"].map(|name| (name, free_port()))));
    let serve = |name| dkv.serve(name, &flags, &[]);
    let lose = |name| fs::remove_dir_all(dkv.path(name).join("groups/1")).expect("the member has a replica");
    let error = |member: &Member, line: &str| {
        let output = dkv.run(&format!("{line} --endpoints {}", member.address));
        assert!(!output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let await_three_copies = |member: &Member| {
        eventually("three voters with the key", || {
            let list: Value =
                serde_json::from_str(&dkv.try_request(member, "shard list --json").ok()?).ok()?;
            let replicas = list["groups"][0]["replicas"].as_array()?;
            let has_key =
                |replica: &&Value| replica["state"]["keys"] == 1 && replica["state"]["is_voter"] == true;
            (replicas.iter().filter(has_key).count() == 3).then_some(())
        })
    };
    let [a, b, c] = ["a", "b", "c"].map(serve);
    dkv.request(&a, "put k v");
    await_three_copies(&a);

    drop(c);
    despite(Fault::Kill, || {
        let refusal = error(&a, "shard add");
        if refusal.contains("needs 3 running members") { Ok(()) } else { Err(refusal) }
    });
    lose("c");
    let c = serve("c");
    await_three_copies(&c);

    drop((a, b, c));
    ["a", "b"].into_iter().for_each(lose);
    let [a, _b] = ["a", "b"].map(serve);
    // The member is never ready, because its data group has no replica.
    despite(Fault::Restart, || dkv.try_request(&a, "move-leader a"));
    assert!(error(&a, "get k").contains("no leader"));
    assert!(!dkv.path("a/groups/1").exists());
}

#[test]
fn sharding_is_chosen_at_the_first_start() {
    let dkv = Dkv::new("shards-flags");
    let flags = initial_cluster(&[("a", free_port())]);
    let error = |name: &str, more: &str, status| {
        let line = format!("serve --name a --data-dir {name} --listen-client-urls 127.0.0.1:{}", free_port());
        let output = dkv.run(&format!("{line} {flags} {more}"));
        assert_eq!(output.status.code(), Some(status), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(error("new", "--shards 65", 2).contains("a member can hold at most 64"));
    assert!(error("new", "--shards 2 --max-level 1", 2).contains("omit --max-level"));

    dkv.request(&dkv.serve("a", &flags, &[]), "put k v");
    assert!(error("a", "--shards 2", 1).contains("the cluster is not sharded"));
    fs::create_dir(dkv.path("a/groups")).expect("the directory is writable");
    assert!(error("a", "", 1).contains("this member's cluster is not sharded"));

    fs::remove_dir_all(dkv.path("a")).expect("the directory is writable");
    dkv.request(&dkv.serve("a", &format!("{flags} --shards 2"), &[]), "put k v");
    assert_eq!(dkv.request(&dkv.serve("a", &flags, &[]), "get k"), "k\nv\n");
    fs::remove_dir_all(dkv.path("a/groups")).expect("the directory is writable");
    assert!(error("a", "", 1).contains("groups is missing"));
}
