//! The queue of the candidates for a lock or an election, which is the keys under its name by create revision.
//!
//! A candidate watches the key before its own, so a release wakes only one of them.
//!
//! A call that fails or is cancelled while it waits deletes its key. That may happen after the client has called again
//! with the same lease. So, unlike in etcd, every call writes the key, and deletes it only if its own write is the
//! latest.

use alloc::vec::Vec;
use alloc::{format, vec};

use super::command::{Command, Op, Outcome, Response, Txn};
use super::history::Event;
use super::watch::Create;
use crate::core::kv::{
    self, Compare, Delete, EngineError, KeyRange, KeyValue, LeaseId, Put, Relation, Revision, Target, View,
};
use crate::core::raft::Bytes;

/// The keys of all candidates for a name.
pub(crate) fn candidates(name: &[u8]) -> KeyRange {
    let with = |last: u8| Bytes::from([name, &[last]].concat());
    KeyRange::Between(with(b'/'), with(b'/' + 1))
}

/// The candidate that holds the lock or leads.
pub(crate) fn holder(view: &impl View, candidates: &KeyRange) -> Result<Option<KeyValue>, EngineError> {
    lowest(view, candidates, Some)
}

/// The write with which a lease joins the candidates. A lease that has a key already keeps its place.
pub(crate) fn join(name: &[u8], lease: LeaseId, value: Bytes) -> Command {
    Command::Put(Put { lease, prev_kv: true, ..Put::new(key_of(name, lease), value) })
}

/// Puts a leader's key, if the key still has the create revision `created`.
pub(crate) fn proclaim(put: Put, created: i64) -> Command {
    guarded(put.key.clone(), Target::CreateRevision(created), Op::Put(put))
}

/// Deletes a leader's key, if it still has the create revision `created`.
pub(crate) fn resign(key: Bytes, created: i64) -> Command {
    delete_if(key, Target::CreateRevision(created))
}

/// One call of `Lock` or `Campaign`, from its write on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Candidate {
    pub(crate) candidates: KeyRange,
    pub(crate) key: Bytes,
    pub(crate) created: Revision,
    /// The revision of this call's write. The first view must have reached it.
    pub(crate) written: Revision,
    phase: Phase,
    /// False if the lease may hold the lock, through this call or an earlier one.
    gives_up: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Joined,
    /// It has found an earlier candidate.
    Waiting,
    /// The earlier candidates are gone, and the next view is linearizable.
    Confirming,
}

/// What the driver of a [`Candidate`] must do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Next {
    /// Wait until one of these watchers has an event or is compacted, and step with the member's latest view.
    Watch(Vec<Create>),
    /// Step with a linearizable view.
    Read,
    /// Answer that the key was the first at this revision. Once the answer is sent, the key is the client's.
    Acquired(Revision),
    /// Answer that the key is gone.
    Expired,
}

impl Candidate {
    /// The candidate whose [`join`] has succeeded with this response.
    pub(crate) fn joined(name: &[u8], lease: LeaseId, response: Response) -> Candidate {
        let Outcome::Store(kv::Outcome::Put(outcome)) = response.outcome else {
            unreachable!("unexpected outcome of a put: {:?}", response.outcome)
        };
        let written = response.revision;
        // If the key existed, an earlier call with this lease has taken its place, and may hold the lock.
        let created = outcome.prev_kv.map_or(written, |kv| kv.record.create_revision);
        let candidates = candidates(name);
        let key = key_of(name, lease);
        Candidate { candidates, key, created, written, phase: Phase::Joined, gives_up: created == written }
    }

    /// Whether a step with this view reads the keys of all candidates. The caller needs the permission for that.
    pub(crate) fn reads_candidates(&self, view: &impl View) -> Result<bool, EngineError> {
        Ok(self.phase != Phase::Confirming && self.is_in(view)?)
    }

    /// Looks for this candidate's turn in a view.
    pub(crate) fn step(&mut self, view: &impl View) -> Result<Next, EngineError> {
        let revision = view.position().revision;
        let created = self.created;
        assert!(revision >= self.written, "the view precedes the candidate's write");
        // The lease has ended, or the key was deleted. Nothing of this call is left to remove.
        if !self.is_in(view)? {
            self.gives_up = false;
            return Ok(Next::Expired);
        }
        // This view is linearizable and still has the key. No earlier candidate can appear, because revisions only
        // rise.
        if self.phase == Phase::Confirming {
            return Ok(Next::Acquired(revision));
        }

        // The predecessor is the closest earlier candidate.
        let distance = |other: Revision| (other < created).then(|| created.0 - other.0);
        let Some(predecessor) = lowest(view, &self.candidates, distance)? else {
            // The call has not waited, and its own write has just shown that the lease lives.
            if self.phase == Phase::Joined {
                return Ok(Next::Acquired(revision));
            }
            // The view may be stale, and the lease may have ended since.
            self.phase = Phase::Confirming;
            return Ok(Next::Read);
        };

        // With an earlier candidate, the lease does not hold the lock, so the call may give up its key. It waits for
        // the predecessor's key to go, or for its own.
        self.phase = Phase::Waiting;
        self.gives_up = true;
        let deletes = [predecessor.key.as_slice().into(), self.key.clone()].map(|key| {
            let mut create = watcher(KeyRange::One(key), revision);
            create.selector.no_put = true;
            create
        });
        Ok(Next::Watch(deletes.into()))
    }

