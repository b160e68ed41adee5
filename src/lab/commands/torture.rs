//! `dkv torture`: injects faults into a cluster of real processes and checks the clients' history.
//!
//! Exit status 1 means that a guarantee was violated. Status 3 means that the harness failed and nothing is known.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use crate::cli::output::{FAILED, USAGE, fail, fail_with_report, json, print};
use crate::cli::supervisor::Engines;
use crate::core::machine::Region;
use crate::lab::torture::{self, INTERRUPTED, Kind, Layout, Options, Spares, Summary};
use crate::server::embed::config::engine;
use crate::server::embed::config::engine::size_in;
use crate::server::node::EngineKind;
use crate::server::node::durations::{Unit, parse_duration, time_in};

/// The exit status of a harness failure.
const HARNESS: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum PeerTransport {
    Tcp,
    Quic,
}

#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// How long faults are injected; the last fault is completed
    #[arg(long, default_value_t = 1.0, value_parser = minutes)]
    minutes: f64,
    /// Seed of the faults and of the clients' operations [default: random]
    #[arg(long, value_parser = super::sim::seed)]
    seed: Option<u64>,
    /// Number of members; with --links, of each cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// Test a sharded cluster that begins with this many data groups, with transactions across them while slots move
    #[arg(long, value_name = "GROUPS", value_parser = clap::value_parser!(u16).range(1..=16),
        conflicts_with_all = ["record", "upgrade_from"])]
    shards: Option<u16>,
    /// The quota of each member, with --shards; the run then fills the targets of some moves
    #[arg(long, value_name = "BYTES", requires = "shards", value_parser = size_in::<u64>(1 << 20..))]
    quota_backend_bytes: Option<u64>,
    /// Spread the cluster over regions with this many voters each, such as 2+2+1; it must survive the loss of any one
    #[arg(long, value_name = "LAYOUT", conflicts_with_all = ["nodes", "shards", "spares", "upgrade_from"])]
    regions: Option<Layout>,
    /// Test 2 to 5 linked clusters with these names, which all write the same keys and must converge
    #[arg(long, value_name = "REGION,…", value_delimiter = ',',
        conflicts_with_all = ["regions", "read_lease", "shards", "spares", "record", "upgrade_from", "peer_transport"])]
    links: Vec<Region>,
    /// Turn lease reads on with this duration, such as 500ms; the lease must serve most of the leaders' reads
    #[arg(long, value_name = "DURATION", value_parser = read_lease, conflicts_with_all = ["shards", "upgrade_from"])]
    read_lease: Option<Duration>,
    /// Run this many spares and turn auto-replace on; dead voters must be replaced, and no other member
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=4), conflicts_with = "upgrade_from")]
    spares: Option<u8>,
    /// The cluster's dead-after setting, with --spares
    #[arg(long, value_name = "SECONDS", default_value_t = 6, value_parser = time_in::<u64>(Unit::SECONDS, 3..=60),
        requires = "spares")]
    dead_after: u64,
    /// Transport between the members; with quic they cannot fall back to TCP
    #[arg(long, value_name = "TRANSPORT", default_value = "tcp")]
    peer_transport: PeerTransport,
    /// Drop this share of all datagrams for the whole run; needs --peer-transport quic
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(0..=20))]
    loss: Option<u64>,
    /// Number of clients
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(1..=256))]
    clients: u16,
    /// Kinds of fault to inject; some run only if named [default: all]
    #[arg(long, value_name = "KIND,…", value_delimiter = ',')]
    faults: Vec<Kind>,
    /// Engine of all members, or of each one: memory, redb, fjall or disk; members that join take the list in turn
    #[arg(long, value_name = "ENGINE,…", value_delimiter = ',', default_value = "memory", value_parser = engine::engine)]
    engine: Vec<EngineKind>,
    /// Members take a snapshot after this many entries
    #[arg(long, value_name = "ENTRIES", default_value_t = 500)]
    snapshot_count: u64,
    /// Record each member's consensus inputs in `recordings` below --out, for `dkv replay`
    #[arg(long)]
    record: bool,
    /// Directory for the history, the report and the members' data [default: torture-SEED, numbered if that exists]
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    /// Program to run as `PROGRAM serve` for each member [default: this one]
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Start the members on this program of an earlier release, upgrade and roll them back one at a time, and then upgrade all
    #[arg(long, value_name = "PROGRAM")]
    upgrade_from: Option<PathBuf>,
    /// Start three members of this etcd program, and take over from them with clients and faults on both stores
    #[arg(long, value_name = "PROGRAM",
        conflicts_with_all = ["shards", "regions", "links", "read_lease", "spares", "upgrade_from", "peer_transport"])]
    takeover_from: Option<PathBuf>,
}

