//! The clients of linked clusters, and the reads that feed the [`Checker`].

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::transport::Channel;

use super::check::{Checker, Stamp, State, Version};
use crate::core::raft::Bytes;
use crate::lab::torture::checker::Finding;
use crate::lab::torture::history::{Outcome, Recorder};
use crate::lab::torture::requests::{endpoint, execute_stamped, read_all, within};
use crate::server::client::call;
use crate::server::proto::dkv::{GeoStatus, GeoStatusRequest, StampsRequest, StampsResponse};
use crate::server::proto::{CompactionRequest, CompactionResponse, method};
use crate::sim::cluster::random::Random;
use crate::sim::history::{Call, Doing, Return, Step};

/// The replicated prefix.
pub(super) const PREFIX: &str = "/global/";

/// There are 2 to the power of this many keys.
const KEY_BITS: u64 = 10;

const REQUEST_TIMEOUT: Duration = Duration::from_millis(2500);
const STATE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long healed clusters may take to converge.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// What a run has achieved.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct LinkActivity {
    /// The acknowledged puts and deletes of each region.
    writes: BTreeMap<String, u64>,
    /// The sum of the conflicts that the clusters report.
    conflicts: u64,
    compactions: u64,
    /// The checks that passed, and the keys in the last one.
    checks: u64,
    keys: usize,
    /// The longest time from healing to the end of a check.
    convergence_ms_max: u64,
}

impl fmt::Display for LinkActivity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LinkActivity { writes, conflicts, compactions, checks, keys, convergence_ms_max } = self;
        let writes: Vec<_> = writes.iter().map(|(region, count)| format!("{count} in {region}")).collect();
        write!(f, "{keys} keys, which converged {checks} times within {convergence_ms_max} ms; ")?;
        write!(f, "writes: {}; {conflicts} conflicts, {compactions} compactions", writes.join(", "))
    }
}

impl LinkActivity {
    pub(super) fn check_enough(&self) -> Option<Finding> {
        let (region, _) = self.writes.iter().find(|(_, count)| **count == 0)?;
        let detail = format!("{region} acknowledged no write: it made no progress, or --minutes is too low");
        Some(Finding::new("too little was done", detail))
    }
}

/// A member of one of the clusters.
pub(super) struct Target {
    pub(super) region: String,
    pub(super) name: String,
    pub(super) address: String,
}

#[derive(Default)]
struct Results {
    checker: Checker,
    activity: LinkActivity,
    /// The first write that was acknowledged without a stamp.
    unstamped: Option<String>,
}

/// What the clients share.
pub(super) struct Load {
    /// The members of each cluster. All clusters have the same size.
    clusters: Vec<Vec<Target>>,
    recorder: Recorder,
    results: Mutex<Results>,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A write of values that begin with `id`. Low keys are hot, so they conflict. High keys are cold, so that no later write
/// hides the loss of an earlier one. Each key is read first, which shows whether a delete had an effect.
fn random_write(random: &mut Random, id: u64) -> Call {
    let bits = random.between(2, KEY_BITS);
    let number = random.below(1 << bits);
    let keys = [number, number ^ 1].map(|number| Bytes::from(format!("{PREFIX}{number}").into_bytes()));
    let get = |at: usize| Step::Get(keys[at].clone());
    let put =
        |at: usize| vec![get(at), Step::Put(keys[at].clone(), format!("{id}.{at}").into_bytes().into())];
    let delete = |at: usize| vec![get(at), Step::Delete(keys[at].clone())];
    let always = |then| Call::Write { compares: Vec::new(), then, otherwise: Vec::new() };
    match random.below(8) {
        0..=2 => always(put(0)),
        3..=4 => always(delete(0)),
        5 => always([put(0), put(1)].concat()),
        6 => always([delete(0), put(1)].concat()),
        _ => Call::Write { compares: vec![(keys[0].clone(), None)], then: put(0), otherwise: delete(0) },
    }
}

/// The puts and deletes in one branch of a write.
fn changes(write: &Call, succeeded: bool) -> impl Iterator<Item = (&Bytes, Option<String>)> {
    write.steps(succeeded).filter_map(|step| match step {
        Doing::Put(key, value) => Some((key, Some(text(value)))),
        Doing::Delete(key) => Some((key, None)),
        Doing::Get(_) => None,
    })
}

impl Results {
    fn record(&mut self, region: &str, write: &Call, outcome: &Outcome, stamp: Option<Stamp>) {
        match outcome {
            Outcome::Answered(Return { succeeded, found, .. }) => {
                let existed = |key: &Bytes| found.iter().any(|(read, found)| read == key && found.is_some());
                for (key, value) in
                    changes(write, *succeeded).filter(|(key, value)| value.is_some() || existed(key))
                {
                    *self.activity.writes.entry(region.to_owned()).or_default() += 1;
                    if let Some(stamp) = stamp {
                        self.checker.acknowledged(text(key), Version { stamp, value });
                    } else {
                        self.unstamped
                            .get_or_insert(format!("{region} acknowledged a write to {}", text(key)));
                    }
                }
            }
            Outcome::Unknown(_) => {
                for (key, value) in changes(write, true).chain(changes(write, false)) {
                    self.checker.unknown(text(key), value);
                }
            }
            Outcome::Refused(_) => {}
        }
    }
}

impl Load {
    pub(super) fn new(clusters: Vec<Vec<Target>>, recorder: Recorder) -> Arc<Load> {
        let mut results = Results::default();
        results.activity.writes.extend(clusters.iter().flatten().map(|member| (member.region.clone(), 0)));
        Arc::new(Load { clusters, recorder, results: Mutex::new(results) })
    }

