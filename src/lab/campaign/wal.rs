//! `dkv sim logs`: simulation runs in which every member also writes the server's write-ahead log.
//!
//! A seed's actions are recorded and replayed. In the replay each member has a [`Wal`] on a disk that loses
//! power when the member crashes. Each sync of the member's simulated disk is one batch of the WAL, and power
//! may fail in the middle of the next batch. After a restart the WAL must hold exactly what the simulated disk
//! holds. The simulation, the models and the proof all rely on this guarantee.
//!
//! Left out: snapshot files. The WAL holds only their records.

use std::collections::BTreeMap;
use std::io;

use super::trial::{SLICE_STEPS, Trial};
use crate::core::raft::{Bytes, Durable, EntryId, NodeId, Write};
use crate::server::node::disk::simulated::{Fault, SimulatedDisk};
use crate::server::node::storage::wal::{AppendError, OpenError, Wal};
use crate::sim::cluster::random::Random;
use crate::sim::cluster::{Member, Shipped};
use crate::sim::replicas::BriefSessions;
use crate::sim::replicas::action::Action;
use crate::sim::replicas::system::{Failure, StoreOf, System};

/// Small, so that a run fills many.
const SEGMENT_BYTES: usize = 8 << 10;

/// The operations of a batch that does not need another segment: it is written, and synced.
const OPERATIONS_OF_A_BATCH: u64 = 2;

type Simulated = System<Shipped, BriefSessions>;

/// Why a seed failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WalCheckError {
    #[error(transparent)]
    Simulation(Failure),
    #[error(transparent)]
    Disk(io::Error),
    #[error("{member}: {source}")]
    Append { member: NodeId, source: AppendError },
    #[error("{member}: {source}")]
    Open { member: NodeId, source: OpenError },
    #[error("{0}: the WAL acknowledged a batch during a power loss")]
    AcknowledgedWithoutPower(NodeId),
    #[error("{member}: the recovered WAL (ends at {found}) differs from the synced state (ends at {synced})")]
    Mismatch { member: NodeId, synced: EntryId, found: EntryId },
}

/// The totals over all finished seeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) seeds: u64,
    pub(crate) batches: u64,
    /// Members that started again from what their log held.
    pub(crate) recoveries: u64,
    /// Of these, those that had been interrupted in the middle of a batch.
    pub(crate) torn: u64,
}

impl Tally {
    /// Runs one seed, does the same with logs, and counts it. Returns whether it came to its end; a run that somebody
    /// ended before counts for nothing.
    pub(crate) fn add(
        &mut self,
        seed: u64,
        steps: u64,
        is_interrupted: impl Fn() -> bool,
    ) -> Result<bool, WalCheckError> {
        let mut trial = Trial::<Shipped, BriefSessions>::remembered(seed, steps);
        let mut is_more = true;
        while is_more && !is_interrupted() {
            is_more = trial.advance(SLICE_STEPS);
        }
        if let Some(failure) = trial.failure() {
            return Err(WalCheckError::Simulation(failure));
        }
        let Some(plan) = trial.run().map(|run| run.plan().clone()).filter(|_| !is_more) else {
            return Ok(false);
        };
        let (actions, _) = trial.take_lines();
        let mut system = Simulated::new(plan.members, plan.clients, plan.options);
        let mut tally = Tally { seeds: self.seeds + 1, ..*self };
        let mut logs = Logs { logs: BTreeMap::new(), random: Random::new(seed), tally: &mut tally };
        logs.add_new_members(&system)?;
        for action in &actions {
            if is_interrupted() {
                return Ok(false);
            }
            logs.before(&system, action)?;
            system.perform(action);
            logs.after(&system, action)?;
        }
        // In the end the power fails everywhere.
        let ids: Vec<NodeId> = system.cluster().members().keys().copied().collect();
        for id in ids {
            logs.lose_power(&system, id, 0)?;
            logs.recover(&system, id)?;
        }
        *self = tally;
        Ok(true)
    }
}

/// The log of one member.
struct Log {
    disk: SimulatedDisk,
    /// Nothing while the member is down.
    wal: Option<Wal<SimulatedDisk>>,
    /// What was being written when the power failed.
    interrupted: Vec<Write<Bytes>>,
}

struct Logs<'a> {
    logs: BTreeMap<NodeId, Log>,
    random: Random,
    tally: &'a mut Tally,
}

fn member(system: &Simulated, id: NodeId) -> Option<&Member<StoreOf<BriefSessions>, Shipped>> {
    system.cluster().members().get(&id)
}

impl Log {
    /// A new log that holds this.
    fn new(id: NodeId, content: &Durable<Bytes>, random: &mut Random) -> Result<Log, WalCheckError> {
        let disk = SimulatedDisk::new();
        let base = Durable { entries: Default::default(), ..content.clone() };
        let wal = Wal::create(disk.clone(), random.next_u64(), &base, SEGMENT_BYTES);
        let mut wal = wal.map_err(WalCheckError::Disk)?;
        if !content.entries.is_empty() {
            let write = Write { entries: content.entries.iter().cloned().collect(), ..Write::default() };
            wal.append(&[write]).map_err(|source| WalCheckError::Append { member: id, source })?;
        }
        Ok(Log { disk, wal: Some(wal), interrupted: Vec::new() })
    }
}

