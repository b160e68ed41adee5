//! The engines of running members, and how close their stores are to their quotas.

use std::fmt;

use serde::Serialize;

use super::{Finding, Problem};
use crate::node::EngineKind;
use crate::node::quota::QuotaUsage;
use crate::proto::StatusResponse;
use crate::proto::dkv::Problems;

/// The engine of a member that has answered.
#[derive(Serialize)]
pub(crate) struct MemberEngine {
    id: String,
    engine: String,
    used_bytes: u64,
    /// `None` in memory.
    disk_bytes: Option<u64>,
    /// `None` without a quota.
    quota_bytes: Option<u64>,
    #[serde(skip)]
    is_full: bool,
    /// In a sharded cluster the sizes are those of the meta group.
    #[serde(skip)]
    is_sharded: bool,
}

impl MemberEngine {
    pub(super) fn of(status: &StatusResponse, problems: &Problems) -> MemberEngine {
        let memory = EngineKind::Memory.to_string();
        let engine = problems.engine.clone().unwrap_or_else(|| memory.clone());
        let has_quota = (1..i64::MAX).contains(&status.db_size_quota);
        MemberEngine {
            id: format!("{:x}", status.header.as_ref().map_or(0, |header| header.member_id)),
            used_bytes: problems
                .used_bytes
                .filter(|_| engine == memory)
                .unwrap_or(status.db_size_in_use.unsigned_abs()),
            disk_bytes: (engine != memory).then_some(status.db_size.unsigned_abs()),
            quota_bytes: has_quota.then_some(status.db_size_quota.unsigned_abs()),
            is_full: problems.is_store_full,
            is_sharded: problems.is_sharded,
            engine,
        }
    }

    pub(super) fn is_on_disk(&self) -> bool {
        self.disk_bytes.is_some()
    }

    /// The finding if the store is full or nearly full. `is_mixed` says whether other members are on disk.
    pub(super) fn check_quota(&self, place: &str, is_mixed: bool) -> Option<Finding> {
        let size = self.used_bytes;
        let quota = self.quota_bytes?;
        let (problem, effect) = match QuotaUsage::of(size, quota) {
            _ if self.is_full => (Problem::FullStore, "rejects puts"),
            QuotaUsage::Low => return None,
            _ if self.is_on_disk() => return None,
            _ => (Problem::NearlyFullStore, "will soon reject puts"),
        };
        let mut reason =
            format!("the member {effect}: its store uses {size} bytes, and the quota is {quota} bytes");
        if is_mixed && !self.is_on_disk() {
            reason +=
                ". It also applies the puts that the members on disk accept, so it can run out of memory";
        }
        let other = if self.is_on_disk() {
            "if the disks have enough space, restart the members one at a time with a larger --quota-backend-bytes"
        } else {
            "restart the members in memory one at a time: with --engine disk, or, if the machines have enough memory, \
             with a larger --quota-backend-bytes"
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
            return write!(f, "member {}: engine {}", self.id, self.engine);
        }
        let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        write!(
            f,
            "member {}: engine {}, {:.1} MiB of data",
            self.id,
            self.engine,
            mebibytes(self.used_bytes)
        )?;
        if let Some(bytes) = self.disk_bytes {
            write!(f, ", {:.1} MiB on disk", mebibytes(bytes))?;
        }
        match self.quota_bytes {
            Some(bytes) => write!(f, ", quota {:.1} MiB", mebibytes(bytes)),
            None => write!(f, ", no quota"),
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
            let finding = MemberEngine::of(&status, &problems).check_quota("a", true)?;
            Some((finding.problem, finding.reason.contains("run out of memory")))
        };
        assert_eq!(check(Some("memory"), 89, 100), None);
        assert_eq!(check(Some("memory"), 90, 100), Some((Problem::NearlyFullStore, true)));
        assert_eq!(check(None, 100, 100), Some((Problem::FullStore, true)));
        assert_eq!(check(Some("redb"), 90, 100), None);
        assert_eq!(check(Some("redb"), 100, 100), Some((Problem::FullStore, false)));
        assert_eq!(check(Some("fjall"), 100, i64::MAX), None);
    }
}
