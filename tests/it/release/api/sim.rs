//! Uses the simulation runs of `dkv::sim` as of release 0.1.0. Frozen: see `mod.rs`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::{AddAssign, ControlFlow};

use dkv::cluster::{Cluster, Given, Options, Policies, Worker};
use dkv::cluster::links::Link;
use dkv::cluster::random::Random;
use dkv::cluster::scenario::Scenario;
use dkv::kv::{BTreeEngine, Rules, Store};
use dkv::raft::{MemberChange, MessageKind, NodeId, Role, Timer};
use dkv::sim::{BriefSessions, CALM_MS_MAX, CALM_STEPS_MAX, Report, Run, SESSION_TTL_ENTRIES};
use dkv::sim::action::{Action, ClientNumber};
use dkv::sim::coverage::{Coverage, Fault, ROLES, Shape, role_place};
use dkv::sim::history::Call;
use dkv::sim::plan::{ELECTION_TIMEOUT_MS, MEMBERS_MAX, Plan};
use dkv::sim::replay::{LIVENESS, replay, reproduce};
use dkv::sim::script::script;
use dkv::sim::shrink::{Shrunk, Step, shrink};
use dkv::sim::world::{Failure, StoreOf, Work, World};

use super::has;

// sim::BriefSessions
fn brief_sessions_defaults(this: BriefSessions) -> BriefSessions<dkv::kv::Shipped> { this }
fn brief_sessions_traits<K: Send + Sync + Copy + Debug + Default + Ord + Hash + Rules>(this: BriefSessions<K>)
    -> impl Copy + Debug + Default + Ord + Hash + Rules + Send + Sync
{
    this
}

// sim::CALM_MS_MAX
const _: u64 = CALM_MS_MAX;

// sim::CALM_STEPS_MAX
const _: u64 = CALM_STEPS_MAX;

// sim::Report
fn report_literal(
    steps: u64, rounds: u64, time_ms: u64, longest_calm_ms: u64, longest_calm_steps: u64, committed: u64,
    terms: u64, work: Work, coverage: Coverage, trace_hash: u64, failure: Option<Failure>,
) -> Report {
    Report { steps, rounds, time_ms, longest_calm_ms, longest_calm_steps, committed, terms, work, coverage,
        trace_hash, failure }
}
fn report_traits(this: Report) -> impl Clone + Debug + Eq + Send + Sync { this }

// sim::Run
fn run_defaults(this: Run) -> Run<dkv::cluster::Shipped, BriefSessions> { this }
fn run_traits<P: Policies, K: Rules + Send + Sync>(this: Run<P, K>) -> impl Send + Sync
where StoreOf<K>: Default, P::Rules: Send + Sync
{
    this
}
fn run_new<P: Policies, K: Rules>(seed: u64, steps: u64) -> Run<P, K>
where StoreOf<K>: Default
{
    Run::<P, K>::new(seed, steps)
}
fn run_remembered<P: Policies, K: Rules>(seed: u64, steps: u64) -> Run<P, K>
where StoreOf<K>: Default
{
    Run::<P, K>::remembered(seed, steps)
}
fn run_recorded<P: Policies, K: Rules>(seed: u64, steps: u64) -> Run<P, K>
where StoreOf<K>: Default
{
    Run::<P, K>::recorded(seed, steps)
}
fn run_followed<P: Policies, K: Rules>(seed: u64, steps: u64) -> Run<P, K>
where StoreOf<K>: Default
{
    Run::<P, K>::followed(seed, steps)
}
fn run_continued<P: Policies, K: Rules>(plan: &Plan, world: World<P, K>, seed: u64) -> Run<P, K>
where StoreOf<K>: Default
{
    Run::<P, K>::continued(plan, world, seed)
}
fn run_advance<P: Policies, K: Rules>(this: &mut Run<P, K>, steps: u64) -> bool
where StoreOf<K>: Default
{
    Run::<P, K>::advance(this, steps)
}
fn run_finish<P: Policies, K: Rules>(this: &mut Run<P, K>) -> Report
where StoreOf<K>: Default
{
    Run::<P, K>::finish(this)
}
fn run_plan<P: Policies, K: Rules>(this: &Run<P, K>) -> &Plan
where StoreOf<K>: Default
{
    Run::<P, K>::plan(this)
}
fn run_world<P: Policies, K: Rules>(this: &Run<P, K>) -> &World<P, K>
where StoreOf<K>: Default
{
    Run::<P, K>::world(this)
}
fn run_take_actions<P: Policies, K: Rules>(this: &mut Run<P, K>) -> Vec<Action>
where StoreOf<K>: Default
{
    Run::<P, K>::take_actions(this)
}
fn run_take_rounds<P: Policies, K: Rules>(this: &mut Run<P, K>) -> (Vec<Vec<Action>>, Vec<Action>)
where StoreOf<K>: Default
{
    Run::<P, K>::take_rounds(this)
}
fn run_take_trace<P: Policies, K: Rules>(this: &mut Run<P, K>) -> Vec<String>
where StoreOf<K>: Default
{
    Run::<P, K>::take_trace(this)
}
fn run_take_given<P: Policies, K: Rules>(this: &mut Run<P, K>) -> Vec<(NodeId, Given<StoreOf<K>>)>
where StoreOf<K>: Default
{
    Run::<P, K>::take_given(this)
}
fn run_report<P: Policies, K: Rules>(this: &Run<P, K>) -> Report
where StoreOf<K>: Default
{
    Run::<P, K>::report(this)
}

