//! gRPC's health service.
//!
//! As in etcd, a member is `SERVING` whether or not it has a leader, so the service can be a liveness probe.

use std::future::pending;

use tonic::Status;

use super::grpc::stream::Writer;
use crate::server::proto::{HealthCheckRequest, HealthCheckResponse, ServingStatus};

/// The status that `Watch` reports for an unknown service.
const SERVICE_UNKNOWN: i32 = 3;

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
