//! Runs `proofs/loom` on real threads, under shuttle and under loom.
//!
//! Each engine needs its own compiler flag. It also gets its own target directory, so that its build neither waits
//! for the outer build nor invalidates it.

use std::path::Path;
use std::process::Command;

/// Builds `explore` with `--cfg ENGINE` and runs `cases`, or all cases if that is empty. Any engine other than `loom`
/// and `shuttle` means real threads.
fn explored_by(engine: &str, cases: &[&str]) {
    let mut command = Command::new(env!("CARGO"));
    command
        .args(["run", "--locked", "--package", "dkv-loom", "--profile", "mutants", "--target-dir"])
        .arg(Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name(engine))
        .arg("--")
        .args(cases)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        // `CARGO_ENCODED_RUSTFLAGS` would override `RUSTFLAGS`.
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        .env("RUSTFLAGS", format!("--cfg {engine}"));
    let status = command.status().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(status.success(), "{command:?}: {status}");
}

#[test]
#[ignore = "gate"]
fn handoff_passes_on_real_threads() {
    explored_by("threads", &[]);
}

#[test]
#[ignore = "gate"]
fn handoff_passes_under_shuttle() {
    explored_by("shuttle", &[]);
}

#[test]
#[ignore = "gate"]
fn handoff_passes_under_loom() {
    explored_by("loom", &[]);
}

#[test]
fn small_handoff_cases_pass_under_loom() {
    let cases = "queue-wakes-the-latest watch-wakes-the-latest pool-balances quiet-push-delays-nobody \
                 relays-carry-requests relay-loses-nothing reads-wait-for-a-turn";
    explored_by("loom", &Vec::from_iter(cases.split(' ')));
}
