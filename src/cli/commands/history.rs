//! `dkv history`: lists the changes of keys up to the current revision.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde::Serialize;

use crate::cli::keyspace::{Change, Keyspace};
use crate::cli::output::preview::preview;
use crate::cli::output::{FAILED, escape, fail, print, warn};
use crate::cli::request::{
    Halt, KeyRange, KeyValueJson, RequestOptions, ShardOption, TextOrBytes, run_printing,
};
use crate::cli::snapshot_file::{EtcdOptions, SnapshotFile};
use crate::core::kv::{self, Revision};
use crate::core::machine::{self, ChangeId, Meta};
use crate::server::proto::WatchCreateRequest;
use crate::server::proto::watch_create_request::FilterType;

/// A revision with more changes takes one line.
const LISTED_MAX: u64 = 10;

#[derive(clap::Args, Debug)]
pub(super) struct History {
    #[command(flatten)]
    keys: KeyRange,
    /// Start at this revision [default: the oldest one]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    rev: Option<i64>,
    /// List only deletes
    #[arg(long)]
    deletes: bool,
    /// List every change, even of a revision that has more than ten
    #[arg(long)]
    all: bool,
    /// Read this backup or etcd snapshot instead of a cluster; it may be an s3:// URL
    #[arg(long, value_name = "FILE", conflicts_with = "shard")]
    backup: Option<PathBuf>,
    /// Existing directory for the temporary store of the backup [default: the current one]
    #[arg(long, value_name = "DIRECTORY", requires = "backup")]
    scratch_dir: Option<PathBuf>,
    #[command(flatten)]
    shard: ShardOption,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Serialize)]
struct ChangeJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<u32>,
    kv: KeyValueJson<'a>,
    revision: i64,
    r#type: &'static str,
}

#[derive(Serialize)]
struct SummaryJson<'a> {
    deletes: u64,
    first_key: TextOrBytes<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<u32>,
    last_key: TextOrBytes<'a>,
    puts: u64,
    revision: i64,
    r#type: &'static str,
}

/// The changes of the revision that is being read.
#[derive(Default)]
struct Tally {
    revision: i64,
    puts: u64,
    deletes: u64,
    first_key: Vec<u8>,
    last_key: Vec<u8>,
    /// The output for the first changes, in case there are no more.
    lines: Vec<u8>,
}

/// Prints the changes of one order of revisions.
struct Listing<'a> {
    history: &'a History,
    group: Option<u32>,
    tally: Tally,
}

pub(super) fn history(history: &History) -> ExitCode {
    if let Some(path) = &history.backup {
        let listed = Listing { history, group: None, tally: Tally::default() }.read_backup(path);
        return listed.unwrap_or_else(|error| fail(FAILED, &format_args!("{}: {error}", path.display())));
    }
    run_printing(async {
        let (key, range_end) = history.keys.range();
        let mut keys = Keyspace::new(&history.options.endpoints, key, range_end, history.shard.group());
        let groups = keys.groups().await?;
        history.print_heading(groups != [None])?;
        for group in groups {
            keys.group = group;
            Listing { history, group, tally: Tally::default() }.read_cluster(&mut keys).await?;
        }
        Ok(())
    })
}

impl History {
    fn print_heading(&self, has_groups: bool) -> Result<(), ExitCode> {
        let group = if has_groups { "group  " } else { "" };
        if self.options.json { Ok(()) } else { print(&format!("{group}revision    change  key and value\n")) }
    }
}

