//! One step of a replica, judged by what it was before.
//!
//! Each subject keeps a few words from before the step, and has the rules that read them:
//!
//! | module | what it judges |
//! |---|---|
//! | [`elections`] | who may campaign, whom a member supports, and its timers |
//! | [`leading`] | what a leader owes its followers, and what it may take, keep and send |
//! | [`requests`] | that whoever waits is answered once |
//! | [`snapshots`] | when one is taken, and what becomes of one that arrives |
//!
//! Left out: what needs the other members or the past of the cluster, which is the [`Ledger`](super::Ledger)'s.

mod elections;
mod leading;
mod requests;
mod snapshots;

use self::elections::Elections;
use self::leading::Leading;
use self::requests::Requests;
use self::snapshots::Snapshots;
use super::*;

/// A replica before it takes an input: what its step is judged against.
#[derive(Clone, Debug)]
pub struct Before {
    /// Its node.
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
    /// A replica that has just started: nobody waits, and whatever it leads it leads from now on.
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

    /// A replica that is about to take `input`.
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

    /// Judges the step.
    ///
    /// # Errors
    /// The first rule that it breaks.
    pub fn judge<C: Command, A: Clone + Eq + Ord, R: replica::Rules>(
        &self,
        replica: &Replica<C, A, R>,
        effects: &Effects<C, A>,
    ) -> Verdict {
        let (node, sent) = (replica.node(), &effects.messages);
        self.judge_elections(node, sent)?;
        self.judge_leading(node, sent)?;
        self.judge_timers(node, effects.set, effects.cancelled)?;
        self.judge_requests(replica, effects)?;
        self.judge_snapshots(replica, effects)?;
        self.judge_announcement(node, effects.leadership)
    }
}
