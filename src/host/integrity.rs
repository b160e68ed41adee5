//! The decisions of the corruption checks: when a member compares its keys with its peers', and what follows.
//!
//! A member checks only itself, and only a majority of the voters can find it corrupt. A peer that is down, lags, has
//! compacted the revision or runs an older release gives no evidence. So such a peer can delay a verdict, but cannot
//! cause an alarm.

use core::time::Duration;

use crate::kv::Revision;
use crate::raft::Index;

/// The pause after a check without a verdict. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// The state of a store at which a member wants to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) applied: Index,
    pub(crate) revision: Revision,
    /// A digest of what decides the hashed keys besides the revision: the feature level, and a data group's slots.
    pub(crate) scope: u64,
}

/// What a peer can say about another member's [`Point`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// The hashes at the point's revision must be equal.
    ByHash,
    /// The same entries have led to another revision.
    OtherRevision,
    Impossible,
}

impl Point {
    /// How a store at this point, which can read the revisions from `oldest` on, compares with the point `asked`.
    pub(crate) fn compare(self, oldest: Revision, asked: Point) -> Comparison {
        // A member that has applied nothing has not yet received the state from which a restored cluster began.
        if asked.applied == Index::ZERO || self.applied < asked.applied || self.scope != asked.scope {
            Comparison::Impossible
        } else if self.revision == asked.revision {
            Comparison::ByHash
        } else if self.revision < asked.revision || self.applied == asked.applied {
            Comparison::OtherRevision
        } else if oldest <= asked.revision {
            Comparison::ByHash
        } else {
            Comparison::Impossible
        }
    }
}

/// A peer's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    Hash(u64),
    OtherRevision,
}

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
pub(crate) fn verdict(own: u64, is_voter: bool, voters: usize, evidence: &[Evidence]) -> Verdict {
    let count = |wanted: Evidence| evidence.iter().filter(|found| **found == wanted).count();
    let agreeing = count(Evidence::Hash(own));
    if agreeing + usize::from(is_voter) > voters / 2 {
        Verdict::Agrees
    } else if evidence.iter().any(|other| count(*other) > voters / 2) {
        Verdict::Corrupt
    } else if agreeing < evidence.len() {
        Verdict::Disputed
    } else {
        Verdict::Unknown
    }
}

/// The checks that the operator has enabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checks {
    /// Whether client requests wait for the first check.
    pub(crate) initial: bool,
    /// The time between two checks.
    pub(crate) periodic: Option<Duration>,
    /// The time between two checks if the history was compacted meanwhile.
    pub(crate) after_compaction: Option<Duration>,
}

/// When one replica is checked next. The first check is due at once, because an alarm does not survive a restart.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    checked_at: Duration,
    compacted: Option<Revision>,
    retry: Option<Duration>,
}

impl Schedule {
    pub(crate) const FIRST: Schedule =
        Schedule { checked_at: Duration::ZERO, compacted: None, retry: Some(Duration::ZERO) };

    pub(crate) fn is_due(&self, checks: Checks, now: Duration, compacted: Option<Revision>) -> bool {
        let after_compaction = checks.after_compaction.filter(|_| compacted != self.compacted);
        let mut pauses = [self.retry, checks.periodic, after_compaction].into_iter().flatten();
        pauses.any(|pause| now.saturating_sub(self.checked_at) >= pause)
    }

    /// Records a check that has ended at `now`.
    pub(crate) fn record(&mut self, verdict: Verdict, now: Duration, compacted: Option<Revision>) {
        let pause = (2 * self.retry.unwrap_or_default()).clamp(RETRY_MIN, RETRY_MAX);
        let retry = matches!(verdict, Verdict::Disputed | Verdict::Unknown).then_some(pause);
        *self = Schedule { checked_at: now, compacted, retry };
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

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
    fn lag_compaction_and_moves_give_no_evidence() {
        let at =
            |applied, revision| Point { applied: Index(applied), revision: Revision(revision), scope: 0 };
        let compare = |own: Point, oldest| own.compare(Revision(oldest), at(10, 5));
        assert_eq!(compare(at(9, 4), 0), Comparison::Impossible);
        assert_eq!(compare(at(20, 9), 6), Comparison::Impossible);
        assert_eq!(compare(Point { scope: 1, ..at(11, 5) }, 0), Comparison::Impossible);
        assert_eq!(at(9, 4).compare(Revision(0), at(0, 1)), Comparison::Impossible);
        assert_eq!(compare(at(20, 9), 5), Comparison::ByHash);
        assert_eq!(compare(at(20, 5), 6), Comparison::ByHash);
        assert_eq!(compare(at(10, 6), 0), Comparison::OtherRevision);
        assert_eq!(compare(at(11, 4), 0), Comparison::OtherRevision);
    }

    #[test]
    fn a_check_is_repeated_until_it_has_a_verdict_and_then_as_configured() {
        let (seconds, mut schedule) = (Duration::from_secs, Schedule::FIRST);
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
