//! Random walks are the same on any number of threads, pass without a bug, and find bugs that are hard to
//! reach with three members.

use std::fs;
use std::num::NonZeroUsize;
use std::process::Command;

use dkv::cluster::Shipped;
use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::checker::simulate::{Bound, Report, Walks, simulate};
use dkv_models::checker::trace::{End, Trace};
use dkv_models::cluster::member::Subject;
use dkv_models::configurations::{Configuration, Set, all, named};
use dkv_models::search::progress::Watch;

const SEED: u64 = 1;
/// The bugs below must be found within this many steps. The production code walks as many in each configuration.
const STEPS: u64 = 600_000;

fn run<P: Subject>(name: &str, steps: u64, threads: usize) -> Report {
    let configuration = named(name).expect("a configuration of that name");
    let threads = NonZeroUsize::new(threads).expect("there is at least one thread");
    simulate::<P>(&configuration, SEED, Bound::Steps(steps), threads, &Watch::default())
}

/// A bug, a configuration of five members whose walks find it, and the property that it violates.
const FOUND: &[(Bug, &str, &str)] = &[
    (Bug::CommitsEarlierTerms, "five-elections", "leader_completeness"),
    (Bug::ProgressOutOfOrder, "five-cuts", "committed_on_quorum"),
    (Bug::ServesUnapplied, "five-clients", "linearizable"),
    (Bug::AcknowledgesItsLast, "five-disorder", "committed_on_quorum"),
    (Bug::RefusalSetsMatch, "five-disorder", "commit_monotonic"),
    (Bug::VotesCountedTwice, "five-disorder", "election_safety"),
];

#[test]
fn walks_find_bugs_that_exhausting_three_members_does_not() {
    for (bug, name, property) in FOUND {
        let report = with_bug(Some(*bug), || run::<Injected>(name, STEPS, 2));
        assert_eq!(report.status(), 1, "{bug}: {}", report.line());
        let violation = report.violation.expect("something is violated");
        assert_eq!(violation.broken.property, *property, "{bug}: {}", violation.broken);
        assert!(
            violation.trace.actions.len() <= violation.steps,
            "{bug}: shortening does not lengthen the trace"
        );
        // The saved trace parses, and gives the same violation with the bug and none without it.
        let trace: Trace = violation.trace.to_string().parse().expect("a printed trace parses");
        let playback = with_bug(Some(*bug), || trace.play::<Injected>());
        assert_eq!(playback.end, End::Broken(violation.broken), "{bug}");
        assert!(!matches!(trace.play::<Shipped>().end, End::Broken(_)), "{bug}: it breaks without the bug");
    }
}

#[test]
#[ignore = "gate"]
fn without_a_bug_the_same_walks_break_nothing() {
    for configuration in all().into_iter().filter(|configuration| configuration.set == Set::Simulation) {
        let report = run::<Shipped>(configuration.name, STEPS, 2);
        assert_eq!(report.status(), 0, "{}", report.line());
        assert!(report.tally.steps >= STEPS && report.tally.convergence_runs > 0, "{}", report.line());
        assert_eq!(report.tally.cut_short, 0, "{}: budgets end walks", configuration.name);
        assert_eq!(report.unseen, Vec::<&str>::new(), "{}: its witnesses are reached", configuration.name);
    }
}

#[test]
fn the_same_seed_makes_the_same_walks_on_any_number_of_threads() {
    for name in ["five-members", "replication"] {
        let one = run::<Shipped>(name, 30_000, 1);
        for threads in [2, 5] {
            assert_eq!(run::<Shipped>(name, 30_000, threads).tally, one.tally, "{name}: {threads} threads");
        }
    }
    let find = |threads| {
        let report =
            with_bug(Some(Bug::CommitsEarlierTerms), || run::<Injected>("five-elections", STEPS, threads));
        (report.violation.expect("it is found"), report.tally)
    };
    let one = find(1);
    for threads in [2, 5] {
        assert_eq!(find(threads), one, "{threads} threads");
    }
}

#[test]
fn other_seeds_make_other_walks() {
    let configuration = named("five-cuts").expect("it exists");
    let tally = |seed| {
        let bound = Bound::Steps(5_000);
        simulate::<Shipped>(&configuration, seed, bound, NonZeroUsize::MIN, &Watch::default()).tally
    };
    assert_ne!(tally(1), tally(2));
}

#[test]
fn where_nothing_can_happen_a_simulation_ends() {
    let report = run::<Shipped>("quick-first-change", STEPS, 2);
    assert_eq!((report.tally.steps, report.status()), (0, 0), "{}", report.line());
}

