//! gRPC's health service, and the `hasleader` metadata with which a client avoids a member that has no leader.
//!
//! As in etcd, a member is `SERVING` whether or not it has a leader, so the service can be a liveness probe.

use std::time::Duration;

use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::messages::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use super::{Api, errors};

/// The status that `Watch` reports for an unknown service.
const SERVICE_UNKNOWN: i32 = 3;

/// How long a refusal waits for the rest of its request.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// Whether the client wants an error at once from a member without a leader.
pub(super) fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

/// Refuses a call for lack of a leader.
pub(super) async fn refuse(mut request: Incoming) -> Response<Body> {
    // A response before the end of the request resets the stream, and many resets close the connection.
    let drain = async { while let Some(Ok(_)) = request.frame().await {} };
    _ = timeout(DRAIN_TIMEOUT, drain).await;
    errors::no_leader().into_http()
}

/// Answers `Check`. The only service is the server as a whole, which has the empty name.
pub(super) async fn check(request: HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service"));
    }
    Ok(HealthCheckResponse { status: ServingStatus::Serving.into() })
}

impl Api {
    /// Answers `Watch`. The status never changes, so the stream has one message and stays open until the member stops.
    pub(super) async fn watch_health(&self, request: Request<Incoming>) -> Response<Body> {
        let first = |request| async {
            Ok(check(request).await.unwrap_or(HealthCheckResponse { status: SERVICE_UNKNOWN }))
        };
        let response = self.intake.unary(request, first).await;
        if response.headers().contains_key(Status::GRPC_STATUS) {
            return response;
        }
        let mut closing = self.closing.subscribe();
        let stopped = async move {
            drop(closing.wait_for(|closes| *closes).await);
            let mut trailers = HeaderMap::new();
            Some(
                Status::unavailable("etcdserver: server stopped")
                    .add_header(&mut trailers)
                    .map(|()| trailers),
            )
        };
        // Mapping the frames hides the length of the message, which would otherwise be sent as that of the stream.
        response.map(|body| Body::new(body.with_trailers(stopped).map_frame(|frame| frame)))
    }
}
