//! Starts a member on a data directory of etcd, by converting it once into the subdirectory `dkv`.
//!
//! | step | a start after a crash there |
//! |---|---|
//! | Sync and read etcd's files, and [decide](Source::decide) whether they are safe to continue from. | repeats it |
//! | Create `dkv/.converting`, and then the member's files. | removes those files, and begins again |
//! | Rename `.converting` to `.from-etcd`. This is the commit point. | keeps the member |
//! | Write the notice beside etcd's files. | writes it |
//!
//! # Invariants
//!
//! * etcd's files are opened only for reading.
//! * A member's files are removed only while `.converting` exists, and no member runs then.
//! * If etcd's files have changed since the conversion, or either side is gone, the operator chooses which data counts.

mod convert;
mod error;

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tokio::sync::oneshot;

use self::convert::Conversion;
pub(super) use self::error::FromEtcdError;
use self::error::snapshot_commands;
use super::config::Config;
use super::plan::Plan;
use crate::server::node::disk::{Directory, Disk, create_for_owner, is_etcd_directory, sync_parent};
use crate::server::node::etcd::layout::{self, Comparison, DATABASE, FINGERPRINT, Fingerprint, NOTICE, WAL};
use crate::server::node::etcd::scratch;
use crate::server::node::etcd::source::{Cluster, Source};
use crate::server::node::server::Extras;
use crate::server::node::storage::contents::{Contents, contents, remove_member_files};
use crate::server::node::storage::files::in_file;
use crate::server::node::storage::layout::CONVERTING;
use crate::server::threads;

const NOTICE_TEXT: &str = "\
dkv runs this member, and keeps its data in the directory `dkv`.

The directory `member` is OUT OF DATE. dkv does not update it, so etcd would lose every write that dkv has taken.
To return to etcd with those writes, restore a snapshot: see `dkv snapshot export --help`.
";

/// Fails once the member no longer waits for its start.
type CheckRunning<'a> = &'a dyn Fn() -> io::Result<()>;

/// What the start needs of the plan.
struct Start {
    /// The value of `--data-dir`.
    data: PathBuf,
    /// The subdirectory for dkv's files.
    own: PathBuf,
    wal: PathBuf,
    name: String,
    is_forced: bool,
    asks_for_shards: bool,
    extras: Extras,
}

/// A member of etcd that awaits its conversion. Its start is a restart, and needs no `--initial-*` flag.
pub(super) struct Unconverted {
    pub(super) peer_url: Option<String>,
}

impl Unconverted {
    /// An unusable directory counts too, so that the start reports that and not a flag.
    pub(super) fn find(config: &Config) -> Option<Unconverted> {
        let data = config.data_directory();
        if !is_etcd_directory(&data) || config.directory().join(FINGERPRINT).exists() {
            return None;
        }
        let database = File::open(data.join(DATABASE)).ok();
        match Source::read(database.as_ref(), &wal_directory(config)) {
            Ok(source) if source.decide(config.force_new_cluster) == Ok(None) => None,
            Ok(source) => {
                Some(Unconverted { peer_url: source.own().and_then(|own| own.peer_urls().first().cloned()) })
            }
            Err(_) => Some(Unconverted { peer_url: None }),
        }
    }
}

fn wal_directory(config: &Config) -> PathBuf {
    config.wal_dir.clone().unwrap_or_else(|| config.data_directory().join(WAL))
}

/// Makes the plan's directory ready for a start, if it lies in a data directory of etcd.
pub(super) async fn prepare(plan: &Plan) -> Result<(), FromEtcdError> {
    let data = plan.config.data_directory();
    if data == plan.settings.directory {
        return Ok(());
    }
    let start = Start {
        own: plan.settings.directory.clone(),
        wal: wal_directory(&plan.config),
        name: plan.name().to_owned(),
        is_forced: plan.config.force_new_cluster,
        asks_for_shards: plan.config.shards.is_some(),
        extras: plan.extras.clone(),
        data,
    };
    // A conversion may take minutes, and this thread must notice a request to stop.
    let (sender, outcome) = oneshot::channel();
    threads::spawn_with_large_stack("convert", move || {
        let check_running = || if sender.is_closed() { Err(stopped()) } else { Ok(()) };
        let outcome = start.run(&check_running);
        drop(sender.send(outcome));
    })?;
    outcome.await.map_err(|_| stopped())?
}

fn stopped() -> io::Error {
    io::Error::other("the conversion was stopped")
}

impl Start {
    fn run(&self, check_running: CheckRunning<'_>) -> Result<(), FromEtcdError> {
        let notice = self.data.join(NOTICE);
        let is_converted = self.own.join(FINGERPRINT).exists();
        if layout::needs_placeholder(&self.data) {
            layout::create_placeholder(&self.data).map_err(in_file(&self.data.join("member")))?;
            if is_converted {
                self.accept_database()?;
            }
        }
        let database = open_database(&self.data)?;
        layout::sync_compared(&self.data)?;
        if is_converted {
            self.check_unchanged()?;
        } else if notice.exists() {
            // A second conversion would silently undo all that dkv has written.
            return Err(FromEtcdError::ConvertedDataMissing(self.data.clone()));
        } else {
            self.convert(database.as_ref(), check_running)?;
        }

        if database.is_some() {
            tracing::warn!(
                "etcd's files in {} are out of date: dkv keeps its data in {}, and does not update them",
                self.data.join("member").display(),
                self.own.display()
            );
            if !notice.metadata().is_ok_and(|found| found.len() > 0) {
                write_notice(&notice).map_err(in_file(&notice))?;
            }
        }
        Ok(())
    }

