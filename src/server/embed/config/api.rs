//! The flags for requests: their threads, limits, tokens and the JSON gateway.

use std::num::NonZeroU16;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use clap::ArgAction::Set;
use clap::builder::{BoolishValueParser, RangedU64ValueParser};

use super::engine::size_in;
use crate::core::kv::check::TXN_OPS_CEILING;
use crate::server::api::{Jwt, Options, RequestLimits, Workers};
use crate::server::node::durations::{Unit, parse_duration, time_in};
use crate::server::proto::EtcdVersion;

const DEFAULT: RequestLimits = RequestLimits::DEFAULT;

/// Every status carries the name. A Kubernetes namespace and a name fit together.
const CLUSTER_NAME_CHARS_MAX: usize = 128;

pub(crate) const KEEPALIVE_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);

#[derive(clap::Args, Debug, Clone)]
pub(crate) struct ApiFlags {
    /// Number of threads that serve clients; at most 256 [default: one per core]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=i64::from(Workers::MAX)))]
    threads: Option<u16>,
    /// Size of the largest request; at most 10MiB
    #[arg(long, value_name = "SIZE", default_value_t = DEFAULT.request_bytes, value_parser = size_in::<usize>(1..=RequestLimits::REQUEST_BYTES_CEILING as u64))]
    max_request_bytes: usize,
    /// Limit on the compares of a transaction, and on the operations of each branch; at most 16384
    #[arg(long, value_name = "COUNT", default_value_t = DEFAULT.txn_ops, value_parser = up_to(TXN_OPS_CEILING))]
    max_txn_ops: usize,
    /// Limit on the concurrent calls of one connection; 0 and values above 8192 mean 8192
    #[arg(long, value_name = "COUNT", default_value_t = DEFAULT.calls)]
    max_concurrent_streams: u32,
    /// Ping a client that has been silent for this long; at least 1s, and 0 means never [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = keepalive)]
    grpc_keepalive_interval: Option<Duration>,
    /// Close a connection that does not answer a ping within this time; at least 1s, and 0 means never [default: 20s]
    #[arg(long, value_name = "DURATION", value_parser = keepalive)]
    grpc_keepalive_timeout: Option<Duration>,
    /// Kind of authentication tokens: simple, or jwt,sign-method=METHOD,priv-key=FILE
    #[arg(long, value_name = "KIND", default_value = "simple", value_parser = token_kind)]
    auth_token: TokenKind,
    /// Lifetime of a simple authentication token, in seconds or as a duration such as 5m
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = time_in::<u32>(Unit::SECONDS, 1..=u32::MAX))]
    auth_token_ttl: u32,
    /// Serve the JSON gateway under /v3
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    enable_grpc_gateway: bool,
    /// Origins of web pages that may call this member; * allows all
    #[arg(long, value_name = "ORIGIN,…", value_delimiter = ',')]
    cors: Vec<String>,
    /// Host names that HTTP requests may use [default: all names]
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    host_whitelist: Vec<String>,
    /// Version of etcd to report, for programs that insist on another one; the API stays the same
    #[arg(long, value_name = "VERSION", default_value_t)]
    etcd_version: EtcdVersion,
    /// Name of the cluster on the status page; it has no other effect [default: the cluster's id]
    #[arg(long, value_name = "NAME", value_parser = cluster_name)]
    cluster_name: Option<String>,
}

/// `None` means simple tokens.
#[derive(Debug, Clone)]
struct TokenKind(Option<Arc<Jwt>>);

fn token_kind(text: &str) -> Result<TokenKind, String> {
    Jwt::parse(text).map(|jwt| TokenKind(jwt.map(Arc::new))).map_err(|error| error.to_string())
}

fn cluster_name(text: &str) -> Result<String, String> {
    if text.chars().count() > CLUSTER_NAME_CHARS_MAX {
        return Err(format!("expected at most {CLUSTER_NAME_CHARS_MAX} characters"));
    }
    Ok(text.trim().to_owned())
}

fn up_to(ceiling: usize) -> RangedU64ValueParser<usize> {
    (1..=ceiling as u64).into()
}

fn keepalive(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |time: &Duration| time.is_zero() || KEEPALIVE_RANGE.contains(time);
    parse_duration(text).ok().filter(is_valid).ok_or("expected 0, or a duration from 1s to 365d")
}

impl super::Config {
    pub(crate) fn etcd_version(&self) -> EtcdVersion {
        self.api.etcd_version
    }
}

impl ApiFlags {
    pub(crate) fn threads(&self) -> Option<NonZeroU16> {
        self.threads.and_then(NonZeroU16::new)
    }

    fn calls(&self) -> u32 {
        match self.max_concurrent_streams {
            0 => RequestLimits::CALLS_CEILING,
            count => count.min(RequestLimits::CALLS_CEILING),
        }
    }

    /// The size of the largest request, if it is above the default.
    pub(crate) fn raised_request_bytes(&self) -> Option<u64> {
        (self.max_request_bytes > DEFAULT.request_bytes).then_some(self.max_request_bytes as u64)
    }

    pub(crate) fn warning(&self) -> Option<String> {
        let calls = self.calls();
        (calls != self.max_concurrent_streams)
            .then(|| format!("--max-concurrent-streams is limited to {calls}: clients queue further calls"))
    }

    pub(crate) fn options(self) -> Options {
        let limits = RequestLimits {
            request_bytes: self.max_request_bytes,
            txn_ops: self.max_txn_ops,
            calls: self.calls(),
            keepalive_interval: self.grpc_keepalive_interval.unwrap_or(DEFAULT.keepalive_interval),
            keepalive_timeout: self.grpc_keepalive_timeout.unwrap_or(DEFAULT.keepalive_timeout),
        };
        Options {
            limits,
            token_ttl: Some(Duration::from_secs(self.auth_token_ttl.into())),
            jwt: self.auth_token.0,
            is_gateway_disabled: !self.enable_grpc_gateway,
            etcd_version: self.etcd_version,
            cluster_name: self.cluster_name.filter(|name| !name.is_empty()),
            cors: self.cors,
            host_whitelist: self.host_whitelist,
            ..Options::default()
        }
    }
}
