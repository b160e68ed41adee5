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

/// A leader never backs up to the first entry. A follower that lacks it rejects each append, and gets the same one
/// again at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct NeverBacksUp;

impl raft::Rules for NeverBacksUp {
    fn next_after(matched: Index) -> Index {
        matched.max(Index(1)).next()
    }
}

impl replica::Rules for NeverBacksUp {}

impl Policies for NeverBacksUp {
    type Rules = NeverBacksUp;
    type Disk = FaithfulDisk;
    type Links = FaithfulLinks;
}

impl Subject for NeverBacksUp {
    type Store = kv::Shipped;

    fn run(
        configuration: &Configuration,
        sync: DiskSync,
        member: &mut Member<Self>,
        event: &Event,
        outcome: &mut Outcome<Self>,
    ) {
        local::run(configuration, sync, member, event, outcome);
    }
}

#[test]
fn an_endless_exchange_is_found_without_any_fair_run() {
    // This configuration elects a second leader, which has an entry that a follower lacks.
    let configuration = named("quick-pre-vote")
        .expect("it exists")
        .with(Budget::Proposals, 1)
        .expect("the budget is within its limit");
    let configuration = Configuration { converge_every: 0, ..configuration };
    assert_eq!(check::<Shipped>(&configuration, None).verdict, Verdict::Holds);
    let report = check::<NeverBacksUp>(&configuration, None);
    let Verdict::Violated { broken, path, trace: Some(trace) } = &report.verdict else {
        panic!("{}", report.line())
    };
    assert_eq!((broken.property, report.status(), report.convergence.0), (CONVERGENCE, 1, 0));
    assert!(path.last().is_some_and(|last| last.starts_with("deliver Append")), "{}", report.line());
    let End::Broken(played) = trace.play::<NeverBacksUp>().end else { panic!("{trace}") };
    assert!(played.detail.contains("never stop sending messages"), "{played}");
}
