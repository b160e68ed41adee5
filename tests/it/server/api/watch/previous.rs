//! A watcher with `prev_kv` gets every previous value, even if one revision replaces more than a member reads at once.

use std::time::Duration;

use dkv::api::messages::PutRequest;
use dkv::api::proto::{LeaseGrantRequest, LeaseRevokeRequest};
use tokio::time::timeout;

use super::*;
use crate::kit::Member;

/// Together they exceed the 16 MiB that the watchers read in one pass.
const VALUES: u8 = 20;
const VALUE_BYTES: usize = 1_000_000;

const LEASE: i64 = 7;

fn with_previous(start_revision: i64, fragment: bool) -> WatchCreateRequest {
    WatchCreateRequest { prev_kv: true, fragment, ..prefix(start_revision) }
}

/// Starts a member on disk with large values, whose keys are attached to [`LEASE`].
async fn filled(name: &str, engine: &str) -> (Cluster, Member, Connection) {
    let (cluster, member) = single_member(name, &["--engine", engine]);
    let connection = Connection::to(&member).await;
    connection.put("ready", "").await;
    let grant = LeaseGrantRequest { id: LEASE, ttl: 3600 };
    connection.call::<()>("/etcdserverpb.Lease/LeaseGrant", grant).await.expect("the lease is granted");
    for at in 0..VALUES {
        let key = format!("k/{at:02}").into();
        let put = PutRequest { key, value: vec![at; VALUE_BYTES], lease: LEASE, ..PutRequest::default() };
        connection.call::<()>("/etcdserverpb.KV/Put", put).await.expect("the key is written");
    }
    (cluster, member, connection)
}

/// Reads the deletion of all keys, and returns its revision and the number of its responses.
async fn expect_all_values(stream: &mut Call<WatchResponse>) -> (i64, usize) {
    let mut responses = vec![stream.next().await];
    while responses[responses.len() - 1].fragment {
        responses.push(stream.next().await);
    }
    let events = Vec::from_iter(responses.iter().flat_map(|response| &response.events));
    assert_eq!(events.len(), usize::from(VALUES));
    for (at, event) in (0..).zip(events) {
        let previous =
            event.prev_kv.as_ref().unwrap_or_else(|| panic!("event {at} lacks its previous value"));
        assert_eq!((&previous.key[..], previous.lease), (format!("k/{at:02}").as_bytes(), LEASE));
        assert!(previous.value == vec![at; VALUE_BYTES], "event {at} has another value");
    }
    (revision(&responses[0]), responses.len())
}

#[tokio::test]
async fn the_end_of_a_large_lease_has_all_previous_values() {
    let (_cluster, _member, connection) = filled("watch-previous-lease", "fjall").await;
    let mut stream = connection.watch().await;
    stream.create(with_previous(0, false)).await;
    let revoke = LeaseRevokeRequest { id: LEASE };
    connection.call::<()>("/etcdserverpb.Lease/LeaseRevoke", revoke).await.expect("the lease exists");
    let (ended, responses) = expect_all_values(&mut stream).await;
    assert_eq!(responses, 1);

    // This watcher reads the history.
    stream.create(with_previous(ended, true)).await;
    assert_eq!(expect_all_values(&mut stream).await, (ended, VALUES.into()));
}

#[tokio::test]
async fn a_compaction_takes_no_value_from_a_delete_that_is_being_sent() {
    let (_cluster, member, connection) = filled("watch-previous-compacted", "redb").await;
    let mut stream = Connection::to(&member).await.watch().await;
    let created = stream.create(with_previous(0, false)).await;
    delete_prefix(&connection).await;
    member.await_metric("etcd_debugging_mvcc_events_total", |count| count == u64::from(VALUES)).await;

    // The client has read nothing, so most values are still on disk.
    let deleted = revision(&created) + 1;
    let compact = CompactionRequest { revision: deleted, physical: true };
    connection.call::<()>("/etcdserverpb.KV/Compact", compact).await.expect("the revision exists");
    assert_eq!(expect_all_values(&mut stream).await, (deleted, 1));
    let later = connection.put("k/later", "").await;
    expect_revisions(&mut stream, later..=later).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn a_client_that_does_not_read_cannot_keep_the_previous_values() {
    let (_cluster, member, connection) = filled("watch-previous-stalled", "redb").await;
    let mut stream = Connection::to(&member).await.watch().await;
    stream.create(with_previous(0, false)).await;
    delete_prefix(&connection).await;
    let ended = member.await_metric(STREAMS, |count| count == 0);
    timeout(Duration::from_secs(120), ended).await.expect("the stream ends");
    assert_reset(stream.try_next().await, h2::Reason::INTERNAL_ERROR);
}
