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
//! Beside the clients run watchers, lease clients and a compactor, which are in [`streams`] with their checks.
//!
//! A sharded cluster gets another load and other checks, which are in [`shards`].
//!
//! With [`spares`], the cluster must replace the members that die, and no others.
//!
//! [`regions`] takes whole regions away from one cluster, and [`linked`] tests the replication between several clusters.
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
mod history;
mod kind;
mod lease_reads;
mod lines;
mod linked;
mod members;
mod nemesis;
mod regions;
mod report;
mod requests;
mod shards;
mod snapshots;
mod spares;
mod stores;
mod streams;
mod summary;
mod thread;
mod upgrade;

use std::fs;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::checker::Finding;
use self::clients::Client;
use self::disk::SmallDisk;
use self::error::{Error, HarnessError, OutputError};
use self::history::{History, Recorder};
pub(crate) use self::kind::Kind;
use self::lease_reads::{LeaderReads, Sampler};
use self::lines::Header;
use self::linked::LinkActivity;
use self::members::Members;
use self::nemesis::Nemesis;
pub(crate) use self::regions::Layout;
use self::shards::ShardActivity;
pub(crate) use self::spares::Spares;
use self::stores::StoreActivity;
use self::streams::{Checked, Streams};
pub(crate) use self::summary::Summary;
use self::upgrade::OldRelease;
use super::proxy::Proxy;
use super::proxy::udp::DatagramCounts;
use super::supervisor::{self, Engines};
use crate::cluster::random::Random;
use crate::node::EngineKind;

/// The exit status after Ctrl-C.
pub(crate) const INTERRUPTED: u8 = 130;

/// The cache of a member on disk. It is small, so that flushes and reads from disk are frequent.
pub(crate) const CACHE_BYTES: u64 = 1 << 20;

/// How long a client may take to finish its last operation.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

const NO_STREAMS: &str = "watches and leases: the server does not offer them";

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
    /// The faults to choose from. Empty means all.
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
    /// Whether to draw a progress bar if standard error is a terminal.
    pub(crate) progress_bar: bool,
}

impl Options {
    /// The number of voters in all clusters.
    fn members(&self) -> usize {
        self.nodes * self.links.len().max(1)
    }

    /// The faults that were named, or else all that suit the run.
    fn kinds(&self, old_release: Option<&OldRelease>) -> Vec<Kind> {
        let mut kinds = self.faults.clone();
        if kinds.is_empty() {
            let has_regions = self.regions.is_some();
            let has_links = !self.links.is_empty();
            kinds.extend(<Kind as clap::ValueEnum>::value_variants());
            kinds.retain(|kind| old_release.is_none_or(|old| old.tolerates(*kind)));
            kinds.retain(|kind| *kind != Kind::InterruptCopy || self.engines.any_on_disk());
            kinds.retain(|kind| {
                *kind != Kind::Transfer || has_regions || has_links || self.read_lease.is_some()
            });
            kinds.retain(|kind| self.shards.is_none() || !kind.needs_one_group());
            kinds.retain(|kind| *kind != Kind::Wipe || (self.shards.is_some() && self.nodes >= 3));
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
    /// `None` if the cluster is not sharded.
    shards: Option<ShardActivity>,
    /// `None` unless the run had linked clusters.
    links: Option<LinkActivity>,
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
        members::clear(&path);
        members::clear_recordings(&path);
    }
    Ok(path)
}

/// Runs the test and writes its history and its report. Keeps the members' data and logs only if there is a finding.
pub(crate) fn run(options: &Options) -> Result<Summary, HarnessError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let run = runtime.map_err(HarnessError::Runtime)?.block_on(async {
        if options.links.is_empty() { torture(options).await } else { linked::torture(options).await }
    })?;
    let summary = Summary::new(options, &run);
    let report = options.out.join(REPORT);
    fs::write(&report, report::html(&run, &summary)).map_err(HarnessError::write(&report))?;
    if run.findings.is_empty() {
        members::clear(&options.out);
    }
    Ok(summary)
}

