//! `/metrics`: a member's metrics for Prometheus, under etcd's names wherever they mean the same.
//!
//! A scrape reads what the server [publishes](crate::node::client::Standing) and [counts](crate::node::metrics),
//! and `prometheus-client` encodes it. Only gRPC calls are counted here.
//!
//! The response is in the Prometheus text format 0.0.4, like etcd's. The library is written for OpenMetrics,
//! which differs in two ways that matter here: it ends with `# EOF`, and it declares a counter without the
//! `_total` of its samples. So the end marker is omitted, and [`Exporter::family`] keeps counter names whole.
//!
//! Left out: request latencies, which the [request log](super::log) has.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use std::{fmt, fs};

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::time::TimeValLike;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use tonic::Code;

use super::errors::code_name;
use super::watch::WatchStats;
use super::{Api, ETCD_VERSION};
use crate::kv::View;
use crate::machine::{Meta, Tables};
use crate::node::client::Client;
use crate::node::metrics::{Counter, DROPPED_LOG_LINES, Times};
use crate::node::quota::db_sizes;
use crate::raft::NodeId;

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The methods whose series exist from the start, so that `rate` sees their first call and their first failure.
const METHODS: [&str; 24] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Cluster/MemberAdd",
    "/etcdserverpb.Cluster/MemberRemove",
    "/etcdserverpb.Cluster/MemberUpdate",
    "/etcdserverpb.Cluster/MemberPromote",
    "/etcdserverpb.Maintenance/MoveLeader",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Defragment",
    "/etcdserverpb.Maintenance/Snapshot",
];

/// Counters of gRPC calls.
#[derive(Debug)]
pub(super) struct Calls {
    /// Started calls by method.
    started: Mutex<BTreeMap<String, u64>>,
    /// Finished calls by method and status code.
    handled: Mutex<BTreeMap<String, BTreeMap<i32, u64>>>,
    pub(super) received_bytes: Counter,
    pub(super) sent_bytes: Counter,
    /// When the server started.
    start: SystemTime,
}

impl Default for Calls {
    fn default() -> Calls {
        let codes: BTreeMap<_, _> =
            (Code::Ok as i32..=Code::Unauthenticated as i32).map(|code| (code, 0)).collect();
        Calls {
            started: Mutex::new(METHODS.map(|path| (path.to_owned(), 0)).into()),
            handled: Mutex::new(METHODS.map(|path| (path.to_owned(), codes.clone())).into()),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            start: SystemTime::now(),
        }
    }
}

impl Calls {
    /// Counts the start of a call. `path` is a served method, such as `/etcdserverpb.KV/Put`.
    pub(super) fn began(&self, path: &str) {
        let mut started = self.started.lock().expect("the lock is not poisoned");
        match started.get_mut(path) {
            Some(count) => *count += 1,
            None => drop(started.insert(path.to_owned(), 1)),
        }
    }

    /// Counts the end of a call.
    pub(super) fn ended(&self, path: &str, code: Code) {
        let mut handled = self.handled.lock().expect("the lock is not poisoned");
        // Only the first call of a method allocates.
        let codes = match handled.get_mut(path) {
            Some(codes) => codes,
            None => handled.entry(path.to_owned()).or_default(),
        };
        *codes.entry(code.into()).or_default() += 1;
    }
}

impl Api {
    /// The body of `/metrics`. Scrapes read `/proc`, so they run on another thread, one at a time.
    pub(super) async fn metrics(&self) -> String {
        static SCRAPES: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let turn = SCRAPES.lock().await;
        let metrics = MemberMetrics {
            client: self.client.clone(),
            calls: Arc::clone(&self.intake.calls),
            watches: self.watch_stats(),
        };
        let scrape = tokio::task::spawn_blocking(move || (render(Box::new(metrics)), turn));
        scrape.await.map(|(body, _turn)| body).unwrap_or_default()
    }
}

fn render(collector: Box<dyn Collector>) -> String {
    let (mut registry, mut body) = (Registry::default(), String::new());
    registry.register_collector(collector);
    text::encode_registry(&mut body, &registry).expect("writing to a string cannot fail");
    body
}

type Labels = Vec<(&'static str, String)>;

/// A label whose value is a member id, in hexadecimal as in etcd.
fn member_label(name: &'static str, member: NodeId) -> Labels {
    vec![(name, format!("{member:x}"))]
}

fn method_labels(path: &str) -> Labels {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    let kind = match (service, method) {
        ("etcdserverpb.Watch", _) | (_, "LeaseKeepAlive") => "bidi_stream",
        (_, "Snapshot" | "Watch" | "RangeStream" | "Observe") => "server_stream",
        _ => "unary",
    };
    vec![("grpc_type", kind.into()), ("grpc_service", service.into()), ("grpc_method", method.into())]
}

/// Passes metrics to the library's encoder.
struct Exporter<'a>(DescriptorEncoder<'a>);

