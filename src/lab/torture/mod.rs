//! A Jepsen-style test of real processes: a nemesis injects faults while clients send requests, and a checker then
//! verifies the clients' history.
//!
//! ```text
//!   clients ──────────► members ◄──► proxy ◄──► members      processes are killed and paused;
//!      │                   ▲           ▲                     packets are dropped and delayed
//!      ▼                   └─ nemesis ─┘
//!   history ──► checker ──► report
//! ```
//!
//! [`single`] has the steps of a run against one cluster.
//!
//! Beside the clients run watchers, lease clients and a compactor, which are in [`streams`] with their checks.
//!
//! In every run, [`verdicts`] checks that no member looks healthy while its clients fail.
//!
//! A sharded cluster gets another load and other checks, which are in [`shards`].
//!
//! Under the faults of [`overload`] and [`partial`], the cluster must go on to give [`service`].
//!
//! With [`spares`], the cluster must replace the members that die, and no others.
//!
//! [`regions`] takes whole regions away from one cluster, and [`linked`] tests the replication between several clusters.
//!
//! In [`takeover`], the cluster takes over from a running etcd.
//!
//! A violated guarantee is a [`Finding`]. A failure of this machine is a [`HarnessError`] and says nothing about the cluster.
//!
//! Left out: machine crashes (only processes die, so unsynced writes survive), and partitions between clients and members.

mod checker;
mod churn;
mod clients;
mod convergence;
mod disk;
mod error;
mod files;
mod held_lease;
mod history;
mod kind;
mod lease_reads;
mod lines;
mod linked;
mod members;
mod nemesis;
mod outage;
mod overload;
mod partial;
mod regions;
mod report;
mod requests;
mod service;
mod shards;
mod single;
mod snapshots;
mod spares;
mod stores;
mod streams;
mod summary;
mod takeover;
mod thread;
mod upgrade;
mod verdicts;

use std::fs;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::checker::Finding;
use self::disk::SmallDisk;
use self::error::{HarnessError, OutputError};
use self::history::{History, Recorder};
pub(crate) use self::kind::Kind;
use self::lease_reads::LeaderReads;
use self::lines::Header;
use self::linked::LinkActivity;
pub(crate) use self::regions::Layout;
use self::shards::ShardActivity;
pub(crate) use self::spares::Spares;
use self::stores::StoreActivity;
use self::streams::Checked;
pub(crate) use self::summary::Summary;
use self::takeover::TakeoverActivity;
pub(crate) use self::takeover::takeover_clients_min;
use self::upgrade::OldRelease;
use self::verdicts::VerdictActivity;
use super::proxy::udp::DatagramCounts;
use crate::cli::supervisor::{self, Engines};

/// The exit status after Ctrl-C.
pub(crate) const INTERRUPTED: u8 = 130;

/// The cache of a member on disk. It is small, so that flushes and reads from disk are frequent.
pub(crate) const CACHE_BYTES: u64 = 1 << 20;

/// How long a client may take to finish its last operation.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// A shorter run has no `long-outage` by default, because one would take much of its time.
const LONG_RUN: Duration = Duration::from_secs(60);

/// The files of a run, in its output directory.
const HISTORY: &str = "history.jsonl";
const REPORT: &str = "report.html";

/// The settings of a run.
pub(crate) struct Options {
    pub(crate) seed: u64,
    /// How long faults are injected.
    pub(crate) duration: Duration,
    /// The number of voters in each cluster.
    pub(crate) nodes: usize,
    /// `None` unless one cluster spans regions.
    pub(crate) regions: Option<Layout>,
    /// The regions of linked clusters. Empty for one cluster.
    pub(crate) links: Vec<String>,
    pub(crate) read_lease: Option<Duration>,
    /// The initial number of data groups, if the cluster is sharded.
    pub(crate) shards: Option<u16>,
    pub(crate) quota_bytes: Option<u64>,
    /// `None` if the cluster does not replace dead members.
    pub(crate) spares: Option<Spares>,
    /// If the members use QUIC: the datagrams that are always lost, in permille.
    pub(crate) quic_loss: Option<u64>,
    pub(crate) clients: u16,
    /// The faults to choose from. Empty means the default ones.
    pub(crate) faults: Vec<Kind>,
    pub(crate) engines: Engines,
    pub(crate) snapshot_count: u64,
    /// How many entries a member keeps in its log behind a snapshot.
    pub(crate) kept_entries: u64,
    /// Whether members record their consensus inputs.
    pub(crate) record: bool,
    /// A directory from [`prepare_output`].
    pub(crate) out: PathBuf,
    /// The server binary, if it is not this program.
    pub(crate) server: Option<PathBuf>,
    /// The binary of an earlier release, if the cluster starts on that and is upgraded.
    pub(crate) upgrade_from: Option<PathBuf>,
    /// The binary of etcd, if the cluster takes over from that.
    pub(crate) takeover_from: Option<PathBuf>,
    /// Whether to draw a progress bar if standard error is a terminal.
    pub(crate) progress_bar: bool,
}

