//! Uses the server and status page of `dkv::api` as of release 0.1.0. Frozen: see `mod.rs`.

use std::sync::Arc;

use dkv::api::{Api, LEAST_REVISION, Port, read_refusal, serve};
use dkv::api::page::{PAGE, Reporter, file, files};
use dkv::api::page::events::{Place, Source, Viewers};
use dkv::node::client::Client;
use dkv::tls::Credentials;
use tokio::net::TcpListener;

use super::has;

// api::Api
fn api_traits(this: Api) -> impl Send + Sync { this }
fn api_new(client: Client, cluster: u64) -> Api { Api::new(client, cluster) }
fn api_close(this: &Api) -> impl Future<Output = ()> + Send { Api::close(this) }
fn api_with_credentials(this: Api, credentials: Option<Arc<Credentials>>) -> Api {
    Api::with_credentials(this, credentials)
}

// api::LEAST_REVISION
const _: &str = LEAST_REVISION;

// api::Port
fn port_literal(credentials: Option<Arc<Credentials>>, is_for_watching: bool) -> Port {
    Port { credentials, is_for_watching }
}
fn port_traits(this: Port) -> impl Clone + Default + Send + Sync { this }

// api::read_refusal
fn call_read_refusal(error: &str) -> Option<(u64, &str)> { read_refusal(error) }

// api::serve
fn call_serve(listener: TcpListener, port: Port, api: Arc<Api>) -> impl Future<Output = ()> + Send {
    serve(listener, port, api)
}

// api::page::PAGE
const _: &str = PAGE;

// api::page::Reporter
fn reporter_traits(this: Reporter) -> impl Clone + Send + Sync { this }

// api::page::file
fn call_file(content_type: &'static str, content: impl Into<String>) -> http::Response<tonic::body::Body> {
    file(content_type, content)
}

// api::page::files
fn call_files(path: &str) -> Option<http::Response<tonic::body::Body>> { files(path) }

// api::page::events::Place
fn place_literal(name: String, source: Source) -> Place { Place { name, source } }
fn place_traits(this: Place) -> impl Send + Sync { this }

// api::page::events::Source
fn source_match(this: Source) {
    match this {
        Source::Here(a) => has::<Reporter>(a),
        Source::There { urls, credentials } => has::<(Box<dyn Fn() -> Vec<String> + Send + Sync>,
            Option<Arc<Credentials>>)>((urls, credentials)),
    }
}
fn source_traits(this: Source) -> impl Send + Sync { this }

// api::page::events::Viewers
fn viewers_traits(this: Viewers) -> impl Default + Send + Sync { this }
fn viewers_tell(this: &Viewers, members: Vec<Place>) -> http::Response<tonic::body::Body> {
    Viewers::tell(this, members)
}
