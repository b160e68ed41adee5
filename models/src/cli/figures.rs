//! Generates the direct model's rows and the totals of `models/RESULTS.md`. `cargo model figures` prints
//! rows, and `cargo model accept` updates the file.
//!
//! Each configuration runs in its own process, so the growth of that process measures the memory of its
//! states.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::{env, fs, io};

use dkv_models::checker::report::program;
use dkv_models::configurations::counts::{self, Pinned, grouped};
use dkv_models::configurations::{self, Set};
use dkv_models::suite::auxiliary;
use serde_json::Value;

use super::process::say;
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

const RESULTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/RESULTS.md");

/// The table cells of one configuration, by column header.
type Cells = BTreeMap<&'static str, String>;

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
            say(&row(headers.iter().map(|header| cells[header].as_str())));
        }
    }
    status
}

/// Runs the configurations, and writes the counts that changed to `counts.txt` and `RESULTS.md`. Writes nothing unless
/// every check passes and [widening](widen) the changed configurations finds no violation.
pub(crate) fn accept(names: Vec<&'static str>) -> Result<u8, String> {
    let mut new: BTreeMap<&str, Pinned> = BTreeMap::new();
    let read = |path| fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"));
    if read(counts::PATH)? != counts::BUILT_WITH {
        return Err(format!(
            "{} has changed since this program was built; rebuild it, or `accept` would overwrite that change",
            counts::PATH
        ));
    }

    let mut results = read(RESULTS)?;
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
        new.insert(name, found);
        let (text, rows) = with_cells(&results, name, &cells_of(&report));
        if rows == 0 {
            tell!("{RESULTS} has no row for {name}; `{} figures {name}` prints the rows to add", program());
        }
        results = text;
    }

    if new.is_empty() {
        say("all counts match the pinned ones");
        return Ok(0);
    }

    say("Searching for a violation with each budget raised by one:");
    // A new configuration alone does not mean that the code has changed.
    let was_pinned = |name: &&str| configurations::named(name).is_some_and(|known| known.pinned.is_some());
    match widen::run(&widen::Arguments::before_pinning(
        new.keys().copied().collect(),
        new.keys().any(was_pinned),
    )) {
        0 => {}
        1 => return Err("a property is violated with a raised budget; no file was changed".to_owned()),
        _ => return Err("interrupted; no file was changed".to_owned()),
    }

    for (path, text) in [(counts::PATH, counts::file_with(&new)), (RESULTS, with_totals(results, &new))] {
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
    let represented = report["represented_states"].as_u64().filter(|all| *all > states);
    let taken = report["actions"].as_object().into_iter().flatten();
    let taken = taken.filter(|(_, count)| count.as_u64() > Some(0));
    let taken: Vec<String> = taken.map(|(kind, count)| format!("{kind} {}", number(count))).collect();
    let seconds = report["core_seconds"].as_f64().unwrap_or(0.0);
    let memo = &report["memo"];
    let name = report["name"].as_str().unwrap_or("–");

    Cells::from([
        ("name", format!("`{name}`")),
        ("description", configurations::named(name).map_or("–", |known| known.reason).to_owned()),
        (
            "distinct states",
            match represented {
                Some(all) => format!("{} orbits of {} states", grouped(states), grouped(all)),
                None => grouped(states),
            },
        ),
        ("transitions", number(&report["transitions"])),
        ("depth", number(&report["depth"])),
        ("seconds", format!("{seconds:.1}")),
        ("core-seconds", format!("{seconds:.0}")),
        ("states/s", speed),
        ("bytes/state", bytes.map_or("–".to_owned(), |bytes| grouped(bytes / states.max(1)))),
        ("rounds", number(&report["convergence_rounds_max"])),
        ("exhausted", if represented.is_some() { "up to symmetry" } else { "yes" }.to_owned()),
        ("actions", taken.join(", ")),
        ("distinct replicas", number(&memo["members"])),
        ("queues", number(&memo["queues"])),
        ("steps of one replica", number(&memo["steps"])),
        ("verdicts", number(&memo["verdicts"])),
    ])
}

/// Recomputes the totals of each set, using the `new` counts in place of the pinned ones.
fn with_totals(mut document: String, new: &BTreeMap<&str, Pinned>) -> String {
    for (command, set) in [("check --quick", Set::Quick), ("check", Set::Ci), ("check --deep", Set::Deep)] {
        let direct = configurations::of_set(set);
        let counts = direct.iter().filter_map(|known| new.get(known.name).copied().or(known.pinned));
        let others = auxiliary::ALL.iter().filter(|model| model.set <= set).map(|model| model.pinned);
        let states: Vec<u64> = counts.chain(others).map(|(states, _)| states as u64).collect();
        let cells = Cells::from([
            ("configurations", states.len().to_string()),
            ("distinct states", grouped(states.iter().sum())),
        ]);
        document = with_cells(&document, command, &cells).0;
    }
    document
}

fn row<'a>(cells: impl Iterator<Item = &'a str>) -> String {
    format!("| {} |", cells.collect::<Vec<_>>().join(" | "))
}

/// Replaces the cells in every row of `name`, and returns the new document and the number of those rows. Columns that
/// `cells` lacks keep their values.
fn with_cells(document: &str, name: &str, cells: &Cells) -> (String, usize) {
    let prefix = format!("| `{name}` |");
    let split = |line: &str| -> Vec<String> {
        line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
    };
    let mut headers = Vec::new();
    let mut rows = 0;
    let mut is_table = false;
    let mut text = String::with_capacity(document.len());
    for line in document.lines() {
        if line.starts_with('|') && !is_table {
            headers = split(line);
        }
        is_table = line.starts_with('|');
        if line.starts_with(&prefix) {
            let old = split(line);
            let new = headers.iter().zip(&old).map(|(header, old)| cells.get(header.as_str()).unwrap_or(old));
            text.push_str(&row(new.map(String::as_str)));
            rows += 1;
        } else {
            text.push_str(line);
        }
        text.push('\n');
    }
    (text, rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_follow_the_counts() {
        let results = include_str!("../../RESULTS.md");
        assert_eq!(with_totals(results.to_owned(), &BTreeMap::new()), results);
        assert_ne!(with_totals(results.to_owned(), &BTreeMap::from([("quick", (1, 1))])), results);
    }

    #[test]
    fn cells_replace_the_columns_with_their_headers() {
        let document = "\
            | name | why | depth |\n|---|---|---|\n| `one` | first | 3 |\n| `two` | `one` again | 4 |\n\n\
            | name | actions |\n|---|---|\n| `one` | deliver 7 |\n";
        let cells = Cells::from([("depth", "5".to_owned()), ("actions", "crash 1".to_owned())]);
        let (text, rows) = with_cells(document, "one", &cells);
        assert_eq!(rows, 2);
        assert_eq!(text, document.replace("first | 3", "first | 5").replace("deliver 7", "crash 1"));
    }
}
