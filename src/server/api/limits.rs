//! The limits that several parts of the API share. `docs/reference/limits.md` explains them.

use std::time::Duration;

use crate::core::kv::{KeyValue, TXN_OPS_MAX};
use crate::server::node::quota::MemoryPlan;

/// The default size of the largest request, as in etcd.
pub(crate) const REQUEST_BYTES_MAX: usize = 3 << 19;

/// The largest reply, as in etcd.
pub(crate) const REPLY_BYTES_MAX: usize = i32::MAX as usize;

/// The long-lived streams of one connection.
pub(crate) const CONNECTION_STREAMS: usize = 2048;

/// How many keys, and how many bytes, a worker thread handles without a pause.
pub(crate) const SHORT_KEYS: usize = 1024;
pub(crate) const SHORT_BYTES: u64 = 256 << 10;

/// The memory for one key in a list. A store in memory shares the key and the value with the list.
pub(crate) const LISTED_KEY_BYTES: usize = size_of::<KeyValue>();

/// How many ranges of a transaction may cover any key: enough to compare, read and delete the whole store.
pub(crate) const FREE_VISITS: usize = 3;

/// The limit on all further visits together. The check itself visits no more keys than this.
pub(crate) const EXTRA_VISITS_MAX: usize = 1_000_000;

/// The limits on clients that an operator can change.
///
/// Only the member that receives a request checks them. Apply checks fixed ceilings, so members may differ.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestLimits {
    pub(crate) request_bytes: usize,
    pub(crate) txn_ops: usize,
    /// The concurrent calls of one connection.
    pub(crate) calls: u32,
    /// A client that is silent for this long gets a ping. If either duration is zero, no client does.
    pub(crate) keepalive_interval: Duration,
    pub(crate) keepalive_timeout: Duration,
}

impl Default for RequestLimits {
    fn default() -> RequestLimits {
        RequestLimits::DEFAULT
    }
}

impl RequestLimits {
    pub(crate) const DEFAULT: RequestLimits = RequestLimits {
        request_bytes: REQUEST_BYTES_MAX,
        txn_ops: TXN_OPS_MAX,
        // Long-lived streams leave at least 256 to other calls.
        calls: CONNECTION_STREAMS as u32 + 256,
        keepalive_interval: Duration::from_secs(60),
        keepalive_timeout: Duration::from_secs(20),
    };

    /// The largest size that etcd recommends. Such a request fits into a log entry, unless the entry repeats a huge key.
    pub(crate) const REQUEST_BYTES_CEILING: usize = 10 << 20;

    /// A client that cancels so many calls at once is not yet taken for a rapid-reset attack.
    pub(crate) const CALLS_CEILING: u32 = 8192;

    /// The size of the largest key with its value, for estimates of memory.
    pub(crate) fn record_bytes(&self) -> usize {
        self.request_bytes.max(REQUEST_BYTES_MAX)
    }
}

/// The memory for requests and replies. It follows the member's plan, but is never less than the largest request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryLimits {
    /// The size of the largest key with its value.
    pub(crate) record_bytes: usize,
    /// What all requests hold together until they are answered.
    pub(crate) request_bytes: usize,
    /// What all replies that are built whole may reserve together.
    pub(crate) reserved_bytes: usize,
    /// The long-lived streams of all connections.
    pub(crate) streams: usize,
}

impl MemoryLimits {
    pub(crate) fn new(plan: MemoryPlan, limits: RequestLimits) -> MemoryLimits {
        let record_bytes = limits.record_bytes();
        MemoryLimits {
            record_bytes,
            request_bytes: plan.request_bytes().max(4 * record_bytes),
            reserved_bytes: plan.reply_bytes().max(8 * record_bytes),
            streams: plan.streams().max(2 * CONNECTION_STREAMS),
        }
    }

    /// What the requests of one connection may hold.
    pub(crate) fn connection_request_bytes(&self) -> usize {
        self.request_bytes / 8 * 5
    }

    /// What the replies of one connection may reserve.
    pub(crate) fn connection_reserved_bytes(&self) -> usize {
        self.reserved_bytes / 2
    }

    /// The largest response to a write: its keys, its values and [`LISTED_KEY_BYTES`] for each key.
    pub(crate) fn write_reply_bytes(&self) -> usize {
        self.reserved_bytes / 4
    }
}
