//! The thread that keeps a member within its memory limit, whatever its budgets have missed (decision 0062).
//!
//! It measures the member's memory, and more often the less is free. After each measurement it enforces the two budgets
//! that cannot be refused beforehand: the [buffers](super::grpc::buffers) of connections, and what [long
//! reads](super::grpc::long_reads) keep. Under pressure both shrink to a small part. A member that is short of memory also
//! [refuses new work](super::grpc::admission).
//!
//! All this happens before a proposal or after its reply, so it changes no entry's result.

use std::cmp::Reverse;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{io, thread};

use super::grpc::admission::STREAM_BYTES;
use super::grpc::budget::{Budget, Share};
use super::router::Router;
use crate::server::node::quota::{Assessment, Estimate, MemoryPlan, Pressure};
use crate::server::threads;

/// A connection without its buffers and its streams.
const CONNECTION_BYTES: u64 = 32 << 10;

/// A connection with no more than this is never closed. That covers a client which renews leases and watches keys.
const MODEST_BYTES: u64 = 48 << 10;

/// The log has at most one line of each kind in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The allocator is asked to return its free memory at most this often.
const RETURN_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the thread. It ends when the router is dropped.
pub(super) fn start(router: &Arc<Router>) -> io::Result<()> {
    let router = Arc::downgrade(router);
    threads::spawn("backstop", move || run(&router)).map(drop)
}

fn run(router: &Weak<Router>) {
    let mut backstop = Backstop::default();
    while let Some(router) = router.upgrade() {
        let pause = backstop.check(&router);
        drop(router);
        thread::sleep(pause);
    }
}

/// What one connection takes.
#[derive(Clone, Copy, Debug)]
struct Load {
    buffered_bytes: u64,
    stream_bytes: u64,
    /// What its socket has taken since the previous measurement.
    written_bytes: u64,
}

impl Load {
    fn of(share: &Share) -> Load {
        Load {
            buffered_bytes: share.buffers.size_bytes(),
            stream_bytes: share.open_streams() as u64 * STREAM_BYTES,
            written_bytes: share.buffers.take_written_bytes(),
        }
    }

    /// Streams have a budget of their own, which holds until the member is short of memory.
    fn cost_bytes(self, pressure: Pressure) -> u64 {
        self.buffered_bytes + if pressure == Pressure::Short { self.stream_bytes } else { 0 }
    }
}

/// The positions of the connections that must close.
fn surplus_connections(loads: &[Load], plan: MemoryPlan, pressure: Pressure) -> Vec<usize> {
    let bytes_max = if pressure == Pressure::None { plan.buffered_bytes() } else { plan.pressed_bytes() };
    let cost_bytes = |at: usize| loads[at].cost_bytes(pressure);
    let mut expensive: Vec<usize> = (0..loads.len()).filter(|at| cost_bytes(*at) > MODEST_BYTES).collect();
    let mut total_bytes: u64 = expensive.iter().map(|at| cost_bytes(*at)).sum();
    // A client that reads frees its buffers by itself, so those that do not read go first.
    expensive.sort_by_key(|at| Reverse(cost_bytes(*at).saturating_sub(loads[*at].written_bytes)));
    let mut surplus = Vec::new();
    for at in expensive {
        if total_bytes <= bytes_max {
            break;
        }
        total_bytes -= cost_bytes(at);
        surplus.push(at);
    }
    surplus
}

/// What the long reads may keep.
fn kept_bytes_max(plan: MemoryPlan, assessment: Assessment) -> u64 {
    if assessment.pressure > Pressure::None {
        plan.pressed_bytes()
    } else if assessment.used_bytes >= plan.limit_bytes() / 2 {
        plan.kept_bytes()
    } else {
        // The estimate is far too high if the writes go to few keys. So it ends no read while much memory is free.
        u64::MAX
    }
}

/// The time of the latest event of one kind.
#[derive(Default)]
struct Latest(Option<Instant>);

