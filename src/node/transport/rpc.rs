//! What members ask each other beside the packets, at the same ports: one question and one answer for each connection.
//!
//! ```text
//! question  magic "DKVASKS1"  version u32 = 1  length u32  content
//! content   0 u8  address: bytes             who is the member that is found there?
//!           1 u8  cluster u64  changes: list  change who takes part, if you lead
//! change    0 add as a learner, 1 promote, 2 remove: u8  member u64
//! answer    length u32  content
//! ```
//!
//! The first is asked by one that [joins](join) a running cluster and does not know yet under which id. The second is how
//! changes reach the leader, whichever member was asked for them.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::codec::{DecodeError, Reader, Wire, Writer, from_bytes, to_bytes};
use crate::node::client::Client;
use crate::node::membership::member_file::Identity;
use crate::node::membership::metadata::{Note, address};
use crate::node::membership::{Changed, Denial};
use crate::node::transport::links::{Links, send};
use crate::raft::{Bytes, Configuration, MemberChange, NodeId, Refusal};
use crate::replica::Failure;

const MAGIC: &[u8; 8] = b"DKVASKS1";
const VERSION: u32 = 1;

/// More than any question or answer has.
const CONTENT_BYTES_MAX: usize = 1 << 20;

/// The length of a question that begins like this, if it is one.
pub(crate) fn length(header: &[u8; 16]) -> Option<u32> {
    let mut reader = Reader::new(header.strip_prefix(MAGIC)?);
    (reader.u32() == Ok(VERSION)).then(|| reader.u32().ok())?
}

/// What may be asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// Who is found at this address?
    Who(String),
    /// Change who takes part in this cluster.
    Change(u64, Vec<MemberChange>),
}

/// What a member is told that joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// Who it is.
    pub identity: Identity,
    /// What is noted of all who take part.
    pub members: BTreeMap<NodeId, Note>,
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
    let (kind, member) = (reader.tag(3)?, NodeId::decode(reader)?);
    Ok([MemberChange::AddLearner, MemberChange::Promote, MemberChange::Remove][usize::from(kind)](member))
}

impl Question {
    fn to_bytes(&self) -> Vec<u8> {
        let mut content = Vec::new();
        match self {
            Question::Who(address) => {
                content.put_u8(0);
                content.put_bytes(address.as_bytes());
            }
            Question::Change(cluster, changes) => {
                content.put_u8(1);
                content.put_u64(*cluster);
                content.put_count(changes.len());
                changes.iter().for_each(|change| put_change(*change, &mut content));
            }
        }
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32(VERSION);
        bytes.put_bytes(&content);
        bytes
    }

    fn of(content: &[u8]) -> Result<Question, DecodeError> {
        let mut reader = Reader::new(content);
        let question = if reader.tag(2)? == 0 {
            Question::Who(String::from_utf8_lossy(reader.bytes()?).into_owned())
        } else {
            let cluster = reader.u64()?;
            let changes = (0..reader.counted(9)?).map(|_| change(&mut reader));
            Question::Change(cluster, changes.collect::<Result<_, _>>()?)
        };
        reader.finish()?;
        Ok(question)
    }
}

impl Introduction {
    fn to_bytes(&self) -> Vec<u8> {
        let Identity { cluster, member } = self.identity;
        let mut bytes = Vec::new();
        bytes.put_u64(cluster);
        member.encode(&mut bytes);
        bytes.put_count(self.members.len());
        for (member, note) in &self.members {
            member.encode(&mut bytes);
            note.to_bytes().encode(&mut bytes);
        }
        bytes
    }

    fn of(bytes: &[u8]) -> Result<Introduction, DecodeError> {
        let mut reader = Reader::new(bytes);
        let identity = Identity { cluster: reader.u64()?, member: NodeId::decode(&mut reader)? };
        let mut members = BTreeMap::new();
        for _ in 0..reader.counted(NodeId::MIN_BYTES + Bytes::MIN_BYTES)? {
            members.insert(NodeId::decode(&mut reader)?, Note::of(reader.bytes()?)?);
        }
        Ok(Introduction { identity, members })
    }
}

/// What became of a change, for whoever asked for it elsewhere.
fn changed_to_bytes(changed: &Changed) -> Vec<u8> {
    match changed {
        Ok(Ok(configuration)) => [vec![0], to_bytes(configuration)].concat(),
        Ok(Err(Denial::Failed(failure))) | Err(failure) => [vec![1], to_bytes(failure)].concat(),
        Ok(Err(Denial::NotFound)) => vec![2],
        Ok(Err(Denial::UrlExists)) => vec![3],
        Ok(Err(Denial::NotLearner)) => vec![4],
        Ok(Err(Denial::NotInSync)) => vec![5],
        Ok(Err(Denial::TooFewStarted)) => vec![6],
    }
}

fn changed(bytes: &[u8]) -> Result<Changed, DecodeError> {
    let mut reader = Reader::new(bytes);
    Ok(match reader.tag(7)? {
        0 => Ok(Ok(from_bytes::<Configuration>(&bytes[1..])?)),
        1 => Err(from_bytes::<Failure>(&bytes[1..])?),
        denial => Ok(Err([
            Denial::NotFound,
            Denial::UrlExists,
            Denial::NotLearner,
            Denial::NotInSync,
            Denial::TooFewStarted,
        ][usize::from(denial) - 2])),
    })
}

