//! `dkv snapshot list`: lists the scheduled backups at a location.

use std::io;
use std::process::ExitCode;

use serde::Serialize;

use crate::cli::output::table::{size, table};
use crate::cli::output::{FAILED, fail, json, print};
use crate::server::node::backups::{Location, Stored};

#[derive(clap::Args, Debug)]
pub(super) struct List {
    /// The value of --backup-to: a directory, or s3://BUCKET/PREFIX
    location: Location,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct ListJson {
    backups: Vec<BackupJson>,
}

#[derive(Serialize)]
struct BackupJson {
    time: String,
    /// A sharded cluster has none.
    revision: Option<u64>,
    size_bytes: u64,
    verified: bool,
    cluster: String,
    file: String,
}

pub(super) fn list(List { location, json }: &List) -> ExitCode {
    let backups = match backups(location) {
        Ok(backups) => backups,
        Err(error) => return fail(FAILED, &format_args!("{location}: {error}")),
    };
    let cells = |BackupJson { time, revision, size_bytes, verified, file, .. }: &BackupJson| {
        let revision = revision.map_or("-".to_owned(), |revision| revision.to_string());
        [
            time.clone(),
            revision,
            size(*size_bytes),
            if *verified { "yes" } else { "no" }.to_owned(),
            file.clone(),
        ]
    };
    let text = table(["time", "revision", "size", "verified", "file"], backups.iter().map(cells));
    print(&if *json { json::line(&ListJson { backups }) } else { text }).err().unwrap_or(ExitCode::SUCCESS)
}

fn backups(location: &Location) -> io::Result<Vec<BackupJson>> {
    let describe = |backup @ Stored { name, .. }: &Stored| BackupJson {
        time: humantime::format_rfc3339_seconds(name.began()).to_string(),
        revision: Some(name.revision).filter(|revision| *revision != 0),
        size_bytes: backup.length_bytes,
        verified: backup.is_verified(),
        cluster: format!("{:016x}", name.cluster),
        file: location.join(name),
    };
    Ok(location.list(None)?.iter().map(describe).collect())
}