    /// Refuses to ignore a later run of etcd, a restore into the directory, or a wipe.
    fn check_unchanged(&self) -> Result<(), FromEtcdError> {
        match layout::compare(&self.data)? {
            Comparison::Same => Ok(()),
            Comparison::Copied => Ok(self.accept_database()?),
            Comparison::Changed => Err(FromEtcdError::Changed(self.data.clone())),
            Comparison::Removed => Err(FromEtcdError::Removed(self.data.clone())),
        }
    }

    /// Records etcd's database as the one that later starts expect.
    fn accept_database(&self) -> io::Result<()> {
        let path = self.data.join(DATABASE);
        let fingerprint =
            File::open(&path).and_then(|file| Fingerprint::of(&file)).map_err(in_file(&path))?;
        record(&Directory::take(&self.own)?, ".from-etcd-writing", fingerprint)
    }

    fn convert(&self, database: Option<&File>, check_running: CheckRunning<'_>) -> Result<(), FromEtcdError> {
        // This comes first, so that a refusal leaves nothing behind.
        let cluster = self.decide(database)?;
        let fingerprint = database.map(Fingerprint::of).transpose().map_err(in_file(Path::new(DATABASE)))?;

        let disk = Directory::take(&self.own)?;
        if self.own.join(CONVERTING).exists() {
            scratch::remove_leftovers(&self.own)?;
            remove_member_files(&disk)?;
            disk.remove(CONVERTING)?;
        }
        if contents(&disk)? != Contents::Empty {
            return Err(FromEtcdError::Occupied(self.own.clone()));
        }
        disk.create(CONVERTING)?;
        disk.sync_names()?;
        if let Some((cluster, database)) = cluster {
            let conversion = Conversion { start: self, cluster, database, check_running };
            // The files of a failed attempt may have filled the disk. The next start would remove them too.
            conversion.run(&disk).inspect_err(|_| drop(remove_member_files(&disk)))?;
        }
        Ok(record(&disk, CONVERTING, fingerprint.unwrap_or_default())?)
    }

    /// The cluster to continue and its database, unless this member is new.
    fn decide<'a>(&self, database: Option<&'a File>) -> Result<Option<(Cluster, &'a File)>, FromEtcdError> {
        let refuse = |source: &Source, reason: String| FromEtcdError::Refused {
            reason,
            commands: snapshot_commands(&self.data, source),
        };
        // A restore without the flag leaves the old log in place. It does not describe the restored database.
        if layout::has_other_log(&self.data, &self.wal)? {
            return Err(FromEtcdError::TwoLogs(self.wal.clone()));
        }
        let source = Source::read(database, &self.wal)
            .map_err(|error| refuse(&Source::default(), error.to_string()))?;
        let decision =
            source.decide(self.is_forced).map_err(|refusal| refuse(&source, refusal.to_string()))?;
        let Some(cluster) = decision else { return Ok(None) };
        let database = database.ok_or_else(|| refuse(&source, format!("{DATABASE} is missing")))?;
        if self.asks_for_shards {
            return Err(FromEtcdError::Shards);
        }
        if self.is_forced && source.members.len() > 1 {
            tracing::warn!(
                "--force-new-cluster drops etcd's other members, and the writes that only they have. Delete their \
                 data directories"
            );
        }
        Ok(Some((cluster, database)))
    }
}

/// Opens etcd's database, if there is one. etcd cannot start while the file is open.
fn open_database(data: &Path) -> Result<Option<File>, FromEtcdError> {
    let file = match File::open(data.join(DATABASE)) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(in_file(Path::new(DATABASE))(error).into()),
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(FromEtcdError::EtcdRuns),
        Err(TryLockError::Error(error)) => Err(in_file(Path::new(DATABASE))(error).into()),
    }
}

/// Records a fingerprint atomically, through the file `staged`. That file exists at all times until it is renamed.
fn record(disk: &Directory, staged: &str, fingerprint: Fingerprint) -> io::Result<()> {
    let path = disk.path().expect("a directory has a path").join(staged);
    File::create(&path).and_then(|file| fingerprint.write(file)).map_err(in_file(&path))?;
    fs::rename(&path, path.with_file_name(FINGERPRINT)).map_err(in_file(&path))?;
    disk.sync_names()
}

fn write_notice(path: &Path) -> io::Result<()> {
    let mut file = create_for_owner(path)?;
    file.write_all(NOTICE_TEXT.as_bytes())?;
    file.sync_all()?;
    sync_parent(path)
}
