//! Authentication on real members, in the cases that the comparison with a single etcd cannot cover.

use std::fs;

use dkv::auth::{self, Accounts, Caller, Change};
use dkv::kv::Put;
use dkv::machine::{Op, Txn};
use dkv::raft::{Entry, EntryId, NodeId, Payload, Term};
use dkv::shard::{self, Coordinator, Map, Next, Procedure, Reply, Request};
use dkv::state_machine::{Proposal, StateMachine};
use serde_json::{Value, json};

use crate::kit::gateway::{PASSWORD, call, change, denies, enable, key, login, request, stream};
use crate::kit::{Cluster, Dkv, Fault, Member, despite, free_port, initial_cluster};

/// Checks reads and writes of keys that fall into different groups.
fn enforces_the_role(member: &Member, app: &str) {
    for (number, path) in (4..16).flat_map(|number| [(number, "kv/put"), (number, "kv/range")]) {
        request(member, app, path, &key(&format!("a{number}")));
        denies(member, app, path, &key(&format!("b{number}")), "permission denied");
    }
    denies(member, "", "kv/put", &key("a0"), "user name is empty");
    let mut puts = Vec::from_iter((4..16).map(|number| json!({ "request_put": key(&format!("a{number}")) })));
    request(member, app, "kv/txn", &json!({ "success": puts }));
    puts.push(json!({ "request_put": key("b") }));
    denies(member, app, "kv/txn", &json!({ "failure": puts }), "permission denied");
    denies(member, app, "kv/range", &json!({ "key": "YQ==", "range_end": "AA==" }), "permission denied");
}

fn a_revocation_ends_a_watch(cluster: &Cluster, [root, app]: &[String; 2]) {
    let mut watch = stream(cluster.member(2), app, "watch", &json!({ "create_request": key("a-watched") }));
    let created = watch.next().expect("the watcher is created");
    assert_eq!([&created["result"]["created"], &created["result"]["canceled"]], [&json!(true), &Value::Null]);
    change(cluster.member(0), root, "user/revoke", json!({ "name": "app", "role": "app" }));
    request(cluster.member(0), root, "kv/put", &key("a-watched"));
    let last = watch.next().expect("the watcher is cancelled");
    assert!(last["result"]["cancel_reason"].to_string().contains("permission denied"), "{last}");
    denies(cluster.member(1), app, "kv/put", &key("a0"), "permission denied");
}

/// Restores `backup` as a cluster of one member, which must have the accounts and accept no old token.
fn a_restore_keeps_the_accounts(cluster: &Cluster, flags: &str, old_token: &str) {
    let peers = initial_cluster(&[("r", free_port())]);
    cluster.dkv.succeed(&format!(
        "snapshot restore backup --name r --data-dir r --initial-cluster-token r {peers} {flags}"
    ));
    let restored = cluster.dkv.serve("r", &peers, &[]);
    enforces_the_role(&restored, &login(&restored, "app"));
    denies(&restored, old_token, "kv/range", &key("a0"), "invalid auth token");
}

#[test]
fn every_member_enforces_the_accounts() {
    let mut cluster = Cluster::start("authentication", 3, "--log-level debug");
    let tokens = enable(cluster.member(0));
    let [root, app] = &tokens;
    enforces_the_role(cluster.member(1), app);
    assert!(call(cluster.member(1), app, "maintenance/status", &json!({})).is_ok());
    denies(cluster.member(1), "", "maintenance/status", &json!({}), "user name is empty");
    for line in [
        "config get",
        "config set open-join on",
        "snapshot save stolen",
        "member remove c",
        "compact 2",
        "geo status",
    ] {
        let error = cluster.error(&format!("{line} --user app:{PASSWORD}"));
        assert!(error.contains("permission denied"), "{line}: {error}");
    }
    cluster.text(0, &format!("snapshot save backup --user root:{PASSWORD}"));
    a_revocation_ends_a_watch(&cluster, &tokens);
    change(cluster.member(0), root, "user/changepw", json!({ "name": "app" }));
    denies(cluster.member(0), "", "auth/authenticate", &json!({ "name": "app" }), "authentication failed");
    denies(cluster.member(1), app, "kv/put", &key("a0"), "invalid auth token");

    let pages = ["metrics", "status"]
        .map(|page| String::from_iter(cluster.member(0).get(&format!("/{page}")).lines()));
    let status: Value = serde_json::from_str(&pages[1]).expect("the text is JSON");
    assert_eq!([&status["hash"], &status["is_hash_hidden"]], [&Value::Null, &json!(true)]);
    cluster.members.truncate(1);
    cluster.text(0, &format!("snapshot save without-quorum --user root:{PASSWORD}"));
    cluster.members.clear();
    let log = fs::read_to_string(cluster.dkv.path("a.log")).expect("the file exists");
    let dump = String::from_utf8(cluster.dkv.succeed("wal dump a")).expect("the output is UTF-8");
    assert!(log.contains("Authenticate") || log.contains("authenticate"));
    assert!(dump.contains("AddUser"));
    for text in pages.iter().chain([&log, &dump]) {
        assert_eq!([PASSWORD, "argon2", root, app].into_iter().find(|secret| text.contains(secret)), None);
    }
    a_restore_keeps_the_accounts(&cluster, "", root);
}