// sim::SESSION_TTL_ENTRIES
const _: u64 = SESSION_TTL_ENTRIES;

// sim::action::Action
fn action_match(this: Action) {
    match this {
        Action::Deliver { link, position } => has::<(Link, u32)>((link, position)),
        Action::Drop { link, position } => has::<(Link, u32)>((link, position)),
        Action::Duplicate { link, position } => has::<(Link, u32)>((link, position)),
        Action::Sync { id, count } => has::<(NodeId, u32)>((id, count)),
        Action::Work { id, worker } => has::<(NodeId, Worker)>((id, worker)),
        Action::Timeout { id, timer } => has::<(NodeId, Timer)>((id, timer)),
        Action::OpenSession { client, at } => has::<(ClientNumber, NodeId)>((client, at)),
        Action::Call { client, at, call } => has::<(ClientNumber, NodeId, Call)>((client, at, call)),
        Action::Retry { client, at } => has::<(ClientNumber, NodeId)>((client, at)),
        Action::GiveUp { client } => has::<ClientNumber>(client),
        Action::Replace { client } => has::<ClientNumber>(client),
        Action::Cut(a) => has::<Vec<Link>>(a),
        Action::Restore(a) => has::<Vec<Link>>(a),
        Action::Crash { id, keep } => has::<(NodeId, u32)>((id, keep)),
        Action::Restart(a) => has::<NodeId>(a),
        Action::BackUp(a) => has::<NodeId>(a),
        Action::LoseDisk(a) => has::<NodeId>(a),
        Action::RollBackDisk(a) => has::<NodeId>(a),
        Action::SetClockRate { id, permille } => has::<(NodeId, u64)>((id, permille)),
        Action::Compact(a) => has::<NodeId>(a),
        Action::Join(a) => has::<NodeId>(a),
        Action::ChangeMembers { at, changes } => has::<(NodeId, Vec<MemberChange>)>((at, changes)),
        Action::Transfer { at, to } => has::<(NodeId, NodeId)>((at, to)),
        Action::Retire(a) => has::<NodeId>(a),
    }
}
fn action_traits(this: Action) -> impl Clone + Debug + Eq + Send + Sync { this }

// sim::action::ClientNumber
fn client_number_alias(this: ClientNumber) -> u8 { this }

// sim::coverage::Coverage
fn coverage_traits<'a>(this: Coverage)
    -> impl Clone + Debug + Eq + Default + AddAssign<&'a Coverage> + Send + Sync
{
    this
}
fn coverage_faults(this: &Coverage) -> impl Iterator<Item = (Fault, u64)> + '_ { Coverage::faults(this) }
fn coverage_shapes(this: &Coverage) -> impl Iterator<Item = (Shape, u64)> + '_ { Coverage::shapes(this) }
fn coverage_taken(this: &Coverage) -> impl Iterator<Item = (MessageKind, [u64; 4])> + '_ {
    Coverage::taken(this)
}
fn coverage_forwards(this: &Coverage) -> u64 { Coverage::forwards(this) }

// sim::coverage::Fault
fn fault_match(this: Fault) {
    match this {
        Fault::Loss | Fault::Delay | Fault::Duplication | Fault::Reordering | Fault::Partition
            | Fault::OneWayCut | Fault::IsolatedLeader | Fault::Bridge | Fault::Heal | Fault::Crash
            | Fault::LeaderCrash | Fault::TornCrash | Fault::CrashDuringRestart | Fault::PowerLoss
            | Fault::Restart | Fault::Pause | Fault::SlowDisk | Fault::StuckDisk | Fault::SlowWork
            | Fault::ClockRate | Fault::EmptyDisk | Fault::OlderDisk | Fault::LearnerAdded | Fault::Promotion
            | Fault::Demotion | Fault::Removal | Fault::LeaderRemoval | Fault::JointChange | Fault::Transfer
            | Fault::Compaction | Fault::ClientTimeout | Fault::ClientRetry | Fault::ClientSwitch
            | Fault::ClientEnd => {}
    }
}
fn fault_traits(this: Fault) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }
const fn fault_all() -> [Fault; 34] { Fault::ALL }

// sim::coverage::ROLES
const _: [&str; 4] = ROLES;

// sim::coverage::Shape
fn shape_match(this: Shape) {
    match this {
        Shape::SuffixOverwritten | Shape::FigureEight | Shape::SnapshotInstalled | Shape::SnapshotOverConflict
            | Shape::CompactionDuringTransfer | Shape::JointLeaderOutside | Shape::LeaderRemoved
            | Shape::QuorumLost | Shape::StaleReadRefused | Shape::WriteLost | Shape::RetryAnswered
            | Shape::SessionExpired | Shape::TransferCompleted | Shape::DirectoryRefused
            | Shape::CommittedLater => {}
    }
}
fn shape_traits(this: Shape) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }
const fn shape_all() -> [Shape; 15] { Shape::ALL }