impl Latest {
    /// Notes an event, unless the previous one is more recent than `interval`.
    fn is_due(&mut self, interval: Duration) -> bool {
        let is_due = self.0.is_none_or(|at| at.elapsed() >= interval);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}

#[derive(Default)]
struct Backstop {
    /// What the long reads kept at the previous check.
    kept_bytes: u64,
    ended_reads: Latest,
    returned: Latest,
}

impl Backstop {
    /// Measures the memory and acts on it. Returns the time until the next check.
    fn check(&mut self, router: &Router) -> Duration {
        let budget = &router.intake.budget;
        let shares = budget.shares();
        let loads: Vec<Load> = shares.iter().map(|share| Load::of(share)).collect();
        let estimate = self.estimate(router, &loads);
        let before = budget.memory.plan();
        let assessment = budget.memory.measure(estimate);
        let plan = budget.memory.plan();
        if plan != before {
            tracing::warn!(
                "the memory limit has changed from {} MiB. New plan: {plan}",
                before.limit_bytes() >> 20
            );
        }
        budget.follow(plan);

        let surplus = surplus_connections(&loads, plan, assessment.pressure);
        let is_shedding = assessment.pressure > Pressure::None && !surplus.is_empty();
        budget.crowd.is_shedding.store(is_shedding, Ordering::Relaxed);
        for at in surplus {
            shares[at].buffers.evict();
        }
        self.end_reads(budget, kept_bytes_max(plan, assessment), assessment.pressure);
        if assessment.pressure > Pressure::None && self.returned.is_due(RETURN_INTERVAL) {
            budget.memory.return_freed();
        }
        assessment.pause()
    }

    fn estimate(&self, router: &Router, loads: &[Load]) -> Estimate {
        let budget = &router.intake.budget;
        let mut store_bytes = 0;
        let mut cache_bytes = 0;
        for (_, client) in router.backend.local_groups() {
            let view = client.latest();
            store_bytes += view.memory_bytes();
            if view.is_on_disk() {
                cache_bytes += client.engine_monitor().resident_bytes.load(Ordering::Relaxed);
                cache_bytes +=
                    client.engine_monitor().cache_bytes.load(Ordering::Relaxed).min(view.size_bytes());
            }
        }
        budget.store_bytes.store(store_bytes, Ordering::Relaxed);
        let load_bytes = |load: &Load| CONNECTION_BYTES + load.buffered_bytes + load.stream_bytes;
        let client_bytes = loads.iter().map(load_bytes).sum::<u64>() + budget.held_bytes() + self.kept_bytes;
        Estimate { counted_bytes: store_bytes + cache_bytes + client_bytes, connections: loads.len() as u64 }
    }

    fn end_reads(&mut self, budget: &Budget, bytes_max: u64, pressure: Pressure) {
        let ends_urgent = pressure == Pressure::Short;
        let (kept_bytes, ended) =
            budget.long_reads.limit(budget.memory.turnover_bytes(), bytes_max, ends_urgent);
        self.kept_bytes = kept_bytes;
        budget.ended_reads.add(ended as u64);
        if ended > 0 && self.ended_reads.is_due(LOG_INTERVAL) {
            tracing::warn!(
                "ended the oldest long reads, because the keys and values that they keep exceed {} MiB. Look for a client \
                 that lists many keys slowly, or give the member more memory",
                bytes_max >> 20
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const PLAN: MemoryPlan = MemoryPlan::new(256 * MIB);

    fn load(buffered_bytes: u64, streams: u64, written_bytes: u64) -> Load {
        Load { buffered_bytes, stream_bytes: streams * STREAM_BYTES, written_bytes }
    }

    #[test]
    fn connections_that_do_not_read_close_first() {
        let loads = [load(30 * MIB, 0, 29 * MIB), load(20 * MIB, 0, 0), load(14 * MIB, 0, 0)];
        assert_eq!(surplus_connections(&loads, PLAN, Pressure::None), [0usize; 0]);
        let loads = [loads[0], loads[1], load(15 * MIB, 0, 0)];
        assert_eq!(surplus_connections(&loads, PLAN, Pressure::None), [1]);
    }

    #[test]
    fn streams_cost_a_connection_only_when_the_member_is_short() {
        let loads = [load(9 * MIB, 0, 0), load(0, 2000, 0), load(0, 200, 0)];
        assert_eq!(surplus_connections(&loads, PLAN, Pressure::Tight), [0]);
        assert_eq!(surplus_connections(&loads, PLAN, Pressure::Short), [1, 0]);
    }

    #[test]
    fn modest_connections_stay_in_any_number() {
        let loads = vec![load(5000, 2, 0); 20_000];
        assert_eq!(surplus_connections(&loads, PLAN, Pressure::Short), [0usize; 0]);
    }

    #[test]
    fn long_reads_may_keep_less_as_the_memory_fills() {
        let allowed = |used: u64, pressure| {
            kept_bytes_max(PLAN, Assessment { pressure, used_bytes: used * MIB, free_bytes: 0 })
        };
        let cases =
            [allowed(127, Pressure::None), allowed(128, Pressure::None), allowed(200, Pressure::Tight)];
        assert_eq!(cases, [u64::MAX, 256 * MIB / 3, 8 * MIB]);
    }
}
