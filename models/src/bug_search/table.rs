//! The results of the bug search: a table row, a JSON object and a saved file for each bug.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::Serialize;
use serde_json::Value;

use super::{Evidence, Found, Method, Verdict, scenario};
use crate::bugs::Bug;

/// The header of the table whose rows [`line()`] formats.
#[must_use]
pub fn head() -> String {
    format!(
        "{:<36} {:<28} {:<30} {:>10} {:>6} {:>8}  seen in",
        "bug", "property", "found by", "searched", "steps", "seconds"
    )
}

/// The table row of one bug.
#[must_use]
pub fn line(bug: Bug, verdict: &Verdict) -> String {
    let seen_in = if bug.seen_in().is_empty() { "–".to_owned() } else { bug.seen_in().join(", ") };
    match verdict {
        Verdict::NotFound => format!("{:<36} NOT FOUND", bug.name()),
        Verdict::Unknown => format!("{:<36} search incomplete", bug.name()),
        Verdict::Found(found) => format!(
            "{:<36} {:<28} {:<30} {:>10} {:>6} {:>8.3}  {seen_in}",
            bug.name(),
            found.property,
            found.method.to_string(),
            found.searched,
            found.evidence.steps(),
            found.duration.as_secs_f64(),
        ),
    }
}

/// The summary line: how many bugs were found, and the median and maximum time of the successful searches.
#[must_use]
pub fn summary(verdicts: &[(Bug, Verdict)], seconds: f64) -> String {
    let mut durations: Vec<f64> = verdicts
        .iter()
        .filter_map(|(_, verdict)| verdict.found().map(|found| found.duration.as_secs_f64()))
        .collect();
    durations.sort_by(f64::total_cmp);
    let unknown = verdicts.iter().filter(|(_, verdict)| matches!(verdict, Verdict::Unknown)).count();
    let tried = verdicts.len() - unknown;
    let mut text = format!("{} of {tried} bugs found in {seconds:.0} s", durations.len());
    if unknown > 0 {
        let _ = write!(text, ", interrupted: {unknown} more searches are incomplete");
    }
    if let (Some(median), Some(most)) = (durations.get(durations.len() / 2), durations.last()) {
        let _ =
            write!(text, "; the successful searches took {median:.3} s (median) and {most:.3} s (maximum)");
    }
    text
}

/// All results as one JSON object. A bug's `found` is null if its search was incomplete.
#[must_use]
pub fn json(verdicts: &[(Bug, Verdict)], seconds: f64) -> Value {
    let is_truncated = verdicts.iter().any(|(_, verdict)| matches!(verdict, Verdict::Unknown));
    let bugs = verdicts.iter().map(|(bug, verdict)| json_of(*bug, verdict)).collect();
    serde_json::to_value(SearchJson { seconds, truncated: is_truncated, bugs })
        .expect("every key is a string")
}

/// The object of one bug in [`json`].
#[must_use]
pub fn object(bug: Bug, verdict: &Verdict) -> Value {
    serde_json::to_value(json_of(bug, verdict)).expect("every key is a string")
}

/// The schema of [`json`].
#[derive(Serialize)]
struct SearchJson<'a> {
    seconds: f64,
    truncated: bool,
    bugs: Vec<BugJson<'a>>,
}

#[derive(Serialize)]
struct BugJson<'a> {
    name: &'a str,
    summary: &'a str,
    seen_in: &'a [&'a str],
    found: Option<bool>,
    #[serde(flatten)]
    finding: Option<FindingJson<'a>>,
}

#[derive(Serialize)]
struct FindingJson<'a> {
    property: &'a str,
    detail: &'a str,
    searched: u64,
    steps: u64,
    seconds: f64,
    total_seconds: f64,
    #[serde(flatten)]
    method: MethodJson<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum MethodJson<'a> {
    Configuration(&'a str),
    Seed(u64),
}

fn json_of(bug: Bug, verdict: &Verdict) -> BugJson<'_> {
    let found = match verdict {
        Verdict::Found(_) => Some(true),
        Verdict::NotFound => Some(false),
        Verdict::Unknown => None,
    };
    let finding = verdict.found().map(|found| FindingJson {
        property: &found.property,
        detail: &found.detail,
        searched: found.searched,
        steps: found.evidence.steps(),
        seconds: found.duration.as_secs_f64(),
        total_seconds: found.total.as_secs_f64(),
        method: match found.method {
            Method::Exhaustive(name) => MethodJson::Configuration(name),
            Method::Simulation(seed) => MethodJson::Seed(seed),
        },
    });
    BugJson { name: bug.name(), summary: bug.summary(), seen_in: bug.seen_in(), found, finding }
}

/// Creates `folder` and checks that it is writable, so that a bad path fails before a long search.
///
/// # Errors
/// The folder cannot be created or written.
pub fn prepare(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let probe = folder.join(".writable");
    fs::write(&probe, [])?;
    fs::remove_file(probe)
}

/// Saves the counterexample in `folder` as `NAME.trace` or `NAME.scn`, and removes the bug's file of the other kind.
///
/// # Errors
/// A file cannot be written or removed, or the simulation run's failure does not replay from its actions.
pub fn save(found: &Found, folder: &Path) -> io::Result<PathBuf> {
    let (extension, other, text) = match &found.evidence {
        Evidence::Path(trace) => ("trace", "scn", trace.to_string()),
        Evidence::Simulation { seed, failure } => {
            ("scn", "trace", scenario(found.bug, *seed, failure).map_err(io::Error::other)?)
        }
    };
    let path = folder.join(found.bug.name()).with_extension(extension);
    fs::write(&path, text)?;
    match fs::remove_file(path.with_extension(other)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(path),
    }
}
