//! The engines and the memory of running members, and how close their stores are to their quotas.

use std::fmt;

use serde::Serialize;

use super::{Finding, Problem};
use crate::cli::output::member_table::label;
use crate::server::node::EngineKind;
use crate::server::node::quota::QuotaUsage;
use crate::server::proto::dkv::Problems;
use crate::server::proto::{Member, StatusResponse};

/// The engine of a member that has answered.
#[derive(Serialize)]
pub(crate) struct MemberEngine {
    id: String,
    #[serde(skip)]
    label: String,
    engine: String,
    used_bytes: u64,
    /// `None` in memory.
    disk_bytes: Option<u64>,
    /// `None` without a quota.
    quota_bytes: Option<u64>,
    /// The quota of a smaller member, at which this one refuses puts too.
    smallest_quota_bytes: Option<u64>,
    /// Releases up to 0.1.2 have no limit and no plan.
    memory_limit_bytes: Option<u64>,
    memory_plan: Option<String>,
    /// What the member uses, if it is short of memory.
    #[serde(skip)]
    short_memory_bytes: Option<u64>,
    #[serde(skip)]
    reached_leases_max: Option<u64>,
    /// Whether history counts against the quota, because a memory limit has fallen.
    #[serde(skip)]
    holds_history: bool,
    #[serde(skip)]
    is_full: bool,
    /// Whether the store has reached the quota of a smaller member.
    #[serde(skip)]
    fills_smallest: bool,
    /// In a sharded cluster the sizes are those of the meta group.
    #[serde(skip)]
    is_sharded: bool,
}

impl MemberEngine {
    pub(super) fn of(status: &StatusResponse, problems: &Problems, members: &[Member]) -> MemberEngine {
        let id = status.header.as_ref().map_or(0, |header| header.member_id);
        let memory = EngineKind::Memory.to_string();
        let engine = problems.engine.clone().unwrap_or_else(|| memory.clone());
        let has_quota = (1..i64::MAX).contains(&status.db_size_quota);
        MemberEngine {
            id: format!("{id:x}"),
            label: label(members, id),
            used_bytes: problems
                .used_bytes
                .filter(|_| engine == memory)
                .unwrap_or(status.db_size_in_use.unsigned_abs()),
            disk_bytes: (engine != memory).then_some(status.db_size.unsigned_abs()),
            quota_bytes: has_quota.then_some(status.db_size_quota.unsigned_abs()),
            smallest_quota_bytes: problems.smallest_quota_bytes,
            memory_limit_bytes: problems.memory_limit_bytes,
            memory_plan: problems.memory_plan.clone(),
            short_memory_bytes: problems.short_memory_bytes,
            reached_leases_max: problems.reached_leases_max,
            holds_history: problems.holds_history,
            is_full: problems.is_store_full,
            fills_smallest: problems
                .smallest_quota_bytes
                .is_some_and(|quota| problems.used_bytes >= Some(quota)),
            is_sharded: problems.is_sharded,
            engine,
        }
    }

    pub(super) fn is_on_disk(&self) -> bool {
        self.disk_bytes.is_some()
    }

    /// The line that says how the member divides its memory.
    pub(crate) fn memory_plan(&self) -> Option<String> {
        Some(format!("member {}: memory plan: {}", self.label, self.memory_plan.as_ref()?))
    }

    /// The finding if the cluster has as many leases as it may.
    pub(super) fn check_leases(&self, place: &str) -> Option<Finding> {
        let reason =
            format!("the member rejects new leases: their limit of {} is reached", self.reached_leases_max?);
        let remedy =
            "Look for a client that leaks leases, and revoke them. Or give the smallest member more memory";
        Some(Finding::new(place, Problem::LowMemory, reason, remedy))
    }

    /// The finding if the member is short of memory.
    pub(super) fn check_memory(&self, place: &str) -> Option<Finding> {
        let reason = format!(
            "the member rejects puts and other new work: it uses {} MiB, and with any other processes in its \
             container it nears the limit of {} MiB",
            self.short_memory_bytes? >> 20,
            self.memory_limit_bytes? >> 20
        );
        let remedy = "Raise the memory limit, or move other processes out of the member's container. With the memory \
            engine, you can also delete keys and compact the history";
        Some(Finding::new(place, Problem::LowMemory, reason, remedy))
    }

