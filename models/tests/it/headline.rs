//! The actor model checks that committed entries are never lost and that healed replicas converge.

use std::process::Command;

use dkv_models::actors::{CONVERGES, NEVER_LOST};
use dkv_models::bugs::{Bug, with_bug};
use dkv_models::checker::report::Verdict;
use dkv_models::configurations::Set;
use dkv_models::search::progress::Watch;
use dkv_models::servers::bugs::ServerBug;
use dkv_models::suite::auxiliary;

fn run(arguments: &str) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_dkv-models")).args(arguments.split(' ')).output();
    let output = output.expect("the binary runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Status 0 also means that every witness was met, and that the counts are the pinned ones.
#[test]
fn the_smallest_configuration_of_each_kind_holds_and_is_reported_first() {
    let quick = auxiliary::ALL.iter().filter(|model| model.has_actors() && model.set == Set::Quick);
    let options: Vec<_> = quick.map(|model| format!("--config {}", model.name)).collect();
    assert_eq!(options.len(), 9);
    let (status, output) = run(&format!("check --threads 2 --config quick-disk {}", options.join(" ")));
    assert_eq!(status, Some(0), "{output}");
    let rows: Vec<_> = output.lines().filter(|line| line.contains("all hold")).collect();
    let (last, first) = rows.split_last().expect("there are rows");
    assert!(last.starts_with("quick-disk ") && first.len() == options.len(), "{output}");
    assert!(first.iter().all(|row| row.contains(NEVER_LOST) && row.contains(CONVERGES)), "{output}");
}

/// Each bug comes with a part of the violation's text.
fn assert_violated(property: &'static str, bugs: &[(Bug, &str)]) {
    let model = auxiliary::named("actors-conflict").expect("it exists").checking(Some(property));
    for (bug, detail) in bugs {
        let report = with_bug(Some(*bug), || model.check(None, &Watch::default()));
        let Verdict::Violated { broken, .. } = &report.verdict else { panic!("{bug}: {}", report.line()) };
        assert!(broken.property == property && broken.detail.contains(detail), "{bug}: {broken}");
    }
}

#[test]
fn injected_bugs_lose_committed_entries() {
    let bugs = [
        (Bug::MinorityIsEnough, "on only 1 of 3 disks"),
        (Bug::AnsweredOnAppend, "on only 1 of 3 disks"),
        (Bug::ConflictKept, "on only 1 of 3 disks"),
        (Bug::NoUpToDateCheck, "lacks it"),
        (Bug::LastTermWins, "lacks it"),
        (Bug::HeartbeatCommitsAll, "has committed that index without it"),
    ];
    assert_violated(NEVER_LOST, &bugs);
}

#[test]
fn injected_bugs_keep_healed_replicas_apart() {
    let bugs = [
        (Bug::ConflictKept, "the snapshots of"),
        (Bug::VoteKept, "there is no leader"),
        (Bug::AcknowledgementIgnored, "has applied 0 of 1"),
        (Bug::ReceiptIgnored, "has applied 0 of 1"),
        (Bug::StaleLeaderIgnored, "has applied 0 of 1"),
        (Bug::MatchAssumed, "has applied 0 of 2"),
    ];
    assert_violated(CONVERGES, &bugs);
}

#[test]
fn a_property_does_not_pass_because_panics_end_the_paths() {
    let (status, output) =
        run(&format!("check --config actors-crash-quick --bug applies-uncommitted --property {NEVER_LOST}"));
    assert!(status == Some(1) && output.contains("VIOLATED no_panic"), "{output}");
}

#[test]
fn one_property_is_chosen_by_name() {
    let (status, output) =
        run(&format!("check --config actors-five --bug minority-is-enough --property {NEVER_LOST}"));
    assert!(status == Some(1) && output.contains("was committed, but is on only 2 of 5 disks"), "{output}");
    for (arguments, message) in [
        ("check --property liveness", "the actor model's properties are committed_never_lost, "),
        ("check --config quick --property no_panic", "applies only to the actor model"),
        ("check --config servers-copy --bug conflict-kept", "servers-copy runs whole servers"),
        ("explore servers-copy --bug conflict-kept", "servers-copy runs whole servers"),
        ("explore map-slots", "cannot show this scenario"),
        ("explore quick --property no_panic", "applies only to the actor model"),
    ] {
        let (status, output) = run(arguments);
        assert!(status == Some(2) && output.contains(message), "{arguments}: {output}");
    }
}

#[test]
fn injected_bugs_of_whole_servers_break_each_property() {
    for bug in ServerBug::ALL {
        let model = auxiliary::named(bug.scenario()).expect("it exists").injecting(*bug);
        for property in bug.breaks() {
            let report = model.checking(Some(property)).check(None, &Watch::default());
            let Verdict::Violated { broken, path, .. } = &report.verdict else {
                panic!("{}: {}", bug.name(), report.line())
            };
            println!("{}: {} steps: {broken}", bug.name(), path.len());
            assert_eq!(broken.property, *property, "{}: {broken}", bug.name());
        }
    }
}
