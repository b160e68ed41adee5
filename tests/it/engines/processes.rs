//! `dkv serve` on the disk engines: killed during a conversion, and defragmented.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

use dkv::node::EngineKind::{self, Fjall, Memory, Redb};
use dkv::node::disk::Directory;

use super::running::eventually;
use super::servers::CONVERSIONS;
use super::{WORKS, names, scratch, store_name};
use crate::faults::lost_directory::serve;
use crate::faults::snapshots::{defragment, put_large};
use crate::member::Serve;
use crate::programs::has;
use crate::server::free_port;

fn flags(kind: EngineKind) -> [String; 3] {
    [format!("--engine={kind}"), "--cache-bytes=8388608".to_owned(), "--snapshot-count=2".to_owned()]
}

fn start(directory: &Path, kind: EngineKind) -> Serve {
    serve(directory, &flags(kind).each_ref().map(String::as_str))
        .unwrap_or_else(|log| panic!("{kind}: {log}"))
}

fn get(member: &Serve, prefix: &str) -> String {
    let mut answer = (false, String::new());
    eventually("a read succeeds", || {
        answer = member.asked(&["get", prefix, "--prefix"]);
        answer.0
    });
    answer.1
}

/// The kill comes when the new store or image appears. On a busy machine the conversion may be over by then.
#[test]
#[ignore = "slow"]
fn a_member_that_is_killed_during_a_conversion_loses_nothing() {
    let scratch = scratch();
    let member = start(&scratch.0, Memory);
    (0..3).for_each(|number| put_large(&member, &format!("large/{number}")));
    let expected = get(&member, "large/");
    let disk = Directory::look_at(&scratch.0).expect(WORKS);
    assert!(expected.len() > 3_000_000);
    eventually("there is a snapshot", || !names(&disk, "snapshot-0").is_empty());
    drop(member);
    for kind in CONVERSIONS.into_iter().skip(1) {
        let mut serve = Command::new(env!("CARGO_BIN_EXE_dkv"));
        serve.args(["serve", &format!("--listen-client-urls=127.0.0.1:{}", free_port())]).args(flags(kind));
        serve
            .arg(format!("--initial-cluster=default=127.0.0.1:{}", free_port()))
            .arg("--data-dir")
            .arg(&scratch.0);
        let mut killed = serve.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
        eventually("the conversion begins", || {
            let is_new = |name: &String| match kind {
                Memory => name.starts_with("image-") || name.starts_with("snapshot-0"),
                _ => name.ends_with(&kind.to_string()),
            };
            names(&disk, "").iter().any(is_new) || killed.try_wait().expect("it was started").is_some()
        });
        killed.kill().and_then(|()| killed.wait()).expect("it was started");

        let member = start(&scratch.0, kind);
        assert!(get(&member, "large/") == expected, "{kind}");
        eventually("the snapshot suits the engine", || {
            member.asked(&["put", "small", "value"]).0
                && names(&disk, "snapshot-0").is_empty() != (kind == Memory)
        });
    }
}

fn allocated_bytes(path: &Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten();
    let own = fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512);
    own + below.map(|entry| allocated_bytes(&entry.path())).sum::<u64>()
}

#[test]
#[ignore = "slow"]
fn defragmenting_shrinks_a_store_after_deletes() {
    if !has("etcdctl") {
        return;
    }
    for kind in [Redb, Fjall] {
        let scratch = scratch();
        let member = start(&scratch.0, kind);
        let disk = Directory::look_at(&scratch.0).expect(WORKS);
        (0..8).for_each(|number| put_large(&member, &format!("large/{number}")));
        for request in [&["del", "large/", "--prefix"][..], &["put", "kept", "value"]] {
            assert!(member.asked(request).0, "{request:?}");
        }
        let response = member.asked(&["txn", "--json", "then", "get none"]).1;
        let response: serde_json::Value = serde_json::from_str(&response).expect("it is JSON");
        assert!(member.asked(&["compact", &response["revision"].to_string()]).0);
        let old = store_name(&disk);

        let output = defragment(&member);
        assert!(output.status.success(), "{kind}: {output:?}");
        eventually("the old store is removed", || !names(&disk, "store-").contains(&old));
        let size_bytes = allocated_bytes(&scratch.0.join(store_name(&disk)));
        assert!(size_bytes < 2 << 20, "{kind} takes {size_bytes} bytes");
        drop(member);
        assert_eq!(get(&start(&scratch.0, kind), "kept"), "kept\nvalue\n");
    }
}
