//! Uses the scenarios and workloads of `dkv::cluster` as of release 0.1.0. Frozen: see `mod.rs`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::str::FromStr;

use dkv::cluster::{Member, Options, Policies, Worker};
use dkv::cluster::exams::{integer_key, integer_snapshot, string_snapshot};
use dkv::cluster::random::Random;
use dkv::cluster::scenario::{
    Asking, Command, ELAPSED_MS_MAX, Expectation, Fact, Failure, Fate, LINES_MAX, LINE_BYTES_MAX, Line,
    MEMBERS_MAX, Messages, NODES_MAX, OUTPUT_BYTES_MAX, OutcomeFacts, PROPOSALS_MAX, ParseError, Report,
    Request, RoleName, SOURCE_BYTES_MAX, Session, Setup, cluster_line,
};
use dkv::cluster::trace::{Event, Trace};
use dkv::cluster::workload::{Generator, OPS_MAX, Workload, WorkloadError};
use dkv::kv::{BTreeEngine, Op, Rules, Store};
use dkv::raft::{
    Bytes, Configuration, EntryId, Index, MemberChange, MessageKind, NodeId, RequestId, Term, Timer,
};
use dkv::replica::Input;

use super::has;

// cluster::exams::integer_key
fn call_integer_key(key: i64) -> Bytes { integer_key(key) }

// cluster::exams::integer_snapshot
fn call_integer_snapshot<P: Policies, K: Rules>(id: NodeId, member: &Member<Store<BTreeEngine, K>, P>)
    -> Result<Vec<u8>, String>
{
    integer_snapshot::<P, K>(id, member)
}

// cluster::exams::string_snapshot
fn call_string_snapshot<P: Policies, K: Rules>(member: &Member<Store<BTreeEngine, K>, P>)
    -> Result<Vec<u8>, String>
{
    string_snapshot::<P, K>(member)
}

// cluster::random::Random
fn random_traits(this: Random) -> impl Clone + Debug + Ord + Hash + Send + Sync { this }
fn random_new(seed: u64) -> Random { Random::new(seed) }
fn random_next_u64(this: &mut Random) -> u64 { Random::next_u64(this) }
fn random_below(this: &mut Random, bound: u64) -> u64 { Random::below(this, bound) }
fn random_between(this: &mut Random, low: u64, high: u64) -> u64 { Random::between(this, low, high) }
fn random_chance(this: &mut Random, permille: u64) -> bool { Random::chance(this, permille) }
fn random_pick<'a, T>(this: &mut Random, all: &'a [T]) -> &'a T { Random::pick::<T>(this, all) }

// cluster::scenario::Asking
fn asking_literal(at: Option<NodeId>, name: Option<String>, deliver: bool) -> Asking {
    Asking { at, name, deliver }
}
fn asking_traits(this: Asking) -> impl Clone + Debug + Eq + Send + Sync { this }

// cluster::scenario::Command
fn command_match(this: Command) {
    match this {
        Command::Ask(a, b) => has::<(Request, Asking)>((a, b)),
        Command::Cancel(a) => has::<String>(a),
        Command::Partition(a) => has::<Vec<NodeId>>(a),
        Command::Cut(a, b) => has::<(NodeId, NodeId)>((a, b)),
        Command::Restore(a, b) => has::<(NodeId, NodeId)>((a, b)),
        Command::Crash(a, b) => has::<(NodeId, usize)>((a, b)),
        Command::Restart(a) => has::<NodeId>(a),
        Command::Join(a) => has::<NodeId>(a),
        Command::Retire(a) => has::<NodeId>(a),
        Command::BackUp(a) => has::<NodeId>(a),
        Command::LoseDisk(a) => has::<NodeId>(a),
        Command::RollBackDisk(a) => has::<NodeId>(a),
        Command::HoldDisk(a) => has::<NodeId>(a),
        Command::ReleaseDisk(a) => has::<NodeId>(a),
        Command::Sync(a, b) => has::<(NodeId, Option<usize>)>((a, b)),
        Command::Work(a, b) => has::<(NodeId, Worker)>((a, b)),
        Command::Compact(a) => has::<NodeId>(a),
        Command::DeliverOn(a) => has::<Messages>(a),
        Command::Drop(a) => has::<Messages>(a),
        Command::Duplicate(a) => has::<Messages>(a),
        Command::Delay(a, b) => has::<(NodeId, NodeId)>((a, b)),
        Command::Timeout(a, b) => has::<(NodeId, Timer)>((a, b)),
        Command::Campaign(a) => has::<NodeId>(a),
        Command::Elapse(a) => has::<u64>(a),
        Command::AwaitLeader(a) => has::<u64>(a),
        Command::Status(a) => has::<Vec<NodeId>>(a),
        Command::Log(a) => has::<NodeId>(a),
        Command::Store(a) => has::<NodeId>(a),
        Command::Trace(a) => has::<bool>(a),
        Command::Expect(a) => has::<Expectation>(a),
        Command::Heal | Command::Deliver | Command::Stabilize | Command::Links => {}
    }
}
fn command_traits(this: Command) -> impl Clone + Debug + Eq + Send + Sync { this }

