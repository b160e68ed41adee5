//! Models of the production consensus code, checked with [stateright](https://www.stateright.rs).
//!
//! Each folder imports only from the folders below it in this table. `tests/it/layout.rs` enforces that.
//!
//! | folder | contents |
//! |---|---|
//! | `cli` | the subcommands of `cargo model` (binary only) |
//! | [`bug_search`] | searches for every injected bug |
//! | [`explorer`] | stateright's Explorer, and traces as text |
//! | [`suite`] | runs configurations and auxiliary models in parallel |
//! | [`policy`] | exhaustive tests of a start, of a server's files and of its calls |
//! | [`takeover`] | the model of the takeover from a running etcd |
//! | [`auth`] | the model of permissions and their revocation |
//! | [`geo`] | the model of the replication between clusters |
//! | [`shard`] | the model of transactions across groups, and of moves of slots |
//! | [`engine`] | the model of the disk engines |
//! | [`machine`] | models of history, leases and watches in the state machine |
//! | [`host`] | the model of the host |
//! | [`store`] | models of the key-value store alone |
//! | [`servers`] | the actor model over whole servers |
//! | [`actors`] | the actor model: production replicas as stateright actors |
//! | [`refinement`] | the abstract cluster, and the check that replicas refine it |
//! | [`checker`] | exhaustive search, random walks, history checks, reports, traces |
//! | [`direct`] | the direct model: transitions, the step cache, convergence |
//! | [`cluster`] | the cluster state, one member's step, the invariant checks |
//! | [`configurations`] | the named bounds, and why each exists |
//! | [`bugs`] | the injected bugs |
//! | [`properties`] | property names, witnesses, the reference store |
//! | [`inputs`] | commands, request ids, actions, budgets |
//! | [`search`] | depth-first and breadth-first search over any state space |
//! | [`support`] | interning, hashing, caching, panic capture |
//!
//! **Three models of consensus.** The direct model is the fast and complete one. Each model is checked
//! against the one above it:
//!
//! ```text
//!    refinement::spec    the abstract cluster; no production code; exhausted by itself
//!           ▲ every step is an abstract step or a stutter            refinement
//!        actors          production replicas as stateright actors; the two headline properties
//!           ║ the same states                                        tests/it/refinement
//!     direct::model      the direct model
//! ```
//!
//! [`refinement`] also follows simulated clusters step by step. [`direct::steps`] hands each step of the
//! direct model to the proof's specification (`proofs/conformance`).
//!
//! **What is explored.** A member is a [`dkv::cluster::Member`]: the production replica, the production
//! store, a disk that can lose unsynced writes in a crash, and the executor between them. Links can be cut,
//! and can duplicate, lose and reorder messages. The models do not restate any part of the protocol. Each
//! command is one byte that stands for a store command. The cluster bootstraps from genesis disks with member
//! 0 leading term 1. A timer that is set may fire at any moment.
//!
//! The models run the replica and not the bare Raft node. The state counts are equal, because a leader's
//! record of its clients follows from its log, and the answers to clients are checked as well.
//!
//! **Bounds are part of the state.** The state counts proposals, link failures, timeouts and crashes, and the
//! configuration limits them. The checker has no depth limit, which would skip states that a shorter path
//! reaches. An action that changes nothing spends no budget.
//!
//! **Exhausted means expanded.** A run is exhausted only if it computed the successors of every distinct
//! state. A run that stops early is reported as truncated. The direct model uses the search in [`search`]. In
//! small configurations a test requires stateright's checker to find the same states, transitions and depth.
//! Stateright exhausts the other models.
//!
//! **No vacuous passes.** Each configuration names the situations (witnesses) that it exists for. An
//! exhausted run that misses one fails.
//!
//! **Violations are states.** A step that breaks a property or panics leads to a state that records the
//! violation and has no successors. Every counterexample is therefore a path that the Explorer can show.
//!
//! **State identity.** States are compared by a 64-bit fingerprint, to which each part contributes its own
//! 64-bit hash. Among n distinct states the expected number of collisions is about n²/2⁶⁵, or 3·10⁻⁶ for ten
//! million. A member that is down consists of its disk alone.
//!
//! **Each distinct step runs once.** Millions of states consist of a few hundred distinct replicas, so
//! [`direct::memo`] caches steps and verdicts. A test explores without the cache and compares.
//!
//! **Symmetry.** After a cold start all members are equal. Configurations that declare this are explored up
//! to renaming ([`cluster::symmetry`]), and each run verifies the symmetry for its own steps.
//!
//! **Compile time.** An optimised build compiles a generic function again in every crate that calls it, unless
//! the function is `#[inline(never)]` and an upstream crate has instantiated it. The generic entry points here
//! carry that attribute, so the binary, the tests and `proofs/conformance` reuse this crate's copies.
//!
//! Left out: more than five members; five members, except in small configurations and random walks; disk
//! faults other than the loss of unsynced writes; single-step membership changes, which the core does not
//! have.

pub mod actors;
pub mod auth;
pub mod bug_search;
pub mod bugs;
pub mod checker;
pub mod cluster;
pub mod configurations;
pub mod direct;
pub mod engine;
pub mod explorer;
pub mod geo;
pub mod host;
pub mod inputs;
pub mod machine;
pub mod policy;
pub mod properties;
pub mod refinement;
pub mod search;
pub mod servers;
pub mod shard;
pub mod store;
pub mod suite;
pub mod support;
pub mod takeover;

// The module paths of release 0.1.0.
#[doc(hidden)]
pub use self::{
    checker::{difference, exhaust, history, recorded, report, simulate, trace},
    cluster::{links, promises},
    direct::{converge, environment, memo, model},
    explorer::walkthrough,
    inputs::{actions, budgets, requests},
    refinement::spec,
    store::{sequences, trees},
    support::{guard, hashed, interned},
};

/// Declares module paths of release 0.1.0 whose items have moved apart or have new names.
macro_rules! old_modules {
    ($($name:ident = $items:tt;)*) => {
        $(
            #[doc(hidden)]
            pub mod $name {
                pub use crate::$items;
            }
        )*
    };
}

old_modules! {
    ceiling = {search::baseline::{*, Baseline as Ceiling}};
    check = {checker::check::*, checker::report::{Report, Verdict}, suite::{Order, check_all}};
    commands = {inputs::commands::*, cluster::member::{Machine, Node, Subject}};
    gallery = {explorer::counterexamples::{*, BrowserState as Moment, CounterexampleBrowser as Gallery}};
    hunt = {bug_search::{*, detectable_bugs as quarry, search as hunt, search_all as hunt_all}};
    layers = {suite::auxiliary::{*, AuxiliaryModel as Layer}};
    local = {
        cluster::local::{*, ObservedInput as Seen},
        cluster::member::{ClientAnswer as Told, Effects, Event, Input, Outcome},
    };
    meaning = {properties::reference::{*, ReferenceStore as Meaning}};
    progress = {search::progress::{*, Progress as Pace, RunGuard as Watched}};
    state = {
        cluster::member::{Executor, Member, MemberSummary as Standing},
        cluster::state::State,
        cluster::topology::MEMBERS_MAX,
        configurations::READS_MAX,
        inputs::commands::Packet,
    };
    steps = {direct::steps::*, cluster::input::MemberInput as Given};
    symmetry = {cluster::symmetry::*, cluster::state::orbit};
    witnesses = {properties::witnesses::{*, WitnessSet as Noted}};
}
