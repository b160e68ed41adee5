//! The checker detects a livelock, in which no single state violates an invariant.

use dkv::cluster::disk::FaithfulDisk;
use dkv::cluster::links::FaithfulLinks;
use dkv::cluster::{Policies, Shipped};
use dkv::raft::{self, Index};
use dkv::{kv, replica};
use dkv_models::checker::check::check;
use dkv_models::checker::report::Verdict;
use dkv_models::checker::trace::End;
use dkv_models::cluster::local;
use dkv_models::cluster::member::{Event, Member, Outcome, Subject};
use dkv_models::configurations::{Configuration, DiskSync, named};
use dkv_models::inputs::budgets::Budget;
use dkv_models::properties::CONVERGENCE;

/// A leader never backs up to the first entry. Whoever lacks that refuses, and is sent the same again at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Stubborn;

impl raft::Rules for Stubborn {
    fn next_after(matched: Index) -> Index {
        matched.max(Index(1)).next()
    }
}

impl replica::Rules for Stubborn {}

impl Policies for Stubborn {
    type Rules = Stubborn;
    type Disk = FaithfulDisk;
    type Links = FaithfulLinks;
}

impl Subject for Stubborn {
    type Store = kv::Shipped;

    fn run(
        world: &Configuration,
        sync: DiskSync,
        member: &mut Member<Self>,
        event: &Event,
        outcome: &mut Outcome<Self>,
    ) {
        local::run(world, sync, member, event, outcome);
    }
}

#[test]
fn an_endless_exchange_is_found_without_any_fair_run() {
    // A second leader, which has an entry that a follower lacks.
    let world =
        named("quick-pre-vote").expect("it exists").with(Budget::Proposals, 1).expect("there is room");
    let world = Configuration { converge_every: 0, ..world };
    assert_eq!(check::<Shipped>(&world, None).verdict, Verdict::Holds);
    let report = check::<Stubborn>(&world, None);
    let Verdict::Violated { broken, path, trace: Some(trace) } = &report.verdict else {
        panic!("{}", report.line())
    };
    assert_eq!((broken.property, report.status(), report.convergence.0), (CONVERGENCE, 1, 0));
    assert!(path.last().is_some_and(|last| last.starts_with("deliver Append")), "{}", report.line());
    let End::Broken(played) = trace.play::<Stubborn>().end else { panic!("{trace}") };
    assert!(played.detail.contains("never stop sending messages"), "{played}");
}
