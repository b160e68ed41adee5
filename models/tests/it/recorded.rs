//! `cargo model replay` explores the last steps of a real cluster. `.ci/run` also gives it fresh recordings.

use std::fs;

use dkv_models::checker::recorded::Window;

use crate::cases::root;

#[test]
fn the_last_recorded_steps_are_safe_in_every_order() {
    let files = fs::read_dir(root().join("tests/fixtures/0.1.0/recordings")).expect("the folder exists");
    let mut paths: Vec<_> = files.map(|file| file.expect("the folder is readable").path()).collect();
    paths.sort();
    let window = Window::of(&paths, None, None).unwrap_or_else(|error| panic!("{error}"));
    let (steps, fragment) = window.path();
    assert!(steps.len() == 60 && fragment.split('/').count() == 64, "{fragment}");
    assert!(steps.iter().all(|(_, state)| format!("{state:?}").ends_with("every invariant holds")));
    let (moments, is_whole, violated) = window.exhaust();
    assert!(moments > 60 && is_whole && violated.is_empty(), "{moments} moments, {violated:?}");
}
