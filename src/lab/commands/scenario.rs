//! `dkv scenario`: runs scenario files on a simulated cluster and checks their expectations.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde::Serialize;

use crate::cli::output::{FAILED, USAGE, fail, fail_with_report, print};
use crate::sim::cluster::scenario::{ParseError, Report, SOURCE_BYTES_MAX, Scenario};

#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Scenario files
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Print one JSON object per file instead of the transcript
    #[arg(long)]
    json: bool,
    /// Print one line for every step
    #[arg(long)]
    trace: bool,
}

/// Reads all files, and only if all are scenarios runs them in their order.
pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let mut scenarios = Vec::new();
    for path in &arguments.files {
        match read(path) {
            Ok(scenario) => scenarios.push((path, scenario)),
            Err(error) => return fail(USAGE, &format_args!("{}: {error}", path.display())),
        }
    }
    let mut status = ExitCode::SUCCESS;
    for (path, scenario) in scenarios {
        let report = scenario.run(arguments.trace);
        let output = if arguments.json { to_json(path, &scenario, &report) } else { report.output.clone() };
        if let Err(ended) = print(&output) {
            return ended;
        }
        if let Some(failure) = &report.failure {
            status = fail_with_report(FAILED, &format_args!("{}: {failure}", path.display()));
        }
    }
    status
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("line 1, column 1: a scenario has at most {SOURCE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("line {line}, column {column}: not UTF-8")]
    NotUtf8 { line: usize, column: usize },
    #[error(transparent)]
    Parse(#[from] ParseError),
}

fn read(path: &Path) -> Result<Scenario, ReadError> {
    // One byte more than allowed is enough to be refused.
    let limit = SOURCE_BYTES_MAX as u64 + 1;
    let mut bytes = Vec::new();
    let file = fs::File::open(path)?;
    file.take(limit).read_to_end(&mut bytes)?;
    // What is cut off in the middle of a character is too large anyway.
    let text = match String::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) if error.as_bytes().len() as u64 == limit => {
            return Err(ReadError::TooLarge);
        }
        Err(error) => {
            let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
            let column = before.iter().rev().take_while(|byte| **byte != b'\n').count() + 1;
            return Err(ReadError::NotUtf8 { line, column });
        }
    };
    Ok(Scenario::parse(&text)?)
}

/// The `--json` output for one file. Its keys are printed in this order.
#[derive(Serialize)]
struct ReportJson<'a> {
    file: String,
    shows: &'a str,
    held: bool,
    steps: u64,
    time_ms: u64,
    trace_hash: String,
    #[serde(flatten)]
    failure: Option<FailureJson<'a>>,
    output: Vec<&'a str>,
}

#[derive(Serialize)]
struct FailureJson<'a> {
    line: usize,
    command: &'a str,
    expected: &'a str,
    found: &'a str,
    status: &'a [String],
}

fn to_json(path: &Path, scenario: &Scenario, report: &Report) -> String {
    let object = ReportJson {
        file: path.display().to_string(),
        shows: scenario.intent(),
        held: report.failure.is_none(),
        steps: report.steps,
        time_ms: report.time_ms,
        trace_hash: format!("{:016x}", report.trace_hash),
        failure: report.failure.as_ref().map(|failure| FailureJson {
            line: failure.line,
            command: &failure.command,
            expected: &failure.expected,
            found: &failure.found,
            status: &failure.status,
        }),
        output: report.output.lines().collect(),
    };
    serde_json::to_string(&object).expect("a report has only string keys") + "\n"
}
