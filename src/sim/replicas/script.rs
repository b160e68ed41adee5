//! Writes a list of actions as a scenario, so that a failure can be read, traced and kept.
//!
//! The writer executes the actions as it goes, to learn the request ids, sessions and retries that each line
//! needs. Requests are named after their ids, and sessions after the request that opened them. The scenario
//! has the same trace hash as a [`replay`](super::replay).
//!
//! A [scenario](crate::sim::cluster::scenario) is a text with one command on each line. Its runner checks most invariants
//! itself, and other failures need an *ending* that exposes them. A wrong response or store gets `expect folded`, which
//! compares the cluster with a reference store that applies the committed log. A liveness failure gets lines that heal
//! the cluster and expect convergence. That result can depend on which members stay down and on message order, so
//! several endings are generated and the first that fails is used. The last ending contains a whole simulated recovery
//! phase.
//!
//! Clock rates are omitted, because the script fires timers explicitly. Sessions live longer in scenarios, so
//! a failure that needs an expiry does not reproduce. The first line says if the language cannot express the
//! failure, or if the script exceeds a limit of the language and cannot be run.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::action::{Action, ClientNumber};
use super::availability::{committed_configuration, tolerates};
use super::client::{self, RequestKind, Session};
use super::plan::Plan;
use super::replay::{LIVENESS, stuck_recovery};
use super::system::{Failure, OPERATOR_REQUESTS_MAX, System};
use crate::core::codec::from_bytes;
use crate::core::kv::{self, Command, KeyRange, Op, SimpleOp, Target, Txn, TxnOp};
use crate::core::raft::{Bytes, MemberChange, Node, NodeId, RequestId, Timer};
use crate::sim::cluster::Policies;
use crate::sim::cluster::links::Link;
use crate::sim::cluster::scenario::{
    LINE_BYTES_MAX, LINES_MAX, MEMBERS_MAX, SOURCE_BYTES_MAX, Scenario, cluster_line,
};
use crate::sim::history::Call;

/// The limit on the failure's description in the first line, in characters.
const DETAIL_CHARS_MAX: usize = 200;

/// Returns a scenario that repeats `actions` and reproduces `failure`. If there are several candidates, `fails` is
/// called to run them, and the first that fails is returned. If none fails, the first is returned.
pub fn script<P: Policies, K: kv::Rules>(
    plan: &Plan,
    actions: &[Action],
    failure: &Failure,
    seed: u64,
    mut fails: impl FnMut(&Scenario) -> bool,
) -> String {
    let mut scripts = scripts::<P, K>(plan, actions, failure, seed);
    let mut reproduces = |script: &String| Scenario::parse(script).is_ok_and(|scenario| fails(&scenario));
    let at = if scripts.len() > 1 { scripts.iter().position(&mut reproduces) } else { None };
    scripts.swap_remove(at.unwrap_or(0))
}

/// Returns the candidate scenarios, which differ only in their endings. There is at least one.
fn scripts<P: Policies, K: kv::Rules>(
    plan: &Plan,
    actions: &[Action],
    failure: &Failure,
    seed: u64,
) -> Vec<String> {
    // By default a scenario fails at a command that has nothing to act on, such as a delivery from an empty link.
    // `strict=off` skips such commands, so that the script still runs once the bug is fixed and other messages flow.
    let mut writer = Writer::<P, K> {
        system: System::new(plan.members, plan.clients, plan.options.clone()),
        lines: Vec::from([format!("{} strict=off", cluster_line(plan.members, &plan.options))]),
        next_request: 0,
        latest: BTreeMap::new(),
        sessions: BTreeMap::new(),
        known: (0..plan.members).map(NodeId).collect(),
    };

    // After a panic, the last action is written but not executed, because it would panic again.
    let executed = if failure.name == "no_panic" { actions.len().saturating_sub(1) } else { actions.len() };
    for action in &actions[..executed] {
        writer.act(action);
    }
    for action in &actions[executed..] {
        let lines = writer.describe(action);
        writer.lines.extend(lines);
    }

    let (remark, mut endings) = writer.endings(failure);
    let detail: String = failure.detail.chars().take(DETAIL_CHARS_MAX).collect();
    let detail = detail.replace('\n', " ");
    let header = format!("# Seed {seed} violates {}{remark}: {detail}", failure.name);

    let written = writer.lines.len();
    if failure.name == LIVENESS
        && let Some(mut recovery) = stuck_recovery::<P, K>(plan, actions, seed)
    {
        for action in &recovery.take_actions() {
            writer.act(action);
        }
        // Requests from before the recovery phase were cancelled, so every pending request must be answered.
        let ending = writer.recovery_lines(&writer.down(), &writer.waiting());
        endings.push(writer.lines.split_off(written).into_iter().chain(ending).collect());
    }

    let common = writer.lines;
    let scripts = endings.into_iter().map(|ending| {
        let lines: Vec<String> = common.iter().cloned().chain(ending).collect();
        let text = lines.join("\n");
        match exceeded_limit(&lines, &writer.known) {
            None => format!("{header}\n{text}\n"),
            Some(bound) => format!("# Cannot be run: {bound}.\n{header}\n{text}\n"),
        }
    });
    scripts.collect()
}

