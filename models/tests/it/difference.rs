//! `cargo model difference` finds the shortest path to a state that another version of the code did not
//! reach.

use std::fs::{self, File};
use std::path::PathBuf;

use dkv::cluster::Shipped;
use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::checker::difference::{Difference, States};
use dkv_models::checker::trace::End;
use dkv_models::cluster::member::Subject;
use dkv_models::configurations::{Configuration, named};
use dkv_models::search::progress::Watch;

fn elections() -> Configuration {
    named("quick-election").expect("a configuration of that name")
}

fn states<P: Subject>(bug: Option<Bug>) -> States {
    let states = with_bug(bug, || States::of::<P>(&elections(), &Watch::default()));
    states.expect("the search is not interrupted")
}

/// With and without the bug, the reported path has the same states up to its last step.
#[test]
fn the_first_new_state_is_where_the_versions_part() {
    let before = states::<Shipped>(None);
    let difference = |bug| with_bug(bug, || before.difference::<Injected>(&elections(), &Watch::default()));
    assert!(matches!(difference(None), Difference::NothingNew { missing: 0 }), "the code is the same");
    let Difference::New { trace, .. } = difference(Some(Bug::VoteNotWritten)) else {
        panic!("a vote is lost")
    };
    let now = with_bug(Some(Bug::VoteNotWritten), || trace.play::<Injected>());
    let before = trace.play::<Shipped>();
    assert_eq!((&before.end, before.states.len()), (&End::Holds, now.states.len()));
    let is_same: Vec<bool> = now
        .states
        .iter()
        .zip(&before.states)
        .map(|(now, before)| format!("{now:?}") == format!("{before:?}"))
        .collect();
    let (last, path) = is_same.split_last().expect("a path has states");
    assert!(!last && path.iter().all(|is_same| *is_same), "only the last states differ: {is_same:?}");
}

#[test]
fn states_are_kept_in_a_file_of_their_own() {
    let path: PathBuf = std::env::temp_dir().join(format!("dkv-models-states-{}", std::process::id()));
    let kept = states::<Shipped>(None);
    let configuration = elections();
    kept.write(&configuration, &File::create_new(&path).expect("the file is new"))
        .expect("the file is writable");
    assert_eq!(configuration.pinned.map(|(states, _)| states), Some(kept.count()));
    let read = |configuration: &Configuration| {
        States::read(configuration, &File::open(&path).expect("the file exists"))
    };
    let again = read(&configuration).expect("it was just written");
    assert!(matches!(
        again.difference::<Shipped>(&configuration, &Watch::default()),
        Difference::NothingNew { missing: 0 }
    ));
    let refusal = |configuration: &Configuration| read(configuration).err().map(|error| error.to_string());
    let other = refusal(&named("quick").expect("a configuration of that name"));
    assert!(other.is_some_and(|error| error.starts_with("the file does not hold the states of quick with ")));
    let bytes = fs::read(&path).expect("the file exists");
    for cut in [1, 8, bytes.len() - 10, bytes.len()] {
        fs::write(&path, &bytes[..bytes.len() - cut]).expect("the file is writable");
        assert!(refusal(&configuration).is_some(), "the last {cut} bytes are missing");
    }
    fs::remove_file(&path).expect("the file exists");
}
