//! Uses `dkv::recording` as of release 0.1.0. Frozen: see `mod.rs`.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::sync::Arc;

use dkv::cluster::invariants::Ledger;
use dkv::cluster::trace::Event;
use dkv::codec::Wire;
use dkv::kv::Response;
use dkv::raft::{Bytes, Durable, Index, Limits, Node, NodeId, Raft, Term};
use dkv::raft::invariants::Verdict;
use dkv::recording::{Effects, Input};
use dkv::recording::format::{
    End, FRAME_BYTES, MAGIC, Recording, Source, Start, Step, Unreadable, put_end, put_steps, write_start,
};
use dkv::recording::order::{Broken, Happening, Life, Plan, Reels};
use dkv::recording::output::{Output, Part};
use dkv::recording::replay::{Difference, Replay, Story, Unequal, describe};
use dkv::recording::together::Together;
use dkv::replica::{Replica, Rules, SnapshotPolicy};

use super::has;

// recording::Effects
fn effects_alias(this: Effects) -> dkv::replica::Effects<Bytes, Response> { this }

// recording::Input
fn input_alias(this: Input) -> dkv::replica::Input<Bytes, Response> { this }

// recording::format::End
fn end_match(this: End) {
    match this {
        End::Torn { rest_bytes } => has::<u64>(rest_bytes),
        End::Stopped | End::Full | End::Late | End::Disk | End::Panicked => {}
    }
}
fn end_traits(this: End) -> impl Copy + Debug + Ord + Hash + Display + Send + Sync { this }

// recording::format::FRAME_BYTES
const _: usize = FRAME_BYTES;

// recording::format::MAGIC
const _: &[u8; 8] = MAGIC;

// recording::format::Recording
fn recording_traits<S: Send + Sync>(this: Recording<S>) -> impl Send + Sync { this }
fn recording_open<S: Source>(source: S) -> Result<(Start, Durable<Bytes>, Recording<S>), Unreadable> {
    Recording::<S>::open(source)
}
fn recording_step<S: Source>(this: &mut Recording<S>) -> Result<Option<Step>, Unreadable> {
    Recording::<S>::step(this)
}
fn recording_end<S: Source>(this: &Recording<S>) -> Option<End> { Recording::<S>::end(this) }

// recording::format::Source
fn source_blanket(this: impl FnMut(usize, &mut Vec<u8>) -> Result<(), String>) -> impl Source { this }

// recording::format::Start
fn start_literal(
    program: String, started_us: u64, member: NodeId, limits: Limits, snapshots: SnapshotPolicy,
    applied: Index, output: Output,
) -> Start {
    Start { program, started_us, member, limits, snapshots, applied, output }
}
fn start_traits(this: Start) -> impl Clone + Debug + Eq + Send + Sync { this }
fn start_new(
    started_us: u64, member: NodeId, argument_2: (Limits, SnapshotPolicy), applied: Index, effects: &Effects,
) -> Start {
    Start::new(started_us, member, argument_2, applied, effects)
}

// recording::format::Step
fn step_literal(time_us: u64, input: Input, output: Option<Output>) -> Step {
    Step { time_us, input, output }
}
fn step_traits(this: Step) -> impl Clone + Debug + Eq + Send + Sync { this }

// recording::format::Unreadable
fn unreadable_literal(offset_bytes: u64, reason: String) -> Unreadable { Unreadable { offset_bytes, reason } }
fn unreadable_traits(this: Unreadable)
    -> impl Clone + Debug + Eq + Display + std::error::Error + Send + Sync
{
    this
}

// recording::format::put_end
fn call_put_end(end: End, out: &mut Vec<u8>) { put_end(end, out) }

// recording::format::put_steps
fn call_put_steps<'a>(
    first: u64, steps: &mut impl Iterator<Item = (u64, &'a Input, Option<Output>)>, out: &mut Vec<u8>,
) -> u64 {
    put_steps(first, steps, out)
}

// recording::format::write_start
fn call_write_start<E>(start: &Start, disk: &Durable<Bytes>, take: impl FnMut(&[u8]) -> Result<(), E>)
    -> Result<(), E>
{
    write_start::<E>(start, disk, take)
}

// recording::order::Broken
fn broken_literal(file: usize, reason: String) -> Broken { Broken { file, reason } }
fn broken_traits(this: Broken) -> impl Clone + Debug + Eq + Send + Sync { this }

// recording::order::Happening
fn happening_match(this: Happening) {
    match this {
        Happening::Start(a) => has::<Life>(a),
        Happening::Step(a) => has::<Step>(a),
        Happening::Gone(a) => has::<Life>(a),
    }
}
fn happening_traits(this: Happening) -> impl Clone + Debug + Display + Send + Sync { this }
fn happening_time_us(this: &Happening) -> Option<u64> { Happening::time_us(this) }

// recording::order::Life
fn life_alias(this: Life) -> Arc<(Start, Durable<Bytes>)> { this }

