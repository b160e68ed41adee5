//! Notices a worker thread that makes no progress, for example on a hung disk.
//!
//! A leader needs no disk to send heartbeats, so Raft alone would keep it in office. A member with a stalled worker
//! resigns, declines to take over, and reports the stall. While its log or store is stalled it also holds back new
//! proposals, so that they fail without effect instead of with an unknown outcome.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use core::fmt;
use core::time::Duration;

use super::{Effect, Host, Output, Rules, Thread};
use crate::replica;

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
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Takes a sample of the threads, and reports each stall that begins or ends.
    pub(super) fn watch_threads(&mut self, are_stuck: [bool; Thread::ALL.len()], out: &mut Output) {
        // A longer gap means that the whole process was paused, which says nothing about one thread. With the cap, a
        // stall takes at least four samples.
        let gap = (self.now - self.watchdog.sampled_at).min(self.stall_limit() / 4);
        self.watchdog.sampled_at = self.now;

        for (thread, is_stuck) in Thread::ALL.into_iter().zip(are_stuck) {
            let was_stalled = self.is_stalled(thread);
            let stuck_for = &mut self.watchdog.stuck_for[thread as usize];
            *stuck_for = if is_stuck { *stuck_for + gap } else { Duration::ZERO };
            if self.is_stalled(thread) != was_stalled {
                out.effects.push(Effect::Stalled(thread, !was_stalled));
            }
        }
    }

    /// For how long a thread may make no progress before it counts as stalled. The longest election timeout is also
    /// how long followers wait for a silent leader.
    fn stall_limit(&self) -> Duration {
        STALL_MIN.max(2 * self.config.timeouts.election)
    }

    fn is_stalled(&self, thread: Thread) -> bool {
        H::is_stalled(self.watchdog.stuck_for[thread as usize], self.stall_limit())
    }

    /// How long the longest stall has lasted, if there is one.
    pub(super) fn longest_stall(&self) -> Option<Duration> {
        let stalled = Thread::ALL.into_iter().filter(|thread| self.is_stalled(*thread));
        stalled.map(|thread| self.watchdog.stuck_for[thread as usize]).max()
    }

    /// Whether a proposal could not be answered now, even if it committed.
    pub(super) fn cannot_apply(&self) -> bool {
        self.is_stalled(Thread::Log) || self.is_stalled(Thread::Apply)
    }
}