impl Logs<'_> {
    /// Members that have just come get a log with what they begin with.
    fn add_new_members(&mut self, system: &Simulated) -> Result<(), WalCheckError> {
        for (id, member) in system.cluster().members() {
            if !self.logs.contains_key(id) {
                self.logs.insert(*id, Log::new(*id, member.disk().synced(), &mut self.random)?);
            }
        }
        Ok(())
    }

    /// What the action will sync is written to the log first; what it stops loses its power.
    fn before(&mut self, system: &Simulated, action: &Action) -> Result<(), WalCheckError> {
        match action {
            Action::Sync { id, count } => {
                let writes = unsynced(system, *id, *count as usize);
                self.append(*id, &writes)?;
                // As a server does when nothing else waits.
                if self.random.chance(500)
                    && let Some(wal) = self.logs.get_mut(id).and_then(|log| log.wal.as_mut())
                {
                    wal.mark_end().map_err(WalCheckError::Disk)?;
                }
            }
            Action::Crash { id, keep } => self.lose_power(system, *id, *keep as usize)?,
            Action::LoseDisk(id) | Action::RollBackDisk(id) => self.lose_power(system, *id, 0)?,
            _ => {}
        }
        Ok(())
    }

    fn after(&mut self, system: &Simulated, action: &Action) -> Result<(), WalCheckError> {
        match action {
            Action::Restart(id) | Action::RollBackDisk(id) => {
                let is_up = member(system, *id).is_some_and(|member| member.replica().is_some());
                if is_up { self.recover(system, *id) } else { Ok(()) }
            }
            Action::Join(_) => self.add_new_members(system),
            Action::Retire(id) => {
                self.logs.remove(id);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn append(&mut self, id: NodeId, writes: &[Write<Bytes>]) -> Result<(), WalCheckError> {
        let Some(wal) = self.logs.get_mut(&id).and_then(|log| log.wal.as_mut()) else { return Ok(()) };
        if writes.is_empty() {
            return Ok(());
        }
        self.tally.batches += 1;
        wal.append(writes).map_err(|source| WalCheckError::Append { member: id, source })
    }

    /// The oldest `keep` unsynced writes survive as a batch, and the others are interrupted in the middle of one.
    fn lose_power(&mut self, system: &Simulated, id: NodeId, keep: usize) -> Result<(), WalCheckError> {
        if member(system, id).is_none_or(|member| member.replica().is_none()) {
            return Ok(());
        }
        let mut kept = unsynced(system, id, usize::MAX);
        let interrupted = kept.split_off(keep.min(kept.len()));
        self.append(id, &kept)?;
        let Some(log) = self.logs.get_mut(&id) else { return Ok(()) };
        if let Some(mut wal) = log.wal.take()
            && !interrupted.is_empty()
        {
            let failing = log.disk.operations() + self.random.between(1, OPERATIONS_OF_A_BATCH);
            log.disk.fail_at(failing, Fault::PowerLoss);
            if wal.append(&interrupted).is_ok() {
                return Err(WalCheckError::AcknowledgedWithoutPower(id));
            }
            log.interrupted = interrupted;
        }
        log.disk.crash(&mut self.random);
        Ok(())
    }

    /// Opens the log of a member that starts again: it holds what the simulated disk does.
    fn recover(&mut self, system: &Simulated, id: NodeId) -> Result<(), WalCheckError> {
        let Some(synced) = member(system, id).map(|member| member.disk().synced()) else { return Ok(()) };
        let Some(log) = self.logs.get_mut(&id).filter(|log| log.wal.is_none()) else { return Ok(()) };
        let (wal, found) = Wal::open(log.disk.clone(), SEGMENT_BYTES)
            .map_err(|source| WalCheckError::Open { member: id, source })?;
        self.tally.recoveries += 1;
        let interrupted = std::mem::take(&mut log.interrupted);
        self.tally.torn += u64::from(!interrupted.is_empty());
        if found == *synced {
            log.wal = Some(wal);
            return Ok(());
        }
        // A batch that was written as a whole may survive though nobody was told.
        let mut with_it = synced.clone();
        interrupted.into_iter().for_each(|write| with_it.apply(write));
        if found != with_it {
            return Err(WalCheckError::Mismatch { member: id, synced: synced.last(), found: found.last() });
        }
        // In this run it did not.
        *log = Log::new(id, synced, &mut self.random)?;
        Ok(())
    }
}

/// The oldest writes that a member has not synced, at most so many.
fn unsynced(system: &Simulated, id: NodeId, count: usize) -> Vec<Write<Bytes>> {
    let member = member(system, id).filter(|member| member.replica().is_some());
    member.map_or_else(Vec::new, |member| member.disk().unsynced().take(count).cloned().collect())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    #[ignore = "gate"]
    fn logs_hold_what_simulated_disks_do() {
        let mut tally = Tally::default();
        for seed in 0..60 {
            let result = tally.add(seed, 1000, || false);
            assert!(matches!(result, Ok(true)), "seed {seed}: {result:?}");
        }
        assert_eq!(tally.seeds, 60);
        assert!(tally.batches > 5_000 && tally.recoveries > 500 && tally.torn > 10, "{tally:?}");
    }

    #[test]
    fn a_world_that_is_ended_early_counts_for_nothing() {
        // In the middle of the run itself, and while it is done once more.
        for questions in [0, 1, 2, 50] {
            let mut tally = Tally::default();
            let asked = Cell::new(0);
            let is_interrupted = || asked.replace(asked.get() + 1) >= questions;
            let result = tally.add(7, 1000, is_interrupted);
            assert!(matches!(result, Ok(false)), "after {questions} questions: {result:?}");
            assert_eq!((tally, asked.get()), (Tally::default(), questions + 1));
        }
    }
}
