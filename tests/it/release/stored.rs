//! The data directories, backups and recordings that the releases wrote are still readable.

use std::fs;

use serde_json::Value;

use super::fixtures::{RELEASES, Release, V0_1_0, releases_with_level};
use super::gateway::{assert_answers_and_disable_auth, hash_as_root};
use super::program::{Member, Program, eventually, initial_cluster};
use super::{assert_includes, get_json, items, json, text};
use crate::directory::copy;
use crate::server::free_port;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// What 0.1.0 reported about its fixtures.
pub(crate) fn expected() -> Value {
    V0_1_0.expected()
}

/// Recreates the directories `a`, `b` and `c` of 0.1.0.
pub(crate) fn unpack(dkv: &Program) {
    V0_1_0.unpack("members", dkv);
}

pub(super) fn all_keys(dkv: &Program, member: &Member) -> Value {
    json(&dkv.request(member, "get '' --prefix --json"))
}

/// Verifies the backup that `summary` describes, restores it with `flags`, and starts the only member `name`.
pub(super) fn restore(dkv: &Program, summary: &Value, name: &str, flags: &str, engine: &str) -> Member {
    let file = text(&summary["file"]);
    assert_includes(&json(&dkv.succeed(&format!("snapshot verify {file} --json"))), summary, file);
    let cluster = format!("{} --initial-cluster-token restored", initial_cluster(&[(name, free_port())]));
    dkv.succeed(&format!("snapshot restore {file} --name {name} --data-dir {name} {cluster} {flags}"));
    dkv.serve(name, &format!("{cluster} --engine {engine}"), &[])
}

/// Asserts that each member has all that the release stored, and that the cluster accepts writes.
fn assert_has_the_data(dkv: &Program, members: &[Member], release: Release) {
    let expected = release.expected();
    // Release 0.1.0 has no history, leases or users.
    if release != V0_1_0 {
        assert_answers_and_disable_auth(members, &expected);
    }
    for member in members {
        assert_includes(&all_keys(dkv, member), &expected["keys"], release.0);
    }
    let mut kvs = items(&expected["keys"]["kvs"]).to_vec();
    if let Some(lease) = kvs.iter().find_map(|kv| kv.get("lease")).cloned() {
        kvs.retain(|kv| kv["lease"] != lease);
        let left = eventually("the end of a lease", || {
            dkv.run(&format!("lease revoke {} --endpoints {}", text(&lease), members[0].endpoint()));
            Some(all_keys(dkv, &members[0])).filter(|keys| keys["revision"] != expected["keys"]["revision"])
        });
        assert_includes(&left["kvs"], &kvs.into(), "the keys without the lease");
    }
    dkv.request(&members[members.len() - 1], "put upgraded yes");
    for member in members {
        assert_eq!(dkv.request(member, "get upgraded"), b"upgraded\nyes\n");
    }
}

#[test]
#[ignore = "gate"]
fn each_killed_member_has_its_keys_without_a_quorum() {
    for release in RELEASES {
        let (dkv, expected) = (Program::current("alone"), release.expected());
        release.unpack("members", &dkv);
        let cluster = initial_cluster(&NAMES.map(|name| (name, free_port())));
        for name in NAMES {
            dkv.succeed(&format!("wal verify {name}"));
            let member = dkv.serve(name, &format!("{cluster} {}", release.engine_flag(name)), &[]);
            eventually(&format!("{name} of {} has the hash of the backup", release.0), || {
                // Later fixtures have authentication on.
                let hash = if release == V0_1_0 {
                    get_json(&member, "/status")["hash"]["keys"].take()
                } else {
                    hash_as_root(&member)
                };
                (hash == expected["backup"]["hash"]).then_some(())
            });
            // A member without a quorum cannot have raised its level.
            assert_eq!(get_json(&member, "/status")["level"], release.level(), "{name} of {}", release.0);
            if release == V0_1_0 {
                let keys = json(&dkv.ask(&member, "get '' --prefix --json --serializable"));
                assert_includes(&keys, &expected["keys"], name);
            }
        }
    }
}

#[test]
fn the_killed_members_restart_as_a_cluster() {
    for release in RELEASES {
        let (dkv, expected) = (Program::current("directories"), release.expected());
        release.unpack("members", &dkv);
        let cluster = initial_cluster(&NAMES.map(|name| (name, free_port())));
        let members =
            NAMES.map(|name| dkv.serve(name, &format!("{cluster} {}", release.engine_flag(name)), &[]));
        assert_has_the_data(&dkv, &members, release);
        for member in &members {
            let list = json(&dkv.request(member, "member list --json"));
            assert_includes(&list["members"], &expected["members"], release.0);
            if let Some(settings) = expected.get("settings") {
                assert_includes(&json(&dkv.request(member, "config get --json")), settings, release.0);
            }
        }
    }
}

#[test]
#[ignore = "gate"]
fn the_backups_restore() {
    let on_disk = releases_with_level(2).flat_map(|release| [(release, "redb"), (release, "fjall")]);
    for (release, engine) in RELEASES.map(|release| (release, "memory")).into_iter().chain(on_disk) {
        let dkv = Program::current("backup");
        fs::copy(release.fixture("backup"), dkv.path("backup")).expect("the directory is writable");
        let member = restore(&dkv, &release.expected()["backup"], "new", "", engine);
        assert_has_the_data(&dkv, &[member], release);
    }
}

#[test]
fn the_recordings_replay_identically() {
    for release in RELEASES {
        let dkv = Program::current("recordings");
        copy(&release.fixture("recordings"), &dkv.path(""));
        let mut replays = release.expected()["replays"].take();
        for name in NAMES {
            let report = json(&dkv.succeed(&format!("replay {name}.rec --json")));
            assert!(report["equal"] == true && report["program"] == release.0, "{report}");
            // This value is a sentence, which may be reworded.
            replays[name]["end"] = report["end"].clone();
            assert_includes(&report, &replays[name], name);
        }
        let report = json(&dkv.succeed("replay a.rec b.rec c.rec --json"));
        assert_eq!(report["holds"], true, "{report}");
        assert_includes(&report, &replays["together"], "together");
    }
}
