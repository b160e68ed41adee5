//! Peer RPCs. They use the peer port, with one request and one response per connection.
//!
//! ```text
//! request   magic "DKVASKS1"  version u32 = 1  length u32  content
//! content   0 u8  address: bytes              which member has this peer address?
//!           1 u8  cluster u64  changes: list  change the configuration, if you lead
//!           2 u8  cluster u64  member u64     report your status in JSON, if you are this member
//!           3 u8  content of a hello: bytes   forget this incarnation
//!           4 u8  cluster u64  from u64  fetch   send the next piece of your store, or purged entries
//!           5 u8  cluster u64  address: bytes    as 0, for one group of a sharded cluster
//!           6 u8  cluster u64                    carry [routed requests](super::calls) from now on
//!           7 u8  role u8  name, address: bytes  [add me](super::discovery) as a voter (0) or a learner (1)
//!           8 u8                                 do you wait for a cluster, or run one?
//!           9 u8  cluster u64                    list the members
//!          10 u8  cluster u64  member u64  point   [hash your keys](super::hashes), if you are this member
//! change    0 add a learner, 1 promote, 2 remove: u8  member u64
//! response  length u32  content
//! ```
//!
//! A member that [joins](try_join) a running cluster uses the first to learn its id. A follower uses the second to
//! forward a membership change. The status page and the list of alarms use the third. A member whose start was refused
//! sends the fourth, and one that [copies](crate::checkpoint::copy) its leader's store the fifth.
//! Release 0.1.0 knows only the first two, and closes the connection at the others.

use std::collections::BTreeMap;
use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::discovery::{self, Application};
use super::handshake::Hello;
use super::hashes;
use super::links::{Links, send};
use crate::codec::{DecodeError, Reader, Wire, Writer, from_bytes, to_bytes};
use crate::handoff::Sender;
use crate::host::address::Address;
use crate::host::admission::{Claim, Identity};
use crate::host::metadata::Metadata;
use crate::host::{self, MembershipError, Outcome, Reply};
use crate::node::client::Client;
use crate::node::membership::admission::{Command, ask};
use crate::node::monitor::report::Reporter;
use crate::node::storage::fetch::Fetch;
use crate::raft::{Bytes, MemberChange, NodeId, Refusal};
use crate::replica::Failure;
use crate::state_machine::sample::Point;

const MAGIC: &[u8; 8] = b"DKVASKS1";
const VERSION: u32 = 1;

/// The largest request or response, except for a piece of a store. A fetch names a key, whose history may be twice as long.
const CONTENT_BYTES_MAX: usize = 4 << 20;

/// How long a fetch may take.
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause between two attempts to transfer leadership.
const TRANSFER_PAUSE: Duration = Duration::from_millis(50);

/// The length of the content, if this is the header of a request.
pub(crate) fn length(header: &[u8; 16]) -> Option<u32> {
    let mut reader = Reader::new(header.strip_prefix(MAGIC)?);
    (reader.u32() == Ok(VERSION)).then(|| reader.u32().ok())?
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Which member has this peer URL? Without a cluster id, the question is for the process's first group.
    Identify(Option<u64>, String),
    /// Change the configuration of this cluster.
    Change(u64, Vec<MemberChange>),
    /// Report the status of this member.
    Status(Identity),
    /// Forget the incarnation that sent this hello.
    Withdraw(Hello),
    /// Send a piece of the store to this member.
    Fetch(Identity, Fetch),
    /// Carry routed requests for this sharded cluster.
    Calls(u64),
    /// Add the sender to the cluster, and introduce it.
    Join(Application),
    /// Answer as a seed of a bootstrap.
    Meet,
    /// List the members of this cluster.
    Members(u64),
    /// Hash the keys of this member for a corruption check.
    Hash(Identity, Point),
}

/// What a joining member learns from the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// Its ids.
    pub identity: Identity,
    /// The metadata of all members.
    pub members: BTreeMap<NodeId, Metadata>,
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

