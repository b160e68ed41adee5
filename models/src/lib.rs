//! Models of the consensus code that ships, explored by [stateright](https://www.stateright.rs).
//!
//! ```text
//!    configurations          what may happen, how often, and why this world exists
//!          │
//!    environment             links, clients, operators, timers, power: one action at a time
//!          │ step
//!        memo ───── local    every distinct step once; the shipped Replica and its executor run in local
//!          │
//!        state ── converge   one moment of the cluster; a fair run from it
//!        parts ── interned   what it consists of, each part once
//!          │
//!      properties ─ oracle   what must hold of the cluster, and of what clients are told; promises must be kept later too
//!      witnesses             what must have been seen
//!          │
//!        check ── search     exhaust, report; every state depth first
//!          ├── difference      what other code reaches, and how it gets there
//!          ├── model           the same as a stateright Model: to shorten what is found, and to look around
//!          └── simulate        the same steps at random, for what is too large to be exhausted
//! ```
//!
//! **Three models.** That is the *direct model*, the fast and complete one. Above it are two others, each checked
//! against the next:
//!
//! ```text
//!        spec ── spec::explore   the abstract cluster, no line of the shipped code; exhausted by itself
//!          ▲ every step is a step of it, or none                     refinement
//!       actors                   the shipped Replica as stateright actors; two terms, a million states
//!          ║ the same states                                      tests/it/refinement
//!        model                   the direct model
//! ```
//!
//! Beside them [`sequences`] explores the store alone, since all replicas are wrong alike where it is, and [`trees`] its map of keys.
//! [`refinement`] also follows simulated clusters, step by step; [`steps`] hands each step of the direct model to the
//! proof's spec (`proofs/conformance`). [`layers`] names the bounds, [`exhaust`] runs them.
//!
//! **What is explored.** [`dkv::cluster::Member`], which is the replica that the server runs, the store that
//! ships, a disk whose unsynced writes a crash can lose, and the executor between them. Around it are links
//! that can be cut, or that double, lose and reorder. Between two events the code is the shipped code;
//! nothing of the protocol is written down here a second time. Commands are one byte each and stand for
//! commands of the store ([`commands`]). The cluster is founded as a fixed cluster is: genesis disks, member
//! 0 leads term 1. A timer that is set may fire at any moment.
//!
//! **Bounds are in the state.** How often clients propose, links fail, timers fire and members crash is
//! counted in the state and limited by the configuration ([`budgets`]), never by the checker: a limit on
//! depth would skip states that a shorter path reaches. What changes nothing costs nothing.
//!
//! **Exhausted means expanded.** A run is called exhausted only if the successors of every distinct state were computed;
//! whatever stopped a search early shows up as truncated. The direct model is exhausted by a search of its own (`search`), and in
//! small configurations a test has stateright's checker find as many states and transitions, as deep; the others are exhausted by stateright
//! ([`exhaust`]).
//!
//! **Nothing holds by default.** A situation that a configuration exists for has a name and must have
//! been met; an exhausted run without it fails as vacuous.
//!
//! **Violations are states.** A step that breaks a property, or panics, leads to a state that says so
//! and has no successors. So properties over steps cost nothing where they hold, and every
//! counterexample is a path that the Explorer can show.
//!
//! **Identity.** A state is compared by a 64-bit fingerprint of all its content, each part of which
//! enters by its own 64-bit hash ([`interned`]). With n distinct states the expected number of pairs that
//! are taken for one is about n²/2⁶⁵: 3·10⁻⁶ for ten million. A member that is down is its disk and nothing else.
//!
//! **Every distinct step once.** What a replica does depends on the replica and its input, and millions of
//! states are made of some hundred replicas. So steps and verdicts are remembered ([`memo`]), exactly and
//! never across bugs, and a test explores without that and compares.
//!
//! **Up to renaming.** After a cold start all members are equal; configurations that say so are explored up to
//! [`symmetry`], which each run shows for its own steps.
//!
//! **Why the replica and not the bare node.** The numbers of states and transitions are equal, since what a
//! leader's replica remembers of its clients follows from its log. So the answers to clients are
//! checked, and what is explored is all that a server decides.
//!
//! Left out: more than five members, and five but in small worlds and on random walks ([`simulate`]); faults of disks beyond the loss of what was
//! not synced; single-step changes of members (the core has none). A bug in what nothing here has is found by tests
//! or not at all.

pub mod actors;
pub mod bug_search;
pub mod bugs;
pub mod checker;
pub mod cluster;
pub mod configurations;
pub mod direct;
pub mod explorer;
pub mod inputs;
pub mod properties;
pub mod refinement;
pub mod search;
pub mod store;
pub mod suite;
pub mod support;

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
    gallery = {explorer::counterexamples::{*, CounterexampleBrowser as Gallery}};
    hunt = {bug_search::{*, detectable_bugs as quarry, search as hunt, search_all as hunt_all}};
    layers = {suite::auxiliary::{*, AuxiliaryModel as Layer}};
    local = {cluster::local::*, cluster::member::{Effects, Event, Input, Outcome, Told}};
    meaning = {properties::reference::{*, ReferenceStore as Meaning}};
    progress = {search::progress::{*, Progress as Pace}};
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
