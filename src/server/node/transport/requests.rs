//! The RPCs between members. Each has a connection of its own, which begins with a [handshake](super::handshake).
//!
//! ```text
//! content   1 u8  cluster u64  changes: list     change the configuration, if you lead
//!           2 u8  cluster u64  member u64        report your status in JSON
//!           4 u8  cluster u64  from u64  fetch   send the next piece of your store, or purged entries
//!           5 u8  cluster u64  address: bytes    which replica of this data group has this peer address?
//!           6 u8  cluster u64                    carry [routed requests](super::calls) from now on
//!           9 u8  cluster u64                    list the replicas of this data group
//!          10 u8  cluster u64  member u64  point [hash your keys](super::hashes)
//! change    0 add a learner, 1 promote, 2 remove: u8  member u64
//! ```
//!
//! A request is sent only on a [`Proven`] connection, and answered only on an [`Admitted`] one. [`rpc`] has the frames.

use std::collections::BTreeMap;
use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use serde_json::Value;
use tokio::time::timeout;

use super::handshake::HANDSHAKE_TIMEOUT;
use super::hashes;
use super::rpc::{self, CONTENT_BYTES_MAX, Server, Welcome};
use super::tcp::{Admitted, Dialers, Proven};
use crate::core::codec::{DecodeError, Reader, Wire, Writer, from_bytes, to_bytes};
use crate::core::host::admission::Identity;
use crate::core::host::metadata::Metadata;
use crate::core::host::{self, MembershipError, Outcome, Reply};
use crate::core::raft::{MemberChange, NodeId, Refusal};
use crate::core::replica::Failure;
use crate::core::requests::handshakes::{Action, Demand};
use crate::core::state_machine::sample::Point;
use crate::server::node::monitor::report::Reporter;
use crate::server::node::storage::fetch::Fetch;

/// How long a fetch may take.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Change the configuration of this cluster.
    Change(u64, Vec<MemberChange>),
    /// Report the status of this member.
    Status(Identity),
    /// Send a piece of the store to this member.
    Fetch(Identity, Fetch),
    /// Which replica of the data group with this cluster id has this peer URL?
    Identify(u64, String),
    /// Carry routed requests for this sharded cluster.
    Calls(u64),
    /// List the replicas of the data group with this cluster id.
    Members(u64),
    /// Hash the keys of this member for a corruption check.
    Hash(Identity, Point),
}

fn put_change(change: MemberChange, bytes: &mut Vec<u8>) {
    let (kind, member) = match change {
        MemberChange::AddLearner(member) => (0, member),
        MemberChange::Promote(member) => (1, member),
        MemberChange::Remove(member) => (2, member),
    };
    bytes.put_u8(kind);
    member.encode(bytes);
}

fn change(reader: &mut Reader<'_>) -> Result<MemberChange, DecodeError> {
    let kind = reader.tag(3)?;
    let member = NodeId::decode(reader)?;
    Ok([MemberChange::AddLearner, MemberChange::Promote, MemberChange::Remove][usize::from(kind)](member))
}

fn identity(reader: &mut Reader<'_>) -> Result<Identity, DecodeError> {
    Ok(Identity { cluster: reader.u64()?, member: NodeId::decode(reader)? })
}

impl Request {
    /// The cluster id of the group that it is for.
    pub(super) fn cluster(&self) -> u64 {
        match *self {
            Request::Change(cluster, _)
            | Request::Status(Identity { cluster, .. })
            | Request::Fetch(Identity { cluster, .. }, _)
            | Request::Identify(cluster, _)
            | Request::Calls(cluster)
            | Request::Members(cluster)
            | Request::Hash(Identity { cluster, .. }, _) => cluster,
        }
    }