    /// What to propose if the call ends without having sent [`Next::Acquired`]. The key blocks later candidates as long
    /// as its lease lives, so the driver repeats the command until it is applied. That is safe.
    pub(crate) fn give_up(&self) -> Option<Command> {
        self.gives_up.then(|| delete_if(self.key.clone(), Target::ModRevision(self.written.0.cast_signed())))
    }

    /// Whether the candidate's key exists. A key with another create revision has lost this candidate's place.
    fn is_in(&self, view: &impl View) -> Result<bool, EngineError> {
        Ok(view.get(&self.key)?.is_some_and(|kv| kv.record.create_revision == self.created))
    }
}

/// One call of `Observe`. It reports the leader's key, and again after each change of its value and of the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Observer {
    /// The mod revision of the last reported key.
    reported: Option<Revision>,
}

/// What the driver of an [`Observer`] must do, in this order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Observation {
    /// Send this key, which led at this revision.
    pub(crate) leader: Option<(Revision, KeyValue)>,
    /// Pass this watcher's first event to [`Observer::take_event`].
    pub(crate) watcher: Create,
}

impl Observer {
    /// Takes the member's latest view. A linearizable read must precede the first one.
    pub(crate) fn take_view(
        &mut self,
        view: &impl View,
        candidates: &KeyRange,
    ) -> Result<Observation, EngineError> {
        let revision = view.position().revision;
        Ok(match holder(view, candidates)? {
            Some(leader) => self.follow(revision, leader),
            None => Observation { leader: None, watcher: watcher(candidates.clone(), revision) },
        })
    }

    /// Takes an event. After a delete it returns `None`, and needs a view. It also needs one if its watcher is
    /// compacted.
    pub(crate) fn take_event(&mut self, event: &Event) -> Option<Observation> {
        Some(self.follow(event.revision, KeyValue { record: event.record.clone()?, key: event.key.clone() }))
    }

    /// Watches the leader's key, and reports it unless it is the one that was reported last.
    fn follow(&mut self, revision: Revision, leader: KeyValue) -> Observation {
        let watcher = watcher(KeyRange::One(leader.key.as_slice().into()), revision);
        // After a compaction the same leader may be found again.
        let is_new = self.reported.replace(leader.record.mod_revision) != Some(leader.record.mod_revision);
        Observation { leader: is_new.then_some((revision, leader)), watcher }
    }
}

/// The key of a lease among the candidates: the name, a slash, and the lease's id in hexadecimal.
fn key_of(name: &[u8], lease: LeaseId) -> Bytes {
    let suffix = format!("/{}{:x}", if lease.0 < 0 { "-" } else { "" }, lease.0.unsigned_abs());
    Bytes::from([name, suffix.as_bytes()].concat())
}

/// The key whose create revision has the lowest rank. A key without a rank is passed over.
fn lowest<R: Ord>(
    view: &impl View,
    keys: &KeyRange,
    rank: impl Fn(Revision) -> Option<R>,
) -> Result<Option<KeyValue>, EngineError> {
    let mut best = None;
    for kv in view.range(keys) {
        let kv = kv?;
        if let Some(rank) = rank(kv.record.create_revision)
            && best.as_ref().is_none_or(|(lowest, _)| rank < *lowest)
        {
            best = Some((rank, kv));
        }
    }
    Ok(best.map(|(_, kv)| kv))
}

/// A transaction that runs `op` if `key` has the revision that `target` names.
fn guarded(key: Bytes, target: Target, op: Op) -> Command {
    let compares = vec![Compare { keys: KeyRange::One(key), target, relation: Relation::Equal }];
    Command::Txn(Txn { compares, then: vec![op], otherwise: Vec::new() })
}

fn delete_if(key: Bytes, target: Target) -> Command {
    guarded(key.clone(), target, Op::Delete(Delete::new(KeyRange::One(key))))
}

/// A watcher of the changes after `revision`.
fn watcher(keys: KeyRange, revision: Revision) -> Create {
    let mut create = Create::new(keys);
    create.start = Some(revision.next());
    create
}