/// Describes a limit of the scenario language that these lines exceed, allowing for two comment lines above them.
fn exceeded_limit(lines: &[String], known: &BTreeSet<NodeId>) -> Option<String> {
    let bytes: usize = lines.iter().map(|line| line.len() + 1).sum::<usize>() + 2 * LINE_BYTES_MAX;
    if lines.len() + 2 > LINES_MAX {
        return Some(format!("{} lines exceed the limit of {LINES_MAX}", lines.len()));
    }
    if bytes > SOURCE_BYTES_MAX {
        return Some(format!("{bytes} bytes exceed the limit of {SOURCE_BYTES_MAX}"));
    }
    if let Some(id) = known.last().filter(|id| id.0 >= MEMBERS_MAX) {
        return Some(format!("member id {} exceeds the limit of {}", id.0, MEMBERS_MAX - 1));
    }
    lines.iter().any(|line| line.len() > LINE_BYTES_MAX).then(|| "a line is too long".to_string())
}

/// A scenario under construction, and the system that executes the same actions.
struct Writer<P: Policies, K: kv::Rules> {
    system: System<P, K>,
    lines: Vec<String>,
    /// The number of the next request.
    next_request: u64,
    /// The latest request of each client.
    latest: BTreeMap<ClientNumber, RequestId>,
    /// The request that opened the session of each client.
    sessions: BTreeMap<ClientNumber, RequestId>,
    /// All members that have existed so far.
    known: BTreeSet<NodeId>,
}

impl<P: Policies, K: kv::Rules> Writer<P, K> {
    /// Executes an action and, if it has an effect, writes its lines and tracks the requests and sessions that it
    /// creates.
    fn act(&mut self, action: &Action) {
        let lines = self.describe(action);
        if !self.system.perform(action) {
            return;
        }
        self.lines.extend(lines);
        match action {
            Action::OpenSession { client, .. }
            | Action::Call { client, .. }
            | Action::Retry { client, .. } => {
                self.latest.insert(*client, RequestId(self.next_request));
                self.next_request += 1;
            }
            Action::ChangeMembers { .. } | Action::Transfer { .. } => self.next_request += 1,
            Action::Join(id) => {
                self.known.insert(*id);
            }
            _ => {}
        }

        for (number, client) in (0..).zip(self.system.clients()) {
            if !matches!(client.session, Session::Open(_)) {
                self.sessions.remove(&number);
            } else if let Some(latest) = self.latest.get(&number) {
                // A client has one operation at a time, so its latest request opened the session.
                self.sessions.entry(number).or_insert(*latest);
            }
        }
    }

