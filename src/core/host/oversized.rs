//! Refuses a command whose entry would not fit into a packet.
//!
//! Every proposal of a client, a procedure or a chore passes this check, and so does every forward. The refusal is
//! [`Refusal::InvalidProposal`], which every release can decode and none retries.

use crate::core::codec::limits::ENTRY_BYTES_MAX;
use crate::core::raft::Refusal;
use crate::core::replica::Failure;

/// The failure of a command that is too large.
pub(crate) const OVERSIZED: Failure = Failure::Refused(Refusal::InvalidProposal);

/// A sole member refuses such a command too, because a member that joins later needs its log.
pub(super) fn is_oversized(command: &[u8]) -> bool {
    command.len() > ENTRY_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;
    use core::time::Duration;

    use super::*;
    use crate::core::host::metadata::{Metadata, Roster};
    use crate::core::host::{Config, Effect, Host, Input, Output, Packet, Request, Timeouts};
    use crate::core::raft::{Configuration, Durable, Limits, NodeId, RequestId};
    use crate::core::replica::{Forward, Replica, SnapshotPolicy};

    const LEADER: NodeId = NodeId(1);
    const FOLLOWER: NodeId = NodeId(2);

    #[derive(Debug, PartialEq)]
    enum Seen {
        Logged,
        Forwarded,
        Failed(Failure),
    }

    fn start(id: NodeId) -> Host {
        let genesis = Durable::genesis(LEADER, Configuration::of_voters([LEADER, FOLLOWER]));
        let (replica, effects) =
            Replica::bootstrap(id, Limits::default(), SnapshotPolicy::default(), &genesis);
        let config = Config::new(Timeouts::default(), 1, 7, Metadata::default());
        Host::start(Duration::ZERO, config, replica, effects, Roster::default(), &mut Output::default())
    }

    fn step(host: &mut Host, input: Input) -> Vec<Seen> {
        let seen = |effect| match effect {
            Effect::Write(write) if !write.entries.is_empty() => Some(Seen::Logged),
            Effect::Send(Packet::Forward { forward: Forward::Propose { .. }, .. }) => Some(Seen::Forwarded),
            Effect::Send(Packet::Forward { forward: Forward::Answer { outcome, .. }, .. }) => {
                outcome.err().map(Seen::Failed)
            }
            Effect::Reply(_, outcome) => outcome.err().map(Seen::Failed),
            _ => None,
        };
        host.step(Duration::ZERO, input).into_iter().filter_map(seen).collect()
    }

    #[test]
    fn no_member_passes_on_an_oversized_proposal() {
        for (id, accepted) in [(LEADER, Seen::Logged), (FOLLOWER, Seen::Forwarded)] {
            let mut host = start(id);
            let mut propose = |ticket, bytes| {
                let request = Request::Propose(vec![0; bytes].into());
                step(&mut host, Input::Requests(vec![(ticket, request)]))
            };
            assert_eq!(propose(1, ENTRY_BYTES_MAX + 1), [Seen::Failed(OVERSIZED)]);
            assert_eq!(propose(2, ENTRY_BYTES_MAX), [accepted]);
        }
    }

    /// A follower of an earlier release checks nothing, and a forward can hold more than an append.
    #[test]
    fn a_leader_refuses_an_oversized_forward_and_no_other() {
        let mut host = start(LEADER);
        let term = host.node().term();
        let mut forward = |request, bytes| {
            let forward =
                Forward::Propose { request: RequestId(request), term, command: vec![0; bytes].into() };
            step(&mut host, Input::Packet(Packet::Forward { from: FOLLOWER, to: LEADER, forward }))
        };
        assert_eq!(forward(1, ENTRY_BYTES_MAX + 1), [Seen::Failed(OVERSIZED)]);
        assert_eq!(forward(3, ENTRY_BYTES_MAX + 1), [Seen::Failed(OVERSIZED)]);
        assert_eq!(forward(2, ENTRY_BYTES_MAX), [Seen::Logged]);
    }
}