#[test]
#[ignore = "gate"]
fn every_group_enforces_the_accounts() {
    let mut cluster = Cluster::start("sharded-authentication", 3, "--shards 2");
    let tokens = enable(cluster.member(0));
    cluster.text(0, &format!("shard add --user root:{PASSWORD}"));
    enforces_the_role(cluster.member(1), &tokens[1]);
    cluster.text(0, &format!("snapshot save backup --user root:{PASSWORD}"));
    a_revocation_ends_a_watch(&cluster, &tokens);
    cluster.members.clear();
    a_restore_keeps_the_accounts(&cluster, "--shards 2", &tokens[0]);
}

#[test]
#[ignore = "gate"]
fn a_new_member_serves_no_keys_from_before_authentication() {
    let dkv = Dkv::new("authentication-join");
    let peers = [("a", free_port()), ("b", free_port())];
    let first = dkv.serve("a", &initial_cluster(&peers[..1]), &[]);
    // The replay must take a while.
    let put = json!({ "key": "YQ==", "value": "A".repeat(1 << 20) });
    (0..20).for_each(|_| _ = request(&first, "", "kv/put", &put));
    enable(&first);
    let add = json!({ "peerURLs": [format!("http://127.0.0.1:{}", peers[1].1)], "isLearner": true });
    call(&first, &login(&first, "root"), "cluster/member/add", &add).expect("root adds members");
    let new = dkv.serve("b", &format!("{} --initial-cluster-state existing", initial_cluster(&peers)), &[]);
    let read = json!({ "key": "YQ==", "serializable": true, "keys_only": true });
    despite(Fault::MembershipChange, || {
        let error = call(&new, "", "kv/range", &read).expect_err("the new member serves no key");
        if error.contains("user name is empty") { Ok(()) } else { Err(error) }
    });
}

fn apply(machine: &mut StateMachine, command: Vec<u8>) -> Option<Reply> {
    let id = EntryId::new(Term(1), machine.applied().index.next());
    let entry = Entry { id, payload: Payload::Command(command.into()) };
    shard::Command::reply(machine.apply(&entry).expect("the entry applies")?)
}

#[test]
fn a_group_confirms_new_accounts_only_after_its_earlier_transactions() {
    let map = Map::new(2, &[NodeId(1)]).expect("the map is valid");
    let then = (4..16).map(|key| Op::Put(Put::new(key.to_string().as_str(), "1"))).collect();
    let mut coordinator: Coordinator =
        Coordinator::new(Txn { compares: Vec::new(), then, otherwise: Vec::new() }, 1);
    let Next::Round(calls) = coordinator.step(&map, Vec::new()).next else {
        panic!("the coordinator starts no round")
    };
    let (home, Request::Propose(prepare @ shard::Command::Prepare { txn, .. })) = &calls[0] else {
        panic!("{calls:?}")
    };

    let mut group = StateMachine::default();
    apply(&mut group, shard::Command::Found(map.initial_slots(*home)).to_entry());
    let mut meta = group.clone();
    apply(&mut meta, auth::Command::Change(Caller::Anonymous, Change::AddRole("app".to_owned())).to_entry());
    let copy = auth::Command::Copy(Accounts::of(meta.engine()).expect("an engine in memory does not fail"))
        .to_entry();
    apply(&mut group, prepare.to_entry());
    assert_eq!(apply(&mut group, copy.clone()), Some(Reply::Conflict));
    apply(&mut group, shard::Command::Abort(*txn).to_entry());
    apply(&mut group, prepare.to_entry());
    assert_eq!(apply(&mut group, copy), Some(Reply::Done));
}
