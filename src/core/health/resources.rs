//! The causes within one member: its threads, its disk, its store, its memory and its connections.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::finding::counted;
use super::trends::Event;
use super::{Finding, Observations, Problem, Replica, Severity, Store, Subject, Trends};

const STALL_REMEDY: &str = "Check the member's disk and the kernel log. If several members stall at once, look at the storage \
    that they share. A member resumes by itself when its disk does. Only while the others serve may you start it on another \
    disk, with --replace and an empty data directory";

const SNAPSHOT_REMEDY: &str = "Check this member's disk, its free space and the permissions of its data directory. The \
    member retries by itself. Do not restart it while its snapshot file is damaged";

const SLOW_DISK_REMEDY: &str = "Every write waits for a majority of the disks. Move the data directory to a faster disk, \
    or move other work off this one";

const FALLEN_LIMIT_REMEDY: &str = "The memory limit of a member has fallen, and dkv compacts no history for that. Raise the \
    limit again. Or run `dkv compact REVISION`, and delete keys if that is not enough. If the lower limit is to stay, set \
    --quota-backend-bytes to a third of it, and the history will give way";

const SMALL_QUOTA_REMEDY: &str = "Restart the member with the --engine, the memory and the --quota-backend-bytes of the others, or remove it";

const MEMORY_REMEDY: &str = "Raise the memory limit, or move other processes out of the member's container. With the memory \
    engine, you can also delete keys and compact the history";

pub(super) fn check(observations: &Observations, trends: &Trends, findings: &mut Vec<Finding>) {
    let own = Subject::Member(observations.own);
    check_disk(observations, &own, findings);
    findings.extend(check_store(observations, &own));
    check_small_quotas(observations, findings);
    check_memory(observations, trends, &own, findings);
    check_losses(trends, &own, findings);
    for (group, replica) in observations.shards.iter().flat_map(|shards| &shards.replicas) {
        check_replica(replica, &Subject::Replica(*group), findings);
    }
}

fn check_disk(observations: &Observations, own: &Subject, findings: &mut Vec<Finding>) {
    let mut find = |problem, reason: &str, remedy: &str| {
        findings.push(Finding::new(problem, own.clone(), reason, remedy));
    };
    if !observations.stalls.is_empty() {
        find(Problem::StalledThread, &observations.stalls.join("; "), STALL_REMEDY);
    }
    if observations.is_disk_full {
        let reason = "the disk is full: the member serves reads, but gives up leadership or rejects writes";
        find(Problem::FullDisk, reason, "Free space on this member's disk. The member resumes by itself");
    }
    if !observations.snapshot_faults.is_empty() {
        find(Problem::FailedSnapshot, &observations.snapshot_faults.join("; "), SNAPSHOT_REMEDY);
    }
    if let Some(bytes) = observations.conversion_needs_bytes {
        let reason = "the store keeps the layout of an older release, so large deletes are refused";
        find(
            Problem::PausedConversion,
            reason,
            &format!("Make {} MiB of disk space free", bytes.div_ceil(1 << 20)),
        );
    }
    if let Some(time) = observations.slow_sync {
        find(Problem::SlowDisk, &format!("syncs of the log take {} ms", time.as_millis()), SLOW_DISK_REMEDY);
    }
}

/// Whether a size has reached nine tenths of a limit.
fn is_near(used: u64, limit: u64) -> bool {
    used >= limit - limit / 10
}

/// The problem of a store with this quota, and what it does to puts.
fn fullness(store: Store, quota_bytes: u64, is_full: bool) -> Option<(Problem, &'static str)> {
    if is_full {
        Some((Problem::FullStore, "rejects puts"))
    } else if is_near(store.used_bytes, quota_bytes) {
        Some((Problem::NearlyFullStore, "will soon reject puts"))
    } else {
        None
    }
}

fn check_store(observations: &Observations, own: &Subject) -> Option<Finding> {
    let store = observations.store;
    let used = store.used_bytes;
    let (problem, reason, remedy) = if let Some(quota) = store.smallest_quota_bytes {
        let (problem, effect) = fullness(store, quota, used >= quota)?;
        let reason = format!("the member {effect}, because a smaller member has a quota of {quota} bytes");
        let remedy =
            "Delete keys. Or start the smaller member with more memory and a larger quota, or remove it";
        (problem, reason, remedy.to_string())
    } else {
        let quota = store.quota_bytes?;
        let (problem, effect) = fullness(store, quota, store.is_full)?;
        let reason =
            format!("the member {effect}: its store uses {used} bytes, and the quota is {quota} bytes");
        (problem, reason, quota_remedy(store))
    };
    let remedy = if store.holds_history { FALLEN_LIMIT_REMEDY } else { &remedy };
    Some(Finding::new(problem, own.clone(), reason, remedy))
}

fn quota_remedy(store: Store) -> String {
    let grow = if store.is_on_disk {
        "if the disks have enough space, restart the members one at a time with a larger --quota-backend-bytes"
    } else {
        "restart the members one at a time, which keeps their data: with --engine disk, or with more memory and a larger \
         --quota-backend-bytes"
    };
    format!(
        "Delete keys. With --auto-compaction off, also run `dkv compact REVISION`, because history counts. Or {grow}"
    )
}

