//! A restarted follower keeps working under the same leader.

use std::future::pending;
use std::time::Duration;

use dkv::kv::{Command, Op};
use dkv::node::client::Client;
use dkv::node::disk::Directory;
use dkv::node::server::Server;
use dkv::node::transport::Hub;
use dkv::raft::{Limits, Raft};
use tokio::task::{JoinHandle, JoinSet};

use crate::kit::in_process::settings;
use crate::kit::{Scratch, eventually_async};

/// Starts member 0 as the only voter, or member 1 as its learner, so that the term never changes.
async fn start(id: u64, scratch: &Scratch, hub: &Hub) -> (Client, JoinHandle<Option<String>>) {
    let addresses = ["a", "b"].map(str::to_owned);
    let path = scratch.join(id.to_string());
    let mut settings = settings(id, Duration::from_secs(60), path.clone(), &addresses[..=id as usize]);
    settings.is_founder = id == 0;
    settings.snapshots.every_entries = 0;
    settings.segment_bytes = 1 << 20;
    std::fs::create_dir_all(&path).expect("the directory can be made");
    // The threads of the previous run hold the directory until they have ended.
    let directory = eventually_async("the directory's lock", async || Directory::take(&path).ok()).await;
    let server =
        Server::<Raft>::start_on(directory, &settings, hub.clone()).await.expect("the member starts");
    (server.client.clone(), tokio::spawn(server.run(|_, _| (), pending())))
}

/// Release 0.1.0 left the follower unable to write after at least half of its restarts.
#[tokio::test]
#[ignore = "gate"]
async fn a_follower_writes_after_restarts_although_the_leader_has_forgotten_its_old_requests() {
    let hub = Hub::default();
    let scratch = Scratch::new("follower-restarts");
    let (leader, _running) = start(0, &scratch, &hub).await;
    leader.add_member(vec!["b".to_owned()], true).await.expect("the learner is added");
    let term = leader.raft_status().term;
    for _ in 0..5 {
        let (follower, running) = start(1, &scratch, &hub).await;
        let mut writers = JoinSet::new();
        for _ in 0..64 {
            let follower = follower.clone();
            writers.spawn(async move {
                for _ in 0..=Limits::default().remembered_forwards_max / 64 {
                    follower.propose(&Command::new(Op::NoOp)).await.expect("the write succeeds");
                }
            });
        }
        writers.join_all().await;
        running.abort();
        assert!(running.await.is_err_and(|error| error.is_cancelled()));
    }
    assert_eq!(leader.raft_status().term, term);
}