fn minutes(text: &str) -> Result<f64, &'static str> {
    let minutes = text.parse().ok().filter(|minutes| (0.01..=10_000.0).contains(minutes));
    minutes.ok_or("must be a number from 0.01 to 10000")
}

fn read_lease(text: &str) -> Result<Duration, &'static str> {
    let lease = parse_duration(text).ok().filter(|lease| (50..=5000).contains(&lease.as_millis()));
    lease.ok_or("must be a duration from 50ms to 5s")
}

impl Arguments {
    fn nodes(&self) -> usize {
        self.regions.as_ref().map_or(self.nodes.into(), Layout::members)
    }

    /// Explains what is wrong with `--links`, or with the faults for `--links` and `--regions`.
    fn region_conflict(&self) -> Option<String> {
        let clusters = self.links.len();
        let distinct = self.links.iter().collect::<BTreeSet<_>>().len();
        if clusters == 1 || clusters > 5 || distinct < clusters {
            Some("--links needs 2 to 5 different names, such as eu,us,ap".to_owned())
        } else if usize::from(self.clients) < clusters {
            Some(format!("--links needs at least {clusters} --clients, one for each cluster"))
        } else {
            self.faults.iter().find_map(|kind| {
                let reason = kind.region_conflict(self.regions.is_some(), clusters > 0)?;
                Some(format!("the fault {kind} {reason}"))
            })
        }
    }

    /// Explains which flag does not suit `--takeover-from`.
    fn takeover_conflict(&self) -> Option<String> {
        let clients_min = torture::takeover_clients_min(self.nodes());
        if usize::from(self.clients) < clients_min {
            return Some(format!(
                "--takeover-from needs at least {clients_min} --clients, two for each member"
            ));
        }
        let kind = self.faults.iter().find(|kind| !kind.suits_takeover())?;
        Some(format!("the fault {kind} cannot be used with --takeover-from"))
    }

