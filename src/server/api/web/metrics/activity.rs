//! etcd's metrics of the work that a group does, and those that follow from the counts of gRPC calls.

use std::fmt;

use prometheus_client::metrics::MetricType;
use tonic::Code;

use super::{Exporter, Labels, member_label, method_labels};
use crate::server::api::grpc::counters::Calls;
use crate::server::node::client::Client;
use crate::server::proto::method;

pub(super) fn of_group(out: &mut Exporter<'_>, client: &Client) -> fmt::Result {
    let metrics = client.metrics();
    let work = &client.metrics().activity;
    for (name, help, counter) in [
        ("etcd_mvcc_put_total", "Keys written.", &work.puts),
        ("etcd_mvcc_delete_total", "Keys deleted.", &work.deletes),
        ("etcd_server_slow_apply_total", "Batches of entries that took over 100 ms.", &work.slow_applies),
        ("etcd_server_slow_read_indexes_total", "Reads that waited over 500 ms.", &work.slow_reads),
        ("etcd_server_read_indexes_failed_total", "Reads that no leader confirmed.", &work.failed_reads),
        (
            "etcd_server_heartbeat_send_failures_total",
            "Heartbeats that were late by more than their interval.",
            &work.late_heartbeats,
        ),
    ] {
        out.counter(name, help, counter.get())?;
    }
    out.gauge("etcd_debugging_mvcc_total_put_size_in_bytes", "Bytes of all puts.", work.put_bytes.get())?;
    out.gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the log.", work.log_bytes.get())?;
    let loading = work.loads_begun.get().saturating_sub(work.loads_ended.get());
    out.gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "Whether a snapshot is being loaded.",
        loading,
    )?;
    for (name, help, times) in [
        ("etcd_server_apply_duration_seconds", "The time to apply one batch.", &metrics.applies),
        ("etcd_disk_wal_write_duration_seconds", "The time of one write to the log.", &work.log_writes),
        (
            "etcd_debugging_snap_save_total_duration_seconds",
            "The time to write a snapshot file.",
            &work.snapshot_writes,
        ),
        (
            "etcd_snap_db_fsync_duration_seconds",
            "The time to verify and sync a received snapshot.",
            &work.snapshot_installs,
        ),
        (
            "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
            "The time of one step of a compaction, in which entries wait.",
            &work.sweep_steps,
        ),
        (
            "etcd_debugging_lease_ttl_total",
            "The TTLs of the leases granted through this member.",
            &work.lease_ttls,
        ),
    ] {
        out.histograms(name, help, vec![(Labels::new(), times)])?;
    }
    connections(out, client)
}

fn connections(out: &mut Exporter<'_>, client: &Client) -> fmt::Result {
    let status = client.raft_status();
    let labels_of = |peer| [member_label("Local", status.id), member_label("Remote", peer)].concat();
    out.family(
        MetricType::Gauge,
        "etcd_network_known_peers",
        "1 for each member (Remote), including this one.",
        status.configuration.members().map(|member| (labels_of(member), 1u64)).collect(),
    )?;
    let peers = status.configuration.members().filter(|peer| *peer != status.id).map(|peer| {
        let labels = labels_of(peer);
        let history = client.metrics().connection_to(peer);
        ((labels.clone(), u64::from(history.is_up)), (labels, history.losses))
    });
    let (active, losses) = peers.unzip();
    out.family(
        MetricType::Gauge,
        "etcd_network_active_peers",
        "Whether the peer (Remote) accepts this member's connections.",
        active,
    )?;
    out.family(
        MetricType::Counter,
        "etcd_network_disconnected_peers_total",
        "Times that the peer (Remote) stopped accepting connections.",
        losses,
    )
}

pub(super) fn of_calls(out: &mut Exporter<'_>, calls: &Calls) -> fmt::Result {
    let methods = calls.methods();
    let method = |path: &str| &*methods[path];
    let ranges = method(method::kv::RANGE).count(Code::Ok) + method(method::kv::RANGE_STREAM).count(Code::Ok);
    for name in ["etcd_mvcc_range_total", "etcd_debugging_mvcc_range_total"] {
        out.counter(name, "Ranges and range streams served.", ranges)?;
    }
    for (name, help, path) in [
        ("etcd_mvcc_txn_total", "Transactions served.", method::kv::TXN),
        (
            "etcd_server_learner_promote_successes",
            "Learners promoted on request.",
            method::cluster::MEMBER_PROMOTE,
        ),
    ] {
        out.counter(name, help, method(path).count(Code::Ok))?;
    }
    out.counter(
        "etcd_server_learner_promote_failures",
        "Refused promotions.",
        method(method::cluster::MEMBER_PROMOTE).failed(),
    )?;
    out.gauge(
        "etcd_disk_defrag_inflight",
        "Defragmentations in progress.",
        method(method::maintenance::DEFRAGMENT).running(),
    )?;
    for (name, help, path) in [
        ("etcd_mvcc_hash_duration_seconds", "The time of Hash.", method::maintenance::HASH),
        ("etcd_mvcc_hash_rev_duration_seconds", "The time of HashKV.", method::maintenance::HASH_KV),
        (
            "etcd_disk_backend_snapshot_duration_seconds",
            "The time of a backup.",
            method::maintenance::SNAPSHOT,
        ),
    ] {
        out.histograms(name, help, vec![(Labels::new(), &method(path).durations())])?;
    }
    let labelled = || methods.iter().map(|(path, method)| (method_labels(path), method));
    let durations = Vec::from_iter(labelled().map(|(labels, method)| (labels, method.durations())));
    out.histograms(
        "grpc_server_handling_seconds",
        "The time of a call, in buckets that double from 0.625 ms.",
        durations.iter().map(|(labels, times)| (labels.clone(), times)).collect(),
    )?;
    let is = |labels: &Labels, kind: &str| labels[0].1 == kind;
    let messages = labelled().map(|(labels, method)| {
        let received = if is(&labels, "bidi_stream") { method.received.get() } else { method.started() };
        let sent = if is(&labels, "unary") { method.count(Code::Ok) } else { method.sent.get() };
        ((labels.clone(), received), (labels, sent))
    });
    let (received, sent) = messages.unzip();
    out.family(MetricType::Counter, "grpc_server_msg_received_total", "Messages received.", received)?;
    out.family(MetricType::Counter, "grpc_server_msg_sent_total", "Messages sent.", sent)
}
