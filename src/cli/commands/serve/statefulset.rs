//! `--statefulset-account`: makes the members follow the replicas of a StatefulSet (decision 0054).
//!
//! A pod is *surplus* if its ordinal is not below the number of replicas. Kubernetes sends SIGTERM to all such pods at
//! once, and they may be a majority. So a surplus pod keeps serving until the leader has removed its member. That is an
//! ordinary removal, which the cluster refuses while it would cost the quorum.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::kubernetes::{ApiError, ApiServer, Scale};
use super::rivals;
use crate::server::embed::{Plan, ServeError, Stage};
use crate::server::node::client::Client;
use crate::server::node::client::removal::Remover;
use crate::server::node::disk::Directory;
use crate::server::node::links::Links;
use crate::server::node::member::Record;

/// How often the leader and a surplus pod read the scale.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How often a running pod looks for another cluster among the pods.
const RIVALS_INTERVAL: Duration = Duration::from_secs(5);

/// The most pods that the chart allows.
const PODS_MAX: usize = 9;

/// How long a terminating pod tries to learn whether it is surplus.
const ASK_TIMEOUT: Duration = Duration::from_secs(30);

/// How often the leader repeats a warning.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The mark in the data directory of a removed member. It is also the suffix of that directory while it is set aside.
const REMOVED: &str = ".removed";

#[derive(Debug, thiserror::Error)]
pub(super) enum PodError {
    #[error("--statefulset-account needs the name of the pod as --name, such as dkv-0")]
    Name,
    #[error("--statefulset-account needs --join")]
    NoSeeds,
    #[error("--statefulset-account works only in a pod: KUBERNETES_SERVICE_HOST or its port is not set")]
    NoApiServer,
}

/// Splits the name of a pod into that of its StatefulSet and its ordinal.
fn split_name(pod: &str) -> Option<(&str, usize)> {
    let (set, digits) = pod.rsplit_once('-')?;
    let ordinal: usize = digits.parse().ok()?;
    (ordinal.to_string() == digits).then_some((set, ordinal))
}

/// Whether a member must leave. Zero replicas stop the cluster, which later starts with the same members.
fn is_surplus(member: &str, set: &str, replicas: usize) -> bool {
    replicas > 0 && split_name(member).is_some_and(|(owner, ordinal)| owner == set && ordinal >= replicas)
}

/// The id of the cluster whose member is in this directory.
fn cluster_of(path: &Path) -> io::Result<Option<u64>> {
    Ok(Record::read(&Directory::look_at(path)?)?.map(|record| record.identity.cluster))
}

/// This process as a pod of a StatefulSet.
pub(super) struct Pod {
    name: String,
    set: String,
    ordinal: usize,
    api: ApiServer,
    directory: PathBuf,
    /// The peer addresses of the first pods, in order.
    seeds: Vec<String>,
    links: Links,
}

impl Pod {
    pub(super) fn new(account: &Path, plan: &Plan) -> Result<Arc<Pod>, PodError> {
        if !plan.has_seeds() {
            return Err(PodError::NoSeeds);
        }
        let (set, ordinal) = split_name(plan.name()).ok_or(PodError::Name)?;
        let api = ApiServer::of_pod(account).ok_or(PodError::NoApiServer)?;
        Ok(Arc::new(Pod {
            name: plan.name().to_owned(),
            set: set.to_owned(),
            ordinal,
            api,
            directory: plan.directory().to_owned(),
            seeds: plan.seeds().to_vec(),
            links: plan.links(),
        }))
    }

    /// The error with which the member ends for a cause in its pod.
    pub(super) fn failure(&self, source: io::Error) -> ServeError {
        ServeError::Open { directory: self.directory.clone(), source }
    }

    /// Where the data of a removed member waits until the pod has a new copy.
    fn aside(&self) -> PathBuf {
        self.directory.with_added_extension(REMOVED.trim_start_matches('.'))
    }

