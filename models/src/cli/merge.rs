//! `cargo model merge`: reads the reports of a run's shards, and prints the result of the whole run.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use super::process::say;
use super::report::{Report, merge};

/// Merges the files, and returns the exit status.
pub(crate) fn run(paths: &[PathBuf], json: bool) -> Result<u8, String> {
    let mut files = Vec::new();
    for path in paths {
        let file = path.display().to_string();
        let bytes = fs::read(path).map_err(|error| format!("cannot read {file}: {error}"))?;
        let report = Report::parse(&bytes).map_err(|problem| format!("{file} {problem}"))?;
        files.push((file, report));
    }
    let merged = merge(&files)?;
    say(&if json { merged.line() } else { summary(&merged, files.len()) });
    for (file, Report { shard, .. }) in files.iter().filter(|(_, report)| report.truncated) {
        tell!(
            "error: shard {shard} in {file} is truncated: it was interrupted, capped or stopped by failures"
        );
    }
    if let Some(bug) = merged.options.get("bug").and_then(|bug| bug.as_str())
        && merged.status() == 0
    {
        tell!("{bug} was injected, but no shard detected it");
    }
    Ok(merged.status())
}

fn summary(merged: &Report, shards: usize) -> String {
    let Report { command, source, finished, planned, failures, .. } = merged;
    let units = match command.as_str() {
        "bugs" => "bug searches",
        "sim" => "runs of clusters and whole servers",
        _ => "configurations",
    };
    let mut text = format!("{command}: {finished} of {planned} {units} finished, {} failed", failures.len());
    let _ = write!(text, "\nshards: {shards}, source digest: {source}");
    let coverage =
        [("never seen", &merged.never_seen), ("seen though impossible", &merged.seen_though_impossible)];
    for (title, names) in coverage.into_iter().filter(|(_, names)| !names.is_empty()) {
        let _ =
            write!(text, "\n{title}: {}", names.iter().map(String::as_str).collect::<Vec<_>>().join(", "));
    }
    for (name, result) in &merged.results {
        let lost = result["lost_witnesses"].as_array().into_iter().flatten();
        let lost: Vec<_> = lost.filter_map(|witness| witness.as_str()).collect();
        if !lost.is_empty() {
            let _ = write!(text, "\n{name}: witnesses no longer met: {}", lost.join(", "));
        }
    }
    for (name, failure) in failures {
        let _ = write!(text, "\nFAILED {name}: {failure}");
    }
    text
}
