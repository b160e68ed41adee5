//! `dkv doctor`: prints the problems that the doctor finds, each with a remedy.

use std::fmt::Write as _;
use std::process::ExitCode;

use crate::cli::doctor::{Diagnosis, examine};
use crate::cli::findings::severity;
use crate::cli::output::{FAILED, USAGE, escape, fail, json, print};
use crate::core::health::Severity;
use crate::server::client::Endpoints;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Data directories (of a member or of `dkv up`), PEM certificates or client addresses; one address is
    /// enough to find the whole cluster [default: the endpoints]
    #[arg(
        value_name = "DIRECTORY|CERTIFICATE|ADDRESS,…",
        conflicts_with = "endpoints",
        value_delimiter = ','
    )]
    targets: Vec<String>,
    #[command(flatten)]
    cluster: Endpoints,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let Endpoints { endpoints, credentials, login } = &arguments.cluster;
    let targets = if arguments.targets.is_empty() { endpoints } else { &arguments.targets };
    let diagnosis = match examine(targets, credentials, login) {
        Ok(diagnosis) => diagnosis,
        Err(error) => return fail(USAGE, &error),
    };
    let text = if arguments.json { json::line(&diagnosis.json()) } else { to_text(&diagnosis) };
    match print(&text) {
        Err(status) => status,
        Ok(()) if diagnosis.is_healthy() => ExitCode::SUCCESS,
        Ok(()) => ExitCode::from(FAILED),
    }
}

fn to_text(diagnosis: &Diagnosis) -> String {
    let Diagnosis { findings, directories, furthest, levels, engines, shards, backups } = diagnosis;
    let mut text = String::from_iter(findings.iter().map(ToString::to_string));
    for directory in directories.iter().map(escape::line) {
        writeln!(text, "{directory}").expect("writing to a string cannot fail");
    }
    if let Some(place) = furthest.as_ref().map(escape::line) {
        let advice = "has the most up-to-date log. If quorum is permanently lost, run `dkv recover` on \
                      this directory";
        writeln!(text, "{place}: {advice}").expect("writing to a string cannot fail");
    }
    text.extend(engines.iter().map(|engine| escape::line(engine) + "\n"));
    text.extend(engines.iter().filter_map(|engine| Some(escape::line(&engine.memory_plan()?) + "\n")));
    text.extend(shards.as_ref().map(ToString::to_string));
    text.extend(backups.as_ref().map(ToString::to_string));
    text.extend(levels.as_ref().map(ToString::to_string));
    if severity(findings) == Severity::Notice {
        text.push_str("No action is needed.\n");
    }
    text
}
