//! Looks at the map and at this member's replicas, and starts the work that is due.
//!
//! All work is fenced in the state machines, so a member that only believes that it leads does no harm. Work that fails
//! is simply found to be due again.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

use super::holder::{GroupError, Holder, Launcher};
use super::{Shards, local};
use crate::host::address::Address;
use crate::host::metadata::Listed;
use crate::kv::View;
use crate::node::Liveness;
use crate::node::client::Client;
use crate::raft::NodeId;
use crate::shard::{
    Change, Command, GroupId, Map, Move, Mover, Query, Recovery, Replica, ReplicaChange, Reply, Request,
    Summary, TxnId, next_replica_change, open_transactions, served_slots,
};
use crate::tls::Stream;

/// The time between two looks.
const INTERVAL: Duration = Duration::from_millis(200);

/// A leader compares its members with the map at every this many looks, even if the map reports no change.
const LOOKS_PER_COMPARISON: u64 = 25;

/// How long a stopping member waits for its replicas.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// A kind of work. Each runs at most once at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Job {
    Hold(GroupId),
    Found(GroupId),
    Place(GroupId),
    CopyAccounts(GroupId),
    Recover(GroupId, TxnId),
    Move,
    Retire,
    Evacuate,
}

struct Steward {
    shards: Arc<Shards>,
    launcher: Arc<Launcher>,
    jobs: JoinSet<(Job, Result<(), GroupError>)>,
    running: HashSet<Job>,
    /// When each open transaction was first seen.
    seen: HashMap<(GroupId, TxnId), Instant>,
    /// The dead members without replicas that the meta group's host knows of.
    released: BTreeSet<NodeId>,
    looks: u64,
}

