//! The metrics of one Raft group, and those that only a sharded cluster has.

use std::fmt;
use std::sync::atomic::Ordering;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::{Exporter, Labels, activity, member_label};
use crate::core::kv::View;
use crate::core::machine::{Meta, Tables};
use crate::core::raft::NodeId;
use crate::server::node::client::Client;
use crate::server::node::metrics::peers::Lag;
use crate::server::node::metrics::slowness::Part;
use crate::server::node::quota::db_sizes;
use crate::server::node::shards::Shards;
use crate::server::proto::dkv::ReplicaState;

fn lag_labels(lag: &Lag) -> Labels {
    let mut labels = member_label("To", lag.voter);
    labels.push(("writes", if lag.is_large { "large" } else { "small" }.into()));
    labels
}

/// Collects the metrics of one Raft group.
pub(super) struct GroupMetrics {
    pub(super) client: Client,
}

impl fmt::Debug for GroupMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupMetrics").finish_non_exhaustive()
    }
}

impl Collector for GroupMetrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut Exporter(encoder);
        self.consensus(out)?;
        self.storage(out)?;
        self.engine(out)?;
        self.history(out)?;
        activity::of_group(out, &self.client)?;
        self.peers(out)
    }
}

impl GroupMetrics {
    fn consensus(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let status = self.client.raft_status();
        let metrics = self.client.metrics();
        let id = status.id;
        let leader = status.leader;
        out.counter("dkv_lease_reads_total", "Reads served from the read lease.", metrics.lease_reads.get())?;
        out.counter(
            "dkv_quorum_reads_total",
            "Linearizable reads that were not served from the read lease.",
            metrics.quorum_reads.get(),
        )?;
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
        let client = &self.client;
        let view = self.client.view();
        let revision = view.position().revision;
        out.gauge("etcd_debugging_mvcc_current_revision", "The revision of the store.", revision.0)?;
        let [size, size_in_use] = db_sizes(client.engine_monitor(), &view);
        out.gauge("etcd_mvcc_db_total_size_in_bytes", "The space of the store in memory or on disk.", size)?;
        let help = "The content of the store, with its history. Padding counts if it takes over a third of a rewritten store.";
        out.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", help, size_in_use)?;
        out.gauge(
            "etcd_server_quota_backend_bytes",
            "The quota for the store, or 2^63 - 1 without one.",
            client.quota_bytes(),
        )?;
        out.gauge(
            "dkv_disk_has_room",
            "Whether the disk has free space for writes and snapshots.",
            u64::from(client.has_space()),
        )?;
        let is_slow = client.slow_parts().contains_key(&Part::Disk);
        out.gauge("dkv_slow_disk", "Whether syncs of the log have recently been slow.", u64::from(is_slow))?;
        let failures = client.metrics().snapshot_faults.counts();
        out.family(
            MetricType::Counter,
            "dkv_snapshot_failures_total",
            "Failures of snapshots, by operation: write, read, receive or send.",
            failures.map(|(operation, count)| (vec![("operation", operation.to_owned())], count)).into(),
        )?;
        out.histograms(
            "etcd_disk_wal_fsync_duration_seconds",
            "The latency of one fsync of the write-ahead log.",
            vec![(Labels::new(), &client.metrics().log_syncs)],
        )
    }