    /// Returns the lines for an action, which must not have been executed yet. The caller must discard them if the
    /// action has no effect.
    fn describe(&self, action: &Action) -> Vec<String> {
        let one = |line: String| Vec::from([line]);
        match action {
            Action::Deliver { link, position } => one(on_link("deliver", *link, *position)),
            Action::Drop { link, position } => one(on_link("drop", *link, *position)),
            Action::Duplicate { link, position } => one(on_link("duplicate", *link, *position)),
            Action::Sync { id, count } => one(format!("sync {} {}", id.0, (*count).min(self.pending(*id)))),
            Action::Work { id, worker } => one(format!("work {} {}", id.0, worker.name())),
            Action::Timeout { id, timer } => one(format!("timeout {} {}", id.0, self::timer(*timer))),
            Action::OpenSession { at, .. } => {
                one(self.submit(format!("open-session s{}", self.next_request), *at))
            }
            Action::Call { client, at, call } => one(self.call(*client, *at, call)),
            Action::Retry { client, at } => self.retry(*client, *at).into_iter().collect(),
            Action::GiveUp { client } | Action::Replace { client } => self.give_up(*client),
            Action::Cut(links) => self.known_links(links).map(|link| on_link("cut", link, 0)).collect(),
            Action::Restore(links) => {
                self.known_links(links).map(|link| on_link("restore", link, 0)).collect()
            }
            Action::Crash { id, keep } => one(match (*keep).min(self.pending(*id)) {
                0 => format!("crash {}", id.0),
                keep => format!("crash {} keep={keep}", id.0),
            }),
            Action::Restart(id) => one(format!("restart {}", id.0)),
            Action::BackUp(id) => {
                self.known.get(id).map(|id| format!("back-up {}", id.0)).into_iter().collect()
            }
            Action::LoseDisk(id) => one(format!("lose-disk {}", id.0)),
            Action::RollBackDisk(id) => one(format!("roll-back-disk {}", id.0)),
            Action::SetClockRate { .. } => Vec::new(),
            Action::Compact(id) => one(format!("compact {}", id.0)),
            Action::Join(id) => one(format!("join {}", id.0)),
            Action::ChangeMembers { at, changes } => {
                let changes = changes.iter().map(|change| match change {
                    MemberChange::AddLearner(id) => format!(" learner={}", id.0),
                    MemberChange::Promote(id) => format!(" promote={}", id.0),
                    MemberChange::Remove(id) => format!(" remove={}", id.0),
                });
                self.operator_request(format!("change-members{}", changes.collect::<String>()), *at)
            }
            Action::Transfer { at, to } => self.operator_request(format!("transfer {}", to.0), *at),
            Action::Retire(id) => one(format!("retire {}", id.0)),
        }
    }

    fn pending(&self, id: NodeId) -> u32 {
        self.system.cluster().members().get(&id).map_or(0, |member| member.disk().pending() as u32)
    }

    /// Leaves out the links of members that never existed. They carry no messages, so cutting them changes nothing.
    fn known_links<'a>(&'a self, links: &'a [Link]) -> impl Iterator<Item = Link> + 'a {
        let is_known = |(from, to): &Link| self.known.contains(from) && self.known.contains(to);
        links.iter().copied().filter(is_known)
    }

    // --- requests ------------------------------------------------------------------------------

    fn submit(&self, what: String, at: NodeId) -> String {
        format!("submit {what} at={} as=r{}", at.0, self.next_request)
    }

    /// Returns the lines for an operator's request. Like [`System`], it cancels the oldest request if too many are
    /// pending.
    fn operator_request(&self, what: String, at: NodeId) -> Vec<String> {
        let waiting = self.system.operator_requests();
        let oldest = waiting.front().filter(|_| waiting.len() >= OPERATOR_REQUESTS_MAX);
        let cancelled = oldest.map(|(request, _)| format!("cancel r{}", request.0));
        core::iter::once(self.submit(what, at)).chain(cancelled).collect()
    }

    fn call(&self, number: ClientNumber, at: NodeId, call: &Call) -> String {
        match call {
            Call::Read(keys) => self.submit(read(keys), at),
            Call::Write { compares, then, otherwise } => {
                let op = client::operation(compares, then, otherwise);
                let sequence =
                    self.system.clients().get(usize::from(number)).map_or(0, |client| client.sequence);
                self.write(number, at, &op, sequence + 1)
            }
        }
    }

