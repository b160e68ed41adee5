//! The HTTP endpoints for probes and monitoring. The [status page](crate::server::api::web::page) serves all other paths.
//!
//! | path | response |
//! |---|---|
//! | `/livez` | 200 if the member works, with or without a leader; otherwise restart it |
//! | `/readyz` | 200 if the member is a voter and a linearizable read succeeds within a second |
//! | `/health` | JSON; 200 if there is no alarm or stall and a linearizable read succeeds within a second |
//! | `/metrics` | Prometheus [metrics](crate::server::api::web::metrics) |
//! | `/version` | the etcd API version |
//! | `/v3/…` | the JSON [gateway] |
//! | all others | the [status page](page) |

mod gateway;
mod metrics;
pub mod page;
mod probes;
pub(crate) mod response;

use std::sync::Arc;

use http::header::ALLOW;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use serde::Serialize;
use tonic::body::Body;

use self::metrics::probes::Probes;
use self::page::events::Viewers;
use self::response::{TEXT, json, text};
use super::options::Options;
use super::router::Router;
use crate::server::node::integrity::Checks;
use crate::server::proto::EtcdVersion;

/// The body of `/version`.
#[derive(Serialize)]
struct Version {
    etcdserver: String,
    etcdcluster: String,
    storage: String,
}

impl Version {
    fn of(version: EtcdVersion) -> Version {
        let storage = version.without_patch().to_string();
        Version { etcdserver: version.to_string(), etcdcluster: storage.clone(), storage }
    }
}

pub(crate) struct Web {
    router: Arc<Router>,
    access: gateway::Access,
    viewers: Viewers,
    probes: Arc<Probes>,
    checks: Checks,
}

impl Web {
    pub(crate) fn new(router: Arc<Router>, options: &Options) -> Web {
        router.member.client.metrics().activity.recent.start(options.cluster_name.clone());
        page::sampler::start(&router);
        Web {
            router,
            access: gateway::Access::of(options),
            viewers: Viewers::default(),
            probes: Arc::default(),
            checks: options.checks,
        }
    }

    /// Serves the paths for monitoring, which are all that a metrics port has.
    pub(crate) async fn page<B>(&self, request: &Request<B>) -> Response<Body> {
        if request.method() != Method::GET && request.method() != Method::HEAD {
            let mut refused =
                text(StatusCode::METHOD_NOT_ALLOWED, TEXT, "method not allowed: use GET or HEAD\n");
            refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return refused;
        }
        let query = request.uri().query().unwrap_or_default();
        match request.uri().path() {
            "/health" => self.health(query).await,
            "/metrics" => {
                text(StatusCode::OK, crate::server::api::web::metrics::CONTENT_TYPE, self.metrics().await)
            }
            "/version" => json(StatusCode::OK, &Version::of(self.router.maintenance.etcd_version)),
            path => match probes::checks(path) {
                Some(checks) => {
                    self.probe(if path.starts_with("/livez") { "livez" } else { "readyz" }, &checks, query)
                        .await
                }
                None => self.browse(path).await,
            },
        }
    }
}
