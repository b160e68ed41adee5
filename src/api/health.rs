//! gRPC's health service, and the `hasleader` metadata with which a client avoids a member that has no leader.
//!
//! As in etcd, a member is `SERVING` whether or not it has a leader, so the service can be a liveness probe.

use std::future::pending;

use http::{HeaderMap, Response};
use tonic::Status;
use tonic::body::Body;

use super::grpc::RequestBody;
use super::messages::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use super::stream::Writer;
use super::{errors, grpc};

/// The status that `Watch` reports for an unknown service.
const SERVICE_UNKNOWN: i32 = 3;

/// Whether the client wants an error at once from a member without a leader.
pub(super) fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

/// Refuses a call for lack of a leader.
pub(super) async fn refuse(request: RequestBody) -> Response<Body> {
    grpc::drain(request).await;
    errors::no_leader().into_http()
}

/// Answers `Check`. The only service is the server as a whole, which has the empty name.
pub(super) async fn check(request: HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service"));
    }
    Ok(HealthCheckResponse { status: ServingStatus::Serving.into() })
}

/// Answers `Watch`. The status never changes, so the stream has one message and stays open until the member stops.
pub(super) async fn watch(request: HealthCheckRequest, writer: Writer) -> Result<(), Status> {
    writer.send(&check(request).await.unwrap_or(HealthCheckResponse { status: SERVICE_UNKNOWN })).await?;
    pending().await
}
