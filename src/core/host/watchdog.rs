//! Notices a worker thread that makes no progress, for example on a hung disk.
//!
//! A leader needs no disk to send heartbeats, so Raft alone would keep it in office. A member with a stalled worker
//! declines to take over, and reports the stall. While its log or store is stalled it also holds back new proposals,
//! so that they fail without effect instead of with an unknown outcome. A disk whose syncs are known to be slow gets
//! more time before that.
//!
//! A leader resigns sooner, but only to a voter that is clearly faster. If all disks are slow, an election would only
//! add to the delay.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use core::fmt;
use core::time::Duration;

use super::{Effect, Host, Output, Rules, Thread};
use crate::core::raft::NodeId;
use crate::core::replica;

/// The shortest time without progress that counts as a stall, whatever the election timeout is.
const STALL_MIN: Duration = Duration::from_secs(1);

impl Thread {
    /// All threads, in the order of [`Input::Stuck`](super::Input::Stuck).
    pub const ALL: [Thread; 3] = [Thread::Log, Thread::Apply, Thread::Snapshots];
}

impl fmt::Display for Thread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Thread::Log => "log",
            Thread::Apply => "apply",
            Thread::Snapshots => "snapshot",
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Watchdog {
    sampled_at: Duration,
    /// How long each thread has been stuck.
    stuck_for: [Duration; Thread::ALL.len()],
    /// Which threads were stalled at the latest sample.
    are_stalled: [bool; Thread::ALL.len()],
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Takes a sample of the threads, and reports each stall that begins or ends. Returns the time that counts as
    /// passed since the previous sample.
    pub(super) fn watch_threads(
        &mut self,
        are_stuck: [bool; Thread::ALL.len()],
        out: &mut Output,
    ) -> Duration {
        // A longer gap means that the whole process was paused, which says nothing about one thread. With the cap, a
        // stall takes at least four samples.
        let gap = (self.now - self.watchdog.sampled_at).min(self.stall_limit() / 4);
        self.watchdog.sampled_at = self.now;

        let limit = self.stall_limit() + H::stall_allowance(self.delays.sync);
        for (thread, is_stuck) in Thread::ALL.into_iter().zip(are_stuck) {
            let stuck_for = &mut self.watchdog.stuck_for[thread as usize];
            *stuck_for = if is_stuck { *stuck_for + gap } else { Duration::ZERO };
            let was_stalled = self.watchdog.are_stalled[thread as usize];
            // A slow sync of the log raises the limit, and does not mean that this thread has resumed.
            let stays_stalled = was_stalled && is_stuck && H::only_progress_ends_stall();
            let is_stalled = stays_stalled || H::is_stalled(*stuck_for, limit);
            self.watchdog.are_stalled[thread as usize] = is_stalled;
            if is_stalled != was_stalled {
                out.effects.push(Effect::Stalled(thread, is_stalled));
            }
        }
        gap
    }

    /// For how long a thread on a fast disk may make no progress before it counts as stalled. The longest election
    /// timeout is also how long followers wait for a silent leader.
    fn stall_limit(&self) -> Duration {
        STALL_MIN.max(2 * self.config.timeouts.election)
    }

    /// Whether this member must decline to take over. Otherwise two members could resign to each other without end.
    pub(super) fn is_too_stuck_to_lead(&self) -> bool {
        let Watchdog { stuck_for, are_stalled, .. } = self.watchdog;
        // A slow log is no reason, because this member can win only after that log has synced its vote.
        let would_resign = |thread: Thread| match thread {
            Thread::Log => are_stalled[thread as usize],
            _ => H::is_stalled(stuck_for[thread as usize], self.stall_limit()),
        };
        Thread::ALL.into_iter().any(would_resign)
    }

    /// For how long a thread has made no progress, if that would be a stall on a fast disk.
    pub(super) fn longest_stall(&self) -> Option<Duration> {
        let longest = self.watchdog.stuck_for.into_iter().filter(|time| !time.is_zero()).max();
        longest.filter(|stuck_for| H::is_stalled(*stuck_for, self.stall_limit()))
    }

    /// Whether this leader is stuck for so long that `peer` would serve clearly better.
    pub(super) fn is_outpaced_by(&self, peer: NodeId) -> bool {
        self.longest_stall().is_some_and(|stall| H::is_clearly_faster(self.delay_of(peer), stall))
    }

    /// Whether a proposal could not be answered now, even if it committed.
    pub(super) fn cannot_apply(&self) -> bool {
        let are_stalled = self.watchdog.are_stalled;
        are_stalled[Thread::Log as usize] || are_stalled[Thread::Apply as usize]
    }
}
