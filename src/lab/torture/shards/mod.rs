//! The load and the checks of a run on a sharded cluster.
//!
//! [`clients`] send the [`Workload`] of list-append transactions and bank transfers. The [`operator`] keeps moving slots
//! and replicas. After the last fault the cluster must become [quiescent](quiescence), and a client reads all keys.

mod ballast;
mod clients;
mod lines;
mod operator;
mod quiescence;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use prost::Message;
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::{Request, Status};

use self::clients::Client;
use self::operator::{Changes, Operator};
use super::checker::Finding;
use super::history::Recorder;
use super::requests::{endpoint, within};
use crate::server::client::call;
use crate::server::proto::metadata;
use crate::sim::cluster::random::Random;
use crate::sim::isolation::workload::Workload;

/// How long the cluster may take to become quiescent, and then to answer the final reads.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout of a call that is not part of the history.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// What a run has achieved.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct ShardActivity {
    appends: u64,
    transfers: u64,
    cross_group_commits: u64,
    audits: u64,
    #[serde(flatten)]
    changes: Changes,
}

impl fmt::Display for ShardActivity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ShardActivity { appends, transfers, cross_group_commits, audits, changes } = self;
        write!(
            f,
            "{appends} appends and {transfers} transfers, {cross_group_commits} of them across groups; "
        )?;
        write!(f, "{audits} totals; {changes}")
    }
}

impl ShardActivity {
    /// A run without these has not tested sharding.
    pub(super) fn check_enough(&self) -> Option<Finding> {
        let needed = [
            (self.cross_group_commits, "no transaction across groups committed"),
            (self.changes.slot_moves, "no move of slots completed"),
            (self.audits, "the bank's total was never read"),
        ];
        let missing: Vec<_> =
            needed.into_iter().filter(|(count, _)| *count == 0).map(|(_, what)| what).collect();
        let detail =
            format!("{}: the cluster made no progress, or --minutes is too low", missing.join(", and "));
        (!missing.is_empty()).then(|| Finding::new("too little was done", detail))
    }
}

/// What the tasks of a run share.
pub(super) struct Load {
    /// The client address of each slot.
    addresses: Vec<String>,
    recorder: Recorder,
    workload: Mutex<Workload>,
    changes: Mutex<Changes>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of the lock panics")
}

/// Makes one call on a new connection. With `group`, the call is pinned to that group.
async fn call_at<I, O>(
    address: &str,
    method: &'static str,
    group: Option<u32>,
    message: I,
) -> Result<O, Status>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    let mut request = Request::new(message);
    if let Some(group) = group {
        request.metadata_mut().insert(metadata::SHARD, group.into());
    }
    within(CALL_TIMEOUT, call::<I, O>(endpoint(address).connect_lazy(), method, request)).await
}

impl Load {
    /// Starts the clients and the operator of a cluster that begins with `groups` data groups.
    pub(super) fn start(
        addresses: Vec<String>,
        groups: u16,
        clients: u16,
        recorder: Recorder,
        random: &mut Random,
        tasks: &mut JoinSet<()>,
        stop: &watch::Sender<bool>,
    ) -> Arc<Load> {
        let workload = Mutex::new(Workload::new(random.next_u64(), 2 * u64::from(clients)));
        let load = Arc::new(Load { addresses, recorder, workload, changes: Mutex::default() });
        for number in 0..usize::from(clients) {
            tasks.spawn(Client::new(Arc::clone(&load), number, random.next_u64()).run(stop.subscribe()));
        }
        tasks.spawn(Operator::new(Arc::clone(&load), groups, random.next_u64()).run(stop.subscribe()));
        load
    }

    /// Waits until the cluster is quiescent, and reads all keys. The clients and the faults must have stopped.
    /// `members` has the client address of each member id.
    pub(super) async fn check_recovery(self: &Arc<Load>, members: &BTreeMap<u64, String>) -> Vec<Finding> {
        let restless = quiescence::check(members).await;
        let unread = Client::new(Arc::clone(self), super::convergence::FINAL_CLIENT, 0).read_all_keys().await;
        restless.into_iter().chain(unread).collect()
    }

    /// Checks the history.
    pub(super) fn check(&self) -> (Vec<Finding>, ShardActivity) {
        let workload = lock(&self.workload);
        let findings = workload.anomalies().into_iter().map(|found| Finding::new(found.name, found.witness));
        let counts = workload.counts();
        let activity = ShardActivity {
            appends: counts.appends,
            transfers: counts.transfers,
            cross_group_commits: counts.cross_group_commits,
            audits: counts.audits,
            changes: *lock(&self.changes),
        };
        (findings.collect(), activity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_a_completed_move_has_done_too_little() {
        let mut activity = ShardActivity { cross_group_commits: 1, audits: 1, ..ShardActivity::default() };
        let finding = activity.check_enough().expect("no move has completed");
        assert!(finding.detail.starts_with("no move of slots completed:"), "{}", finding.detail);
        activity.changes.slot_moves = 1;
        assert!(activity.check_enough().is_none());
    }
}
