//! The program under the name `etcdutl`: `snapshot status`, `snapshot restore` and `version`, with its flags and output.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

use super::cobra;
use super::error::{SnapshotError, io_error};
use super::input::{Input, nearest_directory};
use super::restore::{Restore, restore};
use crate::cli::output::{FAILED, escape, json, print, warn};
use crate::cli::revision_bump::RevisionBump;
use crate::cli::snapshot_file::{SnapshotFile, progress};
use crate::core::kv::View;
use crate::server::node::backup::has_sha256;
use crate::server::node::etcd::snapshot::{self as etcd, Status};
use crate::server::proto::EtcdVersion;

/// dkv in place of etcdutl. It reads dkv's backups and etcd's snapshots, and restores data directories for dkv.
#[derive(Parser, Debug)]
#[command(name = "etcdutl", args_override_self = true, infer_subcommands = true)]
struct Arguments {
    /// Output format of `snapshot status`
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "simple")]
    write_out: Format,
    /// Has no effect; dkv does not wait for a lock on the file
    #[arg(long = "timeout", global = true, value_name = "DURATION")]
    _timeout: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Format {
    Simple,
    Table,
    Json,
    Fields,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Check or restore a backup
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Print the version of etcd that dkv reports, and dkv's own
    Version,
    #[command(external_subcommand)]
    Other(Vec<String>),
}

#[derive(clap::Subcommand, Debug)]
enum SnapshotCommand {
    /// Check a backup, and print its hash, revision, number of keys and size
    Status(Input),
    /// Create a data directory for a member of a new dkv cluster
    Restore(Box<RestoreFlags>),
    #[command(external_subcommand)]
    Other(Vec<String>),
}

#[derive(clap::Args, Debug)]
struct RestoreFlags {
    #[command(flatten)]
    input: Input,
    /// Name of this member in --initial-cluster
    #[arg(long, default_value = "default")]
    name: String,
    /// Names and peer URLs of all members of the new cluster
    #[arg(long, value_name = "NAME=URL,…", default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// Token of the new cluster
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// The data directory, which must be empty or not exist [default: NAME.etcd]
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<OsString>,
    #[command(flatten)]
    bump: RevisionBump,
    /// Has no effect; --initial-cluster has this member's URL
    #[arg(long = "initial-advertise-peer-urls", value_name = "URL,…")]
    _peer_urls: Option<String>,
    /// Has no effect; the write-ahead log stays in the data directory
    #[arg(long, value_name = "DIRECTORY")]
    wal_dir: Option<OsString>,
    /// Has no effect; it tunes bbolt
    #[arg(long = "initial-memory-map-size", value_name = "BYTES")]
    _map_bytes: Option<u64>,
}

pub(super) fn run(flags: &[OsString]) -> ExitCode {
    let Arguments { write_out, command, .. } =
        match Arguments::try_parse_from([vec!["etcdutl".into()], cobra::for_clap(flags)].concat()) {
            Ok(arguments) => arguments,
            Err(error) => {
                drop(error.print());
                return if error.use_stderr() { ExitCode::from(FAILED) } else { ExitCode::SUCCESS };
            }
        };
    let outcome = match command {
        Command::Snapshot(SnapshotCommand::Status(input)) => {
            status(input).map(|status| render(&status, write_out))
        }
        Command::Snapshot(SnapshotCommand::Restore(flags)) => restore_member(*flags).map(|()| String::new()),
        Command::Version => Ok(version()),
        Command::Snapshot(SnapshotCommand::Other(words)) | Command::Other(words) => {
            let name = words.first().map_or("", String::as_str);
            return fail(&format_args!(
                "this etcdutl is a link to dkv. It has `snapshot status` and `snapshot restore`, but no command \
                 {name:?}: {}",
                alternative(name)
            ));
        }
    };
    match outcome {
        Ok(text) => print(&text).err().unwrap_or(ExitCode::SUCCESS),
        Err(error) => fail(&error),
    }
}

/// Scripts parse the first two lines.
fn version() -> String {
    let version = EtcdVersion::default();
    let api = version.major_minor();
    format!("etcdutl version: {version}\nAPI version: {api}\ndkv version: {}\n", env!("CARGO_PKG_VERSION"))
}

