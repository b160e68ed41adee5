//! The decisions of a leader that pulls one prefix from one cluster.
//!
//! The batches that arrive during one commit form a round. They are proposed together, so a slow commit does not limit
//! the throughput. If one of them is lost, the later ones are refused,
//! and the stream is opened again at the stored cursor.
//!
//! The *feed* lists a cluster's changed keys in order, for linked clusters to pull.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::message::{Batch, Command, Conflict, Pull, Refusal, Reply};
use super::state::State;
use crate::core::kv::Key;

/// The pause after a failure. It doubles each time that all URLs have failed.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The pause after a batch that is held back.
const HOLD: Duration = Duration::from_secs(1);

/// The size at which no further batch joins a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RoundLimits {
    pub(crate) batches: usize,
    /// The total size of the encoded batches.
    pub(crate) bytes: usize,
}

impl Default for RoundLimits {
    fn default() -> RoundLimits {
        RoundLimits { batches: 256, bytes: 1 << 20 }
    }
}

impl RoundLimits {
    /// Whether a round of this size takes another batch. Every round takes its first one.
    pub(crate) fn admits_more(self, batches: usize, bytes: usize) -> bool {
        batches < self.batches && bytes < self.bytes
    }
}

/// What decides at this member whether a batch is held back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Conditions {
    /// Microseconds since 1970.
    pub(crate) now_micros: u64,
    pub(crate) used_bytes: u64,
    pub(crate) quota_bytes: u64,
}

/// Why a batch is held back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Hold {
    /// Its clock is this far ahead of the member's.
    Ahead(Duration),
    /// It has a value, and the store exceeds its quota by a quarter.
    Quota,
}

impl Conditions {
    /// Why a batch must not be proposed at present, if there is a reason.
    fn reason_to_hold(self, batch: &Batch) -> Option<Hold> {
        // A merge would drag this cluster's stamps along, and a stamp never goes back.
        if batch.is_too_far_ahead(self.now_micros) {
            return Some(Hold::Ahead(Duration::from_micros(batch.clock - self.now_micros)));
        }
        // Merges may exceed the quota by a quarter, so that two clusters that are full can still exchange their
        // deletes. A batch without values needs no space.
        let is_full = self.used_bytes >= self.quota_bytes.saturating_add(self.quota_bytes / 4);
        (is_full && batch.changes.iter().any(|change| change.version.value.is_some())).then_some(Hold::Quota)
    }
}

/// What the driver of a [`Puller`] must do before its next step.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Next {
    /// Connect to [`Puller::url`].
    Connect,
    /// Close the stream, and open one with this request.
    Open(Pull),
    /// Wait for a batch, and pass it to [`Puller::take_round`] with those that have arrived behind it.
    Receive,
    /// Wait for the next reply to the latest round's commands, and pass it to [`Puller::take_reply`].
    AwaitReply,
    /// Report that a batch is merged. If it ends the feed, this has the time at which the other cluster read it.
    Progress(Option<u64>),
    /// Close the stream, and pause. The batch is then pulled again, because the other cluster may remove the cause.
    Hold(Hold, Duration),
    /// Stop, because the link is gone.
    Stop,
}

/// The pause after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Backoff {
    pub(crate) pause: Duration,
    /// Whether all URLs have failed since the last round.
    pub(crate) is_broken: bool,
}

/// Pulls one prefix from one cluster. After an error, or a failed call or proposal, the driver calls [`Puller::fail`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Puller {
    source: u64,
    prefix: Key,
    urls: usize,
    url: usize,
    /// The failures since the last round.
    failures: usize,
    phase: Phase,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Disconnected,
    Connected,
    /// The next batch of the stream must answer this request.
    Streaming(Pull),
    Merging {
        expected: Pull,
        batches: VecDeque<Merging>,
        held: Option<Hold>,
    },
}

/// A batch of the open round whose progress is not reported yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Merging {
    awaits_reply: bool,
    complete_at: Option<u64>,
}

impl Puller {
    /// A puller for the cluster with the id `source`, which has this many URLs. It tries them in turn.
    pub(crate) fn new(source: u64, prefix: Key, urls: usize) -> Puller {
        Puller { source, prefix, urls, url: 0, failures: 0, phase: Phase::Disconnected }
    }

    /// The index of the URL in use. It changes only with a failure.
    pub(crate) fn url(&self) -> usize {
        self.url
    }

    /// Decides what comes next. `state` reads the member's latest view, which is not needed within a round.
    pub(crate) fn step(&mut self, state: impl FnOnce() -> State) -> Result<Next, Refusal> {
        if let Some(next) = self.step_in_round() {
            return Ok(next);
        }
        debug_assert!(!matches!(self.phase, Phase::Merging { .. }), "the view is read only between rounds");

        let state = state();
        match (&self.phase, state.pull(self.source, &self.prefix)) {
            (Phase::Disconnected, _) if self.urls == 0 => Ok(Next::Stop),
            (Phase::Disconnected, _) => {
                // Every batch would be refused, so no connection is worth making.
                if state.space(&self.prefix).is_some_and(|space| space.is_rolled_back) {
                    return Err(Refusal::RolledBack);
                }
                self.phase = Phase::Connected;
                Ok(Next::Connect)
            }
            // The link is gone, or its prefix is not ready for batches.
            (_, None) => Ok(Next::Stop),
            // The stream goes on from the stored cursor, so its next batch can be merged.
            (Phase::Streaming(expected), Some(stored)) if *expected == stored => Ok(Next::Receive),
            // There is no stream, or a merge was lost or partial and left the cursor elsewhere.
            (_, Some(stored)) => {
                self.phase = Phase::Streaming(stored.clone());
                Ok(Next::Open(stored))
            }
        }
    }

