//! The state of a simulation: a cluster, its clients and the checkers. It executes [`Action`]s and checks
//! each one. Randomness and timing belong to the schedule.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::action::{Action, ClientNumber};
use super::client::Client;
use super::coverage::{Coverage, CoveragePoint};
use super::coverage_points::PreState;
use super::oracle::Oracle;
use super::requests::Attempt;
use crate::core::kv::{self, BTreeEngine, Store};
use crate::core::raft::invariants::{self, Invariant, Violation};
use crate::core::raft::{Bytes, EntryId, Index, MemberChange, Node, NodeId, RequestId, Timer};
use crate::core::replica::SnapshotPolicy;
use crate::sim::cluster::links::Link;
use crate::sim::cluster::{Cluster, Options, Policies, Worker};
use crate::sim::history::Operation;
use crate::sim::linearizable::{self, Start, Verdict};

/// A member's store, with the rules `K`.
pub type StoreOf<K> = Store<BTreeEngine, K>;

/// The interval between checks of the size bounds below.
const STEPS_PER_SIZE_CHECK: u64 = 256;
/// The bound on the messages in flight on all links together.
const MESSAGES_MAX: usize = 5_000;
/// The bound on one disk's unsynced writes.
const WRITES_MAX: usize = 2_000;
/// The allowance for forwarded requests in the bound on one replica's pending requests. The rest of that bound is twice
/// the limit on unapplied entries: once for the current term, and once for an earlier one.
const FORWARDED_REQUESTS_MAX: usize = 100;
/// The bound on the ledger, which keeps an entry until the slowest member has compacted it.
const ENTRIES_MAX: usize = 20_000;
/// A log may hold this many snapshot intervals, plus the retained entries and [`LOG_ENTRIES_SLACK`].
const LOG_SNAPSHOTS_MAX: u64 = 8;
const LOG_ENTRIES_SLACK: u64 = 2_000;
/// The step limit of the linearizability search for one key.
const CHECK_STEPS_MAX: u64 = 1_000_000;
/// The limit on unanswered operator requests. Beyond it, the oldest is cancelled.
pub(super) const OPERATOR_REQUESTS_MAX: usize = 4;

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The name of an invariant, or one of `liveness`, `no_fault`, `bounded` and `no_panic`.
    pub name: &'static str,
    /// A description of the violation.
    pub detail: String,
    /// The number of steps taken when it was detected.
    pub step: u64,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} violated at step {}: {}", self.name, self.step, self.detail)
    }
}

impl core::error::Error for Failure {}

/// Counts of client operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// The reads and writes that clients started.
    pub operations: u64,
    /// The operations whose outcome the client learned.
    pub answered: u64,
    /// The reads among the answered operations.
    pub reads: u64,
    /// The rounds whose history passed the revision check, but for which the linearizability search reached its step
    /// limit.
    pub undecided: u64,
}

/// The simulated system: a cluster, its clients and the checkers.
pub struct System<P: Policies, K: kv::Rules> {
    pub(super) cluster: Cluster<StoreOf<K>, P>,
    pub(super) oracle: Oracle,
    pub(super) clients: Vec<Client>,
    pub(super) attempts: BTreeMap<RequestId, Attempt>,
    pub(super) operator_requests: VecDeque<(RequestId, NodeId)>,
    /// The clients that became ready to act, because their operation ended or an attempt failed.
    pub(super) idle_clients: Vec<ClientNumber>,
    pub(super) history: Vec<Operation>,
    /// The store's state at the start of `history`.
    start: Start,
    /// The logical clock that timestamps calls and returns.
    pub(super) ticks: u64,
    /// The number of the latest operation, which ties attempts to it. Unlike the statistic [`Work::operations`], it
    /// also counts the opening of sessions. It is not reset between rounds.
    pub(super) last_operation: u64,
    snapshots: SnapshotPolicy,
    unapplied_entries_max: u64,
    /// The applied entry at which each member's store was last compared with the oracle.
    compared: BTreeMap<NodeId, EntryId>,
    pub(super) coverage: Coverage,
    pub(super) work: Work,
    steps: u64,
    failure: Option<Failure>,
}

