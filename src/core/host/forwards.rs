//! Flow control for the writes that a follower forwards to its leader.
//!
//! Each forward and each answer is one packet, which a full queue would drop. So a follower keeps no more forwards in
//! flight than the transport can queue. Further writes wait in their [windows](super::windows).
//!
//! A broken connection loses packets too. The follower then sends its forwards again, and the leader ignores those that
//! it has seen. A lost answer cannot be repeated, so a forward that stays unanswered for an election timeout is given
//! up.
//!
//! A follower answers a write once it has applied the entry, so that its client reads its own writes. A renewal changes
//! no key, and a late answer loses its lease. So a follower that lags answers a renewal on its leader's word.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use super::{Host, Output, Packet, ReplicaInput, Reply, Rules};
use crate::core::raft::RequestId;
use crate::core::replica::{self, Forward};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Forwards {
    /// The attempts that went to the leader of the current term and have no outcome.
    pub(super) in_flight: BTreeSet<RequestId>,
    /// The last attempt before a reconnection, and when it and the earlier ones are given up.
    pub(super) doubted: Option<(RequestId, Duration)>,
    /// The renewals that the leader has applied and this member has not, each with the time at which it is answered.
    pub(super) renewed: BTreeMap<RequestId, (Duration, Reply)>,
}

impl Forwards {
    pub(super) fn deadline(&self) -> Option<Duration> {
        let doubted = self.doubted.map(|(_, until)| until);
        if self.renewed.is_empty() {
            return doubted;
        }
        self.renewed.values().map(|(at, _)| *at).chain(doubted).min()
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Keeps the leader's answer if it is for a renewal.
    pub(super) fn note_renewal(&mut self, packet: &Packet) {
        if let Packet::Forward { forward: Forward::Answer { request, outcome: Ok((id, response)) }, .. } =
            packet
            && self.requests.is_renewal(*request)
            && H::answers_renewal_unapplied()
        {
            // A healthy member applies the entry much sooner, and then checks the client against all earlier entries.
            let at = self.now + self.config.timeouts.election / 4;
            let renewed = &mut self.requests.forwards.renewed;
            renewed.entry(*request).or_insert_with(|| (at, Reply::Applied(*id, response.clone())));
        }
    }

    /// Answers the renewals that have waited long enough for this member's store.
    pub(super) fn answer_renewals(&mut self, out: &mut Output) {
        let now = self.now;
        while let Some((request, (_, reply))) =
            { self.requests.forwards.renewed.extract_if(.., |_, (at, _)| *at <= now).next() }
        {
            self.take_outcome(request, Ok(reply), out);
            // The attempt has ended, so the replica's answer to the cancellation is ignored.
            self.step_replica(ReplicaInput::Cancel(request), out);
        }
    }
}