    /// The next step of the open round. Returns `None` if there is no round, or if it has ended and the stream goes on.
    fn step_in_round(&mut self) -> Option<Next> {
        let Phase::Merging { expected, batches, held } = &mut self.phase else { return None };
        // Progress is reported in the order of the batches, and for each only after its merge.
        if let Some(batch) = batches.front().copied() {
            if batch.awaits_reply {
                return Some(Next::AwaitReply);
            }
            batches.pop_front();
            return Some(Next::Progress(batch.complete_at));
        }

        // A whole round has passed, so the link works.
        self.failures = 0;
        // The stream has moved past the batch that is held back, so a new one must follow the pause.
        if let Some(reason) = *held {
            self.phase = Phase::Connected;
            return Some(Next::Hold(reason, HOLD));
        }
        self.phase = Phase::Streaming(expected.clone());
        None
    }

    /// Takes consecutive batches, each with the time at which the other cluster read it. Returns the commands to
    /// propose at once and in order. Replies to an earlier round no longer matter.
    pub(crate) fn take_round(
        &mut self,
        round: Vec<(Batch, u64)>,
        state: &State,
        conditions: Conditions,
    ) -> Result<Vec<Command>, Refusal> {
        let Phase::Streaming(mut expected) = mem::replace(&mut self.phase, Phase::Disconnected) else {
            panic!("a round needs a stream, and the end of the previous round")
        };
        let mut commands = Vec::new();
        let mut batches = VecDeque::new();
        let mut held = None;
        for (batch, clock) in round {
            // Each batch of a stream must begin where the one before it has ended.
            if batch.pull != expected {
                return Err(Refusal::Stale);
            }
            expected = batch.next_pull();

            // A batch that is held back also holds back those after it, which could not be merged without it.
            held = held.or_else(|| conditions.reason_to_hold(&batch));
            if held.is_some() {
                continue;
            }

            // A batch without news counts as progress, but takes no log entry.
            let awaits_reply = state.has_news(&batch);
            batches.push_back(Merging { awaits_reply, complete_at: batch.is_complete.then_some(clock) });
            if awaits_reply {
                commands.push(Command::Merge(batch));
            }
        }

        debug_assert_eq!(
            batches.iter().filter(|batch| batch.awaits_reply).count(),
            commands.len(),
            "the round awaits one reply for each command"
        );
        self.phase = Phase::Merging { expected, batches, held };
        Ok(commands)
    }

    /// Takes the reply that [`Next::AwaitReply`] has asked for, and returns the conflicts of its merge.
    pub(crate) fn take_reply(&mut self, reply: Reply) -> Result<Vec<Conflict>, Refusal> {
        let Phase::Merging { batches, .. } = &mut self.phase else { panic!("no round is open") };
        let batch = batches.front_mut().filter(|batch| batch.awaits_reply).expect("a reply is awaited");
        batch.awaits_reply = false;
        match reply {
            Reply::Merged(conflicts) => Ok(conflicts),
            // Pulling again at once would not help, so the link counts as failed.
            Reply::Refused(refusal @ (Refusal::Malformed | Refusal::RolledBack)) => Err(refusal),
            // The cursor has moved, or the link is gone.
            // The rest of the round is dropped, and the next step reads the view.
            _ => {
                batches.clear();
                Ok(Vec::new())
            }
        }
    }

    /// Gives up the connection and the open round. The next step follows the pause, and uses the next URL.
    pub(crate) fn fail(&mut self) -> Backoff {
        assert!(self.urls > 0, "a puller without URLs stops before anything can fail");
        self.phase = Phase::Disconnected;
        self.url = (self.url + 1) % self.urls;
        self.failures += 1;

        // One member may be down while the others work, so only a failure of all URLs lengthens the pause.
        let cycles = u32::try_from(self.failures / self.urls).unwrap_or(u32::MAX);
        Backoff { pause: (BACKOFF_MIN * 2u32.saturating_pow(cycles)).min(BACKOFF_MAX), is_broken: cycles > 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_each_time_that_all_urls_have_failed() {
        let mut puller = Puller::new(1, b"p"[..].into(), 2);
        for (attempt, millis) in [50, 100, 100, 200, 200, 400, 400, 500].into_iter().enumerate() {
            assert_eq!((puller.step(State::default), puller.url()), (Ok(Next::Connect), attempt % 2));
            assert_eq!(
                puller.fail(),
                Backoff { pause: Duration::from_millis(millis), is_broken: attempt > 0 }
            );
        }
        assert_eq!([(); 2].map(|()| puller.step(State::default)), [Ok(Next::Connect), Ok(Next::Stop)]);
    }
}
