//! What commands write to standard output and standard error, and their exit statuses.

pub(crate) mod entries;
pub(crate) mod escape;
pub(crate) mod json;
pub(super) mod list;
pub(super) mod member_table;
pub(super) mod preview;
pub(super) mod table;

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use sha2::{Digest, Sha256};

/// The exit status of an operation or a check that failed.
pub(crate) const FAILED: u8 = 1;
/// The exit status for invalid arguments. clap exits with the same one.
pub(crate) const USAGE: u8 = 2;

/// Lowercase hexadecimal SHA-256.
pub(crate) fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Writes to standard output, with control characters escaped if it is a terminal. A closed pipe ends the command
/// successfully, and any other error is a failure.
pub(crate) fn print(text: &(impl AsRef<[u8]> + ?Sized)) -> Result<(), ExitCode> {
    let mut out = io::stdout().lock();
    let escaped = out.is_terminal().then(|| escape::lines(text.as_ref()));
    match out.write_all(escaped.as_ref().map_or(text.as_ref(), String::as_bytes)).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(ExitCode::SUCCESS),
        Err(error) => Err(fail(FAILED, &format_args!("cannot write the output: {error}"))),
    }
}

/// Writes one line to standard error, with control characters escaped.
pub(crate) fn warn(message: &dyn core::fmt::Display) {
    drop(writeln!(io::stderr(), "dkv: {}", escape::line(message)));
}

/// As [`fail`], for the report of a test tool, which may have several lines.
pub(crate) fn fail_with_report(status: u8, report: &dyn core::fmt::Display) -> ExitCode {
    eprintln!("dkv: {}", escape::lines(report.to_string().as_bytes()));
    ExitCode::from(status)
}

/// Says what went wrong, on standard error.
pub(crate) fn fail(status: u8, message: &dyn core::fmt::Display) -> ExitCode {
    warn(message);
    ExitCode::from(status)
}

/// What a build with debug assertions says when it starts a server or a benchmark.
pub(crate) fn build_warning() -> Option<&'static str> {
    cfg!(debug_assertions)
        .then_some("this is a debug build, not for production or benchmarks: build with --release for those")
}

pub(crate) fn print_build_warning() {
    if let Some(warning) = build_warning() {
        eprintln!("dkv: {warning}");
    }
}
