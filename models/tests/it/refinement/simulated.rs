//! Every step of a simulation run, faults included, is a step of the abstract cluster or a stutter.

use dkv::cluster::{Policies, Shipped};
use dkv::sim::system::System;
use dkv::sim::{BriefSessions, Run};
use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::refinement::observe_cluster;
use dkv_models::refinement::spec::{Action, Cluster};
use dkv_models::support::guard::guarded;

const STEPS: u64 = 2_000;
const SEEDS: u64 = 100;

/// What the abstract cluster did during the replay of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Taken {
    kinds: [u64; Action::<u8>::KINDS.len()],
    stutters: u64,
    committed: usize,
}

/// Replays the run of a seed action by action.
///
/// # Errors
/// The abstract cluster refuses an action, or needs more than one step for it.
fn follow<P: Policies>(seed: u64) -> Result<Taken, String> {
    let mut run = Run::<P, BriefSessions>::remembered(seed, STEPS);
    let report = run.finish();
    let plan = run.plan().clone();
    let mut system = System::<P, BriefSessions>::new(plan.members, plan.clients, plan.options.clone());
    let mut cluster = Cluster::new(usize::try_from(plan.members).expect("members are few"));
    let mut taken = Taken::default();
    for (step, action) in run.take_actions().iter().enumerate() {
        system.perform(action);
        let actions = observe_cluster(&mut cluster, system.cluster())
            .map_err(|refused| format!("seed {seed}, step {step}, {action:?}: {refused}"))?;
        match &actions[..] {
            [] => taken.stutters += 1,
            [one] => taken.kinds[one.kind()] += 1,
            several => return Err(format!("seed {seed}, step {step}, {action:?} is {several:?}")),
        }
    }
    let replayed = (system.steps(), system.cluster().ledger().last().index.0);
    assert_eq!(replayed, (report.steps, report.committed), "the replay differs from the run");
    assert_eq!(cluster.committed.len() as u64, report.committed, "everything committed was seen");
    taken.committed = cluster.committed.len();
    Ok(taken)
}

#[test]
#[ignore = "gate"]
fn every_step_of_a_simulated_cluster_is_one_of_the_abstract_cluster() {
    let mut total = Taken::default();
    for seed in 0..SEEDS {
        let taken = follow::<Shipped>(seed).unwrap_or_else(|refused| panic!("{refused}"));
        total.kinds.iter_mut().zip(taken.kinds).for_each(|(total, count)| *total += count);
        total.stutters += taken.stutters;
        total.committed += taken.committed;
    }
    println!("{:?} {total:?}", Action::<u8>::KINDS);
    assert!(total.kinds.iter().all(|count| *count > 0), "every kind of step is taken: {total:?}");
    assert_eq!(follow::<Shipped>(7), follow::<Shipped>(7), "two runs differ");
}

/// Each of the bugs below must show within this many seeds.
const SEEDS_MAX: u64 = 200;

/// A bug, and the reason with which the abstract cluster refuses the first run that shows it.
const REFUSED: &[(Bug, &str)] = &[
    (Bug::MinorityIsEnough, "commits a value that no majority holds"),
    (Bug::AnsweredOnAppend, "commits a value that no majority holds"),
    (Bug::NewMajorityCommits, "commits a value that no majority holds"),
    (Bug::SyncedEntryLost, "loses a committed value"),
    (Bug::DirectoryUnchecked, "lowers its commit index"),
    (Bug::CommitFalls, "lowers its commit index"),
    (Bug::ConflictKept, "treats an uncommitted value as committed"),
    (Bug::HeartbeatCommitsAll, "treats an uncommitted value as committed"),
    (Bug::PreviousEntryUnchecked, "proposes a value twice"),
    (Bug::CutLinksCarry, "changes its log while unreachable"),
];

#[test]
#[ignore = "gate"]
fn a_bug_takes_a_step_that_the_abstract_cluster_does_not_have() {
    for (bug, reason) in REFUSED {
        let refused = with_bug(Some(*bug), || {
            // An assertion of the core may come first.
            (0..SEEDS_MAX).find_map(|seed| guarded(|| follow::<Injected>(seed)).ok()?.err())
        });
        let refused = refused.unwrap_or_else(|| panic!("{bug} is not refused"));
        assert!(refused.contains(reason), "{bug}: {refused}");
    }
}

#[test]
fn without_a_bug_the_same_rules_take_the_same_steps() {
    assert_eq!(follow::<Injected>(3), follow::<Shipped>(3));
}