#[test]
fn an_interrupted_simulation_says_so() {
    let configuration = named("five-cuts").expect("it exists");
    let watch = Watch::default();
    watch.stop();
    let report = simulate::<Shipped>(&configuration, SEED, Bound::Steps(1), NonZeroUsize::MIN, &watch);
    assert_eq!((report.status(), report.tally.steps), (3, 0));
    assert!(report.line().contains("INTERRUPTED"), "{}", report.line());
    assert_eq!(report.json()["interrupted"], true);
}

#[test]
fn the_command_keeps_what_it_finds() {
    let folder = std::env::temp_dir().join(format!("dkv-models-simulate-{}", std::process::id()));
    let command = |arguments: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_dkv-models")).args(arguments).output();
        output.expect("the binary runs")
    };
    let save = folder.to_str().expect("the path is UTF-8");
    let walks = ["simulate", "five-cuts", "--steps", "20000", "--json", "--save", save];
    let clean = command(&walks);
    assert_eq!(clean.status.code(), Some(0));
    assert_eq!(
        fs::read_dir(&folder).expect("the command creates the folder").count(),
        0,
        "no violation was saved"
    );
    let broken = command(&[&walks[..], &["--bug", "progress-out-of-order"]].concat());
    assert_eq!(broken.status.code(), Some(1));
    let report: serde_json::Value = serde_json::from_slice(&broken.stdout).expect("one JSON object");
    assert_eq!(report["configurations"][0]["violation"]["property"], "committed_on_quorum");
    let kept: Vec<_> = fs::read_dir(&folder)
        .expect("the folder exists")
        .map(|entry| entry.expect("a file").path())
        .collect();
    assert_eq!(kept.len(), 1, "{kept:?}");
    assert_eq!(command(&["replay", kept[0].to_str().expect("the path is UTF-8")]).status.code(), Some(0));
    fs::remove_dir_all(&folder).expect("the folder is writable");
    // Without a folder nothing is written anywhere.
    fs::create_dir(&folder).expect("it was removed");
    let mut without_save = Command::new(env!("CARGO_BIN_EXE_dkv-models"));
    without_save.args(&walks[..4]).args(["--bug", "progress-out-of-order"]).current_dir(&folder);
    assert_eq!(without_save.output().expect("the binary runs").status.code(), Some(1));
    fs::remove_dir(&folder).expect("it is empty");
    assert_eq!(command(&["simulate", "no-such-configuration"]).status.code(), Some(2));
    assert_eq!(command(&["simulate", "--steps", "1", "--seconds", "1"]).status.code(), Some(2));
    assert_eq!(command(&["check", "--config", "five-cuts"]).status.code(), Some(2));
}

#[test]
fn the_last_lines_add_up_the_steps_and_name_what_did_not_pass() {
    let output = Command::new(env!("CARGO_BIN_EXE_dkv-models")).args(["simulate", "--steps", "1"]).output();
    let text = String::from_utf8(output.expect("the binary runs").stdout).expect("it is text");
    let table = text.lines().skip(1).map_while(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok());
    let steps: u64 = table.sum();
    assert!(steps > 0 && text.contains(&format!("\n{steps} steps in ")), "{text}");
    assert!(
        text.contains("\nfive-late-work did not pass: some required witnesses were not reached"),
        "{text}"
    );
}

/// A leader may commit an entry in the step in which a snapshot transfer ends. It then takes its next snapshot at once,
/// and compacts the entry before the checks have seen it committed.
#[test]
fn what_is_compacted_as_soon_as_it_is_committed_is_no_violation() {
    let path: Trace =
        include_str!("../paths/compacts_what_it_has_just_committed.trace").parse().expect("a path");
    let playback = path.play::<Shipped>();
    assert_eq!((playback.choices.len(), &playback.end), (path.actions.len(), &End::Holds));
    let of_leader = |at: usize| playback.states[at].member(0).node().expect("it is up").clone();
    let before = of_leader(path.actions.len() - 1);
    let after = of_leader(path.actions.len());
    assert!(before.commit_index() < after.log().purged().index, "{before} became {after}");
}

/// A walk without the step cache predicts which timers have an effect, and stores its links differently.
#[test]
#[ignore = "gate"]
fn walks_are_the_same_whether_steps_are_computed_or_remembered() {
    for computed in all().into_iter().filter(|configuration| configuration.set == Set::Simulation) {
        let remembered = Configuration { set: Set::Deep, ..computed.clone() };
        let [mut one, mut other] =
            [&computed, &remembered].map(|configuration| Walks::<Shipped>::new(configuration, SEED));
        for number in 0..200 {
            assert_eq!(one.walk(number), other.walk(number), "walk {number} of {}", computed.name);
        }
    }
}
