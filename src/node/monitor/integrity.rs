//! Runs the [corruption checks](crate::host::integrity), and holds the alarm `CORRUPT`.
//!
//! The hash is XXH3, because damage that has passed the CRC of a file would pass a second CRC too.
//!
//! Left out: the history, leases and users are not hashed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, oneshot, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use crate::codec::{Wire, to_bytes};
use crate::host::admission::Identity;
pub(crate) use crate::host::integrity::Checks;
use crate::host::integrity::{Comparison, Evidence, Point, Schedule, Verdict, verdict};
use crate::kv::{KeyRange, Revision, View};
use crate::machine::{Meta, Visit, visits_at};
use crate::node::SharedEngine;
use crate::node::client::Client;
use crate::node::metrics::Counter;
use crate::node::shards::{Shards, group_cluster};
use crate::node::transport::hashes;
use crate::node::transport::links::Links;
use crate::raft::Index;
use crate::shard::{GroupId, Slots, served_slots, slot_of};

/// The longest time that client requests wait for the initial check.
const INITIAL_WAIT: Duration = Duration::from_secs(3);

/// How often the schedules are consulted.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What the operator does about the alarm.
pub(crate) const REMEDY: &str = "Remove the member with `dkv member remove`, move its data directory away, and add it \
                                 again with `dkv member add`";

/// The alarm `CORRUPT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this member's keys{} at revision {} differ from those of a majority of the voters, so it serves no clients",
    in_group(*.group), .revision.0
)]
pub(crate) struct Corrupt {
    group: GroupId,
    revision: Revision,
}

fn in_group(group: GroupId) -> String {
    if group == GroupId::META { String::new() } else { format!(" in group {group}") }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Serving,
    AwaitingCheck,
    Alarmed(Corrupt),
}

/// What the checks have found. That of a member's first group also covers its data groups.
#[derive(Debug, Default)]
pub(crate) struct Integrity {
    state: watch::Sender<State>,
    /// Limits the hashing of a store to one thread.
    hashing: Mutex<()>,
    /// The checks that a majority confirmed, and those without a majority.
    pub(crate) passed: Counter,
    pub(crate) undecided: Counter,
}

impl Integrity {
    pub(crate) fn is_serving(&self) -> bool {
        *self.state.borrow() == State::Serving
    }

    pub(crate) fn alarm(&self) -> Option<Corrupt> {
        if let State::Alarmed(alarm) = *self.state.borrow() { Some(alarm) } else { None }
    }

    /// Completes when requests need not wait for the initial check.
    pub(crate) async fn checked(&self) {
        drop(self.state.subscribe().wait_for(|state| *state != State::AwaitingCheck).await);
    }

    /// Completes when the alarm is raised.
    pub(crate) async fn alarmed(&self) -> Corrupt {
        drop(self.state.subscribe().wait_for(|state| matches!(state, State::Alarmed(_))).await);
        self.alarm().expect("an alarm lasts")
    }

    fn end_wait(&self) {
        self.state.send_if_modified(|state| {
            let is_waiting = *state == State::AwaitingCheck;
            if is_waiting {
                *state = State::Serving;
            }
            is_waiting
        });
    }
}

/// A view of a store, prepared for a comparison.
struct Sample {
    view: SharedEngine,
    point: Point,
    /// The oldest revision that it can hash.
    oldest: Revision,
    /// The slots of a data group. A move copies and deletes the keys of other slots without a new revision.
    slots: Option<Slots>,
}

impl Sample {
    fn of(client: &Client) -> Option<Sample> {
        let view = client.view();
        let (meta, position) = (Meta::of(&view).ok()?, view.position());
        let slots = served_slots(&view).ok()?;
        // A slot may have left and returned since the compacted revision, but not since the first event.
        let oldest = meta.compacted.max(client.is_sharded.then_some(meta.first_event)).unwrap_or(Revision(0));
        let scope =
            xxh3_64_with_seed(&slots.as_ref().map(to_bytes).unwrap_or_default(), meta.level.number().into());
        let point = Point { applied: position.applied.index, revision: position.revision, scope };
        Some(Sample { view, point, oldest, slots })
    }