// cluster::scenario::ELAPSED_MS_MAX
const _: u64 = ELAPSED_MS_MAX;

// cluster::scenario::Expectation
fn expectation_match(this: Expectation) {
    match this {
        Expectation::Leader(a) => has::<Option<NodeId>>(a),
        Expectation::Member(a, b) => has::<(NodeId, Fact)>((a, b)),
        Expectation::Outcome(a, b) => has::<(String, OutcomeFacts)>((a, b)),
        Expectation::Answered(a) => has::<String>(a),
        Expectation::Members(a) => has::<Configuration>(a),
        Expectation::Partitioned(a, b) => has::<(NodeId, bool)>((a, b)),
        Expectation::Committed(a) => has::<EntryId>(a),
        Expectation::Queued(a, b, c) => has::<(NodeId, NodeId, usize)>((a, b, c)),
        Expectation::Inflight(a, b, c) => has::<(NodeId, NodeId, usize)>((a, b, c)),
        Expectation::HashEqual(a) => has::<Vec<NodeId>>(a),
        Expectation::Converged | Expectation::Folded => {}
    }
}
fn expectation_traits(this: Expectation) -> impl Clone + Debug + Eq + Send + Sync { this }

// cluster::scenario::Fact
fn fact_match(this: Fact) {
    match this {
        Fact::Role(a) => has::<RoleName>(a),
        Fact::Fault(a) => has::<bool>(a),
        Fact::Term(a) => has::<Term>(a),
        Fact::DurableTerm(a) => has::<Term>(a),
        Fact::Vote(a) => has::<Option<NodeId>>(a),
        Fact::Last(a) => has::<EntryId>(a),
        Fact::Commit(a) => has::<Index>(a),
        Fact::Applied(a) => has::<Index>(a),
        Fact::Durable(a) => has::<Index>(a),
        Fact::Unsynced(a) => has::<usize>(a),
        Fact::Snapshot(a) => has::<Option<EntryId>>(a),
        Fact::Purged(a) => has::<Index>(a),
        Fact::Staged(a) => has::<Option<u64>>(a),
        Fact::Holds(a, b) => has::<(Index, Option<Term>)>((a, b)),
        Fact::Waiting(a) => has::<usize>(a),
        Fact::Revision(a) => has::<u64>(a),
        Fact::Keys(a) => has::<usize>(a),
        Fact::Get(a, b) => has::<(Bytes, Option<Bytes>)>((a, b)),
        Fact::Version(a, b) => has::<(Bytes, Option<u64>)>((a, b)),
        Fact::Created(a, b) => has::<(Bytes, Option<u64>)>((a, b)),
        Fact::SnapshotBytes(a) => has::<usize>(a),
    }
}
fn fact_traits(this: Fact) -> impl Clone + Debug + Eq + Display + Send + Sync { this }

// cluster::scenario::Failure
fn failure_literal(line: usize, command: String, expected: String, found: String, status: Vec<String>)
    -> Failure
{
    Failure { line, command, expected, found, status }
}
fn failure_traits(this: Failure) -> impl Clone + Debug + Eq + Display + std::error::Error + Send + Sync {
    this
}

// cluster::scenario::Fate
fn fate_match(this: Fate) {
    match this {
        Fate::Pending | Fate::Applied | Fate::Read | Fate::MembersChanged | Fate::Transferred
            | Fate::RefusedNotLeader | Fate::RefusedTermChanged | Fate::RefusedTransferring
            | Fate::RefusedBusy | Fate::RefusedChangeInProgress | Fate::RefusedInvalidChange
            | Fate::RefusedNotVoter | Fate::RefusedInvalidProposal | Fate::RefusedNoRoom | Fate::Lost
            | Fate::Unknown => {}
    }
}
fn fate_traits(this: Fate) -> impl Copy + Debug + Eq + Send + Sync { this }

