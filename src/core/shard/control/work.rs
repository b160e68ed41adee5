//! The work that the control plane asks of its member, and what the member reports.
//!
//! Terms:
//!
//! * A move's *epoch* is its number. Moves of slots run one at a time, in that order.
//! * A *commit record* is what the group that decides a transaction keeps until all groups have finished it.
//! * The *founders* of a group are its initial voters.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use crate::core::raft::NodeId;
use crate::core::shard::map::{Change, GroupId, Map, Move};
use crate::core::shard::message::{Command, Query, Reply, Request, TxnId};
use crate::core::shard::mover::Mover;
use crate::core::shard::procedure::{Call, Next, Procedure, Step, change_map, propose};
use crate::core::shard::recovery::Recovery;
use crate::core::shard::rules::Rules;

/// A purpose of the control plane. Each has at most one piece of work under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Job {
    /// Creates, starts or deletes this member's replica.
    Hold(GroupId),
    /// Gives a replica its part of the quota.
    Share(GroupId),
    /// Gives one replica at a time its part of the cache.
    ResizeCache,
    /// Creates the map, or gives a data group its initial slots.
    Found(GroupId),
    /// Raises a data group to the feature level of the meta group.
    Raise(GroupId),
    /// Brings a group's users and roles up to date.
    CopyAccounts(GroupId),
    /// Brings a group's members in line with the map.
    Place(GroupId),
    /// Ends an abandoned transaction.
    Recover(GroupId, TxnId),
    /// Carries out a move of slots, or undoes it.
    Move { epoch: u64, is_cancelled: bool },
    /// Serves slots again that have been suspended for too long.
    Resume(GroupId),
    /// Cancels a move whose slots had to be resumed too often.
    GiveUp,
    /// Deletes the copy of a cancelled move.
    Discard(GroupId),
    /// Removes a group that has given up its slots.
    Retire,
    /// Finds members for the replicas that lack one.
    Relocate,
    /// Tells the meta group's host which members hold no replica.
    Release,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Input {
    /// So much time has passed since the last tick.
    Tick(Duration),
    Ended(Job, Outcome),
    /// A replica that served has stopped by itself.
    Exited(GroupId, Exit),
}

/// Why the peers of a replica turn it away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Removed,
    /// They know its id with another directory, or with a later state of this one.
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// The work may not have taken effect. An immediate repetition would hardly help.
    Unfinished,
    /// The version that the map had when it was read.
    Synced(u64),
    /// The id that a group has for this member's address, and whether a replica has run under it.
    Identified {
        id: NodeId,
        has_run: bool,
    },
    Opened(NodeId, Result<(), Exit>),
    Serving,
    Deleted,
    AccountsCopied,
    Surveyed,
}

#[derive(Debug)]
pub(crate) enum Effect<R> {
    Start(Job, Work<R>),
    /// Drop a job's work, and report no outcome.
    Stop(Job),
}

/// A replica's part of its member's resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Share {
    /// The number of replicas that get equal parts.
    pub(crate) replicas: u64,
    /// Whether a move reads its history, which is then not compacted by age.
    pub(crate) keeps_history: bool,
}