impl Options {
    /// The number of voters in all clusters.
    fn members(&self) -> usize {
        self.nodes * self.links.len().max(1)
    }

    /// The faults that were named, or else the default ones that suit the run.
    fn kinds(&self, old_release: Option<&OldRelease>) -> Vec<Kind> {
        let mut kinds = self.faults.clone();
        if kinds.is_empty() {
            let has_regions = self.regions.is_some();
            let has_links = !self.links.is_empty();
            kinds.extend(<Kind as clap::ValueEnum>::value_variants());
            // Each of these takes up to half a minute, and would crowd the others out of a short run.
            kinds.retain(|kind| !kind.is_partial_failure());
            kinds.retain(|kind| *kind != Kind::LongOutage || self.duration >= LONG_RUN);
            kinds.retain(|kind| old_release.is_none_or(|old| old.tolerates(*kind)));
            kinds.retain(|kind| *kind != Kind::InterruptCopy || self.engines.any_on_disk());
            kinds.retain(|kind| {
                *kind != Kind::Transfer || has_regions || has_links || self.read_lease.is_some()
            });
            kinds.retain(|kind| self.shards.is_none() || !kind.needs_one_group());
            kinds.retain(|kind| *kind != Kind::Wipe || (self.shards.is_some() && self.nodes >= 3));
            kinds.retain(|kind| !kind.needs_tcp() || self.quic_loss.is_none());
            // The releases up to 0.1.2 may stop serving when they are slow.
            kinds.retain(|kind| old_release.is_none() || !kind.is_overload());
            kinds.retain(|kind| self.takeover_from.is_none() || kind.suits_takeover());
            kinds.retain(|kind| kind.suits(self.spares.is_some()));
            kinds.retain(|kind| kind.region_conflict(has_regions, has_links).is_none());
        }
        kinds
    }

    fn recorder(&self, kinds: &[Kind]) -> Result<Recorder, HarnessError> {
        let Options { seed, clients, shards, .. } = *self;
        let faults = kinds.iter().map(|kind| kind.name()).collect();
        let links = self.links.clone();
        let header =
            Header { version: lines::VERSION, seed, members: self.members(), clients, faults, shards, links };
        Recorder::new(&self.out.join(HISTORY), &header)
    }

    fn member_settings(&self) -> Result<members::Settings, HarnessError> {
        let Options { nodes, quic_loss, shards, snapshot_count, kept_entries, record, .. } = *self;
        Ok(members::Settings {
            program: self.server.clone().map_or_else(supervisor::current_exe, Ok)?,
            old_release: None,
            out: self.out.clone(),
            nodes,
            cluster: None,
            regions: self.regions.as_ref().map(Layout::regions).unwrap_or_default(),
            quic_loss,
            shards,
            quota_bytes: self.quota_bytes,
            engines: self.engines.clone(),
            snapshot_count,
            kept_entries,
            record,
        })
    }
}

/// A finished run.
#[derive(Default)]
struct Run {
    /// The faults that could be chosen.
    kinds: Vec<Kind>,
    /// The faults and checks that were left out, and why.
    skipped: Option<String>,
    history: History,
    findings: Vec<Finding>,
    checked: Checked,
    verdicts: VerdictActivity,
    /// `None` if the cluster is not sharded.
    shards: Option<ShardActivity>,
    /// `None` unless the run had linked clusters.
    links: Option<LinkActivity>,
    /// `None` unless the cluster took over from etcd.
    takeover: Option<TakeoverActivity>,
    /// `None` unless lease reads were on.
    leader_reads: Option<LeaderReads>,
    /// `None` if all members were in memory.
    stores: Option<StoreActivity>,
    /// `None` unless the members used QUIC.
    datagrams: Option<DatagramCounts>,
    is_interrupted: bool,
    elapsed: Duration,
}