impl Shards {
    /// Runs this member's replicas until it stops. `calls` yields the connections that carry routed requests.
    ///
    /// # Errors
    /// A replica cannot go on, for example because its disk failed.
    pub(crate) async fn run(
        self: Arc<Self>,
        launcher: Launcher,
        calls: mpsc::Receiver<Stream>,
    ) -> Result<(), GroupError> {
        let (stored, launcher) = (launcher.stored_groups().await?, Arc::new(launcher));
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&self).serve_calls(calls));
        tasks.spawn(Arc::clone(&self).follow_map());
        let (jobs, running, seen) = (JoinSet::new(), HashSet::new(), HashMap::new());
        let (shards, released) = (self, BTreeSet::new());
        let mut steward =
            Steward { shards, launcher: Arc::clone(&launcher), jobs, running, seen, released, looks: 0 };
        stored.into_iter().for_each(|group| steward.hold(group));
        tokio::select! {
            error = steward.run() => return Err(error),
            () = launcher.stopped() => {}
        }
        let holds = async {
            while steward.running.iter().any(|job| matches!(job, Job::Hold(_)))
                && let Some(Ok((job, _))) = steward.jobs.join_next().await
            {
                steward.running.remove(&job);
            }
        };
        drop(timeout(STOP_WAIT, holds).await);
        Ok(())
    }

    async fn follow_map(self: Arc<Self>) {
        let mut seen = None;
        while let Some(view) = self.meta.view_where(|view| Some(view.position().applied) != seen).await {
            seen = Some(view.position().applied);
            self.reload_map();
        }
    }

    /// Moves slots for as long as this member leads the meta group.
    async fn carry_out(self: &Arc<Self>, intent: Move, log: fn(Level, &str)) {
        let Move { slots, from, to, .. } = &intent;
        let (name, begun) =
            (format!("{} slots from group {from} to group {to}", slots.len()), Instant::now());
        log(Level::INFO, &format!("moving {name}"));
        let deposed = async {
            while local::leads(&self.meta) {
                sleep(INTERVAL).await;
            }
        };
        let moving = async {
            self.copy_accounts(intent.to).await;
            self.drive(Mover::new(intent), None).await
        };
        tokio::select! {
            _ = moving => {
                log(Level::INFO, &format!("moved {name} in {:.1} s", begun.elapsed().as_secs_f64()));
            }
            () = deposed => {}
        }
        self.reload_map();
    }

    /// Removes a group that has given up its slots, once no other group can need its records.
    async fn retire(&self, group: GroupId) {
        if let Reply::Summary(Summary { slots, locks: 0, records: 0, .. }) =
            self.call(group, &Request::Read(Query::Describe)).await
            && slots.is_empty()
        {
            self.change_map(Change::Retire(group)).await;
        }
    }

    /// The next step towards the replicas of `map`, by what the group's replica `client` has applied.
    fn next_change(&self, map: &Map, group: GroupId, client: &Client) -> Option<ReplicaChange> {
        let (members, placement) = (self.meta.members(), map.groups.get(&group)?);
        let replica = |Listed { id, note, is_learner }: Listed| {
            let has_url =
                |url: &String| note.peer_urls.iter().any(|own| Address::of(own) == Address::of(url));
            // A replica that has not started has no name yet.
            let is_holder = |member: &&Listed| match note.name.as_str() {
                "" => member.note.peer_urls.iter().any(has_url),
                name => member.note.name == name,
            };
            // A founder has the id of its member. After a restore, that member has no name until it starts.
            let member = if placement.founders.contains(&id) {
                Some(id)
            } else {
                members.iter().find(is_holder).map(|member| member.id)
            };
            Replica { id, member, is_voter: !is_learner, is_lost: placement.lost.contains(&id) }
        };
        let actual: Vec<Replica> = client.members().into_iter().map(replica).collect();
        Some(next_replica_change(&placement.replicas, &actual, client.raft_status().id))
    }

    /// Takes one step towards the replicas in the map.
    async fn place(&self, group: GroupId, client: &Client) -> Option<()> {
        let map = self.current_map().await.ok()??;
        client.read().await.ok()?;
        match self.next_change(&map, group, client)? {
            ReplicaChange::Add(member) => {
                let listed = self.meta.members().into_iter().find(|listed| listed.id == member)?;
                let urls = Some(listed.note.peer_urls).filter(|urls| !urls.is_empty())?;
                client.add_member(urls, false).await.ok().map(drop)
            }
            ReplicaChange::Remove(id) => client.remove_member(id).await.ok(),
            ReplicaChange::Transfer(id) => client.move_leader(id).await.ok(),
            ReplicaChange::Wait => None,
            ReplicaChange::Settled => {
                let version = map.groups[&group].unsettled?;
                (self.change_map(Change::Settle { group, version }).await == Reply::Done).then_some(())
            }
        }
    }
}

impl Steward {
    async fn run(&mut self) -> GroupError {
        loop {
            while let Some(ended) = self.jobs.try_join_next() {
                let (job, outcome) =
                    ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
                self.running.remove(&job);
                if let Err(error) = outcome {
                    return error;
                }
            }
            match self.shards.map() {
                Some(map) => self.look(&map),
                None => self.found_cluster(),
            }
            self.looks += 1;
            sleep(INTERVAL).await;
        }
    }

