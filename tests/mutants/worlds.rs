//! Short simulation runs for mutants. `SEEDS` sets their number.
//!
//! Long runs and the seeds that once failed are left to `.ci/run`.

use dkv::sim::Run;

const SEEDS: u64 = 60;
const STEPS: u64 = 1_000;

#[test]
fn worlds_are_clean() {
    let seeds = std::env::var("SEEDS").map_or(SEEDS, |seeds| seeds.parse().expect("a number of seeds"));
    for seed in 0..seeds {
        let report = <Run>::new(seed, STEPS).finish();
        assert_eq!(report.failure, None, "seed {seed}");
    }
}
