//! `cargo model bugs`: searches for each injected bug.

use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use dkv_models::bug_search::{self, Verdict, table};
use dkv_models::bugs::Bug;
use dkv_models::search::progress::Watch;
use serde_json::json;

use super::process::{prepare, refuse, say, stop_when_interrupted};
use super::sharding::{Outcome, Plan, Sharding};

/// Searches for `bugs`, or for all detectable bugs if none is named. Returns the exit status.
pub(crate) fn search(
    bugs: Vec<Bug>,
    sharding: &Sharding,
    json: bool,
    save: Option<&Path>,
    threads: NonZeroUsize,
) -> u8 {
    if let Some(harmless) = bugs.iter().find(|bug| bug.detected_by().is_empty()) {
        tell!("{harmless} violates no property, so no search can find it: {}", harmless.summary());
        return 2;
    }
    if let Err(error) = prepare(save).and_then(|()| sharding.prepare()) {
        return refuse(error);
    }
    let watch = Arc::new(Watch::default());
    stop_when_interrupted(&watch);

    let is_wanted = |bug: &Bug| bugs.contains(bug);
    let bugs: Vec<Bug> = if bugs.is_empty() {
        bug_search::detectable_bugs()
    } else {
        Bug::ALL.iter().copied().filter(is_wanted).collect()
    };
    let names: Vec<&str> = bugs.iter().map(|bug| bug.name()).collect();
    // Searches have no pinned cost, so the shards get the bugs round-robin.
    let bugs = sharding.shard.select(bugs, |_| 1);
    if !json {
        say(&table::head());
    }

    let start = Instant::now();
    let done = AtomicUsize::new(0);
    let unsaved = AtomicUsize::new(0);
    let verdicts = bug_search::search_all(
        &bugs,
        threads,
        || watch.is_stopped(),
        |bug, verdict| {
            if !json {
                say(&table::line(bug, verdict));
            }
            if let (Some(found), Some(folder)) = (verdict.found(), save)
                && let Err(error) = table::save(found, folder)
            {
                tell!("cannot save the counterexample for {bug}: {error}");
                unsaved.fetch_add(1, Ordering::Relaxed);
            }
            let done = 1 + done.fetch_add(1, Ordering::Relaxed);
            tell!("searched for {done} of {} bugs in {:.0} s", bugs.len(), start.elapsed().as_secs_f64());
        },
    );

    let seconds = start.elapsed().as_secs_f64();
    say(&if json { table::json(&verdicts, seconds).to_string() } else { table::summary(&verdicts, seconds) });

    let plan = Plan {
        command: "bugs",
        options: json!({ "bugs": names }),
        planned: names.len(),
        assigned: bugs.len(),
    };
    let outcomes = verdicts.iter().map(|(bug, verdict)| outcome(*bug, verdict));
    if let Err(error) = sharding.finish(plan, outcomes) {
        return refuse(error);
    }
    status(&verdicts, unsaved.into_inner())
}

/// The exit status. A missed bug or an unsaved counterexample takes precedence over an incomplete search.
fn status(verdicts: &[(Bug, Verdict)], unsaved: usize) -> u8 {
    let is_any = |is: fn(&Verdict) -> bool| verdicts.iter().any(|(_, verdict)| is(verdict));
    if unsaved > 0 || is_any(|verdict| matches!(verdict, Verdict::NotFound)) {
        1
    } else if is_any(|verdict| matches!(verdict, Verdict::Unknown)) {
        3
    } else {
        0
    }
}

fn outcome(bug: Bug, verdict: &Verdict) -> Outcome {
    Outcome {
        name: bug.name(),
        json: table::object(bug, verdict),
        failure: matches!(verdict, Verdict::NotFound).then(|| "no search found this bug".to_owned()),
        is_finished: !matches!(verdict, Verdict::Unknown),
    }
}
