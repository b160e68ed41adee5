//! Checks that no test sleeps to guess at an event. Only the kit sleeps, and its `delay` names the purpose.

use super::files;
use super::processes::TESTS;

/// The kit, and the checks that quote such code.
const EXEMPT: &[&str] = &["tests/it/kit/", "tests/it/tidy/"];

/// The numbers of the lines that call a function named `sleep` or `sleep_until`.
fn sleeps(text: &str) -> Vec<usize> {
    let is_in_name = |character: char| character.is_alphanumeric() || character == '_';
    let calls =
        |line: &str, call: &str| line.match_indices(call).any(|(at, _)| !line[..at].ends_with(is_in_name));
    let numbered = (1..).zip(text.lines());
    let found = numbered.filter(|(_, line)| calls(line, "sleep(") || calls(line, "sleep_until("));
    found.map(|(number, _)| number).collect()
}

#[test]
fn tests_sleep_only_through_the_kit() {
    let mut violations = Vec::new();
    for (name, text) in files(TESTS, "rs") {
        if !EXEMPT.iter().any(|folder| name.starts_with(folder)) {
            violations.extend(sleeps(&text).iter().map(|line| format!("{name}:{line}")));
        }
    }
    assert!(violations.is_empty(), "wait for the event with `eventually`, or use `delay`: {violations:#?}");
}

#[test]
fn the_checks_can_fail_on_sleeps() {
    assert_eq!(
        sleeps("thread::sleep(HOLD);\nlet x = 1;\nsleep(HOLD).await;\nsleep_until(end).await;"),
        [1, 3, 4]
    );
    assert!(sleeps("find_or_sleep(shared);\nshell(\"exec sleep 60\");").is_empty());
}