    fn engine(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let kind = self.client.engine().kind;
        let monitor = self.client.engine_monitor();
        out.info(
            "dkv_engine_info",
            "The storage engine, in the label engine.",
            vec![("engine", kind.to_string())],
        )?;
        let disk_bytes = monitor.disk_bytes.load(Ordering::Relaxed);
        out.gauge("dkv_engine_disk_bytes", "The disk space of the store, or 0 in memory.", disk_bytes)?;
        let [hits, misses] = monitor.cache_reads.each_ref().map(|count| count.load(Ordering::Relaxed));
        out.counter(
            "dkv_engine_cache_hits_total",
            "Blocks read from the store's cache. A rewrite or a copy resets it.",
            hits,
        )?;
        out.counter(
            "dkv_engine_cache_misses_total",
            "Blocks read from the store's files. A rewrite or a copy resets it.",
            misses,
        )?;
        let unflushed = self.client.view().unflushed_bytes();
        out.gauge("dkv_engine_unflushed_bytes", "Changes that wait for the next flush.", unflushed)?;
        let flushes = vec![(Labels::new(), &monitor.flushes)];
        out.histograms("dkv_engine_flush_duration_seconds", "The latency of one flush.", flushes)?;
        let metrics = self.client.metrics();
        let commits = if self.client.engine().is_on_disk() { &monitor.flushes } else { &metrics.applies };
        out.histograms(
            "etcd_disk_backend_commit_duration_seconds",
            "The latency of one flush; in memory, of applying one batch of entries.",
            vec![(Labels::new(), commits)],
        )?;
        out.histograms(
            "etcd_disk_backend_defrag_duration_seconds",
            "The latency of one requested defragmentation.",
            vec![(Labels::new(), &metrics.defragments)],
        )?;
        out.counter(
            "dkv_engine_flush_waits_total",
            "Times that entries waited for a flush, because the disk is slower than the writes.",
            monitor.waits.get(),
        )?;
        out.counter("dkv_engine_rewrites_total", "Rewrites of the store.", monitor.rewrites.get())?;
        let is_converting = u64::from(monitor.is_converting.load(Ordering::Relaxed));
        out.gauge(
            "dkv_engine_converting",
            "Whether the store still has large values in its index.",
            is_converting,
        )?;
        let archived = self.client.archive_bytes();
        out.gauge("dkv_archive_bytes", "Purged log segments that are kept for followers.", archived)?;
        let fetched = metrics.activity.fetched_entries.get();
        out.counter(
            "dkv_archive_fetched_entries_total",
            "Entries fetched from the archives of leaders.",
            fetched,
        )?;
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
        out.gauge(
            "etcd_debugging_mvcc_compact_revision",
            "The revision of the last compaction, or 0. At feature level 1, the revision of the store.",
            compacted,
        )?;
        out.counter(
            "dkv_history_early_compactions_total",
            "Compactions that a lack of space forced on this member as leader, before the retention ended.",
            self.client.metrics().early_compactions.get(),
        )?;
        out.gauge("dkv_history_bytes", "The size of the history.", view.usage().history_bytes)
    }

