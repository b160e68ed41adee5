//! Ends a transaction whose coordinator seems to be gone. It is safe to run at any time, and on any member.
//!
//! A transaction's *home* is the group that decides it. The home keeps a *record* of a commit until all groups have
//! finished it.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;
use core::marker::PhantomData;

use super::map::{GroupId, Map};
use super::message::{Command, Reply, TxnId};
use super::procedure::{Next, Procedure, Step, propose};
use super::rules::{Rules, Shipped};

/// Whether a reply to `Finish` shows that the group no longer holds the lock.
pub(super) fn has_finished(reply: &Reply) -> bool {
    matches!(reply, Reply::Finished { .. } | Reply::Done | Reply::Removed)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Start,
    Asking,
    Finishing,
    Ending,
}

/// One attempt at recovery. If a group does not answer, the lock or the record stays, and causes another attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Recovery<R = Shipped> {
    txn: TxnId,
    group: GroupId,
    phase: Phase,
    rules: PhantomData<R>,
}

impl<R: Rules> Recovery<R> {
    /// Recovers a transaction that has a lock or a record in `group`.
    #[must_use]
    pub fn new(txn: TxnId, group: GroupId) -> Recovery<R> {
        Recovery { txn, group, phase: Phase::Start, rules: PhantomData }
    }
}

impl<R: Rules> Procedure for Recovery<R> {
    type Output = ();

    /// Asks the home group for the outcome. Then finishes a committed transaction in all its groups, or releases this
    /// group's lock of an aborted one. `replies` is empty at the first call.
    fn step(&mut self, _: &Map, replies: Vec<Reply>) -> Step<()> {
        let txn = self.txn;
        let group = self.group;
        let abort = |group| alloc::vec![propose(group, Command::Abort(txn))];
        let (phase, calls) = match (self.phase, &replies[..]) {
            // Only the home knows the outcome. It answers `Abort` with the record of a commit, or else releases its
            // lock, after which the transaction can never commit.
            (Phase::Start, _) if R::asks_before_release() || group == txn.home => {
                (Phase::Asking, abort(txn.home))
            }
            // Only an injected bug releases a lock without asking.
            (Phase::Start, _) => (Phase::Ending, abort(group)),
            // The transaction has committed. The home has run its part with the decision, and the others must follow.
            (Phase::Asking, [Reply::Committed(record)]) => {
                let others = record.iter().filter(|vote| vote.group != txn.home).cloned();
                let finishes = others.map(|vote| propose(vote.group, Command::Finish { txn, vote }));
                (Phase::Finishing, finishes.collect())
            }
            // The home has neither a lock nor a record, so no commit can need the lock in this group.
            (Phase::Asking, [Reply::Done | Reply::Removed]) if group != txn.home => {
                (Phase::Ending, abort(group))
            }
            // The record must outlive every lock. Without it, a lock that is left would count as aborted.
            (Phase::Finishing, replies) if R::may_forget(replies.iter().all(has_finished)) => {
                (Phase::Ending, alloc::vec![propose(txn.home, Command::Forget(txn))])
            }
            // Nothing is left to do, or a group has not answered. What remains causes another attempt.
            _ => return Next::Done(()).into(),
        };
        self.phase = phase;
        Next::Round(calls).into()
    }

    fn give_up(&self) {}
}
