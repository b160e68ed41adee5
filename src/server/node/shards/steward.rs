//! Runs the [control plane](crate::core::shard::control): shows it this member, and does the work that it asks for.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::Level;

use super::holder::{GroupError, Held, Launcher, exit_of};
use super::{Shards, local};
use crate::core::kv::View;
use crate::core::raft::NodeId;
use crate::core::shard::admin::Survey;
use crate::core::shard::control::{
    Config, Control, Effect, Input, Observation, Outcome, ReplicaStatus, Share, StoreStatus, Task, Work,
};
use crate::core::shard::{Change, Command, GroupId, Job, Move, Request, Shipped};
use crate::server::node::Liveness;
use crate::server::node::client::Client;
use crate::server::node::error::ServerError;
use crate::server::node::server::Server;
use crate::server::node::storage::disk::is_full;
use crate::server::node::transport::rpc::Introduction;
use crate::server::node::transport::tcp::Admitted;

/// The longest time between two ticks, and the time until the next one after the map has changed or work has succeeded.
const INTERVAL: Duration = Duration::from_millis(200);
const SHORT_INTERVAL: Duration = Duration::from_millis(10);

/// The pause after a store could not be rewritten with its new cache.
const REWRITE_PAUSE: Duration = Duration::from_secs(600);

/// The pause after a replica did not fit on the disk.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(5);

/// How long a stopping member waits for its replicas.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// The result of work. The steward keeps what the control plane has no use for.
enum Finished {
    With(Outcome),
    Identified(GroupId, Introduction),
    Opened(GroupId, NodeId, Result<Box<Server>, ServerError>),
    CacheResized(GroupId, u64),
    Surveyed(Survey),
    Failed(GroupError),
}

/// `None` means [`Outcome::Unfinished`]. The box lets all jobs share one instantiation of the task.
type Running = Pin<Box<dyn Future<Output = Option<Finished>> + Send>>;

const DONE: Finished = Finished::With(Outcome::Done);

struct Steward {
    shards: Arc<Shards>,
    launcher: Arc<Launcher>,
    control: Control,
    work: JoinSet<Option<Finished>>,
    jobs: HashMap<Job, AbortHandle>,
    held: BTreeMap<GroupId, Held>,
    servers: JoinSet<(GroupId, Result<(), ServerError>)>,
    released: BTreeSet<NodeId>,
    /// The survey that the next step sees.
    survey: Option<Survey>,
}

/// The result of a task, unless it was aborted.
fn joined<T>(result: Result<T, JoinError>) -> Option<T> {
    result.map_err(|error| error.try_into_panic().map(std::panic::resume_unwind)).ok()
}

/// Work that is already done.
fn ready(outcome: Outcome) -> Running {
    Box::pin(async move { Some(Finished::With(outcome)) })
}

/// Reads the current map's version, and then lets this member's replica of `group` catch up, if a group is given.
async fn sync(shards: Arc<Shards>, group: Option<GroupId>) -> Option<Finished> {
    let version = shards.current_map().await.ok()??.version;
    if let Some(group) = group {
        shards.replica(group)?.catch_up().await.ok()?;
    }
    Some(Finished::With(Outcome::Synced(version)))
}

impl Shards {
    /// Runs this member's replicas until it stops. `calls` yields the connections that carry routed requests.
    ///
    /// # Errors
    /// A replica cannot go on, for example because its disk failed.
    pub(crate) async fn run(
        self: Arc<Self>,
        launcher: Launcher,
        calls: mpsc::Receiver<Admitted>,
    ) -> Result<(), GroupError> {
        let stored = launcher.stored_groups().await?;
        let launcher = Arc::new(launcher);
        let mut tasks = JoinSet::new();
        let directory = &launcher.settings.directory;
        let is_new = stored.is_empty() && launcher.initial_groups.is_none();
        if super::joining::begin(directory, is_new).await {
            tasks.spawn(Arc::clone(&self).finish_joining(directory.clone()));
        } else {
            self.has_joined.store(true, Ordering::Relaxed);
        }
        tasks.spawn(Arc::clone(&self).serve_calls(calls));
        let members: Vec<NodeId> = launcher.settings.members.keys().copied().collect();
        let config = Config {
            own: launcher.settings.identity.member,
            founding: launcher.initial_groups.map(|groups| Change::Found { groups, members }),
            abandoned_after: self.abandoned_after(),
            suspension_max: self.abandoned_after(),
        };
        let mut steward = Steward {
            shards: self,
            launcher: Arc::clone(&launcher),
            control: Control::new(config, stored),
            work: JoinSet::new(),
            jobs: HashMap::new(),
            held: BTreeMap::new(),
            servers: JoinSet::new(),
            released: BTreeSet::new(),
            survey: None,
        };
        tokio::select! {
            ended = steward.run() => ended?,
            () = launcher.stopped() => {}
        }
        steward.held.clear();
        // A directory that is being opened stays locked until that ends.
        steward.jobs.retain(|job, _| !matches!(job, Job::Hold(_)));
        steward.jobs.values().for_each(AbortHandle::abort);
        let stopped = async {
            while steward.servers.join_next().await.is_some() || steward.work.join_next().await.is_some() {}
        };
        drop(timeout(STOP_WAIT, stopped).await);
        Ok(())
    }
}

