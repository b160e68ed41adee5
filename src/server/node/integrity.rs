//! Runs the [corruption checks](crate::core::host::integrity) of a member's replicas, and raises the alarm `CORRUPT`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::core::host::admission::Identity;
pub(crate) use crate::core::host::integrity::Checks;
use crate::core::host::integrity::{Check, Schedule, Verdict};
use crate::core::kv::Revision;
use crate::core::machine::Meta;
use crate::core::shard::GroupId;
use crate::server::node::client::Client;
use crate::server::node::metrics::integrity::{Corrupt, REMEDY, in_group};
use crate::server::node::shards::Shards;
use crate::server::node::storage::member_file::group_cluster;
use crate::server::node::transport::hashes;
use crate::server::node::transport::tcp::Dialers;

/// The longest time that client requests wait for the initial check.
const INITIAL_WAIT: Duration = Duration::from_secs(3);

/// How often the schedules are consulted.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Compares one replica with the other voters of its group.
async fn check(client: &Client, dialers: &Dialers, cluster: u64) -> Option<(Verdict, Revision)> {
    let last = client.raft_status().last;
    let (sample, view) = client.sample_after(last).await?;
    let point = sample.point;
    let own = client.raft_status();
    let mut peers = client.members();
    let mut check = Check::new(own.id, &own.configuration, peers.iter().map(|peer| peer.id), point, last);
    peers.retain(|peer| check.awaited().any(|awaited| awaited == peer.id));
    let mut answers = JoinSet::new();
    for peer in peers {
        let answer = hashes::ask(dialers.clone(), Identity { cluster, member: peer.id }, point);
        answers.spawn(async move { (peer.id, answer.await) });
    }
    // The hash of the only voter would be compared with nothing.
    let hash = if answers.is_empty() { 0 } else { client.hash_sample(sample, view, point.revision).await? };
    loop {
        if let Some(verdict) = check.verdict(hash) {
            return Some((verdict, point.revision));
        }
        let (peer, evidence) = answers.join_next().await?.ok()?;
        check.take_answer(peer, evidence);
    }
}

/// Gives up leadership whenever this replica gains it, because a leader answers forwarded writes and sends snapshots.
async fn avoid_leading(client: Client) {
    while timeout(POLL_INTERVAL, client.stopped()).await.is_err() {
        if client.role().is_leader {
            client.resign(client.config.timeouts.patience).await;
        }
    }
}

/// Checks the replicas of one member, one at a time.
pub(crate) struct Checker {
    pub(crate) checks: Checks,
    /// The meta group, or the only group.
    pub(crate) first: Client,
    pub(crate) shards: Option<Arc<Shards>>,
    pub(crate) dialers: Dialers,
    pub(crate) cluster: u64,
}

impl Checker {
    /// Starts the enabled checks. Call this before clients are served. Raft never waits for a check.
    pub(crate) fn start(self) {
        if self.checks.initial {
            let first = self.first.clone();
            first.integrity().begin_wait();
            tokio::spawn(async move {
                sleep(INITIAL_WAIT).await;
                first.integrity().end_wait();
            });
        }
        if self.checks != Checks::default() {
            tokio::spawn(self.run());
        }
    }

    async fn run(self) {
        let started = Instant::now();
        let mut schedules = BTreeMap::new();
        loop {
            let mut replicas = self.shards.as_ref().map(|shards| shards.replicas()).unwrap_or_default();
            replicas.entry(GroupId::META).or_insert_with(|| Arc::new(self.first.clone()));
            replicas.retain(|_, client| client.integrity().alarm().is_none());
            schedules.retain(|group, _| replicas.contains_key(group));
            for (group, client) in replicas {
                let schedule = schedules.entry(group).or_insert(Schedule::FIRST);
                let compacted = Meta::of(&client.view()).ok().and_then(|meta| meta.compacted);
                if schedule.is_due(self.checks, started.elapsed(), compacted) {
                    schedule.record(self.check(group, &client).await, started.elapsed(), compacted);
                }
            }
            self.first.integrity().end_wait();
            if timeout(POLL_INTERVAL, self.first.stopped()).await.is_ok() {
                return;
            }
        }
    }

    /// Checks one replica, and acts on the verdict.
    async fn check(&self, group: GroupId, client: &Client) -> Verdict {
        let checked = check(client, &self.dialers, group_cluster(self.cluster, group)).await;
        let (verdict, revision) = checked.unwrap_or((Verdict::Unknown, Revision(0)));
        let member = self.first.integrity();
        match verdict {
            Verdict::Agrees => member.passed.add(1),
            Verdict::Unknown => member.undecided.add(1),
            Verdict::Disputed => {
                member.undecided.add(1);
                tracing::warn!(
                    "the members' keys{} differ at revision {}, and no majority agrees. Start all voters, and compare \
                     them with `dkv doctor`",
                    in_group(group),
                    revision.0
                );
            }
            Verdict::Corrupt => {
                let alarm = Corrupt { group, revision };
                tracing::error!("alarm CORRUPT: {alarm}. {REMEDY}");
                client.integrity().raise(alarm);
                member.raise(alarm);
                tokio::spawn(avoid_leading(client.clone()));
            }
        }
        verdict
    }
}
