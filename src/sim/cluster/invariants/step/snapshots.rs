//! Checks when snapshots are taken and how they are received (§7).
//!
//! - `state_machine_safety`: a chunk is staged under the snapshot and offset that it arrived with. Otherwise
//!   only a checksum would keep a mixture of two snapshots out of the state machine.
//! - `limits_hold`: staged chunks are kept until the snapshot is installed, rejected or superseded, or the
//!   log catches up. A transfer that restarts needlessly may never finish. To bound the log, only a transfer
//!   may delay a due snapshot, and only until it is overdue.
//! - `exactly_once`: an operator's snapshot request is kept until a snapshot is taken.
//!
//! Not checked: snapshots that `log_bytes` makes due only after more than `COUNTED_ENTRIES_MAX` entries, as
//! is usual on a real server.

use super::*;

/// So many entries are counted towards `log_bytes`. All of a real log, at every step, would take longer than the step.
const COUNTED_ENTRIES_MAX: usize = 32;

/// The snapshots that a replica was about.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshots {
    /// The input is a chunk that is not stale: of which snapshot, and from which offset.
    chunk: Option<(SnapshotMeta, u64)>,
    /// The one that is arriving, unless the input may end that, and how many of its bytes are staged.
    arriving: Option<(EntryId, u64)>,
    /// An operator has asked for one, or does.
    is_asked: bool,
    /// It takes an input, and does not only start.
    steps: bool,
}

impl Snapshots {
    pub(super) fn of<C: Command, A: Clone + Eq + Ord, R: replica::Rules>(
        replica: &Replica<C, A, R>,
        input: &Input<C, A>,
    ) -> Snapshots {
        let chunk = envelope_of(input).and_then(|envelope| match &envelope.message {
            Message::InstallSnapshot { snapshot, offset, .. } if envelope.term >= replica.node().term() => {
                Some((snapshot, *offset))
            }
            _ => None,
        });
        let arriving = replica.node().incoming_snapshot().filter(|(arriving, _)| match input {
            Input::SnapshotInstalled(last) | Input::SnapshotRejected(last) => *last != arriving.last,
            _ => chunk.is_none_or(|(snapshot, _)| snapshot == *arriving),
        });
        Snapshots {
            chunk: chunk.map(|(snapshot, offset)| (snapshot.clone(), offset)),
            arriving: arriving.map(|(snapshot, staged)| (snapshot.last, staged)),
            is_asked: replica.is_asked_for_snapshot() || matches!(input, Input::Compact),
            steps: true,
        }
    }
}

impl Before {
    /// Whether a node that has applied something since its last snapshot has applied so many times what makes the next one due.
    fn is_behind<C: Command, R: Rules>(&self, node: &Node<C, R>, policy: SnapshotPolicy, times: u64) -> bool {
        let snapshot = node.log().snapshot();
        let applied = node.applied_index();
        let periods =
            |to: Index| to.0.saturating_sub(snapshot.last.index.0).checked_div(policy.every_entries);
        let size_bytes = |entry: &Entry<C>| match &entry.payload {
            Payload::Command(command) => command.size_bytes() as u64,
            Payload::Noop | Payload::Configuration(_) => 0,
        };
        let sizes = || node.log().range(snapshot.last.index, applied).map(size_bytes);
        let are_large = policy.log_bytes > 0
            && sizes().take(COUNTED_ENTRIES_MAX).sum::<u64>()
                >= policy.log_bytes.max(snapshot.size_bytes).saturating_mul(times);
        // Sizes are compared whenever another period is full.
        let has_grown = || {
            periods(applied) > periods(self.applied)
                && sizes().sum::<u64>() >= snapshot.size_bytes.saturating_mul(times)
        };
        are_large || (periods(applied) >= Some(times) && (!policy.by_size || has_grown()))
    }

    pub(super) fn judge_snapshots<C: Command, A: Clone + Eq + Ord, R: replica::Rules>(
        &self,
        replica: &Replica<C, A, R>,
        effects: &Effects<C, A>,
    ) -> Verdict {
        let node = replica.node();
        let Snapshots { chunk, arriving, is_asked, steps } = &self.snapshots;
        let id = node.id();
        if let Some((Stage { snapshot, offset, .. }, _)) = &effects.stage {
            ensure(*chunk == Some((snapshot.clone(), *offset)), Invariant::StateMachineSafety, || {
                format!("{id} staged the wrong chunk for snapshot {} at offset {offset}", snapshot.last)
            })?;
        }
        if let Some((last, staged)) = *arriving {
            let is_kept =
                node.incoming_snapshot().is_some_and(|(now, bytes)| now.last == last && bytes >= staged);
            ensure(is_kept || last.index <= node.commit_index(), Invariant::LimitsHold, || {
                format!("{id} dropped staged chunks of snapshot {last}, which it still needs")
            })?;
        }
        let behind = node.applied_index().0.saturating_sub(node.log().snapshot().last.index.0);
        let forgets = *is_asked && behind > 0 && !effects.take_snapshot && !replica.is_asked_for_snapshot();
        ensure(!forgets, Invariant::ExactlyOnce, || format!("{id} dropped an operator's snapshot request"))?;
        let is_behind = |times| behind > 0 && self.is_behind(node, replica.snapshot_policy(), times);
        let is_due = is_behind(1) || (*is_asked && behind > 0);
        if !is_due || !steps || replica.is_taking_snapshot() {
            return Ok(());
        }
        let mut followers = node.progress().into_iter().flat_map(BTreeMap::values);
        let transfers = node.incoming_snapshot().is_some()
            || followers.any(|progress| matches!(progress.flow, Flow::Snapshot { .. }));
        // Who has just joined could not say in a snapshot who the members are.
        let knows_nobody = node.log().configuration_at(node.applied_index()).voters.is_empty();
        let may_wait = knows_nobody || (transfers && !is_behind(SnapshotPolicy::OVERDUE_FACTOR));
        ensure(may_wait, Invariant::LimitsHold, || {
            format!("{id} did not take a due snapshot, {behind} entries after its last one")
        })
    }
}