impl Exporter<'_> {
    /// Exports a counter or gauge with one sample per label set.
    fn family(
        &mut self,
        kind: MetricType,
        name: &str,
        help: &str,
        samples: Vec<(Labels, impl EncodeGaugeValue)>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, kind)?;
        // `encode_counter` would append a second `_total` to the declared name. `encode_gauge` appends nothing.
        samples.iter().try_for_each(|(labels, value)| {
            if labels.is_empty() {
                metric.encode_gauge(value)
            } else {
                metric.encode_family(labels)?.encode_gauge(value)
            }
        })
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) -> fmt::Result {
        self.family(MetricType::Gauge, name, help, vec![(Labels::new(), value)])
    }

    fn counter(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) -> fmt::Result {
        self.family(MetricType::Counter, name, help, vec![(Labels::new(), value)])
    }

    /// Exports a gauge that is always 1 and carries its information in labels.
    fn info(&mut self, name: &str, help: &str, labels: Labels) -> fmt::Result {
        self.family(MetricType::Gauge, name, help, vec![(labels, 1u64)])
    }

    fn histograms(&mut self, name: &str, help: &str, samples: Vec<(Labels, &Times)>) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        samples.iter().try_for_each(|(labels, times)| {
            if labels.is_empty() {
                times.encode(&mut metric)
            } else {
                times.encode(&mut metric.encode_family(labels)?)
            }
        })
    }
}

/// Collects the metrics of one member.
struct MemberMetrics {
    client: Client,
    calls: Arc<Calls>,
    watches: WatchStats,
}

impl fmt::Debug for MemberMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberMetrics").finish_non_exhaustive()
    }
}

impl Collector for MemberMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut Exporter(encoder);
        self.consensus(out)?;
        self.storage(out)?;
        self.engine(out)?;
        self.history(out)?;
        self.watches(out)?;
        self.leases(out)?;
        self.peers(out)?;
        self.grpc(out)?;
        process(out, self.calls.start)
    }
}

impl MemberMetrics {
    fn consensus(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let (status, metrics) = (self.client.standing(), self.client.metrics());
        let (id, leader) = (status.id, status.leader);
        out.info("etcd_server_id", "The id of this member.", member_label("server_id", id))?;
        let version = vec![("server_version", ETCD_VERSION.into())];
        out.info("etcd_server_version", "The etcd API version that this member serves.", version)?;
        let version = vec![("version", env!("CARGO_PKG_VERSION").into())];
        out.info("dkv_build_info", "The version of dkv.", version)?;
        out.gauge("etcd_server_has_leader", "Whether a leader is known.", u64::from(leader.is_some()))?;
        out.gauge(
            "etcd_server_is_leader",
            "Whether this member is the leader.",
            u64::from(leader == Some(id)),
        )?;
        let is_learner = !status.configuration.is_voter(id);
        out.gauge("etcd_server_is_learner", "Whether this member is a learner.", u64::from(is_learner))?;
        let changes = metrics.leader_changes.get();
        out.counter("etcd_server_leader_changes_seen_total", "Leader changes seen.", changes)?;
        out.gauge("dkv_raft_term", "The current term.", status.term.0)?;
        out.gauge("etcd_server_proposals_committed_total", "The commit index.", status.commit.0)?;
        let applied = self.client.view().position().applied.index;
        out.gauge("etcd_server_proposals_applied_total", "The applied index.", applied.0)?;
        let ended = metrics.proposals_ended.get();
        let pending = metrics.proposals.get().saturating_sub(ended);
        out.gauge("etcd_server_proposals_pending", "Client proposals in progress.", pending)?;
        out.counter(
            "etcd_server_proposals_failed_total",
            "Client proposals that failed or whose outcome is unknown.",
            metrics.proposals_failed.get(),
        )
    }

    fn storage(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let (client, view) = (&self.client, self.client.view());
        let revision = view.position().revision;
        out.gauge("etcd_debugging_mvcc_current_revision", "The revision of the store.", revision.0)?;
        let [size, size_in_use] = db_sizes(client, &view);
        out.gauge("etcd_mvcc_db_total_size_in_bytes", "The memory or disk space of the store.", size)?;
        let help = "The content of the store; in memory, without history that is compacted automatically.";
        out.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", help, size_in_use)?;
        out.gauge("etcd_server_quota_backend_bytes", "The quota for the store.", client.quota_bytes())?;
        out.gauge(
            "dkv_disk_has_room",
            "Whether the disk has free space for writes.",
            u64::from(client.has_room()),
        )?;
        let failures = client.metrics().snapshot_faults.counts();
        out.family(
            MetricType::Counter,
            "dkv_snapshot_failures_total",
            "Failures to write, read, receive or send a snapshot.",
            failures.map(|(operation, count)| (vec![("operation", operation.to_owned())], count)).into(),
        )?;
        out.histograms(
            "etcd_disk_wal_fsync_duration_seconds",
            "The latency of one fsync of the write-ahead log.",
            vec![(Labels::new(), &client.metrics().log_syncs)],
        )
    }