// cluster::scenario::LINES_MAX
const _: usize = LINES_MAX;

// cluster::scenario::LINE_BYTES_MAX
const _: usize = LINE_BYTES_MAX;

// cluster::scenario::Line
fn line_literal(number: usize, text: String, command: Command) -> Line { Line { number, text, command } }
fn line_traits(this: Line) -> impl Clone + Debug + Eq + Send + Sync { this }

// cluster::scenario::MEMBERS_MAX
const _: u64 = MEMBERS_MAX;

// cluster::scenario::Messages
fn messages_literal(from: NodeId, to: NodeId, count: usize, skip: usize) -> Messages {
    Messages { from, to, count, skip }
}
fn messages_traits(this: Messages) -> impl Copy + Debug + Eq + Send + Sync { this }

// cluster::scenario::NODES_MAX
const _: u64 = NODES_MAX;

// cluster::scenario::OUTPUT_BYTES_MAX
const _: usize = OUTPUT_BYTES_MAX;

// cluster::scenario::OutcomeFacts
fn outcome_facts_literal(
    fate: Fate, at: Option<EntryId>, revision: Option<u64>, response: Option<String>,
    value: Option<Option<Bytes>>,
) -> OutcomeFacts {
    OutcomeFacts { fate, at, revision, response, value }
}
fn outcome_facts_traits(this: OutcomeFacts) -> impl Clone + Debug + Eq + Display + Send + Sync { this }

// cluster::scenario::PROPOSALS_MAX
const _: u64 = PROPOSALS_MAX;

// cluster::scenario::ParseError
fn parse_error_literal(line: usize, column: usize, reason: String) -> ParseError {
    ParseError { line, column, reason }
}
fn parse_error_traits(this: ParseError)
    -> impl Clone + Debug + Eq + Display + std::error::Error + Send + Sync
{
    this
}

// cluster::scenario::Report
fn report_literal(output: String, steps: u64, trace_hash: u64, time_ms: u64, failure: Option<Failure>)
    -> Report
{
    Report { output, steps, trace_hash, time_ms, failure }
}
fn report_traits(this: Report) -> impl Clone + Debug + Eq + Send + Sync { this }

// cluster::scenario::Request
fn request_match(this: Request) {
    match this {
        Request::Propose(a, b, c) => has::<(Op, Option<Session>, u64)>((a, b, c)),
        Request::Read(a) => has::<Bytes>(a),
        Request::OpenSession(a) => has::<String>(a),
        Request::CloseSession(a) => has::<String>(a),
        Request::Change(a) => has::<Vec<MemberChange>>(a),
        Request::Transfer(a) => has::<NodeId>(a),
        Request::ReadAll => {}
    }
}
fn request_traits(this: Request) -> impl Clone + Debug + Eq + Send + Sync { this }

// cluster::scenario::RoleName
fn role_name_match(this: RoleName) {
    match this {
        RoleName::Follower | RoleName::PreCandidate | RoleName::Candidate | RoleName::Leader
            | RoleName::Down => {}
    }
}
fn role_name_traits(this: RoleName) -> impl Copy + Debug + Eq + Send + Sync { this }

// cluster::scenario::SOURCE_BYTES_MAX
const _: usize = SOURCE_BYTES_MAX;

// cluster::scenario::Scenario
fn scenario_traits(this: dkv::cluster::scenario::Scenario) -> impl Clone + Debug + Eq + Send + Sync { this }
fn scenario_parse(text: &str) -> Result<dkv::cluster::scenario::Scenario, ParseError> {
    dkv::cluster::scenario::Scenario::parse(text)
}
fn scenario_intent(this: &dkv::cluster::scenario::Scenario) -> &str {
    dkv::cluster::scenario::Scenario::intent(this)
}
fn scenario_setup(this: &dkv::cluster::scenario::Scenario) -> &Setup {
    dkv::cluster::scenario::Scenario::setup(this)
}
fn scenario_lines(this: &dkv::cluster::scenario::Scenario) -> &[Line] {
    dkv::cluster::scenario::Scenario::lines(this)
}
fn scenario_run(this: &dkv::cluster::scenario::Scenario, trace: bool) -> Report {
    dkv::cluster::scenario::Scenario::run(this, trace)
}
fn scenario_run_under<P: Policies>(this: &dkv::cluster::scenario::Scenario, trace: bool) -> Report {
    dkv::cluster::scenario::Scenario::run_under::<P>(this, trace)
}
fn scenario_run_with<P: Policies, K: Rules>(this: &dkv::cluster::scenario::Scenario, trace: bool) -> Report {
    dkv::cluster::scenario::Scenario::run_with::<P, K>(this, trace)
}

