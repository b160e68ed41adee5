//! Checks that the `sessions` theory explains how the store handles retried requests.

use dkv_conformance::Finding;
use dkv_conformance::report::Verdict;
use dkv_conformance::stores::exhaust_logs;
use dkv_models::bugs::{Bug, with_bug};
use dkv_models::search::progress::Watch;

/// Long enough to open a session and send a request, its retry and an older request.
const LENGTH: u8 = 4;

#[test]
fn stores_conform_on_every_short_log() {
    let logs = exhaust_logs(LENGTH, &Watch::default()).expect("the spec can be read");
    assert_eq!(logs.verdict, Verdict::Explained, "{}", logs.text());
    assert_eq!(logs.logs, 8_u64.pow(u32::from(LENGTH)));
}

#[test]
fn stores_with_injected_bugs_do_not_conform() {
    let bugs = [
        (Bug::RetriesApplied, "entry 3 took effect"),
        (Bug::OldRequestsApplied, "entry 3 took effect"),
        (Bug::SessionsNotInSnapshot, "session 1 is not open"),
    ];
    for (bug, expected) in bugs {
        let logs = with_bug(Some(bug), || exhaust_logs(3, &Watch::default()));
        let logs = logs.expect("the spec can be read");
        let Verdict::Found { finding: Finding::Differs { how, .. }, path } = &logs.verdict else {
            panic!("{bug}: {}", logs.text())
        };
        assert_eq!(how, expected, "{bug}: {}", logs.text());
        assert!(!path.is_empty());
    }
}
