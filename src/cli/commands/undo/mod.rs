//! `dkv undo`: plans how to put keys back, shows that, asks, and writes.

mod backup;
mod report;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io::{self, BufRead, Read, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tonic::Code;

use self::backup::Owner;
use self::report::Report;
use crate::cli::keyspace::Keyspace;
use crate::cli::output::{FAILED, USAGE, fail, warn};
use crate::cli::request::{KeyRange, RequestOptions, ShardOption};
use crate::cli::snapshot_file::EtcdOptions;
use crate::cli::undo::{Plan, PlanFiles, Policy, Progress, Revisions, UndoError, gather, write};
use crate::server::proto::{StatusRequest, StatusResponse, method};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

const ANSWER_BYTES_MAX: u64 = 1024;

#[derive(clap::Args, Debug)]
#[command(group(clap::ArgGroup::new("source").required(true).multiple(true)))]
pub(super) struct Undo {
    #[command(flatten)]
    keys: KeyRange,
    /// Revert only this revision, or the revisions FIRST-LAST, and leave later writes alone
    #[arg(long, value_name = "REVISION", value_parser = revisions, group = "source")]
    mistake: Option<Revisions>,
    /// Put the keys back as they were at this revision, which also reverts all later writes to them
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    #[arg(group = "source", conflicts_with = "mistake")]
    to: Option<i64>,
    /// Take the old values from this backup or etcd snapshot, or from a backup at this value of --backup-to
    #[arg(long, value_name = "FILE|LOCATION", group = "source")]
    backup: Option<PathBuf>,
    #[command(flatten)]
    policy: Policy,
    /// List every key that would change, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before writing
    #[arg(long, short)]
    yes: bool,
    /// Existing directory for the old values and for a backup's temporary store [default: the current one]
    #[arg(long, value_name = "DIRECTORY")]
    scratch_dir: Option<PathBuf>,
    #[command(flatten)]
    shard: ShardOption,
    #[command(flatten)]
    options: RequestOptions,
}

fn revisions(text: &str) -> Result<Revisions, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        // Revision 1 is the empty store.
        (Ok(first), Ok(last)) if 2 <= first && first <= last => Ok(Revisions { first, last }),
        _ => Err("expected a revision of at least 2, or a range such as 1742-1790"),
    }
}

pub(super) fn undo(undo: &Undo) -> ExitCode {
    match undo.run() {
        Ok(status) => status,
        Err(error @ (UndoError::NeedsGroup | UndoError::ShardedBackup)) => fail(USAGE, &error),
        Err(error) => fail(FAILED, &error),
    }
}

impl Undo {
    fn run(&self) -> Result<ExitCode, UndoError> {
        // The steps enter the runtime one by one, because the download of a backup has its own.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (key, range_end) = self.keys.range();
        let keys = &mut Keyspace::new(&self.options.endpoints, key, range_end, self.shard.group());
        // The directory is removed at once, so that not even a killed command leaves values behind.
        let files = PlanFiles::create(&self.file_options().scratch()?.path)?;
        let plan = &mut files.plan()?;
        let planned_at = self.gather(&runtime, plan, keys, &progress())?;

        let mut report = Report::new(&self.options, self.dry_run);
        let added_bytes = report.show_plan(plan, self.policy)?;
        // The status of a sharded cluster does not describe its data groups.
        if report.planned() > 0 && self.backup.is_none() && keys.group.is_none() {
            runtime.block_on(warn_of_compaction(keys, added_bytes))?;
        }
        if self.dry_run || report.planned() == 0 {
            return Ok(report.conclude()?);
        }
        if !self.yes && !confirm()? {
            return Ok(fail(FAILED, &"nothing was written: answer y, or pass --yes"));
        }

        for (group, revision) in planned_at {
            keys.group = group;
            match runtime.block_on(gather::deletes_since(plan, keys, revision)) {
                // The group has been removed with its history.
                Err(UndoError::Client(error)) if error.code() == Some(Code::NotFound) => {}
                noted => noted?,
            }
        }
        // A key may have moved to another group since. It has kept its revision.
        keys.group = None;
        let report = RefCell::new(report);
        let progress = progress();
        let record = |key: &[u8], action| report.borrow_mut().record(key, action, &progress);
        let written = runtime.block_on(write(plan, keys, self.policy, &record));
        let report = report.into_inner();
        match written {
            Ok(()) => Ok(report.conclude()?),
            Err(error) => Ok(fail(FAILED, &format_args!("{error}. {}", report.unfinished()))),
        }
    }

