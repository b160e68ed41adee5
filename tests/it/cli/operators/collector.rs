//! An OpenTelemetry collector on loopback. It keeps the spans that it accepts.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, Span};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::kit::eventually;

#[derive(Default)]
struct State {
    accepted: Vec<ResourceSpans>,
    /// The answers to the next requests, whose spans are not kept: a number of rejected spans, or a failure.
    refusals: Vec<Result<i64, Status>>,
}

impl State {
    fn export(&mut self, request: ExportTraceServiceRequest) -> Result<ExportTraceServiceResponse, Status> {
        let Some(refusal) = self.refusals.pop() else {
            self.accepted.extend(request.resource_spans);
            return Ok(ExportTraceServiceResponse::default());
        };
        let partial = ExportTracePartialSuccess { rejected_spans: refusal?, error_message: "too old".into() };
        Ok(ExportTraceServiceResponse { partial_success: Some(partial) })
    }
}

/// Dropping it closes its port.
pub(super) struct Collector {
    state: Arc<Mutex<State>>,
    _stop: oneshot::Sender<()>,
}

impl Collector {
    pub(super) fn start(address: &str) -> Collector {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("it starts");
        let listener = runtime.block_on(TcpListener::bind(address)).expect("the port is free");
        let state = Arc::default();
        runtime.spawn(accept(listener, Arc::clone(&state)));
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped));
        Collector { state, _stop: stop }
    }

    pub(super) fn refuse_once(&self, refusal: Result<i64, Status>) {
        self.state.lock().expect("no holder panics").refusals.push(refusal);
    }

    fn accepted(&self) -> Vec<ResourceSpans> {
        self.state.lock().expect("no holder panics").accepted.clone()
    }

    pub(super) fn spans(&self) -> Vec<Span> {
        self.accepted().into_iter().flat_map(|it| it.scope_spans).flat_map(|it| it.spans).collect()
    }

    /// Waits for a span of the trace whose id repeats this byte.
    #[track_caller]
    pub(super) fn await_span(&self, trace: u8) -> Span {
        eventually("a span", || self.spans().into_iter().find(|span| span.trace_id == [trace; 16]))
    }

    /// The attributes of the first sender.
    pub(super) fn resource(&self) -> BTreeMap<String, String> {
        attributes(&self.accepted()[0].resource.as_ref().expect("spans have a resource").attributes)
    }
}

pub(super) fn attributes(list: &[KeyValue]) -> BTreeMap<String, String> {
    let text = |attribute: &KeyValue| match attribute.value.clone().and_then(|it| it.value) {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        other => panic!("unexpected {other:?}"),
    };
    list.iter().map(|attribute| (attribute.key.clone(), text(attribute))).collect()
}

async fn accept(listener: TcpListener, state: Arc<Mutex<State>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let state = Arc::clone(&state);
        let service = hyper::service::service_fn(move |request| answer(request, Arc::clone(&state)));
        let server = Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(stream), service).into_owned());
    }
}

async fn answer(
    request: http::Request<Incoming>,
    state: Arc<Mutex<State>>,
) -> Result<http::Response<tonic::body::Body>, Infallible> {
    assert_eq!(request.uri().path(), "/opentelemetry.proto.collector.trace.v1.TraceService/Export");
    let export = tower::service_fn(move |request: Request<ExportTraceServiceRequest>| {
        std::future::ready(
            state.lock().expect("no holder panics").export(request.into_inner()).map(Response::new),
        )
    });
    Ok(Grpc::new(ProstCodec::default()).unary(export, request).await)
}
