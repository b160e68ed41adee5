//! The stores of feature level 3 keep their values apart, finish their conversion, and serve their archives.

use dkv::kv::{KeyRange, Record, View};
use dkv::machine::{IndexRow, Level, Meta, Table, Tables};
use dkv::node::disk::Directory;
use dkv::node::{EngineKind, EngineOptions, StoredEngine};
use serde_json::{Value, json};

use super::fixtures::releases_with_level;
use super::gateway::call;
use super::program::{Member, Program, initial_cluster, wait_while};
use super::{items, metric, text};
use crate::kit::await_ready;
use crate::server::free_port;

const ENGINES: [EngineKind; 2] = [EngineKind::Redb, EngineKind::Fjall];

/// The smallest value that the releases stored apart.
const LARGE_BYTES: usize = 512;

/// How many large values a table has in each place.
#[derive(Debug, Default, PartialEq)]
struct Places {
    apart: usize,
    in_index: usize,
}

impl Places {
    /// A row of the index equals the whole row only if it holds the value.
    fn count(&mut self, indexed: &IndexRow, whole: &IndexRow) {
        if indexed == whole {
            self.in_index += 1;
        } else {
            self.apart += 1;
        }
    }
}

/// Checks a store of this level without a member, and returns the places of its live values and of its history.
fn inspect(dkv: &Program, directory: &str, engine: EngineKind, level: u8) -> [Places; 2] {
    let disk = Directory::take(&dkv.path(directory)).expect("no member uses the directory");
    let store = StoredEngine::open(disk, EngineOptions::new(engine)).expect("the store opens");
    assert_eq!(Meta::of(&store).expect("the store is readable").level.number(), level, "{directory}");
    assert_eq!(store.check_values().expect("the store is readable"), None, "{directory}");
    let mut live = Places::default();
    for kv in store.range(&KeyRange::all()).map(|kv| kv.expect("the store is readable")) {
        if kv.record.value.len() >= LARGE_BYTES {
            let (_, indexed) =
                store.index_get(&kv.key).expect("the store is readable").expect("the key exists");
            live.count(&indexed, &kv.record.into());
        }
    }
    let mut history = Places::default();
    for (key, row) in store.rows(Table::Past, "".into()).map(|row| row.expect("the store is readable")) {
        if Record::from(row.clone()).value.len() >= LARGE_BYTES {
            let indexed = store.past_row(&key).expect("the store is readable").expect("the row exists");
            history.count(&indexed, &row.into());
        }
    }
    [live, history]
}

/// Asserts that a member has the hash that the release reported, and the value of each listed put.
fn assert_has_the_values(dkv: &Program, member: &Member, expected: &Value) {
    // The feature level stays low while a member is missing, so this waits only for the quorum.
    await_ready(member.port);
    for put in items(&expected["puts"]) {
        let line = format!("get {} --rev {} --print-value-only", text(&put["key"]), put["revision"]);
        let mut value = text(&put["text"]).as_bytes().to_vec();
        value.resize(put["bytes"].as_u64().expect("the size is a number") as usize, 0);
        value.push(b'\n');
        assert!(dkv.ask(member, &line) == value, "the value of {put} differs");
    }
    assert_eq!(call(member, "", "maintenance/hashkv", &json!({}))["hash"], expected["hash"]);
}

/// `stored.rs` reads these values through the members.
#[test]
fn the_killed_members_have_their_large_values_apart() {
    for release in releases_with_level(3) {
        let dkv = Program::current("values-apart");
        release.unpack("members", &dkv);
        for (name, engine) in ["b", "c"].into_iter().zip(ENGINES) {
            let places = [4, 2].map(|apart| Places { apart, in_index: 0 });
            assert_eq!(inspect(&dkv, name, engine, release.level()), places, "{name} of {}", release.0);
        }
    }
}

#[test]
fn a_half_done_conversion_finishes() {
    for release in releases_with_level(3) {
        // Opening a store may change it, so the member gets a copy of its own.
        let inspected = Program::current("conversion-inspected");
        let dkv = Program::current("conversion");
        release.unpack("conversion", &inspected);
        release.unpack("conversion", &dkv);
        for engine in ENGINES {
            let name = format!("converting-{engine}");
            let [live, history] = inspect(&inspected, &name, engine, release.level());
            assert!(live.apart >= 4 && live.in_index >= 4, "{name}: {live:?}");
            assert_eq!(history, Places { apart: 0, in_index: 2 }, "{name}");

            let member = dkv.serve(&name, &initial_cluster(&[(&name, free_port())]), &[]);
            assert_has_the_values(&dkv, &member, &release.expected()["conversion"][&name]);
            wait_while(|| metric(&member, "dkv_engine_converting") > 0.0);
            wait_while(|| metric(&member, "dkv_feature_level") < Level::LATEST.number().into());
            // The last step is durable only after a flush.
            dkv.request(&member, "defrag");
            drop(member);
            let places = [32, 2].map(|apart| Places { apart, in_index: 0 });
            assert_eq!(inspect(&dkv, &name, engine, Level::LATEST.number()), places, "{name}");
        }
    }
}

/// Starts one donor and the lagging member. They are a quorum in which only the donor can lead.
fn assert_catches_up_from(donor: &str) {
    for release in releases_with_level(3) {
        let dkv = Program::current(donor);
        release.unpack("archive", &dkv);
        let cluster =
            initial_cluster(&["donor-redb", "donor-fjall", "lagging"].map(|name| (name, free_port())));
        let leader = dkv.serve(donor, &cluster, &[]);
        let follower = dkv.serve("lagging", &cluster, &[]);
        assert_has_the_values(&dkv, &follower, &release.expected()["archive"]);
        assert!(metric(&leader, "dkv_archive_bytes") > 0.0, "{donor} has lost its archive");
        assert!(metric(&follower, "dkv_archive_fetched_entries_total") > 0.0, "no entry was fetched");
        assert_eq!(metric(&follower, "dkv_engine_copied_bytes_total"), 0.0, "the store was copied");
    }
}

#[test]
fn a_follower_catches_up_from_the_archive_of_a_redb_member() {
    assert_catches_up_from("donor-redb");
}

#[test]
fn a_follower_catches_up_from_the_archive_of_a_fjall_member() {
    assert_catches_up_from("donor-fjall");
}
