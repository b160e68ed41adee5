//! The step cache does not change results: runs with and without it are compared.
//!
//! Left out: the large configurations. `cargo model check` compares their counts with `counts.txt`.

use std::hash::{Hash, Hasher};
use std::panic::catch_unwind;

use dkv::cluster::Shipped;
use dkv::raft::{EntryId, Index, Term};
use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::checker::check::check_by;
use dkv_models::checker::report::{Report, Verdict};
use dkv_models::cluster::member::Subject;
use dkv_models::configurations::named;
use dkv_models::direct::memo::Stepping;
use dkv_models::support::interned::{Shared, Table};

use crate::cases::size;

/// The smallest configuration of each kind.
const SMALL: [&str; 14] = [
    "quick",
    "quick-disk",
    "quick-pre-vote",
    "quick-overwrite",
    "quick-removal",
    "quick-late-work",
    "quick-late-answers",
    "follower-reads",
    "four",
    "quick-session",
    "quick-snapshot",
    "quick-learner",
    "quick-transfer",
    "quick-duplicates",
];

fn run<P: Subject>(name: &str, stepping: Stepping) -> Report {
    check_by::<P>(&named(name).expect("a configuration of that name"), None, stepping)
}

/// Everything that two runs must agree on.
fn comparable(report: Report) -> impl PartialEq + std::fmt::Debug {
    let counts = (report.distinct_states, report.transitions, report.depth);
    (counts, report.actions, report.convergence, report.verdict)
}

#[test]
#[ignore = "gate"]
fn remembered_steps_explore_what_computed_steps_explore() {
    for name in SMALL.into_iter().step_by(size(5, 1)) {
        let memoised = run::<Shipped>(name, Stepping::Memoised);
        let plain = run::<Shipped>(name, Stepping::Plain);
        assert_eq!(plain.memo.steps, 0, "{name}: plain steps are not cached");
        let distinct = memoised.memo.steps;
        assert!(distinct > 0 && distinct < memoised.transitions, "{name}: {distinct} steps are distinct");
        assert_eq!(memoised.verdict, Verdict::Holds, "{name}");
        assert_eq!(comparable(memoised), comparable(plain), "{name}");
    }
}

/// Both runs must report the same violation or panic, with the same text and path. No cached step of a bug may leak
/// into the next model.
#[test]
#[ignore = "gate"]
fn remembered_steps_break_what_computed_steps_break() {
    let cases = [
        (Bug::MinorityIsEnough, "quick-disk"),
        (Bug::AcknowledgesBeforeSync, "quick-disk"),
        (Bug::AppliesUncommitted, "quick-disk"),
        (Bug::AppliesUnsynced, "quick-disk"),
        (Bug::TruncatesWhatAgrees, "quick-disk"),
        (Bug::CommitFalls, "quick-disk"),
        (Bug::AcknowledgementIgnored, "quick-disk"),
        (Bug::RetriesApplied, "quick-session"),
        (Bug::SnapshotAcknowledgedBeforeSync, "quick-snapshot"),
        (Bug::TermNotWritten, "quick-pre-vote"),
        (Bug::EitherIndex, "quick-learner"),
    ];
    for (bug, name) in cases {
        let verdict = |stepping| with_bug(Some(bug), || run::<Injected>(name, stepping)).verdict;
        let memoised = verdict(Stepping::Memoised);
        let plain = verdict(Stepping::Plain);
        assert!(matches!(memoised, Verdict::Violated { .. }), "{bug}: {memoised:?}");
        assert_eq!(memoised, plain, "{bug}");
        assert_eq!(run::<Injected>(name, Stepping::Memoised).verdict, Verdict::Holds, "after {bug}");
    }
}

#[test]
fn equal_content_is_equal_whoever_made_it() {
    let id = EntryId::new(Term(1), Index(2));
    let other = EntryId::ZERO;
    let [mut one, mut another] = [(); 2].map(|()| Table::default());
    assert_eq!(one.intern(id), another.intern(id));
    assert_eq!(one.intern(id).content_hash(), Shared::from(id).content_hash());
    assert_eq!(Shared::from(one.intern(id)), Shared::from(id));
    assert_ne!(one.intern(id), one.intern(other));
}

/// All values of this type have the same hash.
#[derive(PartialEq, Eq)]
struct Colliding(u8);

impl Hash for Colliding {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u8(0);
    }
}

#[test]
fn a_collision_stops_the_run() {
    let both = |first, second| {
        catch_unwind(|| {
            let mut table = Table::default();
            table.intern(Colliding(first));
            table.intern(Colliding(second));
        })
    };
    assert!(both(1, 1).is_ok());
    assert!(both(1, 2).is_err());
}
