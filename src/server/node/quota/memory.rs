//! The memory limit of a running member, and its latest measurement. All groups of the member share one [`Memory`].

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use super::cgroup::Reading;
use super::plan::MemoryPlan;
use super::pressure::{Assessment, Estimate, Pressure};

/// The memory that is assumed if the system does not tell. Its third is etcd's default quota.
const UNKNOWN_BYTES: u64 = 6 << 30;

/// Is set if the process is one member and nothing else. It makes the allocator return its free memory.
static RETURN_FREED: OnceLock<fn()> = OnceLock::new();

/// Declares that all memory of this process is that of one member.
#[cfg(feature = "std")]
pub(crate) fn claim_process(return_freed: fn()) {
    RETURN_FREED.get_or_init(|| return_freed);
}

#[derive(Debug)]
pub(crate) struct Memory {
    /// The limit that the settings name.
    asked_bytes: Option<u64>,
    limit_bytes: AtomicU64,
    /// What release 0.1.3 would have taken as the limit at this start.
    pub(super) earlier_limit_bytes: u64,
    /// Whether the limit is the whole machine, for lack of any other.
    pub(crate) is_machine: bool,
    latest: Mutex<Assessment>,
    /// Every call reads this, so it is apart from `latest`.
    is_short: AtomicBool,
    /// See [`Memory::add_turnover`].
    turnover_bytes: AtomicU64,
    /// A group holds this while it rewrites its store for a smaller cache, because it has two caches meanwhile.
    pub(crate) rewrite: tokio::sync::Mutex<()>,
}

impl Default for Memory {
    fn default() -> Memory {
        Memory::new(None)
    }
}

impl Memory {
    /// The memory that this process may use, but no more than `asked_bytes`.
    pub(crate) fn new(asked_bytes: Option<u64>) -> Memory {
        let reading = Reading::now();
        let limit_bytes = lowest(asked_bytes, &reading);
        Memory {
            asked_bytes,
            limit_bytes: limit_bytes.into(),
            earlier_limit_bytes: asked_bytes.or(reading.max_bytes()).unwrap_or(UNKNOWN_BYTES),
            is_machine: reading.machine.is_some_and(|machine| machine.total_bytes == limit_bytes),
            latest: Mutex::default(),
            is_short: false.into(),
            turnover_bytes: 0.into(),
            rewrite: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn asked_bytes(&self) -> Option<u64> {
        self.asked_bytes
    }

    /// The plan for the current limit.
    pub(crate) fn plan(&self) -> MemoryPlan {
        MemoryPlan::new(self.limit_bytes.load(Ordering::Relaxed))
    }

    /// Reads the limit and the usage again. This blocks on the kernel's files.
    pub(crate) fn measure(&self, estimate: Estimate) -> Assessment {
        let reading = Reading::now();
        // Without a free descriptor no file can be read. That must not look like a change of the limit.
        if !reading.is_complete {
            return self.latest();
        }
        let limit_bytes = lowest(self.asked_bytes, &reading);
        self.limit_bytes.store(limit_bytes, Ordering::Relaxed);
        let assessment = Assessment::of(&reading, limit_bytes, estimate, RETURN_FREED.get().is_some());
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = assessment;
        self.is_short.store(assessment.pressure == Pressure::Short, Ordering::Relaxed);
        assessment
    }

    pub(crate) fn latest(&self) -> Assessment {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether new work must be refused.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Makes the allocator return what the member has freed, unless the allocator is that of an embedding program.
    pub(crate) fn return_freed(&self) {
        if let Some(return_freed) = RETURN_FREED.get() {
            return_freed();
        }
    }

    /// Counts bytes that the stores have replaced or removed, and returns the total. A view of a store keeps at most
    /// the bytes that were counted after it was taken.
    pub(crate) fn add_turnover(&self, bytes: u64) -> u64 {
        self.turnover_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes
    }

    pub(crate) fn turnover_bytes(&self) -> u64 {
        self.turnover_bytes.load(Ordering::Relaxed)
    }
}

fn lowest(asked_bytes: Option<u64>, reading: &Reading) -> u64 {
    asked_bytes.into_iter().chain(reading.limit_bytes()).min().unwrap_or(UNKNOWN_BYTES)
}