async fn torture(options: &Options) -> Result<Run, HarnessError> {
    let Options { seed, nodes, shards, spares, clients, duration, ref out, .. } = *options;
    let old_release = match &options.upgrade_from {
        Some(program) => Some(OldRelease::identify(program).await?),
        None => None,
    };
    let is_upgrade = old_release.is_some();
    let mut random = Random::new(seed);
    let mut kinds = options.kinds(old_release.as_ref());
    let progress = Progress::new(options);
    progress.log(&format!("seed {seed}, {nodes} members, output in {}", out.display()));
    if let Some(old) = &old_release {
        progress.log(&format!("the members start on release {}", old.version));
    }

    let needs_disk = kinds.contains(&Kind::FullDisk);
    let disk = needs_disk
        .then(|| SmallDisk::mount(&out.join("n1"), options.engines.of(0) != EngineKind::Memory))
        .flatten();
    let mut skipped = Vec::new();
    if needs_disk && disk.is_none() {
        skipped.push((Kind::FullDisk, "full-disk: a small disk cannot be mounted here"));
    }
    if kinds.contains(&Kind::Stall) && !thread::can_stop() {
        skipped.push((Kind::Stall, "stall: ptrace is not available here"));
    }
    for (skipped, reason) in &skipped {
        kinds.retain(|kind| kind != skipped);
        progress.log(&format!("SKIPPED {reason}"));
    }
    let mut skipped: Vec<_> = skipped.into_iter().map(|(_, reason)| reason).collect();
    let all_kinds: Vec<_> = kinds.iter().copied().chain(is_upgrade.then_some(Kind::SwitchRelease)).collect();
    let recorder = options.recorder(&all_kinds)?;
    // Without spares, the extra slot is for a joining member.
    let slots = nodes + spares.map_or(1, |spares| spares.count);
    let proxy = match (shards, spares) {
        (None, None) => Proxy::new(slots, random.next_u64(), false),
        _ => Proxy::learning(slots, random.next_u64()),
    };
    let settings = members::Settings { old_release, ..options.member_settings()? };
    let mut members = Members::new(settings, &proxy).await?;
    members.revive().await.map_err(|error| HarnessError::Bootstrap(Box::new(error)))?;

    let addresses: Vec<_> = members.slots.iter().map(|slot| slot.client_address.clone()).collect();
    let stop_clients = watch::Sender::new(false);
    let stop_nemesis = watch::Sender::new(false);
    let mut tasks = JoinSet::new();
    let sharded = shards.map(|groups| {
        let reachable = if spares.is_some() { slots } else { nodes };
        let addresses = addresses[..reachable].to_vec();
        shards::Load::start(
            addresses,
            groups,
            clients,
            recorder.clone(),
            &mut random,
            &mut tasks,
            &stop_clients,
        )
    });
    for number in (0..usize::from(clients)).filter(|_| sharded.is_none()) {
        let random = Random::new(random.next_u64());
        let client =
            Client::new(number, addresses.clone(), members.generations.clone(), recorder.clone(), random);
        tasks.spawn(client.run(stop_clients.subscribe()));
    }
    let log = |what: &str| progress.log_at(recorder.now(), what);
    let mut nemesis = Nemesis {
        members: &mut members,
        proxy: &proxy,
        disk: disk.as_ref(),
        kinds,
        spares,
        upgrade_at: is_upgrade.then(|| recorder.now() + duration * 2 / 3),
        random: Random::new(random.next_u64()),
        recorder: recorder.clone(),
        log: &log,
        stop: stop_nemesis.subscribe(),
    };
    configure(&mut nemesis, options).await.map_err(|error| HarnessError::Bootstrap(Box::new(error)))?;
    let sampler = options.read_lease.map(|_| Sampler::start(&addresses));
    let end = recorder.now() + duration;
    let streams = sharded
        .is_none()
        .then(|| Streams::start(addresses.clone(), recorder.clone(), random, &mut tasks, &stop_clients, end));
    let (result, is_interrupted) =
        inject_faults(nemesis.run(), &stop_nemesis, duration, &progress, &recorder, disk.as_ref()).await;
    let elapsed = recorder.now();
    let leader_reads = sampler.map(Sampler::finish);
    let mut findings = match result {
        Ok(()) => Vec::new(),
        Err(Error::Cluster(error)) => vec![Finding::new(error.what(), error.to_string())],
        Err(Error::Harness(error)) => return Err(error),
    };
    stop_clients.send_replace(true);
    join_clients(tasks).await?;
    proxy.heal();
    // Renewals of the lease would change the members' snapshots while they are compared.
    if options.read_lease.is_some()
        && findings.is_empty()
        && let Err(error) = nemesis.configure("read-lease", "off").await
    {
        findings.push(Finding::new("the cluster does not recover", error.to_string()));
    }
    if let Some(load) = sharded.as_ref().filter(|_| findings.is_empty()) {
        log("all faults are healed; comparing the replicas");
        findings = load.check_recovery(&members.client_addresses()).await;
    }
    if let Some(streams) = streams.as_ref().filter(|_| findings.is_empty()) {
        log("all faults are healed; comparing the members");
        let addresses: Vec<_> = members.occupied().iter().map(|slot| addresses[*slot].clone()).collect();
        let may_be_old = options.server.is_some() && !is_upgrade;
        match check_recovery(&addresses, &recorder, streams, may_be_old).await {
            Ok(true) => {}
            Ok(false) => {
                progress.log(&format!("SKIPPED {NO_STREAMS}"));
                skipped.push(NO_STREAMS);
            }
            Err(finding) => findings.push(finding),
        }
    }
    if let Some(streams) = streams {
        streams.finish();
    }
    progress.finish();
    members.kill_all().await;
    let datagrams = members.datagrams();
    let stores = options.engines.any_on_disk().then(|| StoreActivity::of(members.logs()));
    let answered = recorder.answered();
    let history = recorder.finish()?;
    let count = if sharded.is_some() { answered } else { history.entries.len() };
    progress.log(&format!("checking {count} operations"));
    let (violations, is_undecided) = checker::check(&history.entries);
    let (stream_violations, checked) = streams::check(&history.entries, &history.observed);
    findings.extend(violations.into_iter().chain(stream_violations));
    let (anomalies, shards) = sharded.map(|load| load.check()).unzip();
    findings.extend(anomalies.into_iter().flatten());
    if findings.is_empty() && !is_interrupted {
        findings.extend(shards.and_then(|activity| activity.check_enough()));
        findings.extend(leader_reads.and_then(|reads| reads.check_enough()));
    }
    if is_undecided && findings.is_empty() {
        return Err(HarnessError::Undecided);
    }
    let skipped = (!skipped.is_empty()).then(|| skipped.join("; "));
    Ok(Run {
        kinds: all_kinds,
        skipped,
        history,
        findings,
        checked,
        shards,
        links: None,
        leader_reads,
        stores,
        datagrams,
        is_interrupted,
        elapsed,
    })
}

/// Changes the settings of a new cluster as the options require.
async fn configure(nemesis: &mut Nemesis<'_>, options: &Options) -> Result<(), Error> {
    if let Some(lease) = options.read_lease {
        nemesis.configure("read-lease", &format!("{}ms", lease.as_millis())).await?;
    }
    if let Some(region) = nemesis.members.regions().first().cloned() {
        nemesis.configure("leader-region", &region).await?;
    }
    nemesis.start_spares().await
}

/// Checks that the leases end, the members converge and the watchers catch up. Returns whether the members have watches
/// and leases, which they may lack only if `may_be_old`.
async fn check_recovery(
    addresses: &[String],
    recorder: &Recorder,
    streams: &Streams,
    may_be_old: bool,
) -> Result<bool, Finding> {
    let has_streams = streams.wait_for_leases(addresses, may_be_old).await?;
    convergence::check(addresses, recorder).await.map_or(Ok(()), Err)?;
    if has_streams {
        streams.wait_for_watchers(&addresses[0]).await?;
    }
    Ok(has_streams)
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