impl Steward {
    async fn run(&mut self) -> Result<(), GroupError> {
        let meta = Arc::clone(&self.shards.meta);
        let mut applied = None;
        let [mut ticked_at, mut tick_at] = [Instant::now(); 2];
        loop {
            let has_news = tokio::select! {
                biased;
                Some(ended) = self.servers.join_next() => {
                    if let Some((group, Err(error))) = joined(ended) {
                        self.step(Input::Exited(group, exit_of(&self.launcher, group, error)?));
                    }
                    true
                }
                () = sleep_until(tick_at) => {
                    let elapsed = std::mem::replace(&mut ticked_at, Instant::now()).elapsed();
                    tick_at = ticked_at + INTERVAL;
                    self.step(Input::Tick(elapsed));
                    false
                }
                Some(ended) = self.work.join_next_with_id() => {
                    let Some((task, finished)) = joined(ended) else { continue };
                    let Some((job, _)) = self.jobs.extract_if(|_, handle| handle.id() == task).next() else { continue };
                    let outcome = finished.map_or(Ok(Outcome::Unfinished), |finished| self.keep(finished))?;
                    self.step(Input::Ended(job, outcome));
                    outcome == Outcome::Done
                }
                Some(view) = meta.view_where(move |view| Some(view.position().applied) != applied) => {
                    applied = Some(view.position().applied);
                    self.shards.reload_map().is_some()
                }
            };
            if has_news {
                tick_at = tick_at.min(Instant::now() + SHORT_INTERVAL);
            }
        }
    }

    fn observe(&mut self) -> Observation {
        let map = self.shards.map();
        let meta = &self.shards.meta;
        let accounts = meta.accounts().version;
        let (dead, successors) = meta.dead_members();
        let status = |(group, client): (GroupId, Arc<Client>)| {
            let held = self.held.get(&group)?;
            let is_leader = local::leads(&client);
            let status = ReplicaStatus {
                id: client.raft_status().id,
                is_leader,
                members: if is_leader { local::members(&client) } else { Vec::new() },
                has_old_accounts: client.accounts().version < accounts,
                share: held.share?,
                cache_share: held.cache_share,
                store: StoreStatus::of(&*client.latest()).ok()?,
            };
            Some((group, status))
        };
        let alive = meta.liveness().into_iter().filter(|(_, state)| *state == Liveness::Alive);
        Observation {
            map,
            members: local::members(meta),
            leads_meta: local::leads(meta),
            alive: alive.map(|(id, _)| id).collect(),
            dead,
            successors,
            released: self.released.clone(),
            replicas: self.shards.replicas().into_iter().filter_map(status).collect(),
            survey: self.survey.take(),
        }
    }

    fn step(&mut self, input: Input) {
        let seen = self.observe();
        for effect in self.control.step(input, &seen) {
            match effect {
                Effect::Stop(job) => self.jobs.remove(&job).iter().for_each(AbortHandle::abort),
                Effect::Start(job, work) => {
                    self.report(job, &work);
                    let running = self.begin(work).unwrap_or_else(|| Box::pin(async { None }));
                    self.jobs.insert(job, self.work.spawn(running));
                }
            }
        }
    }

    fn report(&self, job: Job, work: &Work<Shipped>) {
        let Work::Run(task) = work else { return };
        let current = || self.shards.map()?.moves.first().cloned();
        match (job, task) {
            (Job::Recover(..), _) => self.shards.counters.recoveries.add(1),
            (Job::Resume(group), _) => {
                self.launcher.log(
                    group,
                    Level::WARN,
                    "serving suspended slots again: their move did not commit in time",
                );
            }
            (Job::Hold(group), Task::Call((_, Request::Propose(Command::Map(Change::Lose { .. }))))) => {
                self.launcher.log(
                    group,
                    Level::WARN,
                    "the directory of this replica is lost: asking the group to replace it",
                );
            }
            (Job::Move { is_cancelled, .. }, _) => {
                current().into_iter().for_each(|Move { slots, from, to, .. }| {
                    let (level, verb) = if is_cancelled {
                        (Level::WARN, "cancelling the move of")
                    } else {
                        (Level::INFO, "moving")
                    };
                    self.launcher.log(from, level, &format!("{verb} {} slots to group {to}", slots.len()));
                })
            }
            _ => {}
        }
    }