// sim::coverage::role_place
fn call_role_place(role: &Role) -> usize { role_place(role) }

// sim::plan::ELECTION_TIMEOUT_MS
const _: u64 = ELECTION_TIMEOUT_MS;

// sim::plan::MEMBERS_MAX
const _: u64 = MEMBERS_MAX;

// sim::plan::Plan
fn plan_literal(members: u64, clients: u8, options: Options) -> Plan { Plan { members, clients, options } }
fn plan_traits(this: Plan) -> impl Clone + Debug + Eq + Send + Sync { this }
fn plan_draw(random: &mut Random) -> Plan { Plan::draw(random) }

// sim::replay::LIVENESS
const _: &str = LIVENESS;

// sim::replay::replay
fn call_replay<P: Policies, K: Rules>(plan: &Plan, actions: &[Action]) -> World<P, K>
where StoreOf<K>: Default
{
    replay::<P, K>(plan, actions)
}

// sim::replay::reproduce
fn call_reproduce<P: Policies, K: Rules>(
    plan: &Plan, steps: &[Step], name: &str, seed: u64, kept: &mut Vec<Step>,
) -> Option<Failure>
where StoreOf<K>: Default
{
    reproduce::<P, K>(plan, steps, name, seed, kept)
}

// sim::script::script
fn call_script<P: Policies, K: Rules>(
    plan: &Plan, actions: &[Action], failure: &Failure, seed: u64, fails: impl FnMut(&Scenario) -> bool,
) -> String
where StoreOf<K>: Default
{
    script::<P, K>(plan, actions, failure, seed, fails)
}

// sim::shrink::Shrunk
fn shrunk_literal(plan: Plan, actions: Option<Vec<Action>>, tries: u32) -> Shrunk {
    Shrunk { plan, actions, tries }
}
fn shrunk_traits(this: Shrunk) -> impl Clone + Debug + Eq + Send + Sync { this }

// sim::shrink::Step
fn step_fields(this: &Step) { let _: &Action = &this.action; }
fn step_traits(this: Step) -> impl Clone + Debug + Eq + Send + Sync { this }

// sim::shrink::shrink
fn call_shrink(
    plan: &Plan, rounds: Vec<Vec<Action>>,
    fails: impl FnMut(&Plan, &[Step]) -> ControlFlow<(), Option<Vec<Step>>>, tries_max: u32,
) -> Shrunk {
    shrink(plan, rounds, fails, tries_max)
}

// sim::world::Failure
fn failure_literal(name: &'static str, detail: String, step: u64) -> Failure {
    Failure { name, detail, step }
}
fn failure_traits(this: Failure) -> impl Clone + Debug + Eq + Display + std::error::Error + Send + Sync {
    this
}

// sim::world::StoreOf
fn store_of_alias<K>(this: StoreOf<K>) -> Store<BTreeEngine, K> { this }

// sim::world::Work
fn work_literal(operations: u64, answered: u64, reads: u64, undecided: u64) -> Work {
    Work { operations, answered, reads, undecided }
}
fn work_traits(this: Work) -> impl Copy + Debug + Default + Eq + Send + Sync { this }

// sim::world::World
fn world_traits<P: Policies, K: Rules + Send + Sync>(this: World<P, K>) -> impl Send + Sync
where StoreOf<K>: Default, P::Rules: Send + Sync
{
    this
}
fn world_new<P: Policies, K: Rules>(members: u64, clients: ClientNumber, options: Options) -> World<P, K>
where StoreOf<K>: Default
{
    World::<P, K>::new(members, clients, options)
}
fn world_cluster<P: Policies, K: Rules>(this: &World<P, K>) -> &Cluster<StoreOf<K>, P>
where StoreOf<K>: Default
{
    World::<P, K>::cluster(this)
}
fn world_take_trace<P: Policies, K: Rules>(this: &mut World<P, K>) -> Vec<String>
where StoreOf<K>: Default
{
    World::<P, K>::take_trace(this)
}
fn world_failure<P: Policies, K: Rules>(this: &World<P, K>) -> Option<&Failure>
where StoreOf<K>: Default
{
    World::<P, K>::failure(this)
}
fn world_steps<P: Policies, K: Rules>(this: &World<P, K>) -> u64
where StoreOf<K>: Default
{
    World::<P, K>::steps(this)
}
fn world_coverage<P: Policies, K: Rules>(this: &World<P, K>) -> &Coverage
where StoreOf<K>: Default
{
    World::<P, K>::coverage(this)
}
fn world_work<P: Policies, K: Rules>(this: &World<P, K>) -> Work
where StoreOf<K>: Default
{
    World::<P, K>::work(this)
}
fn world_perform<P: Policies, K: Rules>(this: &mut World<P, K>, action: &Action) -> bool
where StoreOf<K>: Default
{
    World::<P, K>::perform(this, action)
}
fn world_close_round<P: Policies, K: Rules>(this: &mut World<P, K>)
where StoreOf<K>: Default
{
    World::<P, K>::close_round(this)
}