    /// The finding if the store is full or nearly full.
    pub(super) fn check_quota(&self, place: &str) -> Option<Finding> {
        let mut finding = self.check_size(place)?;
        if self.holds_history {
            finding.remedy =
                "The memory limit of a member has fallen, and dkv compacts no history for that. Raise the \
                limit again. Or run `dkv compact REVISION`, and delete keys if that is not enough. If the lower limit \
                is to stay, set --quota-backend-bytes to a third of it, and the history will give way"
                    .to_owned();
        }
        Some(finding)
    }

    fn check_size(&self, place: &str) -> Option<Finding> {
        let size = self.used_bytes;
        if let Some(quota) = self.smallest_quota_bytes.filter(|_| self.fills_smallest) {
            let reason =
                format!("the member rejects puts, because a smaller member has a quota of {quota} bytes");
            let remedy =
                "Delete keys. Or start the smaller member with more memory and a larger quota, or remove it";
            return Some(Finding::new(place, Problem::FullStore, reason, remedy));
        }
        let quota = self.quota_bytes?;
        let (problem, effect) = match QuotaUsage::of(size, quota) {
            _ if self.is_full => (Problem::FullStore, "rejects puts"),
            QuotaUsage::Low => return None,
            _ if self.is_on_disk() => return None,
            _ => (Problem::NearlyFullStore, "will soon reject puts"),
        };
        let reason =
            format!("the member {effect}: its store uses {size} bytes, and the quota is {quota} bytes");
        let other = if self.is_on_disk() {
            "if the disks have enough space, restart the members one at a time with a larger --quota-backend-bytes"
        } else {
            "restart the members in memory one at a time: with --engine disk, or with more memory and a larger \
             --quota-backend-bytes"
        };
        let remedy = format!(
            "Delete keys. With --auto-compaction off, also run `dkv compact REVISION`, because history counts. Or {other}"
        );
        Some(Finding::new(place, problem, reason, remedy))
    }
}

impl fmt::Display for MemberEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_sharded {
            return write!(f, "member {}: engine {}", self.label, self.engine);
        }
        let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        write!(
            f,
            "member {}: engine {}, {:.1} MiB of data",
            self.label,
            self.engine,
            mebibytes(self.used_bytes)
        )?;
        if let Some(bytes) = self.disk_bytes {
            write!(f, ", {:.1} MiB on disk", mebibytes(bytes))?;
        }
        match self.quota_bytes {
            Some(bytes) => write!(f, ", quota {:.1} MiB", mebibytes(bytes))?,
            None => write!(f, ", no quota")?,
        }
        match self.smallest_quota_bytes {
            Some(bytes) => write!(f, ", but a smaller member allows only {:.1} MiB", mebibytes(bytes)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_in_memory_is_warned_before_its_quota() {
        let check = |engine: Option<&str>, db_size_in_use, db_size_quota| {
            let status =
                StatusResponse { db_size: 500, db_size_in_use, db_size_quota, ..StatusResponse::default() };
            let is_store_full = db_size_in_use >= db_size_quota;
            let problems =
                Problems { engine: engine.map(str::to_owned), is_store_full, ..Problems::default() };
            MemberEngine::of(&status, &problems, &[]).check_quota("a").map(|finding| finding.problem)
        };
        assert_eq!(check(Some("memory"), 89, 100), None);
        assert_eq!(check(Some("memory"), 90, 100), Some(Problem::NearlyFullStore));
        assert_eq!(check(None, 100, 100), Some(Problem::FullStore));
        assert_eq!(check(Some("redb"), 90, 100), None);
        assert_eq!(check(Some("redb"), 100, 100), Some(Problem::FullStore));
        assert_eq!(check(Some("fjall"), 100, i64::MAX), None);
    }
}