    /// What the checks need to know of it.
    pub(super) fn demand(&self) -> Demand<'_> {
        let action = match self {
            Request::Change(_, changes) => Action::Change(changes),
            Request::Status(of) | Request::Hash(of, _) => Action::Inspect(of.member),
            Request::Fetch(to, _) => Action::Fetch(to.member),
            Request::Identify(..) | Request::Members(_) => Action::List,
            Request::Calls(_) => Action::Calls,
        };
        Demand { cluster: self.cluster(), action }
    }

    pub(super) fn response_bytes_max(&self) -> usize {
        if let Request::Fetch(..) = self { Fetch::ANSWER_BYTES_MAX } else { CONTENT_BYTES_MAX }
    }

    pub(super) fn content(&self) -> Vec<u8> {
        let tag = match self {
            Request::Change(..) => 1,
            Request::Status(_) => 2,
            Request::Fetch(..) => 4,
            Request::Identify(..) => 5,
            Request::Calls(_) => 6,
            Request::Members(_) => 9,
            Request::Hash(..) => 10,
        };
        let mut content = vec![tag];
        content.put_u64(self.cluster());
        match self {
            Request::Change(_, changes) => {
                content.put_count(changes.len());
                changes.iter().for_each(|change| put_change(*change, &mut content));
            }
            Request::Status(to) => to.member.encode(&mut content),
            Request::Fetch(from, fetch) => {
                from.member.encode(&mut content);
                fetch.encode(&mut content);
            }
            Request::Identify(_, url) => content.put_bytes(url.as_bytes()),
            Request::Calls(_) | Request::Members(_) => {}
            Request::Hash(to, point) => {
                to.member.encode(&mut content);
                hashes::encode_point(*point, &mut content);
            }
        }
        content
    }

    pub(super) fn of(content: &[u8]) -> Result<Request, DecodeError> {
        let mut reader = Reader::new(content);
        let request = match reader.u8()? {
            1 => {
                let cluster = reader.u64()?;
                let changes = (0..reader.counted(9)?).map(|_| change(&mut reader));
                Request::Change(cluster, changes.collect::<Result<_, _>>()?)
            }
            2 => Request::Status(identity(&mut reader)?),
            4 => Request::Fetch(identity(&mut reader)?, Fetch::decode(&mut reader)?),
            5 => Request::Identify(reader.u64()?, rpc::text(&mut reader)?),
            6 => Request::Calls(reader.u64()?),
            9 => Request::Members(reader.u64()?),
            10 => Request::Hash(identity(&mut reader)?, hashes::decode_point(&mut reader)?),
            _ => return Err(DecodeError::new(0, "unknown request")),
        };
        reader.finish()?;
        Ok(request)
    }
}

/// The rejections in the order of their tags, which begin at 2.
const REJECTIONS: [MembershipError; 5] = {
    use MembershipError::{NotFound, NotInSync, NotLearner, TooFewStarted, UrlExists};
    [NotFound, UrlExists, NotLearner, NotInSync, TooFewStarted]
};

fn encode_outcome(outcome: &Outcome) -> Vec<u8> {
    match outcome {
        Ok(Reply::Changed(configuration)) => [vec![0], to_bytes(configuration)].concat(),
        Ok(Reply::Rejected(MembershipError::Failed(failure))) | Err(failure) => {
            [vec![1], to_bytes(failure)].concat()
        }
        Ok(Reply::Rejected(error)) => {
            vec![2 + REJECTIONS.iter().position(|known| known == error).expect("all are listed") as u8]
        }
        Ok(other) => unreachable!("unexpected reply to a membership change: {other:?}"),
    }
}

fn decode_outcome(bytes: &[u8]) -> Result<Outcome, DecodeError> {
    Ok(match Reader::new(bytes).tag(7)? {
        0 => Ok(Reply::Changed(from_bytes(&bytes[1..])?)),
        1 => Err(from_bytes::<Failure>(&bytes[1..])?),
        tag => Ok(Reply::Rejected(REJECTIONS[usize::from(tag) - 2])),
    })
}

/// Asks a member for the next piece of its store.
pub(super) async fn fetch(donor: Option<Proven>, own: Identity, fetch: Fetch) -> io::Result<Vec<u8>> {
    let donor = donor.ok_or(io::ErrorKind::HostUnreachable)?;
    timeout(FETCH_TIMEOUT, donor.call(&Request::Fetch(own, fetch))).await?
}

