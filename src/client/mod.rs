//! The gRPC client of the commands and tools. It works with dkv and with etcd.

pub(crate) mod credentials;

use std::error::Error;
use std::time::Duration;

use http::uri::PathAndQuery;
use prost::Message;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{IntoRequest, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::api::messages::{SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse};
use crate::tls;

#[derive(clap::Args, Debug)]
pub(crate) struct Endpoints {
    /// Members to ask; the next one if one does not answer
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub(crate) endpoints: Vec<String>,
    #[command(flatten)]
    pub(crate) credentials: credentials::OfClient,
}

/// How long it may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a request may take: longer than a member waits before it says why it does not carry it out.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// One call over one connection.
pub(crate) async fn call<I, O>(
    channel: Channel,
    method: &'static str,
    request: impl IntoRequest<I>,
) -> Result<O, Status>
where
    I: Message + 'static,
    O: Message + Default + 'static,
{
    respond(channel, method, request).await.map(Response::into_inner)
}

/// The same, with what stands beside the answer.
pub(crate) async fn respond<I, O>(
    channel: Channel,
    method: &'static str,
    request: impl IntoRequest<I>,
) -> Result<Response<O>, Status>
where
    I: Message + 'static,
    O: Message + Default + 'static,
{
    let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
    client.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let codec: ProstCodec<I, O> = ProstCodec::default();
    client.unary(request.into_request(), PathAndQuery::from_static(method), codec).await
}

/// Has a member send a backup.
pub(crate) async fn stream(channel: Channel) -> Result<Streaming<SnapshotResponse>, Status> {
    let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
    client.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let codec: ProstCodec<SnapshotRequest, SnapshotResponse> = ProstCodec::default();
    let method = PathAndQuery::from_static("/etcdserverpb.Maintenance/Snapshot");
    client.server_streaming(Request::new(SnapshotRequest {}), method, codec).await.map(Response::into_inner)
}

impl Endpoints {
    /// These, without encryption.
    pub(crate) fn plain(endpoints: Vec<String>) -> Endpoints {
        Endpoints { endpoints, credentials: credentials::OfClient::default() }
    }

    /// One of them alone.
    pub(crate) fn only(&self, address: &str) -> Endpoints {
        Endpoints { endpoints: vec![address.to_owned()], credentials: self.credentials.clone() }
    }

    /// How the member at this address is reached: with TLS if the address says so, or if it says nothing and there are
    /// certificates to believe.
    pub(crate) fn endpoint(&self, address: &str) -> Result<Endpoint, String> {
        let config = self.credentials.config()?;
        let scheme = if config.is_some() { "https" } else { "http" };
        let url = if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") };
        let endpoint = Endpoint::from_shared(url)
            .map_err(|_| format!("{address:?} is no address such as 127.0.0.1:2379"))?;
        match config {
            _ if endpoint.uri().scheme_str() != Some("https") => Ok(endpoint),
            Some(config) => endpoint
                .tls_config(config)
                .map_err(|error| format!("--cacert, --cert and --key make no sense: {}", innermost(&error))),
            None => Err(format!("{address} needs --cacert, which says whose certificates to believe")),
        }
    }
}

/// What an error is about in the end.
fn innermost(mut error: &(dyn Error + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// The methods that change nothing, so that somebody else may be asked the same.
const READS: [&str; 4] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/HashKV",
];

/// How long a member may say nothing while there are others to ask.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a member says anything, whatever it is: one that is paused takes connections and requests, too.
async fn responds(channel: Channel) -> bool {
    let asked =
        call::<_, StatusResponse>(channel, "/etcdserverpb.Maintenance/Status", StatusRequest::default());
    timeout(RESPONSE_TIMEOUT, asked).await.is_ok()
}

/// What it means that a member says nothing.
pub(crate) const SILENT: &str = "it takes requests, and says nothing";

/// Members one after the other, without those that cannot be reached.
pub(crate) struct Reachable<'a> {
    members: &'a Endpoints,
    left: std::slice::Iter<'a, String>,
    /// Where nobody answers, and why.
    silent: Vec<String>,
}

impl<'a> Reachable<'a> {
    pub(crate) fn of(members: &'a Endpoints) -> Reachable<'a> {
        Reachable { members, left: members.endpoints.iter(), silent: Vec::new() }
    }

    /// The next one, and a connection with it. One that says nothing is left out while there are others to ask.
    ///
    /// # Errors
    /// There is none any more, or an address makes no sense.
    pub(crate) async fn next(&mut self) -> Result<(&'a String, Channel), String> {
        while let Some(address) = self.left.next() {
            let endpoint = self.members.endpoint(address)?.connect_timeout(CONNECT_TIMEOUT);
            // A handshake of TLS has no end of its own.
            match timeout(CONNECT_TIMEOUT, endpoint.connect()).await {
                Ok(Ok(channel)) if self.left.len() == 0 || responds(channel.clone()).await => {
                    return Ok((address, channel));
                }
                Ok(Ok(_)) | Err(_) => self.leave_out(address),
                Ok(Err(error)) => {
                    let reason = tls::explain(&error).map(|reason| format!(" ({reason})"));
                    self.silent.push(format!("{address}{}", reason.unwrap_or_default()));
                }
            }
        }
        Err(format!("nobody answers at {}", self.silent.join(", ")))
    }

    /// It was reached, and says nothing.
    pub(crate) fn leave_out(&mut self, address: &str) {
        self.silent.push(format!("{address} ({SILENT})"));
    }
}

/// Asks one member after the other until one answers. A change is not asked for again: it may have been made.
pub(crate) async fn ask<I, O>(
    members: &Endpoints,
    method: &'static str,
    request: impl IntoRequest<I>,
) -> Result<O, String>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    let (metadata, extensions, message) = request.into_request().into_parts();
    let mut reachable = Reachable::of(members);
    loop {
        let (address, channel) = reachable.next().await?;
        let request = Request::from_parts(metadata.clone(), extensions.clone(), message.clone());
        let told = |status: Status| match status.source() {
            None => status.message().to_owned(),
            Some(error) => format!("{}{}", innermost(error), members.credentials.hint()),
        };
        match timeout(TIMEOUT, call::<I, O>(channel, method, request)).await {
            Ok(answer) => return answer.map_err(told),
            Err(_) if READS.contains(&method) => reachable.leave_out(address),
            Err(_) => {
                let seconds = TIMEOUT.as_secs();
                return Err(format!(
                    "{address} has said nothing for {seconds} seconds: nobody knows whether this was done"
                ));
            }
        }
    }
}

/// All keys with a prefix: the first one, and the end.
pub(crate) fn prefix_range(prefix: &[u8]) -> (Vec<u8>, Vec<u8>) {
    // No key is empty, so all begin with nothing and are not before this one.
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
