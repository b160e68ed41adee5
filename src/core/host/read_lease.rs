//! Lets a leader answer linearizable reads without a round trip, under a lease that is a log entry (decision 0033).
//!
//! ```text
//! leader      proposes ──── applies ═══ reads locally ═══╡ Δ(1 − ρ) after the proposal
//! successor        receives ──────── commits nothing ─────────╡ Δ(1 + ρ) after the receipt
//! ```
//!
//! A lease is used only once it is committed, so every later leader has received it, and did so after its proposal. If
//! no clock's rate is off by more than ρ, nothing commits elsewhere while the lease is used. The holder's commit index
//! is then the cluster's.
//!
//! [`Holder`] is the first line and [`Successor`] the second. The successor only delays acknowledgements and receipts,
//! as a slow network or disk may, so writes are safe under any clock.
//!
//! A *chore* is work that a leader does by itself, without a client's request.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;
use core::mem::take;
use core::time::Duration;

use super::requests::Key;
use super::{Host, Output, Packet, ReplicaInput, Reply, Rules};
use crate::core::codec::to_bytes;
use crate::core::machine::{Command, READ_LEASE_MAX, read_lease_command};
use crate::core::raft::{Bytes, Entry, Envelope, Index, Message, NodeId, Payload, Term};
use crate::core::replica::{self, Request};

/// The leader goes on renewing for this many lease durations after a read.
const IDLE_LEASES: u32 = 10;

/// The most leases that wait to be applied. An earlier one would have expired by then.
const PROPOSED_MAX: usize = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ReadLease {
    holder: Holder,
    successor: Successor,
    /// The reads that arrived under a lease, each with the commit index of that moment. They outlive the lease.
    reads: VecDeque<(Index, Key)>,
}

/// The leases of the term that this member leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Holder {
    /// The end of the applied leases, unless it has passed.
    valid_until: Option<Duration>,
    proposed: VecDeque<Proposed>,
    /// When the next lease is due, if the log holds one that is not released.
    renew_at: Option<Duration>,
    wanted_until: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Proposed {
    index: Index,
    at: Duration,
    duration: Duration,
}

/// The leases that other members may hold, and the inputs that wait for their end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Successor {
    /// When the leases of each term end. `None` stands for those before a restart or in a snapshot.
    expiries: BTreeMap<Option<Term>, Duration>,
    /// While this member leads and has yet to load its snapshot: when any lease in that has ended. Without this bound,
    /// a leader whose store hangs could not resign.
    loading_until: Option<Duration>,
    /// The highest acknowledgement of each follower.
    acknowledgements: BTreeMap<NodeId, (Term, Index)>,
    receipts: u32,
}