// cluster::scenario::Session
fn session_literal(name: String, sequence: u64) -> Session { Session { name, sequence } }
fn session_traits(this: Session) -> impl Clone + Debug + Eq + Send + Sync { this }

// cluster::scenario::Setup
fn setup_literal(nodes: u64, options: Options, is_strict: bool, text: String) -> Setup {
    Setup { nodes, options, is_strict, text }
}
fn setup_traits(this: Setup) -> impl Clone + Debug + Eq + Send + Sync { this }

// cluster::scenario::cluster_line
fn call_cluster_line(nodes: u64, options: &Options) -> String { cluster_line(nodes, options) }

// cluster::trace::Event
fn event_match(this: Event) {
    match this {
        Event::Deliver(a, b) => has::<(NodeId, MessageKind)>((a, b)),
        Event::Forward(a) => has::<NodeId>(a),
        Event::Sync(a) => has::<u32>(a),
        Event::Timeout(a) => has::<Timer>(a),
        Event::Cancel(a) => has::<RequestId>(a),
        Event::Applied(a) => has::<Index>(a),
        Event::SnapshotWritten(a) => has::<EntryId>(a),
        Event::SnapshotArrived(a, b) => has::<(EntryId, bool)>((a, b)),
        Event::Crash(a) => has::<usize>(a),
        Event::Start | Event::Request | Event::Compact => {}
    }
}
fn event_traits(this: Event) -> impl Clone + Debug + Ord + Hash + Display + Send + Sync { this }
fn event_of<C, A>(input: &Input<C, A>) -> Event { Event::of::<C, A>(input) }

// cluster::trace::Trace
fn trace_traits(this: Trace) -> impl Clone + Debug + Ord + Hash + Send + Sync { this }
fn trace_hash(this: &Trace) -> u64 { Trace::hash(this) }
fn trace_steps(this: &Trace) -> u64 { Trace::steps(this) }
fn trace_take_lines(this: &mut Trace) -> Vec<String> { Trace::take_lines(this) }

// cluster::workload::Generator
fn generator_traits(this: Generator) -> impl Clone + Debug + Eq + Send + Sync { this }
fn generator_new(seed: u64) -> Generator { Generator::new(seed) }
fn generator_next_u64(this: &mut Generator) -> u64 { Generator::next_u64(this) }

// cluster::workload::OPS_MAX
const _: u64 = OPS_MAX;

// cluster::workload::Scenario
fn scenario_match(this: dkv::cluster::workload::Scenario) {
    match this {
        dkv::cluster::workload::Scenario::Default | dkv::cluster::workload::Scenario::Partition
            | dkv::cluster::workload::Scenario::Normal | dkv::cluster::workload::Scenario::Fault => {}
    }
}
fn scenario_traits_2(this: dkv::cluster::workload::Scenario)
    -> impl Copy + Debug + Ord + Hash + FromStr<Err = String> + Send + Sync
{
    this
}

// cluster::workload::Workload
fn workload_literal(seed: u64, ops: u64, keys: u64, scenario: dkv::cluster::workload::Scenario) -> Workload {
    Workload { seed, ops, keys, scenario }
}
fn workload_traits(this: Workload) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }
fn workload_run(this: &Workload) -> Result<Vec<u8>, WorkloadError> { Workload::run(this) }

// cluster::workload::WorkloadError
fn workload_error_match(this: WorkloadError) {
    match this {
        WorkloadError::Invalid(a) => has::<String>(a),
        WorkloadError::Broken(a) => has::<String>(a),
    }
}
fn workload_error_traits(this: WorkloadError)
    -> impl Clone + Debug + Eq + Display + std::error::Error + Send + Sync
{
    this
}
