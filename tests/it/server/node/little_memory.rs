//! A member's budgets follow from its memory limit, and the smallest member's limits hold for the whole cluster.

use dkv::api::messages::{DeleteRangeRequest, RangeRequest};
use tonic::Code;

use crate::kit::grpc::{ask, assert_refused};
use crate::kit::requests::{fill, put};
use crate::kit::{Cluster, Fault, Member, Scratch, despite_async, eventually, parse};

/// Three members on disk, of which the last has these flags instead.
fn with_small_member(name: &str, flags: &[&str]) -> (Cluster, [Member; 3]) {
    let cluster = Cluster::new(name);
    let large = ["--engine=disk", "--memory-limit=16GiB"];
    let members = cluster.start_steady_members([&large, &large, flags]);
    (cluster, members)
}

#[test]
fn the_log_and_the_doctor_show_the_plan() {
    let scratch = Scratch::new("memory-plan");
    let mut member = Member::alone(scratch.path(), &["--memory-limit=256MiB"]);
    let line = member.await_log("memory plan: limit 256 MiB");
    assert!(line.contains("32768 keys per delete, quota 85 MiB"), "{line}");
    assert_eq!(member.metric("etcd_server_quota_backend_bytes"), (256 << 20) / 3);
    eventually("the plan", || member.doctor().contains("memory plan: limit 256 MiB"));
}

#[test]
fn a_quota_that_does_not_fit_is_lowered_with_a_warning() {
    for quota in ["8589934592", "-1"] {
        let scratch = Scratch::new("large-quota");
        let mut member =
            Member::alone(scratch.path(), &["--memory-limit=256MiB", "--quota-backend-bytes", quota]);
        member.await_log_parts(&[quota, "does not fit into the memory limit of 256 MiB", "134217728 bytes"]);
        assert_eq!(member.metric("etcd_server_quota_backend_bytes"), 128 << 20);
    }
}

#[test]
fn other_settings_that_do_not_fit_get_a_warning() {
    for (flags, warning) in [
        (["--memory-limit=256MiB", "--max-request-bytes=10485760"], "or give the member 448 MiB"),
        (["--memory-limit=1000000GiB", "--engine=memory"], "MiB that this process may use"),
    ] {
        let scratch = Scratch::new("unfit-settings");
        Member::alone(scratch.path(), &flags).await_log(warning);
    }
}

#[test]
fn a_limit_below_the_least_one_is_refused() {
    let scratch = Scratch::new("tiny-limit");
    let log = Member::try_alone(scratch.path(), &["--memory-limit=64MiB"]).err().expect("the start fails");
    assert!(log.contains("a member needs at least 128MiB"), "{log}");
}

#[tokio::test]
async fn the_smallest_quota_stops_puts_at_every_member() {
    let (_cluster, [mut large, _other, small]) =
        with_small_member("smallest-quota", &["--quota-backend-bytes=4000000"]);
    let channel = large.connect().await;
    let mut accepted = 0;
    let refusal = loop {
        match ask(&channel, "KV/Put", &put(&format!("k/{accepted}"), 100_000)).await {
            Err(refusal) if refusal.code() == Code::ResourceExhausted => break refusal,
            Err(status) => panic!("{status}"),
            Ok(_) => accepted += 1,
        }
        assert!(accepted <= 42, "the larger member accepts more than the smaller one holds");
    };
    assert!(accepted >= 38 && refusal.message().contains("database space exceeded"), "{accepted}: {refusal}");
    eventually("the alarm", || small.get("/health").text().contains("NOSPACE"));
    assert!(large.doctor().contains("but a smaller member allows only 3.8 MiB"), "{}", large.doctor());
    let statuses = parse(&large.request(&["status", "--cluster", "--json"]));
    assert_eq!([0, 1, 2].map(|at| statuses[at]["quota_bytes"].as_u64()), [Some(4_000_000); 3]);
    // The usage is a periodic sample, which may be older than the smaller member.
    eventually("the sample", || parse(&large.get("/status").text())["usage"]["quota_bytes"] == 4_000_000);

    // The refusals go on while the small member is down, so the others must explain them.
    drop(small);
    large.await_log("the member rejects puts, because a smaller member has a quota");
    assert!(
        large.doctor().contains("because a smaller member has a quota of 4000000 bytes"),
        "{}",
        large.doctor()
    );

    large.request(&["del", "k/", "--prefix"]);
    // The quota frees the space of the deleted keys with the next compaction.
    despite_async(Fault::FullDisk, async || ask(&channel, "KV/Put", &put("k", 1)).await).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn a_delete_that_the_smallest_member_cannot_hold_is_refused() {
    let (_cluster, [large, _other, small]) = with_small_member("smallest-delete", &["--memory-limit=128MiB"]);
    let channel = large.connect().await;
    fill(&channel, "k/a", 16_384, 1).await;
    fill(&channel, "k/b", 1, 1).await;
    let delete = |start: &str, end: &str| DeleteRangeRequest {
        key: start.into(),
        range_end: end.into(),
        ..DeleteRangeRequest::default()
    };
    let outcome = ask(&channel, "KV/DeleteRange", &delete("k/", "k0")).await;
    assert_refused(outcome, Code::ResourceExhausted, "more than 16384 keys");

    ask(&channel, "KV/DeleteRange", &delete("k/a/", "k/a0")).await.expect("the delete is within the limit");
    // The read waits until the small member has applied the delete.
    assert_eq!(small.request(&["get", "k/", "--prefix", "--count-only"]), "1\n");
}

#[tokio::test]
#[ignore = "gate"]
async fn the_smallest_quota_stops_puts_for_a_data_group() {
    let cluster = Cluster::new("smallest-replica");
    let large: &[&str] = &["--shards=1"];
    let [large, _other, _small] =
        cluster.start_steady_members([large, large, &["--shards=1", "--quota-backend-bytes=4000000"]]);
    let channel = large.connect().await;
    for accepted in 0.. {
        match ask(&channel, "KV/Put", &put(&format!("k/{accepted}"), 100_000)).await {
            Ok(_) => assert!(accepted <= 42, "the larger member accepts more than the smaller one holds"),
            Err(refusal) => {
                assert!(
                    accepted >= 38 && refusal.message().contains("space exceeded"),
                    "{accepted}: {refusal}"
                );
                return;
            }
        }
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn a_smaller_member_that_joins_compacts_no_history() {
    let cluster = Cluster::new("smaller-joiner");
    let [large, _other, replaced] = cluster.start_steady_members([&["--auto-compaction-retention=1h"]; 3]);
    let channel = large.connect().await;
    drop(replaced);
    std::fs::remove_dir_all(cluster.directory(2)).expect("the directory exists");
    let flags = ["--replace", "--auto-compaction-retention=1h", "--memory-limit=128MiB"];
    let small = cluster.try_start_member(2, &[0, 1, 2], &flags).expect("the member starts").ready();
    eventually("the smaller quota", || large.doctor().contains("a smaller member allows only 42.7 MiB"));
    // The 45th value and its history fill the smaller quota.
    for _ in 0..45 {
        ask(&channel, "KV/Put", &put("k", 1_000_000)).await.expect("the store has space");
    }
    eventually("the advice", || small.doctor().contains("dkv compacts no history for that"));
    let refusal = ask(&channel, "KV/Put", &put("k", 1)).await;
    assert_refused(refusal, Code::ResourceExhausted, "database space exceeded");
    let oldest = RangeRequest { key: "k".into(), revision: 2, ..RangeRequest::default() };
    ask(&channel, "KV/Range", &oldest).await.expect("the revision is not compacted");
}
