//! `/metrics`: a member's metrics for Prometheus, under etcd's names wherever they mean the same.
//!
//! A scrape reads what the server [publishes](crate::server::node::client::Standing) and [counts](crate::server::node::metrics),
//! and `prometheus-client` encodes it. Only gRPC calls are counted here.
//!
//! The response is in the Prometheus text format 0.0.4, like etcd's. The library is written for OpenMetrics,
//! which differs in two ways that matter here: it ends with `# EOF`, and it declares a counter without the
//! `_total` of its samples. So the end marker is omitted, and [`Exporter::family`] keeps counter names whole.
//!
//! In a sharded cluster, each replica on this member has the metrics of a group, with the label `group`.

mod activity;
mod certificates;
mod groups;
mod limits;
mod links;
mod memory;
pub(crate) mod probes;
mod requests;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};
use std::{fmt, fs};

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::time::TimeValLike;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use self::groups::{GroupMetrics, sharding};
use self::probes::Probes;
use super::Web;
use crate::core::raft::NodeId;
use crate::core::shard::GroupId;
use crate::server::api::errors::code_name;
use crate::server::api::grpc::counters::Calls;
use crate::server::api::router::Router;
use crate::server::api::watch::WatchStats;
use crate::server::node::Liveness;
use crate::server::node::client::Client;
use crate::server::node::integrity::Checks;
use crate::server::node::links::Links;
use crate::server::node::metrics::{
    Counter, DROPPED_AUDIT_LINES, DROPPED_LOG_LINES, DROPPED_SPANS, Histogram,
};
use crate::server::node::shards::Shards;
use crate::server::proto::{AlarmType, EtcdVersion};

pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

impl Web {
    /// The body of `/metrics`. Scrapes read `/proc`, so they run on another thread, one at a time.
    pub(crate) async fn metrics(&self) -> String {
        static SCRAPES: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let turn = SCRAPES.lock().await;
        let metrics = MemberMetrics {
            client: self.router.member.client.clone(),
            calls: Arc::clone(&self.router.intake.calls),
            probes: Arc::clone(&self.probes),
            watches: self.router.watch.stats(),
            shards: self.router.backend.shards().cloned(),
            links: self.router.member.links.clone(),
            etcd_version: self.router.maintenance.etcd_version,
            router: Arc::clone(&self.router),
            checks: self.checks,
        };
        let groups = self.router.backend.local_groups();
        let scrape = tokio::task::spawn_blocking(move || {
            let groups =
                groups.into_iter().map(|(group, client)| render(group, Box::new(GroupMetrics { client })));
            (merge(&Vec::from_iter([render(None, Box::new(metrics))].into_iter().chain(groups))), turn)
        });
        scrape.await.map(|(body, _turn)| body).unwrap_or_default()
    }
}

fn render(group: Option<GroupId>, collector: Box<dyn Collector>) -> String {
    let label = group.map(|group| ("group".into(), group.to_string().into()));
    let mut registry = Registry::with_labels(label.into_iter());
    let mut body = String::new();
    registry.register_collector(collector);
    text::encode_registry(&mut body, &registry).expect("writing to a string cannot fail");
    body
}

/// Joins bodies. The format allows a metric one description, which all its samples must follow.
fn merge(bodies: &[String]) -> String {
    let mut families = Vec::<String>::new();
    let mut positions = BTreeMap::new();
    let mut current = 0;
    let mut is_new = false;
    // A label may have any text but a line break, so only the start of a line tells what the line is.
    for line in bodies.iter().flat_map(|body| body.split_inclusive('\n')) {
        if line.starts_with("# HELP ") {
            current = *positions.entry(line).or_insert(families.len());
            is_new = current == families.len();
            if is_new {
                families.push(String::new());
            }
        }
        if is_new || !line.starts_with('#') {
            families[current].push_str(line);
        }
    }
    families.concat()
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
        (_, "Snapshot" | "Watch" | "RangeStream" | "Observe" | "Pull" | "Top" | "Space") => "server_stream",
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

    fn histograms(&mut self, name: &str, help: &str, samples: Vec<(Labels, &Histogram)>) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        let per_second = if name.ends_with("_milliseconds") { 1000 } else { 1 };
        samples.iter().try_for_each(|(labels, times)| {
            if labels.is_empty() {
                times.encode(per_second, &mut metric)
            } else {
                times.encode(per_second, &mut metric.encode_family(labels)?)
            }
        })
    }
}

