//! Finds acknowledgements that need not be sent.
//!
//! One sync at a follower often releases many, and the leader would commit and apply once for each. To the protocol, an
//! omitted one is a lost packet, which the models cover.

use crate::host::{Effect, Packet};
use crate::raft::{Index, Message, NodeId, Term};

/// Whether `effect` is an acknowledgement that `next` implies.
pub(super) fn is_superseded(effect: &Effect, next: &Effect) -> bool {
    let both = acknowledgement(effect).zip(acknowledgement(next));
    both.is_some_and(|((leader, matched), (next_leader, next))| leader == next_leader && matched <= next)
}

fn acknowledgement(effect: &Effect) -> Option<((NodeId, Term), Index)> {
    let Effect::Send(Packet::Raft { envelope, .. }) = effect else { return None };
    let Message::AppendAccepted { matched } = envelope.message else { return None };
    Some(((envelope.to, envelope.term), matched))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Envelope;

    #[test]
    fn only_a_later_acknowledgement_to_the_same_leader_supersedes_one() {
        let send = |to, term, message| {
            let envelope = Envelope { from: NodeId(0), to: NodeId(to), term: Term(term), message };
            Effect::Send(Packet::Raft { envelope, chunk: None })
        };
        let accepted = |to, term, index| send(to, term, Message::AppendAccepted { matched: Index(index) });
        assert!(is_superseded(&accepted(1, 1, 5), &accepted(1, 1, 6)));
        let heartbeat = send(1, 1, Message::HeartbeatResponse { round: 9 });
        for next in [accepted(1, 1, 4), accepted(2, 1, 6), accepted(1, 2, 6), heartbeat] {
            assert!(!is_superseded(&accepted(1, 1, 5), &next), "{next:?}");
        }
    }
}
