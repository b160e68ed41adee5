//! Turns stored quotas and rate limits into the messages that report them.

use crate::core::machine::{Mode, Principal, Quota, QuotaState, QuotaUsage, RateLimit};
use crate::server::proto::dkv;

impl From<Quota> for dkv::Quota {
    fn from(quota: Quota) -> dkv::Quota {
        dkv::Quota {
            prefix: quota.prefix.to_vec(),
            max_keys: quota.keys_max,
            max_bytes: quota.bytes_max,
            log_only: quota.mode == Mode::LogOnly,
        }
    }
}

impl From<QuotaState> for dkv::QuotaReport {
    fn from(state: QuotaState) -> dkv::QuotaReport {
        let QuotaUsage { keys, bytes, exceeded } = state.usage;
        let is_counting = state.uncounted.is_some();
        dkv::QuotaReport { quota: Some(state.quota.into()), keys, bytes, is_counting, exceeded }
    }
}

impl From<Principal> for dkv::Principal {
    fn from(principal: Principal) -> dkv::Principal {
        let (kind, name) = match principal {
            Principal::User(name) => ("user", name),
            Principal::Certificate(name) => ("certificate", name),
            Principal::Address(address) => ("address", address.to_string()),
            Principal::Default => ("default", String::new()),
        };
        dkv::Principal { kind: kind.to_owned(), name }
    }
}

impl From<RateLimit> for dkv::RateLimit {
    fn from(limit: RateLimit) -> dkv::RateLimit {
        let RateLimit { principal, reads, writes, bytes, mode } = limit;
        dkv::RateLimit {
            principal: Some(principal.into()),
            reads,
            writes,
            bytes,
            log_only: mode == Mode::LogOnly,
        }
    }
}