    /// Adapts the plan to the volume and to the number of pods.
    pub(super) async fn prepare(&self, plan: &mut Plan) -> io::Result<()> {
        // A volume outlives its pod, and a removed member cannot return.
        if self.directory.join(REMOVED).try_exists()? {
            let _lock = Directory::take(&self.directory)?;
            if self.aside().try_exists()? {
                fs::remove_dir_all(self.aside())?;
            }
            fs::rename(&self.directory, self.aside())?;
            tracing::info!("joining as a new member; the removed one is in {}", self.aside().display());
            plan.start_afresh();
        }
        if plan.is_restart() {
            // A directory that cannot be read is reported when it is opened.
            let Ok(Some(cluster)) = cluster_of(&self.directory) else { return Ok(()) };
            return self.check_rivals(cluster, PODS_MAX).await;
        }
        if self.aside().try_exists()? {
            plan.expect_more_disk_space();
        }
        let seeds = match self.api.scale(&self.set).await {
            Ok(scale) => self.seeds_at(scale),
            Err(error) => {
                tracing::warn!(
                    "cannot read the scale of {}, so a bootstrap needs all seeds: {error}",
                    self.set
                );
                return Ok(());
            }
        };
        match self.older_claims(seeds).await {
            Ok(claims) if claims.is_empty() => plan.limit_seeds(seeds),
            Ok(claims) => {
                tracing::warn!(
                    "this pod's volume is new, but the older claims {} may hold the cluster, so this pod only joins. \
                     Scale {} to its former size. To start an empty cluster, delete those claims",
                    claims.join(", "),
                    self.set
                );
                plan.forbid_bootstrap();
            }
            // A seed that does not run may hold the cluster, so this pod must not do without it.
            Err(error @ ApiError::Unavailable(_)) => {
                tracing::warn!("cannot read the volumes' claims, so a bootstrap needs all seeds: {error}");
            }
            // These errors last, and must not rule out a small cluster. The role of an earlier release may not read claims.
            Err(error) => {
                tracing::warn!("cannot check whether other volumes hold a cluster: {error}");
                plan.limit_seeds(seeds);
            }
        }
        Ok(())
    }

    /// How many seeds a bootstrap needs. A StatefulSet with fewer pods than seeds must do without the others.
    fn seeds_at(&self, scale: Scale) -> usize {
        // A terminating pod may still run a cluster, so it counts.
        let pods = scale.spec.replicas.max(scale.status.replicas).max(self.ordinal + 1);
        pods.min(self.seeds.len())
    }

    /// The claims that a bootstrap with this many seeds would not ask, and that predate this pod's.
    ///
    /// Kubernetes creates the claim of the first pod first, so an older one shows that this volume was replaced. Every
    /// bootstrap needs the first pod, so no other has to check.
    async fn older_claims(&self, seeds: usize) -> Result<Vec<String>, ApiError> {
        let name = |ordinal: usize| format!("data-{}-{ordinal}", self.set);
        let mut older = Vec::new();
        if self.ordinal == 0
            && let Some(own) = self.api.claim(&name(0)).await?
        {
            for name in (seeds..PODS_MAX).map(name) {
                if self.api.claim(&name).await?.is_some_and(|claim| claim.has_older_volume(&own)) {
                    older.push(name);
                }
            }
        }
        Ok(older)
    }

    /// Completes when a bootstrap waits for other seeds than the scale calls for. Scaling restarts no pod, so the
    /// process must end, and the kubelet then starts it again.
    pub(super) async fn await_rescale(&self, stage: watch::Receiver<Stage>) -> io::Error {
        loop {
            sleep(POLL_INTERVAL).await;
            if matches!(*stage.borrow(), Stage::Seeds(_))
                && let Ok(scale) = self.api.scale(&self.set).await
                && let Stage::Seeds(seeds) = &*stage.borrow()
                && seeds.len() != self.seeds_at(scale)
            {
                let replicas = scale.spec.replicas;
                return io::Error::other(format!(
                    "{} was scaled to {replicas} during the bootstrap; exiting to start again with other seeds",
                    self.set
                ));
            }
        }
    }

    /// The peer addresses of the first `count` pods by name. Those beyond the seeds follow the pattern of the first.
    fn addresses(&self, count: usize) -> BTreeMap<String, String> {
        let domain = self.seeds.first().and_then(|first| first.strip_prefix(&format!("{}-0.", self.set)));
        let mut addresses = BTreeMap::new();
        for ordinal in 0..count.min(PODS_MAX) {
            let pod = format!("{}-{ordinal}", self.set);
            let derived = domain.map(|domain| format!("{pod}.{domain}"));
            if let Some(address) = self.seeds.get(ordinal).cloned().or(derived) {
                addresses.insert(pod, address);
            }
        }
        addresses
    }

    /// Fails if some of the first `count` pods serve another cluster than this one.
    async fn check_rivals(&self, cluster: u64, count: usize) -> io::Result<()> {
        let Some(pods) = rivals::find(&self.links, cluster, self.addresses(count)).await else {
            return Ok(());
        };
        let pods = pods.join(", ");
        Err(io::Error::other(format!(
            "another cluster serves in {pods}, and this volume belongs to cluster {cluster:x}. To keep the data that is \
             served, replace the volume of {}. To keep this data, replace the volume of {pods}",
            self.name
        )))
    }

