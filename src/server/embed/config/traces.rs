//! etcd's flags for distributed tracing.

use std::io;

use clap::ArgAction::Set;
use clap::builder::BoolishValueParser;
use http::uri::Authority;
use tonic::transport::Endpoint;

use crate::server::api::{Collector, Spans};

const MILLION: i64 = 1_000_000;

#[derive(clap::Args, Debug, Clone)]
pub(super) struct TraceFlags {
    /// Send a span for each sampled call to an OpenTelemetry collector
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    enable_distributed_tracing: bool,
    /// The collector, as HOST:PORT or unix:PATH; it must take OTLP over gRPC without TLS
    #[arg(long, value_name = "ADDRESS", default_value = "localhost:4317")]
    distributed_tracing_address: String,
    /// The service.name of the spans; use the same one on all members
    #[arg(long, value_name = "NAME", default_value = "etcd")]
    distributed_tracing_service_name: String,
    /// The service.instance.id of the spans; use a different one on each member
    #[arg(long, value_name = "ID")]
    distributed_tracing_instance_id: Option<String>,
    /// How many in a million calls without a trace context are sampled; other calls follow their caller's decision
    #[arg(long, value_name = "COUNT", default_value_t = 0, allow_negative_numbers = true)]
    distributed_tracing_sampling_rate: i64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TraceError {
    #[error("--distributed-tracing-sampling-rate must be from 0 to {MILLION}")]
    Rate,
    #[error("--enable-distributed-tracing: {0}")]
    Start(#[from] io::Error),
}

impl TraceFlags {
    /// Starts the export. As in etcd, the other flags are checked only if tracing is on.
    pub(super) fn start(&self) -> Result<Option<Spans>, TraceError> {
        if !self.enable_distributed_tracing {
            return Ok(None);
        }
        if !(0..=MILLION).contains(&self.distributed_tracing_sampling_rate) {
            return Err(TraceError::Rate);
        }
        let collector = endpoint(&self.distributed_tracing_address).map(|endpoint| Collector {
            endpoint,
            service_name: self.distributed_tracing_service_name.clone(),
            instance_id: self.distributed_tracing_instance_id.clone(),
            sampled_share: self.distributed_tracing_sampling_rate as f64 / MILLION as f64,
        });
        Ok(collector.map(Spans::start).transpose()?)
    }

    /// etcd starts with any address, so a bad one is no error. The warning omits it, because it may have a password.
    pub(super) fn warning(&self) -> Option<String> {
        let is_unusable =
            self.enable_distributed_tracing && endpoint(&self.distributed_tracing_address).is_none();
        let text =
            "tracing is off: --distributed-tracing-address must be HOST:PORT or unix:PATH, without TLS";
        is_unusable.then(|| text.to_owned())
    }
}

/// Reads the usual forms of a gRPC target, and an `http://` URL.
fn endpoint(address: &str) -> Option<Endpoint> {
    if address.starts_with("unix:") {
        return Endpoint::from_shared(address.to_owned()).ok();
    }
    let bare =
        ["dns:///", "passthrough:///", "http://"].iter().find_map(|scheme| address.strip_prefix(scheme));
    let bare = bare.unwrap_or(address).trim_end_matches('/');
    let default_host = if bare.starts_with(':') { "localhost" } else { "" };
    let authority: Authority = format!("{default_host}{bare}").parse().ok()?;
    if authority.port_u16().is_none() || bare.contains('@') {
        return None;
    }
    Endpoint::from_shared(format!("http://{authority}")).ok()
}
