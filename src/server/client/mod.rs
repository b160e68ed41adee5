//! The gRPC client of the commands, the tools and the links between clusters. It works with dkv and with etcd.
//!
//! A [`Connection`] leads to one member, and logs in if it has a user. [`call`], [`call_streaming`] and
//! [`call_bidirectional`] make one call to that member, and leave the timeout to the caller.
//!
//! Two policies choose among several members. [`submit`] sends one request to the first member that answers. It never
//! repeats a write that may have taken effect. [`Failover`] keeps a long-running command at one member until that
//! member fails, so its calls must be safe to repeat.
//!
//! A response that grows with the store is read in parts: as a [`Reply`], or as the [`Parts`] of a stream.

mod access;
mod connection;
mod credentials;
mod dialer;
mod encoded;
mod error;
mod failover;
mod login;
pub(crate) mod messages;
mod parts;
mod saved;
mod timeouts;
mod token;

use std::error::Error;
use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use prost::Message;
use prost::bytes::Bytes;
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt};
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{IntoRequest, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

pub(crate) use self::access::{
    LinkAccess, LinkTls, LinkTlsError, UserFile, UserFileError, cause, complete_url,
};
pub(crate) use self::connection::Connection;
pub(crate) use self::credentials::ClientTls;
pub(crate) use self::dialer::Dialer;
use self::encoded::{Encoded, decode, encode};
pub(crate) use self::error::{ClientError, EndpointError, Unreachable, lacks_port};
pub(crate) use self::failover::{Failover, NO_LEADER, requiring_leader};
pub(crate) use self::login::{Login, Secret};
pub(crate) use self::parts::{Part, Parts, Reply};
use self::timeouts::{CONNECT_TIMEOUT, TIMEOUT};
pub(crate) use self::timeouts::{command_timeout, request_timeout, set_command_timeout};
pub(crate) use self::token::{Token, is_denied, needs_login};
use crate::server::proto::{
    HealthCheckRequest, HealthCheckResponse, SnapshotRequest, SnapshotResponse, metadata, method,
};
use crate::server::tls::text::bare;

#[derive(clap::Args, Debug)]
pub(crate) struct Endpoints {
    /// Member addresses, tried in order until one answers [env: DKV_ENDPOINTS]
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub(crate) endpoints: Vec<String>,
    #[command(flatten)]
    pub(crate) credentials: ClientTls,
    #[command(flatten)]
    pub(crate) login: Login,
}

/// Makes one unary call.
pub(crate) async fn call<I, O>(
    connection: impl Into<Connection>,
    method: &'static str,
    request: impl IntoRequest<I>,
) -> Result<O, Status>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    decode(call_encoded(connection.into(), method, encode(request)).await?.into_inner())
}

/// Makes one unary call, and returns the response with its metadata.
pub(crate) async fn call_with_metadata<I, O>(
    connection: impl Into<Connection>,
    method: &'static str,
    request: impl IntoRequest<I>,
) -> Result<Response<O>, Status>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    let response = call_encoded(connection.into(), method, encode(request)).await?;
    let (metadata, message, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(message)?, extensions))
}

async fn call_encoded(
    connection: Connection,
    method: &'static str,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, Status> {
    let call = |mut client: Grpc<Channel>, request| async move {
        client.unary(request, PathAndQuery::from_static(method), Encoded).await
    };
    connection.send(request, call).await
}

/// Makes a call with one request and any number of responses.
pub(crate) async fn call_streaming<I, O>(
    connection: impl Into<Connection>,
    method: &'static str,
    request: Request<I>,
) -> Result<Streaming<O>, Status>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    let connection = connection.into();
    connection.refresh().await?;
    let call = |mut client: Grpc<Channel>, request| async move {
        client.server_streaming(request, PathAndQuery::from_static(method), ProstCodec::default()).await
    };
    connection.send(request, call).await.map(Response::into_inner)
}

/// As [`call_streaming`], but the requests of `rest` follow the first.
pub(crate) async fn call_continued<I, O, S>(
    connection: Connection,
    method: &'static str,
    first: Request<I>,
    rest: impl Fn() -> S,
) -> Result<Streaming<O>, Status>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
    S: Stream<Item = I> + Send + 'static,
{
    connection.refresh().await?;
    let call = |mut client: Grpc<Channel>, first: Request<I>| {
        let requests = first.map(|first| tokio_stream::once(first).chain(rest()));
        async move { client.streaming(requests, PathAndQuery::from_static(method), ProstCodec::default()).await }
    };
    connection.send(first, call).await.map(Response::into_inner)
}