impl Request {
    /// Reads the content of a request.
    pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin), length: u32) -> io::Result<Request> {
        Ok(Request::of(&read_content(stream, length, CONTENT_BYTES_MAX).await?)?)
    }

    /// The id of the cluster that it is for, if it names one.
    pub(super) fn cluster(&self) -> Option<u64> {
        match *self {
            Request::Identify(cluster, _) => cluster,
            Request::Join(_) | Request::Meet => None,
            Request::Change(cluster, _)
            | Request::Status(Identity { cluster, .. })
            | Request::Withdraw(Hello { cluster, .. })
            | Request::Fetch(Identity { cluster, .. }, _)
            | Request::Hash(Identity { cluster, .. }, _)
            | Request::Members(cluster)
            | Request::Calls(cluster) => Some(cluster),
        }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut content = Vec::new();
        match self {
            Request::Hash(to, point) => {
                content.put_u8(10);
                hashes::encode_request(*to, *point, &mut content);
            }
            Request::Meet => content.put_u8(8),
            Request::Members(cluster) => {
                content.put_u8(9);
                content.put_u64(*cluster);
            }
            Request::Join(Application { is_learner, name, url }) => {
                content.extend([7, u8::from(*is_learner)]);
                content.put_bytes(name.as_bytes());
                content.put_bytes(url.as_bytes());
            }
            Request::Calls(cluster) => {
                content.put_u8(6);
                content.put_u64(*cluster);
            }
            Request::Identify(cluster, address) => {
                content.put_u8(if cluster.is_some() { 5 } else { 0 });
                cluster.iter().for_each(|cluster| content.put_u64(*cluster));
                content.put_bytes(address.as_bytes());
            }
            Request::Change(cluster, changes) => {
                content.put_u8(1);
                content.put_u64(*cluster);
                content.put_count(changes.len());
                changes.iter().for_each(|change| put_change(*change, &mut content));
            }
            Request::Status(Identity { cluster, member }) => {
                content.put_u8(2);
                content.put_u64(*cluster);
                member.encode(&mut content);
            }
            Request::Withdraw(hello) => {
                content.put_u8(3);
                content.put_bytes(&hello.content());
            }
            Request::Fetch(Identity { cluster, member }, fetch) => {
                content.put_u8(4);
                content.put_u64(*cluster);
                member.encode(&mut content);
                fetch.encode(&mut content);
            }
        }
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32(VERSION);
        bytes.put_bytes(&content);
        bytes
    }

    fn of(content: &[u8]) -> Result<Request, DecodeError> {
        let mut reader = Reader::new(content);
        let text =
            |reader: &mut Reader<'_>| reader.bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        let request = match reader.tag(11)? {
            10 => hashes::decode_request(&mut reader)?,
            9 => Request::Members(reader.u64()?),
            8 => Request::Meet,
            7 => Request::Join(Application {
                is_learner: reader.bool()?,
                name: text(&mut reader)?,
                url: text(&mut reader)?,
            }),
            5 => Request::Identify(Some(reader.u64()?), text(&mut reader)?),
            6 => Request::Calls(reader.u64()?),
            0 => Request::Identify(None, text(&mut reader)?),
            1 => {
                let cluster = reader.u64()?;
                let changes = (0..reader.counted(9)?).map(|_| change(&mut reader));
                Request::Change(cluster, changes.collect::<Result<_, _>>()?)
            }
            2 => Request::Status(Identity { cluster: reader.u64()?, member: NodeId::decode(&mut reader)? }),
            3 => Request::Withdraw(Hello::decode(reader.bytes()?)?),
            _ => {
                let from = Identity { cluster: reader.u64()?, member: NodeId::decode(&mut reader)? };
                Request::Fetch(from, Fetch::decode(&mut reader)?)
            }
        };
        reader.finish()?;
        Ok(request)
    }
}

impl Introduction {
    /// The response that introduces a member.
    pub(super) fn to_response(&self, is_sharded: bool) -> Vec<u8> {
        let Identity { cluster, member } = self.identity;
        let mut bytes = vec![1];
        bytes.put_u64(cluster);
        member.encode(&mut bytes);
        bytes.put_count(self.members.len());
        for (member, note) in &self.members {
            member.encode(&mut bytes);
            note.to_bytes().encode(&mut bytes);
        }
        bytes.extend(is_sharded.then_some(1));
        bytes
    }