    fn start<F: Future + Send + 'static>(&mut self, job: Job, work: impl FnOnce(Arc<Shards>) -> F) {
        if self.running.insert(job) {
            let work = work(Arc::clone(&self.shards));
            // The box lets all jobs share one instantiation of the task.
            self.jobs.spawn::<Pin<Box<dyn Future<Output = _> + Send>>>(Box::pin(async move {
                drop(work.await);
                (job, Ok(()))
            }));
        }
    }

    fn found_cluster(&mut self) {
        let Some(groups) = self.launcher.initial_groups else { return };
        let members: Vec<NodeId> = self.launcher.settings.members.keys().copied().collect();
        self.start(Job::Found(GroupId::META), |shards| async move {
            shards.change_map(Change::Found { groups, members }).await
        });
    }

    fn hold(&mut self, group: GroupId) {
        if self.running.insert(Job::Hold(group)) {
            let holder =
                Holder { shards: Arc::clone(&self.shards), launcher: Arc::clone(&self.launcher), group };
            self.jobs.spawn(async move { (Job::Hold(group), holder.run().await) });
        }
    }

    fn look(&mut self, map: &Map) {
        map.groups_at(self.launcher.settings.identity.member).for_each(|group| self.hold(group));
        let mut earlier = std::mem::take(&mut self.seen);
        for (group, client) in self.shards.replicas() {
            let (view, leads) = (client.view(), local::leads(&client));
            for txn in open_transactions(&view).unwrap_or_default() {
                let since = earlier.remove(&(group, txn)).unwrap_or_else(Instant::now);
                self.seen.insert((group, txn), since);
                if leads && since.elapsed() >= self.shards.abandoned_after() {
                    self.start(Job::Recover(group, txn), |shards| async move {
                        shards.counters.recoveries.add(1);
                        shards.drive(<Recovery>::new(txn, group), None).await;
                    });
                }
            }
            if leads {
                self.lead(map, group, client, served_slots(&view) != Ok(None));
            }
        }
        if local::leads(&self.shards.meta) {
            self.lead_meta(map);
        }
        self.evacuate(map);
    }

    /// Moves the replicas of dead members away, and then lets the meta group remove those members.
    fn evacuate(&mut self, map: &Map) {
        let meta = Arc::clone(&self.shards.meta);
        let dead = meta.dead_members();
        let released: BTreeSet<NodeId> =
            dead.iter().copied().filter(|id| map.groups_at(*id).next().is_none()).collect();
        if released != self.released && meta.release(released.clone()) {
            self.released = released;
        }
        if dead.is_empty() {
            return;
        }
        let alive = meta.liveness().into_iter().filter(|(_, state)| *state == Liveness::Alive);
        let (spares, mut targets): (Vec<_>, Vec<_>) =
            alive.map(|(id, _)| id).partition(|id| meta.is_spare(*id));
        // A learner stays out of the data groups, unless the operator has given it replicas.
        let voters = meta.raft_status().configuration.voters.clone();
        targets.retain(|id| voters.contains(id) || map.groups_at(*id).next().is_some());
        // The first spares are the ones that take the votes.
        targets.extend(spares.into_iter().take(dead.len()));
        if let Some(change) = map.next_evacuation(|id| dead.contains(&id), &targets) {
            self.start(Job::Evacuate, |shards| async move { shards.change_map(change).await });
        }
    }

    fn lead(&mut self, map: &Map, group: GroupId, client: Arc<Client>, is_founded: bool) {
        let Some(placement) = map.groups.get(&group) else { return };
        if is_founded && client.accounts().version < self.shards.meta.accounts().version {
            self.start(Job::CopyAccounts(group), |shards| async move { shards.copy_accounts(group).await });
        }
        if !is_founded {
            let found = Request::Propose(Command::Found(map.initial_slots(group)));
            self.start(Job::Found(group), |shards| async move { shards.call(group, &found).await });
        } else if placement.unsettled.is_some()
            || self.looks.is_multiple_of(LOOKS_PER_COMPARISON)
                && self.shards.next_change(map, group, &client) != Some(ReplicaChange::Settled)
        {
            self.start(Job::Place(group), |shards| async move { shards.place(group, &client).await });
        }
    }

    fn lead_meta(&mut self, map: &Map) {
        let log = self.launcher.log;
        if let Some(intent) = map.moves.first().cloned() {
            self.start(Job::Move, |shards| async move { shards.carry_out(intent, log).await });
        } else if let Some((&group, _)) = map.groups.iter().find(|(_, placement)| placement.is_retiring) {
            self.start(Job::Retire, |shards| async move { shards.retire(group).await });
        }
    }
}