/// Creates the output directory, or clears an earlier run from it, and returns it. The default is the first of
/// `torture-SEED`, `torture-SEED-2` and so on that does not exist.
pub(crate) fn prepare_output(given: Option<PathBuf>, seed: u64) -> Result<PathBuf, OutputError> {
    let path = given.unwrap_or_else(|| {
        let numbered = (2_u64..).map(|number| format!("torture-{seed}-{number}"));
        let mut paths = [format!("torture-{seed}")].into_iter().chain(numbered).map(PathBuf::from);
        paths.find(|path| !path.exists()).expect("there are more numbers than directories")
    });
    let entries = fs::create_dir_all(&path).and_then(|()| fs::read_dir(&path));
    if entries.map_err(|source| OutputError::Io { path: path.clone(), source })?.next().is_some() {
        if !history::is_history(&path.join(HISTORY)) {
            return Err(OutputError::NotEmpty { path });
        }
        files::clear(&path);
        takeover::clear(&path);
        files::clear_recordings(&path);
    }
    Ok(path)
}

/// Runs the test and writes its history and its report. Keeps the members' data and logs only if there is a finding.
pub(crate) fn run(options: &Options) -> Result<Summary, HarnessError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let run = runtime.map_err(HarnessError::Runtime)?.block_on(async {
        match &options.takeover_from {
            Some(etcd) => takeover::torture(options, etcd).await,
            None if options.links.is_empty() => single::torture(options).await,
            None => linked::torture(options).await,
        }
    })?;
    let summary = Summary::new(options, &run);
    let report = options.out.join(REPORT);
    fs::write(&report, report::html(&run, &summary)).map_err(HarnessError::write(&report))?;
    if run.findings.is_empty() {
        files::clear(&options.out);
        takeover::clear(&options.out);
    }
    Ok(summary)
}

/// Runs the nemesis for `duration` or until Ctrl-C, and lets it finish its current fault. Also returns whether Ctrl-C came.
async fn inject_faults<T>(
    nemesis: impl Future<Output = T>,
    stop: &watch::Sender<bool>,
    duration: Duration,
    progress: &Progress,
    recorder: &Recorder,
    disk: Option<&SmallDisk>,
) -> (T, bool) {
    let mut faults = std::pin::pin!(nemesis);
    let is_interrupted = tokio::select! {
        result = &mut faults => return (result, false),
        () = progress.update(recorder, duration) => unreachable!("the progress bar is updated forever"),
        () = sleep(duration) => false,
        _ = tokio::signal::ctrl_c() => true,
    };
    if is_interrupted {
        progress.log_at(
            recorder.now(),
            "interrupted: finishing the current fault; press Ctrl-C again to exit at once",
        );
        tokio::spawn(exit_on_interrupt(disk.map(|disk| disk.path.clone())));
    }
    stop.send_replace(true);
    (faults.await, is_interrupted)
}

/// Exits on Ctrl-C. The members exit with this process, but the small disk would stay mounted.
async fn exit_on_interrupt(disk: Option<PathBuf>) {
    if tokio::signal::ctrl_c().await.is_ok() {
        disk.iter().for_each(|path| disk::unmount(path));
        std::process::exit(i32::from(INTERRUPTED));
    }
}

async fn join_clients(mut tasks: JoinSet<()>) -> Result<(), HarnessError> {
    loop {
        match timeout(CLIENT_TIMEOUT, tasks.join_next()).await {
            Ok(Some(client)) => client.map_err(HarnessError::Client)?,
            Ok(None) => return Ok(()),
            Err(_) => return Err(HarnessError::ClientTimeout(CLIENT_TIMEOUT)),
        }
    }
}

/// Progress on standard error: a line for each fault, and a bar on a terminal.
struct Progress {
    bar: Option<ProgressBar>,
}

impl Progress {
    fn new(options: &Options) -> Progress {
        let bar = (options.progress_bar && io::stderr().is_terminal()).then(|| {
            let bar = ProgressBar::new(options.duration.as_secs());
            if let Ok(style) = ProgressStyle::with_template("[{bar:30}] {msg}") {
                bar.set_style(style.progress_chars("=> "));
            }
            bar
        });
        Progress { bar }
    }

    fn log(&self, line: &str) {
        match &self.bar {
            Some(bar) => bar.suspend(|| eprintln!("{line}")),
            None => eprintln!("{line}"),
        }
    }

    fn log_at(&self, time: Duration, what: &str) {
        self.log(&format!("{:7.1} s  {what}", time.as_secs_f64()));
    }

    /// Updates the bar every second. Never returns.
    async fn update(&self, recorder: &Recorder, duration: Duration) {
        let mut before = 0;
        loop {
            sleep(Duration::from_secs(1)).await;
            let answered = recorder.answered();
            let now = recorder.now().as_secs();
            if let Some(bar) = &self.bar {
                let rate = answered - before;
                let left = duration.as_secs().saturating_sub(now);
                bar.set_position(now);
                bar.set_message(format!("{answered} answered, {rate} in the last second, {left} s left"));
            }
            before = answered;
        }
    }

    fn finish(&self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}