    /// Completes when this pod must make way for another cluster. The check at the start misses one that starts at the
    /// same time.
    pub(super) async fn await_rival(&self, cluster: u64) -> io::Error {
        loop {
            sleep(RIVALS_INTERVAL).await;
            let scale = self.api.scale(&self.set).await;
            let count = scale.map_or(PODS_MAX, |scale| scale.spec.replicas.max(scale.status.replicas));
            if let Err(error) = self.check_rivals(cluster, count).await {
                return error;
            }
        }
    }

    /// Makes the next start join as a new member.
    pub(super) fn mark_removed(&self) -> io::Result<()> {
        // If a crash loses the mark, the next start learns of the removal again.
        File::create(self.directory.join(REMOVED)).map(drop)
    }

    /// Deletes the data that was set aside, unless it belongs to another cluster. It may be the last copy of that one.
    fn delete_aside(&self) -> io::Result<()> {
        if !self.aside().try_exists()? {
            return Ok(());
        }
        let old = cluster_of(&self.aside())?;
        if old.is_some() && old != cluster_of(&self.directory)? {
            return Err(io::Error::other("it belongs to another cluster"));
        }
        fs::remove_dir_all(self.aside())
    }

    /// Runs beside an admitted member, and removes the surplus members while that one leads.
    pub(super) async fn follow(self: Arc<Self>, client: Client, remover: Remover) {
        // A quorum has admitted this member, so the cluster has the data. The new copy needs the space.
        let pod = Arc::clone(&self);
        if let Ok(Err(error)) = spawn_blocking(move || pod.delete_aside()).await {
            tracing::warn!("keeping {}: {error}", self.aside().display());
        }
        let mut next_warning = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let status = client.raft_status();
            if status.leader == Some(status.id)
                && let Err(obstacle) = self.remove_surplus(&client, &remover).await
                && Instant::now() >= next_warning
            {
                tracing::warn!("{obstacle}");
                next_warning = Instant::now() + WARNING_INTERVAL;
            }
        }
    }

    /// Tries each surplus member, because the removal of one that is down may permit that of another.
    async fn remove_surplus(&self, client: &Client, remover: &Remover) -> Result<(), String> {
        let set = &self.set;
        // The list comes first. Otherwise a member that has just joined could be judged by an older scale.
        let mut members = client.members();
        let scale = self.api.scale(set).await;
        let scale = scale
            .map_err(|error| format!("cannot read the scale of {set}, so do not scale it down: {error}"))?;
        let replicas = scale.spec.replicas;
        members.retain(|member| is_surplus(&member.note.name, set, replicas));
        // The leader goes last, so that leadership moves at most once.
        members.sort_by_key(|member| member.note.name == self.name);

        let mut outcome = Ok(());
        for member in members {
            let name = member.note.name;
            match remover.remove(client, member.id).await {
                Ok(()) => tracing::info!("removed {name}: {set} is scaled to {replicas}"),
                Err(error) => {
                    outcome = Err(format!("{set} is scaled to {replicas}, but {name} must stay: {error}"))
                }
            }
        }
        outcome
    }

    /// Completes when a terminating pod may stop. A surplus pod instead ends by its removal, or by SIGKILL at the end of
    /// its grace period.
    pub(super) async fn may_stop(self: Arc<Self>) {
        // The first pod is never surplus.
        if self.ordinal == 0 {
            return;
        }
        let deadline = Instant::now() + ASK_TIMEOUT;
        let mut was_surplus = false;
        loop {
            match self.api.scale(&self.set).await {
                Ok(scale) if !is_surplus(&self.name, &self.set, scale.spec.replicas) => return,
                Ok(_) if was_surplus => {}
                Ok(_) => {
                    tracing::info!(
                        "{} is scaled down; serving until the leader removes this member",
                        self.set
                    );
                    was_surplus = true;
                }
                Err(ApiError::Unavailable(_) | ApiError::Malformed(_))
                    if was_surplus || Instant::now() < deadline => {}
                Err(error) => {
                    tracing::warn!(
                        "cannot read the scale of {}, so this pod stops as a member: {error}",
                        self.set
                    );
                    return;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_higher_pods_of_the_same_set_are_surplus() {
        assert!(is_surplus("my-dkv-3", "my-dkv", 3));
        assert!(is_surplus("my-dkv-10", "my-dkv", 3));
        for member in ["my-dkv-2", "dkv-3", "my-dkv-eu-3", "my-dkv-03", "my-dkv-+3", "my-dkv", ""] {
            assert!(!is_surplus(member, "my-dkv", 3), "{member}");
        }
        assert!(!is_surplus("my-dkv-3", "my-dkv", 0));
    }
}