    fn write(&self, number: ClientNumber, at: NodeId, op: &Op, sequence: u64) -> String {
        let line = self.submit(operation(op), at);
        match self.sessions.get(&number) {
            Some(session) => format!("{line} session=s{} seq={sequence}", session.0),
            None => line,
        }
    }

    /// The line that submits a client's pending operation again, or `None` if it has none.
    fn retry(&self, number: ClientNumber, at: NodeId) -> Option<String> {
        let client = self.system.clients().get(usize::from(number))?;
        Some(match &client.current.as_ref()?.kind {
            RequestKind::Read(keys) => self.submit(read(keys), at),
            RequestKind::Write { command, tag } => {
                let command = from_bytes::<Command>(command).expect("simulated commands are valid");
                match (command.op, tag) {
                    (Op::OpenSession, _) => self.submit(format!("open-session s{}", self.next_request), at),
                    (op, Some(tag)) => self.write(number, at, &op, tag.sequence),
                    (op, None) => self.submit(operation(&op), at),
                }
            }
        })
    }

    fn give_up(&self, number: ClientNumber) -> Vec<String> {
        let Some(client) = self.system.clients().get(usize::from(number)) else { return Vec::new() };
        let current = client.current.iter().flat_map(|current| &current.attempts);
        let attempts = client.stale_attempts.iter().chain(current);
        attempts.map(|(request, _)| format!("cancel r{}", request.0)).collect()
    }

    // --- endings -------------------------------------------------------------------------------

    /// Returns a remark for the first line, and the candidate endings that expose the failure.
    fn endings(&self, failure: &Failure) -> (&'static str, Vec<Vec<String>>) {
        let one = |line: &str| Vec::from([Vec::from([line.to_string()])]);
        match failure.name {
            LIVENESS => {
                ("", self.absent_sets().iter().map(|absent| self.recovery_lines(absent, &[])).collect())
            }
            "no_fault" => {
                let members = self.system.cluster().members().iter();
                let faulty =
                    members.filter(|(_, member)| member.fault().is_some() && !member.has_lost_disk());
                ("", Vec::from([faulty.map(|(id, _)| format!("expect fault {} none", id.0)).collect()]))
            }
            "no_panic" => (" (the last line panics)", Vec::from([Vec::new()])),
            "bounded" => (" (which scenarios do not check)", Vec::from([Vec::new()])),
            _ if self.system.cluster().violation().is_some() => ("", Vec::from([Vec::new()])),
            _ => ("", one("expect folded")),
        }
    }

    /// The members that are down.
    fn down(&self) -> BTreeSet<NodeId> {
        let members = self.system.cluster().members().iter();
        members.filter(|(_, member)| member.replica().is_none()).map(|(id, _)| *id).collect()
    }

    /// The outstanding attempts of the clients' pending operations.
    fn waiting(&self) -> Vec<RequestId> {
        let current = self.system.clients().iter().filter_map(|client| client.current.as_ref());
        current.flat_map(|current| &current.attempts).map(|(request, _)| *request).collect()
    }

    /// All sets of members that may stay down during recovery, smallest first. The first set is empty.
    fn absent_sets(&self) -> Vec<BTreeSet<NodeId>> {
        let mut sets = Vec::from([BTreeSet::new()]);
        for id in self.system.cluster().members().keys() {
            for at in 0..sets.len() {
                let more: BTreeSet<NodeId> = sets[at].iter().copied().chain([*id]).collect();
                if tolerates(&self.system, &more) {
                    sets.push(more);
                }
            }
        }
        sets.sort_by_key(BTreeSet::len);
        sets
    }

