//! Measures the direct model's configurations. `cargo model figures` prints the figures, and `cargo model accept`
//! writes them to `counts.txt` and `RESULTS.md`.
//!
//! Each configuration runs in its own process, so the growth of that process measures the memory of its
//! states.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs, io};

use dkv_models::checker::report::program;
use dkv_models::configurations::counts::{self, grouped};
use dkv_models::configurations::{self, Set};
use serde_json::Value;

use super::process::say;
use super::results::{self, Cells, Runs};
use super::widen;

/// A run with fewer states is too short to give a speed.
const MEASURED_STATES_MIN: u64 = 100_000;

/// The column headers of each table.
const TABLES: [&[&str]; 3] = [
    &[
        "name",
        "distinct states",
        "transitions",
        "depth",
        "seconds",
        "states/s",
        "bytes/state",
        "rounds",
        "exhausted",
    ],
    &["name", "actions"],
    &["name", "distinct replicas", "queues", "steps of one replica", "verdicts", "transitions"],
];

/// Returns `names`, or the names of the CI set if `names` is empty.
fn or_ci_set(names: Vec<&'static str>) -> Vec<&'static str> {
    let ci_set = || configurations::of_set(Set::Ci).iter().map(|configuration| configuration.name).collect();
    if names.is_empty() { ci_set() } else { names }
}

/// Runs the configurations one at a time and prints their rows. Returns the exit status: 0, or 1 if a check failed.
pub(crate) fn print(names: Vec<&'static str>) -> u8 {
    let mut rows = Vec::new();
    let mut status = 0;
    for name in or_ci_set(names) {
        match run(name) {
            Ok(report) => rows.push(cells_of(&report)),
            Err(error) => {
                tell!("error: {name}: {error}");
                status = 1;
                break;
            }
        }
    }

    for headers in TABLES {
        say(&format!("\n| {} |\n{}|", headers.join(" | "), "|---".repeat(headers.len())));
        for cells in &rows {
            let row: Vec<&str> = headers.iter().map(|header| cells[header].as_str()).collect();
            say(&format!("| {} |", row.join(" | ")));
        }
    }
    status
}

/// Runs the configurations, and writes the counts that changed to `counts.txt` and `RESULTS.md`. Writes nothing unless
/// every check passes and [widening](widen) the changed configurations finds no violation.
pub(crate) fn accept(names: Vec<&'static str>) -> Result<u8, String> {
    if results::read(Path::new(counts::PATH))? != counts::BUILT_WITH {
        return Err(format!(
            "{} has changed since this program was built; rebuild it, or `accept` would overwrite that change",
            counts::PATH
        ));
    }

    let document = results::read(Path::new(results::PATH))?;
    let mut new = Runs::default();
    for name in or_ci_set(names) {
        let report = run(name).map_err(|error| format!("{name}: {error}; no file was changed"))?;
        let count = |of: &str| report[of].as_u64().and_then(|count| usize::try_from(count).ok());
        let found = count("distinct_states").zip(count("transitions"));
        let found = found.ok_or_else(|| format!("{name}: the report has no counts"))?;
        let before = configurations::named(name).and_then(|configuration| configuration.pinned);
        if before == Some(found) {
            continue;
        }

        let describe = |(states, transitions)| format!("{states} states and {transitions} transitions");
        let previous = before.map_or(String::new(), |before| format!(" (was {})", describe(before)));
        say(&format!("{name}: {}{previous}", describe(found)));
        new.counts.insert(name, found);
        new.measured.insert(name, cells_of(&report));
    }

    if new.counts.is_empty() {
        say("all counts match the pinned ones");
        return Ok(0);
    }
    let document = results::updated(document, &new)?;

    say("Searching for a violation with each budget raised by one:");
    // A new configuration alone does not mean that the code has changed.
    let was_pinned = |name: &&str| configurations::named(name).is_some_and(|known| known.pinned.is_some());
    match widen::run(&widen::Arguments::before_pinning(
        new.counts.keys().copied().collect(),
        new.counts.keys().any(was_pinned),
    )) {
        0 => {}
        1 => return Err("a property is violated with a raised budget; no file was changed".to_owned()),
        _ => return Err("interrupted; no file was changed".to_owned()),
    }

    for (path, text) in [(counts::PATH, counts::file_with(&new.counts)), (results::PATH, document)] {
        fs::write(path, text).map_err(|error| format!("cannot write {path}: {error}"))?;
    }
    say(&format!(
        "Updated {} and RESULTS.md. Say in the commit message why the counts changed.",
        counts::PATH
    ));
    Ok(0)
}

/// Checks one configuration in a child process, and returns its report. Changed counts are not an error, because the
/// caller is about to record them.
fn run(name: &str) -> io::Result<Value> {
    let mut check = Command::new(env::current_exe()?);
    check.args(["check", "--json", "--threads", "1", "--config", name]).stderr(Stdio::inherit());
    let output = check.output()?;
    let mut run: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let report = run["configurations"][0].take();
    if output.status.success() || report["verdict"] == "changed" {
        Ok(report)
    } else {
        Err(io::Error::other(format!(
            "the check failed; run `{} check --config {name}` for details",
            program()
        )))
    }
}

fn cells_of(report: &Value) -> Cells {
    let number = |value: &Value| value.as_u64().map_or("–".to_owned(), grouped);
    let states = report["distinct_states"].as_u64().unwrap_or(0);
    let is_large = states >= MEASURED_STATES_MIN;
    let speed = report["states_per_second"].as_f64().filter(|_| is_large).map_or("–".to_owned(), |speed| {
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // the conversion saturates
        let thousands = (speed / 1e3).round() as u64;
        grouped(thousands * 1000)
    });
    let bytes = report["bytes"].as_u64();
    let exhausted = match report["represented_states"].as_u64() {
        Some(all) if all > states => format!("up to symmetry: orbits of {} states", grouped(all)),
        _ => "yes".to_owned(),
    };
    let taken = report["actions"].as_object().into_iter().flatten();
    let taken = taken.filter(|(_, count)| count.as_u64() > Some(0));
    let taken: Vec<String> = taken.map(|(kind, count)| format!("{kind} {}", number(count))).collect();
    let seconds = report["core_seconds"].as_f64().unwrap_or(0.0);
    let memo = &report["memo"];
    let name = report["name"].as_str().unwrap_or("–");

    Cells::from([
        ("name", format!("`{name}`")),
        ("distinct states", grouped(states)),
        ("transitions", number(&report["transitions"])),
        ("depth", number(&report["depth"])),
        ("seconds", format!("{seconds:.1}")),
        ("core-seconds", format!("{seconds:.0}")),
        ("states/s", speed),
        ("bytes/state", bytes.map_or("–".to_owned(), |bytes| grouped(bytes / states.max(1)))),
        ("rounds", number(&report["convergence_rounds_max"])),
        ("exhausted", exhausted),
        ("actions", taken.join(", ")),
        ("distinct replicas", number(&memo["members"])),
        ("queues", number(&memo["queues"])),
        ("steps of one replica", number(&memo["steps"])),
        ("verdicts", number(&memo["verdicts"])),
    ])
}
