//! Links between clusters of real processes, and the reports on links and regions.

mod fakes;
mod old_copies;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use dkv::api::messages::{PutRequest, PutResponse};
use dkv::api::proto::WatchCreateRequest;
use serde_json::{Value, json};

use crate::kit::browser::Browser;
use crate::kit::connection::Connection;
use crate::kit::page::await_finding;
use crate::kit::{Member, Scratch, TIMEOUT, await_cluster, dkv_line, eventually, free_port, succeed};

/// Repeats `look` until its result is good, and returns that result.
#[track_caller]
fn wait<T: Debug>(look: impl Fn() -> T, is_good: impl Fn(&T) -> bool) -> T {
    eventually("a good result", || {
        let seen = look();
        if is_good(&seen) { Ok(seen) } else { Err(format!("{seen:?}")) }
    })
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn start(scratch: &Scratch, name: &str, flags: &str) -> Member {
    Member::start(&scratch.join(name), free_port(), &words(flags))
}

/// A cluster of one member. All of them have the same Raft cluster id.
fn start_alone(scratch: &Scratch, name: &str, flags: &str) -> Member {
    start(scratch, name, &format!("--initial-cluster default=127.0.0.1:{} {flags}", free_port()))
}

/// Like [`start_alone`], and waits until the member is ready.
fn alone(scratch: &Scratch, name: &str, flags: &str) -> Member {
    start_alone(scratch, name, flags).ready()
}

/// All that a command prints. It must succeed.
#[track_caller]
fn run(member: &Member, line: &str) -> String {
    let (is_done, output) = member.run(&words(line));
    assert!(is_done, "{line}: {output}");
    output
}

/// Expects a refusal.
#[track_caller]
fn refuses(member: &Member, line: &str, message: &str) {
    let (is_done, output) = member.run(&words(line));
    assert!(!is_done && output.contains(message), "{line}: {output}");
}

#[track_caller]
fn awaits(member: &Member, line: &str, expected: &str) {
    wait(|| run(member, line), |output| output.contains(expected));
}

fn json(member: &Member, line: &str) -> Value {
    serde_json::from_str(&run(member, &format!("{line} --json"))).expect("the text is JSON")
}

fn link(member: &Member, name: &str, urls: &str) -> String {
    run(member, &format!("geo link {name} {urls} --prefix g/"))
}

#[track_caller]
fn await_state(member: &Member, state: &str) -> Value {
    wait(|| json(member, "geo status")["links"][0].take(), |link| link["state"] == state)
}

/// Waits for equal hashes, and returns the keys and values.
#[track_caller]
fn converge(one: &Member, other: &Member) -> String {
    let hashes =
        || [one, other].map(|member| json(member, "geo status --hash")["prefixes"][0]["hash"].take());
    wait(hashes, |[one, other]| one == other && one.is_string());
    let [content, copy] = [one, other].map(|member| words(&run(member, "get g/ --prefix")).join(" "));
    assert_eq!(content, copy);
    content
}

/// Puts a key, and returns the time of its stamp.
async fn stamped_put(member: &Member, key: &str) -> Option<Duration> {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", member.address))
        .expect("the URL is valid");
    let mut client = tonic::client::Grpc::new(endpoint.timeout(TIMEOUT).connect_lazy());
    client.ready().await.expect("the connection is open");
    let put =
        tonic::Request::new(PutRequest { key: key.into(), value: b"1".to_vec(), ..PutRequest::default() });
    let path = http::uri::PathAndQuery::from_static("/etcdserverpb.KV/Put");
    let response = client.unary::<_, PutResponse, _>(put, path, tonic_prost::ProstCodec::default()).await;
    let response = response.expect("the put succeeds");
    let (time, _) = response.metadata().get("dkv-stamp")?.to_str().ok()?.split_once('.')?;
    time.parse().ok().map(Duration::from_micros)
}

#[tokio::test]
async fn writes_travel_both_ways_and_reach_watchers() {
    let scratch = Scratch::new("links-both");
    let [eu, us] = [("eu", ""), ("us", "--engine redb")].map(|(name, flags)| alone(&scratch, name, flags));
    run(&eu, "put g/old 0");
    let notes = link(&eu, "us", &us.address);
    assert!(notes.contains("has no TLS") && notes.contains("on us too"), "{notes}");
    awaits(&eu, "geo status", "run `dkv geo link` there");
    assert!(!link(&us, "eu", &eu.address).contains(" too"));
    assert_eq!(converge(&eu, &us), "g/old 0");

    let mut watch = Connection::to(&us).await.watch().await;
    watch.create(WatchCreateRequest { key: b"g/new".to_vec(), ..WatchCreateRequest::default() }).await;
    assert_eq!(stamped_put(&eu, "local").await, None);
    assert!(Some(fakes::now() - Duration::from_micros(1)) <= stamped_put(&eu, "g/new").await);
    assert_eq!(watch.next().await.events[0].kv.as_ref().expect("the event has a key").value, b"1");
    assert!(us.succeeds(&["txn", "then", "del g/old", "put g/us 2"]));
    assert_eq!(converge(&eu, &us), "g/new 1 g/us 2");
    assert_eq!(run(&us, "get local"), "");
    [&eu, &us].into_iter().for_each(|member| awaits(member, "geo status", " 0 tombstones"));

    let lease = json(&eu, "lease grant 600")["id"].take();
    let leased = format!("put g/leased 3 --lease {}", lease.as_str().expect("the value is a string"));
    refuses(&eu, &leased, "cannot have leases");
    refuses(&eu, "geo forget g/", "unlink them first");
    assert_eq!(json_line(&run(&eu, "geo unlink us --json"))["prefixes"], json!(["g/"]));
    await_state(&us, "broken");
    run(&eu, "geo forget g/");
    awaits(&eu, "geo status", "No prefix is replicated");
    run(&eu, &leased);
    let log = succeed(dkv_line("wal dump").arg(scratch.join("eu")));
    for entry in
        ["link [\"g/\"] to \"us\"", "1 bytes, clock 1", "merge 2 changes of \"g/\"", "forget the stamps"]
    {
        assert!(log.contains(entry), "{entry}: {log}");
    }
}

/// The document on the first line. Notes follow it.
fn json_line(output: &str) -> Value {
    serde_json::from_str(output.lines().next().unwrap_or_default()).expect("the text is JSON")
}

#[test]
#[ignore = "gate"]
fn a_cut_with_a_conflict_and_a_compaction_heals() {
    let scratch = Scratch::new("links-cut");
    let [mut eu, us] =
        [("eu", "--region eu"), ("us", "--engine fjall")].map(|(name, flags)| alone(&scratch, name, flags));
    let [(to_eu, eu_is_cut), (to_us, us_is_cut)] = [&eu, &us].map(|member| fakes::proxy(&member.address));
    link(&eu, "us", &to_us.url);
    link(&us, "eu", &to_eu.url);
    run(&eu, "put g/gone 0");
    assert_eq!(converge(&eu, &us), "g/gone 0");

    [&eu_is_cut, &us_is_cut].into_iter().for_each(|is_cut| is_cut.store(true, SeqCst));
    for (member, line) in [(&eu, "put g/both early"), (&us, "put g/both late"), (&eu, "del g/gone")] {
        run(member, line);
        run(member, &format!("compact {} --physical", json(member, "get none")["revision"]));
    }
    awaits(&eu, "geo status", "no answer for 3 s");
    wait(|| eu.doctor(), |report| report.contains("broken link"));
    assert!(eu.get("/metrics").text().contains("\ndkv_geo_link_up{link=\"us\",prefix=\"g/\"} 0\n"));
    assert_eq!(json(&eu, "geo status")["prefixes"][0]["tombstones"], 1);
    if let Some(browser) = Browser::start() {
        browser.open(&format!("http://{}/", eu.address));
        await_finding(&browser, "broken-link", "link us");
        browser.await_text("region eu");
        browser.await_true(
            "document.querySelector('#links:not([hidden]) .bad')?.textContent.startsWith('usg/broken')",
        );
        browser.take_picture("DKV_LINKS_SCREENSHOT");
    }

    us_is_cut.store(false, SeqCst);
    eu.await_log("conflict on \"g/both\": the local write");
    eu_is_cut.store(false, SeqCst);
    assert_eq!(converge(&eu, &us), "g/both late");
    let link = &json(&eu, "status")[0]["links"][0];
    assert_eq!([&link["conflicts"], &link["overwritten"]], [1, 1]);
    assert!(eu.get("/metrics").text().contains("\ndkv_geo_overwritten_total{link=\"us\",prefix=\"g/\"} 1\n"));
}

#[test]
#[ignore = "gate"]
fn links_outlast_the_leader_of_a_cluster_over_two_regions() {
    let scratch = Scratch::new("links-leader");
    let cluster = ["a", "b", "c"].map(|name| format!("{name}=127.0.0.1:{}", free_port())).join(",");
    let mut eu = Vec::from([("a", "west"), ("b", "west"), ("c", "east")].map(|(name, region)| {
        start(&scratch, name, &format!("--name {name} --region {region} --initial-cluster {cluster}"))
    }));
    await_cluster(&eu);
    let us = alone(&scratch, "us", "");
    link(&eu[0], "us", &us.address);
    // The other cluster pulls from the first URL, so both directions fail with the leader.
    eu.sort_by_cached_key(|member| !member.get("/metrics").text().contains("\netcd_server_is_leader 1\n"));
    link(&us, "eu", &eu.iter().map(|member| member.address.as_str()).collect::<Vec<_>>().join(","));
    run(&us, "put g/a 1");
    run(&eu[1], "put g/b 2");
    assert_eq!(converge(&eu[2], &us), "g/a 1 g/b 2");
    eu.iter().for_each(|member| assert!(await_state(member, "streaming")["lag_ms"].is_u64()));
    awaits(&eu[1], "member list", " east ");
    let report =
        wait(|| eu[0].doctor(), |report| report.contains("loss of region west: it has 2 of 3 voters"));
    assert!(!report.contains("region east"), "{report}");

    drop(eu.remove(0));
    await_cluster(&eu);
    run(&us, "put g/c 3");
    run(&eu[0], "del g/b");
    assert_eq!(converge(&eu[1], &us), "g/a 1 g/c 3");
    assert_eq!(await_state(&eu[0], "streaming")["state_merges"], 1);
    let versions = [&eu[0], &us].map(|member| json(member, "get g/a")["kvs"][0]["version"].as_i64());
    assert!(versions[0] <= versions[1], "a write was merged twice");
}

#[test]
fn a_restored_cluster_is_linked_again_and_revives_no_key() {
    let scratch = Scratch::new("links-restore");
    let [eu, us] = ["eu", "us"].map(|name| alone(&scratch, name, ""));
    link(&eu, "us", &us.address);
    link(&us, "eu", &eu.address);
    run(&us, "put g/gone 0");
    assert_eq!(converge(&eu, &us), "g/gone 0");
    let backup = scratch.join("backup").display().to_string();
    run(&us, &format!("snapshot save {backup}"));
    run(&us, "put g/later 1");
    run(&eu, "del g/gone");
    assert_eq!(converge(&eu, &us), "g/later 1");
    awaits(&eu, "geo status", " 0 tombstones");

    drop(us);
    let flags = format!("--initial-cluster default=127.0.0.1:{} --initial-cluster-token new", free_port());
    let output =
        succeed(dkv_line(&format!("snapshot restore {backup} {flags} --data-dir")).arg(scratch.join("new")));
    assert!(output.contains("was dropped. Create it again with `dkv geo link`"), "{output}");
    let us = start(&scratch, "new", &flags).ready();
    awaits(&us, "geo status", "no links");
    run(&us, "put g/new 2");
    link(&eu, "us", &us.address);
    link(&us, "eu", &eu.address);
    assert_eq!(converge(&eu, &us), "g/later 1 g/new 2");
}

#[test]
fn a_link_uses_tls_and_checks_both_certificates() {
    let scratch = Scratch::new("links-tls");
    let [own, foreign] = ["own", "foreign"].map(|name| {
        succeed(dkv_line("cert m=127.0.0.1 --directory").arg(scratch.join(name)));
        scratch.join(name).display().to_string()
    });
    let trusting = |directory| format!("--geo-trusted-ca-file {directory}/ca.crt");
    let flags = format!(
        "--cert-file {own}/m.crt --key-file {own}/m.key --trusted-ca-file {own}/ca.crt {} \
         --geo-cert-file {own}/client.crt --geo-key-file {own}/client.key",
        trusting(&own)
    );
    let client = format!("--cacert {own}/ca.crt --cert {own}/client.crt --key {own}/client.key");
    let [eu, us] = ["eu", "us"].map(|name| start_alone(&scratch, name, &flags));
    for member in [&eu, &us] {
        eventually("the feature level of links", || {
            member.try_request(&words(&format!("lease list {client}")))
        });
    }
    for (member, other) in [(&eu, &us), (&us, &eu)] {
        assert!(!link(member, "other", &format!("{} {client}", other.address)).contains("TLS"));
    }
    run(&eu, &format!("put g/key secret {client}"));
    awaits(&us, &format!("get g/key {client}"), "secret");

    for (name, flags, message) in [
        ("plain", String::new(), "https needs `dkv serve --geo-trusted-ca-file`"),
        ("distrusting", trusting(&foreign), "invalid peer certificate"),
        ("anonymous", trusting(&own), "cannot reach the other cluster"),
    ] {
        refuses(
            &alone(&scratch, name, &flags),
            &format!("geo link eu https://{} --prefix g/", eu.address),
            message,
        );
    }
    let started = Member::try_start(
        &scratch.join("bad"),
        free_port(),
        &["--geo-trusted-ca-file", &format!("{own}/m.key")],
    );
    let (status, log) = started.err().expect("the file has no certificate");
    assert!(status.code() == Some(2) && log.contains("m.key holds a private key"), "{log}");
}

#[test]
#[ignore = "gate"]
fn links_that_cannot_work_are_refused() {
    let scratch = Scratch::new("links-refused");
    let clusters = [("eu", ""), ("us", ""), ("sharded", "--shards 1"), ("old", "--max-level 1")];
    let [eu, us, sharded, old] = clusters.map(|(name, flags)| alone(&scratch, name, flags));
    let skews = [None, Some(3600), Some(-3600)];
    let [etcd, ahead, behind] = skews.map(|skew| fakes::cluster(skew.map(AtomicI64::new).map(Arc::new)));
    let (silent, is_cut) = fakes::proxy(&us.address);
    is_cut.store(true, SeqCst);
    link(&eu, "us", &us.address);
    for (member, name, urls, prefix, message) in [
        (&eu, "x", &eu.address, "x/", "cannot be linked to itself"),
        (&eu, "x", &sharded.address, "x/", " is sharded"),
        (&sharded, "x", &eu.address, "x/", "this cluster is sharded"),
        (&eu, "x", &old.address, "x/", "needs feature level 2"),
        (&old, "x", &eu.address, "x/", "needs feature level 2"),
        (&eu, "x", &etcd.url, "x/", "it is etcd"),
        (&eu, "x", &silent.url, "x/", "cannot reach the other cluster"),
        (&eu, "x", &format!("{},{}", eu.address, us.address), "x/", "belong to different clusters"),
        (&eu, "x", &ahead.url, "x/", "apart, and the limit is 5s"),
        (&eu, "x", &behind.url, "x/", "apart, and the limit is 5s"),
        (&eu, "x", &us.address, "x/", "already linked under the name \"us\""),
        (&eu, "us", &us.address, "g/sub/", "overlaps the replicated prefix \"g/\""),
        (&us, "eu", &eu.address, "g", "overlaps \"g/\", which the other cluster replicates"),
        (&eu, "US", &us.address, "x/", "a link's name must have"),
        (&eu, "us", &format!("{}/path", us.address), "x/", "is not a client URL"),
        (&eu, "us", &us.address, "", "prefixes of 1 to 256 bytes"),
    ] {
        refuses(member, &format!("geo link {name} {urls} --prefix={prefix}"), message);
    }
    refuses(&eu, "geo unlink x", "no such link");
    refuses(&eu, "geo forget x/", "not replicated");
    link(&eu, "us", &us.address);
    assert_eq!(json(&eu, "geo status")["links"].as_array().map(Vec::len), Some(1));
    run(&eu, &format!("geo link us {} --prefix \"\\", us.address));
    assert!(eu.get("/metrics").text().contains("\ndkv_geo_tombstones{prefix=\"%22%5C\"} 0\n"));
}

#[test]
fn a_full_store_and_a_fast_clock_hold_a_link_back() {
    let scratch = Scratch::new("links-held");
    let [eu, us] = [("eu", "--quota-backend-bytes 500000"), ("us", "")]
        .map(|(name, flags)| alone(&scratch, name, flags));
    link(&eu, "us", &us.address);
    link(&us, "eu", &eu.address);
    us.put_large("g/large");
    awaits(&eu, "geo status --hash", " 1 keys");
    run(&us, "put g/small 1");
    assert!(await_state(&eu, "held")["problem"].to_string().contains("--quota-backend-bytes"));
    assert_eq!(run(&eu, "get g/small"), "");
    run(&eu, "del g/large");
    assert_eq!(converge(&eu, &us), "g/small 1");

    let skew = Arc::new(AtomicI64::new(0));
    let fast = fakes::cluster(Some(Arc::clone(&skew)));
    link(&eu, "fast", &fast.url);
    skew.store(3600, SeqCst);
    awaits(&eu, "geo status", "ahead of this member's clock");
    skew.store(0, SeqCst);
    wait(|| run(&eu, "geo status"), |status| !status.contains("held"));
}
