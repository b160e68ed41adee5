//! Runs a member of a sharded cluster: it carries out the effects of [`shard`](crate::core::shard).
//!
//! Every member belongs to the meta group, which is an ordinary [`Server`](super::server::Server). It runs one more
//! server for each replica of a data group. All share the member's two ports.
//!
//! | file | job |
//! |---|---|
//! | this one | the map, and the replicas that run |
//! | `driver`, `limits` | runs procedures; how many requests of clients run at once |
//! | `route`, `local` | sends a request to a replica of its group; answers it there |
//! | `steward`, `holder` | runs the control plane; opens and deletes replicas for it |
//! | `accounts` | copies users and roles into the data groups |
//! | `changes` | submits the requests of operators |
//! | `describe`, `waiting` | collects what operators see; says what a change waits for |

mod accounts;
mod changes;
mod describe;
mod driver;
mod holder;
mod joining;
mod limits;
mod local;
mod route;
mod steward;
mod waiting;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

pub(crate) use self::changes::AdminError;
pub(crate) use self::holder::{GroupError, Launcher};
use self::limits::Limits;
pub(crate) use self::limits::RangePlaces;
use self::route::Routes;
use super::client::Client;
use super::metrics::Counter;
use super::transport::tcp::Dialers;
use crate::core::random::Random;
use crate::core::replica::Failure;
use crate::core::shard::{Change, Command, GroupId, Map, Reply, Request, read_map};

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
    dialers: Dialers,
    map: RwLock<Option<Arc<Map>>>,
    replicas: RwLock<BTreeMap<GroupId, Arc<Client>>>,
    routes: Routes,
    limits: Limits,
    random: Mutex<Random>,
    has_joined: AtomicBool,
    pub(crate) counters: Counters,
}

impl Shards {
    /// The handle of the member whose meta group `meta` leads to. No replica runs before [`run`](Shards::run).
    pub(crate) fn new(meta: Client, cluster: u64, dialers: Dialers) -> std::io::Result<Arc<Shards>> {
        Ok(Arc::new(Shards {
            map: RwLock::new(read_map(&meta.view())?.map(Arc::new)),
            limits: Limits::new(meta.memory().request_bytes()),
            meta: Arc::new(meta),
            cluster,
            dialers,
            replicas: RwLock::default(),
            routes: Routes::default(),
            random: Mutex::new(Random::new(super::runtime::random()?)),
            has_joined: AtomicBool::new(false),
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
        if found.as_ref().map(|it| (it.version, it.level)) > map.as_ref().map(|it| (it.version, it.level)) {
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

    async fn change_map(&self, change: Change) -> Reply {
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
}
