//! The linked clusters of each release resume their link, and their backups restore. Links also keep their
//! commands' output and their metrics.

use std::env;
use std::fs::File;

use serde_json::Value;

use super::endpoints::add_metrics;
use super::fixtures::{Release, releases_with_level};
use super::program::{Member, Program, eventually, http, initial_cluster};
use super::stored::{all_keys, restore};
use super::survey::assert_covers;
use super::{assert_includes, get_json, items, json, text};
use crate::server::free_port;

const NAMES: [&str; 2] = ["eu", "us"];

/// The replicated keys once each cluster has merged what the other wrote and deleted while they were apart.
/// The cluster `us` wrote `conflict` last.
const MERGED: [(&str, &str); 6] = [
    ("before-link", "eu"),
    ("conflict", "us"),
    ("merged-eu", "19"),
    ("merged-us", "19"),
    ("pending-eu", "eu"),
    ("pending-us", "us"),
];

fn link_status(dkv: &Program, member: &Member) -> Value {
    json(&dkv.request(member, "geo status --json"))["links"][0].take()
}

/// Links the two clusters, and returns the output of both commands.
fn link(dkv: &Program, members: &[Member; 2]) -> [Vec<u8>; 2] {
    [(0, 1), (1, 0)].map(|(own, other)| {
        members[other].await_start();
        let line = format!("geo link {} {} --prefix global/ --json", NAMES[other], members[other].endpoint());
        dkv.request(&members[own], &line)
    })
}

/// Asserts that the clusters merge their old writes, and that new writes replace them in both directions.
fn assert_converge(dkv: &Program, members: &[Member; 2], release: Release) {
    // From level 3 on, each cluster also wrote a large value while they were apart.
    let large = NAMES.map(|name| (format!("global/large-{name}"), format!("{name:.<512}")));
    for (name, member) in NAMES.iter().zip(members) {
        let mut wanted = MERGED.map(|(key, value)| (format!("global/{key}"), value)).to_vec();
        wanted.push(("local".to_owned(), name));
        if release.level() >= 3 {
            wanted.extend(large.iter().map(|(key, value)| (key.clone(), value.as_str())));
            wanted.sort();
        }
        eventually(&format!("{name} has {wanted:?}"), || {
            let keys = all_keys(dkv, member);
            let found =
                items(&keys["kvs"]).iter().map(|kv| (text(&kv["key"]).to_owned(), text(&kv["value"])));
            found.eq(wanted.iter().cloned()).then_some(())
        });
    }
    for (own, other) in [(0, 1), (1, 0)] {
        let key = format!("global/merged-{}", NAMES[other]);
        dkv.request(&members[own], &format!("put {key} new"));
        eventually(&key, || {
            dkv.request(&members[other], &format!("get {key}")).ends_with(b"\nnew\n").then_some(())
        });
    }
}

#[test]
fn the_link_resumes_at_its_cursor() {
    // A link stores the address of the other cluster, so two runs on one machine must take turns.
    let path = env::temp_dir().join("dkv-release-links.lock");
    let lock = File::open(&path).or_else(|_| File::create(&path)).expect("the directory is writable");
    lock.lock().expect("the file system has locks");
    releases_with_level(2).for_each(assert_resumes);
}

fn assert_resumes(release: Release) {
    let dkv = Program::current("link-resumes");
    let expected = release.expected()["links"].take();
    release.unpack("links", &dkv);
    let start = |name| {
        let cluster = initial_cluster(&[(name, free_port())]);
        let engine = release.engine_flag(name);
        let listen = format!("--listen-client-urls {}", text(&expected[name]["client_address"]));
        dkv.serve(name, &format!("{cluster} --initial-cluster-token {name} {engine} {listen}"), &[])
    };
    for name in NAMES {
        let alone = start(name);
        assert_includes(&all_keys(&dkv, &alone), &expected[name]["keys"], name);
        assert_includes(&link_status(&dkv, &alone), &expected[name]["link"], name);
    }
    let members = NAMES.map(start);
    assert_converge(&dkv, &members, release);
    for (name, member) in NAMES.iter().zip(&members) {
        let state_merges = &expected[name]["link"]["state_merges"];
        assert_eq!(&link_status(&dkv, member)["state_merges"], state_merges, "{name} has lost its cursor");
    }
}

#[test]
fn the_backups_keep_their_stamps_and_tombstones() {
    for release in releases_with_level(2) {
        let dkv = Program::current("links-backups");
        let expected = release.expected()["links"].take();
        release.unpack("links", &dkv);
        let members = NAMES.map(|name| {
            let member = restore(&dkv, &expected[name]["backup"], &format!("new-{name}"), "", "memory");
            assert_includes(&all_keys(&dkv, &member), &expected[name]["keys"], name);
            member
        });
        link(&dkv, &members);
        assert_converge(&dkv, &members, release);
    }
}

#[test]
fn links_keep_their_output_and_metrics() {
    assert_covers("links", |dkv, facts| {
        let members = NAMES.map(|name| dkv.serve(name, &initial_cluster(&[(name, free_port())]), &[]));
        facts.add_json_lines("geo link", &link(dkv, &members).concat());
        let [eu, us] = members;
        eventually("the link streams", || link_status(dkv, &eu)["lag_ms"].as_u64());
        facts.add_json("GET /status, links", &get_json(&eu, "/status")["links"]);
        add_metrics(facts, http(eu.port, "GET /metrics", "", ""), |sample| sample.starts_with("dkv_geo_"));
        facts.add_requests(
            dkv,
            &eu,
            &[
                ("geo status", "geo status --hash --json"),
                ("status", "status --json"),
                ("geo forget (still linked)", "geo forget global/ --json"),
            ],
        );
        drop(us);
        let broken = || Some(link_status(dkv, &eu)).filter(|link| link["state"] == "broken");
        facts.add_json("geo status (broken link)", &eventually("the link breaks", broken));
        facts.add_requests(
            dkv,
            &eu,
            &[
                ("geo unlink", "geo unlink us --json"),
                ("geo unlink (no such link)", "geo unlink ap --json"),
                ("geo forget", "geo forget global/ --json"),
            ],
        );
    });
}