/// Sends requests on one stream, and returns a response for each.
pub(crate) async fn call_each<I, O>(
    connection: Connection,
    method: &'static str,
    requests: Vec<I>,
) -> Result<Vec<O>, Status>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    let count = requests.len();
    let call = |mut client: Grpc<Channel>, requests: Request<Vec<I>>| async move {
        let path = PathAndQuery::from_static(method);
        let opened = client.streaming(requests.map(tokio_stream::iter), path, ProstCodec::default()).await?;
        // The stream is read to its end, because a server closes a connection with many resets.
        opened.into_inner().take(count + 1).collect::<Result<Vec<O>, Status>>().await
    };
    let responses = connection.send(Request::new(requests), call).await?;
    if responses.len() == count {
        Ok(responses)
    } else {
        Err(Status::unavailable("the stream has ended early"))
    }
}

/// Opens a bidirectional stream, without a login. etcd accepts the stream only with its first response, so `requests`
/// must not wait for this call.
pub(crate) async fn call_bidirectional<I, O>(
    channel: Channel,
    method: &'static str,
    requests: impl Stream<Item = I> + Send + 'static,
) -> Result<Streaming<O>, Status>
where
    I: Message + 'static,
    O: Message + Default + 'static,
{
    let mut client = Connection::from(channel).ready().await?;
    let call =
        client.streaming(Request::new(requests), PathAndQuery::from_static(method), ProstCodec::default());
    call.await.map(Response::into_inner)
}

/// Starts streaming a backup from a member.
pub(crate) async fn stream(connection: impl Into<Connection>) -> Result<Streaming<SnapshotResponse>, Status> {
    let mut request = Request::new(SnapshotRequest {});
    request.metadata_mut().insert(metadata::SNAPSHOT_FORMAT, MetadataValue::from_static("dkv"));
    call_streaming(connection.into(), method::maintenance::SNAPSHOT, request).await
}

impl Endpoints {
    /// Endpoints without TLS and without a user.
    pub(crate) fn plain(endpoints: Vec<String>) -> Endpoints {
        Endpoints { endpoints, credentials: ClientTls::default(), login: Login::default() }
    }

    /// One address, with the same TLS flags and user.
    pub(crate) fn only(&self, address: &str) -> Endpoints {
        Endpoints {
            endpoints: vec![address.to_owned()],
            credentials: self.credentials.clone(),
            login: self.login.clone(),
        }
    }

    /// The error for a failed call: the member's answer, or a failure of the connection.
    pub(crate) fn failed(&self, source: Status) -> ClientError {
        match source.source() {
            None => ClientError::Rejected(source),
            Some(_) => ClientError::Transport {
                source,
                tls_hint: self.credentials.closing_hint(),
                may_be_wrong_port: true,
            },
        }
    }

    /// The connection settings for `address`. An address without a scheme uses TLS if `--cacert` is set.
    pub(crate) fn endpoint(&self, address: &str) -> Result<Dialer, EndpointError> {
        // A list may have spaces after its commas.
        let address = bare(address);
        let config = self.credentials.config()?;
        let scheme = if config.is_some() { "https" } else { "http" };
        let url = if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") };
        match Dialer::new(&url, config) {
            Err(EndpointError::InvalidAddress(_)) => Err(EndpointError::InvalidAddress(address.to_owned())),
            dialer => dialer,
        }
    }
}

/// The read-only methods, which are safe to retry at another member.
const READS: [&str; 18] = [
    method::auth::AUTH_STATUS,
    method::auth::USER_GET,
    method::auth::USER_LIST,
    method::auth::ROLE_GET,
    method::auth::ROLE_LIST,
    method::geo::STAMPS,
    method::geo::STATUS,
    method::diagnostics::PROBLEMS,
    method::settings::LIST,
    method::limits::LIST_QUOTAS,
    method::limits::LIST_RATES,
    method::shards::LIST,
    method::kv::RANGE,
    method::lease::LEASE_TIME_TO_LIVE,
    method::lease::LEASE_LEASES,
    method::cluster::MEMBER_LIST,
    method::maintenance::STATUS,
    method::maintenance::HASH_KV,
];

/// How long a member has to answer a probe before the next member is tried.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks that a member answers at all, and has finished its start. Connecting does not show this: the kernel accepts
/// connections for a process that is paused, or has been killed a moment ago.
async fn probe(members: &Endpoints, channel: Channel, limit: Duration) -> Result<(), Unreachable> {
    // This call needs no login, so it leaves no denial in the audit log.
    let check = call::<_, HealthCheckResponse>(channel, method::health::CHECK, HealthCheckRequest::default());
    let answer = timeout(limit, check).await.map_err(|_| Unreachable::Timeout)?;
    match answer.map_err(|status| members.failed(status)) {
        Err(ClientError::Transport { tls_hint, .. }) => Err(Unreachable::Closed { tls_hint }),
        Err(ClientError::Rejected(status)) if status.code() == tonic::Code::Unavailable => {
            Err(Unreachable::Starting(status))
        }
        _ => Ok(()),
    }
}

/// Connects to the endpoints in order, and skips the unreachable ones.
pub(crate) struct Reachable<'a> {
    members: &'a Endpoints,
    remaining: std::slice::Iter<'a, String>,
    /// The addresses that were skipped, and why.
    skipped: Vec<(String, Unreachable)>,
    started: Instant,
}

