//! Fails each disk operation of a complete server in turn, and cuts the power at once or after a restart. The server must
//! start with every acknowledged write.
//!
//! This covers bootstrap, snapshots, log purging and member metadata. `src/server/node/storage/wal` has many more
//! crash tests for the log alone. Not covered: recovering lost data from other members.

use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dkv::cluster::random::Random;
use dkv::kv::{Command, Op, Put, View};
use dkv::node::client::Client;
use dkv::node::disk::simulated::{Fault, SimulatedDisk};
use dkv::node::disk::{Disk, DiskFile};
use dkv::node::server::{Server, Settings};
use dkv::node::transport::Hub;
use dkv::raft::Raft;
use dkv::replica::SnapshotPolicy;

use crate::kit::in_process;
use crate::kit::wait_while;

/// Enough writes for several snapshots.
const WRITES: usize = 12;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a member on `disk` and runs `usage` with its client, until either ends. Then waits for the member's threads.
fn with_member<T>(
    disk: &Arc<SimulatedDisk>,
    usage: impl AsyncFnOnce(Client) -> T,
) -> std::io::Result<Option<T>> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime starts");
    let settings = Settings {
        snapshots: SnapshotPolicy { every_entries: 4, keep_entries: 1, ..SnapshotPolicy::default() },
        ..in_process::settings(0, REQUEST_TIMEOUT, PathBuf::new(), &[String::new()])
    };
    let outcome = runtime.block_on(async {
        let server = Server::<Raft>::start_on(Arc::clone(disk), &settings, Hub::default()).await?;
        let client = server.client.clone();
        tokio::select! {
            _failure = server.run(|_, _| (), pending()) => Ok(None),
            outcome = usage(client) => Ok(Some(outcome)),
        }
    });
    drop(runtime);
    // Each thread of the member holds the disk until it ends.
    wait_while(|| Arc::strong_count(disk) > 1);
    outcome
}

/// Starts a member and puts keys with this prefix, until it fails. Adds each acknowledged key to `written`, and returns
/// whether all were.
fn put_keys(disk: &Arc<SimulatedDisk>, prefix: &str, count: usize, written: &mut Vec<String>) -> bool {
    // The fault may hit before the member has started.
    let ended = with_member(disk, async |client| {
        for number in 0..count {
            let key = format!("{prefix}{number}");
            let put = Command::new(Op::Put(Put::new(key.as_str(), "here")));
            if client.propose(&put).await.is_err() {
                // The server stops with the disk's error, which ends the run.
                return pending().await;
            }
            written.push(key);
        }
    });
    matches!(ended, Ok(Some(())))
}

#[track_caller]
fn assert_has(disk: &Arc<SimulatedDisk>, written: &[String], operation: u64) {
    let view = with_member(disk, async |client| client.read().await)
        .unwrap_or_else(|error| panic!("after operation {operation}, {written:?} written: {error}"))
        .expect("the disk no longer fails")
        .expect("the sole member is the leader");
    for key in written {
        assert!(view.get(key.as_bytes()).expect("memory does not fail").is_some(), "{operation}: {key}");
    }
}

#[test]
#[ignore = "gate"]
fn a_server_comes_back_with_what_it_acknowledged_whenever_the_power_goes() {
    let mut random = Random::new(0);
    for operation in 1.. {
        let disk = Arc::new(SimulatedDisk::new());
        disk.fail_at(operation, Fault::PowerLoss);
        let mut written = Vec::new();
        let is_complete = put_keys(&disk, "k", WRITES, &mut written);
        disk.crash(&mut random);
        assert_has(&disk, &written, operation);
        if is_complete {
            println!("{operation} operations");
            break;
        }
    }
}

/// A restart without a reboot reads what a failed sync has left in the page cache.
#[test]
#[ignore = "gate"]
fn a_failed_sync_a_restart_and_more_writes_survive_a_later_power_cut() {
    let mut random = Random::new(0);
    for operation in 1.. {
        let disk = Arc::new(SimulatedDisk::new());
        disk.fail_at(operation, Fault::Broken);
        let mut written = Vec::new();
        put_keys(&disk, "before", WRITES, &mut written);
        if disk.operations() < operation {
            assert!(operation > 2 * WRITES as u64, "the server has only {operation} operations");
            break;
        }
        assert!(put_keys(&disk, "after", 2, &mut written), "operation {operation}: the restart fails");
        disk.crash(&mut random);
        assert_has(&disk, &written, operation);
    }
}

/// `cp -a` returns long before its copy is durable.
#[test]
fn a_member_that_starts_on_an_unsynced_copy_of_its_directory_survives_a_power_cut() {
    let original = Arc::new(SimulatedDisk::new());
    let mut written = Vec::new();
    assert!(put_keys(&original, "before", WRITES, &mut written));
    assert!(original.names().expect("the disk works").iter().any(|name| name.starts_with("snapshot-0")));
    for seed in 0..4 {
        let copy = Arc::new(SimulatedDisk::new());
        for name in original.names().expect("the disk works") {
            let file = original.open(&name).expect("the disk works");
            let mut bytes = vec![0; file.length_bytes().expect("the disk works") as usize];
            file.read_at(0, &mut bytes).expect("the disk works");
            copy.create(&name).and_then(|mut file| file.write_at(0, &bytes)).expect("the disk works");
        }
        assert!(put_keys(&copy, "after", 0, &mut Vec::new()));
        copy.crash(&mut Random::new(seed));
        assert_has(&copy, &written, seed);
    }
}