    /// Returns the lines of a recovery phase in which `absent` stay down. They expect that the other members answer a
    /// write and a read, that `waiting` are answered, and that the cluster converges.
    fn recovery_lines(&self, absent: &BTreeSet<NodeId>, waiting: &[RequestId]) -> Vec<String> {
        let all = self.system.cluster().members();
        let crashes_and_restarts =
            all.iter().filter_map(|(id, member)| match (absent.contains(id), member.replica()) {
                (true, Some(_)) => Some(format!("crash {}", id.0)),
                (false, None) if !member.has_lost_disk() => Some(format!("restart {}", id.0)),
                _ => None,
            });
        let mut lines: Vec<String> = crashes_and_restarts.collect();
        lines.extend(["heal", "elapse 30s"].map(str::to_string));

        let committed = committed_configuration(&self.system);
        // An uncommitted change may still commit, and a member that it removes may never learn that. Probe only the
        // members that are in the committed configuration and in every running member's latest one.
        let in_logs = self.system.cluster().nodes().map(Node::configuration);
        let stays = |id: &NodeId| {
            let mut configurations = in_logs.clone().chain([committed]);
            configurations.all(|members| members.voters.contains(id) || members.learners.contains(id))
        };
        let is_probed = |id: &&NodeId| stays(id) && !absent.contains(*id);
        let probed: Vec<u64> = all.keys().filter(is_probed).map(|id| id.0).collect();
        lines.extend(probed.iter().flat_map(|id| {
            [format!("submit noop at={id} as=p{id}"), format!("submit read-all at={id} as=q{id}")]
        }));

        lines.extend(["elapse 5s", "heal"].map(str::to_string));
        lines.extend(probed.iter().flat_map(|id| ["p", "q"].map(|it| format!("expect answered {it}{id}"))));
        lines.extend(waiting.iter().map(|request| format!("expect answered r{}", request.0)));
        let rest = ["propose noop as=probe", "heal", "expect outcome probe applied", "expect converged"];
        lines.extend(rest.map(str::to_string));
        lines
    }
}

// --- scenario syntax ---------------------------------------------------------------------------

fn on_link(verb: &str, link: Link, position: u32) -> String {
    let (from, to) = link;
    match position {
        0 => format!("{verb} {} {}", from.0, to.0),
        position => format!("{verb} {} {} skip={position}", from.0, to.0),
    }
}

fn timer(timer: Timer) -> &'static str {
    match timer {
        Timer::Election => "election",
        Timer::LeaderFresh => "leader-fresh",
        Timer::CheckQuorum => "check-quorum",
        Timer::Heartbeat => "heartbeat",
        Timer::Transfer => "transfer",
    }
}

fn read(keys: &[Bytes]) -> String {
    match keys {
        [key] => format!("read {}", word(key)),
        _ => "read-all".to_string(),
    }
}

fn operation(op: &Op) -> String {
    match op {
        Op::Put(put) => format!("put {}={}", word(&put.key), word(&put.value)),
        Op::Del(delete) => format!("del {}", key(&delete.keys)),
        Op::Txn(txn) => transaction(txn),
        Op::NoOp => "noop".to_string(),
        Op::OpenSession | Op::CloseSession { .. } => {
            unreachable!("sessions have their own actions")
        }
        Op::Note(_) => unreachable!("clients do not write member metadata"),
    }
}

fn transaction(txn: &Txn) -> String {
    let mut words = Vec::from(["txn".to_string()]);
    if !txn.compares.is_empty() {
        words.push("if".to_string());
    }
    words.extend(txn.compares.iter().map(|compare| match &compare.target {
        Target::Version(version) => format!("version:{}={version}", key(&compare.keys)),
        Target::Value(value) => format!("{}={}", key(&compare.keys), word(value)),
        _ => unreachable!("clients compare values and versions"),
    }));
    words.push("then".to_string());
    words.extend(txn.then.iter().map(step));
    if !txn.otherwise.is_empty() {
        words.push("else".to_string());
        words.extend(txn.otherwise.iter().map(step));
    }
    words.join(" ")
}

fn step(step: &TxnOp) -> String {
    match step {
        TxnOp::Simple(SimpleOp::Put(put)) => format!("put {}={}", word(&put.key), word(&put.value)),
        TxnOp::Simple(SimpleOp::Delete(delete)) => format!("del {}", key(&delete.keys)),
        TxnOp::Simple(SimpleOp::Range(range)) => format!("get {}", key(&range.keys)),
        TxnOp::Txn(_) => unreachable!("clients do not nest transactions"),
    }
}

fn key(keys: &KeyRange) -> String {
    let KeyRange::One(key) = keys else { unreachable!("clients name single keys") };
    word(key)
}

fn word(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