    fn results(&self) -> MutexGuard<'_, Results> {
        self.results.lock().expect("no holder of the lock panics")
    }

    pub(super) fn activity(&self) -> LinkActivity {
        self.results().activity.clone()
    }

    /// Writes to one cluster until `stop` is set. After a failure the client picks a member again.
    pub(super) async fn client(
        self: Arc<Load>,
        client: usize,
        mut random: Random,
        stop: watch::Receiver<bool>,
    ) {
        let cluster = client % self.clusters.len();
        while !*stop.borrow() {
            let slot = random.below(self.clusters[cluster].len() as u64) as usize;
            let endpoint = endpoint(&self.clusters[cluster][slot].address).connect_timeout(REQUEST_TIMEOUT);
            // A request without a connection would be in doubt, which weakens the check.
            if let Ok(channel) = endpoint.connect().await {
                while !*stop.borrow() {
                    let write = random_write(&mut random, self.recorder.tick());
                    let Some(revision) = self.send(&channel, &write, client, cluster, slot).await else {
                        break;
                    };
                    if random.chance(5) {
                        self.compact(channel.clone(), revision).await;
                    }
                    sleep(Duration::from_millis(random.below(40))).await;
                }
            }
            sleep(Duration::from_millis(random.between(10, 50))).await;
        }
    }

    /// Sends a write and records it. Returns the cluster's revision if the write was acknowledged.
    async fn send(
        &self,
        channel: &Channel,
        write: &Call,
        client: usize,
        cluster: usize,
        slot: usize,
    ) -> Option<u64> {
        let mut invocation = self.recorder.invoke(write.clone());
        let answer =
            within(REQUEST_TIMEOUT, execute_stamped(channel.clone(), write, &mut invocation.stamp)).await;
        let revision = answer.as_ref().ok().and_then(|answer| answer.revision);
        let outcome = Outcome::from(answer);
        let stamp = invocation.stamp.as_deref().and_then(Stamp::parse);
        let members = &self.clusters[cluster];
        self.results().record(&members[slot].region, write, &outcome, stamp);
        self.recorder.complete(invocation, outcome, client, cluster * members.len() + slot, None);
        revision
    }

    async fn compact(&self, channel: Channel, revision: u64) {
        let request = CompactionRequest { revision: revision.cast_signed(), physical: false };
        let compaction = call::<_, CompactionResponse>(channel, method::kv::COMPACT, request);
        if within(REQUEST_TIMEOUT, compaction).await.is_ok() {
            self.results().activity.compactions += 1;
        }
    }

    /// Waits until the states of all members pass the check, and returns how long that took. The clients and the faults
    /// must have stopped.
    pub(super) async fn converge(&self) -> Result<Duration, Finding> {
        if let Some(detail) = self.results().unstamped.take() {
            return Err(Finding::new("a write has no stamp", detail));
        }
        let from = Instant::now();
        while let Err(finding) = self.check().await {
            if from.elapsed() > CONVERGENCE_TIMEOUT {
                let detail =
                    format!("{CONVERGENCE_TIMEOUT:?} after all faults were healed, {}", finding.detail);
                return Err(Finding { detail, ..finding });
            }
            sleep(Duration::from_millis(100)).await;
        }
        let took = from.elapsed();
        let activity = &mut self.results().activity;
        activity.checks += 1;
        activity.convergence_ms_max = activity.convergence_ms_max.max(took.as_millis() as u64);
        Ok(took)
    }

    async fn check(&self) -> Result<(), Finding> {
        let mut states = Vec::new();
        let mut conflicts = 0;
        for members in &self.clusters {
            for member in members {
                states.push(member.answer(member.state()).await?);
            }
            conflicts += members[0].answer(members[0].conflicts()).await?;
        }
        let Results { checker, activity, .. } = &mut *self.results();
        activity.conflicts = conflicts;
        activity.keys =
            checker.check(&states).map_err(|violation| Finding::new(violation.what, violation.detail))?;
        Ok(())
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.name, self.region)
    }
}

impl Target {
    async fn answer<T>(&self, read: impl Future<Output = Result<T, Status>>) -> Result<T, Finding> {
        let failed =
            |status: Status| Finding::new("a member failed", format!("{self} answers: {}", status.message()));
        within(STATE_TIMEOUT, read).await.map_err(failed)
    }

    async fn conflicts(&self) -> Result<u64, Status> {
        let channel = endpoint(&self.address).connect_lazy();
        let status: GeoStatus = call(channel, method::geo::STATUS, GeoStatusRequest { hash: false }).await?;
        Ok(status.links.iter().map(|link| link.conflicts).sum())
    }

    async fn state(&self) -> Result<State, Status> {
        let channel = endpoint(&self.address).connect_lazy();
        let (_, keys) = read_all(channel.clone(), false).await?;
        let values = keys.iter().map(|(key, found)| (text(key), text(&found.value))).collect();
        let mut state = State { member: self.to_string(), values, versions: BTreeMap::new() };
        let mut request = StampsRequest { prefix: PREFIX.to_owned(), after: Vec::new() };
        loop {
            let page: StampsResponse = call(channel.clone(), method::geo::STAMPS, request.clone()).await?;
            for row in page.keys {
                let stamp = Stamp { time: row.time, origin: row.origin };
                let value = (!row.is_deleted).then(|| text(&row.value));
                state.versions.insert(text(&row.key), Version { stamp, value });
                request.after = row.key;
            }
            if !page.more {
                return Ok(state);
            }
        }
    }
}
