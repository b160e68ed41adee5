//! Cuts the power of a complete server at each of its disk operations in turn. The server must restart with
//! every acknowledged write.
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

#[test]
#[ignore = "gate"]
fn a_server_comes_back_with_what_it_acknowledged_whenever_the_power_goes() {
    let mut random = Random::new(0);
    for operation in 1.. {
        let disk = Arc::new(SimulatedDisk::new());
        disk.fail_at(operation, Fault::PowerLoss);
        let mut written = Vec::new();
        // The fault may hit before the member has started.
        let ended = with_member(&disk, async |client| {
            for number in 0..WRITES {
                let key = format!("k{number}");
                let put = Command::new(Op::Put(Put::new(key.as_str(), "here")));
                if client.propose(&put).await.is_err() {
                    // The server stops with the disk's error, which ends the run.
                    return pending().await;
                }
                written.push(key);
            }
        });
        disk.crash(&mut random);
        let view = with_member(&disk, async |client| client.read().await)
            .unwrap_or_else(|error| panic!("after operation {operation}, {written:?} written: {error}"))
            .expect("the disk no longer fails")
            .expect("the sole member is the leader");
        for key in &written {
            assert!(view.get(key.as_bytes()).expect("memory does not fail").is_some(), "{operation}: {key}");
        }
        if let Ok(Some(())) = ended {
            println!("{operation} operations");
            break;
        }
    }
}
