//! Runs a member of a sharded cluster: it carries out the effects of [`shard`](crate::shard).
//!
//! Every member belongs to the meta group, which is an ordinary [`Server`](super::server::Server). It runs one more
//! server for each replica of a data group. All share the member's two ports.
//!
//! | file | job |
//! |---|---|
//! | this one | the map, and the driver of procedures |
//! | `route`, `local` | sends a request to a replica of its group; answers it there |
//! | `holder` | starts, runs and deletes one replica |
//! | `steward` | does what leaders owe: recovery, moves, and changes of replicas |
//! | `accounts` | copies users and roles into the data groups |
//! | `describe` | collects what operators see |

mod accounts;
mod describe;
mod holder;
mod local;
mod route;
mod steward;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, RwLock};
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::holder::{GroupError, Launcher};
use self::route::Routes;
use super::client::Client;
use super::metrics::Counter;
use super::transport::links::Links;
use crate::auth::Caller;
use crate::kv::KeyRange;
use crate::machine::{KeyUse, Txn, for_each_op};
use crate::raft::Refusal;
use crate::random::Random;
use crate::replica::Failure;
use crate::shard::{
    Answer, Call, Change, Command, Coordinator, GroupId, Map, Next, Pause, Procedure, Reply, Request,
    TxnError, read_map,
};

/// How many requests with a range of keys a member runs at once. Each may hold many megabytes.
const RANGE_REQUESTS_MAX: usize = 32;

/// How long a request waits for the meta group, after a data group has shown that the map is stale.
const REFRESH_WAIT: Duration = Duration::from_millis(100);

/// What this member has done as a router, a coordinator and a leader.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Client requests that were answered from several groups.
    pub(crate) cross_group: Counter,
    /// Pauses of client requests for a lock, a move or an unreachable group.
    pub(crate) retries: Counter,
    /// Client requests that failed because they kept meeting locks.
    pub(crate) contended: Counter,
    /// Client requests whose outcome is unknown.
    pub(crate) unknown: Counter,
    /// Recoveries of abandoned transactions.
    pub(crate) recoveries: Counter,
    /// Requests to a group that went to another member.
    pub(crate) routed: Counter,
}

/// The handle for requests to any group of a sharded cluster.
pub(crate) struct Shards {
    meta: Arc<Client>,
    /// The meta group's cluster id.
    cluster: u64,
    links: Links,
    map: RwLock<Option<Arc<Map>>>,
    replicas: RwLock<BTreeMap<GroupId, Arc<Client>>>,
    routes: Routes,
    range_requests: Semaphore,
    random: Mutex<Random>,
    pub(crate) counters: Counters,
}

/// A future that goes on in a task of its own if it is dropped early. A cancelled call then leaves no lock behind.
struct Detaching<T: Send + 'static>(Option<Pin<Box<dyn Future<Output = T> + Send>>>);

impl<T: Send + 'static> Detaching<T> {
    async fn run(mut self) -> T {
        poll_fn(|context| {
            let polled = self.0.as_mut().map_or(Poll::Pending, |future| future.as_mut().poll(context));
            self.0.take_if(|_| polled.is_ready());
            polled
        })
        .await
    }
}

impl<T: Send + 'static> Drop for Detaching<T> {
    fn drop(&mut self) {
        if let Some(future) = self.0.take().filter(|_| !std::thread::panicking())
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(future);
        }
    }
}

/// Whether a transaction reads or deletes more than single keys.
fn has_ranges(txn: &Txn) -> bool {
    let mut has_ranges = false;
    for_each_op(txn, &mut |op| {
        if let KeyUse::Reads(keys) | KeyUse::Deletes(keys) = op.key_use() {
            has_ranges |= !matches!(keys, KeyRange::One(_));
        }
    });
    has_ranges
}

impl Shards {
    /// The handle of the member whose meta group `meta` leads to. No replica runs before [`run`](Shards::run).
    pub(crate) fn new(meta: Client, cluster: u64, links: Links) -> std::io::Result<Arc<Shards>> {
        Ok(Arc::new(Shards {
            map: RwLock::new(read_map(&meta.view())?.map(Arc::new)),
            meta: Arc::new(meta),
            cluster,
            links,
            replicas: RwLock::default(),
            routes: Routes::default(),
            range_requests: Semaphore::new(RANGE_REQUESTS_MAX),
            random: Mutex::new(Random::new(super::runtime::random()?)),
            counters: Counters::default(),
        }))
    }

    /// The map as this member knows it. A new cluster has none for a moment.
    pub(crate) fn map(&self) -> Option<Arc<Map>> {
        self.map.read().expect("no holder panics").clone()
    }

    /// Takes the map from the meta group's latest view.
    fn reload_map(&self) -> Option<Arc<Map>> {
        let found = read_map(&self.meta.view()).ok().flatten();
        let mut map = self.map.write().expect("no holder panics");
        if found.as_ref().map(|found| found.version) > map.as_ref().map(|known| known.version) {
            *map = found.map(Arc::new);
        }
        map.clone()
    }

    /// Reads the map linearizably.
    pub(crate) async fn current_map(&self) -> Result<Option<Arc<Map>>, Failure> {
        self.meta.read().await?;
        Ok(self.reload_map())
    }

