//! Operations that take several requests: membership changes, repairs, a member's announcement, and resignation.
//!
//! ```text
//! add       record its URLs ──► add a learner ──► it starts, catches up and asks for its own promotion
//! promote   learner ──► voter, if the leader finds it in sync
//! remove    mark it as removed ──► remove it from the configuration ──► it notices and exits
//! update    record its URLs
//! repair    mark the dead member as removed ──► remove it, and promote a spare in the same change
//! ```
//!
//! A member does not vote before it has caught up, so adding one does not put the quorum at risk. Each step is a log
//! entry. A crash between two steps leaves metadata without a member, which is invisible, or a member that is marked
//! as removed. Removing it again completes that removal.
//!
//! Left out: a limit on the number of learners.
//!
//! Terms:
//!
//! * A *ticket* names a request between its caller and the host.
//! * The *roster* is the configuration and the members' metadata as of the last applied entry.
//! * A *spare* is a learner that stands by to replace a dead voter.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::address::Address;
use super::metadata::{Advertised, Metadata, Roster};
use super::requests::{Caller, Operation};
use super::{Effect, Host, MembershipError, Outcome, Output, Repair, Reply, Request, Rules, Ticket};
use crate::core::codec::to_bytes;
use crate::core::kv::{Command, MemberNote, Op};
use crate::core::machine::Level;
use crate::core::raft::{Bytes, Configuration, Index, MemberChange, NodeId};
use crate::core::replica::{self, Failure};

/// The pause before an announcement is tried again.
const ANNOUNCE_PAUSE: Duration = Duration::from_millis(100);

/// The pause before a leader tries again to resign. A transfer delays writes, so the pause grows with a stall.
const RESIGN_PAUSE_MIN: Duration = Duration::from_millis(500);
const RESIGN_PAUSE_MAX: Duration = Duration::from_secs(10);