    fn peers(&self, out: &mut Exporter<'_>) -> fmt::Result {
        let status = self.client.raft_status();
        let traffic = self.client.metrics().traffic();
        out.family(
            MetricType::Counter,
            "etcd_network_peer_sent_bytes_total",
            "Bytes sent to a peer (To).",
            traffic.iter().map(|(id, peer)| (member_label("To", *id), peer.sent_bytes.get())).collect(),
        )?;
        out.family(
            MetricType::Counter,
            "etcd_network_peer_received_bytes_total",
            "Bytes received from a peer (From).",
            traffic.iter().map(|(id, peer)| (member_label("From", *id), peer.received_bytes.get())).collect(),
        )?;
        let others = status.configuration.members().filter(|id| *id != status.id);
        out.family(
            MetricType::Counter,
            "etcd_network_peer_sent_failures_total",
            "Failed attempts to reach a peer (To).",
            others
                .map(|id| (member_label("To", id), self.client.metrics().connection_to(id).failed_attempts))
                .collect(),
        )?;
        let slow = self.client.slow_parts();
        let others = status.configuration.members().filter(|id| *id != status.id);
        out.family(
            MetricType::Gauge,
            "dkv_slow_link",
            "Whether heartbeats or entries on the link with a peer (To) have recently been slow.",
            others
                .map(|id| (member_label("To", id), u64::from(slow.contains_key(&Part::Link(id)))))
                .collect(),
        )?;
        if status.leader == Some(status.id) {
            let is_silent = |id| traffic.get(&id).is_some_and(|peer| peer.is_silent.load(Ordering::Relaxed));
            let peers = status.configuration.members().filter(|id| *id != status.id);
            out.family(
                MetricType::Gauge,
                "dkv_peer_answers",
                "Whether a peer (To) is responding. Only the leader reports this.",
                peers.map(|id| (member_label("To", id), u64::from(!is_silent(id)))).collect(),
            )?;
            let lags = self.client.metrics().peer_progress.lock().lags.clone();
            out.family(
                MetricType::Gauge,
                "dkv_peer_lag_bytes",
                "Bytes of the log that a voter (To) has not acknowledged, for small and large writes. A leader reports this once it has appended 512 KiB.",
                lags.iter().map(|lag| (lag_labels(lag), lag.lag_bytes)).collect(),
            )?;
            out.family(
                MetricType::Gauge,
                "dkv_peer_lag_bound_bytes",
                "The lag of a voter (To) at which writes wait for it, or 0 while it is exempt. It comes with dkv_peer_lag_bytes.",
                lags.iter().map(|lag| (lag_labels(lag), lag.bound_bytes.unwrap_or(0))).collect(),
            )?;
        }
        out.histograms(
            "etcd_network_peer_round_trip_time_seconds",
            "Heartbeat round trips to a peer (To), measured by the leader.",
            traffic.iter().map(|(id, peer)| (member_label("To", *id), &peer.round_trips)).collect(),
        )
    }
}

/// Exports the map, the transactions in this member's replicas, and its work as a coordinator.
pub(super) fn sharding(out: &mut Exporter<'_>, shards: &Shards, member: NodeId) -> fmt::Result {
    let label = |group: u32| vec![("group", group.to_string())];
    if let Some(map) = shards.map() {
        out.gauge("dkv_shard_map_version", "The version of the shard map.", map.version)?;
        out.gauge(
            "dkv_shard_moves_pending",
            "Moves of slots that are not complete.",
            map.moves.len() as u64,
        )?;
        let slots = map.groups.iter().map(|(group, found)| (label(group.0.into()), found.slots.len() as u64));
        out.family(MetricType::Gauge, "dkv_shard_slots", "The slots of a group.", slots.collect())?;
        let running = shards.replicas();
        let stopped = map.groups_at(member).filter(|group| !running.contains_key(group)).count();
        out.gauge(
            "dkv_shard_replicas_stopped",
            "Replicas that this member should run, and does not.",
            stopped as u64,
        )?;
    }
    let states = shards.local_states();
    let mut of_replicas = |name, help, value: fn(&ReplicaState) -> u64| {
        let samples = states.iter().map(|state| (label(state.group), value(state)));
        out.family(MetricType::Gauge, name, help, samples.collect())
    };
    of_replicas("dkv_shard_locks", "Transactions that hold a lock.", |state| state.locks)?;
    of_replicas("dkv_shard_records", "Committed transactions that are not finished.", |state| state.records)?;
    let counters = &shards.counters;
    [
        (
            "dkv_shard_cross_group_requests_total",
            "Requests answered from several groups.",
            &counters.cross_group,
        ),
        ("dkv_shard_retries_total", "Pauses of requests for a lock, a move or a group.", &counters.retries),
        (
            "dkv_shard_contended_total",
            "Requests that failed because they kept meeting locks.",
            &counters.contended,
        ),
        ("dkv_shard_unknown_outcomes_total", "Requests whose outcome is unknown.", &counters.unknown),
        ("dkv_shard_recoveries_total", "Recoveries of abandoned transactions.", &counters.recoveries),
        ("dkv_shard_routed_total", "Requests to a group that went to another member.", &counters.routed),
    ]
    .into_iter()
    .try_for_each(|(name, help, counter)| out.counter(name, help, counter.get()))
}