/// What to use in place of a command of `etcdutl` 3.5 to 3.7 that dkv lacks.
fn alternative(command: &str) -> &'static str {
    match command {
        "save" | "backup" => "run `etcdctl snapshot save` against a running member",
        "defrag" => "run `etcdctl defrag` against a running member",
        "hash" | "hashkv" => {
            "use `etcdutl snapshot status` for a backup, or `etcdctl endpoint hashkv` for a member"
        }
        "migrate" => "dkv's data directories need no migration",
        "check" => "dkv has no v2 store, and `dkv doctor` checks a data directory",
        "list-bucket" | "iterate-bucket" => {
            "dkv has no buckets, and `dkv du` lists the prefixes of a running member"
        }
        "completion" => "`dkv completions` completes dkv's own commands",
        _ => "see `dkv --help`",
    }
}

fn fail(message: &dyn std::fmt::Display) -> ExitCode {
    drop(writeln!(io::stderr(), "Error: {}", escape::line(message)));
    ExitCode::from(FAILED)
}

/// As in `etcdutl`, standard output stays empty.
fn restore_member(flags: RestoreFlags) -> Result<(), SnapshotError> {
    let RestoreFlags { input, name, initial_cluster, initial_cluster_token, data_dir, bump, wal_dir, .. } =
        flags;
    if wal_dir.is_some_and(|path| !path.is_empty()) {
        warn(&"--wal-dir has no effect: the write-ahead log stays in the data directory");
    }
    let data_dir = data_dir.filter(|path| !path.is_empty()).unwrap_or_else(|| format!("{name}.etcd").into());
    let report = restore(&Restore {
        input,
        name,
        initial_cluster: initial_cluster.split(',').map(str::to_owned).collect(),
        _peer_urls: None,
        initial_cluster_token,
        data_dir: Some(PathBuf::from(data_dir)),
        shards: None,
        revision: None,
        bump,
        allows_same_token: true,
    })?;
    drop(io::stderr().write_all(escape::lines(report.as_bytes()).as_bytes()));
    Ok(())
}

fn status(mut input: Input) -> Result<Status, SnapshotError> {
    // `etcdutl` also describes a copy of etcd's database, which has no checksum.
    let checks_hash = input.skip_hash_check.replace(true) != Some(true);
    let (opened, store) = input.open(nearest_directory(&input.file))?;
    let describe = || match &opened {
        SnapshotFile::Backup(file, _) => Ok(Status {
            hash: store.hash,
            revision: store.head.position().revision.0,
            total_key: store.keys as u64,
            total_size: file.metadata()?.len(),
        }),
        SnapshotFile::Etcd { file, .. } => {
            if checks_hash && has_sha256(file.metadata()?.len()) {
                etcd::check_hash(file, &mut progress("verifying the checksum"))?;
            }
            etcd::status(file, &mut progress("hashing the database"))
        }
    };
    describe().map_err(io_error(&input.file))
}

fn render(status: &Status, format: Format) -> String {
    let Status { hash, revision, total_key, total_size } = status;
    let cells = [format!("{hash:x}"), revision.to_string(), total_key.to_string(), decimal_size(*total_size)];
    match format {
        Format::Simple => cells.join(", ") + "\n",
        Format::Json => json::line(status),
        Format::Fields => {
            format!(
                "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {total_key}\n\"Size\" : {total_size}\n"
            )
        }
        Format::Table => {
            let [mut rule, mut titles, mut values] = ["+", "|", "|"].map(String::from);
            for (title, cell) in ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"].into_iter().zip(cells) {
                let width = title.len().max(cell.len());
                rule += &format!("-{}-+", "-".repeat(width));
                titles += &format!(" {title:^width$} |");
                values += &format!(" {cell:>width$} |");
            }
            format!("{rule}\n{titles}\n{rule}\n{values}\n{rule}\n")
        }
    }
}

/// A size in powers of 1000, rounded as `etcdutl` rounds it: to tenths, and from 10 on to a whole number.
fn decimal_size(bytes: u64) -> String {
    let power = bytes.max(1).ilog(1000);
    let unit = ["B", "kB", "MB", "GB", "TB", "PB", "EB"][power as usize];
    let amount = (bytes as f64 / 1000_u64.pow(power) as f64 * 10.0).round() / 10.0;
    let decimals = usize::from(amount < 10.0);
    format!("{amount:.decimals$} {unit}")
}