    /// Also returns whether the cluster is sharded, which one more byte says.
    pub(super) fn of(bytes: &[u8]) -> Result<(Introduction, bool), DecodeError> {
        let mut reader = Reader::new(bytes);
        let identity = Identity { cluster: reader.u64()?, member: NodeId::decode(&mut reader)? };
        let mut members = BTreeMap::new();
        for _ in 0..reader.counted(NodeId::MIN_BYTES + Bytes::MIN_BYTES)? {
            members.insert(NodeId::decode(&mut reader)?, Metadata::of(reader.bytes()?)?);
        }
        Ok((Introduction { identity, members }, reader.u8() == Ok(1)))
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

async fn read_content(
    stream: &mut (impl AsyncRead + Unpin),
    length: u32,
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    if length as usize > bytes_max {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut content = Vec::new();
    stream.take(u64::from(length)).read_to_end(&mut content).await?;
    if content.len() < length as usize { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(content) }
}

pub(super) async fn call(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: &Request,
) -> io::Result<Vec<u8>> {
    send(stream, &request.to_bytes()).await?;
    let length = stream.read_u32_le().await?;
    let bytes_max =
        if let Request::Fetch(..) = request { Fetch::ANSWER_BYTES_MAX } else { CONTENT_BYTES_MAX };
    read_content(stream, length, bytes_max).await
}

/// Asks the member at `address` for the next piece of its store.
pub(super) async fn fetch(
    links: &Links,
    address: &Address,
    own: Identity,
    fetch: Fetch,
) -> io::Result<Vec<u8>> {
    let ask = async {
        call(&mut links.open(address.as_str(), true).await?.stream, &Request::Fetch(own, fetch)).await
    };
    timeout(FETCH_TIMEOUT, ask).await?
}

/// Sends a configuration change to the leader, if it was found.
pub(super) async fn forward_change(
    links: &Links,
    address: Option<Address>,
    cluster: u64,
    changes: Vec<MemberChange>,
    connect_timeout: Duration,
) -> Outcome {
    if let Some(address) = address
        && let Ok(Ok(mut stream)) = timeout(connect_timeout, links.connect(address.as_str())).await
    {
        return match timeout(2 * connect_timeout, call(&mut stream, &Request::Change(cluster, changes))).await
        {
            Ok(Ok(bytes)) => decode_outcome(&bytes).unwrap_or(Err(Failure::Unknown)),
            _ => Err(Failure::Unknown),
        };
    }
    // Nothing was sent, so nothing can take effect.
    Err(Failure::Refused(Refusal::NotLeader { hint: None }))
}

/// Asks a member for its status, at the first of its peer URLs that answers.
pub(crate) async fn member_status(
    links: &Links,
    urls: Vec<String>,
    cluster: u64,
    member: NodeId,
) -> Option<Value> {
    let request = Request::Status(Identity { cluster, member });
    for address in urls.iter().map(|url| Address::of(url)) {
        if let Ok(mut stream) = links.connect(address.as_str()).await
            && let Ok(response) = call(&mut stream, &request).await
        {
            return serde_json::from_slice(&response).ok();
        }
    }
    None
}

/// Asks the member at `address` to forget the incarnation in `hello`, and returns when it has.
pub(super) async fn withdraw(links: Links, address: Address, hello: Hello) -> io::Result<()> {
    call(&mut links.connect(address.as_str()).await?, &Request::Withdraw(hello)).await.map(drop)
}

/// Forgets a refused incarnation. A leader that has counted its acknowledgements transfers leadership first. That puts
/// those entries on another voter, and the new leader does not expect them in the member's true directory.
async fn take_back(claim: Claim, own: NodeId, client: &Client, admission: &Sender<Command>) -> Option<()> {
    let leads = || client.raft_status().leader == Some(own);
    while leads() && ask(admission, |responder| Command::HasAdvanced(claim.clone(), responder)).await? {
        let voters = client.published.roster.latest().value.configuration.voters;
        let others: Vec<_> = voters.into_iter().filter(|voter| ![own, claim.from].contains(voter)).collect();
        for voter in others {
            if client.move_leader(voter).await.is_ok() {
                break;
            }
        }
        sleep(TRANSFER_PAUSE).await;
    }
    ask(admission, |done| Command::TakeBack(claim, done)).await
}

/// The member that answers a request.
#[derive(Clone, Copy)]
pub(super) struct Server<'a> {
    pub(super) identity: Identity,
    pub(super) is_sharded: bool,
    pub(super) links: &'a Links,
}

/// Answers a request.
///
/// # Errors
/// The request is for another cluster, or the connection ended.
pub(super) async fn serve(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: Request,
    server: Server<'_>,
    client: &Client,
    reporter: &OnceLock<Reporter>,
    admission: &Sender<Command>,
) -> io::Result<()> {
    let own = server.identity;
    if request.cluster().is_some_and(|cluster| cluster != own.cluster) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let bytes = match request {
        Request::Identify(_, url) => match identify(&url, own, client).await {
            Ok(introduction) => introduction.to_response(server.is_sharded),
            Err(error) => [vec![0], error.to_string().into_bytes()].concat(),
        },
        Request::Join(application) => discovery::answer_application(application, server, client).await,
        Request::Members(_) => {
            let members = client.members().into_iter().map(|member| (member.id, member.note)).collect();
            Introduction { identity: own, members }.to_response(server.is_sharded)
        }
        Request::Meet => to_bytes(&host::seeds::Answer::Running(own.cluster)),
        Request::Calls(_) => return Err(io::ErrorKind::InvalidData.into()),
        Request::Status(asked) | Request::Hash(asked, _) if asked != own => {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Request::Hash(_, point) => hashes::encode_response(client.evidence(point).await),
        Request::Status(_) => {
            let status = reporter.get_or_init(|| Reporter::new(client.clone())).report().await;
            status.ok_or(io::ErrorKind::ResourceBusy)?.to_string().into_bytes()
        }
        Request::Withdraw(Hello { claim, .. }) => {
            take_back(claim, own.member, client, admission).await.ok_or(io::ErrorKind::BrokenPipe)?;
            Vec::new()
        }
        Request::Fetch(from, fetch) => client.donations().answer(from.member, fetch).await?,
        Request::Change(_, changes) => {
            encode_outcome(&client.request(host::Request::ForwardedChange(changes)).await)
        }
    };
    respond(stream, &bytes).await
}

pub(super) async fn respond(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let mut framed = Vec::with_capacity(4 + bytes.len());
    framed.put_bytes(bytes);
    send(stream, &framed).await
}

/// Why this member cannot tell a joining member its id.
#[derive(Debug, thiserror::Error)]
enum IdentifyError {
    #[error("the cluster has no leader")]
    NoLeader,
    #[error("the cluster has no member at {0}: add it first, with `dkv member add`")]
    NotAdded(String),
}

async fn identify(url: &str, own: Identity, client: &Client) -> Result<Introduction, IdentifyError> {
    // The member may have been added elsewhere a moment ago. Without a leader, the local list has to do.
    let is_recent = client.read().await.is_ok();
    let members = client.members();
    let has_url =
        |metadata: &Metadata| metadata.peer_urls.iter().any(|known| Address::of(known) == Address::of(url));
    match members.iter().find(|member| has_url(&member.note)) {
        Some(member) => Ok(Introduction {
            identity: Identity { member: member.id, ..own },
            members: members.iter().map(|member| (member.id, member.note.clone())).collect(),
        }),
        None if !is_recent => Err(IdentifyError::NoLeader),
        None => Err(IdentifyError::NotAdded(url.to_owned())),
    }
}

/// No member of the cluster could tell a joining member its id.
#[derive(Debug, thiserror::Error)]
#[error("{}", .failures.iter().map(|(peer, error)| format!("{peer}: {error}")).collect::<Vec<_>>().join("; "))]
#[non_exhaustive]
pub struct JoinError {
    /// What went wrong at each address.
    pub failures: BTreeMap<String, JoinFailure>,
}

/// Why one member did not tell a joining member its id.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinFailure {
    /// The connection failed, or the response is malformed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The member did not answer in time.
    #[error("timed out")]
    Timeout,
    /// The member does not know the joining one, and gave this explanation.
    #[error("{0}")]
    Unknown(String),
}

/// Asks a running cluster which of its members has the peer URL `own`. All members in `others` are asked at once.
///
/// # Errors
/// None of them knows it within `wait`.
pub async fn try_join(
    links: &Links,
    own: &str,
    others: &[String],
    wait: Duration,
) -> Result<Introduction, JoinError> {
    introduce(links, None, own, others, wait).await.map(|(introduction, _)| introduction)
}

/// As [`try_join`], for the data group with this cluster id if one is given. Also returns whether the cluster is sharded.
pub(crate) async fn introduce(
    links: &Links,
    group: Option<u64>,
    own: &str,
    others: &[String],
    wait: Duration,
) -> Result<(Introduction, bool), JoinError> {
    let mut calls = JoinSet::new();
    for other in others {
        let other = Address::of(other).to_string();
        let request = Request::Identify(group, own.to_owned());
        let links = links.clone();
        calls.spawn(async move {
            let identify = async {
                let response = call(&mut links.connect(&other).await?, &request).await?;
                match response.split_first() {
                    Some((1, introduction)) => Ok(Introduction::of(introduction).map_err(io::Error::from)?),
                    Some((_, reason)) => {
                        Err(JoinFailure::Unknown(String::from_utf8_lossy(reason).into_owned()))
                    }
                    None => Err(JoinFailure::Io(io::ErrorKind::UnexpectedEof.into())),
                }
            };
            let outcome = timeout(wait, identify).await.unwrap_or(Err(JoinFailure::Timeout));
            (other, outcome)
        });
    }
    let mut failures = BTreeMap::new();
    while let Some(call) = calls.join_next().await {
        match call.expect("a call does not panic") {
            (_, Ok(introduction)) => return Ok(introduction),
            (other, Err(failure)) => _ = failures.insert(other, failure),
        }
    }
    Err(JoinError { failures })
}

/// As [`try_join`], with the error as a message.
///
/// # Errors
/// As for [`try_join`].
pub async fn join(
    links: &Links,
    own: &str,
    others: &[String],
    patience: Duration,
) -> Result<Introduction, String> {
    try_join(links, own, others, patience).await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_responses_round_trip() {
        use crate::raft::Configuration;

        let member = NodeId(4);
        let changes = vec![
            MemberChange::AddLearner(member),
            MemberChange::Promote(member),
            MemberChange::Remove(member),
        ];
        let status = Request::Status(Identity { cluster: 7, member });
        let fetch = Request::Fetch(Identity { cluster: 7, member }, Fetch::Entries(crate::raft::Index(3)));
        let [identify, in_group] = [None, Some(7)].map(|group| Request::Identify(group, "a:2380".to_owned()));
        let join =
            Request::Join(Application { is_learner: true, name: "n".to_owned(), url: "a:1".to_owned() });
        for request in [
            identify,
            in_group,
            join,
            Request::Meet,
            Request::Change(7, changes),
            status,
            fetch,
            Request::Calls(7),
        ] {
            let bytes = request.to_bytes();
            assert_eq!(Request::of(&bytes[16..]), Ok(request));
            (16..bytes.len()).for_each(|end| assert!(Request::of(&bytes[16..end]).is_err()));
        }
        let configuration = Configuration::of_voters([member]);
        let failure = Failure::Refused(Refusal::ChangeInProgress);
        let rejections = REJECTIONS.map(|error| Ok(Reply::Rejected(error)));
        for outcome in rejections.into_iter().chain([Ok(Reply::Changed(configuration)), Err(failure)]) {
            assert_eq!(decode_outcome(&encode_outcome(&outcome)), Ok(outcome));
        }
        let note = Metadata { name: "n4".to_owned(), ..Metadata::default() };
        let identity = Identity { cluster: 1, member };
        let introduction = Introduction { identity, members: [(member, note)].into() };
        assert_eq!(Introduction::of(&introduction.to_response(false)[1..]), Ok((introduction, false)));
    }
}
