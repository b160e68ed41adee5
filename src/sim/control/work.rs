//! Executes the control plane's work. Each request is one atomic step, which may run at any time after it was issued.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::state::{Cluster, Directory, IN_MEMORY, Peer, Replica};
use crate::core::kv::View;
use crate::core::machine::{RowChange, Tables};
use crate::core::raft::{EntryId, NodeId, Refusal, Term};
use crate::core::replica::Failure;
use crate::core::requests::routing::{Handling, NO_LEADER, holders};
use crate::core::shard::control::{Effect, Exit, Input, Outcome, Share, Task, Work};
use crate::core::shard::{self, Call, Command, GroupId, Job, Map, Next, Procedure, Reply, Request, Rules};

impl<R: Rules> Cluster<R> {
    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.elect();
        for at in Vec::from_iter(self.running().map(|(at, ..)| at)) {
            self.step(at, Input::Tick(elapsed));
        }
    }

    /// Passes an input to the controller of the member `at`, and starts or stops the jobs that it asks for.
    pub(super) fn step(&mut self, at: u8, input: Input) {
        let mut seen = self.observe(at);
        seen.survey = matches!(input, Input::Ended(_, Outcome::Surveyed)).then(|| self.survey());
        for effect in self.process(at).control.step(input, &seen) {
            match effect {
                Effect::Stop(job) => {
                    self.process(at).jobs.remove(&job);
                }
                Effect::Start(job, Work::Run(task)) => {
                    if let Task::Change(changes) = &task {
                        self.check_relocations(&self.map_at(at), changes);
                    }
                    self.advance(at, job, task, Vec::new());
                }
                // No other member can observe when these run, so they run at once.
                Effect::Start(job, work @ (Work::SetShare(..) | Work::ResizeCache(_) | Work::Release(_))) => {
                    self.finish(at, job, work);
                }
                Effect::Start(job, work) => {
                    self.process(at).jobs.insert(job, (work, Vec::new()));
                }
            }
        }
    }

    /// Advances a task to its next round of requests.
    fn advance(&mut self, at: u8, job: Job, mut task: Task<R>, replies: Vec<Reply>) {
        match task.step(&self.map_at(at), replies).next {
            Next::Round(calls) => {
                self.process(at).jobs.insert(job, (Work::Run(task), calls));
            }
            Next::Pause(_) => self.advance(at, job, task, Vec::new()),
            Next::Done(outcome) => self.step(at, Input::Ended(job, outcome)),
        }
    }

    /// Runs the next step of a job.
    pub(super) fn work(&mut self, at: u8, job: Job) -> Option<()> {
        match self.members.get_mut(&at)?.process.as_mut()?.jobs.remove(&job)? {
            (Work::Run(task), calls) => {
                let replies = calls.iter().map(|call| self.call(at, call)).collect();
                self.advance(at, job, task, replies);
            }
            (work, _) => self.finish(at, job, work),
        }
        Some(())
    }

    fn finish(&mut self, at: u8, job: Job, work: Work<R>) {
        let outcome = self.outcome(at, work).unwrap_or(Outcome::Unfinished);
        self.elect();
        self.step(at, Input::Ended(job, outcome));
    }

    /// Does a job that takes one step. Returns `None` if it fails, for example because its group has no leader.
    fn outcome(&mut self, at: u8, work: Work<R>) -> Option<Outcome> {
        match work {
            Work::Run(_) => unreachable!("a task takes several steps"),
            Work::Sync(group) => {
                self.meta_leader()?;
                self.member(at).stale_map = None;
                let is_read = group.is_none_or(|group| self.groups[&group].leader.is_some());
                return is_read.then_some(Outcome::Synced(self.map.version));
            }
            Work::Identify(group) => {
                let peers = &self.groups[&group].peers;
                let (&id, peer) = peers.iter().find(|(_, peer)| peer.address == at)?;
                return self
                    .has_serving_replica(group)
                    .then_some(Outcome::Identified { id, has_run: peer.is_voter });
            }
            Work::Open { group, id, share, .. } => {
                return Some(Outcome::Opened(id, self.open(at, group, id, share)));
            }
            Work::Survey => return Some(Outcome::Surveyed),
            Work::Serve(group) => return Some(self.serve(at, group)),
            Work::Delete(group) => return Some(self.delete(at, group)),
            Work::CopyAccounts(_) => return Some(Outcome::AccountsCopied),
            Work::SetShare(group, share) => self.process(at).replicas.get_mut(&group)?.share = share,
            Work::ResizeCache(group) => {
                let replica = self.process(at).replicas.get_mut(&group)?;
                replica.cache_share = replica.share.replicas;
            }
            Work::Release(members) => self.process(at).released = members,
            Work::AddReplica(group, member) => {
                let address = self.address_of(member)?;
                let group = self.group(group);
                group.leader.filter(|_| group.peers.values().all(|peer| peer.address != address))?;
                group.last_id += 1;
                group.peers.insert(NodeId(group.last_id), Peer { address, is_voter: false, is_known: false });
            }
            Work::RemoveReplica(group, id) => {
                self.groups[&group].leader.filter(|_| self.has_quorum(group, Some(id)))?;
                self.group(group).peers.remove(&id)?;
            }
            Work::Transfer(group, id) => {
                self.serving(group, id)?;
                *self.group(group).leader.as_mut()? = id;
            }
        }
        Some(Outcome::Done)
    }

    /// Whether any replica of a group answers its peers.
    pub(super) fn has_serving_replica(&self, group: GroupId) -> bool {
        self.groups[&group].peers.keys().any(|id| self.serving(group, *id).is_some())
    }

    /// Opens a replica. A lost or stale directory is refused only if a peer is running to detect it.
    fn open(&mut self, at: u8, group: GroupId, id: NodeId, share: Share) -> Result<(), Exit> {
        let stored = self.members[&at].directories.get(&group).copied();
        if self.has_serving_replica(group) {
            let peer = self.group(group).peers.get_mut(&id).ok_or(Exit::Removed)?;
            if stored.map_or(peer.is_known, |stored| stored.is_old) {
                return Err(Exit::Refused);
            }
            peer.is_known = true;
        }
        assert!(stored.is_none_or(|stored| stored.id == id), "a directory opens only under its own id");
        self.member(at).directories.entry(group).or_insert(Directory {
            id,
            has_served: false,
            is_old: false,
        });
        self.process(at)
            .replicas
            .insert(group, Replica { is_serving: false, share, cache_share: share.replicas });
        Ok(())
    }

    fn serve(&mut self, at: u8, group: GroupId) -> Outcome {
        self.process(at).replicas.get_mut(&group).expect("the replica is open").is_serving = true;
        let directory = self.member(at).directories.get_mut(&group).expect("the replica is open");
        let id = directory.id;
        let is_new = !core::mem::replace(&mut directory.has_served, true);
        let is_founder = self.map.groups.get(&group).is_some_and(|it| it.founders.contains(&id));
        if is_new && is_founder && !self.group(group).bootstrapped.insert(id) {
            self.fail("bootstrapped_once", format!("member {at} bootstraps {group:?} again"));
        }
        Outcome::Serving
    }

    fn delete(&mut self, at: u8, group: GroupId) -> Outcome {
        self.process(at).replicas.remove(&group);
        let deleted = self.member(at).directories.remove(&group).map(|directory| directory.id);
        if self.map.groups.contains_key(&group) && self.groups[&group].voters().any(|id| Some(id) == deleted)
        {
            self.fail("needed_replica_kept", format!("member {at} deletes a voter of {group:?}"));
        }
        Outcome::Deleted
    }

    /// Executes a request of the member `at`, atomically.
    pub(super) fn call(&mut self, at: u8, call: &Call) -> Reply {
        let (id, request) = call;
        if let Request::Propose(command) = request {
            assert!(command.level() <= self.map.level, "{command:?} needs a higher level");
        }
        if let Request::Propose(Command::Map(change)) = request {
            let Some(_) = self.meta_leader() else { return NO_LEADER };
            self.member(at).stale_map = None;
            let changed = Map::changed(Some(Map::clone(&self.map)), change).map(|map| self.set_map(map));
            return changed.map_or_else(Reply::Unchanged, |()| Reply::Done);
        }

        let group = &self.groups[id];
        let Some(leader) = group.leader.and_then(|leader| self.serving(*id, leader)) else {
            return holders(Some(&self.map_at(at)), *id).err().unwrap_or(NO_LEADER);
        };
        let view = group.store.engine();
        let quota_bytes = self.setup.quota_bytes / leader.share.replicas;
        let used_bytes = view.usage().live_bytes;
        let command = match Handling::of(request, None, || (used_bytes, quota_bytes)) {
            Handling::Refuse(failure) => return Reply::Failed(failure),
            Handling::Submit(command, _) if command.may_grow() && used_bytes >= quota_bytes => {
                return Reply::Failed(Failure::Refused(Refusal::NoRoom));
            }
            Handling::Submit(command, _) => command,
            Handling::Read(query) | Handling::ReadStale(query) => {
                return shard::answer::<R>(view, query).expect(IN_MEMORY);
            }
            Handling::Propose(entry) => &Command::of_entry(entry).expect("the cluster has no accounts"),
        };

        let entry = EntryId::new(Term(1), view.position().applied.index.next());
        let (reply, effects) = shard::evaluate::<R>(view, entry, command).expect(IN_MEMORY);
        // A command that changes nothing gets no log entry, so that repeating it creates no new states.
        let is_new = |it: &RowChange| view.row(it.table, &it.key).expect(IN_MEMORY).map(Into::into) != it.row;
        if !effects.changes.0.is_empty() || effects.rows.iter().any(is_new) {
            Arc::make_mut(&mut self.group(*id).store).commit(entry, effects).expect(IN_MEMORY);
            self.check_owners();
        }
        reply
    }
}
