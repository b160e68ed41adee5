//! The client workload: which operations clients send, to which members, and when they time out and retry.

use alloc::vec::Vec;

use super::action::{Action, ClientNumber};
use super::client::Session;
use super::coverage::Fault;
use super::events::Event;
use super::plan::ELECTION_TIMEOUT_MS;
use super::schedule::{PROBES, Phase, Schedule};
use super::system::System;
use crate::core::kv;
use crate::core::raft::{Bytes, Node, NodeId};
use crate::sim::cluster::Policies;
use crate::sim::history::{Call, Step};

impl Schedule {
    /// Lets an idle client start its next operation, or retry its pending one.
    pub(super) fn run_client<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        number: ClientNumber,
    ) {
        let client = system.client(number);
        let has_only_stale_attempts = client.current.is_none() && !client.stale_attempts.is_empty();
        if has_only_stale_attempts && !self.random.chance(self.load.hedging) {
            self.act(system, Action::GiveUp { client: number });
        }

        if self.phase != Phase::Faults && system.stable_leader().is_none() {
            // Clients do not time out during recovery, so they wait for a stable leader. A request that is forwarded to
            // a deposed leader may never be answered.
            return self.after(ELECTION_TIMEOUT_MS / 4, Event::ClientReady(number));
        }

        let Some(action) = self.next_request(system, number) else { return };
        if let Some(until_ms) = action.named_members().iter().find_map(|at| self.pause_end_ms(*at)) {
            // A paused member accepts no request. The client picks a member again when the pause ends or its timeout
            // expires.
            let timeout_ms = self.sample(self.load.timeout_ms);
            return self.after(timeout_ms.min(until_ms - self.now_ms), Event::ClientReady(number));
        }
        self.act(system, action);

        if self.phase == Phase::Faults && self.random.chance(self.nemesis.fail_busy_leader) {
            let delay_ms = self.random.between(0, 2 * self.profile.latency_ms.1);
            self.after(delay_ms, Event::FailLeader);
        }
        if let Some(current) = &system.client(number).current
            && self.phase == Phase::Faults
        {
            let operation = current.number;
            let timeout_ms = self.sample(self.load.timeout_ms);
            self.after(timeout_ms, Event::ClientTimeout { client: number, operation });
        }
    }

    /// Chooses a client's next request. Returns `None` if it has to wait, or if the recovery phase needs no more.
    fn next_request<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        number: ClientNumber,
    ) -> Option<Action> {
        let client = system.client(number);
        if let Some(current) = &client.current {
            if !current.attempts.is_empty() || !current.may_retry() {
                return None;
            }
            system.coverage.fault(Fault::ClientRetry);
            let at = self.choose_member(system, number);
            return Some(Action::Retry { client: number, at });
        }

        // The system can only become quiescent if the clients stop.
        if let Phase::Recovery { answered_before, .. } = self.phase
            && system.work().answered >= answered_before + PROBES
        {
            return None;
        }

        let wants_session = client.session == Session::None && self.random.chance(self.load.sessions);
        let at = self.choose_member(system, number);
        if wants_session && self.phase == Phase::Faults {
            Some(Action::OpenSession { client: number, at })
        } else {
            Some(Action::Call { client: number, at, call: self.sample_call() })
        }
    }

    /// Handles a client's timeout, if the operation is still waiting for a response. The client exits, or it retries
    /// where that is safe, with or without cancelling its earlier attempts.
    pub(super) fn time_out<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        number: ClientNumber,
        operation: u64,
    ) {
        let is_waiting = |system: &System<P, K>| {
            let current = system.client(number).current.as_ref();
            current.is_some_and(|current| current.number == operation && !current.attempts.is_empty())
        };
        if !is_waiting(system) {
            return;
        }

        if self.random.chance(self.load.exits) && self.phase == Phase::Faults {
            system.coverage.fault(Fault::ClientEnd);
            self.act(system, Action::Replace { client: number });
            return;
        }
        if !self.random.chance(self.load.hedging) {
            system.coverage.fault(Fault::ClientTimeout);
            self.act(system, Action::GiveUp { client: number });
        }

        let may_retry = |system: &System<P, K>| {
            let current = system.client(number).current.as_ref();
            current.is_some_and(|current| current.number == operation && current.may_retry())
        };
        let at = self.choose_member(system, number);
        if may_retry(system) && self.pause_end_ms(at).is_none() {
            system.coverage.fault(Fault::ClientRetry);
            self.act(system, Action::Retry { client: number, at });
        }

        if is_waiting(system) {
            let timeout_ms = self.sample(self.load.timeout_ms);
            self.after(timeout_ms, Event::ClientTimeout { client: number, operation });
        }
    }

    /// Picks the member for a client's next request. In a fault phase this is the leader or a random member, which may
    /// be down. During recovery it is the leader or one of its followers, all of which must answer.
    fn choose_member<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        number: ClientNumber,
    ) -> NodeId {
        let preferred: Vec<NodeId> = if self.phase == Phase::Faults {
            let prefers_leader = self.random.chance(self.load.to_leader);
            system.cluster().leader().into_iter().filter(|_| prefers_leader).collect()
        } else {
            system.stable_leader().map(|leader| followers(system, leader)).unwrap_or_default()
        };
        let chosen = if preferred.is_empty() {
            let ids: Vec<NodeId> = system.cluster().members().keys().copied().collect();
            *self.random.pick(&ids)
        } else {
            *self.random.pick(&preferred)
        };

        if self.last_member.insert(number, chosen).is_some_and(|before| before != chosen) {
            system.coverage.fault(Fault::ClientSwitch);
        }
        chosen
    }

    // --- operations ----------------------------------------------------------------------------

    /// Generates a random operation. Each put writes a value that is unique in the run.
    fn sample_call(&mut self) -> Call {
        let key = |number: u64| Bytes::from([b'a' + number as u8].as_slice());
        let keys = self.load.keys;
        let one = self.random.below(keys);
        let other = self.random.below(keys);
        let reads = if self.phase == Phase::Faults { self.load.reads } else { 500 };
        if self.random.chance(reads) {
            let all = self.random.chance(300);
            return Call::Read(if all { (0..keys).map(key).collect() } else { Vec::from([key(one)]) });
        }

        self.values += 1;
        let value = |number: u64| Bytes::from(alloc::format!("v{number}").as_bytes());
        let new = value(self.values);
        // Compare with a recently written value or with absence, so that some comparisons hold.
        let expected = self.values.saturating_sub(self.random.between(1, 4));
        let expected = (expected > 0 && self.random.chance(700)).then(|| value(expected));
        let write = |compares, then, otherwise| Call::Write { compares, then, otherwise };
        if !self.random.chance(self.load.transactions) {
            let step =
                if self.random.chance(200) { Step::Delete(key(one)) } else { Step::Put(key(one), new) };
            return write(Vec::new(), Vec::from([step]), Vec::new());
        }

        let put = Step::Put(key(one), new);
        if one == other {
            return write(
                Vec::from([(key(one), expected)]),
                Vec::from([put]),
                Vec::from([Step::Get(key(one))]),
            );
        }

        self.values += 1;
        let then = match self.random.below(3) {
            0 => Vec::from([put, Step::Put(key(other), value(self.values))]),
            1 => Vec::from([put, Step::Get(key(other))]),
            _ => Vec::from([put, Step::Delete(key(other))]),
        };
        let compares = if self.random.chance(500) { Vec::from([(key(other), expected)]) } else { Vec::new() };
        write(compares, then, Vec::from([Step::Get(key(one)), Step::Get(key(other))]))
    }
}

/// The leader, and the members of its configuration that follow it in its current term.
fn followers<P: Policies, K: kv::Rules>(
    system: &System<P, K>,
    leader: &Node<Bytes, P::Rules>,
) -> Vec<NodeId> {
    let is_following = |node: &&Node<Bytes, P::Rules>| {
        node.leader() == Some(leader.id())
            && node.term() == leader.term()
            && (node.id() == leader.id() || leader.configuration().contains(node.id()))
    };
    system.cluster().nodes().filter(is_following).map(Node::id).collect()
}
