//! Batches the keep-alives of a member's streams into few log entries.
//!
//! The keep-alives that one stream has received form a group. A member proposes one [`Renewal`] at a time, with the
//! groups that have arrived since the previous one. A renewal may be applied twice, so it is repeated until the request
//! timeout if its leader is lost.

use alloc::vec::Vec;
use core::time::Duration;

use crate::core::kv::{LeaseId, Revision};
use crate::core::machine::{Command, Outcome, Response};
use crate::core::raft::{Refusal, Term};
use crate::core::replica::Failure;

/// The least time between two entries of one member, unless the first one was full.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// The most leases in a server's group. Its entries take no further group once they have this many.
pub(crate) const BATCH_LEASES: usize = 4096;

/// The revision at the renewal, and the time to live of each lease of a group in seconds.
pub(crate) type Renewed = Result<(Revision, Vec<u64>), RenewalError>;

/// Why leases were not renewed for certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RenewalError {
    /// The last attempt has failed in this way. An earlier one may have taken effect.
    Failed(Failure),
    /// The state machine has refused the entry, which it does only at level 1.
    LevelTooLow,
}

/// The renewal of several groups in one entry. `W` is the driver's handle of a group's stream.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Renewal<W> {
    ids: Vec<LeaseId>,
    /// The number of leases in each group, in the order of `ids`.
    groups: Vec<(usize, W)>,
    deadline: Duration,
    next_batch: Duration,
    /// This member's term at the start of the open attempt.
    term: Option<Term>,
}

/// What the driver of a [`Renewal`] must do after an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Next<W> {
    /// Begin another attempt at this time.
    Repeat(Renewal<W>, Duration),
    /// Answer the groups, and begin no other renewal before this time.
    Done(Vec<(W, Renewed)>, Duration),
}

impl<W> Renewal<W> {
    /// Takes groups from `waiting` until it has `leases_max` leases. There must be at least one group. No attempt is
    /// repeated that fails later than `patience` from now.
    pub(crate) fn new(
        waiting: impl Iterator<Item = (Vec<LeaseId>, W)>,
        leases_max: usize,
        now: Duration,
        patience: Duration,
    ) -> Renewal<W> {
        let mut ids = Vec::new();
        let mut groups = Vec::new();
        let mut next_batch = now + BATCH_INTERVAL;
        for (group, waiter) in waiting {
            groups.push((group.len(), waiter));
            ids.extend(group);
            // The entry is full, so the next one would gain nothing by waiting.
            if ids.len() >= leases_max {
                next_batch = now;
                break;
            }
        }
        assert!(!groups.is_empty(), "a renewal needs a group");
        Renewal { ids, groups, deadline: now + patience, next_batch, term: None }
    }

    /// Begins an attempt in this member's current term, and returns the command to propose without a caller.
    pub(crate) fn attempt(&mut self, term: Term) -> Command {
        assert!(self.term.is_none(), "the previous attempt is open");
        self.term = Some(term);
        Command::Renew(self.ids.clone())
    }

    /// Whether the driver must end the attempt with [`Failure::Unknown`], given this member's current term.
    ///
    /// A proposal that went to a dead leader fails only an election timeout after the next one is elected. A short
    /// lease cannot wait for that.
    pub(crate) fn is_overtaken(&self, term: Term) -> bool {
        self.term.is_some_and(|began| began != term)
    }

    /// Ends the open attempt.
    pub(crate) fn take_outcome(mut self, outcome: Result<Response, Failure>, now: Duration) -> Next<W> {
        assert!(self.term.is_some(), "no attempt is open");
        self.term = None;

        let mut renewed = match outcome {
            Ok(Response { revision, outcome: Outcome::Renewed(ttls) }) => {
                assert_eq!(ttls.len(), self.ids.len(), "each lease has a time to live");
                Ok((revision, ttls.into_iter()))
            }
            Ok(_) => Err(RenewalError::LevelTooLow),
            // The leader was lost. Unlike other writes, a renewal may be applied twice, so even an unknown outcome is
            // repeated.
            Err(Failure::Unknown | Failure::Lost | Failure::Refused(Refusal::NotLeader { .. }))
                if now < self.deadline =>
            {
                return Next::Repeat(self, now + BATCH_INTERVAL);
            }
            Err(failure) => Err(RenewalError::Failed(failure)),
        };

        // The times to live are in the order of the ids, so each group takes the next ones.
        let answers = self.groups.into_iter().map(|(count, waiter)| match &mut renewed {
            Ok((revision, ttls)) => (waiter, Ok((*revision, ttls.take(count).collect()))),
            Err(error) => (waiter, Err(*error)),
        });
        Next::Done(answers.collect(), self.next_batch)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(1);

    fn group(ids: &[i64], waiter: char) -> (Vec<LeaseId>, char) {
        (ids.iter().copied().map(LeaseId).collect(), waiter)
    }

    #[test]
    fn a_full_renewal_leaves_further_groups_and_splits_its_result() {
        let mut waiting = [group(&[1], 'a'), group(&[2, 3], 'b'), group(&[4], 'c')].into_iter();
        let mut renewal = Renewal::new(&mut waiting, 2, Duration::ZERO, PATIENCE);
        assert_eq!(
            (renewal.attempt(Term(1)), waiting.len()),
            (Command::Renew([1, 2, 3].map(LeaseId).into()), 1)
        );
        let revision = Revision(7);
        let outcome = Outcome::Renewed(vec![5, 0, 9]);
        let answers = vec![('a', Ok((revision, vec![5]))), ('b', Ok((revision, vec![0, 9])))];
        assert_eq!(
            renewal.take_outcome(Ok(Response { revision, outcome }), PATIENCE),
            Next::Done(answers, Duration::ZERO)
        );
    }

    #[test]
    fn a_renewal_is_repeated_until_its_deadline() {
        let mut renewal = Renewal::new([group(&[1], 'a')].into_iter(), 2, Duration::ZERO, PATIENCE);
        renewal.attempt(Term(1));
        assert!(!renewal.is_overtaken(Term(1)) && renewal.is_overtaken(Term(2)));
        assert!(matches!(
            renewal.clone().take_outcome(Err(Failure::Unknown), PATIENCE / 2),
            Next::Repeat(..)
        ));
        for (failure, now) in
            [(Failure::Unknown, PATIENCE), (Failure::Refused(Refusal::Busy), Duration::ZERO)]
        {
            let answers = vec![('a', Err(RenewalError::Failed(failure)))];
            assert_eq!(renewal.clone().take_outcome(Err(failure), now), Next::Done(answers, BATCH_INTERVAL));
        }
    }
}