    fn file_options(&self) -> EtcdOptions<'_> {
        EtcdOptions::of_client(self.scratch_dir.as_deref())
    }

    /// The last revision that the flags name.
    fn last_revision(&self) -> Option<i64> {
        self.mistake.map(|mistake| mistake.last).or(self.to)
    }

    /// The revision whose keys are wanted, if the flags name one.
    fn wanted_revision(&self) -> Option<i64> {
        self.mistake.map(|mistake| mistake.first - 1).or(self.to)
    }

    /// Fills the plan. Returns the revision at which that began, in each group.
    fn gather(
        &self,
        runtime: &Runtime,
        plan: &mut Plan<'_>,
        keys: &mut Keyspace<'_>,
        progress: Progress<'_>,
    ) -> Result<Vec<(Option<u32>, i64)>, UndoError> {
        let groups = runtime.block_on(keys.groups())?;
        let is_sharded = groups != [None];
        let has_group = keys.group.is_some();
        match (is_sharded, &self.backup) {
            (true, None) if !has_group => return Err(UndoError::NeedsGroup),
            (true, Some(_)) if has_group || self.last_revision().is_some() => {
                return Err(UndoError::ShardedBackup);
            }
            _ => {}
        }
        let header = runtime.block_on(keys.header(0))?;
        let latest = header.revision;
        // With a backup, --to counts in the backup's revisions, which may be those of another cluster.
        let is_live = self.backup.is_none() || self.mistake.is_some();
        if let Some(asked) = self.last_revision().filter(|asked| is_live && *asked > latest) {
            return Err(UndoError::Future { asked, latest });
        }

        let mut planned_at = Vec::new();
        for group in groups {
            let mut part = keys.fork();
            part.group = group;
            let revision =
                if group == keys.group { latest } else { runtime.block_on(part.header(0))?.revision };
            planned_at.push((group, revision));
        }

        if let Some(place) = &self.backup {
            let failed = |error| io::Error::other(format!("{}: {error}", place.display()));
            let owner = runtime.block_on(Owner::ask(keys, header.cluster_id))?;
            self.read_backup(place, &owner, plan, progress).map_err(failed)?;
            runtime.block_on(gather::current_keys(plan, keys, self.mistake, progress))?;
        } else {
            let wanted = self.wanted_revision().expect("the parser requires a revision or a backup");
            let revisions = self.mistake.unwrap_or(Revisions { first: wanted + 1, last: latest });
            runtime.block_on(gather::from_history(plan, keys, revisions, latest, progress))?;
        }
        runtime.block_on(gather::leases(plan, keys, progress))?;
        Ok(planned_at)
    }
}

/// Prints one of its lines from time to time.
fn progress() -> impl Fn(fmt::Arguments<'_>) {
    let shown_at = Cell::new(Instant::now());
    move |line| {
        if shown_at.get().elapsed() >= PROGRESS_INTERVAL {
            shown_at.set(Instant::now());
            drop(writeln!(io::stderr(), "{line}"));
        }
    }
}

/// Warns if the quota cannot hold the keys beside the history from which they come.
async fn warn_of_compaction(keys: &mut Keyspace<'_>, added_bytes: u64) -> Result<(), UndoError> {
    let status: StatusResponse = keys.call(method::maintenance::STATUS, &StatusRequest {}).await?;
    let quota_bytes = status.db_size_quota.unsigned_abs();
    if quota_bytes > 0 && status.db_size_in_use.unsigned_abs() + added_bytes > quota_bytes / 10 * 9 {
        warn(
            &"these writes may push the old values out of the history, because the quota is nearly reached. This run \
              has its own copy. A second run would need a backup, so consider `dkv snapshot save` first",
        );
    }
    Ok(())
}

fn confirm() -> io::Result<bool> {
    write!(io::stderr(), "Write these changes? [y/N] ")?;
    let mut answer = Vec::new();
    io::stdin().lock().take(ANSWER_BYTES_MAX).read_until(b'\n', &mut answer)?;
    Ok(matches!(&answer.trim_ascii().to_ascii_lowercase()[..], b"y" | b"yes"))
}