impl<'a> Reachable<'a> {
    pub(crate) fn of(members: &'a Endpoints) -> Reachable<'a> {
        Reachable {
            members,
            remaining: members.endpoints.iter(),
            skipped: Vec::new(),
            started: Instant::now(),
        }
    }

    /// What is left of `--command-timeout`, which covers all endpoints together.
    fn time_left(&self) -> Option<Duration> {
        command_timeout().map(|limit| limit.saturating_sub(self.started.elapsed()))
    }

    /// Shortens a wait for one member, so that the remaining ones get their turn.
    fn share(&self, usual: Duration) -> Duration {
        let members = u32::try_from(self.remaining.len() + 1).unwrap_or(u32::MAX);
        self.time_left().map_or(usual, |left| usual.min(left / members))
    }

    /// Connects to the next member. Each member but the last must answer a probe first.
    ///
    /// # Errors
    /// No endpoint is left, or an endpoint is invalid.
    pub(crate) async fn next(&mut self) -> Result<(&'a String, Connection), ClientError> {
        while let Some(address) = self.remaining.next() {
            let endpoint = self.members.endpoint(address)?.connect_timeout(CONNECT_TIMEOUT);
            match self.connect(endpoint).await {
                Ok(channel) => return Ok((address, self.members.login.over(address, channel))),
                Err(reason) => self.skipped.push((address.clone(), reason)),
            }
        }
        Err(ClientError::Unreachable(std::mem::take(&mut self.skipped)))
    }

    async fn connect(&self, endpoint: Dialer) -> Result<Channel, Unreachable> {
        // `connect_timeout` does not cover the TLS handshake.
        let connected = timeout(self.share(CONNECT_TIMEOUT), endpoint.connect()).await;
        let channel = connected.map_err(|_| Unreachable::Timeout)??;
        if self.remaining.len() > 0 {
            probe(self.members, channel.clone(), self.share(RESPONSE_TIMEOUT)).await?;
        }
        Ok(channel)
    }

    /// Records that a member timed out.
    pub(crate) fn skip(&mut self, address: &str) {
        self.skipped.push((address.to_owned(), Unreachable::Timeout));
    }
}

/// Sends a request to the first member that answers. A write that times out is not retried.
pub(crate) async fn submit<I, O>(
    members: &Endpoints,
    method: &'static str,
    request: impl IntoRequest<I>,
) -> Result<O, ClientError>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    decode(submit_encoded(members, method, encode(request)).await?).map_err(ClientError::Rejected)
}

async fn submit_encoded(
    members: &Endpoints,
    method: &'static str,
    request: Request<Bytes>,
) -> Result<Bytes, ClientError> {
    let call = |connection, request| call_encoded(connection, method, request);
    submit_with(members, method, request, call).await.map(Response::into_inner)
}

/// Chooses the member for `call`, and limits its time.
async fn submit_with<T, F: Future<Output = Result<T, Status>>>(
    members: &Endpoints,
    method: &'static str,
    request: Request<Bytes>,
    call: impl Fn(Connection, Request<Bytes>) -> F,
) -> Result<T, ClientError> {
    let (metadata, extensions, message) = request.into_parts();
    let mut reachable = Reachable::of(members);
    loop {
        let (address, channel) = reachable.next().await?;
        // A write has not been sent while the login lasts, so the next member may still get it.
        let Ok(login) = timeout(reachable.time_left().unwrap_or(TIMEOUT), channel.log_in()).await else {
            reachable.skip(address);
            continue;
        };
        login.map_err(|status| members.failed(status))?;
        let request = Request::from_parts(metadata.clone(), extensions.clone(), message.clone());
        match timeout(reachable.time_left().unwrap_or(TIMEOUT), call(channel, request)).await {
            Ok(answer) => return answer.map_err(|status| members.failed(status)),
            Err(_) if READS.contains(&method) => reachable.skip(address),
            Err(_) => return Err(ClientError::OutcomeUnknown { address: address.clone() }),
        }
    }
}

/// The start and the end of the range of all keys with a prefix.
pub(crate) fn prefix_range(prefix: &[u8]) -> (Vec<u8>, Vec<u8>) {
    // Keys are never empty, so the empty prefix starts at the smallest key.
    let first = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
    (first, prefix_end(prefix))
}

/// The end of the range of all keys with a prefix.
pub(crate) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let kept = prefix.iter().rposition(|byte| *byte < u8::MAX);
    kept.map_or(vec![0], |last| {
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        end
    })
}

#[cfg(test)]
mod tests {
    use super::prefix_end;

    #[test]
    fn a_prefix_ends_before_the_next_one() {
        assert_eq!(prefix_end(b"ab"), b"ac");
        assert_eq!(prefix_end(b"a\xff\xff"), b"b");
        assert_eq!(prefix_end(b"\xff"), b"\0", "everything from there on");
    }
}
