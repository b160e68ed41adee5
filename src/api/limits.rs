//! The limits on clients that an operator can change.
//!
//! Only the member that receives a request checks them. Apply checks fixed ceilings, so members may differ.

use std::time::Duration;

use super::Api;
use super::grpc::budget::CONNECTION_STREAMS;
use super::grpc::{Intake, REQUEST_BYTES_MAX};
use crate::kv::TXN_OPS_MAX;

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

impl RequestLimits {
    pub(crate) const DEFAULT: RequestLimits = RequestLimits {
        request_bytes: REQUEST_BYTES_MAX,
        txn_ops: TXN_OPS_MAX,
        // Long-lived streams leave at least 256 to other calls.
        calls: CONNECTION_STREAMS as u32 + 256,
        keepalive_interval: Duration::from_secs(60),
        keepalive_timeout: Duration::from_secs(20),
    };

    /// The largest size that etcd recommends. Its log entry fits into a packet between members, which has 16 MiB.
    pub(crate) const REQUEST_BYTES_CEILING: usize = 10 << 20;

    /// A client that cancels so many calls at once is not yet taken for a rapid-reset attack.
    pub(crate) const CALLS_CEILING: u32 = 8192;

    /// The size of the largest key with its value, for estimates of memory.
    pub(crate) fn record_bytes(&self) -> usize {
        self.request_bytes.max(REQUEST_BYTES_MAX)
    }
}

impl Api {
    pub(crate) fn with_limits(self, limits: RequestLimits) -> Api {
        Api { intake: Intake::new(limits), ..self }
    }
}