    /// Explains why the flags cannot be used together.
    fn conflict(&self) -> Option<String> {
        let is_quic = self.peer_transport == PeerTransport::Quic;
        let has_spares = self.spares.is_some();
        if let Some(kind) = self.faults.iter().find(|kind| self.shards.is_some() && kind.needs_one_group()) {
            Some(format!("the fault {kind} cannot be used with --shards"))
        } else if self.faults.contains(&Kind::Wipe) && (self.shards.is_none() || self.nodes < 3) {
            Some("the fault wipe needs --shards and at least three members".to_owned())
        } else if let Some(kind) = self.faults.iter().find(|kind| !kind.suits(has_spares)) {
            Some(format!(
                "the fault {kind} {} --spares",
                if has_spares { "cannot be used with" } else { "needs" }
            ))
        } else if has_spares && self.nodes < 3 {
            Some("--spares needs at least 3 --nodes, because a quorum must survive a death".to_owned())
        } else if self.loss.is_some() && !is_quic {
            Some("--loss needs --peer-transport quic".to_owned())
        } else if let Some(kind) = self.faults.iter().find(|kind| is_quic && kind.needs_tcp()) {
            Some(format!("the fault {kind} needs --peer-transport tcp"))
        } else if let Some(kind) =
            self.faults.iter().find(|kind| self.nodes() < 3 && kind.is_partial_failure())
        {
            Some(format!("the fault {kind} needs at least three members"))
        } else if self.upgrade_from.is_some() && is_quic {
            Some("--upgrade-from needs --peer-transport tcp, because release 0.1.0 has no QUIC".to_owned())
        } else if self.takeover_from.is_some() {
            self.takeover_conflict()
        } else {
            self.region_conflict()
        }
    }
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let engines = Engines { kinds: arguments.engine.clone(), cache_bytes: Some(torture::CACHE_BYTES) };
    if let Err(error) = engines.check(arguments.nodes()) {
        return fail(USAGE, &error);
    }
    if let Some(conflict) = arguments.conflict() {
        return fail(USAGE, &conflict);
    }
    let seed = match arguments.seed.map_or_else(getrandom::u64, Ok) {
        Ok(seed) => seed,
        Err(error) => {
            return fail(HARNESS, &format_args!("cannot choose a seed, so give one with --seed: {error}"));
        }
    };
    let out = match torture::prepare_output(arguments.out.clone(), seed) {
        Ok(out) => out,
        Err(error) => return fail(USAGE, &error),
    };
    let options = Options {
        seed,
        duration: Duration::from_secs_f64(arguments.minutes * 60.0),
        nodes: arguments.nodes(),
        regions: arguments.regions.clone(),
        links: arguments.links.iter().map(Region::to_string).collect(),
        read_lease: arguments.read_lease,
        shards: arguments.shards,
        quota_bytes: arguments.quota_backend_bytes,
        spares: arguments.spares.map(|count| Spares {
            count: count.into(),
            dead_after: Duration::from_secs(arguments.dead_after),
        }),
        quic_loss: (arguments.peer_transport == PeerTransport::Quic)
            .then(|| 10 * arguments.loss.unwrap_or(0)),
        clients: arguments.clients,
        faults: arguments.faults.clone(),
        engines,
        snapshot_count: arguments.snapshot_count,
        kept_entries: crate::server::embed::KEEP_ENTRIES,
        record: arguments.record,
        out,
        server: arguments.server.clone(),
        upgrade_from: arguments.upgrade_from.clone(),
        takeover_from: arguments.takeover_from.clone(),
        progress_bar: !arguments.json,
    };
    let summary = match torture::run(&options) {
        Ok(summary) => summary,
        Err(error) => return fail_with_report(HARNESS, &format_args!("the harness failed: {error}")),
    };
    let output = if arguments.json { json::line(&summary) } else { text(&summary) };
    match print(&output) {
        _ if !summary.findings.is_empty() => ExitCode::from(FAILED),
        Err(status) => status,
        Ok(()) if summary.interrupted => ExitCode::from(INTERRUPTED),
        Ok(()) => ExitCode::SUCCESS,
    }
}

fn text(summary: &Summary) -> String {
    let Summary { seed, answered, per_second, refused, unknown, latency_ms, findings, report, .. } = summary;
    let faults: Vec<_> = summary.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    let mut text = format!(
        "{answered} operations answered, {per_second:.0} per second, {refused} refused, {unknown} of unknown outcome\n\
         latency  p50 {:.1} ms  p99 {:.1} ms  max {:.1} ms\nchecked  {}\nfaults   {}\n",
        latency_ms.p50,
        latency_ms.p99,
        latency_ms.max,
        summary.checked(),
        if faults.is_empty() { "none".to_owned() } else { faults.join(", ") },
    );
    text += &format!("verdicts {}\n", summary.verdicts);
    if let Some(stores) = &summary.stores {
        text += &format!("engines  {}: {stores}\n", summary.engines.join(", "));
    }
    if let Some(datagrams) = &summary.datagrams {
        text += &format!("QUIC     {datagrams}\n");
    }
    if let Some(reads) = &summary.leader_reads {
        text += &format!("reads    {reads}\n");
    }
    if let Some(takeover) = &summary.takeover {
        text += &format!("takeover {takeover}\n");
    }
    for finding in findings {
        text += &format!("\nFOUND: {}\n{}\n", finding.what, finding.detail);
    }
    let verdict = if findings.is_empty() {
        summary.clean_verdict()
    } else {
        "the members' data and logs are kept beside the report".to_owned()
    };
    format!("{text}\n{verdict}; seed {seed}, {report}\n")
}
