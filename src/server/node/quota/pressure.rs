//! Decides how close a member is to running out of memory (decision 0062).
//!
//! A member is under pressure if it nears its own limit, or if a cgroup or the machine that it shares is nearly full.
//! In the second case others may have taken the memory. A small member could then free nothing, so it feels no pressure.

use std::time::Duration;

use super::cgroup::{Machine, Reading};

/// The memory that is kept free for work in flight is an eighth of a limit, but no more than this.
const MARGIN_BYTES_MAX: u64 = 1 << 30;

/// The margin of a machine is smaller, because some caches count as used until the kernel needs them, such as that of ZFS.
const MACHINE_MARGIN_BYTES: u64 = 64 << 20;

/// A member that uses less than one in so many parts of its limit is small.
const SMALL_PARTS: u64 = 4;

/// The most of the kernel's memory that is attributed to one connection. The rest is that of other processes.
const SOCKET_BYTES_MAX: u64 = 1 << 20;

/// The next measurement comes before growth at this rate could use up the free memory.
const GROWTH_BYTES_PER_MILLI: u64 = 1 << 20;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A member that is short of memory applies writes at a rate that would fill its free memory in this time. The rate is
/// never lower than one that would fill its whole limit in the second time. A write takes its size twice until the next
/// snapshot, in the log and in the store.
const FILL_SECONDS: u64 = 16;
const SLOWEST_FILL_SECONDS: u64 = 512;

/// The longest wait after one batch of writes. It covers the largest default request at the slowest rate of 256 MiB.
const WRITE_PAUSE_MAX: Duration = Duration::from_secs(3);

/// What a member must do about its memory. Each level includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    #[default]
    None,
    /// Less than two margins are free. The member ends its most expensive readers.
    Tight,
    /// Less than one margin is free. The member refuses new work.
    Short,
}

impl Pressure {
    fn of(free_bytes: u64, margin_bytes: u64) -> Pressure {
        if free_bytes < margin_bytes {
            Pressure::Short
        } else if free_bytes < 2 * margin_bytes {
            Pressure::Tight
        } else {
            Pressure::None
        }
    }
}

/// What a member knows of its memory without the kernel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Estimate {
    /// Its store, its log and the work of its clients.
    pub(crate) counted_bytes: u64,
    pub(crate) connections: u64,
}

/// The result of one measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Assessment {
    pub(crate) pressure: Pressure,
    /// What the member itself uses.
    pub(crate) used_bytes: u64,
    /// What is left below the nearest limit, which other processes may share.
    pub(crate) free_bytes: u64,
}

impl Assessment {
    /// `owns_process` is false for a member that another program embeds.
    pub(super) fn of(
        reading: &Reading,
        limit_bytes: u64,
        estimate: Estimate,
        owns_process: bool,
    ) -> Assessment {
        // The kernel cannot tell an embedded member's memory from that of its program.
        let heap_bytes = if owns_process {
            reading.process_bytes
        } else {
            reading.process_bytes.min(estimate.counted_bytes)
        };
        let of_innermost_group = reading.groups.first().map_or(0, |group| group.kernel_bytes);
        let kernel_bytes = of_innermost_group.min(estimate.connections * SOCKET_BYTES_MAX);
        let used_bytes = heap_bytes + kernel_bytes;

        let mut assessment = Assessment { pressure: Pressure::None, used_bytes, free_bytes: u64::MAX };
        assessment.heed(limit_bytes.saturating_sub(used_bytes), margin_bytes(limit_bytes));
        for group in &reading.groups {
            let free_bytes = group.limit_bytes.saturating_sub(group.charged_bytes);
            // The margin is the member's own, or a large ancestor would press it while much is still free.
            assessment.heed(free_bytes, margin_bytes(limit_bytes.min(group.limit_bytes)));
        }
        if let Some(Machine { available_bytes, .. }) = reading.machine {
            assessment.heed(available_bytes, MACHINE_MARGIN_BYTES.min(margin_bytes(limit_bytes)));
        }
        if used_bytes < limit_bytes / SMALL_PARTS {
            assessment.pressure = Pressure::None;
        }
        assessment
    }

    fn heed(&mut self, free_bytes: u64, margin_bytes: u64) {
        self.pressure = self.pressure.max(Pressure::of(free_bytes, margin_bytes));
        self.free_bytes = self.free_bytes.min(free_bytes);
    }

