//! `dkv wal`: verifies, prints and repairs a member's write-ahead log.
//!
//! `verify` and `dump` are safe while the member runs; `verify` then skips the store. A concurrent write can look like
//! corruption, because a file is not read atomically. Real corruption does not move, so an error is reported
//! only if two consecutive reads find it.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde::Serialize;

use clap::builder::{PathBufValueParser, TypedValueParser};

use crate::cli::inspect::{self, Content, StoreDamage, StoreState, read, retry_until_stable};
use crate::cli::output::entries::describe;
use crate::cli::output::json::{self, EntryJson};
use crate::cli::output::{FAILED, USAGE, fail, print};
use crate::cli::salvage::{self, SalvageJson};
use crate::core::checkpoint::is_checkpoint;
use crate::core::raft::{Bytes, Entry, Index, SnapshotMeta, Write};
use crate::server::node::EngineKind;
use crate::server::node::disk::Directory;
use crate::server::node::etcd::layout::existing_directory;
use crate::server::node::member::{self, Identity, Record};
use crate::server::node::storage::bootstrap::is_unused;
use crate::server::node::storage::corruption::{Corruption, Kind, REPLACE_OR_SALVAGE};
use crate::server::node::storage::unfinished::Unfinished;
use crate::server::node::storage::wal::{self, Batch, OpenError};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Check a data directory for corruption; exits with 1 if it is corrupt
    Verify(Place),
    /// Print the write-ahead log, batch by batch
    Dump(Place),
    /// Truncate a final batch that a crash left incomplete; other corruption is not repaired
    Repair(Repair),
}

#[derive(clap::Args, Debug)]
struct Place {
    /// The member's data directory
    #[arg(value_parser = PathBufValueParser::new().map(existing_directory))]
    directory: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args, Debug)]
struct Repair {
    #[command(flatten)]
    place: Place,
    /// Print what would be truncated, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// The `--json` output of `verify` for a valid directory.
#[derive(Serialize)]
struct VerifyJson {
    directory: String,
    sound: bool,
    engine: String,
    store: StoreState,
    segments: usize,
    next_batch: u64,
    torn: bool,
    term: u64,
    voted_for: Option<String>,
    snapshot: EntryJson,
    /// The indexes of the first and the last entry.
    entries: Option<[u64; 2]>,
    last: EntryJson,
    committed: EntryJson,
    #[serde(flatten)]
    identity: Option<IdentityJson>,
}

#[derive(Serialize)]
struct IdentityJson {
    member: String,
    cluster: String,
    starts: u64,
}

/// The `--json` output for a directory that cannot be opened.
#[derive(Serialize)]
struct FailureJson<'a> {
    directory: String,
    sound: bool,
    reason: String,
    #[serde(flatten)]
    corruption: Option<CorruptionJson<'a>>,
    /// What `dkv recover --salvage` would keep.
    #[serde(skip_serializing_if = "Option::is_none")]
    salvage: Option<SalvageJson>,
}

#[derive(Serialize)]
struct CorruptionJson<'a> {
    file: &'a str,
    offset_bytes: u64,
    remedy: &'a str,
}

/// One line of the `--json` output of `dump`.
#[derive(Serialize)]
struct BatchJson<'a> {
    file: &'a str,
    offset_bytes: usize,
    batch: u64,
    writes: Vec<WriteJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    purpose: Option<&'static str>,
}

#[derive(Serialize)]
struct WriteJson {
    term: Option<u64>,
    voted_for: Option<u64>,
    snapshot: Option<u64>,
    purged: Option<u64>,
    entries: Vec<LogEntryJson>,
}

#[derive(Serialize)]
struct LogEntryJson {
    index: u64,
    term: u64,
    content: String,
}

/// The `--json` output of `repair`.
#[derive(Serialize)]
struct RepairJson<'a> {
    directory: String,
    cut: Option<CutJson<'a>>,
    done: bool,
}

#[derive(Serialize)]
struct CutJson<'a> {
    file: &'a str,
    offset_bytes: usize,
    batch: u64,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let (place, outcome) = match &arguments.command {
        Command::Verify(place) => (place, verify(place)),
        Command::Dump(place) => (place, dump(place)),
        Command::Repair(arguments) => (&arguments.place, repair(arguments)),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(Ended::Output(status)) => status,
        Err(Ended::Refused(error)) => refuse(place, &error, matches!(arguments.command, Command::Verify(_))),
    }
}

/// Why a command ended early.
enum Ended {
    /// There is nowhere to print to.
    Output(ExitCode),
    /// The directory is not what it should be.
    Refused(OpenError),
}

impl From<ExitCode> for Ended {
    fn from(status: ExitCode) -> Ended {
        Ended::Output(status)
    }
}

impl From<OpenError> for Ended {
    fn from(error: OpenError) -> Ended {
        Ended::Refused(error)
    }
}

impl From<io::Error> for Ended {
    fn from(error: io::Error) -> Ended {
        Ended::Refused(error.into())
    }
}

