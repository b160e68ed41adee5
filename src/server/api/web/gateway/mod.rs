//! etcd's JSON gateway under `/v3` and `/v3beta`.
//!
//! The gateway turns a request into a gRPC request and passes it to [`Router::call`](crate::server::api::router::Router::call), with the share of its
//! connection. Limits, authentication and metrics therefore apply as they do to gRPC.
//!
//! | module | job |
//! |---|---|
//! | [`access`] | refuse foreign web pages and unknown host names |
//! | [`routes`] | map a path to a method |
//! | [`requests`] | split a body into JSON objects, and encode them |
//! | [`responses`], [`printer`] | turn replies and errors into JSON, piece by piece |
//! | [`lines`] | send each response of a stream as one HTTP chunk |
//!
//! Left out: streams over WebSocket.

mod access;
mod lines;
mod printer;
mod requests;
mod responses;
mod routes;

use std::sync::Arc;

use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use prost::bytes::Bytes;
use tonic::Status;
use tonic::body::Body;

pub(crate) use self::access::Access;
use self::requests::Requests;
use self::routes::Route;
use super::Web;
use crate::server::api::grpc::{self, RequestBody, is_grpc};

/// Marks an HTTP header as gRPC metadata, in both directions.
const METADATA_PREFIX: &str = "grpc-metadata-";

impl Web {
    /// Answers a request to a client port, unless its origin or its host name is not allowed.
    pub(crate) async fn answer(&self, request: Request<RequestBody>) -> Response<Body> {
        let cors = self.access.cors_headers(request.headers());
        let mut response = if let Some(response) = self.access.intercept(&request) {
            grpc::drain(request.into_body()).await;
            response
        } else if is_grpc(&request) {
            Box::pin(self.router.call(request)).await
        } else if let Some(path) = routes::unversioned(request.uri().path()) {
            let route = self.gateway_route(request.method(), path);
            self.transcode(route, request).await.unwrap_or_else(|status| responses::error(&status))
        } else {
            grpc::throttle::pay_for_page(&self.router.member, &request.body().share.remote);
            self.page(&request).await
        };
        response.headers_mut().extend(cors);
        response
    }

    fn gateway_route(&self, method: &Method, path: &str) -> Result<&'static Route, Status> {
        if self.access.is_gateway_disabled {
            return Err(Status::not_found("the JSON gateway is off: start dkv with --enable-grpc-gateway"));
        }
        let route = routes::find(path).ok_or_else(|| Status::not_found("Not Found"))?;
        if method == Method::POST { Ok(route) } else { Err(Status::unimplemented("Method Not Allowed")) }
    }

    async fn transcode(
        &self,
        route: Result<&Route, Status>,
        request: Request<RequestBody>,
    ) -> Result<Response<Body>, Status> {
        let share = grpc::share(&request);
        let (mut head, body) = request.into_parts();
        let Route { uri, method } = match route {
            Ok(route) => route,
            Err(status) => {
                grpc::drain(body).await;
                return Err(status);
            }
        };
        let requests = Requests::new(Arc::clone(&self.router.intake), share, method.input(), body);
        let (body, failure) = requests.into_body(method.is_client_streaming()).await?;
        head.uri = uri.clone();
        to_metadata(&mut head.headers);
        let response = Box::pin(self.router.call(Request::from_parts(head, body))).await;
        Ok(responses::to_json(response, method, failure, &self.router.intake.budget).await)
    }
}

/// `Authorization` and `Grpc-Timeout` need no prefix, because they have the same names in gRPC.
fn to_metadata(headers: &mut HeaderMap) {
    let metadata = headers.iter().filter_map(|(name, value)| {
        Some((HeaderName::try_from(name.as_str().strip_prefix(METADATA_PREFIX)?).ok()?, value.clone()))
    });
    headers.extend(metadata.collect::<HeaderMap>());
    headers.remove(CONTENT_LENGTH);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
}

/// Transcoded bytes that keep the memory charge of their source until they are dropped.
fn charged(bytes: Vec<u8>, charge: impl Send + 'static) -> Bytes {
    struct Charged<T>(Vec<u8>, T);
    impl<T> AsRef<[u8]> for Charged<T> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Charged(bytes, charge))
}