    /// How long a member that is short of memory waits after it has applied writes of this size.
    pub(crate) fn pause_after(self, written_bytes: u64, limit_bytes: u64) -> Duration {
        let bytes_per_second =
            (self.free_bytes / FILL_SECONDS).max(limit_bytes / SLOWEST_FILL_SECONDS).max(1);
        Duration::from_millis(written_bytes * 1000 / bytes_per_second).min(WRITE_PAUSE_MAX)
    }

    /// The time until the next measurement.
    pub(crate) fn pause(self) -> Duration {
        Duration::from_millis(self.free_bytes / GROWTH_BYTES_PER_MILLI).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

fn margin_bytes(limit_bytes: u64) -> u64 {
    (limit_bytes / 8).min(MARGIN_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::super::cgroup::Group;
    use super::*;

    /// A cgroup of 256 MiB. All figures are in MiB.
    fn reading(process: u64, sockets: u64, neighbour: u64) -> Reading {
        let group = Group {
            limit_bytes: 256 << 20,
            max_bytes: None,
            charged_bytes: (process + sockets + neighbour) << 20,
            kernel_bytes: sockets << 20,
        };
        Reading { groups: vec![group], process_bytes: process << 20, ..Reading::default() }
    }

    fn pressure(reading: &Reading, counted: u64, connections: u64, owns_process: bool) -> Pressure {
        let estimate = Estimate { counted_bytes: counted << 20, connections };
        Assessment::of(reading, 256 << 20, estimate, owns_process).pressure
    }

    #[test]
    fn pressure_rises_at_three_quarters_and_at_seven_eighths() {
        let levels = [192, 193, 224, 225, 999].map(|used| pressure(&reading(used, 0, 0), 0, 0, true));
        assert_eq!(
            levels,
            [Pressure::None, Pressure::Tight, Pressure::Tight, Pressure::Short, Pressure::Short]
        );
    }

    #[test]
    fn writes_slow_down_as_the_free_memory_shrinks() {
        let pause = |free: u64, written_bytes| {
            let assessment = Assessment { free_bytes: free << 20, ..Assessment::default() };
            assessment.pause_after(written_bytes, 256 << 20).as_millis()
        };
        assert_eq!([32, 16, 0].map(|free| pause(free, 1 << 19)), [250, 500, 1000]);
        assert_eq!((pause(0, 100), pause(0, 1 << 30)), (0, 3000));
    }

    /// A larger batch would outlast its pause, and so exceed the rate.
    #[test]
    fn a_batch_of_a_short_member_is_within_the_longest_pause() {
        for limit_bytes in [128 << 20, 256 << 20, 64 << 30] {
            let batch_bytes = super::super::MemoryPlan::new(limit_bytes).batch_bytes(true);
            assert!(Assessment::default().pause_after(batch_bytes, limit_bytes) < WRITE_PAUSE_MAX);
        }
    }

    #[test]
    fn the_sockets_of_a_member_count_as_its_own() {
        assert_eq!(pressure(&reading(30, 200, 0), 0, 400, true), Pressure::Short);
        assert_eq!(pressure(&reading(30, 200, 0), 0, 3, true), Pressure::None, "they are a neighbour's");
    }

    #[test]
    fn a_neighbour_presses_only_a_member_that_is_not_small() {
        assert_eq!(pressure(&reading(63, 0, 190), 0, 0, true), Pressure::None);
        assert_eq!(pressure(&reading(64, 0, 190), 0, 0, true), Pressure::Short);
    }

    #[test]
    fn the_memory_of_an_embedding_program_is_that_of_a_neighbour() {
        assert_eq!(pressure(&reading(250, 0, 0), 20, 0, false), Pressure::None);
        assert_eq!(pressure(&reading(250, 0, 0), 100, 0, false), Pressure::Short);
        let large_program = Reading { process_bytes: 9 << 30, ..Reading::default() };
        assert_eq!(pressure(&large_program, 100, 0, false), Pressure::None);
    }

    #[test]
    fn a_machine_presses_only_when_it_is_almost_full() {
        let with_available = |available: u64| {
            let machine = Machine { total_bytes: 8 << 30, available_bytes: available << 20 };
            let reading = Reading { machine: Some(machine), process_bytes: 3 << 30, ..Reading::default() };
            Assessment::of(&reading, 8 << 30, Estimate { counted_bytes: 0, connections: 0 }, true).pressure
        };
        assert_eq!([128, 127, 63].map(with_available), [Pressure::None, Pressure::Tight, Pressure::Short]);
    }
}
