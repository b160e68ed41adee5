//! Counterexamples can be saved and replayed. Those of fixed bugs stay in `tests/paths` as regression tests.

use std::fs;
use std::path::Path;
use std::process::Command;

use dkv::cluster::Shipped;
use dkv_models::bugs::{Injected, with_bug};
use dkv_models::checker::trace::{End, Trace};

/// The exit status of `cargo model`, and its standard output.
fn command(arguments: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_dkv-models")).args(arguments).output();
    let output = output.expect("the binary runs");
    (output.status.code(), String::from_utf8(output.stdout).expect("it prints text"))
}

#[test]
fn on_the_way_to_what_was_mended_everything_holds() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/paths");
    for file in fs::read_dir(folder).expect("the folder exists") {
        let file = file.expect("it can be read").path();
        let trace: Trace = fs::read_to_string(&file).expect("it is text").parse().expect("it is a trace");
        let playback = trace.play::<Shipped>();
        let name = file.display();
        assert_eq!((&playback.end, playback.choices.len()), (&End::Holds, trace.actions.len()), "{name}");
    }
}

/// Each trace in `tests/judged` leads to a violation that the checks once missed.
#[test]
fn what_was_not_judged_once_is_judged() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/judged");
    for file in fs::read_dir(folder).expect("the folder exists") {
        let file = file.expect("it can be read").path();
        let trace: Trace = fs::read_to_string(&file).expect("it is text").parse().expect("it is a trace");
        let playback = with_bug(trace.bug, || trace.play::<Injected>());
        let is_noticed = matches!(&playback.end, End::Broken(broken) if broken.property == trace.property);
        assert!(is_noticed, "{}: {:?}", file.display(), playback.end);
    }
}

#[test]
fn a_violation_is_kept_and_played_again() {
    let folder = std::env::temp_dir().join(format!("dkv-models-check-{}", std::process::id()));
    let save = folder.to_str().expect("the path is UTF-8");
    let check = ["check", "--config", "quick", "--budget", "crashes=1", "--save", save];
    let (status, output) = command(&check);
    assert_eq!(status, Some(0), "{output}");
    assert_eq!(
        fs::read_dir(&folder).expect("the command creates the folder").count(),
        0,
        "no trace is saved without a violation"
    );
    let (status, output) = command(&[&check[..], &["--bug", "vote-forgotten"]].concat());
    assert!(status == Some(1) && output.contains("VIOLATED vote_stability"), "{output}");
    let saved = folder.join("quick.trace");
    let replay = |options: &[&str]| {
        command(&[&["replay", saved.to_str().expect("the path is UTF-8")], options].concat())
    };
    let (status, output) = replay(&[]);
    assert!(status == Some(0) && output.contains("VIOLATED vote_stability"), "{output}");
    assert!(output.contains("explore quick --budget crashes=1 --bug vote-forgotten` shows it"), "{output}");
    assert_eq!(replay(&["--shipped"]).0, Some(0));
    // A trace with a step that is not enabled neither passes nor fails.
    let text = fs::read_to_string(&saved).expect("the trace was saved");
    fs::write(&saved, text.replace("restart n0", "restart n1")).expect("the folder is writable");
    let (status, output) = replay(&[]);
    assert!(status == Some(3) && output.contains("step 2 is not enabled"), "{output}");
    fs::remove_dir_all(&folder).expect("the folder is writable");
}

/// Otherwise CI could pass without a report.
#[cfg(target_os = "linux")]
#[test]
fn a_report_that_cannot_be_written_is_no_success() {
    let full = fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    let mut check = Command::new(env!("CARGO_BIN_EXE_dkv-models"));
    let output = check.args(["check", "--config", "two", "--json"]).stdout(full).output();
    assert_eq!(output.expect("the binary runs").status.code(), Some(2));
}
