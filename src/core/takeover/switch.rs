//! What the leader does during an attempt to switch. Nothing here reads the keys, so the pause does not grow with them.
//!
//! If a call to etcd fails or the time is up, the leader proposes [`Command::Cancel`](super::Command::Cancel). It lifts
//! the fence only once the state [allows](State::may_lift) that.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::command::{Grant, Step};
use super::rules::Rules;
use super::state::{AccountsMark, Alarm, State};
use crate::core::kv::{EngineError, LeaseId, Revision};
use crate::core::machine::{Lease, Tables};

/// The most leases that one entry sets, and the most that it removes.
const LEASES_PER_STEP: usize = 16_384;

/// What etcd holds behind the fence.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Survey {
    /// Its revision, from a linearizable read.
    pub revision: Revision,
    /// The time to live of each lease, in seconds.
    pub leases: BTreeMap<LeaseId, u64>,
    /// The state of its users and roles.
    pub accounts: AccountsMark,
    /// Its alarms.
    pub alarms: Vec<Alarm>,
}

/// What etcd has answered during an attempt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Progress {
    /// Nothing yet.
    Begun,
    /// It has confirmed the fence.
    Fenced,
    /// It has also reported its content.
    Surveyed(Survey),
}

/// What the leader must do next.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Next {
    /// Raise this alarm in etcd.
    Fence(Alarm),
    /// Read a [`Survey`] from etcd.
    Survey,
    /// Wait until the watch has brought this revision.
    Await(Revision),
    /// Propose this step, and wait until it is applied.
    Propose(Step),
    /// Cancel the attempt for this reason.
    Cancel(&'static str),
    /// The attempt has ended.
    Stop,
}

impl Progress {
    /// Decides the next action of an attempt. `view` must have all steps that the session has proposed for leases.
    pub fn next<R: Rules>(&self, attempt: u32, view: &impl Tables) -> Result<Next, EngineError> {
        let state = State::of(view)?;
        if !state.is_attempting(attempt) {
            return Ok(Next::Stop);
        }
        let survey = match self {
            Progress::Begun if R::fences() => return Ok(Next::Fence(state.fence::<R>())),
            Progress::Begun | Progress::Fenced => return Ok(Next::Survey),
            Progress::Surveyed(survey) => survey,
        };

        if R::fences() && !survey.alarms.contains(&state.fence::<R>()) {
            return Ok(Next::Cancel("the fence was disarmed"));
        }
        // Another cluster may be taking over too. Each raises its fence before it looks, so at most one goes on.
        if !survey.alarms.iter().all(|alarm| state.is_own_fence(*alarm)) {
            return Ok(Next::Cancel("etcd has another alarm"));
        }
        // The fence does not stop these changes, and a copy of them needs a whole snapshot.
        if AccountsMark::of(view)? != survey.accounts {
            return Ok(Next::Cancel("etcd's users or roles have changed: check that this was intended"));
        }

        let revision = view.position().revision;
        if revision > survey.revision {
            return Ok(Next::Cancel("this cluster has a later revision than etcd"));
        }
        if !R::has_last_revision(revision, survey.revision) {
            return Ok(Next::Await(survey.revision));
        }

        if R::copies_last_leases() {
            if let Some(step) = lease_step(view, &survey.leases)? {
                return Ok(Next::Propose(step));
            }
            // The store now has all of etcd's leases, and any other one has keys.
            if Lease::all(view).count() != survey.leases.len() {
                return Ok(Next::Cancel(
                    "a key has a lease that etcd lacks: delete that key, or put it again",
                ));
            }
        }
        Ok(Next::Propose(Step::Switch { attempt, revision: survey.revision }))
    }
}

/// The next step that brings the leases of a view closer to etcd's, which `source` lists with their times to live.
pub fn lease_step(view: &impl Tables, source: &BTreeMap<LeaseId, u64>) -> Result<Option<Step>, EngineError> {
    let mut missing = source.clone();
    let mut ended = Vec::new();
    for lease in Lease::all(view) {
        let Lease { id, ttl_seconds, .. } = lease?;
        match source.get(&id) {
            Some(granted) if *granted == ttl_seconds => drop(missing.remove(&id)),
            Some(_) => {}
            // The deletes of its keys are still to come, or the lease is newer than the list.
            None if Lease::has_keys(view, id)? => {}
            None => ended.push(id),
        }
    }
    ended.truncate(LEASES_PER_STEP);
    let grants = missing.into_iter().map(|(id, ttl_seconds)| Grant { id, ttl_seconds });
    let granted = Vec::from_iter(grants.take(LEASES_PER_STEP));
    let is_needed = !granted.is_empty() || !ended.is_empty();
    Ok(is_needed.then_some(Step::Leases { granted, ended }))
}