impl Listing<'_> {
    fn read_backup(&mut self, path: &Path) -> io::Result<ExitCode> {
        let history = self.history;
        let options = EtcdOptions::of_client(history.scratch_dir.as_deref());
        let (file, summary) = SnapshotFile::open(path, &options)?;
        let store = file.load(&summary, &options)?;
        let (key, range_end) = history.keys.range();
        let keys = kv::KeyRange::of_pair(key.into(), range_end.into());
        let asked = Revision(history.rev.unwrap_or(1).cast_unsigned());
        let first = Meta::of(&store.view)?.first_event.max(asked);
        if first > asked {
            self.warn_of_compaction(first.0.cast_signed());
        }

        let mut printed = history.print_heading(false);
        let mut changes = machine::changes(&store.view, ChangeId::first_of(first));
        while printed.is_ok()
            && let Some(logged) = changes.next().transpose()?
        {
            if keys.contains(&logged.key) {
                let change = Change::from(logged.event(&store.view, |_| false)?);
                if change.is_delete || !history.deletes {
                    printed = self.add(&change);
                }
            }
        }
        Ok(printed.and_then(|()| self.flush()).err().unwrap_or(ExitCode::SUCCESS))
    }

    async fn read_cluster(&mut self, keys: &mut Keyspace<'_>) -> Result<(), Halt> {
        let filters = Vec::from_iter(self.history.deletes.then_some(FilterType::Noput.into()));
        let options = WatchCreateRequest { filters, ..WatchCreateRequest::default() };
        let latest = keys.header(0).await?.revision;
        let mut first = self.history.rev.unwrap_or(1);
        while let Some(oldest) = keys
            .changes(first..=latest, &options, &mut |change| self.add(&change).map_err(Halt::Output))
            .await?
        {
            first = oldest.max(first + 1);
            self.flush()?;
            self.warn_of_compaction(first);
        }
        Ok(self.flush()?)
    }

    fn warn_of_compaction(&self, first: i64) {
        // Revision 1 is the empty store, so nothing precedes revision 2.
        if first > 2 {
            let place = self.group.map(|group| format!(" of group {group}")).unwrap_or_default();
            warn(&format_args!("the changes before revision {first}{place} have been compacted"));
        }
    }

    fn add(&mut self, change: &Change) -> Result<(), ExitCode> {
        let Change { kv, is_delete, .. } = change;
        if kv.mod_revision != self.tally.revision || self.history.all {
            self.flush()?;
            self.tally = Tally { revision: kv.mod_revision, first_key: kv.key.clone(), ..Tally::default() };
        }
        let tally = &mut self.tally;
        tally.deletes += u64::from(*is_delete);
        tally.puts += u64::from(!is_delete);
        if kv.key < tally.first_key {
            tally.first_key.clone_from(&kv.key);
        }
        if kv.key > tally.last_key {
            tally.last_key.clone_from(&kv.key);
        }

        if tally.puts + tally.deletes <= LISTED_MAX {
            let r#type = if *is_delete { "delete" } else { "put" };
            let label = if change.is_creation() { "create" } else { r#type };
            let value = if kv.value.is_empty() { String::new() } else { format!("  {}", preview(&kv.value)) };
            let text = format!("{label:<6}  {}{value}", escape::key(&kv.key));
            let object = ChangeJson { group: self.group, kv: kv.into(), revision: kv.mod_revision, r#type };
            let line = self.line(&object, &text);
            self.tally.lines.extend(line);
        }
        Ok(())
    }

    /// Prints the revision that has been read.
    fn flush(&mut self) -> Result<(), ExitCode> {
        let is_large = self.tally.puts + self.tally.deletes > LISTED_MAX;
        let output = if is_large { self.summary() } else { std::mem::take(&mut self.tally.lines) };
        self.tally = Tally::default();
        print(&output)
    }

    fn summary(&self) -> Vec<u8> {
        let Tally { revision, puts, deletes, ref first_key, ref last_key, .. } = self.tally;
        let counts = match (puts, deletes) {
            (0, _) => format!("delete  {deletes} keys"),
            (_, 0) => format!("put     {puts} keys"),
            _ => format!("txn     {puts} put and {deletes} deleted"),
        };
        let text = format!("{counts}, from {} to {}", escape::key(first_key), escape::key(last_key));
        let first_key = TextOrBytes::of(first_key);
        let last_key = TextOrBytes::of(last_key);
        let group = self.group;
        self.line(
            &SummaryJson { deletes, first_key, group, last_key, puts, revision, r#type: "summary" },
            &text,
        )
    }

    fn line(&self, object: &impl Serialize, text: &str) -> Vec<u8> {
        let revision = self.tally.revision;
        let group = self.group.map(|group| format!("{group:<5}  ")).unwrap_or_default();
        self.history.options.ordered_output(object, format!("{group}{revision:<10}  {text}\n"))
    }
}
