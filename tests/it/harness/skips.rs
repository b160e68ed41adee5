//! A test that lacks a tool is reported as ignored, and in CI as failed. It is never reported as passed.

use std::process::Output;
use std::{env, thread};

use crate::kit::cases::root;
use crate::kit::programs::{program, skip};
use crate::kit::{output, printed};

/// What the test does in the process that [`run_again`] starts.
const ACTION: &str = "SKIPS_TEST_ACTION";

/// Runs the calling test in a new process, through cargo's runner and with only these variables of CI.
fn run_again(action: &str, variables: &[(&str, &str)], flags: &[&str]) -> Output {
    let mut command = program(root().join(".cargo/report-skips"));
    command.arg(env::current_exe().expect("the test has a path"));
    command.args(["--exact", thread::current().name().expect("the thread has the test's name")]).args(flags);
    command.env_remove("CI").env_remove("NEXTEST").env_remove("TEST_SKIPS");
    output(command.env(ACTION, action).envs(variables.iter().copied()))
}

#[track_caller]
fn assert_reports(output: &Output, status: i32, parts: &[&str]) {
    let text = printed(output);
    assert_eq!(output.status.code(), Some(status), "{text}");
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} are not all in: {text}");
}

#[test]
fn a_skipped_test_never_counts_as_passed() {
    if let Ok(action) = env::var(ACTION) {
        if action != "pass" {
            skip("needs a tool");
        }
        assert_ne!(action, "skip and fail");
        return;
    }
    const IGNORED: &str = " 0 passed; 0 failed; 1 ignored;";
    const FAILED: &str = " 0 passed; 1 failed; 0 ignored;";
    assert_reports(&run_again("pass", &[], &[]), 0, &["... ok", " 1 passed; 0 failed; 0 ignored;"]);
    assert_reports(&run_again("skip", &[], &[]), 0, &["SKIPPED: ", "... ignored, needs a tool", IGNORED]);
    assert_reports(&run_again("skip", &[], &["--quiet"]), 0, &["SKIPPED: ", IGNORED]);
    assert_reports(&run_again("skip", &[], &["--show-output"]), 0, &[IGNORED]);
    assert_reports(&run_again("skip and fail", &[], &[]), 101, &["... FAILED", FAILED]);
    assert_reports(&run_again("skip and fail", &[], &["--quiet"]), 101, &[FAILED]);
    assert_reports(&run_again("skip", &[("CI", "true")], &[]), 101, &["CI may skip no test", FAILED]);
    assert_reports(&run_again("skip", &[("NEXTEST", "1")], &[]), 101, &["cannot skip", FAILED]);
}
