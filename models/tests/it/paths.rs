//! Counterexamples can be saved and replayed. Those of fixed bugs stay in `tests/paths` as regression tests.

use std::fs;
use std::path::Path;
use std::process::Command;

use dkv::cluster::Shipped;
use dkv_models::bugs::{Injected, with_bug};
use dkv_models::checker::trace::{End, Trace};

/// The exit status of `cargo model`, and what it says on standard output.
fn command(arguments: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_dkv-models")).args(arguments).output();
    let output = output.expect("the binary runs");
    (output.status.code(), String::from_utf8(output.stdout).expect("it prints text"))
}

#[test]
fn on_the_way_to_what_was_mended_everything_holds() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/paths");
    for file in fs::read_dir(folder).expect("it is there") {
        let file = file.expect("it can be read").path();
        let trace: Trace = fs::read_to_string(&file).expect("it is text").parse().expect("it is a path");
        let played = trace.play::<Shipped>();
        let name = file.display();
        assert_eq!((&played.end, played.choices.len()), (&End::Holds, trace.actions.len()), "{name}");
    }
}

/// Ways to damage that no judge had noticed.
#[test]
fn what_was_not_judged_once_is_judged() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/judged");
    for file in fs::read_dir(folder).expect("it is there") {
        let file = file.expect("it can be read").path();
        let trace: Trace = fs::read_to_string(&file).expect("it is text").parse().expect("it is a path");
        let played = with_bug(trace.bug, || trace.play::<Injected>());
        let is_noticed = matches!(&played.end, End::Broken(broken) if broken.property == trace.property);
        assert!(is_noticed, "{}: {:?}", file.display(), played.end);
    }
}

#[test]
fn a_violation_is_kept_and_played_again() {
    let folder = std::env::temp_dir().join(format!("dkv-models-check-{}", std::process::id()));
    let save = folder.to_str().expect("the folder has a name");
    let world = ["check", "--config", "quick", "--budget", "crashes=1", "--save", save];
    let (status, said) = command(&world);
    assert_eq!(status, Some(0), "{said}");
    assert_eq!(fs::read_dir(&folder).expect("it was made first").count(), 0, "nothing is broken");
    let (status, said) = command(&[&world[..], &["--bug", "vote-forgotten"]].concat());
    assert!(status == Some(1) && said.contains("VIOLATED vote_stability"), "{said}");
    let kept = folder.join("quick.trace");
    let replay = |options: &[&str]| {
        command(&[&["replay", kept.to_str().expect("the folder has a name")], options].concat())
    };
    let (status, said) = replay(&[]);
    assert!(status == Some(0) && said.contains("VIOLATED vote_stability"), "{said}");
    assert!(said.contains("explore quick --budget crashes=1 --bug vote-forgotten` shows it"), "{said}");
    assert_eq!(replay(&["--shipped"]).0, Some(0));
    // What cannot be played shows nothing.
    let text = fs::read_to_string(&kept).expect("it was kept");
    fs::write(&kept, text.replace("restart n0", "restart n1")).expect("it is ours");
    let (status, said) = replay(&[]);
    assert!(status == Some(3) && said.contains("step 2 is not enabled"), "{said}");
    fs::remove_dir_all(&folder).expect("it is ours");
}

/// A gate that passes without a report would pass for ever.
#[cfg(target_os = "linux")]
#[test]
fn a_report_that_cannot_be_written_is_no_success() {
    let full = fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    let mut check = Command::new(env!("CARGO_BIN_EXE_dkv-models"));
    let output = check.args(["check", "--config", "two", "--json"]).stdout(full).output();
    assert_eq!(output.expect("the binary runs").status.code(), Some(2));
}
