//! The decisions of the corruption checks: when a member compares its keys with its peers', and what follows.
//!
//! A member checks only itself, and only a majority of the voters can find it corrupt. A peer that is down, lags, has
//! compacted the revision or runs an older release gives no evidence. So such a peer can delay a verdict, but cannot
//! cause an alarm. A [`Sample`](crate::core::state_machine::sample::Sample) provides the points, the hashes and the answers.

use alloc::vec::Vec;
use core::time::Duration;

use crate::core::kv::Revision;
use crate::core::raft::{Configuration, Index, NodeId};
use crate::core::state_machine::sample::{Evidence, Point};

/// The pause after a check without a verdict. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Verdict {
    /// A majority of the voters has this member's keys.
    Agrees,
    /// A majority of the voters agrees on something else.
    Corrupt,
    /// Members differ, and no side has a majority.
    Disputed,
    /// Too few voters gave evidence.
    Unknown,
}

/// Checks a member with the hash `own`. `evidence` has at most one item from each other voter.
fn verdict(own: u64, is_voter: bool, voters: usize, evidence: &[Evidence]) -> Verdict {
    let count = |wanted: Evidence| evidence.iter().filter(|found| **found == wanted).count();
    let agreeing = count(Evidence::Hash(own));
    // A voter counts towards its own majority, and a learner does not.
    if agreeing + usize::from(is_voter) > voters / 2 {
        return Verdict::Agrees;
    }
    // The majority must agree among itself. Peers that merely all differ from this member may be the corrupt ones.
    if evidence.iter().any(|other| count(*other) > voters / 2) {
        return Verdict::Corrupt;
    }
    if agreeing < evidence.len() { Verdict::Disputed } else { Verdict::Unknown }
}

/// One comparison of a replica with the other voters of its group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Check {
    is_voter: bool,
    voters: usize,
    /// Whether the point covers the whole log. After a restart, the entries that are not yet applied may be the damaged
    /// ones.
    is_current: bool,
    awaited: Vec<NodeId>,
    evidence: Vec<Evidence>,
}

impl Check {
    /// Begins the check of member `id` at `point`. `listed` are the members whose addresses it knows. Its log ended at
    /// `last` when the check became due, and the driver should give it time to apply that entry.
    pub(crate) fn new(
        id: NodeId,
        configuration: &Configuration,
        listed: impl IntoIterator<Item = NodeId>,
        point: Point,
        last: Index,
    ) -> Check {
        Check {
            is_voter: configuration.is_voter(id),
            voters: configuration.members().filter(|member| configuration.is_voter(*member)).count(),
            is_current: point.applied >= last,
            awaited: listed.into_iter().filter(|peer| *peer != id && configuration.is_voter(*peer)).collect(),
            evidence: Vec::new(),
        }
    }

    /// The peers that have not answered. The driver asks each of them once about the point.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.awaited.iter().copied()
    }

    /// Takes the answer of an awaited peer. `None` means that the peer has no evidence, or cannot be reached.
    pub(crate) fn take_answer(&mut self, peer: NodeId, evidence: Option<Evidence>) {
        assert!(self.awaited.contains(&peer), "a check takes one answer from each peer that it has asked");
        self.awaited.retain(|awaited| *awaited != peer);
        self.evidence.extend(evidence);
    }

    /// The verdict, or `None` while a further answer may change it. `own` is this member's hash at the point's
    /// revision. Its value does not matter if there was no peer to ask.
    pub(crate) fn verdict(&self, own: u64) -> Option<Verdict> {
        match verdict(own, self.is_voter, self.voters, &self.evidence) {
            Verdict::Unknown | Verdict::Disputed if !self.awaited.is_empty() => None,
            // The keys are right so far, but the entries that are not applied yet may be the damaged ones.
            Verdict::Agrees if !self.is_current => Some(Verdict::Unknown),
            verdict => Some(verdict),
        }
    }
}

/// The checks that the operator has enabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Checks {
    /// Whether client requests wait for the first check.
    pub(crate) initial: bool,
    /// The time between two checks.
    pub(crate) periodic: Option<Duration>,
    /// The time between two checks if the history was compacted meanwhile.
    pub(crate) after_compaction: Option<Duration>,
}

/// When one replica is checked next. The first check is due at once, because an alarm does not survive a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Schedule {
    checked_at: Duration,
    compacted: Option<Revision>,
    retry: Option<Duration>,
}

impl Schedule {
    pub(crate) const FIRST: Schedule =
        Schedule { checked_at: Duration::ZERO, compacted: None, retry: Some(Duration::ZERO) };

