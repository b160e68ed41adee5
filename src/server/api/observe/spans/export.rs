//! Sends ended spans to the collector over OTLP/gRPC. A call only adds its span to a queue, and never waits.
//!
//! The SDK's batch processor is not used, because its thread has no supervisor and it does not tell its owner how many
//! spans it drops.

use std::error::Error;
use std::sync::atomic::Ordering;
use std::sync::mpsc as blocking;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{io, iter};

use http::uri::PathAndQuery;
use opentelemetry::Context;
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{Span, SpanData, SpanProcessor};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::server::node::metrics::DROPPED_SPANS;
use crate::server::node::runtime;
use crate::server::outside::Boundary;
use crate::server::threads;

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// A span takes less than 4 KiB, so the queue takes less than 16 MiB.
const QUEUE_SPANS: usize = 4096;
const BATCH_SPANS: usize = 512;

/// How long spans gather after a batch that was not full.
const BATCH_PAUSE: Duration = Duration::from_millis(50);

const ATTEMPTS: usize = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// How long a stopping member waits for the collector.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The spans that wait for the exporting thread.
#[derive(Debug)]
pub(super) struct Queue {
    spans: mpsc::Sender<SpanData>,
    stop: watch::Sender<()>,
    /// Receives a message when the queue has been emptied after the stop.
    emptied: Mutex<blocking::Receiver<()>>,
}

impl Queue {
    pub(super) fn start(endpoint: Endpoint, resource: &Resource) -> io::Result<Queue> {
        let (spans, queued) = mpsc::channel(QUEUE_SPANS);
        let (stop, mut stopped) = watch::channel(());
        let (report, emptied) = blocking::sync_channel(1);
        let exporter = Exporter { endpoint, channel: None, resource: resource.into(), last_warning: None };
        let export = exporter.run(queued, stopped.clone());
        let deadline = async move {
            stopped.changed().await.ok();
            sleep(STOP_TIMEOUT).await;
        };
        let work = async move {
            tokio::select! {
                () = export => report.send(()).unwrap_or_default(),
                () = deadline => {}
            }
        };
        let runtime = runtime::new()?;
        threads::spawn("traces", move || runtime::run(runtime, work))?;
        Ok(Queue { spans, stop, emptied: Mutex::new(emptied) })
    }
}

impl SpanProcessor for Queue {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if self.spans.try_send(span).is_err() {
            DROPPED_SPANS.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Err(OTelSdkError::InternalFailure("only a shutdown waits for the queue".to_owned()))
    }

    fn shutdown_with_timeout(&self, limit: Duration) -> OTelSdkResult {
        let limit = limit.min(STOP_TIMEOUT);
        self.stop.send_replace(());
        let emptied = self.emptied.lock().unwrap_or_else(PoisonError::into_inner);
        emptied.recv_timeout(limit).map_err(|_| OTelSdkError::Timeout(limit))
    }
}

struct Exporter {
    endpoint: Endpoint,
    /// The connection of the latest attempt, if that succeeded. One that failed may be dead without a reset.
    channel: Option<(Boundary, Channel)>,
    resource: ResourceAttributesWithSchema,
    last_warning: Option<Instant>,
}

impl Exporter {
    /// Exports until the queue is empty after the stop.
    async fn run(mut self, mut queue: mpsc::Receiver<SpanData>, mut stopped: watch::Receiver<()>) {
        while !(queue.is_closed() && queue.is_empty()) {
            if queue.capacity() == 0 {
                self.warn("the queue is full: lower the sampling rate, or use a faster collector");
            }
            let mut batch = Vec::new();
            tokio::select! {
                _ = queue.recv_many(&mut batch, BATCH_SPANS) => {}
                _ = stopped.changed(), if !queue.is_closed() => queue.close(),
            }
            if batch.is_empty() {
                continue;
            }
            let is_full = batch.len() == BATCH_SPANS;
            self.export(batch).await;
            if !is_full {
                sleep(BATCH_PAUSE).await;
            }
        }
    }

    /// Exports a batch, or counts it as dropped.
    async fn export(&mut self, batch: Vec<SpanData>) {
        let count = batch.len() as u64;
        let resource_spans = group_spans_by_resource_and_scope(batch, &self.resource);
        match self.send(&ExportTraceServiceRequest { resource_spans }).await {
            Ok(response) => {
                if let Some(partial) = response.partial_success.filter(|it| it.rejected_spans > 0) {
                    self.warn(&format!("the collector rejects some: {}", partial.error_message));
                    DROPPED_SPANS
                        .fetch_add(count.min(partial.rejected_spans.unsigned_abs()), Ordering::Relaxed);
                }
            }
            Err(status) => {
                let cause = format!("{:?}: {}", status.code(), status.message());
                self.warn(&format!("the collector at --distributed-tracing-address fails: {cause}"));
                DROPPED_SPANS.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    /// Tries again while the collector is unavailable. After any other failure it may have the spans already.
    async fn send(
        &mut self,
        request: &ExportTraceServiceRequest,
    ) -> Result<ExportTraceServiceResponse, Status> {
        for _ in 1..ATTEMPTS {
            match self.attempt(request).await {
                Err(status) if status.code() == Code::Unavailable => sleep(RETRY_PAUSE).await,
                outcome => return outcome,
            }
        }
        self.attempt(request).await
    }

    async fn attempt(
        &mut self,
        request: &ExportTraceServiceRequest,
    ) -> Result<ExportTraceServiceResponse, Status> {
        let (boundary, channel) = self.channel.take().unzip();
        let boundary = boundary.unwrap_or_else(|| Boundary::new("the collector"));
        let endpoint = self.endpoint.clone().executor(boundary.clone());
        let call = boundary.call(async {
            let channel = match channel {
                Some(channel) => channel,
                None => endpoint.connect().await.map_err(|error| unavailable(&error))?,
            };
            let mut client = Grpc::new(channel.clone());
            client.ready().await.map_err(|error| unavailable(&error))?;
            let path = PathAndQuery::from_static(EXPORT);
            let response = client.unary(Request::new(request.clone()), path, ProstCodec::default()).await?;
            Ok::<_, Status>((channel, response.into_inner()))
        });
        let silent = |_| Status::deadline_exceeded("it does not answer");
        let outcome = timeout(ATTEMPT_TIMEOUT, call).await.map_err(silent)?;
        // The collector may have the spans, so this code must not cause another attempt.
        let (channel, response) = outcome.map_err(|panic| Status::internal(panic.to_string()))??;
        self.channel = Some((boundary, channel));
        Ok(response)
    }

    fn warn(&mut self, reason: &str) {
        if self.last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            self.last_warning = Some(Instant::now());
            // The collector writes a part of the reason, so it is cut.
            tracing::warn!("dropping spans: {reason:.500}");
        }
    }
}

/// Only the innermost error of a connection names the cause.
fn unavailable(error: &dyn Error) -> Status {
    let cause = iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    Status::unavailable(cause.to_string())
}
