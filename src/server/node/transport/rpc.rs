//! The frames of peer RPCs, and the *inquiries*: the RPCs of a process that cannot make a handshake. It is not a member
//! yet, has not opened its directory, or was refused. Members send each other `requests` instead.
//!
//! ```text
//! request   magic "DKVASKS1"  version u32 = 1  length u32  content
//! content   0 u8  address: bytes                 which member has this peer address?
//!           3 u8  content of a hello: bytes      forget this incarnation
//!           7 u8  role u8  name, address: bytes  [add me](super::discovery) as a voter (0) or a learner (1)
//!           8 u8                                 do you wait for a cluster, or run one?
//!           9 u8  cluster u64                    list the members
//!          11 u8  optional cluster u64  token: bytes   is this your [token](super::token)?
//!          12 u8  as for 7                       add me in the place of the lost member that has my name
//!          13 u8  name: bytes                    [what must I hold](super::survey), if I join with this name?
//! response  length u32  content
//! ```
//!
//! No inquiry reads or changes a key. A withdrawal proves itself: it takes effect only with the random numbers of the
//! incarnation that it names. A release closes the connection at a tag that it does not know.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::handshake::{HANDSHAKE_TIMEOUT, HEADER_BYTES, Hello};
use super::links::{Incoming, Links, send};
use super::tcp::Dialers;
use super::token::{self, Tokens};
use crate::core::codec::{DecodeError, Reader, Wire, Writer};
use crate::core::host::address::Address;
use crate::core::host::admission::Identity;
use crate::core::host::metadata::Metadata;
use crate::core::raft::{Bytes, NodeId};
use crate::core::requests::handshakes::{Callee, Role};
use crate::core::requests::joins::{Application, Match, Origin};
use crate::server::node::client::Client;
use crate::server::node::client::removal::Remover;
use crate::server::tls::refusals;

const MAGIC: &[u8; 8] = b"DKVASKS1";
const VERSION: u32 = 1;

/// The largest request or response, except for a piece of a store. A fetch names a key, whose history may be twice as long.
pub(super) const CONTENT_BYTES_MAX: usize = 4 << 20;

/// The length of the content, if this is the header of a request.
pub(crate) fn length(header: &[u8; HEADER_BYTES]) -> Option<u32> {
    let mut reader = Reader::new(header.strip_prefix(MAGIC)?);
    (reader.u32() == Ok(VERSION)).then(|| reader.u32().ok())?
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Inquiry {
    /// Which member has this peer URL?
    Identify(String),
    /// Forget the incarnation that sent this hello.
    Withdraw(Hello),
    /// Add the sender to the cluster, and introduce it.
    Join(Application),
    /// Answer as a seed of a bootstrap.
    Meet,
    /// List the members of this cluster.
    Members(u64),
    /// Is this the token of this cluster, or of the seed that has none yet?
    Token(Option<u64>, String),
    /// What must a new member with this name hold?
    Survey(String),
}

/// What a joining member learns from the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// Its ids.
    pub identity: Identity,
    /// The metadata of all members.
    pub members: BTreeMap<NodeId, Metadata>,
}

/// An [`Introduction`], and what later releases have appended to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Welcome {
    pub(crate) introduction: Introduction,
    pub(crate) is_sharded: bool,
    /// Empty if the sender runs an earlier release, or knows no token.
    pub(crate) tokens: Tokens,
}

pub(super) fn text(reader: &mut Reader<'_>) -> Result<String, DecodeError> {
    reader.bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned())
}

impl Inquiry {
    fn content(&self) -> Vec<u8> {
        let mut content = Vec::new();
        match self {
            Inquiry::Identify(url) => {
                content.put_u8(0);
                content.put_bytes(url.as_bytes());
            }
            Inquiry::Withdraw(hello) => {
                content.put_u8(3);
                content.put_bytes(&hello.content());
            }
            Inquiry::Join(Application { is_learner, replaces, name, url }) => {
                content.put_u8(if *replaces { 12 } else { 7 });
                content.put_bool(*is_learner);
                content.put_bytes(name.as_bytes());
                content.put_bytes(url.as_bytes());
            }
            Inquiry::Meet => content.put_u8(8),
            Inquiry::Members(cluster) => {
                content.put_u8(9);
                content.put_u64(*cluster);
            }
            Inquiry::Token(cluster, token) => {
                content.put_u8(11);
                cluster.encode(&mut content);
                content.put_bytes(token.as_bytes());
            }
            Inquiry::Survey(name) => {
                content.put_u8(13);
                content.put_bytes(name.as_bytes());
            }
        }
        content
    }