impl<P: Policies, K: kv::Rules> System<P, K> {
    /// Creates a cluster with this many initial members and clients.
    #[must_use]
    pub fn new(members: u64, clients: ClientNumber, options: Options) -> Self {
        System {
            snapshots: options.snapshots,
            unapplied_entries_max: options.limits.unapplied_entries_max,
            cluster: Cluster::with_options(members, options),
            oracle: Oracle::new::<K>(),
            clients: (0..clients).map(|_| Client::new()).collect(),
            attempts: BTreeMap::new(),
            operator_requests: VecDeque::new(),
            idle_clients: Vec::new(),
            history: Vec::new(),
            start: Start::default(),
            ticks: 0,
            last_operation: 0,
            compared: BTreeMap::new(),
            coverage: Coverage::default(),
            work: Work::default(),
            steps: 0,
            failure: None,
        }
    }

    /// The cluster.
    #[must_use]
    pub fn cluster(&self) -> &Cluster<StoreOf<K>, P> {
        &self.cluster
    }

    /// Advances virtual time without firing timers.
    pub(super) fn advance_to(&mut self, time_ms: u64) {
        self.cluster.advance_to(time_ms);
    }

    /// Takes the trace lines since the last call. There are none unless [`Options::trace_lines`] is set.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.cluster.take_trace()
    }

    /// The first property that was violated. After a violation, actions have no effect.
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// The number of actions that had an effect.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// The coverage counters.
    #[must_use]
    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// The counts of client operations.
    #[must_use]
    pub fn work(&self) -> Work {
        self.work
    }

    /// Takes the clients that became ready to act since the last call. A client may appear twice.
    pub(super) fn take_idle_clients(&mut self) -> Vec<ClientNumber> {
        core::mem::take(&mut self.idle_clients)
    }

    /// The unanswered operator requests, oldest first.
    pub(super) fn operator_requests(&self) -> &VecDeque<(RequestId, NodeId)> {
        &self.operator_requests
    }

    pub(super) fn clients(&self) -> &[Client] {
        &self.clients
    }

    pub(super) fn client(&self, number: ClientNumber) -> &Client {
        &self.clients[usize::from(number)]
    }

    // --- executing actions ---------------------------------------------------------------------

    /// Executes an action and checks the result. Returns `false` if the action had no effect.
    pub fn perform(&mut self, action: &Action) -> bool {
        if self.failure.is_some() {
            return false;
        }
        let members = self.cluster.members();
        if !action.named_members().iter().all(|id| members.contains_key(id)) {
            return false;
        }

        let member = action.member();
        let before = member.and_then(|id| PreState::of(&self.cluster, id, action));
        if !self.execute(action) {
            return false;
        }

        self.steps += 1;
        if let Err(violation) = self.check(member, before) {
            self.fail(violation.invariant.name(), violation.detail);
        }
        true
    }

    /// Records a failure, unless there already is one.
    pub(super) fn fail(&mut self, name: &'static str, detail: String) {
        let step = self.steps;
        self.failure.get_or_insert(Failure { name, detail, step });
    }

    /// Executes an action without checking the result. Returns `false` if the action had no effect.
    fn execute(&mut self, action: &Action) -> bool {
        match action {
            Action::Deliver { link, position } => self.deliver(*link, *position as usize),
            Action::Drop { link: (from, to), position } => {
                self.cluster.drop_message_at(*from, *to, *position as usize)
            }
            Action::Duplicate { link: (from, to), position } => {
                self.cluster.duplicate_message_at(*from, *to, *position as usize)
            }
            Action::Sync { id, count } => self.sync(*id, *count as usize),
            Action::Work { id, worker } => self.cluster.work(*id, *worker),
            Action::Timeout { id, timer } => self.fire_timer(*id, *timer),

            Action::OpenSession { client, at } => self.open_session(*client, *at),
            Action::Call { client, at, call } => self.call(*client, *at, call),
            Action::Retry { client, at } => self.retry(*client, *at),
            Action::GiveUp { client } => self.give_up(*client),
            Action::Replace { client } => self.replace(*client),

            Action::Cut(links) => self.cut(links),
            Action::Restore(links) => self.restore(links),
            Action::Crash { id, keep } => self.crash(*id, *keep as usize),
            Action::Restart(id) => self.restart(*id),
            Action::BackUp(id) => {
                self.cluster.back_up(*id);
                true
            }
            Action::LoseDisk(id) => self.cluster.lose_disk(*id),
            Action::RollBackDisk(id) => self.cluster.roll_back_disk(*id),
            Action::SetClockRate { id, permille } => {
                self.cluster.set_clock_rate(*id, *permille);
                true
            }

            Action::Compact(id) => self.compact(*id),
            Action::Join(id) => self.join(*id),
            Action::ChangeMembers { at, changes } => self.change_members(*at, changes),
            Action::Transfer { at, to } => self.transfer(*at, *to),
            Action::Retire(id) => self.retire(*id),
        }
    }

    fn deliver(&mut self, link: Link, position: usize) -> bool {
        self.coverage.count_delivery(&self.cluster, link, position);
        let (from, to) = link;
        self.cluster.deliver_message_at(from, to, position)
    }

    fn sync(&mut self, id: NodeId, count: usize) -> bool {
        let pending = self.cluster.members().get(&id).map_or(0, |member| member.disk().pending());
        self.cluster.sync(id, count);
        pending > 0
    }

    fn fire_timer(&mut self, id: NodeId, timer: Timer) -> bool {
        let is_set = self.cluster.replica(id).is_some_and(|replica| replica.node().timers().contains(timer));
        self.cluster.timeout(id, timer);
        is_set
    }

    fn cut(&mut self, links: &[Link]) -> bool {
        for (from, to) in links {
            self.cluster.cut(*from, *to);
        }
        true
    }

    fn restore(&mut self, links: &[Link]) -> bool {
        for (from, to) in links {
            self.cluster.restore_link(*from, *to);
        }
        true
    }

    fn crash(&mut self, id: NodeId, keep: usize) -> bool {
        let is_up = self.cluster.replica(id).is_some();
        self.cluster.crash_keeping(id, keep);
        // The store must be compared again after the restart, even if it is at the same entry.
        self.compared.remove(&id);
        is_up
    }

    fn restart(&mut self, id: NodeId) -> bool {
        let is_down = self.cluster.members().get(&id).is_some_and(|member| member.replica().is_none());
        self.cluster.restart(id);
        is_down
    }

    fn compact(&mut self, id: NodeId) -> bool {
        let is_up = self.cluster.replica(id).is_some();
        self.cluster.compact(id);
        is_up
    }

    fn join(&mut self, id: NodeId) -> bool {
        let is_new = !self.cluster.members().contains_key(&id);
        self.cluster.join(id);
        is_new
    }

    fn change_members(&mut self, at: NodeId, changes: &[MemberChange]) -> bool {
        let request = self.cluster.submit_change(at, changes.to_vec());
        self.track_operator_request(request, at);
        true
    }

    fn transfer(&mut self, at: NodeId, to: NodeId) -> bool {
        let request = self.cluster.submit_transfer(at, to);
        self.track_operator_request(request, at);
        true
    }

    fn retire(&mut self, id: NodeId) -> bool {
        self.compared.remove(&id);
        self.cluster.retire(id)
    }

    fn track_operator_request(&mut self, request: RequestId, at: NodeId) {
        self.operator_requests.push_back((request, at));
        if self.operator_requests.len() > OPERATOR_REQUESTS_MAX
            && let Some((request, at)) = self.operator_requests.pop_front()
        {
            self.cluster.cancel(at, request);
        }
    }

    // --- checking ------------------------------------------------------------------------------

    /// Runs the checks that follow an action, and passes new outcomes to the clients. `member` is the member that
    /// acted, and `before` is its earlier state, for coverage.
    fn check(&mut self, member: Option<NodeId>, before: Option<PreState>) -> invariants::Verdict {
        if let Some(violation) = self.cluster.violation() {
            return Err(violation.clone());
        }

        for _ in 0..self.oracle.follow(self.cluster.ledger())? {
            self.coverage.point(CoveragePoint::RetryAnswered);
        }

        if let Some(id) = member {
            self.check_member(id)?;
            if let Some(before) = before {
                before.compare(&self.cluster, id, &mut self.coverage);
            }
        }

        while let Some((request, outcome)) = self.cluster.pop_outcome() {
            self.take_outcome(request, outcome)?;
        }

        if self.steps.is_multiple_of(STEPS_PER_SIZE_CHECK)
            && let Some(detail) = self.exceeded_bound()
        {
            self.fail("bounded", detail);
        }
        Ok(())
    }

    /// Checks that a member has stopped only if it lost its disk, and that its store matches the oracle's.
    fn check_member(&mut self, id: NodeId) -> invariants::Verdict {
        let Some(member) = self.cluster.members().get(&id) else { return Ok(()) };
        if let Some(fault) = member.fault()
            && !member.has_lost_disk()
        {
            let detail = format!("{id} stopped: {fault}");
            self.fail("no_fault", detail);
            return Ok(());
        }

        let applied = member.machine().applied();
        if member.replica().is_some() && self.compared.get(&id) != Some(&applied) {
            self.oracle.check_store(member.machine())?;
            self.compared.insert(id, applied);
        }
        Ok(())
    }

    /// Describes a queue or log that exceeds its bound, if there is one. The bounds are not limits of the protocol.
    /// They detect unbounded growth, and a healthy cluster of this size stays far below them.
    fn exceeded_bound(&self) -> Option<String> {
        let carrying = self.cluster.links().cuts().find(|link| self.cluster.links().len(*link) > 0);
        if let Some((from, to)) = carrying {
            return Some(format!("the cut link from {from} to {to} holds messages"));
        }

        let messages: usize = self.cluster.links().loaded().iter().map(|(_, count)| count).sum();
        let over_limit = |what: &str, size: usize, limit: usize| {
            (size > limit).then(|| format!("{size} {what}, over the limit of {limit}"))
        };
        let waiting_max = 2 * self.unapplied_entries_max as usize + FORWARDED_REQUESTS_MAX;
        let log_max = (self.snapshots.every_entries * LOG_SNAPSHOTS_MAX
            + self.snapshots.keep_entries
            + LOG_ENTRIES_SLACK) as usize;
        let at_members = self.cluster.members().iter().find_map(|(id, member)| {
            let (waiting, entries) = member.replica().map_or((0, 0), |replica| {
                (replica.waiting_requests(), replica.node().log().entries().count())
            });
            over_limit(&format!("unsynced writes at {id}"), member.disk().pending(), WRITES_MAX)
                .or_else(|| over_limit(&format!("requests waiting at {id}"), waiting, waiting_max))
                .or_else(|| over_limit(&format!("entries in the log of {id}"), entries, log_max))
        });
        at_members
            .or_else(|| over_limit("messages in flight", messages, MESSAGES_MAX))
            .or_else(|| over_limit("entries in the ledger", self.cluster.ledger().len(), ENTRIES_MAX))
    }

    // --- the end of a round --------------------------------------------------------------------

    /// Returns the reason why the system is not quiescent, or `None` if it is. In a quiescent system the leader has
    /// committed its whole log, the running members have converged, and no message, request, write or task is pending.
    pub(super) fn why_not_quiescent(&self) -> Option<String> {
        let Some(leader) = self.stable_leader() else {
            return Some(match self.cluster.leader() {
                Some(leader) => format!("{leader} has not committed in its term"),
                None => "there is no leader".into(),
            });
        };
        // The entry's client may have timed out, but the entry can still commit.
        if leader.log().last().index > leader.commit_index() {
            return Some(format!("{} has uncommitted entries", leader.id()));
        }
        if let Some(number) = self.clients.iter().position(|client| client.current.is_some()) {
            return Some(format!("client {number} is waiting for a response"));
        }
        if let Some((link, count)) = self.cluster.links().loaded().first() {
            return Some(format!("{count} messages are in flight on {link:?}"));
        }

        for (id, member) in self.cluster.members() {
            let Some(replica) = member.replica().filter(|_| leader.configuration().contains(*id)) else {
                continue;
            };
            if member.disk().pending() > 0 {
                return Some(format!("{} unsynced writes at {id}", member.disk().pending()));
            }
            if Worker::ALL.into_iter().any(|worker| member.has_work(worker)) {
                return Some(format!("{id} has unfinished background work"));
            }
            if replica.waiting_requests() > 0 {
                return Some(format!("{} requests are pending at {id}", replica.waiting_requests()));
            }
        }
        self.cluster.check_convergence().err().map(|violation: Violation| violation.to_string())
    }

    /// The leader, if it has committed an entry of its own term. The initial leader counts too while nothing is
    /// committed, because it starts without an entry.
    pub(super) fn stable_leader(&self) -> Option<&Node<Bytes, P::Rules>> {
        let leader = self.cluster.replica(self.cluster.leader()?)?.node();
        let committed_in = leader.log().term_at(leader.commit_index());
        (committed_in == Some(leader.term()) || leader.commit_index() == Index::ZERO).then_some(leader)
    }

    /// Checks that the round's history is linearizable, and starts a new history. The system must be quiescent. Every
    /// operation with an unknown outcome has then taken effect or never will, so the next round starts from a known
    /// state.
    pub fn close_round(&mut self) {
        match linearizable::check(&self.history, &self.start, CHECK_STEPS_MAX) {
            Verdict::NoViolation { .. } => {}
            Verdict::Violation(violation) => self.fail(Invariant::Linearizable.name(), violation.to_string()),
            Verdict::Undecided { .. } => self.work.undecided += 1,
        }

        self.history.clear();
        self.start = self.oracle.start();
        self.oracle.close_round();
    }
}