    /// Whether the shortest of the pauses that apply has passed since the last check.
    pub(crate) fn is_due(&self, checks: Checks, now: Duration, compacted: Option<Revision>) -> bool {
        let after_compaction = checks.after_compaction.filter(|_| compacted != self.compacted);
        let mut pauses = [self.retry, checks.periodic, after_compaction].into_iter().flatten();
        pauses.any(|pause| now.saturating_sub(self.checked_at) >= pause)
    }

    /// Records a check that has ended at `now`.
    pub(crate) fn record(&mut self, verdict: Verdict, now: Duration, compacted: Option<Revision>) {
        // The pause doubles with each check in a row that ends without a verdict.
        let pause = (2 * self.retry.unwrap_or_default()).clamp(RETRY_MIN, RETRY_MAX);
        // A check without a verdict is repeated even if the operator has enabled no periodic checks.
        let retry = matches!(verdict, Verdict::Disputed | Verdict::Unknown).then_some(pause);
        *self = Schedule { checked_at: now, compacted, retry };
    }
}

#[cfg(test)]
mod tests {
    use super::Evidence::{Hash, OtherRevision};
    use super::*;

    #[test]
    fn only_a_majority_that_agrees_finds_a_member_corrupt() {
        assert_eq!(verdict(1, true, 1, &[]), Verdict::Agrees);
        assert_eq!(verdict(1, true, 2, &[Hash(2)]), Verdict::Disputed);
        assert_eq!(verdict(1, true, 3, &[]), Verdict::Unknown);
        assert_eq!(verdict(1, true, 3, &[Hash(2), Hash(1)]), Verdict::Agrees);
        assert_eq!(verdict(1, true, 3, &[Hash(2), Hash(3)]), Verdict::Disputed);
        assert_eq!(verdict(1, true, 3, &[Hash(2), Hash(2)]), Verdict::Corrupt);
        assert_eq!(verdict(1, true, 3, &[OtherRevision; 2]), Verdict::Corrupt);
        assert_eq!(verdict(1, false, 3, &[Hash(1)]), Verdict::Unknown);
        assert_eq!(verdict(1, false, 1, &[Hash(2)]), Verdict::Corrupt);
    }

    #[test]
    fn no_answers_of_half_the_voters_raise_an_alarm() {
        let answers = [None, Some(Hash(1)), Some(Hash(2)), Some(OtherRevision)];
        for voters in 1..=7 {
            for case in 0..1_usize << (2 * (voters - 1)) {
                let evidence: Vec<_> =
                    (0..voters - 1).filter_map(|at| answers[(case >> (2 * at)) & 3]).collect();
                let wrong = evidence.iter().filter(|found| **found != Hash(1)).count();
                assert!(2 * wrong > voters || verdict(1, true, voters, &evidence) != Verdict::Corrupt);
            }
        }
    }

    #[test]
    fn a_check_asks_the_other_voters_until_it_has_a_verdict() {
        let [voters, learners] = [0..3, 3..4].map(|ids| ids.map(NodeId).collect());
        let configuration = Configuration { voters, learners, ..Configuration::default() };
        let point = Point { applied: Index(10), revision: Revision(5), scope: 0 };
        let check = |last| Check::new(NodeId(0), &configuration, (0..4).map(NodeId), point, Index(last));
        assert!(check(10).awaited().eq([NodeId(1), NodeId(2)]));
        for (last, answers, verdict) in [
            (10, &[Some(Hash(1))][..], Verdict::Agrees),
            (11, &[Some(Hash(1))], Verdict::Unknown),
            (11, &[Some(Hash(2)), Some(Hash(2))], Verdict::Corrupt),
            (10, &[Some(Hash(2)), None], Verdict::Disputed),
            (10, &[None, None], Verdict::Unknown),
        ] {
            let mut check = check(last);
            for (peer, answer) in (1..).zip(answers) {
                assert_eq!(check.verdict(1), None);
                check.take_answer(NodeId(peer), *answer);
            }
            assert_eq!(check.verdict(1), Some(verdict));
        }
    }

    #[test]
    fn a_check_is_repeated_until_it_has_a_verdict_and_then_as_configured() {
        let seconds = Duration::from_secs;
        let mut schedule = Schedule::FIRST;
        let checks =
            Checks { initial: true, periodic: Some(seconds(50)), after_compaction: Some(seconds(20)) };
        let next = |schedule: Schedule, compacted| {
            (0..99).find(|now| schedule.is_due(checks, seconds(*now), compacted))
        };
        for (now, verdict) in [(0, Verdict::Unknown), (1, Verdict::Disputed), (3, Verdict::Agrees)] {
            assert_eq!(next(schedule, None), Some(now));
            schedule.record(verdict, seconds(now), None);
        }
        assert_eq!((next(schedule, None), next(schedule, Some(Revision(2)))), (Some(53), Some(23)));
        assert!(!schedule.is_due(Checks { initial: true, ..Checks::default() }, Duration::MAX, None));
    }
}
