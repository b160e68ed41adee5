//! Compares the client oracle with stateright's linearizability tester.
//!
//! The oracle is stricter (see [`dkv_models::checker::history`]), so it must reject every history that the
//! tester rejects. Under bugs that clients can observe, both must reject some of the same histories.

use dkv::cluster::Shipped;
use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::checker::history::{History, Knowledge};
use dkv_models::checker::simulate::Walks;
use dkv_models::cluster::member::Subject;
use dkv_models::configurations::named;

/// How often the oracle and the tester's search agree or differ.
#[derive(Debug, Default, PartialEq, Eq)]
struct Verdicts {
    both_accept: u32,
    both_refuse: u32,
    only_the_oracle_refuses: u32,
    only_the_search_refuses: u32,
    /// Only the oracle rejects the history, but the search saw only a part of it.
    cut_off: u32,
    /// Only the oracle rejects the history, for a read that missed a write without effect.
    only_a_no_op_is_missed: u32,
    /// The number of operations in all histories.
    operations: usize,
}

/// Gives both checkers the history of each walk that violates a property, and of one in `EVERY` of the others. Stops
/// when both have rejected `refused_max` histories, or after `walks_max` walks.
fn verdicts<P: Subject>(name: &str, knowledge: Knowledge, refused_max: u32, walks_max: u64) -> Verdicts {
    let configuration = named(name).expect("a configuration of that name");
    let mut verdicts = Verdicts::default();
    let mut walks = Walks::<P>::new(&configuration, 2);
    for number in 0..walks_max {
        let (path, broken) = walks.walk(number);
        if broken.is_none() && !number.is_multiple_of(EVERY) {
            continue;
        }
        let history = History::of::<P>(&configuration, &path);
        let search = history.search(knowledge);
        let count = match (history.is_wrong(), search.is_linearizable) {
            (false, true) => &mut verdicts.both_accept,
            (true, false) => &mut verdicts.both_refuse,
            (true, true) if search.is_cut_off => &mut verdicts.cut_off,
            (true, true) if history.misses_nothing => &mut verdicts.only_a_no_op_is_missed,
            (true, true) => &mut verdicts.only_the_oracle_refuses,
            (false, false) => &mut verdicts.only_the_search_refuses,
        };
        *count += 1;
        verdicts.operations += search.operations;
        if verdicts.both_refuse == refused_max {
            break;
        }
    }
    verdicts
}

/// It is not a multiple of the period of the unbiased walks, so the sample has walks of every kind.
const EVERY: u64 = 7;

#[test]
fn what_ships_is_accepted_by_both() {
    for name in ["quick-read", "reads", "follower-reads", "sessions", "five-clients"] {
        for knowledge in [Knowledge::Told, Knowledge::Committed] {
            let verdicts = verdicts::<Shipped>(name, knowledge, 1, 200 * EVERY);
            assert_eq!(verdicts.both_accept, 200, "{name}: {verdicts:?}");
            assert!(verdicts.operations > 100, "{name}: clients do something: {verdicts:?}");
        }
    }
}

#[test]
fn what_clients_notice_is_refused_by_both() {
    for (bug, name) in [(Bug::ReadsUnconfirmed, "reads"), (Bug::RetriesApplied, "sessions")] {
        let verdicts = with_bug(Some(bug), || verdicts::<Injected>(name, Knowledge::Told, 1, 60_000));
        assert_eq!(verdicts.only_the_search_refuses, 0, "{bug} in {name}: {verdicts:?}");
        assert_eq!(verdicts.both_refuse, 1, "{bug} in {name}: {verdicts:?}");
    }
}

/// If the tester knows of each write as soon as it is committed, both checkers agree on reads, except for no-ops.
#[test]
#[ignore = "gate"]
fn on_what_reads_see_both_agree() {
    for (bug, name, walks) in
        [(Bug::ReadsUnconfirmed, "reads", 60_000), (Bug::ServesUnapplied, "deep-reads", 60_000)]
    {
        let verdicts = with_bug(Some(bug), || verdicts::<Injected>(name, Knowledge::Committed, 5, walks));
        let differences = (verdicts.only_the_oracle_refuses, verdicts.only_the_search_refuses);
        assert_eq!(differences, (0, 0), "{bug} in {name}: {verdicts:?}");
        assert!(verdicts.both_refuse > 0, "{bug} in {name}: {verdicts:?}");
    }
}

/// The tester accepts a duplicate write that no client reads. The oracle sees it in the store.
#[test]
fn what_clients_do_not_notice_the_oracle_does() {
    let bug = Some(Bug::ForwardsTwice);
    let verdicts = with_bug(bug, || verdicts::<Injected>("doubled-forwards", Knowledge::Told, 1, 1_000));
    assert_eq!((verdicts.both_refuse, verdicts.only_the_search_refuses), (0, 0), "{verdicts:?}");
    assert!(verdicts.only_the_oracle_refuses > 0, "{verdicts:?}");
}
