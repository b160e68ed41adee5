//! The data directories, the backup and the recordings that 0.1.0 wrote are still readable.

use std::fs::{self, File};

use serde_json::Value;

use super::program::{Member, Program, initial_cluster};
use super::{fixture, json, read};
use crate::directory::copy;
use crate::server::free_port;

/// What 0.1.0 itself reported about the fixtures.
pub(crate) fn expected() -> Value {
    json(&read(&fixture("expected.json")))
}

/// Recreates the directories `a`, `b` and `c` byte for byte. The fixtures omit each file's trailing zeros.
pub(crate) fn unpack(dkv: &Program) {
    for name in ["a", "b", "c"] {
        copy(&fixture("members").join(name), &dkv.path(name));
    }
    let sizes = json(&read(&fixture("members/sizes.json")));
    for (name, size) in sizes.as_object().expect("the sizes are an object") {
        let file = File::options().write(true).open(dkv.path(name));
        let extended = file.and_then(|file| file.set_len(size.as_u64().expect("a size is a number")));
        extended.unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}

/// Asserts that `found` equals `expected`, except that objects may have more keys.
fn assert_includes(found: &Value, expected: &Value, path: &str) {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            fields
                .iter()
                .for_each(|(key, field)| assert_includes(&found[key], field, &format!("{path}.{key}")));
        }
        (Value::Array(found), Value::Array(items)) if found.len() == items.len() => {
            found.iter().zip(items).for_each(|(found, item)| assert_includes(found, item, path));
        }
        _ => assert_eq!(found, expected, "{path}"),
    }
}

fn assert_has_the_keys(dkv: &Program, member: &Member, flags: &str) {
    let keys = json(&dkv.retry(member, &format!("get '' --prefix --json {flags}")));
    assert_includes(&keys, &expected()["keys"], "keys");
}

#[test]
fn the_killed_members_restart_as_a_cluster() {
    let dkv = Program::current("directories");
    unpack(&dkv);
    let cluster = initial_cluster(&["a", "b", "c"].map(|name| (name, free_port())));
    let start = |name| dkv.serve(name, &cluster, &[]);
    // Without a quorum, the first member has only its own snapshot and log.
    let a = start("a");
    assert_has_the_keys(&dkv, &a, "--serializable");
    let members = [a, start("b"), start("c")];
    for member in &members {
        assert_has_the_keys(&dkv, member, "");
        let list = json(&dkv.retry(member, "member list --json"));
        assert_includes(&list["members"], &expected()["members"], "members");
    }
    dkv.retry(&members[2], "put upgraded yes");
    for member in &members {
        assert_eq!(dkv.retry(member, "get upgraded"), b"upgraded\nyes\n");
    }
}

#[test]
fn the_backup_restores() {
    let dkv = Program::current("backup");
    fs::copy(fixture("backup"), dkv.path("backup")).expect("the directory is writable");
    assert_includes(&json(&dkv.succeed("snapshot verify backup --json")), &expected()["backup"], "backup");
    let cluster = format!("{} --initial-cluster-token restored", initial_cluster(&[("new", free_port())]));
    dkv.succeed(&format!("snapshot restore backup --name new --data-dir new {cluster}"));
    assert_has_the_keys(&dkv, &dkv.serve("new", &cluster, &[]), "");
}

#[test]
fn the_recordings_replay_identically() {
    let dkv = Program::current("recordings");
    copy(&fixture("recordings"), &dkv.path(""));
    let mut replays = expected()["replays"].take();
    for name in ["a", "b", "c"] {
        let report = json(&dkv.succeed(&format!("replay {name}.rec --json")));
        assert!(report["equal"] == true && report["program"] == "0.1.0", "{report}");
        // This value is a sentence, which may be reworded.
        replays[name]["end"] = report["end"].clone();
        assert_includes(&report, &replays[name], name);
    }
    let report = json(&dkv.succeed("replay a.rec b.rec c.rec --json"));
    assert_eq!(report["holds"], true, "{report}");
    assert_includes(&report, &replays["together"], "together");
}
