//! Distributed tracing: one OpenTelemetry span for each sampled call, with etcd's names.
//!
//! Spans travel without TLS, and any client can ask for one. So a span has nothing from the request's message: no key,
//! value, user or error text.

mod export;

use std::io;

use http::HeaderMap;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{Span as _, SpanKind, Status, Tracer, TracerProvider};
use opentelemetry::{Context, InstrumentationScope, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider};
use tonic::Code;

use self::export::Queue;
use super::collector::Collector;
use super::request::{Ending, Request};
use crate::server::api::errors::code_name;

/// W3C asks that a `tracestate` of this size is kept. It is the only part of a span whose size a client controls.
const HEADER_BYTES_MAX: usize = 512;

/// The codes that OpenTelemetry's conventions count as a failure of the server, and not of the client.
const SERVER_ERRORS: [Code; 6] = [
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::Unimplemented,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
];

/// The tracer of one member. It is not global, because a program that embeds members may have its own.
pub(crate) struct Spans {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

/// The span of a running call. The box keeps calls without a span small.
pub(crate) struct Span(Box<opentelemetry_sdk::trace::Span>);

impl Spans {
    /// Starts the thread that exports. It connects when it has the first span.
    pub(crate) fn start(collector: Collector) -> io::Result<Spans> {
        let Collector { endpoint, service_name, instance_id, sampled_share } = collector;
        assert!((0.0..=1.0).contains(&sampled_share));
        let resource = Resource::builder_empty()
            .with_detector(Box::new(EnvResourceDetector::new()))
            .with_service_name(service_name)
            .with_attributes(instance_id.map(|id| KeyValue::new("service.instance.id", id)))
            .build();
        // As in etcd, the caller's decision comes before the rate, so that a trace has no gaps.
        let sampler = Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(sampled_share)));
        let queue = Queue::start(endpoint, &resource)?;
        let provider = SdkTracerProvider::builder().with_sampler(sampler).with_span_processor(queue).build();
        let scope = InstrumentationScope::builder("dkv").with_version(env!("CARGO_PKG_VERSION")).build();
        Ok(Spans { tracer: provider.tracer_with_scope(scope), provider })
    }

    /// Begins the span of a call to the served method at `path`, if the call is sampled.
    pub(crate) fn begin(&self, path: &str, headers: &HeaderMap) -> Option<Span> {
        let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
        let builder = self.tracer.span_builder(path.trim_start_matches('/').to_owned());
        let span = self.tracer.build_with_context(builder.with_kind(SpanKind::Server), &parent);
        span.is_recording().then(|| Span(Box::new(span)))
    }

    /// Exports the queued spans, within a deadline.
    pub(super) fn stop(&self) {
        if self.provider.shutdown().is_err() {
            tracing::warn!("the last spans are lost: the collector did not take them before the stop");
        }
    }
}

impl Span {
    pub(crate) fn end(self, request: &Request<'_>, ending: &Ending<'_>) {
        let Span(mut span) = self;
        span.set_attributes([
            KeyValue::new("rpc.system.name", "grpc"),
            KeyValue::new("rpc.method", request.path.trim_start_matches('/').to_owned()),
            KeyValue::new("rpc.response.status_code", canonical_name(ending.code)),
            KeyValue::new("dkv.request_bytes", request.received_bytes.cast_signed()),
            KeyValue::new("dkv.response_bytes", request.sent_bytes.cast_signed()),
        ]);
        if let Some(address) = request.origin.address {
            span.set_attribute(KeyValue::new("client.address", address.ip().to_canonical().to_string()));
            span.set_attribute(KeyValue::new("client.port", i64::from(address.port())));
        }
        if SERVER_ERRORS.contains(&ending.code) {
            span.set_status(Status::error(code_name(ending.code)));
        }
        span.end();
    }
}

/// The name of a code in gRPC's specification, such as `NOT_FOUND`.
fn canonical_name(code: Code) -> String {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).filter(|value| value.len() <= HEADER_BYTES_MAX)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}
