//! Checks one step of a replica against its state before the step.
//!
//! | module | what it checks |
//! |---|---|
//! | [`elections`] | campaigns, votes and timers |
//! | [`leading`] | a leader's heartbeats, progress tracking, transfers and limits |
//! | [`requests`] | that every request is answered once |
//! | [`snapshots`] | when snapshots are taken, and how they are received |
//!
//! Checks that need other members or the cluster's history are in the [`Ledger`](super::Ledger).

mod elections;
mod leading;
mod requests;
mod snapshots;

use self::elections::Elections;
use self::leading::Leading;
use self::requests::Requests;
use self::snapshots::Snapshots;
use super::*;

/// The state of a replica before a step (the pre-state), reduced to what the step checks need.
#[derive(Clone, Debug)]
pub struct Before {
    /// The summary of its node.
    pub vitals: Vitals,
    applied: Index,
    /// The timer that is the input.
    fired: Option<Timer>,
    elections: Elections,
    leading: Leading,
    requests: Requests,
    snapshots: Snapshots,
}

/// The message of consensus that an input is.
fn envelope_of<C, A>(input: &Input<C, A>) -> Option<&Envelope<C>> {
    match input {
        Input::Packet(Packet::Raft { envelope, .. }) => Some(envelope),
        _ => None,
    }
}

impl Before {
    /// Returns the pre-state for a replica's start. It has no pending requests and counts as not having led.
    #[must_use]
    pub fn started<C: Command, A: Clone + Eq + Ord, R: replica::Rules>(replica: &Replica<C, A, R>) -> Before {
        let node = replica.node();
        Before {
            vitals: Vitals { leads: None, ..Vitals::of(node) },
            applied: node.applied_index(),
            fired: None,
            elections: Elections::default(),
            leading: Leading::default(),
            requests: Requests::default(),
            snapshots: Snapshots::default(),
        }
    }

    /// Captures the pre-state of a replica that is about to receive `input`.
    #[must_use]
    pub fn of<C: Command, A: Clone + Eq + Ord, R: replica::Rules>(
        replica: &Replica<C, A, R>,
        input: &Input<C, A>,
    ) -> Before {
        let node = replica.node();
        Before {
            vitals: Vitals::of(node),
            applied: node.applied_index(),
            fired: match input {
                Input::Timeout(timer) => Some(*timer),
                _ => None,
            },
            elections: Elections::of(node, input),
            leading: Leading::of(node, input),
            requests: Requests::of(replica, input),
            snapshots: Snapshots::of(replica, input),
        }
    }

    /// Checks the step that led from this pre-state to `replica` and produced `effects`.
    ///
    /// # Errors
    /// The first violation.
    pub fn judge<C: Command, A: Clone + Eq + Ord, R: replica::Rules>(
        &self,
        replica: &Replica<C, A, R>,
        effects: &Effects<C, A>,
    ) -> Verdict {
        let node = replica.node();
        let sent = &effects.messages;
        self.judge_elections(node, sent)?;
        self.judge_leading(node, sent)?;
        self.judge_timers(node, effects.set, effects.cancelled)?;
        self.judge_requests(replica, effects)?;
        self.judge_snapshots(replica, effects)?;
        self.judge_announcement(node, effects.leadership)
    }
}