    fn engine(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let (kind, monitor) = (self.client.engine().kind, self.client.engine_monitor());
        out.info("dkv_engine_info", "The storage engine.", vec![("engine", kind.to_string())])?;
        let disk_bytes = monitor.disk_bytes.load(Ordering::Relaxed);
        out.gauge("dkv_engine_disk_bytes", "The disk space of the store.", disk_bytes)?;
        let [hits, misses] = monitor.cache_reads.each_ref().map(|count| count.load(Ordering::Relaxed));
        out.counter("dkv_engine_cache_hits_total", "Blocks read from the store's cache.", hits)?;
        out.counter("dkv_engine_cache_misses_total", "Blocks read from the store's files.", misses)?;
        let unflushed = self.client.view().unflushed_bytes();
        out.gauge("dkv_engine_unflushed_bytes", "Changes that wait for the next flush.", unflushed)?;
        let flushes = vec![(Labels::new(), &monitor.flushes)];
        out.histograms("dkv_engine_flush_duration_seconds", "The latency of one flush.", flushes)?;
        out.counter(
            "dkv_engine_flush_waits_total",
            "Times that entries waited for a flush.",
            monitor.waits.get(),
        )?;
        out.counter("dkv_engine_rewrites_total", "Rewrites of the store.", monitor.rewrites.get())?;
        let copied = monitor.copied_bytes.get();
        out.counter("dkv_engine_copied_bytes_total", "Bytes copied from the stores of leaders.", copied)
    }

    fn history(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let view = self.client.view();
        let meta = Meta::of(&view).map_err(|_| fmt::Error)?;
        out.gauge("dkv_feature_level", "The cluster's feature level.", u64::from(meta.level.number()))?;
        let highest = u64::from(self.client.max_level().number());
        out.gauge("dkv_max_feature_level", "The highest feature level that this member agrees to.", highest)?;
        out.gauge("etcd_debugging_mvcc_keys_total", "Live keys.", view.key_count() as u64)?;
        let compacted = meta.compacted.map_or(0, |revision| revision.0);
        out.gauge("etcd_debugging_mvcc_compact_revision", "The revision of the last compaction.", compacted)?;
        out.gauge("dkv_history_bytes", "The size of the history.", view.usage().history_bytes)
    }

    fn watches(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let WatchStats { streams, watchers, slow_watchers, events_total } = self.watches;
        out.gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", streams)?;
        out.gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", watchers)?;
        out.gauge("etcd_debugging_mvcc_slow_watcher_total", "Watchers that are catching up.", slow_watchers)?;
        out.counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.", events_total)
    }

    fn leases(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let counts = &self.client.metrics().leases;
        out.gauge("dkv_leases", "Live leases.", self.client.view().lease_count() as u64)?;
        out.counter("etcd_debugging_lease_granted_total", "Leases granted.", counts.granted.get())?;
        out.counter("etcd_debugging_lease_renewed_total", "Lease renewals.", counts.renewed.get())?;
        out.counter(
            "etcd_debugging_lease_revoked_total",
            "Leases revoked or expired.",
            counts.revoked.get(),
        )?;
        out.counter("etcd_debugging_server_lease_expired_total", "Leases expired.", counts.expired.get())
    }

    fn peers(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let (status, traffic) = (self.client.standing(), self.client.metrics().traffic());
        out.family(
            MetricType::Counter,
            "etcd_network_peer_sent_bytes_total",
            "Bytes sent to a peer.",
            traffic.iter().map(|(id, peer)| (member_label("To", *id), peer.sent_bytes.get())).collect(),
        )?;
        out.family(
            MetricType::Counter,
            "etcd_network_peer_received_bytes_total",
            "Bytes received from a peer.",
            traffic.iter().map(|(id, peer)| (member_label("From", *id), peer.received_bytes.get())).collect(),
        )?;
        let others = status.configuration.members().filter(|id| *id != status.id);
        out.family(
            MetricType::Counter,
            "etcd_network_peer_sent_failures_total",
            "Failed attempts to reach a peer.",
            others.map(|id| (member_label("To", id), self.client.metrics().send_failures(id))).collect(),
        )?;
        if status.leader == Some(status.id) {
            let is_silent = |id| traffic.get(&id).is_some_and(|peer| peer.is_silent.load(Ordering::Relaxed));
            let peers = status.configuration.members().filter(|id| *id != status.id);
            out.family(
                MetricType::Gauge,
                "dkv_peer_answers",
                "Whether a peer is responding. Only the leader reports this.",
                peers.map(|id| (member_label("To", id), u64::from(!is_silent(id)))).collect(),
            )?;
        }
        out.histograms(
            "etcd_network_peer_round_trip_time_seconds",
            "Heartbeat round-trip times, measured by the leader.",
            traffic.iter().map(|(id, peer)| (member_label("To", *id), &peer.round_trips)).collect(),
        )
    }

