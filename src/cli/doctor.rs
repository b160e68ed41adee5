//! `dkv doctor`: prints what is wrong with members, and what to do.

use std::fmt::Write as _;
use std::process::ExitCode;

use serde_json::json;

use super::{FAILED, USAGE, fail, print};
use crate::client::credentials;
use crate::tools::doctor::{Examined, Finding, Kept, examine};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Directories of members or of `dkv up`, certificates in PEM, and addresses where clients find members: from one of a cluster
    /// it finds the others
    #[arg(value_name = "DIRECTORY|CERTIFICATE|ADDRESS,…", required = true, value_delimiter = ',')]
    places: Vec<String>,
    #[command(flatten)]
    credentials: credentials::OfClient,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let Examined { findings, directories, furthest } =
        match examine(&arguments.places, &arguments.credentials) {
            Ok(examined) => examined,
            Err(reason) => return fail(USAGE, &reason),
        };
    let is_well = findings.iter().all(|finding| finding.problem.is_harmless());
    let text = if arguments.json {
        let findings: Vec<_> = findings.iter().map(Finding::json).collect();
        let directories: Vec<_> = directories.iter().map(Kept::json).collect();
        let object = json!({
            "well": is_well, "findings": findings, "directories": directories, "furthest": furthest,
        });
        format!("{object}\n")
    } else {
        to_text(&findings, &directories, furthest.as_deref(), is_well)
    };
    match print(&text) {
        Err(status) => status,
        Ok(()) if is_well => ExitCode::SUCCESS,
        Ok(()) => ExitCode::from(FAILED),
    }
}

fn to_text(findings: &[Finding], directories: &[Kept], furthest: Option<&str>, is_well: bool) -> String {
    let mut text = String::new();
    for Finding { place, problem, reason, remedy } in findings {
        let harmless = if problem.is_harmless() { " (harmless)" } else { "" };
        writeln!(text, "{place}: {problem}{harmless}\n  {reason}\n  What to do: {remedy}")
            .expect("memory takes it");
    }
    for kept in directories {
        writeln!(text, "{kept}").expect("memory takes it");
    }
    if let Some(place) = furthest {
        let advice = "of these, the log that reaches furthest. Should the others be lost, `dkv recover` is for this one";
        writeln!(text, "{place}: {advice}").expect("memory takes it");
    }
    if is_well {
        text.push_str("Nothing is wrong.\n");
    }
    text
}