/// What a salvage would keep. `None` if `dkv recover --salvage` would refuse, which then says why.
fn try_salvage(path: &Path) -> Option<SalvageJson> {
    if inspect::group_of(path).is_some() {
        return None;
    }
    let _lock = inspect::lock_if_stopped(path).ok()??;
    let (survivor, findings) = salvage::read(path).ok()?;
    Some(SalvageJson::of(&survivor, findings))
}

fn refuse(Place { directory, json }: &Place, error: &OpenError, tries_salvage: bool) -> ExitCode {
    let place = directory.display();
    if *json {
        let (reason, corruption) = match error {
            OpenError::Damaged(Corruption { file, offset_bytes, reason, remedy, .. }) => {
                (reason.clone(), Some(CorruptionJson { file, offset_bytes: *offset_bytes, remedy }))
            }
            _ => (error.to_string(), None),
        };
        let salvage = if tries_salvage { try_salvage(directory) } else { None };
        let object = FailureJson { directory: place.to_string(), sound: false, reason, corruption, salvage };
        if let Err(ended) = print(&json::line(&object)) {
            return ended;
        }
    }
    // A directory without a log is none of a member's.
    let status = if matches!(error, OpenError::Missing) { USAGE } else { FAILED };
    fail(status, &format_args!("{place}: {error}"))
}

fn directory(path: &Path) -> Result<Directory, Ended> {
    let none = |error| Ended::Output(fail(USAGE, &format_args!("{}: {error}", path.display())));
    let disk = Directory::look_at(path).map_err(none)?;
    // The log of a member with a corrupt `member` file can still be read.
    let Ok(Some(work)) = Unfinished::find(&disk) else { return Ok(disk) };
    let file = work.mark().to_owned();
    let reason = work.reason().to_owned();
    let damage = Corruption { kind: Kind::Missing, file, offset_bytes: 0, reason, remedy: work.remedy() };
    Err(OpenError::Damaged(damage).into())
}

fn verify(Place { directory: path, json }: &Place) -> Result<(), Ended> {
    let disk = directory(path)?;
    let content = retry_until_stable(|| read(&disk))?;
    if content.member.is_none() && !is_unused(&disk)? {
        let file = "member".to_owned();
        let reason = member::GONE.to_owned();
        let damage =
            Corruption { kind: Kind::Missing, file, offset_bytes: 0, reason, remedy: REPLACE_OR_SALVAGE };
        return Err(OpenError::Damaged(damage).into());
    }
    let unusable = |damage: StoreDamage| io::Error::other(format!("{}. {}", damage.reason, damage.remedy()));
    let engine = inspect::engine(&disk)?;
    let store = inspect::verify_store(path, &content)?.map_err(unusable)?;
    let text = if *json {
        json::line(&content.json(path, engine, store))
    } else {
        content.to_text(path, engine, store)
    };
    Ok(print(&text)?)
}

impl Content {
    /// The first entry that the log holds, and the last one.
    fn entries(&self) -> Option<(&Entry<Bytes>, &Entry<Bytes>)> {
        self.durable.entries.front().zip(self.durable.entries.back())
    }

    fn json(&self, path: &Path, engine: EngineKind, store: StoreState) -> VerifyJson {
        let Content { member, log, durable, committed } = self;
        VerifyJson {
            directory: path.display().to_string(),
            sound: true,
            engine: engine.to_string(),
            store,
            segments: log.segment_count(),
            next_batch: log.next_batch,
            torn: log.is_torn,
            term: durable.hard_state.term.0,
            voted_for: durable.hard_state.voted_for.map(|vote| format!("{vote:x}")),
            snapshot: durable.snapshot.last.into(),
            entries: self.entries().map(|(first, last)| [first.id.index.0, last.id.index.0]),
            last: durable.last().into(),
            committed: (*committed).into(),
            identity: member.as_ref().map(|Record { identity, start, .. }| IdentityJson {
                member: format!("{:x}", identity.member),
                cluster: format!("{:016x}", identity.cluster),
                starts: start.generation,
            }),
        }
    }

    fn to_text(&self, path: &Path, engine: EngineKind, store: StoreState) -> String {
        let Content { member, log, durable, committed } = self;
        let mut text = format!("{} is valid\n", path.display());
        let mut line = |name: &str, value: String| text.push_str(&format!("  {name:<9} {value}\n"));
        if let Some(Record { identity, start, .. }) = member {
            let Identity { member, cluster } = identity;
            line(
                "member",
                format!("{member:x} of cluster {cluster:016x}, started {} times", start.generation),
            );
        }
        line("engine", format!("{engine}{}", store.remark()));
        line("log", format!("{} segments, {} batches written", log.segment_count(), log.next_batch - 1));
        let vote = durable.hard_state.voted_for.map_or(String::new(), |vote| format!(", voted for {vote:x}"));
        line("term", format!("{}{vote}", durable.hard_state.term));
        if durable.snapshot.last.index > Index::ZERO {
            line("snapshot", snapshot_text(&durable.snapshot));
        }
        line("entries", self.entries().map_or("none".to_owned(), |(a, b)| format!("{} to {}", a.id, b.id)));
        line("committed", format!("at least up to {committed}"));
        if log.is_torn {
            let batch = log.next_batch;
            line(
                "torn",
                format!("batch {batch} is incomplete (after a crash, or still being written) and is ignored"),
            );
        }
        text
    }
}