/// Finds the members whose quota cannot hold the store, or makes the observer's own one useless.
fn check_small_quotas(observations: &Observations, findings: &mut Vec<Finding>) {
    for (id, peer) in &observations.members {
        let Some(bytes) = peer.insufficient_quota_bytes else { continue };
        let reason = format!(
            "the new member's quota of {} MiB cannot hold the store, so it is neither promoted nor used as a spare",
            bytes.div_ceil(1 << 20)
        );
        let finding = Finding::new(Problem::SmallQuota, Subject::Member(*id), reason, SMALL_QUOTA_REMEDY);
        findings.push(finding.with_severity(Severity::Degraded));
    }
    // The members of a sharded cluster hold different groups, so their quotas may differ.
    if observations.shards.is_some() {
        return;
    }
    let own_bytes = observations.store.quota_bytes.unwrap_or(u64::MAX);
    for (id, peer) in &observations.members {
        // Equal machines report slightly different amounts of memory, from which their quotas follow.
        let Some(bytes) = peer.quota_bytes.filter(|bytes| !is_near(*bytes, own_bytes)) else { continue };
        if *id == observations.own {
            continue;
        }
        let reason = format!(
            "the member's quota of {} MiB is smaller than that of member {}. Every member holds all keys, so the \
             smallest quota limits the whole cluster",
            bytes.div_ceil(1 << 20),
            observations.label(observations.own)
        );
        findings.push(Finding::new(Problem::SmallQuota, Subject::Member(*id), reason, SMALL_QUOTA_REMEDY));
    }
}

fn check_memory(observations: &Observations, trends: &Trends, own: &Subject, findings: &mut Vec<Finding>) {
    let memory = observations.memory;
    let usage = || {
        format!(
            "it uses {} MiB, and with any other processes in its container it nears the limit of {} MiB",
            memory.used_bytes >> 20,
            memory.limit_bytes >> 20
        )
    };
    let mut find = |severity, reason: String, remedy: &str| {
        findings.push(Finding::new(Problem::LowMemory, own.clone(), reason, remedy).with_severity(severity));
    };
    if memory.is_short || trends.recent(&Event::RefusedForMemory).is_some() {
        let reason =
            format!("the member is short of memory, and rejects puts and other new work: {}", usage());
        find(Severity::Unavailable, reason, MEMORY_REMEDY);
    } else if memory.is_tight {
        find(
            Severity::Warning,
            format!("the member ends its most expensive readers: {}", usage()),
            MEMORY_REMEDY,
        );
    }
    if let Some(count) = trends.recent(&Event::RefusedWatcher) {
        let reason = format!(
            "the member has rejected {}: the limit on watchers is reached",
            counted(count, "new watcher")
        );
        find(
            Severity::Degraded,
            reason,
            "Look for a client that leaks watchers with `dkv top`. Or give the member more memory",
        );
    }
    if let Some(limit) = memory.reached_leases_max {
        let reason = format!("the member rejects new leases: their limit of {limit} is reached");
        let remedy =
            "Look for a client that leaks leases, and revoke them. Or give the smallest member more memory";
        find(Severity::Degraded, reason, remedy);
    }
}

/// Finds what the member has dropped at a limit. A client that is turned away makes no call, so it causes no symptom.
fn check_losses(trends: &Trends, own: &Subject, findings: &mut Vec<Finding>) {
    if let Some(count) = trends.recent(&Event::RejectedConnection) {
        let reason = format!(
            "the member has turned away {}, because it has too many",
            counted(count, "new client connection")
        );
        let remedy = "Look for a client that leaks connections: the member's log names the clients and the limit. Or raise \
            its open-file limit and its memory";
        findings.push(Finding::new(Problem::ClosedConnections, own.clone(), reason, remedy));
    } else if let Some(count) = trends.recent(&Event::ClosedConnection) {
        let reason = format!(
            "the member has closed {} to free memory, or at a limit of HTTP/2",
            counted(count, "client connection")
        );
        let remedy = "The member's log names the clients. Look for one that does not read, or give the member more memory";
        let finding = Finding::new(Problem::ClosedConnections, own.clone(), reason, remedy);
        findings.push(finding.with_severity(Severity::Warning));
    }
    if let Some(count) = trends.recent(&Event::DroppedAuditLine) {
        let reason = format!("the audit log has dropped {}", counted(count, "line"));
        let remedy = "Check the free space and the speed of the disk with the file of --audit-log";
        findings.push(Finding::new(Problem::LostAuditLines, own.clone(), reason, remedy));
    }
}

fn check_replica(replica: &Replica, subject: &Subject, findings: &mut Vec<Finding>) {
    let mut find = |problem, reason: &str, remedy: &str| {
        findings.push(Finding::new(problem, subject.clone(), reason, remedy));
    };
    let store = replica.store;
    if replica.is_disk_full {
        let remedy = "Free space on this member's disk. The replica resumes by itself";
        find(Problem::FullDisk, "the disk is full: the replica rejects writes", remedy);
    }
    if let Some(quota) = store.quota_bytes
        && let Some((problem, effect)) = fullness(store, quota, store.is_full)
    {
        let used = store.used_bytes;
        let reason =
            format!("the replica {effect}: its store uses {used} bytes, and the quota is {quota} bytes");
        let grow = "Delete keys, spread them with `dkv shard add` or `dkv shard move`, or restart the members one at a time \
            with a larger --quota-backend-bytes";
        find(problem, &reason, if store.holds_history { FALLEN_LIMIT_REMEDY } else { grow });
    }
    if !replica.problems.is_empty() {
        let remedy = "Read this member's log, and check its disk. If the problem stays and the group's other replicas are \
            healthy, move this one with `dkv shard move`";
        find(Problem::FailingReplica, &replica.problems.join("; "), remedy);
    }
}