/// How long the reply to a change waits until the change is applied here, so that the member list shows it.
const APPLY_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Procedures {
    running: BTreeMap<u64, Procedure>,
    next_number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Procedure {
    purpose: Purpose,
    /// The remaining steps. The first is the current one.
    steps: VecDeque<Step>,
    /// Whether the current step waits for a request.
    is_waiting: bool,
    /// Whether it has made a request that may change something. From then on it runs to its end.
    has_written: bool,
    /// The outcome of that request, until the step takes it.
    received: Option<Outcome>,
    /// The procedure's own outcome if no further step fails.
    outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Purpose {
    Client(Ticket),
    /// Publishes this member's metadata, and promotes it if it was added as a voter. Repeats until it succeeds.
    Announce,
    /// Resigns because the disk is full or a thread has stalled.
    Resign,
    /// Replaces or evicts a dead member.
    Repair,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Step {
    /// Brings the roster up to date.
    Read,
    RequireMember(NodeId),
    RequireLearner(NodeId),
    /// No member but the given one may have any of these URLs.
    RequireFreeUrls(Option<NodeId>, Vec<String>),
    /// Records metadata under an unused id, then adds that member. Holds the id that was tried last.
    Register(Bytes, Option<NodeId>),
    /// Edits a member's metadata by compare-and-swap, until the roster shows the result.
    Edit(NodeId, Edit),
    Change(MemberChange),
    PromoteSelf,
    Repair(Repair),
    /// Transfers leadership. Success ends the procedure, and failure leads to the next step.
    Transfer(NodeId),
    /// Waits for a condition, but no longer than until the given time.
    Wait(Condition, Duration),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Edit {
    /// Takes this member's name and URLs from its settings.
    Announce,
    /// Takes an initial member's name and URLs from the settings, unless it has announced itself.
    Introduce,
    PeerUrls(Vec<String>),
    MarkRemoved,
    /// Takes the mark back, unless the member has left the configuration through another request.
    UnmarkRemoved,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Condition {
    Applied(Index),
    Configuration(Configuration),
    Never,
}

/// What the current step needs next.
enum Next {
    Request(Operation),
    /// The step is over, or was replaced.
    Continue,
    Wait,
    Reject(MembershipError),
}

impl Procedure {
    /// Its ticket, if a client began it and it has only read so far. Stopping it later would leave a change half done.
    fn cancellable(&self) -> Option<Ticket> {
        match self.purpose {
            Purpose::Client(ticket) if !self.has_written => Some(ticket),
            _ => None,
        }
    }
}

impl Procedures {
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        if self.running.is_empty() {
            return None;
        }
        let waits = self.running.values().filter_map(|procedure| match procedure.steps.front() {
            Some(Step::Wait(_, until)) => Some(*until),
            _ => None,
        });
        waits.min()
    }

    /// Hands a procedure the outcome of its request, unless it was cancelled.
    pub(super) fn resume(&mut self, number: u64, outcome: Outcome) {
        if let Some(procedure) = self.running.get_mut(&number) {
            assert!(procedure.is_waiting, "a procedure gets one outcome for each of its requests");
            procedure.is_waiting = false;
            procedure.received = Some(outcome);
        }
    }

    /// The clients' procedures that have only read so far.
    pub(super) fn cancellable(&self) -> impl Iterator<Item = Ticket> {
        self.running.values().filter_map(Procedure::cancellable)
    }

    pub(super) fn cancel(&mut self, tickets: &[Ticket]) {
        self.running
            .retain(|_, procedure| procedure.cancellable().is_none_or(|ticket| !tickets.contains(&ticket)));
    }

    fn has(&self, purpose: Purpose) -> bool {
        self.running.values().any(|procedure| procedure.purpose == purpose)
    }

    /// Adds a procedure, and returns its number.
    fn begin(&mut self, purpose: Purpose, steps: Vec<Step>) -> u64 {
        let procedure = Procedure {
            purpose,
            steps: steps.into(),
            is_waiting: false,
            has_written: false,
            received: None,
            outcome: Ok(Reply::Done),
        };
        let number = self.next_number;
        self.running.insert(number, procedure);
        self.next_number += 1;
        number
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Begins a client's request, as a single operation or as a procedure.
    pub(super) fn accept(&mut self, ticket: Ticket, request: Request, out: &mut Output) {
        let client = Caller::Client(ticket);
        let mut reply = |reply| out.effects.push(Effect::Reply(ticket, Ok(reply)));
        // A membership change begins with a read, so that its checks see every change that was committed before it.
        let steps = match request {
            Request::Propose(command) => return self.accept_write(ticket, command, out),
            Request::Read => return self.submit(client, Operation::Read),
            Request::Transfer(to) => return self.submit(client, Operation::Transfer(to)),
            Request::ForwardedChange(changes) => {
                return self.submit(client, Operation::Change { changes, is_forwarded: true });
            }
            Request::AddMember { peer_urls, is_learner } => {
                let check = Step::RequireFreeUrls(None, peer_urls.clone());
                let metadata = Metadata { peer_urls, is_to_vote: !is_learner, ..Metadata::default() };
                vec![Step::Read, check, Step::Register(metadata.to_bytes(), None)]
            }
            Request::PromoteMember(id) => {
                let change = Step::Change(MemberChange::Promote(id));
                vec![Step::Read, Step::RequireMember(id), Step::RequireLearner(id), change]
            }
            Request::RemoveMember(id) => {
                // The mark comes first. Once the member has left, its peers need the mark to tell it that it was
                // removed.
                let change = Step::Change(MemberChange::Remove(id));
                vec![Step::Read, Step::RequireMember(id), Step::Edit(id, Edit::MarkRemoved), change]
            }
            Request::UpdateMember(id, urls) => {
                let check = Step::RequireFreeUrls(Some(id), urls.clone());
                vec![Step::Read, check, Step::RequireMember(id), Step::Edit(id, Edit::PeerUrls(urls))]
            }
            Request::Defragment => return self.compaction.defragment(ticket),
            Request::Sweep => return self.history.await_sweep(ticket),
            Request::TimeToLive(id) => return reply(Reply::Remaining(self.lease_remaining(id))),
            Request::ListLeases => return reply(Reply::Leases(self.lease_timers.list())),
            Request::Resign => self.transfers(|_| true),
        };
        self.procedures.begin(Purpose::Client(ticket), steps);
    }

    /// Begins the procedure with which this member publishes its metadata after a start.
    pub(super) fn announce(&mut self) {
        self.procedures.begin(Purpose::Announce, self.announcement());
    }

    fn announcement(&self) -> Vec<Step> {
        // A member that restarts before it has joined must first learn the present size of the store.
        let mut steps = Vec::from_iter(self.levels.is_quota_pending.then_some(Step::Read));
        steps.push(Step::Edit(self.node().id(), Edit::Announce));
        // The log does not name the initial members. A member that joins must find even one that has never started.
        steps.extend(self.config.initial_members.keys().map(|id| Step::Edit(*id, Edit::Introduce)));
        steps.push(Step::PromoteSelf);
        steps
    }

    fn must_resign(&self) -> bool {
        // A healthy leader has neither reason, and need not look at the voters.
        let has_reason = || self.full_disk.is_full || self.longest_stall().is_some();
        self.node().is_leader() && has_reason() && !self.resignation().is_empty()
    }

    /// The transfers of a leader whose disk is full, or whose thread is stuck.
    fn resignation(&self) -> Vec<Step> {
        self.transfers(|voter| self.full_disk.is_full || self.is_outpaced_by(voter))
    }

    /// A transfer to each other voter that `suits`, the most promising first. A voter that is unfit ignores its
    /// transfer.
    fn transfers(&self, suits: impl Fn(NodeId) -> bool) -> Vec<Step> {
        let node = self.node();
        let peers = node.progress().into_iter().flatten();
        let is_other_voter = |id: NodeId| id != node.id() && node.configuration().voters.contains(&id);
        let mut voters: Vec<_> = peers.filter(|(id, _)| is_other_voter(**id) && suits(**id)).collect();
        // A voter with a full disk would decline, and writes wait while one that lags catches up.
        voters.sort_by_key(|(id, progress)| {
            (
                self.has_full_disk(**id),
                Reverse((self.is_reachable(**id), progress.heard, progress.match_index)),
            )
        });
        voters.into_iter().map(|(id, _)| Step::Transfer(*id)).collect()
    }

    /// Runs every procedure as far as it gets without waiting, and begins those that this member needs by itself.
    pub(super) fn advance_procedures(&mut self, out: &mut Output) {
        let runnable = self.procedures.running.iter().filter(|(_, procedure)| !procedure.is_waiting);
        for number in runnable.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.advance_procedure(number, out);
        }

        // The reason for each of these lasts while its procedure runs, so only one of a kind runs at a time.
        if !self.procedures.has(Purpose::Announce) && self.levels.must_advertise {
            // The pause lets an older member see that its own edit has won.
            let pause = Step::Wait(Condition::Never, self.now + self.config.timeouts.election);
            let edit = Step::Edit(self.node().id(), Edit::Announce);
            self.procedures.begin(Purpose::Announce, vec![pause, edit]);
        }
        if self.must_resign() && !self.procedures.has(Purpose::Resign) {
            let number = self.procedures.begin(Purpose::Resign, self.resignation());
            self.advance_procedure(number, out);
        }
        if let Some(repair) = self.due_repair()
            && !self.procedures.has(Purpose::Repair)
        {
            let steps = vec![Step::Edit(repair.dead, Edit::MarkRemoved), Step::Repair(repair)];
            let number = self.procedures.begin(Purpose::Repair, steps);
            self.advance_procedure(number, out);
        }
    }

    /// Runs the steps of a procedure until one must wait. After the last step, it answers the client.
    fn advance_procedure(&mut self, number: u64, out: &mut Output) {
        let mut procedure = self.procedures.running.remove(&number).expect("it is running");
        assert!(!procedure.is_waiting, "a procedure does not run while its request is open");

        if let Some(outcome) = procedure.received.take() {
            match (procedure.steps.front(), &outcome) {
                (Some(Step::Repair(repair)), Ok(Reply::Changed(_))) => {
                    out.effects.push(Effect::Repaired(*repair))
                }
                // The spare may have stopped taking entries, so it must show anew that it keeps up.
                (Some(Step::Repair(_)), _) => self.steward.require_of_spares(self.node().commit_index()),
                _ => {}
            }
            self.take_step_outcome(&mut procedure, outcome);
        }

        while !procedure.steps.is_empty() {
            match self.run_step(&mut procedure) {
                Next::Continue => continue,
                Next::Reject(error) => {
                    self.abort(&mut procedure, Ok(Reply::Rejected(error)));
                    continue;
                }
                Next::Request(operation) => {
                    procedure.is_waiting = true;
                    procedure.has_written |= operation != Operation::Read;
                    self.submit(Caller::Procedure(number), operation);
                }
                Next::Wait => {}
            }
            self.procedures.running.insert(number, procedure);
            return;
        }

        if let Purpose::Client(ticket) = procedure.purpose {
            out.effects.push(Effect::Reply(ticket, procedure.outcome));
        }
    }

    /// Runs the current step. One that makes a request stays in place until its outcome arrives.
    fn run_step(&self, procedure: &mut Procedure) -> Next {
        let steps = &mut procedure.steps;
        let roster = &self.roster;
        match steps.front_mut().expect("there is a current step") {
            Step::Read => return Next::Request(Operation::Read),
            Step::Transfer(to) => return Next::Request(Operation::Transfer(*to)),
            Step::Repair(repair) => return Next::Request(Operation::Repair(*repair)),
            Step::Change(change) => {
                return Next::Request(Operation::Change { changes: vec![*change], is_forwarded: false });
            }
            Step::RequireMember(id) if !roster.configuration.contains(*id) => {
                return Next::Reject(MembershipError::NotFound);
            }
            Step::RequireLearner(id) if roster.configuration.is_voter(*id) => {
                return Next::Reject(MembershipError::NotLearner);
            }
            Step::RequireFreeUrls(own, urls) if self.is_url_taken(&roster.configuration, *own, urls) => {
                return Next::Reject(MembershipError::UrlExists);
            }
            // A concurrent request may have taken the same id. Then the loop goes on with the next one.
            Step::Register(metadata, Some(id)) if roster.members.get(*id) == Some(metadata) => {
                procedure.outcome = Ok(Reply::Added(*id));
                steps[0] = Step::Change(MemberChange::AddLearner(*id));
                return Next::Continue;
            }
            Step::Register(metadata, tried) => {
                let id = roster.next_id();
                *tried = Some(id);
                return swap_metadata(id, None, metadata.clone());
            }
            Step::Edit(id, edit) => {
                let known = roster.members.get(*id);
                let edited = self.edited_bytes(*id, edit);
                // The step is over once the roster shows the result, whichever request has put it there.
                if known != Some(&edited) {
                    return swap_metadata(*id, known.cloned(), edited);
                }
            }
            Step::PromoteSelf => {
                // The leader rejects the promotion until this learner has caught up, and the announcement then starts
                // over.
                let own = self.node().id();
                if !roster.configuration.is_voter(own) && roster.note(own).is_some_and(|own| own.is_to_vote) {
                    // A leader of an earlier release would promote a member that cannot hold the store.
                    if self.levels.is_quota_pending {
                        return Next::Reject(MembershipError::NotInSync);
                    }
                    steps[0] = Step::Change(MemberChange::Promote(own));
                    return Next::Continue;
                }
            }
            Step::Wait(condition, until) if self.now < *until && !self.holds(condition) => return Next::Wait,
            // The check has passed, or the wait is over.
            Step::RequireMember(_) | Step::RequireLearner(_) | Step::RequireFreeUrls(..) | Step::Wait(..) => {
            }
        }
        steps.pop_front();
        Next::Continue
    }

    /// Decides from the outcome of the current step's request which steps remain.
    fn take_step_outcome(&self, procedure: &mut Procedure, outcome: Outcome) {
        let step = procedure.steps.pop_front().expect("a step made the request");
        match (step, outcome) {
            // The remaining steps are transfers to other voters, in case this one failed.
            (Step::Transfer(_), Ok(_)) => procedure.steps.clear(),
            (Step::Transfer(_), Err(_)) if procedure.purpose != Purpose::Resign => {}
            // This member has recovered, or no longer leads.
            (Step::Transfer(_), Err(_)) if !self.must_resign() => procedure.steps.clear(),
            (Step::Transfer(_), Err(_)) => {
                // No voter took over. Each transfer delays writes, so the next round must not follow at once.
                if procedure.steps.is_empty() {
                    let stall = self.longest_stall().unwrap_or_default();
                    let pause = stall.clamp(RESIGN_PAUSE_MIN, RESIGN_PAUSE_MAX);
                    procedure.steps.push_back(Step::Wait(Condition::Never, self.now + pause));
                }
            }
            // The step runs again to see whether its compare-and-swap won. A member that has just joined gets this
            // outcome long before it applies the entry.
            (step, Ok(Reply::Applied(entry, _))) => {
                let until = self.now + self.config.timeouts.patience;
                procedure.steps.push_front(step);
                procedure.steps.push_front(Step::Wait(Condition::Applied(entry.index), until));
            }
            // The reply waits until the member list shows the change. A member that removed itself never applies it.
            (_, Ok(Reply::Changed(next))) if next.contains(self.node().id()) => {
                procedure.steps.push_front(Step::Wait(Condition::Configuration(next), self.now + APPLY_WAIT));
            }
            (step, failed @ (Ok(Reply::Rejected(_)) | Err(_))) => {
                let had_no_effect = failed != Err(Failure::Unknown);
                self.abort(procedure, failed);
                // The member stays, so its mark is taken back. After an unknown outcome, the removal may still commit.
                if let Step::Change(MemberChange::Remove(id)) | Step::Repair(Repair { dead: id, .. }) = step
                    && had_no_effect
                {
                    procedure.steps.push_back(Step::Edit(id, Edit::UnmarkRemoved));
                }
            }
            (_, Ok(_)) => {}
        }
    }

    /// Drops the remaining steps. The first failure is the one that the client gets.
    fn abort(&self, procedure: &mut Procedure, failed: Outcome) {
        procedure.steps.clear();
        match procedure.purpose {
            // This member is a voter already, so the last step has nothing left to do.
            Purpose::Announce if failed == Ok(Reply::Rejected(MembershipError::NotLearner)) => {}
            // No client would repeat an announcement, so it starts over by itself.
            Purpose::Announce => {
                procedure.steps.push_back(Step::Wait(Condition::Never, self.now + ANNOUNCE_PAUSE));
                procedure.steps.extend(self.announcement());
            }
            // The next attempt would follow at once, and most likely fail for the same reason.
            Purpose::Repair => {
                let until = self.now + self.config.timeouts.election;
                procedure.steps.push_back(Step::Wait(Condition::Never, until));
            }
            Purpose::Client(_) | Purpose::Resign => {
                if matches!(procedure.outcome, Ok(Reply::Done | Reply::Added(_))) {
                    procedure.outcome = failed;
                }
            }
        }
    }

    fn holds(&self, condition: &Condition) -> bool {
        match condition {
            Condition::Applied(index) => self.node().applied_index() >= *index,
            Condition::Configuration(configuration) => self.roster.configuration == *configuration,
            Condition::Never => false,
        }
    }

    /// Whether a member of `among` other than `own` has one of these peer URLs, in any spelling.
    pub(super) fn is_url_taken(&self, among: &Configuration, own: Option<NodeId>, urls: &[String]) -> bool {
        let roster = Roster { configuration: among.clone(), members: self.roster.members.clone() };
        let members = roster.list(&self.config.initial_members);
        let others = members.iter().filter(|member| Some(member.id) != own);
        let mut taken = others.flat_map(|member| &member.note.peer_urls);
        taken.any(|taken| urls.iter().any(|url| Address::of(url) == Address::of(taken)))
    }

    /// The encoded metadata of a member after an edit.
    fn edited_bytes(&self, id: NodeId, edit: &Edit) -> Bytes {
        let edited = self.edited(id, edit);
        // Only the member itself knows what it advertises. Every other edit keeps that.
        match (edit, self.roster.members.get(id)) {
            (Edit::Announce, _) => edited.to_bytes_with(&self.advertised()),
            (_, Some(known)) => edited.to_bytes_with(&Advertised::of(known)),
            // A member that is held at level 1 writes only what release 0.1.0 writes.
            (_, None) if self.config.max_level == Level::FIRST => edited.to_bytes(),
            (_, None) => edited.to_awaited_bytes(),
        }
    }

    /// A member's metadata after an edit. The edit applies to the replicated metadata, or else to the initial one.
    fn edited(&self, id: NodeId, edit: &Edit) -> Metadata {
        let initial = || self.config.initial_members.get(&id).cloned();
        let known = self.roster.note(id).or_else(initial).unwrap_or_default();
        match edit {
            Edit::Announce => known.announced(&self.config.metadata),
            // The member has not announced itself. It may have been removed already, and must keep that mark.
            Edit::Introduce if known.told.is_empty() => {
                let is_removed = known.is_removed;
                Metadata { is_removed, ..initial().unwrap_or(known) }
            }
            Edit::Introduce => known,
            Edit::PeerUrls(urls) => Metadata { peer_urls: urls.clone(), ..known },
            Edit::MarkRemoved => Metadata { is_removed: true, ..known },
            Edit::UnmarkRemoved => Metadata { is_removed: !self.roster.configuration.contains(id), ..known },
        }
    }
}

/// Proposes to set a member's metadata to `note`, if it still is `known`.
fn swap_metadata(member: NodeId, known: Option<Bytes>, note: Bytes) -> Next {
    let command = Command::new(Op::Note(MemberNote { member, known, note }));
    Next::Request(Operation::Propose(Bytes::from(to_bytes(&command))))
}