    /// Returns nothing if the content has the tag of no inquiry.
    pub(super) fn of(content: &[u8]) -> Result<Option<Inquiry>, DecodeError> {
        let mut reader = Reader::new(content);
        let inquiry = match reader.u8()? {
            0 => Inquiry::Identify(text(&mut reader)?),
            3 => Inquiry::Withdraw(Hello::decode(reader.bytes()?)?),
            tag @ (7 | 12) => Inquiry::Join(Application {
                replaces: tag == 12,
                is_learner: reader.bool()?,
                name: text(&mut reader)?,
                url: text(&mut reader)?,
            }),
            8 => Inquiry::Meet,
            9 => Inquiry::Members(reader.u64()?),
            11 => Inquiry::Token(Wire::decode(&mut reader)?, text(&mut reader)?),
            13 => Inquiry::Survey(text(&mut reader)?),
            _ => return Ok(None),
        };
        reader.finish()?;
        Ok(Some(inquiry))
    }
}

impl Welcome {
    /// The response that introduces a member.
    pub(super) fn to_response(&self) -> Vec<u8> {
        let Introduction { identity, members } = &self.introduction;
        let mut bytes = vec![1];
        bytes.put_u64(identity.cluster);
        identity.member.encode(&mut bytes);
        bytes.put_count(members.len());
        for (member, note) in members {
            member.encode(&mut bytes);
            note.to_bytes().encode(&mut bytes);
        }
        bytes.put_bool(self.is_sharded);
        self.tokens.encode(&mut bytes);
        bytes
    }

    /// Decodes a response, which may also be the reason why there is no introduction.
    pub(super) fn of(response: &[u8]) -> Result<Welcome, JoinFailure> {
        match response.split_first() {
            Some((1, bytes)) => Ok(Welcome::decode(bytes).map_err(io::Error::from)?),
            Some((_, reason)) => Err(JoinFailure::Unknown(String::from_utf8_lossy(reason).into_owned())),
            None => Err(JoinFailure::Io(io::ErrorKind::UnexpectedEof.into())),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Welcome, DecodeError> {
        let mut reader = Reader::new(bytes);
        let identity = Identity { cluster: reader.u64()?, member: NodeId::decode(&mut reader)? };
        let mut members = BTreeMap::new();
        for _ in 0..reader.counted(NodeId::MIN_BYTES + Bytes::MIN_BYTES)? {
            members.insert(NodeId::decode(&mut reader)?, Metadata::of(reader.bytes()?)?);
        }
        let is_sharded = reader.u8() == Ok(1);
        let tokens = if reader.remaining() > 0 { Tokens::decode(&mut reader)? } else { Tokens::default() };
        Ok(Welcome { introduction: Introduction { identity, members }, is_sharded, tokens })
    }
}

/// An RPC with this content.
pub(super) fn framed(content: &[u8]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u32(VERSION);
    bytes.put_bytes(content);
    bytes
}

pub(super) async fn read_content(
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

/// Reads an RPC, and returns its content.
pub(super) async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let length = length(&header).ok_or(io::ErrorKind::InvalidData)?;
    read_content(stream, length, CONTENT_BYTES_MAX).await
}

pub(super) async fn read_response(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let length = stream.read_u32_le().await?;
    read_content(stream, length, bytes_max).await
}

/// Sends an inquiry to whatever process is at `address`, and waits for at most `wait` once it is connected.
pub(super) async fn ask(
    links: &Links,
    address: &str,
    inquiry: &Inquiry,
    wait: Duration,
) -> io::Result<Vec<u8>> {
    let mut stream = timeout(HANDSHAKE_TIMEOUT, links.connect(Address::of(address).as_str())).await??;
    let exchange = async {
        send(&mut stream, &framed(&inquiry.content())).await?;
        read_response(&mut stream, CONTENT_BYTES_MAX).await
    };
    timeout(wait, exchange).await?
}

/// The member that answers an RPC.
#[derive(Clone, Copy)]
pub(super) struct Server<'a> {
    pub(super) callee: Callee,
    pub(super) client: &'a Client,
    pub(super) tokens: &'a Tokens,
    pub(super) links: &'a Links,
    pub(super) dialers: &'a Dialers,
    pub(super) remover: &'a Remover,
}

impl Server<'_> {
    fn is_sharded(&self) -> bool {
        self.callee.role != Role::Only
    }