    /// Hashes the keys on another thread, which stops if this future is dropped.
    async fn hash(self, client: &Client, revision: Revision) -> Option<u64> {
        let _turn = client.integrity().hashing.lock().await;
        let (result, hash) = oneshot::channel();
        spawn_blocking(move || {
            let (mut hasher, mut bytes) = (Xxh3::new(), Vec::new());
            for visit in visits_at(&self.view, &KeyRange::all(), revision) {
                if let Visit::Found(kv) = visit.ok().filter(|_| !result.is_closed())?
                    && self.slots.as_ref().is_none_or(|slots| slots.contains(slot_of(&kv.key)))
                {
                    bytes.clear();
                    kv.encode(&mut bytes);
                    hasher.update(&bytes);
                }
            }
            result.send(hasher.digest()).ok()
        });
        hash.await.ok()
    }
}

impl Client {
    pub(crate) fn integrity(&self) -> &Integrity {
        &self.metrics.integrity
    }

    /// Whether this replica applies `index` within an election timeout.
    async fn await_applied(&self, index: Index) -> bool {
        let applied = self.view_where(|view| view.position().applied.index >= index);
        timeout(self.timeouts.election, applied).await.is_ok()
    }

    /// Answers a peer's check, after a short wait for the entries that the peer has applied.
    pub(crate) async fn evidence(&self, asked: Point) -> Option<Evidence> {
        self.await_applied(asked.applied).await;
        let sample = Sample::of(self)?;
        match sample.point.compare(sample.oldest, asked) {
            Comparison::ByHash => sample.hash(self, asked.revision).await.map(Evidence::Hash),
            Comparison::OtherRevision => Some(Evidence::OtherRevision),
            Comparison::Impossible => None,
        }
    }
}

/// Compares one replica with the other voters of its group.
async fn check(client: &Client, links: &Links, cluster: u64) -> Option<(Verdict, Revision)> {
    // After a restart, the entries that are not yet applied may be the damaged ones.
    let last = client.standing().last;
    let is_current = client.await_applied(last).await;
    let (sample, own) = (Sample::of(client)?, client.standing());
    let (point, is_voter, mut others) = (sample.point, own.configuration.is_voter(own.id), client.members());
    others.retain(|member| member.id != own.id && own.configuration.is_voter(member.id));
    let voters = own.configuration.members().filter(|id| own.configuration.is_voter(*id)).count();
    let mut answers: JoinSet<_> = others
        .into_iter()
        .map(|peer| {
            hashes::ask(links.clone(), peer.note.peer_urls, Identity { cluster, member: peer.id }, point)
        })
        .collect();
    // The hash of the only voter would be compared with nothing.
    let hash = if answers.is_empty() { 0 } else { sample.hash(client, point.revision).await? };
    let mut evidence = Vec::new();
    while matches!(verdict(hash, is_voter, voters, &evidence), Verdict::Unknown | Verdict::Disputed)
        && let Some(answer) = answers.join_next().await
    {
        evidence.extend(answer.ok().flatten());
    }
    let verdict = verdict(hash, is_voter, voters, &evidence);
    (is_current || verdict != Verdict::Agrees).then_some((verdict, point.revision))
}

/// Gives up leadership whenever this replica gains it, because a leader answers forwarded writes and sends snapshots.
async fn avoid_leading(client: Client) {
    while timeout(POLL_INTERVAL, client.stopped()).await.is_err() {
        if client.role().is_leader {
            client.hand_over(client.timeouts.patience).await;
        }
    }
}

/// Checks the replicas of one member, one at a time.
pub(crate) struct Checker {
    pub(crate) checks: Checks,
    /// The meta group, or the only group.
    pub(crate) first: Client,
    pub(crate) shards: Option<Arc<Shards>>,
    pub(crate) links: Links,
    pub(crate) cluster: u64,
}

impl Checker {
    /// Starts the enabled checks. Call this before clients are served. Raft never waits for a check.
    pub(crate) fn start(self) {
        if self.checks.initial {
            let first = self.first.clone();
            first.integrity().state.send_replace(State::AwaitingCheck);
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
        let (started, mut schedules) = (Instant::now(), BTreeMap::new());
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
        let checked = check(client, &self.links, group_cluster(self.cluster, group)).await;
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
                client.integrity().state.send_replace(State::Alarmed(alarm));
                member.state.send_replace(State::Alarmed(alarm));
                tokio::spawn(avoid_leading(client.clone()));
            }
        }
        verdict
    }
}