    fn grpc(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let calls = &*self.calls;
        let (received, sent) = (calls.received_bytes.get(), calls.sent_bytes.get());
        out.counter(
            "etcd_network_client_grpc_received_bytes_total",
            "Bytes received from clients.",
            received,
        )?;
        out.counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to clients.", sent)?;
        let started = calls.started.lock().expect("the lock is not poisoned").clone();
        let started = started.into_iter().map(|(path, count)| (method_labels(&path), count)).collect();
        out.family(MetricType::Counter, "grpc_server_started_total", "Calls started.", started)?;
        let mut handled = Vec::new();
        for (path, codes) in &*calls.handled.lock().expect("the lock is not poisoned") {
            for (code, count) in codes {
                let mut labels = method_labels(path);
                labels.push(("grpc_code", code_name(Code::from_i32(*code)).into()));
                handled.push((labels, *count));
            }
        }
        out.family(
            MetricType::Counter,
            "grpc_server_handled_total",
            "Calls finished, by status code.",
            handled,
        )
    }
}

/// Exports the standard process metrics, except those that the operating system does not provide.
fn process(out: &mut Exporter<'_>, start: SystemTime) -> fmt::Result {
    let dropped = DROPPED_LOG_LINES.load(Ordering::Relaxed);
    out.counter(
        "dkv_log_lines_dropped_total",
        "Log lines dropped because standard error did not accept them.",
        dropped,
    )?;
    if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
        let micros = usage.user_time().num_microseconds() + usage.system_time().num_microseconds();
        let seconds = Duration::from_micros(micros.unsigned_abs()).as_secs_f64();
        out.counter("process_cpu_seconds_total", "User and system CPU time.", seconds)?;
    }
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB"));
    if let Some(kibibytes) = resident.and_then(|number| number.parse::<u64>().ok()) {
        out.gauge("process_resident_memory_bytes", "Resident memory.", kibibytes << 10)?;
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        out.gauge("process_open_fds", "Open file descriptors.", open.count() as u64)?;
    }
    if let Ok((limit, _)) = getrlimit(Resource::RLIMIT_NOFILE) {
        out.gauge("process_max_fds", "The limit on open file descriptors.", limit)?;
    }
    if let Ok(start) = start.duration_since(SystemTime::UNIX_EPOCH) {
        out.gauge(
            "process_start_time_seconds",
            "The start time in seconds since the Unix epoch.",
            start.as_secs_f64(),
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::metrics::Traffic;

    #[derive(Debug)]
    struct Sample(fn(&mut Exporter<'_>) -> fmt::Result);

    impl Collector for Sample {
        fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
            self.0(&mut Exporter(encoder))
        }
    }

    #[test]
    fn samples_have_the_declared_name_and_no_end_marker_follows() {
        let body = render(Box::new(Sample(|out| {
            out.family(MetricType::Counter, "a_total", "A.", vec![(member_label("To", NodeId(26)), 1u64)])?;
            out.gauge("b_total", "B.", 2.5)
        })));
        let expected = "# HELP a_total A.\n# TYPE a_total counter\na_total{To=\"1a\"} 1\n\
                        # HELP b_total B.\n# TYPE b_total gauge\nb_total 2.5\n";
        assert_eq!(body, expected);
    }

    #[test]
    fn buckets_are_cumulative_and_have_the_bounds_of_etcd() {
        let body = render(Box::new(Sample(|out| {
            let times = Traffic::default().round_trips;
            [100, 300, 4_000_000].into_iter().for_each(|micros| times.add(Duration::from_micros(micros)));
            out.histograms("h", "H.", vec![(Labels::new(), &times)])
        })));
        let lines: Vec<_> = body.lines().collect();
        assert_eq!(lines[1..4], ["# TYPE h histogram", "h_sum 4.0004", "h_count 3"]);
        let bucket = |bound, count| format!("h_bucket{{le=\"{bound}\"}} {count}");
        assert_eq!(lines[4..7], [bucket("0.0001", 1), bucket("0.0002", 1), bucket("0.0004", 2)]);
        assert_eq!(lines[19..], [bucket("3.2768", 2), bucket("+Inf", 3)]);
    }
}