    /// The response that lists the members, and introduces one of them.
    pub(super) fn welcome(&self, member: NodeId) -> Vec<u8> {
        let members = self.client.members().into_iter().map(|member| (member.id, member.note)).collect();
        let introduction = Introduction { identity: Identity { member, ..self.callee.identity }, members };
        Welcome { introduction, is_sharded: self.is_sharded(), tokens: self.tokens.clone() }.to_response()
    }

    /// The response that introduces the member with this peer URL.
    pub(super) async fn identify(&self, url: &str) -> Vec<u8> {
        // The member may have been added elsewhere a moment ago. Without a leader, the local list has to do.
        let is_recent = self.client.read().await.is_ok();
        let has_url = |urls: &[String]| urls.iter().any(|known| Address::of(known) == Address::of(url));
        let error = match self.client.members().iter().find(|member| has_url(&member.note.peer_urls)) {
            Some(member) => return self.welcome(member.id),
            None if !is_recent => IdentifyError::NoLeader,
            None => IdentifyError::NotAdded(url.to_owned()),
        };
        [vec![0], error.to_string().into_bytes()].concat()
    }

    pub(super) fn judge(&self, token: &str) -> Match {
        // The roster keeps the names of removed members, and an initial member may be one of them.
        let roster = self.client.published.roster.latest().value;
        let initial = &self.client.config.initial_members;
        let notes = (1..).map(NodeId).map_while(|id| roster.note(id).or_else(|| initial.get(&id).cloned()));
        let names = notes.map(|note| note.name).collect();
        let origin = Origin { cluster: self.callee.identity.cluster, is_sharded: self.is_sharded(), names };
        self.tokens.judge(token, &origin)
    }
}

/// Tells a process how its token compares, and logs it if the token is another.
pub(super) async fn answer_token(incoming: &mut Incoming, found: Match) -> io::Result<()> {
    if found == Match::Other {
        refusals::log(incoming.ends, &"a process with another cluster token wants to join", token::REMEDY);
    }
    respond(&mut incoming.stream, &[found as u8]).await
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
    #[error("{}", super::failures::explain(.0))]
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
    introduce(links, own, others, wait).await.map(|(_, welcome)| welcome.introduction)
}

/// As [`try_join`]. Also returns the address that has answered.
pub(crate) async fn introduce(
    links: &Links,
    own: &str,
    others: &[String],
    wait: Duration,
) -> Result<(String, Welcome), JoinError> {
    let mut calls = JoinSet::new();
    for other in others {
        let other = Address::of(other).to_string();
        let inquiry = Inquiry::Identify(own.to_owned());
        let links = links.clone();
        calls.spawn(async move {
            // The outer limit is the one that counts, so that its failure has one name.
            let identify = async { Welcome::of(&ask(&links, &other, &inquiry, Duration::MAX).await?) };
            let outcome = timeout(wait, identify).await.unwrap_or(Err(JoinFailure::Timeout));
            (other, outcome)
        });
    }
    let mut failures = BTreeMap::new();
    while let Some(call) = calls.join_next().await {
        match call.expect("a call does not panic") {
            (other, Ok(welcome)) => return Ok((other, welcome)),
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
    fn inquiries_round_trip() {
        let application =
            Application { is_learner: true, replaces: false, name: "n".to_owned(), url: "a:1".to_owned() };
        for inquiry in [
            Inquiry::Identify("a:2380".to_owned()),
            Inquiry::Join(Application { replaces: true, ..application.clone() }),
            Inquiry::Join(application),
            Inquiry::Meet,
            Inquiry::Members(7),
            Inquiry::Token(Some(7), "first".to_owned()),
            Inquiry::Survey("n".to_owned()),
        ] {
            let content = inquiry.content();
            assert_eq!(Inquiry::of(&content), Ok(Some(inquiry)));
            (0..content.len()).for_each(|end| assert!(Inquiry::of(&content[..end]).is_err()));
        }
    }

    #[test]
    fn a_welcome_round_trips_and_may_end_early() {
        let member = NodeId(4);
        let note = Metadata { name: "n4".to_owned(), ..Metadata::default() };
        let introduction =
            Introduction { identity: Identity { cluster: 1, member }, members: [(member, note)].into() };
        let welcome = Welcome { introduction, is_sharded: true, tokens: Tokens::default().with(Some("t")) };
        let bytes = welcome.to_response();
        assert_eq!(Welcome::decode(&bytes[1..]), Ok(welcome.clone()));
        let released = Welcome { tokens: Tokens::default(), ..welcome };
        assert_eq!(Welcome::decode(&bytes[1..bytes.len() - 12]), Ok(released));
    }
}