async fn read_content(stream: &mut (impl AsyncRead + Unpin), length: u32) -> io::Result<Vec<u8>> {
    if length as usize > CONTENT_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut content = Vec::new();
    stream.take(u64::from(length)).read_to_end(&mut content).await?;
    if content.len() < length as usize { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(content) }
}

/// Asks somebody who was reached.
async fn ask(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), question: &Question) -> io::Result<Vec<u8>> {
    send(stream, &question.to_bytes()).await?;
    let length = stream.read_u32_le().await?;
    read_content(stream, length).await
}

/// Has the leader change who takes part, which is found at one of these addresses.
pub(crate) async fn pass_on(
    links: &Links,
    addresses: Vec<String>,
    cluster: u64,
    changes: Vec<MemberChange>,
    patience: Duration,
) -> Changed {
    // Until it is asked nothing can have happened.
    let mut outcome = Err(Failure::Refused(Refusal::NotLeader { hint: None }));
    for address in addresses {
        let Ok(Ok(mut stream)) = timeout(patience, links.connect(&address)).await else { continue };
        let question = Question::Change(cluster, changes);
        outcome = match timeout(2 * patience, ask(&mut stream, &question)).await {
            Ok(Ok(bytes)) => changed(&bytes).unwrap_or(Err(Failure::Unknown)),
            _ => Err(Failure::Unknown),
        };
        break;
    }
    outcome
}

/// Reads the rest of a question, whose magic and version were read, and answers it.
///
/// # Errors
/// It makes no sense, or whoever has asked is gone.
pub(crate) async fn answer(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    length: u32,
    own: Identity,
    client: &Client,
) -> io::Result<()> {
    let content = read_content(stream, length).await?;
    let bytes = match Question::of(&content)? {
        Question::Who(place) => match who(&place, own, client).await {
            Ok(introduction) => [vec![1], introduction.to_bytes()].concat(),
            Err(reason) => [vec![0], reason.into_bytes()].concat(),
        },
        Question::Change(cluster, _) if cluster != own.cluster => {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Question::Change(_, changes) => changed_to_bytes(&client.change_here(changes).await),
    };
    let mut framed = Vec::with_capacity(4 + bytes.len());
    framed.put_bytes(&bytes);
    send(stream, &framed).await
}

async fn who(place: &str, own: Identity, client: &Client) -> Result<Introduction, String> {
    // It may have been added a moment ago, elsewhere. Without a leader this is as good as what is known here.
    let is_recent = client.read().await.is_ok();
    let members = client.members();
    let is_there = |note: &Note| note.peer_urls.iter().any(|url| address(url) == address(place));
    match members.iter().find(|member| is_there(&member.note)) {
        Some(member) => Ok(Introduction {
            identity: Identity { member: member.id, ..own },
            members: members.iter().map(|member| (member.id, member.note.clone())).collect(),
        }),
        None if !is_recent => Err("nobody leads the cluster".to_owned()),
        None => Err(format!("the cluster has no member at {place}: add it first, with `dkv member add`")),
    }
}

/// Asks a running cluster who the member is that it knows to be found at `own`. `others` are addresses of its members, all
/// of which are asked at once.
///
/// # Errors
/// Nobody knows; the text says why.
pub async fn join(
    links: &Links,
    own: &str,
    others: &[String],
    patience: Duration,
) -> Result<Introduction, String> {
    let mut asked = JoinSet::new();
    for other in others {
        let (other, question, links) =
            (address(other).to_owned(), Question::Who(own.to_owned()), links.clone());
        asked.spawn(async move {
            let ask = async { ask(&mut links.connect(&other).await?, &question).await };
            let answer = match timeout(patience, ask).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(error)) => return Err(format!("{other}: {error}")),
                Err(_) => return Err(format!("{other}: it does not answer")),
            };
            match answer.split_first() {
                Some((1, introduction)) => {
                    Introduction::of(introduction).map_err(|error| format!("{other}: {error}"))
                }
                Some((_, reason)) => Err(format!("{other}: {}", String::from_utf8_lossy(reason))),
                None => Err(format!("{other}: it says nothing")),
            }
        });
    }
    let mut reasons = Vec::new();
    while let Some(answer) = asked.join_next().await {
        match answer.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(introduction) => return Ok(introduction),
            Err(reason) => reasons.push(reason),
        }
    }
    reasons.sort();
    Err(reasons.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_and_answers_are_read_as_they_were_written() {
        let member = NodeId(4);
        let changes = vec![
            MemberChange::AddLearner(member),
            MemberChange::Promote(member),
            MemberChange::Remove(member),
        ];
        for question in [Question::Who("a:2380".to_owned()), Question::Change(7, changes)] {
            let bytes = question.to_bytes();
            assert_eq!(Question::of(&bytes[16..]), Ok(question));
            (16..bytes.len()).for_each(|end| assert!(Question::of(&bytes[16..end]).is_err()));
        }
        let configuration = Configuration::of_voters([member]);
        let failure = Failure::Refused(Refusal::ChangeInProgress);
        for outcome in
            [Ok(Ok(configuration)), Ok(Err(Denial::NotInSync)), Ok(Err(Denial::TooFewStarted)), Err(failure)]
        {
            assert_eq!(changed(&changed_to_bytes(&outcome)), Ok(outcome));
        }
        let note = Note { name: "n4".to_owned(), ..Note::default() };
        let identity = Identity { cluster: 1, member };
        let introduction = Introduction { identity, members: [(member, note)].into() };
        assert_eq!(Introduction::of(&introduction.to_bytes()), Ok(introduction));
    }
}
