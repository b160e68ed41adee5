//! The client that an embedded member offers in its own process.

use std::fmt::Debug;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use dkv::embed::{Builder, RequestError, RequestErrorKind as Kind, Watcher};
use dkv::kv::{
    Compare, Delete, KeyRange, KeyValue, LeaseId, Put, Range, Relation, Revision, SimpleOp, SimpleOutcome,
    Target, Txn,
};
use tokio::time::timeout;

use super::{LIMIT, certificates, etcdctl, ready, start};
use crate::kit::programs::has;
use crate::kit::{OFTEN, Scratch, eventually_async, free_address};

#[track_caller]
fn kind<T: Debug>(outcome: Result<T, RequestError>) -> Kind {
    outcome.expect_err("the request fails").kind()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn pairs(kvs: &[KeyValue]) -> Vec<String> {
    kvs.iter().map(|pair| format!("{}={}", text(&pair.key), text(&pair.record.value))).collect()
}

/// The next `count` events, each as `key=value@revision`, or as `key@revision` for a deletion.
async fn events(watcher: &mut Watcher, count: usize) -> Vec<String> {
    let mut seen = Vec::new();
    while seen.len() < count {
        for event in timeout(LIMIT, watcher.next()).await.expect("an event arrives").expect("the watch runs")
        {
            let value = event.record.map(|record| format!("={}", text(&record.value)));
            seen.push(format!("{}{}@{}", text(&event.key), value.unwrap_or_default(), event.revision.0));
        }
    }
    seen
}

/// An executor that has nothing of tokio.
fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

#[tokio::test]
async fn keys_are_written_read_and_deleted() -> Result<(), RequestError> {
    let scratch = Scratch::new("embed-client-keys");
    let member = start(Builder::new(scratch.path())).await;
    let client = member.client();
    assert_eq!(client.get("a/1").await?, None);
    for (revision, key) in (2..).zip(["a/1", "a/2", "b", "a/1"]) {
        assert_eq!(client.put(key, format!("v{revision}")).await?, Revision(revision));
    }
    let record = client.get("a/1").await?.expect("it was put").record;
    assert_eq!((record.create_revision, record.mod_revision, record.version), (Revision(2), Revision(5), 2));

    let page = client.range(Range { limit: 1, ..Range::new(KeyRange::prefix("a/")) }).await?;
    assert_eq!(pairs(&page.outcome.kvs), ["a/1=v5"]);
    assert_eq!((page.revision, page.outcome.more, page.outcome.count), (Revision(5), true, 2));
    let all = || Range::new(KeyRange::all());
    assert_eq!(pairs(&client.range_at(all(), Revision(3)).await?.kvs), ["a/1=v2", "a/2=v3"]);
    assert_eq!(client.range_at(all(), Revision(0)).await?.count, 0, "0 is not the latest revision");
    assert_eq!(kind(client.range_at(all(), Revision(u64::MAX)).await), Kind::Invalid);
    assert_eq!(kind(client.put("", "v").await), Kind::Invalid);
    assert_eq!(kind(client.put("large", vec![0; 2 << 20]).await), Kind::Invalid);

    assert!(client.delete("b").await?);
    assert!(!client.delete("b").await?);
    let deleted = client.delete_range(Delete { keys: KeyRange::prefix(""), prev_kv: true }).await?;
    assert_eq!((deleted.revision, deleted.outcome.deleted), (Revision(7), 2));
    assert_eq!(pairs(&deleted.outcome.prev_kvs), ["a/1=v5", "a/2=v3"]);
    Ok(())
}

/// etcd's messages give an empty end, and the end `\0`, a meaning of their own.
#[tokio::test]
async fn a_range_selects_exactly_the_keys_that_it_contains() -> Result<(), RequestError> {
    let scratch = Scratch::new("embed-client-ranges");
    let member = start(Builder::new(scratch.path())).await;
    let client = member.client();
    let bounds: [&[u8]; 7] = [b"", b"\0", b"\0\0", b"\x01", b"a", b"a\xff", b"\xff"];
    let keys = &bounds[1..];
    for key in keys {
        client.put(key, "v").await?;
    }
    for start in bounds {
        let with_prefix = KeyRange::prefix(start);
        assert!(
            keys.iter().all(|key| with_prefix.contains(key) == key.starts_with(start)),
            "{with_prefix:?}"
        );
        let between = bounds.map(|end| KeyRange::Between(start.into(), end.into()));
        for range in between.into_iter().chain([with_prefix, KeyRange::From(start.into())]) {
            let found = client.range(Range::new(range.clone())).await?.outcome.kvs;
            let found = Vec::from_iter(found.iter().map(|pair| pair.key.as_slice()));
            let expected = Vec::from_iter(keys.iter().copied().filter(|key| range.contains(key)));
            assert_eq!(found, expected, "{range:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_transaction_runs_the_branch_that_its_compares_choose() -> Result<(), RequestError> {
    let scratch = Scratch::new("embed-client-txn");
    let member = start(Builder::new(scratch.path())).await;
    let client = member.client();
    let lease = client.grant_lease(Duration::from_secs(600)).await?.id;
    client.put("other", "v").await?;
    client.put("k", "a").await?;
    client.put_with_lease("k", "b", lease).await?;
    let key = || KeyRange::One("k".into());
    for (target, relation, holds) in [
        (Target::Value("b".into()), Relation::Equal, true),
        (Target::Value("b".into()), Relation::NotEqual, false),
        (Target::Version(2), Relation::Equal, true),
        (Target::CreateRevision(3), Relation::Equal, true),
        (Target::ModRevision(3), Relation::Greater, true),
        (Target::ModRevision(3), Relation::Less, false),
        (Target::Lease(lease), Relation::Equal, true),
    ] {
        let compare = Compare { keys: key(), target, relation };
        let txn = Txn { compares: vec![compare.clone()], then: vec![], otherwise: vec![] };
        assert_eq!(client.transaction(txn).await?.outcome.succeeded, holds, "{compare:?}");
    }

    let is_missing = Compare { keys: key(), target: Target::Version(0), relation: Relation::Equal };
    let otherwise = vec![
        SimpleOp::Put(Put { prev_kv: true, ..Put::new("k", "c") }),
        SimpleOp::Delete(Delete::new(KeyRange::One("other".into()))),
        SimpleOp::Range(Range::new(KeyRange::all())),
    ];
    let then = vec![SimpleOp::Put(Put::new("k", "wrong"))];
    let reply = client.transaction(Txn { compares: vec![is_missing], then, otherwise }).await?;
    let [SimpleOutcome::Put(put), SimpleOutcome::Deleted(delete), SimpleOutcome::Range(range)] =
        &reply.outcome.outcomes[..]
    else {
        panic!("{reply:?}");
    };
    assert_eq!((reply.revision, delete.deleted), (Revision(5), 1));
    assert_eq!(pairs(put.prev_kv.as_slice()), ["k=b"]);
    assert_eq!(pairs(&range.kvs), ["k=c"]);
    Ok(())
}

#[tokio::test]
async fn a_watcher_sees_leases_that_are_revoked_and_that_expire() -> Result<(), RequestError> {
    let scratch = Scratch::new("embed-client-leases");
    let member = start(Builder::new(scratch.path())).await;
    let client = member.client();
    client.put("k0", "old").await?;
    let mut watcher = client.watch(KeyRange::prefix("k")).await?;
    let long = client.grant_lease(Duration::from_millis(599_001)).await?;
    assert_eq!(long.ttl, Duration::from_secs(600));
    client.put_with_lease("k1", "v", long.id).await?;
    assert_eq!(client.renew_lease(long.id).await?, long.ttl);
    client.revoke_lease(long.id).await?;
    assert_eq!(events(&mut watcher, 2).await, ["k1=v@3", "k1@4"]);
    assert_eq!(kind(client.renew_lease(long.id).await), Kind::LeaseNotFound);
    assert_eq!(kind(client.put_with_lease("k", "v", long.id).await), Kind::LeaseNotFound);
    assert_eq!(kind(client.revoke_lease(LeaseId(7)).await), Kind::LeaseNotFound);

    // On a slow machine, a lease this short may end before the put arrives.
    let revision = loop {
        let short = client.grant_lease(Duration::ZERO).await?;
        match client.put_with_lease("k2", "v", short.id).await {
            Err(error) if error.kind() == Kind::LeaseNotFound => {}
            outcome => break outcome?,
        }
    };
    assert_eq!(revision, Revision(5));
    assert_eq!(events(&mut watcher, 2).await, ["k2=v@5", "k2@6"]);

    let mut from_start = client.watch_from(KeyRange::all(), Revision::FIRST).await?;
    assert_eq!(events(&mut from_start, 5).await, ["k0=old@2", "k1=v@3", "k1@4", "k2=v@5", "k2@6"]);
    assert_eq!(kind(client.watch(KeyRange::Between("b".into(), "a".into())).await), Kind::Invalid);
    assert_eq!(kind(client.watch(KeyRange::One("".into())).await), Kind::Invalid);
    Ok(())
}

#[tokio::test]
async fn a_watch_resumes_without_a_gap_even_before_its_first_event() -> Result<(), RequestError> {
    let scratch = Scratch::new("embed-client-resume");
    let builder = Builder::new(scratch.path()).set("experimental-watch-progress-notify-interval", "100ms");
    let member = start(builder.clone()).await;
    let key = || KeyRange::One("k".into());
    member.client().put("k", "before").await?;
    let mut watcher = member.client().watch(key()).await?;
    drop(member);
    assert_eq!(kind(watcher.next().await), Kind::Stopped);

    let member = start(builder).await;
    let client = member.client();
    client.put("k", "between").await?;
    let mut watcher = client.watch_from(key(), watcher.next_revision()).await?;
    assert_eq!(watcher.next_revision(), Revision(3));
    assert_eq!(events(&mut watcher, 1).await, ["k=between@3"]);
    assert_eq!(watcher.next_revision(), Revision(4));

    client.put("other", "v").await?;
    let has_advanced = async || {
        timeout(OFTEN, watcher.next()).await.expect_err("the key does not change");
        watcher.next_revision() == Revision(5)
    };
    eventually_async("the watcher to pass the change of another key", has_advanced).await;
    Ok(())
}

#[tokio::test]
#[ignore = "gate"]
async fn a_watcher_beyond_the_limit_is_refused_and_other_calls_go_on() -> Result<(), RequestError> {
    let scratch = Scratch::new("embed-client-limit");
    let member = start(Builder::new(scratch.path())).await;
    let client = member.client();
    let mut watchers = Vec::new();
    for _ in 0..2048 {
        watchers.push(client.watch(KeyRange::One("quiet".into())).await?);
    }
    assert_eq!(kind(client.watch(KeyRange::all()).await), Kind::Exhausted);
    let lease = client.grant_lease(Duration::from_secs(600)).await?;
    client.put_with_lease("k", "v", lease.id).await?;
    client.renew_lease(lease.id).await?;
    watchers.pop();
    eventually_async("the place of a dropped watcher", async || client.watch(KeyRange::all()).await.is_ok())
        .await;
    Ok(())
}

#[tokio::test]
async fn watchers_that_are_not_read_delay_no_other_call() -> Result<(), RequestError> {
    let scratch = Scratch::new("embed-client-unread");
    let member = start(Builder::new(scratch.path())).await;
    let client = member.client();
    // Together they get 16 MiB, which is more than the default window of a connection.
    let mut watchers = Vec::new();
    for _ in 0..64 {
        watchers.push(client.watch(KeyRange::all()).await?);
    }
    for _ in 0..4 {
        timeout(LIMIT, client.put("k", vec![7; 64 << 10])).await.expect("it is answered")?;
    }
    assert!(timeout(LIMIT, client.get("k")).await.expect("it is answered")?.is_some());
    for watcher in &mut watchers {
        assert_eq!(events(watcher, 4).await.len(), 4);
    }
    Ok(())
}

#[tokio::test]
async fn a_compaction_ends_a_watch_for_good() -> Result<(), RequestError> {
    if !has("etcdctl") {
        return Ok(());
    }
    let scratch = Scratch::new("embed-client-compaction");
    let member = start(Builder::new(scratch.path())).await;
    let client = member.client();
    client.put("k", "a").await?;
    client.put("k", "b").await?;
    etcdctl(&member, "compact 3").await;
    assert_eq!(kind(client.range_at(Range::new(KeyRange::all()), Revision(2)).await), Kind::Compacted);
    let mut watcher = client.watch_from(KeyRange::all(), Revision(2)).await?;
    for _ in 0..2 {
        assert_eq!(kind(timeout(LIMIT, watcher.next()).await.expect("it ends")), Kind::Compacted);
    }
    Ok(())
}

#[tokio::test]
async fn the_client_needs_no_certificate_but_a_user() -> Result<(), RequestError> {
    if !has("etcdctl") {
        return Ok(());
    }
    let scratch = Scratch::new("embed-client-users");
    let (files, flags) = certificates(&scratch);
    let member = start(Builder::new(scratch.join("data")).client_tls(files)).await;
    let anonymous = member.client();
    anonymous.put("k", "v").await?;
    for line in ["user add root:secret", "user add guest:plain", "user grant-role root root", "auth enable"] {
        etcdctl(&member, &format!("{flags} {line}")).await;
    }
    for denied in [anonymous.with_user("root", "wrong"), anonymous.with_user("guest", "plain"), anonymous] {
        assert_eq!(kind(denied.get("k").await), Kind::Denied);
        assert_eq!(kind(denied.put("k", "w").await), Kind::Denied);
        assert_eq!(kind(denied.watch(KeyRange::all()).await), Kind::Denied);
    }
    let root = member.client().with_user("root", "secret");
    assert!(!format!("{root:?}").contains("secret"));
    let mut watcher = root.watch(KeyRange::all()).await?;
    root.put("k", "w").await?;
    assert_eq!(events(&mut watcher, 1).await, ["k=w@3"]);
    let lease = root.grant_lease(Duration::from_secs(600)).await?;
    assert_eq!(root.renew_lease(lease.id).await?, lease.ttl);
    Ok(())
}

#[tokio::test]
async fn a_sharded_cluster_refuses_what_it_does_not_offer() -> Result<(), RequestError> {
    let scratch = Scratch::new("embed-client-shards");
    let member = start(Builder::new(scratch.path()).shards(2)).await;
    let client = member.client();
    let mut watcher = client.watch(KeyRange::One("k".into())).await?;
    let revision = client.put("k", "v").await?;
    assert_eq!(events(&mut watcher, 1).await, [format!("k=v@{}", revision.0)]);
    assert_eq!(pairs(&client.range(Range::new(KeyRange::all())).await?.outcome.kvs), ["k=v"]);
    assert_eq!(kind(client.grant_lease(Duration::from_secs(60)).await), Kind::Unsupported);
    assert_eq!(kind(client.watch(KeyRange::all()).await), Kind::Unsupported);
    assert_eq!(
        kind(client.range_at(Range::new(KeyRange::One("k".into())), revision).await),
        Kind::Unsupported
    );
    Ok(())
}

#[tokio::test]
#[ignore = "gate"]
async fn a_member_without_a_quorum_fails_its_calls_and_ends_its_watches() -> Result<(), RequestError> {
    let scratch = Scratch::new("embed-client-quorum");
    let cluster = [("a", free_address()), ("b", free_address())];
    let builder = |name| Builder::new(scratch.join(name)).name(name).initial_cluster(cluster.clone());
    let (first, second) = tokio::join!(builder("a").start(), builder("b").start());
    let first = first.expect("it starts");
    let second = second.expect("it starts");
    ready(&first).await;
    let client = first.client();
    let mut watcher = client.watch(KeyRange::all()).await?;
    drop(second);
    assert_eq!(kind(timeout(LIMIT, client.put("k", "v")).await.expect("it ends")), Kind::Unavailable);
    assert_eq!(kind(timeout(LIMIT, client.get("k")).await.expect("it ends")), Kind::Unavailable);
    assert_eq!(kind(timeout(LIMIT, watcher.next()).await.expect("it ends")), Kind::Unavailable);
    Ok(())
}

#[test]
fn a_client_needs_no_runtime_and_outlives_its_member() -> Result<(), RequestError> {
    let scratch = Scratch::new("embed-client-stop");
    for is_graceful in [true, false] {
        let member = block_on(Builder::new(scratch.path()).start()).expect("it starts");
        block_on(member.ready()).expect("it runs");
        let client = member.client();
        block_on(client.put("k", "v"))?;
        let mut watcher = block_on(client.watch(KeyRange::all()))?;
        if is_graceful {
            block_on(member.stop()).expect("an open watch does not hold it");
        } else {
            drop(member);
        }
        assert_eq!(kind(block_on(watcher.next())), Kind::Stopped);
        assert_eq!(kind(block_on(client.get("k"))), Kind::Stopped);
        assert_eq!(kind(block_on(client.watch(KeyRange::all()))), Kind::Stopped);
    }
    Ok(())
}
