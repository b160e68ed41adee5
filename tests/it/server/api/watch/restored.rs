//! A client resumes its watch on a restored cluster, before anyone has written.

use dkv::api::messages::{RangeRequest, RangeResponse};

use super::*;
use crate::kit::{Dkv, Member, eventually_async, free_port, initial_cluster};

/// The revision of the backups.
const SAVED: i64 = 3;

const BUMP: &str = "--bump-revision 1000 --mark-compacted";

/// Starts the member `old` with these flags, writes `key` twice, and saves `backup`.
async fn save(dkv: &Dkv, flags: &str) {
    let cluster = initial_cluster(&[("old", free_port())]);
    let member = dkv.serve("old", &format!("{cluster} {flags}"), &[]).ready();
    let connection = Connection::to(&member).await;

    connection.put("key", "first").await;
    assert_eq!(connection.put("key", "second").await, SAVED);
    dkv.request(&member, "snapshot save backup");
}

/// Restores a file as the only member `name`, and returns the flags that start it.
fn restore(dkv: &Dkv, name: &str, file_and_flags: &str) -> String {
    let cluster = format!("{} --initial-cluster-token new", initial_cluster(&[(name, free_port())]));
    dkv.succeed(&format!("snapshot restore {file_and_flags} --name {name} --data-dir {name} {cluster}"));
    cluster
}

/// Asserts that an old watch is cancelled at `start`, which is the store's revision, and that a client can read and watch
/// there.
async fn assert_resumes_at(member: &Member, start: i64) {
    assert_resumes_through(&Connection::to(member).await, start).await;
}

async fn assert_resumes_through(connection: &Connection, start: i64) {
    let read = async |revision| {
        let request = RangeRequest { key: "key".into(), revision, ..RangeRequest::default() };
        connection.call::<RangeResponse>("/etcdserverpb.KV/Range", request).await
    };
    let latest = eventually_async("a leader", async || read(0).await.ok()).await;
    assert_eq!(latest.header.expect("every response has a header").revision, start);

    let mut stream = connection.watch().await;
    stream.create(WatchCreateRequest { start_revision: start - 1, ..key("key") }).await;
    let end = stream.next().await;
    assert_eq!((end.canceled, end.compact_revision), (true, start));
    assert_eq!(read(start).await.expect("the revision can be read").kvs, latest.kvs);

    stream.create(WatchCreateRequest { start_revision: start, prev_kv: true, ..key("key") }).await;
    stream.request(ProgressRequest(WatchProgressRequest {})).await;
    let progress = stream.next().await;
    assert_eq!((progress.canceled, progress.events.len(), revision(&progress)), (false, 0, start));
}

#[tokio::test]
async fn every_restore_that_skips_revisions_is_compacted_at_its_own() {
    let dkv = Dkv::new("watch-restored");
    save(&dkv, "").await;
    dkv.succeed("snapshot export backup etcd.db");
    for (name, file_and_flags, engine, start) in [
        ("bumped", format!("backup {BUMP}"), "redb", SAVED + 1000),
        ("etcd", format!("etcd.db {BUMP}"), "memory", SAVED + 1000),
        ("earlier", "backup --revision 2".to_owned(), "fjall", SAVED + 1),
    ] {
        let flags = restore(&dkv, name, &file_and_flags);
        assert_resumes_at(&dkv.serve(name, &format!("{flags} --engine {engine}"), &[]), start).await;
    }

    for (name, flags, start) in [("divided", "", SAVED + 1), ("both", BUMP, SAVED + 1000)] {
        let flags = restore(&dkv, name, &format!("backup --shards 1 {flags}"));
        let member = dkv.serve(name, &flags, &[]);
        assert_resumes_through(&Connection::to(&member).await.with("dkv-shard", "1"), start).await;
    }

    dkv.succeed(&format!(
        "recover old --force-new-cluster --yes --name old --initial-cluster-token new {BUMP}"
    ));
    let flags = format!("{} --initial-cluster-token new", initial_cluster(&[("old", free_port())]));
    assert_resumes_at(&dkv.serve("old", &flags, &[]), SAVED + 1000).await;
}

#[tokio::test]
async fn the_backup_of_a_sharded_cluster_continues_at_a_revision_without_events() {
    let dkv = Dkv::new("watch-restored-shards");
    save(&dkv, "--shards 2").await;
    for (name, flags, start) in [("joined", "", SAVED + 1), ("bumped", BUMP, SAVED + 1000)] {
        let flags = restore(&dkv, name, &format!("backup {flags}"));
        assert_resumes_at(&dkv.serve(name, &flags, &[]), start).await;
    }
}

#[tokio::test]
async fn a_restart_and_a_new_member_keep_the_compacted_revision() {
    let dkv = Dkv::new("watch-restored-later");
    save(&dkv, "").await;
    let flags = format!("{} --engine redb", restore(&dkv, "a", &format!("backup {BUMP}")));
    dkv.request(&dkv.serve("a", &flags, &[]), "config set open-join on");
    let restarted = dkv.serve("a", &flags, &[]);
    assert_resumes_at(&restarted, SAVED + 1000).await;

    let seed =
        flags.split([' ', '=']).find(|word| word.contains("127.0.0.1:")).expect("the flags have an address");
    let joining = format!("--join {seed} --learner --listen-peer-urls 127.0.0.1:{}", free_port());
    assert_resumes_at(&dkv.serve("b", &joining, &[]), SAVED + 1000).await;
}
