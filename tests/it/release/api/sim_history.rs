//! Uses the history checker of `dkv::sim` as of release 0.1.0. Frozen: see `mod.rs`.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};

use dkv::raft::Bytes;
use dkv::sim::history::{Call, Doing, Found, Operation, Return, Step};
use dkv::sim::linearizable::{Start, Verdict, Violation, check, check_revisions, check_values};
use dkv::sim::linearizable::wgl::{Model, Outcome, Search, Stuck, TAIL, Timed, search};

use super::has;

// sim::history::Call
fn call_match(this: Call) {
    match this {
        Call::Read(a) => has::<Vec<Bytes>>(a),
        Call::Write { compares, then, otherwise } => has::<(Vec<(Bytes, Option<Bytes>)>, Vec<Step>,
            Vec<Step>)>((compares, then, otherwise)),
    }
}
fn call_traits(this: Call) -> impl Clone + Debug + Eq + Display + Send + Sync { this }
fn call_compares(this: &Call) -> &[(Bytes, Option<Bytes>)] { Call::compares(this) }
fn call_keys(this: &Call) -> impl Iterator<Item = &Bytes> { Call::keys(this) }
fn call_steps(this: &Call, succeeded: bool) -> impl Iterator<Item = Doing<'_>> {
    Call::steps(this, succeeded)
}

// sim::history::Doing
fn doing_match<'a>(this: Doing<'a>) {
    match this {
        Doing::Put(a, b) => has::<(&'a Bytes, &'a Bytes)>((a, b)),
        Doing::Delete(a) => has::<&'a Bytes>(a),
        Doing::Get(a) => has::<&'a Bytes>(a),
    }
}
fn doing_traits<'a>(this: Doing<'a>) -> impl Copy + Debug + Eq + Send + Sync { this }
fn doing_key<'a>(this: Doing<'a>) -> &'a Bytes { Doing::<'a>::key(this) }

// sim::history::Found
fn found_literal(value: Bytes, create_revision: u64, mod_revision: u64, version: u64) -> Found {
    Found { value, create_revision, mod_revision, version }
}
fn found_traits(this: Found) -> impl Clone + Debug + Eq + Display + Send + Sync { this }

// sim::history::Operation
fn operation_literal(call: Call, invoked: u64, returned: Option<(u64, Return)>) -> Operation {
    Operation { call, invoked, returned }
}
fn operation_traits(this: Operation) -> impl Clone + Debug + Eq + Display + Send + Sync { this }

// sim::history::Return
fn return_literal(succeeded: bool, revision: Option<u64>, found: Vec<(Bytes, Option<Found>)>) -> Return {
    Return { succeeded, revision, found }
}
fn return_traits(this: Return) -> impl Clone + Debug + Eq + Display + Send + Sync { this }

// sim::history::Step
fn step_match(this: Step) {
    match this {
        Step::Put(a, b) => has::<(Bytes, Bytes)>((a, b)),
        Step::Delete(a) => has::<Bytes>(a),
        Step::Get(a) => has::<Bytes>(a),
    }
}
fn step_traits(this: Step) -> impl Clone + Debug + Eq + Display + Send + Sync { this }

// sim::linearizable::Start
fn start_literal(revision: u64, keys: BTreeMap<Bytes, Found>) -> Start { Start { revision, keys } }
fn start_traits(this: Start) -> impl Clone + Debug + Eq + Default + Send + Sync { this }

// sim::linearizable::Verdict
fn verdict_match(this: Verdict) {
    match this {
        Verdict::NoViolation { steps } => has::<u64>(steps),
        Verdict::Violation(a) => has::<Violation>(a),
        Verdict::Undecided { key, steps } => has::<(Bytes, u64)>((key, steps)),
    }
}
fn verdict_traits(this: Verdict) -> impl Clone + Debug + Eq + Send + Sync { this }

// sim::linearizable::Violation
fn violation_literal(operations: Vec<usize>, detail: String) -> Violation { Violation { operations, detail } }
fn violation_traits(this: Violation) -> impl Clone + Debug + Eq + Display + Send + Sync { this }

// sim::linearizable::check
fn call_check(history: &[Operation], start: &Start, steps_max: u64) -> Verdict {
    check(history, start, steps_max)
}

// sim::linearizable::check_revisions
fn call_check_revisions(history: &[Operation], start: &Start) -> Result<(), Violation> {
    check_revisions(history, start)
}

// sim::linearizable::check_values
fn call_check_values(history: &[Operation], start: &Start, steps_max: u64) -> Verdict {
    check_values(history, start, steps_max)
}

// sim::linearizable::wgl::Model
struct OwnModel<TState, TOperation>(TState, TOperation);
impl<TState: Clone + Ord, TOperation: Ord> Model for OwnModel<TState, TOperation> {
    type State = TState;
    type Operation = TOperation;
    fn step(&self, _: &Self::State, _: &Self::Operation) -> impl Iterator<Item = Self::State> {
        std::iter::empty()
    }
}
fn model_step<This: Model>(this: &This, state: &This::State, operation: &This::Operation)
    -> impl Iterator<Item = This::State>
{
    <This as Model>::step(this, state, operation)
}

// sim::linearizable::wgl::Outcome
fn outcome_match<S>(this: Outcome<S>) {
    match this {
        Outcome::NotLinearizable(a) => has::<Stuck<S>>(a),
        Outcome::Linearizable | Outcome::Undecided => {}
    }
}
fn outcome_traits<S: Send + Sync + Clone + Debug + Eq>(this: Outcome<S>)
    -> impl Clone + Debug + Eq + Send + Sync
{
    this
}

// sim::linearizable::wgl::Search
fn search_literal<S>(outcome: Outcome<S>, steps: u64) -> Search<S> { Search { outcome, steps } }
fn search_traits<S: Send + Sync + Clone + Debug + Eq>(this: Search<S>)
    -> impl Clone + Debug + Eq + Send + Sync
{
    this
}

// sim::linearizable::wgl::Stuck
fn stuck_literal<S>(linearized: usize, last: Vec<usize>, state: S, next: Vec<usize>) -> Stuck<S> {
    Stuck { linearized, last, state, next }
}
fn stuck_traits<S: Send + Sync + Clone + Debug + Eq>(this: Stuck<S>)
    -> impl Clone + Debug + Eq + Send + Sync
{
    this
}

// sim::linearizable::wgl::TAIL
const _: usize = TAIL;

// sim::linearizable::wgl::Timed
fn timed_literal<O>(invoked: u64, returned: Option<u64>, operation: O) -> Timed<O> {
    Timed { invoked, returned, operation }
}
fn timed_traits<O: Send + Sync + Clone + Debug + Eq>(this: Timed<O>)
    -> impl Clone + Debug + Eq + Send + Sync
{
    this
}

// sim::linearizable::wgl::search
fn call_search<M: Model>(model: &M, start: M::State, history: &[Timed<M::Operation>], steps_max: u64)
    -> Search<M::State>
{
    search::<M>(model, start, history, steps_max)
}
