//! Measures what a phase costs the first member: time, CPU time and written bytes.

use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{Bench, Error, Phase};

/// A member is idle if it uses less CPU time and writes less than this in one interval.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_CPU: Duration = Duration::from_millis(50);
const IDLE_BYTES: u64 = 256 << 10;

/// The result of a phase: its cost, or why it failed.
#[derive(Serialize)]
pub(crate) struct Step {
    pub(crate) phase: Phase,
    #[serde(flatten)]
    pub(crate) cost: Option<Cost>,
    pub(crate) error: Option<String>,
}

/// The CPU time and the bytes include the background work that follows the phase. The time does not.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct Cost {
    /// The keys that were written, listed or deleted. A compaction or a restart is one operation.
    pub(crate) operations: u64,
    pub(crate) seconds: f64,
    pub(crate) per_second: f64,
    pub(crate) cpu_s: f64,
    pub(crate) cpu_micros_per_operation: f64,
    pub(crate) written_bytes: u64,
    pub(crate) written_bytes_per_operation: f64,
    /// Whether the background work had ended when the figures were read.
    pub(crate) settled: bool,
}

/// What the clients of a phase did.
pub(super) struct Work {
    pub(super) operations: u64,
    pub(super) time: Duration,
}

impl Work {
    pub(super) fn since(start: Instant, operations: u64) -> Work {
        Work { operations, time: start.elapsed() }
    }
}

impl Bench<'_> {
    pub(super) async fn measure(
        &self,
        work: impl Future<Output = Result<Work, Error>>,
    ) -> Result<Cost, Error> {
        let before = self.members[0].totals().await?;
        let Work { operations, time } = work.await?;
        let settled = self.wait_until_idle().await?;
        let after = self.members[0].totals().await?;
        let seconds = time.as_secs_f64();
        let count = operations.max(1) as f64;
        let cpu_s = after.cpu.saturating_sub(before.cpu).as_secs_f64();
        let written_bytes = after.written_bytes.saturating_sub(before.written_bytes);
        Ok(Cost {
            operations,
            seconds,
            per_second: operations as f64 / seconds,
            cpu_s,
            cpu_micros_per_operation: cpu_s * 1e6 / count,
            written_bytes,
            written_bytes_per_operation: written_bytes as f64 / count,
            settled,
        })
    }

    /// Returns false if the member is still busy after the settle time.
    async fn wait_until_idle(&self) -> Result<bool, Error> {
        let start = Instant::now();
        while start.elapsed() < self.settings.settle {
            self.progress.show(format_args!("waiting for background work"));
            let before = self.members[0].totals().await?;
            sleep(IDLE_INTERVAL).await;
            let after = self.members[0].totals().await?;
            if after.cpu < before.cpu + IDLE_CPU && after.written_bytes < before.written_bytes + IDLE_BYTES {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
