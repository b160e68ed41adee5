//! Members of two releases serve one cluster with users, and end with equal hashes.
//!
//! `DKV_OLD_RELEASE` names the program of every second member, which must be release 0.1.1 or later.
//! `.ci/nightly upgrade` sets it. Without it, all members run this build.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use dkv::machine::Level;
use serde_json::{Value, json};

use super::fixtures::RELEASES;
use super::gateway::{call_despite, call_once, log_in};
use super::program::{Member, Program, eventually, http, initial_cluster};
use super::{get_json, items, json};
use crate::kit::{Fault, await_ready, dkv_path};
use crate::server::free_port;

/// A data group has three replicas, so one of four members reaches it only through the others.
const NAMES: [&str; 4] = ["old1", "new1", "old2", "new2"];

const PERMISSION_DENIED: u64 = 7;

struct Mixed {
    members: [Member; 4],
    /// The `Authorization` header of each user.
    logins: BTreeMap<&'static str, String>,
    programs: [Program; 2],
}

fn bytes(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Sends a call with these headers to this path, and returns the answer or the error.
type Call = fn(&Member, &str, &str, &Value) -> Value;

fn call_during_move(member: &Member, headers: &str, path: &str, request: &Value) -> Value {
    call_despite(Fault::MembershipChange, member, headers, path, request)
}

fn succeed(call: Call, member: &Member, headers: &str, path: &str, request: &Value) -> Value {
    let response = call(member, headers, path, request);
    assert!(response["code"].is_null(), "{path} {request}: {response}");
    response
}

/// The highest feature level of a program, which is a release or this build.
fn level_of(program: &Program) -> u8 {
    let version = program.succeed("--version");
    let release = RELEASES.into_iter().find(|release| version == format!("dkv {}\n", release.0).as_bytes());
    release.map_or(Level::LATEST.number(), |release| release.level())
}

impl Mixed {
    /// Starts a cluster in which the user `app` may use the prefix `app/`.
    fn start(name: &str, flags: &str) -> Mixed {
        let old = env::var("DKV_OLD_RELEASE").unwrap_or(dkv_path().to_owned());
        let programs = [Program::at(Path::new(&old), &format!("{name}-old")), Program::current(name)];
        let flags = format!("{} {flags}", initial_cluster(&NAMES.map(|name| (name, free_port()))));
        let members: [Member; 4] = std::array::from_fn(|at| programs[at % 2].serve(NAMES[at], &flags, &[]));
        // The writes must use the formats of the highest level that both releases have.
        let level = level_of(&programs[0]);
        for member in &members {
            eventually("the old release's level", || {
                (get_json(member, "/status")["level"] == level).then_some(())
            });
            await_ready(member.port);
        }
        programs[1].ask(&members[1], "config set open-join off");
        let permission = json!({"permType": "READWRITE", "key": bytes("app/"), "range_end": bytes("app0")});
        let mut changes = Vec::new();
        for name in ["root", "app"] {
            changes.push(("role/add", json!({"name": name})));
            changes.push(("user/add", json!({"name": name, "password": format!("{name}-password")})));
            changes.push(("user/grant", json!({"user": name, "role": name})));
        }
        changes.extend([("role/grant", json!({"name": "app", "perm": permission})), ("enable", json!({}))]);
        for ((path, request), member) in changes.iter().zip(members.iter().cycle()) {
            succeed(call_once, member, "", &format!("auth/{path}"), request);
        }
        let logins = BTreeMap::from(["root", "app"].map(|user| (user, log_in(&members[0], user))));
        Mixed { logins, members, programs }
    }

    /// Writes through each member, and sees the write in a watch at every member.
    fn write_everywhere(&self, round: usize, call: Call) {
        let app = &self.logins["app"];
        for (name, member) in NAMES.iter().zip(&self.members) {
            let key = |number: u32| bytes(&format!("app/{round}/{name}/{number}"));
            let put = |number: u32| json!({"key": key(number), "value": bytes(name), "prev_kv": true});
            let puts = Vec::from_iter((0..8).map(|number| json!({"request_put": put(number)})));
            succeed(call, member, app, "kv/txn", &json!({"success": puts}));
            let written = succeed(call, member, app, "kv/put", &put(0));
            assert_eq!(written["prev_kv"]["value"], bytes(name));
            succeed(call, member, app, "kv/deleterange", &json!({"key": key(1), "range_end": key(4)}));
            let left = succeed(call, member, app, "kv/range", &json!({"key": key(0), "range_end": key(9)}));
            assert_eq!(left["count"], "5");
            assert_eq!(
                call(member, app, "kv/put", &json!({"key": bytes("other")}))["code"],
                PERMISSION_DENIED
            );

            let revision = &written["header"]["revision"];
            let watch = json!({"create_request": {"key": key(0), "start_revision": revision}}).to_string();
            for watcher in &self.members {
                let event = eventually("the event of the put", || {
                    let mut lines = http(watcher.port, "POST /v3/watch", app, &watch).body;
                    lines.find_map(|line| json(line.as_bytes())["result"]["events"].get(0).cloned())
                });
                assert_eq!(&event["kv"]["mod_revision"], revision);
            }
        }
    }

    /// Waits until `replicas` members return a hash, and all return the same.
    fn assert_equal_hashes(&self, metadata: &str, replicas: usize) {
        let headers = format!("{}{metadata}", self.logins["root"]);
        eventually(&format!("equal hashes {metadata}"), || {
            let answers = self
                .members
                .iter()
                .map(|member| call_once(member, &headers, "maintenance/hashkv", &json!({})));
            let hashes = Vec::from_iter(answers.filter_map(|answer| answer["hash"].as_u64()));
            (hashes.len() == replicas && BTreeSet::from_iter(hashes).len() == 1).then_some(())
        });
    }
}

#[test]
#[ignore = "gate"]
fn a_cluster_with_users_has_one_hash_whichever_release_leads() {
    let cluster = Mixed::start("mixed-users", "");
    let root = &cluster.logins["root"];
    for (round, leader) in cluster.members[..2].iter().enumerate() {
        eventually("the transfer of leadership", || {
            let status = succeed(call_once, leader, root, "maintenance/status", &json!({}));
            let id = &status["header"]["member_id"];
            for member in &cluster.members {
                // Only the leader accepts the call.
                let answer =
                    call_once(member, root, "maintenance/transfer-leadership", &json!({"targetID": id}));
                if let Some(error) = answer["message"].as_str() {
                    drop(Fault::Transfer.tolerate(Err::<(), _>(error.to_owned())));
                }
            }
            (status["leader"] == *id).then_some(())
        });
        cluster.members.iter().for_each(|member| await_ready(member.port));
        cluster.write_everywhere(round, call_once);
        cluster.assert_equal_hashes("", NAMES.len());
    }
    // The steps of an upgrade wait for this after each member.
    let doctor = format!("doctor --user root:root-password {}", cluster.members[0].endpoint());
    eventually(&doctor, || cluster.programs[1].run(&doctor).status.success().then_some(()));
}

#[test]
#[ignore = "gate"]
fn each_group_of_a_sharded_cluster_has_one_hash_after_a_move() {
    let cluster = Mixed::start("mixed-shards", "--shards 3");
    let member = &cluster.members[1];
    cluster.write_everywhere(0, call_once);
    cluster.programs[1].ask(member, "shard add --user root:root-password");
    cluster.write_everywhere(1, call_during_move);
    let report = get_json(member, "/shards");
    assert!(items(&report["groups"]).len() >= 4, "{report}");
    for group in items(&report["groups"]) {
        cluster.assert_equal_hashes(&format!("Grpc-Metadata-dkv-shard: {}\r\n", group["group"]), 3);
    }
}
