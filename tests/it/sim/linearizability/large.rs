//! Compares the checker with Porcupine on large histories, both linearizable and corrupted.
//!
//! The calls, effects and returns of clients interleave at random on a linearizable store. Some operations
//! never return, and take effect later or not at all. A corrupted history gives one reader a stale response.
//!
//! Porcupine (`porcupine-rs`, a port of the Go checker) requires every operation to return. Pending
//! operations therefore return last, with a response that the model always accepts. One that never took
//! effect can then be ordered at the end. Porcupine has a time limit only on histories of real members. The
//! generated histories are chosen so that it terminates.

use std::time::Instant;

use dkv::cluster::random::Random;
use dkv::raft::Bytes;
use dkv::sim::history::{Call, Found, Operation, Return};
use dkv::sim::linearizable::{Start, check, check_revisions, check_values};
use porcupine_rs::check_operations;

use super::drafts::call;
use super::{STEPS_MAX, is_violation};
use crate::kit::cases::size;
use crate::kit::porcupine::{Stores, Values, for_porcupine};
use crate::kit::sequential_store::Store;

/// The parameters of a generated history.
#[derive(Clone, Copy, Debug)]
struct Parameters {
    operations: usize,
    clients: u64,
    keys: u64,
    /// The number of kinds of [`call`] to use.
    kinds: u64,
    /// The client abandons this many operations in a thousand.
    unknown_in_1000: u64,
}

enum Client {
    Idle,
    /// The operation at this index is invoked and has not taken effect.
    Invoked(usize),
    /// The operation at this index has taken effect, with this response.
    Applied(usize, Return),
}

fn record(parameters: Parameters, seed: u64) -> Vec<Operation> {
    let random = &mut Random::new(seed);
    let mut store = Store::default();
    let mut history: Vec<Operation> = Vec::with_capacity(parameters.operations);
    let mut clients: Vec<Client> = (0..parameters.clients).map(|_| Client::Idle).collect();
    let mut abandoned: Vec<usize> = Vec::new();
    let mut time = 0;
    while history.len() < parameters.operations {
        time += 1;
        if !abandoned.is_empty() && random.below(20) == 0 {
            let at = abandoned.swap_remove(random.below(abandoned.len() as u64) as usize);
            if random.below(4) > 0 {
                store.apply(&history[at].call, false);
            }
            continue;
        }
        let client = &mut clients[random.below(parameters.clients) as usize];
        *client = match core::mem::replace(client, Client::Idle) {
            Client::Idle => {
                let at = history.len();
                let call = any_call(parameters, at, &store, random);
                history.push(Operation { call, invoked: time, returned: None });
                Client::Invoked(at)
            }
            Client::Invoked(at) if random.below(1000) < parameters.unknown_in_1000 => {
                abandoned.push(at);
                Client::Idle
            }
            Client::Invoked(at) => {
                let call = &history[at].call;
                let bypasses_log = matches!(call, Call::Read(_)) && random.below(4) > 0;
                Client::Applied(at, store.apply(call, bypasses_log))
            }
            Client::Applied(at, answer) => {
                history[at].returned = Some((time, answer));
                Client::Idle
            }
        };
    }
    history
}

fn any_call(parameters: Parameters, at: usize, store: &Store, random: &mut Random) -> Call {
    let key = random.below(parameters.keys);
    let second = (key + 1) % parameters.keys;
    let [key, second] = [key, second].map(|key| format!("k{key}"));
    // At least half of the calls are reads. Half of the compares expect the current value.
    let kind = if random.below(2) == 0 { 0 } else { random.below(parameters.kinds) as u8 };
    let current = store.found(&Bytes::from(key.as_str())).map(|found| found.value);
    let expected = match current.filter(|_| random.below(2) == 0) {
        Some(value) => String::from_utf8_lossy(&value).into_owned(),
        None => format!("v{}", random.below(at as u64 + 1)),
    };
    call(kind, &key, &second, &format!("v{at}"), &expected)
}

/// Corrupts the history: one reader gets the value that a slightly earlier reader saw for the same key.
fn corrupt(history: &mut [Operation], random: &mut Random) {
    loop {
        let from = random.below(history.len() as u64) as usize;
        let to = (from + 1 + random.below(20) as usize).min(history.len() - 1);
        let Some((_, old)) = &history[from].returned else { continue };
        let Some((key, old)) = old.found.first().cloned() else { continue };
        let Some((_, answer)) = &mut history[to].returned else { continue };
        let Some((_, new)) = answer.found.iter_mut().find(|(of, _)| *of == key) else { continue };
        if *new != old {
            *new = old;
            return;
        }
    }
}

