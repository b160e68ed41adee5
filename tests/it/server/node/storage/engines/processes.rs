//! `dkv serve` on the disk engines: killed during a conversion, and defragmented.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;

use dkv::node::EngineKind::{self, Fjall, Memory, Redb};
use dkv::node::disk::Directory;

use super::{CONVERSIONS, names, store_name};
use crate::kit::engines::{DISK_WORKS, scratch};
use crate::kit::etcd::defragment;
use crate::kit::programs::has;
use crate::kit::{Member, OFTEN, dkv, free_port, poll};

fn flags(kind: EngineKind) -> [String; 3] {
    [format!("--engine={kind}"), "--cache-bytes=8388608".to_owned(), "--snapshot-count=2".to_owned()]
}

fn start(directory: &Path, kind: EngineKind) -> Member {
    Member::try_alone(directory, &flags(kind).each_ref().map(String::as_str))
        .unwrap_or_else(|log| panic!("{kind}: {log}"))
}

fn get(member: &Member, prefix: &str) -> String {
    member.request(&["get", prefix, "--prefix"])
}

/// The kill comes when the new store or image appears. On a busy machine the conversion may be over by then.
#[test]
#[ignore = "gate"]
fn a_member_that_is_killed_during_a_conversion_loses_nothing() {
    let scratch = scratch();
    let member = start(scratch.path(), Memory);
    (0..3).for_each(|number| member.put_large(&format!("large/{number}")));
    let expected = get(&member, "large/");
    let disk = Directory::look_at(scratch.path()).expect(DISK_WORKS);
    assert!(expected.len() > 3_000_000);
    poll(OFTEN, "there is a snapshot", || !names(&disk, "snapshot-0").is_empty());
    drop(member);
    for kind in CONVERSIONS.into_iter().skip(1) {
        let mut serve = dkv(&["serve", &format!("--listen-client-urls=127.0.0.1:{}", free_port())]);
        serve.args(flags(kind));
        serve
            .arg(format!("--initial-cluster=default=127.0.0.1:{}", free_port()))
            .arg("--data-dir")
            .arg(scratch.path());
        let mut killed =
            serve.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the program starts");
        poll(OFTEN, "the conversion begins", || {
            let is_new = |name: &String| match kind {
                Memory => name.starts_with("image-") || name.starts_with("snapshot-0"),
                _ => name.ends_with(&kind.to_string()),
            };
            names(&disk, "").iter().any(is_new) || killed.try_wait().expect("the process exists").is_some()
        });
        killed.kill().and_then(|()| killed.wait()).expect("the process exists");

        let member = start(scratch.path(), kind);
        assert!(get(&member, "large/") == expected, "{kind}");
        poll(OFTEN, "the snapshot suits the engine", || {
            member.put("small", "value");
            names(&disk, "snapshot-0").is_empty() != (kind == Memory)
        });
    }
}

fn allocated_bytes(path: &Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten();
    let own = fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512);
    own + below.map(|entry| allocated_bytes(&entry.path())).sum::<u64>()
}

#[test]
#[ignore = "gate"]
fn defragmenting_shrinks_a_store_after_deletes() {
    if !has("etcdctl") {
        return;
    }
    for kind in [Redb, Fjall] {
        let scratch = scratch();
        let member = start(scratch.path(), kind);
        let disk = Directory::look_at(scratch.path()).expect(DISK_WORKS);
        (0..8).for_each(|number| member.put_large(&format!("large/{number}")));
        for request in [&["del", "large/", "--prefix"][..], &["put", "kept", "value"]] {
            assert!(member.succeeds(request), "{request:?}");
        }
        let response = member.prints(&["txn", "--json", "then", "get none"]);
        let response: serde_json::Value = serde_json::from_str(&response).expect("the output is JSON");
        assert!(member.succeeds(&["compact", &response["revision"].to_string()]));
        let old = store_name(&disk);

        let output = defragment(&member);
        assert!(output.status.success(), "{kind}: {output:?}");
        poll(OFTEN, "the old store is removed", || !names(&disk, "store-").contains(&old));
        let size_bytes = allocated_bytes(&scratch.join(store_name(&disk)));
        assert!(size_bytes < 2 << 20, "{kind} takes {size_bytes} bytes");
        drop(member);
        assert_eq!(get(&start(scratch.path(), kind), "kept"), "kept\nvalue\n");
    }
}