/// Collects the metrics that a member has once.
struct MemberMetrics {
    client: Client,
    calls: Arc<Calls>,
    probes: Arc<Probes>,
    watches: WatchStats,
    shards: Option<Arc<Shards>>,
    links: Option<Links>,
    etcd_version: EtcdVersion,
    router: Arc<Router>,
    checks: Checks,
}

impl fmt::Debug for MemberMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberMetrics").finish_non_exhaustive()
    }
}

impl Collector for MemberMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut Exporter(encoder);
        self.identity(out)?;
        self.features(out)?;
        self.alarms(out)?;
        self.watches(out)?;
        self.leases(out)?;
        self.repair(out)?;
        self.quic(out)?;
        self.backups(out)?;
        certificates::export(out)?;
        links::export(out, &self.client)?;
        limits::export(out, &self.router.member)?;
        memory::export(out, &self.router.intake.budget)?;
        verdict::export(out, &self.client)?;
        self.shards.iter().try_for_each(|shards| sharding(out, shards, self.client.raft_status().id))?;
        self.grpc(out)?;
        self.probes.export(out)?;
        activity::of_calls(out, &self.calls)?;
        requests::export(out, &self.calls)?;
        process(out, self.calls.start)
    }
}

impl MemberMetrics {
    fn identity(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let id = member_label("server_id", self.client.raft_status().id);
        out.info("etcd_server_id", "The id of this member, in hexadecimal in the label server_id.", id)?;
        let version = vec![("server_version", self.etcd_version.to_string())];
        out.info("etcd_server_version", "The etcd API version, in the label server_version.", version)?;
        out.info(
            "etcd_cluster_version",
            "The first two numbers of the etcd API version, in the label cluster_version.",
            vec![("cluster_version", self.etcd_version.major_minor())],
        )?;
        out.gauge(
            "etcd_debugging_auth_revision",
            "The revision of the users and roles.",
            self.client.accounts().revision + 1,
        )?;
        out.info(
            "dkv_build_info",
            "The version of dkv, in the label version.",
            vec![("version", env!("CARGO_PKG_VERSION").into())],
        )
    }

    fn features(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let gates = [
            ("CompactHashCheck", self.checks.after_compaction.is_some()),
            ("InitialCorruptCheck", self.checks.initial),
            // A lease always keeps its remaining time, and a member always serves while it defragments.
            ("LeaseCheckpoint", true),
            ("LeaseCheckpointPersist", true),
            ("StopGRPCServiceOnDefrag", false),
        ];
        let samples = gates
            .map(|(name, is_on)| (vec![("name", name.into()), ("stage", "ALPHA".into())], u64::from(is_on)));
        let help = "Whether this member acts as etcd does with a feature gate, by name and stage.";
        out.family(MetricType::Gauge, "etcd_server_feature_enabled", help, samples.into())
    }

    fn alarms(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let active = self.router.maintenance.own_alarms();
        let samples = [AlarmType::Nospace, AlarmType::Corrupt].map(|alarm| {
            let mut labels = vec![("alarm_type", alarm.as_str_name().to_owned())];
            labels.extend(member_label("server_id", self.client.raft_status().id));
            (labels, u64::from(active.contains(&alarm)))
        });
        let help = "Whether this member (server_id) has an alarm, by alarm_type.";
        out.family(MetricType::Gauge, "etcd_debugging_server_alarms", help, samples.into())
    }