    /// Returns `None` if the work cannot begin, for example because its replica has stopped.
    fn begin(&mut self, work: Work<Shipped>) -> Option<Running> {
        let shards = Arc::clone(&self.shards);
        let launcher = Arc::clone(&self.launcher);
        Some(match work {
            Work::Run(task) => Box::pin(async move { Some(Finished::With(shards.run_task(task).await)) }),
            Work::Sync(group) => Box::pin(sync(shards, group)),
            Work::Survey => Box::pin(async move { Some(Finished::Surveyed(shards.survey().await)) }),
            Work::Identify(group) => {
                Box::pin(async move { Some(Finished::Identified(group, shards.identify(group).await?)) })
            }
            Work::Open { group, id, founders, share } => self.begin_open(group, id, &founders, share),
            Work::Serve(group) => {
                self.servers.spawn(self.held.get_mut(&group)?.serve(shards, launcher, group)?);
                ready(Outcome::Serving)
            }
            Work::Delete(group) => {
                let deleted = self.held.remove(&group).unwrap_or_default().delete(launcher, group);
                Box::pin(async {
                    Some(deleted.await.map_or_else(Finished::Failed, |()| Finished::With(Outcome::Deleted)))
                })
            }
            Work::SetShare(group, share) => {
                if !launcher.set_share(&*shards.replica(group)?, share) {
                    return None;
                }
                self.held.get_mut(&group)?.share = Some(share);
                ready(Outcome::Done)
            }
            Work::ResizeCache(group) => self.begin_resize_cache(group)?,
            Work::CopyAccounts(group) => Box::pin(async move {
                shards.copy_accounts(group).await;
                Some(Finished::With(Outcome::AccountsCopied))
            }),
            Work::AddReplica(group, member) => self.begin_add_replica(group, member)?,
            Work::RemoveReplica(group, id) => {
                Box::pin(async move { shards.replica(group)?.remove_member(id).await.ok().map(|()| DONE) })
            }
            Work::Transfer(group, id) => {
                Box::pin(async move { shards.replica(group)?.move_leader(id).await.ok().map(|()| DONE) })
            }
            Work::Release(members) => {
                if !shards.meta.release(members.clone()) {
                    return None;
                }
                self.released = members;
                ready(Outcome::Done)
            }
        })
    }

    /// Opens this member's replica of a group, with this share of the member's resources.
    fn begin_open(&mut self, group: GroupId, id: NodeId, founders: &[NodeId], share: Share) -> Running {
        let launcher = Arc::clone(&self.launcher);
        let held = self.held.entry(group).or_default();
        held.share = Some(share);
        // Only a store on disk has a cache.
        held.cache_share = launcher.extras.engine.is_on_disk().then_some(share.replicas);
        let (settings, extras) = launcher.settings(&self.shards, group, id, founders, held);
        Box::pin(async move {
            match launcher.open(settings, extras).await {
                // The member's other replicas need no new files, so they go on while this one waits for space.
                Err(ServerError::Storage(error)) if is_full(&error) => {
                    let line = format!("cannot start the replica until the disk has more space: {error}");
                    launcher.log(group, Level::WARN, &line);
                    sleep(FULL_DISK_PAUSE).await;
                    None
                }
                opened => Some(Finished::Opened(group, id, opened.map(Box::new))),
            }
        })
    }

    /// Gives a replica's store the cache that its current share allows.
    fn begin_resize_cache(&self, group: GroupId) -> Option<Running> {
        let launcher = Arc::clone(&self.launcher);
        let client = self.shards.replica(group)?;
        let Share { replicas, .. } = self.held.get(&group)?.share?;
        Some(Box::pin(async move {
            let cache_bytes = client.fitting_cache_bytes(launcher.extras.engine.cache_bytes);
            if client.resize_cache(cache_bytes).await.is_ok() {
                return Some(Finished::CacheResized(group, replicas));
            }
            // Each attempt rewrites the store, so the job lasts through a pause before it can be tried again.
            tokio::select! {
                () = sleep(REWRITE_PAUSE) => None,
                () = client.stopped() => None,
            }
        }))
    }

    /// Adds a replica on `member` to a group. It cannot begin until the meta group lists a peer URL of the member.
    fn begin_add_replica(&self, group: GroupId, member: NodeId) -> Option<Running> {
        let shards = Arc::clone(&self.shards);
        let listed = shards.meta.members().into_iter().find(|listed| listed.id == member)?;
        let urls = listed.note.peer_urls;
        if urls.is_empty() {
            return None;
        }
        Some(Box::pin(async move {
            shards.update_addresses(group).await;
            shards.replica(group)?.add_member(urls, false).await.ok().map(|_| DONE)
        }))
    }

    fn keep(&mut self, finished: Finished) -> Result<Outcome, GroupError> {
        Ok(match finished {
            Finished::With(outcome) => outcome,
            Finished::Failed(error) => return Err(error),
            Finished::Identified(group, Introduction { identity, members }) => {
                let is_new =
                    members.get(&identity.member).is_some_and(|own| own.name.is_empty() && own.is_to_vote);
                self.held.entry(group).or_default().peers = members;
                Outcome::Identified { id: identity.member, has_run: !is_new }
            }
            Finished::Opened(group, id, Ok(server)) => {
                self.held.entry(group).or_default().opened = Some(server);
                Outcome::Opened(id, Ok(()))
            }
            Finished::Opened(group, id, Err(error)) => {
                Outcome::Opened(id, Err(exit_of(&self.launcher, group, error)?))
            }
            Finished::Surveyed(survey) => {
                self.survey = Some(survey);
                Outcome::Surveyed
            }
            Finished::CacheResized(group, replicas) => {
                self.held.entry(group).and_modify(|held| held.cache_share = Some(replicas));
                Outcome::Done
            }
        })
    }
}