// recording::order::Plan
fn plan_fields(this: &Plan) { let _: &u64 = &this.unseen; }
fn plan_traits(this: Plan) -> impl Clone + Debug + Send + Sync { this }
fn plan_of<S: Source>(files: usize, open: impl Fn(usize) -> Result<S, String>) -> Result<Plan, Broken> {
    Plan::of::<S>(files, open)
}
fn plan_members(this: &Plan) -> impl Iterator<Item = NodeId> + '_ { Plan::members(this) }
fn plan_length(this: &Plan, member: usize) -> usize { Plan::length(this, member) }
fn plan_may_happen(this: &Plan, happened: &[u32], member: usize) -> bool {
    Plan::may_happen(this, happened, member)
}
fn plan_next(this: &Plan, happened: &[u32]) -> Option<usize> { Plan::next(this, happened) }

// recording::order::Reels
fn reels_traits<S: Send + Sync, O: Send + Sync>(this: Reels<S, O>) -> impl Send + Sync { this }
fn reels_new<S: Source, O: Fn(usize) -> Result<S, String>>(plan: &Plan, open: O) -> Reels<S, O> {
    Reels::<S, O>::new(plan, open)
}
fn reels_next<S: Source, O: Fn(usize) -> Result<S, String>>(this: &mut Reels<S, O>, member: usize)
    -> Result<Happening, Broken>
{
    Reels::<S, O>::next(this, member)
}

// recording::output::Output
fn output_traits(this: Output) -> impl Copy + Debug + Default + Ord + Hash + Wire + Send + Sync { this }
fn output_of(effects: &Effects, buffer: &mut Vec<u8>) -> Output { Output::of(effects, buffer) }
fn output_part(this: &Output, part: Part) -> Option<u32> { Output::part(this, part) }
fn output_differences(this: Output, other: Output) -> impl Iterator<Item = Part> {
    Output::differences(this, other)
}

// recording::output::Part
fn part_match(this: Part) {
    match this {
        Part::Write | Part::Messages | Part::Forwards | Part::Snapshots | Part::Apply | Part::Answers
            | Part::Timers | Part::Leadership => {}
    }
}
fn part_traits(this: Part) -> impl Copy + Debug + Ord + Hash + Display + Send + Sync { this }
const fn part_all() -> [Part; 8] { Part::ALL }
fn part_describe(this: Part, effects: &Effects) -> Option<String> { Part::describe(this, effects) }

// recording::replay::Difference
fn difference_literal(step: u64, event: Event, parts: Vec<Unequal>) -> Difference {
    Difference { step, event, parts }
}
fn difference_traits(this: Difference)
    -> impl Clone + Debug + Eq + Display + std::error::Error + Send + Sync
{
    this
}

// recording::replay::Replay
fn replay_defaults(this: Replay) -> Replay<Raft> { this }
fn replay_traits<R: Send + Sync + Clone + Debug>(this: Replay<R>) -> impl Clone + Debug + Send + Sync { this }
fn replay_start<R: Rules>(start: &Start, disk: &Durable<Bytes>)
    -> Result<(Replay<R>, Effects), Box<Difference>>
{
    Replay::<R>::start(start, disk)
}
fn replay_step<R: Rules>(this: &mut Replay<R>, step: Step) -> Result<Effects, Box<Difference>> {
    Replay::<R>::step(this, step)
}
fn replay_replica<R: Rules>(this: &Replay<R>) -> &Replica<Bytes, Response, R> { Replay::<R>::replica(this) }
fn replay_steps<R: Rules>(this: &Replay<R>) -> u64 { Replay::<R>::steps(this) }

// recording::replay::Story
fn story_fields(this: &Story) {
    let _: &Term = &this.first_term;
    let _: &Term = &this.last_term;
    let _: &u64 = &this.campaigns;
    let _: &u64 = &this.elections_won;
    let _: &Index = &this.commit;
}
fn story_traits(this: Story) -> impl Copy + Debug + Eq + Send + Sync { this }
fn story_begin<R: Rules>(replay: &Replay<R>) -> Story { Story::begin::<R>(replay) }
fn story_note<R: Rules>(this: &mut Story, replay: &Replay<R>) { Story::note::<R>(this, replay) }

// recording::replay::Unequal
fn unequal_literal(part: Part, recorded: Option<u32>, replayed: Option<String>) -> Unequal {
    Unequal { part, recorded, replayed }
}
fn unequal_traits(this: Unequal) -> impl Clone + Debug + Eq + Send + Sync { this }

// recording::replay::describe
fn call_describe(input: &Input) -> String { describe(input) }

// recording::together::Together
fn together_defaults(this: Together) -> Together<Raft> { this }
fn together_traits<R: Sync + Send + Clone + Debug + Rules>(this: Together<R>)
    -> impl Clone + Debug + Default + Display + Send + Sync
{
    this
}
fn together_node<R: Rules>(this: &Together<R>, id: NodeId) -> Option<&Node<Bytes, R>> {
    Together::<R>::node(this, id)
}
fn together_ledger<R: Rules>(this: &Together<R>) -> Option<&Ledger<Bytes>> { Together::<R>::ledger(this) }
fn together_leaders<R: Rules>(this: &Together<R>) -> &BTreeMap<Term, NodeId> { Together::<R>::leaders(this) }
fn together_happen<R: Rules>(this: &mut Together<R>, id: NodeId, happening: Happening) -> Verdict {
    Together::<R>::happen(this, id, happening)
}