    /// Waits for the first map, for at most the request timeout.
    pub(crate) async fn await_map(&self) -> Option<Arc<Map>> {
        if let Some(map) = self.map() {
            return Some(map);
        }
        let founded = self.meta.view_where(|view| read_map(view).is_ok_and(|map| map.is_some()));
        drop(timeout(self.meta.timeouts().patience, founded).await);
        self.reload_map()
    }

    pub(crate) async fn change_map(&self, change: Change) -> Reply {
        let reply = self.call(GroupId::META, &Request::Propose(Command::Map(change))).await;
        self.reload_map();
        reply
    }

    /// The replicas that run on this member.
    pub(crate) fn replicas(&self) -> BTreeMap<GroupId, Arc<Client>> {
        self.replicas.read().expect("no holder panics").clone()
    }

    pub(crate) fn replica(&self, group: GroupId) -> Option<Arc<Client>> {
        match group {
            GroupId::META => Some(Arc::clone(&self.meta)),
            _ => self.replicas.read().expect("no holder panics").get(&group).cloned(),
        }
    }

    /// Transfers the leadership of all data groups, before a shutdown.
    pub(crate) async fn resign(&self, within: Duration) {
        let transfers =
            self.replicas().into_values().map(|client| async move { client.resign(within).await });
        transfers.collect::<JoinSet<_>>().join_all().await;
    }

    fn random(&self) -> u64 {
        self.random.lock().expect("no holder panics").next_u64()
    }

    /// How long a lock or a record may exist before its transaction is recovered.
    fn abandoned_after(&self) -> Duration {
        (2 * self.meta.timeouts().election).max(Duration::from_secs(1))
    }

    /// How long a request is tried again. It outlasts the locks of a coordinator that has died.
    pub(crate) fn retry_time(&self) -> Duration {
        self.abandoned_after() + Duration::from_secs(2)
    }

    /// Runs a client's transaction. See [`Coordinator::pinned`] and [`Coordinator::may_be_stale`].
    pub(crate) async fn execute(
        self: &Arc<Self>,
        (txn, caller): (Txn, Arc<Caller>),
        pinned: Option<GroupId>,
        may_be_stale: bool,
    ) -> Result<Answer, TxnError> {
        self.await_map().await.ok_or(TxnError::Moving)?;
        let turn = if has_ranges(&txn) {
            Some(timeout(self.retry_time(), self.range_requests.acquire()).await)
        } else {
            None
        };
        let _turn = turn.transpose().map_err(|_| TxnError::Unavailable(Failure::Refused(Refusal::Busy)))?;
        let coordinator: Coordinator = Coordinator::new(txn, self.random());
        let (shards, coordinator) = (Arc::clone(self), coordinator.pinned(pinned).may_be_stale(may_be_stale));
        let run = async move { shards.drive(coordinator, Some(caller)).await };
        let result = Detaching(Some(Box::pin(run))).run().await;
        match &result {
            Ok(answer) if answer.revisions.len() > 1 => self.counters.cross_group.add(1),
            Err(TxnError::Contended) => self.counters.contended.add(1),
            Err(TxnError::Unknown) => self.counters.unknown.add(1),
            _ => {}
        }
        result
    }

    /// Runs a procedure to its end, or a client's to its first pause after the retry time. The map must exist.
    async fn drive<P: Procedure>(
        self: &Arc<Self>,
        mut procedure: P,
        caller: Option<Arc<Caller>>,
    ) -> P::Output {
        let limit = caller.is_some().then(|| self.retry_time());
        let (mut replies, mut pauses, begun) = (Vec::new(), 0, Instant::now());
        loop {
            let map = self.map().expect("a map is never removed");
            let step = procedure.step(&map, std::mem::take(&mut replies));
            step.background
                .into_iter()
                .for_each(|call| drop(tokio::spawn(Arc::clone(self).call_owned(call, None))));
            match step.next {
                Next::Done(output) => return output,
                Next::Round(calls) => replies = self.round(calls, caller.as_ref()).await,
                Next::Pause(_) if limit.is_some_and(|limit| begun.elapsed() >= limit) => {
                    return procedure.give_up();
                }
                Next::Pause(pause) => {
                    self.counters.retries.add(limit.is_some().into());
                    self.pause(pause, pauses).await;
                    pauses += 1;
                }
            }
        }
    }

    /// Pauses after `earlier` pauses of the same request.
    pub(crate) async fn pause(&self, pause: Pause, earlier: u32) {
        sleep(pause.duration(earlier, self.random())).await;
        if pause == Pause::Moved {
            drop(timeout(REFRESH_WAIT, self.current_map()).await);
        }
    }

    async fn round(self: &Arc<Self>, calls: Vec<Call>, caller: Option<&Arc<Caller>>) -> Vec<Reply> {
        if let [(group, request)] = &calls[..] {
            return vec![self.call_as(*group, request, caller.map(Arc::as_ref)).await];
        }
        let tasks: Vec<_> = calls
            .into_iter()
            .map(|call| tokio::spawn(Arc::clone(self).call_owned(call, caller.cloned())))
            .collect();
        let mut replies = Vec::with_capacity(tasks.len());
        for task in tasks {
            replies.push(task.await.unwrap_or(Reply::Failed(Failure::Unknown)));
        }
        replies
    }

    async fn call_owned(self: Arc<Self>, (group, request): Call, caller: Option<Arc<Caller>>) -> Reply {
        self.call_as(group, &request, caller.as_deref()).await
    }
}