/// Sends a configuration change to the leader, if it was reached.
pub(super) async fn forward_change(
    leader: Option<Proven>,
    cluster: u64,
    changes: Vec<MemberChange>,
    wait: Duration,
) -> Outcome {
    // Nothing was sent, so nothing can take effect.
    let leader = leader.ok_or(Failure::Refused(Refusal::NotLeader { hint: None }))?;
    match timeout(wait, leader.call(&Request::Change(cluster, changes))).await {
        Ok(Ok(bytes)) => decode_outcome(&bytes).unwrap_or(Err(Failure::Unknown)),
        _ => Err(Failure::Unknown),
    }
}

/// Asks a member for its status. The caller limits the wait for the response.
pub(crate) async fn member_status(dialers: &Dialers, member: Identity) -> Option<Value> {
    let peer = dialers.connect(member, HANDSHAKE_TIMEOUT).await?;
    serde_json::from_slice(&peer.call(&Request::Status(member)).await.ok()?).ok()
}

/// Asks a member of the meta group for the replicas of the data group with the cluster id `group`. `url` is a peer URL
/// of this member. The caller limits the wait for the response.
pub(crate) async fn replicas(
    dialers: &Dialers,
    holder: Identity,
    group: u64,
    url: String,
) -> Option<BTreeMap<NodeId, Metadata>> {
    // The first request makes the replica catch up. It lists nothing if the group knows this member by another address.
    for request in [Request::Identify(group, url), Request::Members(group)] {
        let response = dialers.connect(holder, HANDSHAKE_TIMEOUT).await?.call(&request).await.ok()?;
        if let Ok(welcome) = Welcome::of(&response) {
            return Some(welcome.introduction.members);
        }
    }
    None
}

/// Answers a request.
///
/// # Errors
/// The request is for another member, or the connection ended.
pub(super) async fn serve(
    admitted: Admitted,
    request: Request,
    server: Server<'_>,
    reporter: &OnceLock<Reporter>,
) -> io::Result<()> {
    let Server { callee, client, .. } = server;
    if !callee.serves(request.demand()) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let own = callee.identity;
    let bytes = match request {
        Request::Calls(_) => unreachable!("no group serves routed requests"),
        Request::Identify(_, url) => server.identify(&url).await,
        Request::Members(_) => server.welcome(own.member),
        Request::Hash(_, point) => hashes::encode_response(client.evidence(point).await),
        Request::Status(_) => {
            let status = reporter.get_or_init(|| Reporter::new(client.clone(), own.cluster)).report().await;
            status.ok_or(io::ErrorKind::ResourceBusy)?.to_string().into_bytes()
        }
        Request::Fetch(from, fetch) => client.donations().answer(from.member, fetch).await?,
        Request::Change(_, changes) => {
            encode_outcome(&client.request(host::Request::ForwardedChange(changes)).await)
        }
    };
    rpc::respond(&mut admitted.into_stream(), &bytes).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::Revision;
    use crate::core::raft::{Configuration, Index};

    #[test]
    fn requests_and_outcomes_round_trip() {
        let member = NodeId(4);
        let identity = Identity { cluster: 7, member };
        let changes = [MemberChange::AddLearner, MemberChange::Promote, MemberChange::Remove];
        for request in [
            Request::Change(7, changes.map(|change| change(member)).to_vec()),
            Request::Status(identity),
            Request::Fetch(identity, Fetch::Entries(Index(3))),
            Request::Identify(7, "a:2380".to_owned()),
            Request::Calls(7),
            Request::Members(7),
            Request::Hash(identity, Point { applied: Index(1), revision: Revision(2), scope: 3 }),
        ] {
            let content = request.content();
            assert_eq!(Request::of(&content), Ok(request));
            (0..content.len()).for_each(|end| assert!(Request::of(&content[..end]).is_err()));
        }
        let configuration = Configuration::of_voters([member]);
        let failure = Failure::Refused(Refusal::ChangeInProgress);
        let rejections = REJECTIONS.map(|error| Ok(Reply::Rejected(error)));
        for outcome in rejections.into_iter().chain([Ok(Reply::Changed(configuration)), Err(failure)]) {
            assert_eq!(decode_outcome(&encode_outcome(&outcome)), Ok(outcome));
        }
    }
}
