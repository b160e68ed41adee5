//! `dkv replay`: runs the inputs recorded by `dkv serve --record` through this binary's consensus code.
//!
//! With one recording, it compares the outputs step by step (`alone`). With several, it runs them as one
//! cluster and checks the invariants (`together`).

mod alone;
mod together;

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use serde::Serialize;

use crate::cli::output::{FAILED, json, print};
use crate::sim::recording::format::Source;

#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Recordings; one is compared with its recorded outputs, and several are checked together against the
    /// cluster's invariants
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    /// Print every step and the replica's state after it
    #[arg(long, conflicts_with = "json")]
    trace: bool,
    /// First step to print; implies --trace
    #[arg(long, value_name = "STEP", conflicts_with = "json")]
    from: Option<u64>,
    /// Last step to print; implies --trace
    #[arg(long, value_name = "STEP", conflicts_with = "json")]
    to: Option<u64>,
}

impl Arguments {
    /// Whether a step is to be printed.
    fn shows(&self, step: u64) -> bool {
        let is_asked = self.trace || self.from.is_some() || self.to.is_some();
        is_asked && self.from.is_none_or(|from| from <= step) && self.to.is_none_or(|to| step <= to)
    }

    /// Prints the result of a replay, and returns the exit status.
    fn report(&self, holds: bool, text: impl Display, object: &impl Serialize) -> ExitCode {
        match print(&if self.json { json::line(object) } else { text.to_string() }) {
            Err(status) => status,
            Ok(()) if holds => ExitCode::SUCCESS,
            Ok(()) => ExitCode::from(FAILED),
        }
    }
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    // What panics is told by what it means for the replay, and once.
    panic::set_hook(Box::new(|_| ()));
    match &arguments.files[..] {
        [file] => alone::run(arguments, file),
        files => together::run(arguments, files),
    }
}

/// Reads a file as a recording.
fn source(path: &Path) -> io::Result<impl Source> {
    let mut file = BufReader::new(File::open(path)?);
    Ok(move |count: usize, into: &mut Vec<u8>| {
        // What is not there takes no memory, whatever the file claims.
        let read = file.by_ref().take(count as u64).read_to_end(into);
        read.map(drop).map_err(|error| error.to_string())
    })
}

/// The message of a caught panic.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Panic(String);

/// Catches a panic of `body`. A replica panics when one of its assertions fails.
fn guarded<T>(body: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(body)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        Panic(
            text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default(),
        )
    })
}

/// A time as logs have it.
fn clock(time_us: u64) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_micros(time_us))
}
