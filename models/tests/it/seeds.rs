//! Runs the simulators with fixed seeds: a range for each, and those in `tests/seeds/failed.txt`, which once failed.

use std::fs;

use dkv::host::Shipped;
use dkv::machine::ReferenceEngine;
use dkv::sim::{Run, links, servers, shards};

use crate::cases::{caught, root, size};

/// The tests of injected bugs run the seeds from 0 on.
const FIRST_SEED: u64 = 1_000_000;

/// Runs one seed as `dkv sim` does. The simulators of shards and links have a fixed length, and ignore `steps`.
fn simulate(simulator: &str, seed: u64, steps: u64) {
    match simulator {
        "raft" => {
            let report = <Run>::new(seed, steps).finish();
            assert_eq!(report.failure, None);
            assert!(report.steps >= steps, "it ran to its end");
        }
        "servers" => {
            let mut run = servers::Run::<_, Shipped>::new(seed, ReferenceEngine::default());
            while run.report().steps < steps && run.round() {}
            assert_eq!(run.report().violation, None);
        }
        "shards" => assert_eq!(shards::Run::<shards::SmallPages>::new(seed, false).run().violations, []),
        "links" => assert_eq!(links::Run::new(seed, false).run().violations, []),
        _ => panic!("there is no such simulator"),
    }
}

fn assert_clean(simulator: &str, seed: u64, steps: u64) {
    let Err(failure) = caught(|| simulate(simulator, seed, steps)) else { return };
    let arguments = match simulator {
        "raft" => format!("--replay {seed} --steps {steps}"),
        "servers" => format!("servers --seed {seed} --steps {steps}"),
        _ => format!("{simulator} --seed {seed}"),
    };
    panic!("{failure}\nTo see its steps, run: dkv sim {arguments} --trace");
}

fn assert_all_clean(simulator: &str, seeds: u64, steps: u64) {
    (FIRST_SEED..FIRST_SEED + seeds).for_each(|seed| assert_clean(simulator, seed, steps));
}

#[test]
fn short_runs_of_raft_are_clean() {
    assert_all_clean("raft", size(100, 5000), 2000);
}

#[test]
fn long_runs_of_raft_are_clean() {
    assert_all_clean("raft", 2, size(50_000, 1_000_000));
}

#[test]
fn runs_of_servers_are_clean() {
    assert_all_clean("servers", size(100, 2000), 2000);
}

#[test]
fn runs_of_shards_and_links_are_clean() {
    assert_all_clean("shards", size(5, 50), 0);
    assert_all_clean("links", size(5, 50), 0);
}

#[test]
fn seeds_that_failed_are_clean() {
    let text = fs::read_to_string(root().join("tests/seeds/failed.txt")).expect("the file exists");
    let lines: Vec<_> =
        text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()).collect();
    assert!(!lines.is_empty());
    for line in lines {
        let [simulator, seed, steps, _cause, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            panic!("expected a simulator, a seed, its steps and the cause: {line:?}");
        };
        let [seed, steps] =
            [seed, steps].map(|word| word.parse::<u64>().unwrap_or_else(|error| panic!("{error}: {line:?}")));
        if steps <= size(100_000, u64::MAX) {
            assert_clean(simulator, seed, steps);
        }
    }
}

#[test]
fn equal_seeds_are_equal_worlds() {
    for seed in 0..20 {
        let reports = [(); 2].map(|()| <Run>::new(seed, 500).finish());
        assert_eq!(reports[0], reports[1], "seed {seed}");
        // Keeping what happens changes nothing of it.
        assert_eq!(<Run>::recorded(seed, 500).finish(), reports[0], "seed {seed}");
    }
    assert_ne!(<Run>::new(0, 500).finish().trace_hash, <Run>::new(1, 500).finish().trace_hash);
}