    fn watches(&self, out: &mut Exporter<'_>) -> fmt::Result {
        if self.shards.is_some() {
            return out.gauge(
                "etcd_debugging_mvcc_watcher_total",
                "Watchers, including those of waiting locks and elections.",
                self.watches.watchers,
            );
        }
        let WatchStats { streams, watchers, slow_watchers, events_total } = self.watches;
        out.gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", streams)?;
        out.gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", watchers)?;
        out.gauge("etcd_debugging_mvcc_slow_watcher_total", "Watchers that are catching up.", slow_watchers)?;
        out.counter("etcd_debugging_mvcc_events_total", "Events sent, once for each watcher.", events_total)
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

    fn repair(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let members = self.client.liveness();
        let counts = self.client.metrics();
        let states = [Liveness::Alive, Liveness::Suspect, Liveness::Dead, Liveness::Unknown].map(|state| {
            (
                vec![("state", state.to_string())],
                members.values().filter(|found| **found == state).count() as u64,
            )
        });
        out.family(
            MetricType::Gauge,
            "dkv_gossip_members",
            "Members by their state in gossip: alive, suspect, dead or unknown.",
            states.into(),
        )?;
        out.counter("dkv_gossip_sent_bytes_total", "Bytes of gossip sent.", counts.gossip_sent_bytes.get())?;
        let checks = &counts.integrity;
        let is_corrupt = counts.integrity.alarm().is_some();
        out.gauge("dkv_corrupt", "Whether this member has the alarm CORRUPT.", u64::from(is_corrupt))?;
        let help = "Corruption checks that a majority confirmed.";
        out.counter("dkv_corruption_checks_passed_total", help, checks.passed.get())?;
        let help = "Corruption checks without a majority.";
        out.counter("dkv_corruption_checks_undecided_total", help, checks.undecided.get())?;
        out.counter(
            "etcd_server_health_success",
            "Passed checks of /health.",
            counts.activity.healthy.get(),
        )?;
        out.counter(
            "etcd_server_health_failures",
            "Failed checks of /health.",
            counts.activity.unhealthy.get(),
        )?;
        out.counter(
            "dkv_replacements_total",
            "Dead voters that this member replaced as leader.",
            counts.replacements.get(),
        )?;
        out.counter(
            "dkv_evictions_total",
            "Dead learners that this member removed as leader.",
            counts.evictions.get(),
        )
    }

    /// Without scheduled backups, all are 0.
    fn backups(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let backups = self.client.metrics().backups.get();
        let interval = backups.map_or(0, |backups| backups.interval.as_secs());
        out.gauge(
            "dkv_backup_interval_seconds",
            "The time between scheduled backups, or 0 without them.",
            interval,
        )?;
        let last =
            backups.and_then(|backups| backups.last_good()?.duration_since(SystemTime::UNIX_EPOCH).ok());
        let help = "The time of the latest scheduled backup that this member has verified as leader, or 0.";
        out.gauge("dkv_backup_last_success_timestamp_seconds", help, last.unwrap_or_default().as_secs())?;
        let failures = backups.map_or(0, |backups| backups.failures.get());
        out.counter(
            "dkv_backup_failures_total",
            "Failed attempts to take, verify or prune backups.",
            failures,
        )
    }

    /// Without QUIC, all counters are 0.
    fn quic(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let counts = self.links.as_ref().and_then(Links::quic_counters).map(|all| {
            [&all.stray, &all.oversized, &all.foreign, &all.failed_handshakes, &all.fallbacks]
                .map(Counter::get)
        });
        let [stray, oversized, foreign, failed_handshakes, fallbacks] = counts.unwrap_or_default();
        let dropped = [("stray", stray), ("oversized", oversized), ("foreign", foreign)];
        let dropped = dropped.map(|(reason, count)| (vec![("reason", reason.to_owned())], count));
        out.family(
            MetricType::Counter,
            "dkv_quic_dropped_datagrams_total",
            "Datagrams dropped, by reason: stray (of no connection), oversized or foreign (not QUIC version 1).",
            dropped.into(),
        )?;
        out.counter(
            "dkv_quic_failed_handshakes_total",
            "Incoming QUIC connections that were refused, or did not complete their handshake.",
            failed_handshakes,
        )?;
        out.counter("dkv_quic_fallbacks_total", "Fallbacks from QUIC to TCP.", fallbacks)
    }

    fn grpc(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let calls = &*self.calls;
        let received = calls.received_bytes.get();
        let sent = calls.sent_bytes.get();
        out.counter(
            "etcd_network_client_grpc_received_bytes_total",
            "Bytes received from clients.",
            received,
        )?;
        out.counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to clients.", sent)?;
        let closed =
            calls.closures.counts().map(|(reason, count)| (vec![("reason", reason.to_owned())], count));
        out.family(
            MetricType::Counter,
            "dkv_client_connections_closed_total",
            "Client connections that this member closed or turned away, by reason.",
            closed.collect(),
        )?;
        let methods = calls.methods();
        let started = methods.iter().map(|(path, method)| (method_labels(path), method.started())).collect();
        out.family(
            MetricType::Counter,
            "grpc_server_started_total",
            "Calls started, by grpc_type, grpc_service and grpc_method.",
            started,
        )?;
        let mut handled = Vec::new();
        for (path, method) in &methods {
            for (code, count) in method.handled(path) {
                let mut labels = method_labels(path);
                labels.push(("grpc_code", code_name(code).into()));
                handled.push((labels, count));
            }
        }
        out.family(
            MetricType::Counter,
            "grpc_server_handled_total",
            "Calls finished, also by grpc_code. An abandoned call is Canceled or DeadlineExceeded.",
            handled,
        )
    }
}

/// Exports the standard process metrics, except those that the operating system does not provide.
fn process(out: &mut Exporter<'_>, start: SystemTime) -> fmt::Result {
    let dropped = DROPPED_LOG_LINES.load(Ordering::Relaxed);
    out.counter(
        "dkv_log_lines_dropped_total",
        "Log lines dropped because their output did not accept them.",
        dropped,
    )?;
    let dropped = DROPPED_AUDIT_LINES.load(Ordering::Relaxed);
    out.counter("dkv_audit_lines_dropped_total", "Lines that the audit log did not accept.", dropped)?;
    let dropped = DROPPED_SPANS.load(Ordering::Relaxed);
    out.counter("dkv_spans_dropped_total", "Spans that the collector of traces did not accept.", dropped)?;
    if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
        let micros = usage.user_time().num_microseconds() + usage.system_time().num_microseconds();
        let seconds = Duration::from_micros(micros.unsigned_abs()).as_secs_f64();
        out.counter("process_cpu_seconds_total", "User and system CPU time.", seconds)?;
    }
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    for (field, name, help) in [
        ("VmRSS:", "process_resident_memory_bytes", "Resident memory."),
        ("VmSize:", "process_virtual_memory_bytes", "Virtual memory."),
    ] {
        let size = status.lines().find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB"));
        if let Some(kibibytes) = size.and_then(|number| number.parse::<u64>().ok()) {
            out.gauge(name, help, kibibytes << 10)?;
        }
    }
    if let Ok((limit, _)) = getrlimit(Resource::RLIMIT_AS) {
        out.gauge("process_virtual_memory_max_bytes", "The limit on virtual memory.", limit as f64)?;
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd").map(|open| open.count() as u64) {
        out.gauge("process_open_fds", "Open file descriptors.", open)?;
        out.gauge("os_fd_used", "Open file descriptors.", open)?;
    }
    if let Ok((limit, _)) = getrlimit(Resource::RLIMIT_NOFILE) {
        out.gauge("process_max_fds", "The limit on open file descriptors.", limit)?;
        out.gauge("os_fd_limit", "The limit on open file descriptors.", limit)?;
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
    use crate::server::node::metrics::Traffic;

    #[derive(Debug)]
    struct Sample(fn(&mut Exporter<'_>) -> fmt::Result);

    impl Collector for Sample {
        fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
            self.0(&mut Exporter(encoder))
        }
    }

    #[test]
    fn samples_have_the_declared_name_and_no_end_marker_follows() {
        let body = render(
            None,
            Box::new(Sample(|out| {
                out.family(
                    MetricType::Counter,
                    "a_total",
                    "A.",
                    vec![(member_label("To", NodeId(26)), 1u64)],
                )?;
                out.gauge("b_total", "B.", 2.5)
            })),
        );
        let expected = "# HELP a_total A.\n# TYPE a_total counter\na_total{To=\"1a\"} 1\n\
                        # HELP b_total B.\n# TYPE b_total gauge\nb_total 2.5\n";
        assert_eq!(body, expected);
    }

    #[test]
    fn groups_share_the_description_of_a_metric() {
        let both =
            |out: &mut Exporter<'_>| out.gauge("a", "A.", 1u64).and_then(|()| out.gauge("b", "B.", 2u64));
        let bodies = [0, 7].map(|group| render(Some(GroupId(group)), Box::new(Sample(both))));
        let expected = "# HELP a A.\n# TYPE a gauge\na{group=\"0\"} 1\na{group=\"7\"} 1\n\
                        # HELP b B.\n# TYPE b gauge\nb{group=\"0\"} 2\nb{group=\"7\"} 2\n";
        assert_eq!(merge(&bodies), expected);
    }

    #[test]
    fn buckets_are_cumulative_and_have_the_bounds_of_etcd() {
        let body = render(
            None,
            Box::new(Sample(|out| {
                let times = Traffic::default().round_trips;
                [100, 300, 4_000_000].into_iter().for_each(|micros| times.add(Duration::from_micros(micros)));
                out.histograms("h", "H.", vec![(Labels::new(), &times)])
            })),
        );
        let lines: Vec<_> = body.lines().collect();
        assert_eq!(lines[1..4], ["# TYPE h histogram", "h_sum 4.0004", "h_count 3"]);
        let bucket = |bound, count| format!("h_bucket{{le=\"{bound}\"}} {count}");
        assert_eq!(lines[4..7], [bucket("0.0001", 1), bucket("0.0002", 1), bucket("0.0004", 2)]);
        assert_eq!(lines[19..], [bucket("3.2768", 2), bucket("+Inf", 3)]);
    }
}