impl ReadLease {
    /// Notes the leases and releases among entries that another leader appended.
    pub(super) fn receive<'a, H: Rules>(
        &mut self,
        now: Duration,
        entries: impl Iterator<Item = &'a Entry<Bytes>>,
    ) {
        for entry in entries {
            let Payload::Command(command) = &entry.payload else { continue };
            match read_lease_command(command) {
                Some(Command::ReadLease { term, millis }) => {
                    self.await_lease::<H>(Some(term), now, Duration::from_millis(millis.into()));
                }
                // The holder stopped using its lease before it logged the release.
                Some(Command::ReleaseReadLease(term)) => {
                    self.successor.expiries.remove(&Some(term));
                }
                _ => {}
            }
        }
    }

    /// The store was opened or replaced. Its entries may include a lease of up to `longest`.
    pub(super) fn receive_store<H: Rules>(&mut self, now: Duration, longest: Duration) {
        // This member does not know when it received those entries, so it assumes the worst: just now.
        if !longest.is_zero() && H::store_counts_as_read_lease() {
            self.await_lease::<H>(None, now, longest);
        }
    }

    /// Notes a lease that another member may hold from `now` on. The wait has a margin, because this clock may be fast.
    fn await_lease<H: Rules>(&mut self, term: Option<Term>, now: Duration, duration: Duration) {
        let expiry = self.successor.expiries.entry(term).or_default();
        *expiry = (*expiry).max(now + H::read_lease_wait(duration));
    }

    /// Forgets the leases that have ended. Each step begins with this.
    pub(super) fn expire<H: Rules>(&mut self, now: Duration, previous_step: Duration) {
        self.holder.valid_until.take_if(|until| *until <= H::read_lease_clock(now, previous_step));
        self.successor.expiries.retain(|_, expiry| now < *expiry);
    }

    /// Ends the use of all leases that this member has proposed.
    pub(super) fn forget_own(&mut self) {
        self.holder = Holder::default();
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// When the lease must be renewed, or when a new leader may make its first commit.
    pub(super) fn read_lease_deadline(&self) -> Option<Duration> {
        let ReadLease { holder, successor, .. } = &self.read_lease;
        let renewal = holder.renew_at.filter(|at| self.now < *at && *at < holder.wanted_until);
        let expiry = successor.expiries.values().max().filter(|_| self.node().is_leader());
        renewal.into_iter().chain(expiry.copied()).min()
    }

    /// Whether this member leads and must not make its first commit yet.
    fn awaits_read_leases(&self) -> bool {
        let node = self.node();
        let successor = &self.read_lease.successor;
        let is_loading = successor.loading_until.is_some_and(|until| self.now < until);
        if successor.expiries.is_empty() && !is_loading {
            return false;
        }
        // A leader that has committed in its term has waited already.
        node.is_leader() && node.log().term_at(node.commit_index()) != Some(node.term())
    }

    /// A leader that has yet to load its snapshot does not know the leases in it, and assumes the longest that is
    /// allowed.
    fn follow_snapshot_load(&mut self) {
        let node = self.replica.node();
        let until = &mut self.read_lease.successor.loading_until;
        let is_loading = node.is_leader() && node.applied_index() < node.log().snapshot().last.index;
        *until = (is_loading && H::unloaded_snapshot_may_hold_lease())
            .then(|| until.unwrap_or(self.now + H::read_lease_wait(READ_LEASE_MAX)));
    }

    /// Keeps an input that could advance the commit index too early. Returns whether it did.
    pub(super) fn holds_back(&mut self, input: &ReplicaInput) -> bool {
        if !self.awaits_read_leases() {
            return false;
        }
        let node = self.replica.node();
        let successor = &mut self.read_lease.successor;
        match *input {
            // The leader's own disk counts towards the quorum. Receipts are counts, so they add up.
            ReplicaInput::Persisted(count) => successor.receipts += count,
            // Only an entry of the leader's own term commits anything, so followers can catch up meanwhile.
            ReplicaInput::Packet(Packet::Raft {
                envelope: Envelope { from, term, message: Message::AppendAccepted { matched }, .. },
                ..
            }) if term == node.term() && node.log().term_at(matched) == Some(term) => {
                let highest = successor.acknowledgements.entry(from).or_default();
                *highest = (*highest).max((term, matched));
            }
            _ => return false,
        }
        true
    }

    /// Takes a read if the lease covers it. Returns whether it did.
    pub(super) fn read_under_lease(&mut self, key: Key) -> bool {
        let duration = self.steward.settings.read_lease;
        let node = self.replica.node();
        if duration.is_zero() || !node.is_leader() {
            return false;
        }
        let ReadLease { holder, reads, .. } = &mut self.read_lease;
        // Even a read that finds no lease asks for one, for the reads that follow.
        holder.wanted_until = self.now + IDLE_LEASES * duration;
        if holder.valid_until.is_none() {
            return false;
        }

        // The read waits for the commit index, because a follower may have applied more than this leader.
        let index = H::lease_read_index(node.commit_index(), node.applied_index());
        reads.push_back((index, key));
        true
    }

    /// Passes on the inputs whose wait is over, answers reads, and renews the lease.
    pub(super) fn follow_read_lease(&mut self, out: &mut Output) {
        self.follow_snapshot_load();
        if !self.awaits_read_leases() {
            self.pass_held_inputs(out);
        }

        // A lease is used only once it is committed, because only then does every successor have it.
        let now = self.now;
        let applied = self.replica.node().applied_index();
        let holder = &mut self.read_lease.holder;
        while let Some(lease) = holder.proposed.pop_front_if(|lease| lease.index <= applied) {
            // It counts from its proposal, because a successor may have received it right then.
            let until = H::read_lease_start(lease.at, now) + H::read_lease_use(lease.duration);
            holder.valid_until = holder.valid_until.max((now < until).then_some(until));
        }

        while let Some((_, key)) = self.read_lease.reads.pop_front_if(|(index, _)| *index <= applied) {
            self.conclude_read(key, Ok(Reply::Done), true, out);
        }
        self.renew_read_lease(out);
    }

    /// Passes on what [`holds_back`](Host::holds_back) has kept. To the replica, the disk and the network were slow.
    fn pass_held_inputs(&mut self, out: &mut Output) {
        if let count @ 1.. = take(&mut self.read_lease.successor.receipts) {
            self.step_replica(ReplicaInput::Persisted(count), out);
        }
        for (from, (term, matched)) in take(&mut self.read_lease.successor.acknowledgements) {
            let envelope =
                Envelope { from, to: self.node().id(), term, message: Message::AppendAccepted { matched } };
            self.step_replica(ReplicaInput::Packet(Packet::Raft { envelope, chunk: None }), out);
        }
    }

    /// Proposes a lease if reads want one and half of the previous one has passed.
    fn renew_read_lease(&mut self, out: &mut Output) {
        let now = self.now;
        let duration = self.steward.settings.read_lease;
        let holder = &self.read_lease.holder;
        // A leader without reads appends no leases.
        if duration.is_zero() || holder.wanted_until <= now {
            return;
        }
        if holder.renew_at.is_some_and(|at| now < at) || holder.proposed.len() >= PROPOSED_MAX {
            return;
        }
        // A leader that is about to resign would only make its successor wait.
        if !self.may_do_chores() || self.is_unfit_to_lead() {
            return;
        }

        let lease = Command::ReadLease { term: self.node().term(), millis: duration.as_millis() as u32 };
        if let Some(index) = self.append_at_once(&lease, out) {
            let holder = &mut self.read_lease.holder;
            holder.proposed.push_back(Proposed { index, at: now, duration });
            // Renewing at half time leaves the rest of this lease for the next one to commit.
            holder.renew_at = Some(now + duration / 2);
        }
    }

    /// Gives up the lease before a transfer. If the release cannot be logged, the successor waits as after a crash.
    pub(super) fn release_read_lease(&mut self, out: &mut Output) {
        if self.read_lease.holder.renew_at.is_some() && self.ids.is_available::<H>() {
            // Lease reads stop first, because a successor that has the release commits without waiting.
            if H::release_stops_lease_reads() {
                self.read_lease.forget_own();
            }
            self.append_at_once(&Command::ReleaseReadLease(self.node().term()), out);
        }
    }

    /// Appends a command to this leader's log now or never. A request would be retried, and might then be reordered.
    fn append_at_once(&mut self, command: &Command, out: &mut Output) -> Option<Index> {
        debug_assert!(self.node().is_leader(), "only a leader holds or renews a read lease");
        let command = Bytes::from(to_bytes(command));
        let index = self.node().log().last().index.next();
        // The replica refuses proposals during a transfer. Like any proposal, this one also needs space and an id.
        if self.node().transferee().is_some()
            || self.lacks_space_for(&command)
            || !self.ids.is_available::<H>()
        {
            return None;
        }

        let request = Request::Propose(vec![(self.ids.issue(), command)]);
        self.step_replica(ReplicaInput::Request(request), out);
        // The replica may have refused the proposal, so only its log tells.
        (self.node().log().last().index == index).then_some(index)
    }
}