fn dump(Place { directory: path, json }: &Place) -> Result<(), Ended> {
    let disk = directory(path)?;
    let mut out = io::BufWriter::new(io::stdout().lock());
    let mut printed = 0;
    let mut written = Ok(());
    let outcome = retry_until_stable(|| {
        wal::inspect(&disk, |batch| {
            // What was printed before the log was read anew stays true.
            if batch.number > printed && written.is_ok() {
                // The place of a batch that only marks the end is for the next one.
                printed = batch.number - u64::from(batch.writes.is_empty() && !batch.begins_segment);
                let text = if *json { json::line(&batch_json(&batch)) } else { batch_text(&batch) };
                written = out.write_all(text.as_bytes());
            }
        })
    });
    match written.and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
        Err(error) => return Err(fail(FAILED, &format_args!("cannot write the output: {error}")).into()),
        Ok(()) => {}
    }
    drop(out);
    Ok(outcome.map(drop)?)
}

fn snapshot_text(snapshot: &SnapshotMeta) -> String {
    let SnapshotMeta { last, size_bytes, .. } = snapshot;
    if is_checkpoint(snapshot) {
        format!("{last}, a checkpoint")
    } else {
        format!("{last}, {size_bytes} bytes")
    }
}

/// What a batch without writes is for.
fn purpose(batch: &Batch<'_>) -> &'static str {
    if batch.begins_segment { "begins a segment" } else { "marks all earlier batches as durable" }
}

fn batch_text(batch: &Batch<'_>) -> String {
    let Batch { file, offset_bytes, number, writes, .. } = batch;
    let mut text = format!("{file} {offset_bytes:>8}  batch {number}");
    if writes.is_empty() {
        text.push_str(": ");
        text.push_str(purpose(batch));
    }
    text.push('\n');
    let mut line = |what: std::fmt::Arguments<'_>| {
        writeln!(text, "    {what}").expect(
            "writing to a \
        string cannot fail",
        )
    };
    for Write { hard_state, snapshot, purge, entries } in *writes {
        if let Some(state) = hard_state {
            match state.voted_for {
                Some(vote) => line(format_args!("term {}, voted for {vote:x}", state.term)),
                None => line(format_args!("term {}", state.term)),
            }
        }
        if let Some(snapshot) = snapshot {
            line(format_args!("snapshot {}", snapshot_text(snapshot)));
        }
        if let Some(purge) = purge {
            let rest = if purge.keep_suffix { "" } else { " and discard all later entries" };
            line(format_args!("purge up to {}{rest}", purge.to));
        }
        entries.iter().for_each(|entry| line(format_args!("{} {}", entry.id, describe(&entry.payload))));
    }
    text
}

fn batch_json<'a>(batch: &'a Batch<'_>) -> BatchJson<'a> {
    let entry = |Entry { id, payload }: &Entry<Bytes>| LogEntryJson {
        index: id.index.0,
        term: id.term.0,
        content: describe(payload),
    };
    let writes = batch.writes.iter().map(|Write { hard_state, snapshot, purge, entries }| WriteJson {
        term: hard_state.map(|state| state.term.0),
        voted_for: hard_state.and_then(|state| state.voted_for).map(|vote| vote.0),
        snapshot: snapshot.as_ref().map(|snapshot| snapshot.last.index.0),
        purged: purge.map(|purge| purge.to.index.0),
        entries: entries.iter().map(entry).collect(),
    });
    BatchJson {
        file: batch.file,
        offset_bytes: batch.offset_bytes,
        batch: batch.number,
        writes: writes.collect(),
        purpose: batch.writes.is_empty().then(|| purpose(batch)),
    }
}

fn repair(Repair { place: Place { directory: path, json }, dry_run }: &Repair) -> Result<(), Ended> {
    // Nobody may work in the directory, and none is made where there is none.
    let looked_at = directory(path)?;
    let disk = if *dry_run { looked_at } else { Directory::take(path)? };
    let Content { log, .. } = retry_until_stable(|| read(&disk))?;
    let file = log.last_file();
    let at = log.end_bytes;
    let batch = log.next_batch;
    let cut = log.is_torn.then(|| CutJson { file: &file, offset_bytes: at, batch });
    let what = format!("the incomplete batch {batch} at byte {at} of {file}, which was never acknowledged");
    let place = path.display();
    let says = |text: String| if *json { Ok(()) } else { print(&text) };
    match (log.is_torn, *dry_run) {
        (false, _) => says(format!("{place}: there is nothing to repair\n"))?,
        (true, true) => says(format!("{place}: would truncate {what}\n"))?,
        (true, false) => {
            says(format!("{place}: truncating {what}\n"))?;
            wal::cut_torn(&disk, &log)?;
            says(format!("{place}: done\n"))?;
        }
    }
    if *json {
        let object = RepairJson { directory: place.to_string(), cut, done: !dry_run };
        print(&json::line(&object))?;
    }
    Ok(())
}
