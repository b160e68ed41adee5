//! The engines and the memory of running members, and the sizes of their stores.

use std::fmt;

use serde::Serialize;

use crate::cli::output::member_table::label;
use crate::server::node::EngineKind;
use crate::server::node::quota::UNLIMITED_BYTES;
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
    /// In a sharded cluster the sizes are those of the meta group.
    #[serde(skip)]
    is_sharded: bool,
}

impl MemberEngine {
    pub(super) fn of(status: &StatusResponse, problems: &Problems, members: &[Member]) -> MemberEngine {
        let id = status.header.as_ref().map_or(0, |header| header.member_id);
        let memory = EngineKind::Memory.to_string();
        let engine = problems.engine.clone().unwrap_or_else(|| memory.clone());
        let quota_bytes = problems.own_quota_bytes.unwrap_or(status.db_size_quota.unsigned_abs());
        MemberEngine {
            id: format!("{id:x}"),
            label: label(members, id),
            used_bytes: problems
                .used_bytes
                .filter(|_| engine == memory)
                .unwrap_or(status.db_size_in_use.unsigned_abs()),
            disk_bytes: (engine != memory).then_some(status.db_size.unsigned_abs()),
            quota_bytes: Some(quota_bytes).filter(|bytes| (1..UNLIMITED_BYTES).contains(bytes)),
            smallest_quota_bytes: problems.smallest_quota_bytes,
            memory_limit_bytes: problems.memory_limit_bytes,
            memory_plan: problems.memory_plan.clone(),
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
            None if self.smallest_quota_bytes.is_some() => write!(f, ", no quota of its own")?,
            None => write!(f, ", no quota")?,
        }
        match self.smallest_quota_bytes {
            Some(bytes) => write!(f, ", but a smaller member allows only {:.1} MiB", mebibytes(bytes)),
            None => Ok(()),
        }
    }
}
