//! Corruption checks between members that lag, compact, sweep and move slots. In some, the member has a changed key.

use alloc::format;
use alloc::vec::Vec;
use core::hash::Hasher;
use core::time::Duration;

use super::Group;
use crate::core::apply::Flushable;
use crate::core::codec::crc32c;
use crate::core::host::Rules;
use crate::core::host::integrity::{Check, Checks, Schedule, Verdict};
use crate::core::kv::{Batch, Change, Engine as _, KeyRange, Revision, View};
use crate::core::raft::NodeId;
use crate::core::shard::{served_slots, slot_of};
use crate::core::state_machine;
use crate::core::state_machine::sample::{Answer, Evidence, Point, Sample};
use crate::sim::servers::engine::{IN_MEMORY, meta};
use crate::sim::servers::run::plan::Feature;
use crate::sim::servers::{Engine, Property, Situation};

/// Stands for the server's hash function, which needs `std`.
#[derive(Default)]
struct Checksum(Vec<u8>);

impl Hasher for Checksum {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        crc32c(&self.0).into()
    }
}

/// One check under way.
#[derive(Clone)]
pub(super) struct Comparison {
    id: NodeId,
    check: Check,
    point: Point,
    hash: u64,
    is_corrupt: bool,
    /// Whether the member had applied its whole log.
    is_current: bool,
    /// How many more peers must give evidence before a corrupt member is outvoted.
    lacking: usize,
}

/// Changes the value of the first key that a hash covers, if there is one.
fn corrupt<E: Flushable>(view: &mut Engine<E>) -> bool {
    let slots = served_slots(view).expect(IN_MEMORY);
    let all = KeyRange::all();
    let is_served = |key: &[u8]| slots.as_ref().is_none_or(|slots| slots.contains(slot_of(key)));
    let found = view.range(&all).map(|found| found.expect(IN_MEMORY)).find(|kv| is_served(&kv.key));
    let Some(mut kv) = found else { return false };
    kv.record.value = "corrupt".into();
    let batch =
        Batch { changes: [Change::Put(kv)], sessions: Vec::new(), note: None, position: view.position() };
    view.commit(batch).is_ok()
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    fn sample(&self, view: &Engine<E>) -> Sample {
        let digest = |bytes: &[u8], seed: u64| seed << 32 | u64::from(crc32c(bytes));
        Sample::of(view, self.has(Feature::Shards), digest).expect(IN_MEMORY)
    }

    fn hash(&self, view: &Engine<E>, revision: Revision) -> u64 {
        self.sample(view).hash(view, revision, Checksum::default(), || false).expect(IN_MEMORY)
    }

    /// Begins a corruption check at a member. Only a clone of its view is corrupted, so the cluster stays healthy.
    pub(super) fn begin_comparison(&mut self, id: NodeId) {
        let (Some(host), Some(view)) = (self.cluster.host(id), self.cluster.view(id)) else { return };
        let node = host.replica().node();
        let mut view = view.clone();
        let configuration = node.configuration();
        let last = node.log().last().index;
        let voters = configuration.members().filter(|member| configuration.is_voter(*member)).count();
        // The only voter is compared with nothing.
        let is_corrupt = self.random.chance(300) && voters > 1 && corrupt(&mut view);
        let point = self.sample(&view).point;
        let check = Check::new(id, configuration, configuration.members(), point, last);
        let hash = self.hash(&view, point.revision);
        self.trace(format_args!(
            "{id} begins a corruption check at {point:?}; it has a changed key: {is_corrupt}"
        ));
        let is_current = point.applied >= last;
        let lacking = voters / 2 + 1;
        self.comparison = Some(Comparison { id, check, point, hash, is_corrupt, is_current, lacking });
    }

    /// Now and then lets one peer answer. Returns whether the check goes on.
    pub(super) fn step_comparison(&mut self) -> bool {
        if !self.is_fault_phase || self.random.chance(50) {
            self.ask_peer();
        }
        self.comparison.is_some()
    }

    /// Lets the next peer answer. Returns the verdict if the check has reached one.
    fn ask_peer(&mut self) -> Option<Verdict> {
        let mut comparison = self.comparison.take()?;
        let peer = comparison.check.awaited().next();
        if let Some(peer) = peer {
            let evidence =
                self.cluster.view(peer).and_then(|view| match self.sample(view).answer(comparison.point) {
                    Answer::HashAt(revision) => Some(Evidence::Hash(self.hash(view, revision))),
                    Answer::Ready(evidence) => evidence,
                });
            comparison.lacking = comparison.lacking.saturating_sub(evidence.is_some().into());
            comparison.check.take_answer(peer, evidence);
        }
        let Comparison { id, point, is_corrupt, is_current, lacking, .. } = comparison;
        let Some(verdict) = comparison.check.verdict(comparison.hash) else {
            self.require(Property::CorruptionVerdict, peer.is_some(), || {
                format!("the check of {id} does not end")
            });
            self.comparison = Some(comparison);
            return None;
        };

        // Only a corrupt member may be accused, and it is declared corrupt exactly if a majority has given evidence. No
        // corrupt member may pass.
        let is_right = match verdict {
            Verdict::Corrupt => is_corrupt && lacking == 0,
            Verdict::Disputed => is_corrupt && lacking > 0,
            Verdict::Agrees => !is_corrupt && is_current,
            Verdict::Unknown => !is_corrupt || lacking > 0,
        };
        self.require(Property::CorruptionVerdict, is_right, || {
            format!("{id} gets the verdict {verdict:?} at {point:?}; it has a changed key: {is_corrupt}")
        });
        self.count(if verdict == Verdict::Corrupt {
            Situation::CorruptionFound
        } else {
            Situation::KeysCompared
        });
        self.check_schedule(verdict);
        Some(verdict)
    }

    /// A check without a result is repeated, but not at once. Any other is followed only by the configured ones.
    fn check_schedule(&self, verdict: Verdict) {
        let mut schedule = Schedule::FIRST;
        let now = Duration::from_secs(7);
        let hour = Duration::from_secs(3600);
        let compacted = meta(self.cluster.reference()).compacted;
        let checks = Checks { initial: true, periodic: Some(3 * hour), after_compaction: Some(2 * hour) };
        let is_first_due = schedule.is_due(checks, now, compacted);
        schedule.record(verdict, now, compacted);
        let due = [0, 1, 2, 3].map(|hours| schedule.is_due(checks, now + hours * hour, compacted));
        let is_open = matches!(verdict, Verdict::Unknown | Verdict::Disputed);
        let follows_compaction = schedule.is_due(checks, now + 2 * hour, Some(Revision(u64::MAX)));
        self.require(
            Property::CorruptionVerdict,
            is_first_due && due == [false, is_open, is_open, true] && follows_compaction,
            || format!("after the verdict {verdict:?}, the next check is due in the hours {due:?}"),
        );
    }

    /// Requires a check in a quiescent group to reach a verdict.
    pub(super) fn probe_comparisons(&mut self) {
        self.await_announcements();
        let members: Vec<NodeId> = self.cluster.configured().collect();
        let voters = self.configuration().unwrap_or_default().voters;

        // A verdict is certain only if all voters run.
        let Some(id) = self.pick(&members).filter(|_| voters.iter().all(|id| members.contains(id))) else {
            return;
        };
        self.begin_comparison(id);
        let mut verdict = None;
        while self.comparison.is_some() && !self.journal.has_failed() {
            verdict = self.ask_peer();
        }
        self.require(Property::Progress, verdict != Some(Verdict::Unknown), || {
            format!("the corruption check of {id} has no verdict in a healthy cluster")
        });
    }
}
