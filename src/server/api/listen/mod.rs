//! The client ports of a member. gRPC and HTTP share a port.
//!
//! | file | job |
//! |---|---|
//! | `sockets`, `connections`, `descriptors` | accept connections, up to a limit |
//! | `workers` | the threads that serve connections |
//! | `http1`, `http2` | serve one connection, within the limits of its protocol |
//! | `authority`, `cork` | repair the headers of some clients; read and write in turns |
//! | `starting` | answers while the start of the member takes long |
//! | `log` | the request log |
//! | `floor` | the same stack without a store, for benchmarks |

mod authority;
pub(super) mod connections;
mod cork;
mod descriptors;
pub(crate) mod floor;
mod http1;
mod http2;
mod log;
pub(super) mod sockets;
pub(super) mod starting;
pub(super) mod workers;

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, Version};
use tonic::body::Body;

use self::descriptors::Limits;
use super::grpc::{RequestBody, is_grpc};
use super::options::Options;
use super::router::Router;
use super::web::Web;
use super::{backstop, verdict};
use crate::server::node::client::Client;

/// How long a connection may take for its TLS handshake, for its first bytes, and then for HTTP/2's preface or the header
/// of its first request in HTTP/1.
const BEGINNING_TIMEOUT: Duration = Duration::from_secs(10);

/// The limit on the headers of a request.
const HEADER_BYTES_MAX: usize = 16 << 10;

/// The future of a response.
type Answer = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// What a connection may be used for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    All,
    Grpc,
    Http,
    /// Metrics, health checks and the status page.
    Watching,
    /// Every request gets the error that the port requires TLS.
    Nothing,
}

/// The etcd API of one member.
pub struct Api {
    pub(super) router: Arc<Router>,
    pub(super) options: Options,
    web: Web,
    connections: Limits,
}

impl Api {
    /// The API of the server that `client` leads to, in the cluster with this id.
    pub(crate) fn with_options(client: Client, cluster: u64, options: Options) -> Api {
        let router = Arc::new(Router::new(client, cluster, options.clone()));
        verdict::contribute(&router);
        let web = Web::new(Arc::clone(&router), &options);
        let connections = Limits::of_process(options.worker_descriptors);
        Api { router, options, web, connections }
    }

    /// Starts the thread that keeps the member within its memory limit. It ends with the API.
    pub(crate) fn start_backstop(&self) -> std::io::Result<()> {
        backstop::start(&self.router)
    }

    /// Takes the scheduled backups, if the member has any.
    pub(crate) fn start_backups(&self, workers: &workers::Workers) {
        if let Some(backups) = self.router.backups.clone() {
            let router = Arc::clone(&self.router);
            workers.spawn(Box::pin(async move {
                router.maintenance.run_schedule(backups, &router.intake.budget).await
            }));
        }
    }

    /// Stops accepting connections and waits for the requests in progress. Clients then use other members.
    pub async fn close(&self) {
        self.router.member.closing.send_replace(true);
        self.connections.all_closed().await;
        self.router.locks.unsettled.closed().await;
    }

    fn answer(self: Arc<Self>, request: Request<RequestBody>) -> Answer {
        let entry = log::Entry::begin(&request);
        // The two futures have their own boxes, so that a call does not pay for the larger one.
        if request.version() == Version::HTTP_2 && is_grpc(&request) {
            Box::pin(async move { Ok(log::end(entry, self.router.call(request).await)) })
        } else {
            Box::pin(async move { Ok(log::end(entry, self.web.answer(request).await)) })
        }
    }
}