impl Share {
    pub(crate) fn of(member: NodeId, group: GroupId, map: &Map) -> Share {
        let keeps_history = map.moves.first().is_some_and(|intent| intent.from == group);
        Share { replicas: map.groups_at(member).count().max(1) as u64, keeps_history }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Work<R> {
    Run(Task<R>),
    /// Read the meta group linearizably, and then this member's replica of a group, if one is given.
    Sync(Option<GroupId>),
    /// Ask all members for their quotas, and for the groups that they lead.
    Survey,
    /// Ask a group for the id that it has given this member.
    Identify(GroupId),
    /// Open or create a replica's directory, and have it admitted. It does not vote yet. Only a founder has `founders`.
    Open {
        group: GroupId,
        id: NodeId,
        founders: Vec<NodeId>,
        share: Share,
    },
    Serve(GroupId),
    /// Stop a replica, and delete its directory.
    Delete(GroupId),
    SetShare(GroupId, Share),
    ResizeCache(GroupId),
    /// Return once a group enforces this member's users and roles.
    CopyAccounts(GroupId),
    /// Add a replica for this member of the meta group.
    AddReplica(GroupId, NodeId),
    RemoveReplica(GroupId, NodeId),
    Transfer(GroupId, NodeId),
    Release(BTreeSet<NodeId>),
}

impl<R> Work<R> {
    pub(super) fn change(change: Change) -> Work<R> {
        Work::Run(Task::Call(change_map(change)))
    }

    pub(super) fn propose(group: GroupId, command: Command) -> Work<R> {
        Work::Run(Task::Call(propose(group, command)))
    }

    pub(super) fn carry_out(intent: &Move) -> Work<R> {
        Work::Run(Task::Move(Mover::new(intent.clone())))
    }

    /// The beginning of a move. A new group gets the accounts before its first slots.
    pub(super) fn begin_move(intent: &Move, map: &Map) -> (Job, Work<R>) {
        let epoch = intent.epoch;
        let is_cancelled = map.is_cancelled(epoch);
        // A cancellation must not wait for the target, which may be down.
        let work = if is_cancelled { Work::carry_out(intent) } else { Work::CopyAccounts(intent.to) };
        (Job::Move { epoch, is_cancelled }, work)
    }
}

/// Work that consists of requests to groups.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Task<R> {
    /// One request, and the purge that it may begin.
    Call(Call),
    Recover(Recovery<R>),
    Move(Mover),
    /// Removes a group once no other can need its commit records.
    Retire(GroupId),
    /// Changes of the map that do not depend on each other.
    Change(Vec<Change>),
}

impl<R: Rules> Procedure for Task<R> {
    type Output = Outcome;

    /// Takes the replies to the last round, and returns the next round or the outcome. `replies` is empty at the first
    /// call, and after a pause.
    ///
    /// `Done` only makes the server's next tick come sooner, and `Unfinished` leaves it at its usual time. After
    /// either, that tick starts whatever work is still due.
    fn step(&mut self, map: &Map, replies: Vec<Reply>) -> Step<Outcome> {
        let call = match (&mut *self, &replies[..]) {
            // A recovery does not report whether it has succeeded. If it has not, a later tick finds the transaction
            // still open.
            (Task::Recover(recovery), _) => return recovery.step(map, replies).map(|()| Outcome::Unfinished),
            // A mover retries until its move has ended, so the result of its `step` is always true.
            (Task::Move(mover), _) => return mover.step(map, replies).map(|_| Outcome::Done),

            (Task::Retire(group), []) => {
                return Next::Round(vec![(*group, Request::Read(Query::Describe))]).into();
            }
            // Recovery takes a removed group for one without locks and commit records, so it must have none.
            (Task::Retire(group), [Reply::Summary(summary)])
                if summary.slots.is_empty() && summary.locks + summary.records == 0 =>
            {
                change_map(Change::Retire(*group))
            }

            (Task::Change(changes), []) => {
                return Next::Round(changes.iter().cloned().map(change_map).collect()).into();
            }
            (Task::Call(call), []) => call.clone(),
            // One `Purge` deletes only some of the keys.
            (Task::Call((group, _)), [Reply::Purging]) => propose(*group, Command::Purge),
            // Of several changes, one that has succeeded is reason enough for an early tick, so only the first reply is
            // read. A change that has failed leaves its work due.
            (Task::Call(_) | Task::Change(_), [Reply::Done, ..]) => return Next::Done(Outcome::Done).into(),
            // A task does not retry. A later tick finds the work again if it is still due.
            _ => return Next::Done(Outcome::Unfinished).into(),
        };
        // Whatever the task was, only this call is left of it.
        *self = Task::Call(call.clone());
        Next::Round(vec![call]).into()
    }

    fn give_up(&self) -> Outcome {
        Outcome::Unfinished
    }
}