/// On single-key calls, the value check agrees with Porcupine.
#[test]
#[ignore = "gate"]
fn the_search_agrees_with_porcupine() {
    let mut linearizable = 0;
    let mut violations = 0;
    for seed in 0..60 {
        let unknown_in_1000 = [0, 2, 5][seed as usize % 3];
        let parameters =
            Parameters { operations: 2000, clients: 2 + seed % 7, keys: 5, kinds: 9, unknown_in_1000 };
        let mut history = record(parameters, seed);
        if seed % 4 > 0 {
            corrupt(&mut history, &mut Random::new(seed));
        }
        let expected = check_operations(&for_porcupine::<Values>(&history));
        let verdict = check_values(&history, &Start::default(), STEPS_MAX);
        assert_eq!(!is_violation(&verdict), expected, "{parameters:?}, seed {seed}: {verdict:?}");
        *if expected { &mut linearizable } else { &mut violations } += 1;
    }
    println!("values of single keys: {linearizable} linearizable, {violations} not");
    assert!(linearizable >= 15 && violations >= 15);
}

/// On transactions over several keys, both checks together agree with Porcupine on a model of the whole store.
#[test]
#[ignore = "gate"]
fn both_checks_agree_with_porcupine_on_transactions() {
    let mut linearizable = 0;
    let mut violations = 0;
    let mut missed = 0;
    for seed in 0..60 {
        let unknown_in_1000 = [0, 3, 6][seed as usize % 3];
        let parameters =
            Parameters { operations: 1000, clients: 2 + seed % 5, keys: 4, kinds: 18, unknown_in_1000 };
        let mut history = record(parameters, seed);
        if seed % 4 > 0 {
            corrupt(&mut history, &mut Random::new(seed));
        }
        let expected = check_operations(&for_porcupine::<Stores>(&history));
        let verdict = check(&history, &Start::default(), STEPS_MAX);
        match (expected, is_violation(&verdict)) {
            (true, true) => panic!("{parameters:?}, seed {seed}: {verdict:?}"),
            (true, false) => linearizable += 1,
            (false, true) => violations += 1,
            (false, false) if parameters.unknown_in_1000 == 0 => {
                panic!("{parameters:?}, seed {seed}: a violation was missed")
            }
            (false, false) => missed += 1,
        }
    }
    println!("transactions: {linearizable} linearizable, {violations} violations found, {missed} missed");
    assert!(linearizable >= 15 && violations >= 15 && missed == 0);
}

/// The largest history that a simulation is likely to record.
#[test]
fn a_very_long_history_is_checked() {
    for (kinds, unknown_in_1000) in [(9, 0), (9, 20), (18, 0), (18, 20)] {
        let parameters =
            Parameters { operations: size(10_000, 100_000), clients: 8, keys: 20, kinds, unknown_in_1000 };
        let mut history = record(parameters, 0);
        let start = Instant::now();
        let by_revisions = check_revisions(&history, &Start::default());
        let half = start.elapsed();
        let verdict = check_values(&history, &Start::default(), STEPS_MAX);
        let both = start.elapsed();
        assert!(by_revisions.is_ok() && !is_violation(&verdict), "{by_revisions:?} {verdict:?}");
        println!("{parameters:?}: revisions in {half:?}, values in {:?}, {verdict:?}", both - half);
        corrupt(&mut history, &mut Random::new(1));
        let start = Instant::now();
        let by_revisions = check_revisions(&history, &Start::default()).is_err();
        let half = start.elapsed();
        let by_values = check_values(&history, &Start::default(), 1_000_000);
        println!(
            "  corrupted: revisions {by_revisions} in {half:?}, values in {:?}: {}",
            start.elapsed() - half,
            match by_values {
                dkv::sim::linearizable::Verdict::Violation(_) => "violation",
                dkv::sim::linearizable::Verdict::NoViolation { .. } => "none",
                dkv::sim::linearizable::Verdict::Undecided { .. } => "undecided",
            }
        );
        assert!(by_revisions, "{parameters:?}");
    }
}

/// A thousand concurrent reads of a key that never existed need no search over their orders.
#[test]
fn reads_of_nothing_take_no_time() {
    let mut history = Vec::new();
    for at in 0..1000 {
        let nothing: Vec<(Bytes, Option<Found>)> = vec![("a".into(), None)];
        let answer = Return { succeeded: true, revision: None, found: nothing };
        history.push(Operation {
            call: Call::Read(vec!["a".into()]),
            invoked: at,
            returned: Some((5000 - at, answer)),
        });
    }
    assert!(!is_violation(&check(&history, &Start::default(), 1000)));
}
