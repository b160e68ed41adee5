//! The metrics of a member's memory limit, and of what the member does to stay within it.

use std::fmt;

use super::Exporter;
use crate::server::api::grpc::budget::Budget;

pub(super) fn export(out: &mut Exporter<'_>, budget: &Budget) -> fmt::Result {
    let memory = &budget.memory;
    let latest = memory.latest();
    out.gauge(
        "dkv_memory_limit_bytes",
        "The lowest memory limit that applies to this member.",
        memory.plan().limit_bytes(),
    )?;
    out.gauge(
        "dkv_memory_used_bytes",
        "The memory of this member, without cached files.",
        latest.used_bytes,
    )?;
    out.gauge(
        "dkv_memory_pressure",
        "1 while this member ends its most expensive readers, and 2 while it also refuses new work.",
        latest.pressure as u64,
    )?;
    out.counter(
        "dkv_memory_refused_calls_total",
        "Calls that this member refused while it was short of memory.",
        budget.refused_calls.get(),
    )?;
    out.counter(
        "dkv_memory_ended_reads_total",
        "Long reads that this member ended because of the memory that they kept.",
        budget.ended_reads.get(),
    )
}
