//! What the cluster notes of each of its members ([`kv::Members`](Members) keeps it), and who takes part.
//!
//! ```text
//! note   version u8 = 1  flags u8 (1 is to vote, 2 removed)  name  told  where members find it: list  where clients do: list
//! ```
//!
//! Texts are bytes with their length before them. A later version may add to the end; an earlier one passes over what it does
//! not know.

use std::collections::BTreeMap;
use std::future::pending;

use crate::codec::{DecodeError, Reader, Writer};
use crate::handoff::Watch;
use crate::kv::Members;
use crate::raft::{Bytes, Configuration, Index, NodeId};

const VERSION: u8 = 1;

/// What is noted of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Note {
    /// Its name; empty until it has started.
    pub name: String,
    /// Where other members find it, as URLs.
    pub peer_urls: Vec<String>,
    /// Where clients find it, as URLs.
    pub client_urls: Vec<String>,
    /// Where others find it by its own settings, as it was when it last started. What an operator has said since outweighs
    /// them until they change.
    pub told: String,
    /// It was added to vote, and will as soon as it has caught up.
    pub is_to_vote: bool,
    /// It was removed: neither it nor anybody else takes part under its id again.
    pub is_removed: bool,
}

impl Note {
    /// Its bytes, for the log.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let Note { name, peer_urls, client_urls, told, is_to_vote, is_removed } = self;
        let mut bytes = vec![VERSION, u8::from(*is_to_vote) | u8::from(*is_removed) << 1];
        bytes.put_bytes(name.as_bytes());
        bytes.put_bytes(told.as_bytes());
        for urls in [peer_urls, client_urls] {
            bytes.put_count(urls.len());
            urls.iter().for_each(|url| bytes.put_bytes(url.as_bytes()));
        }
        bytes.into()
    }

    /// With what the member says of itself when it starts.
    pub(crate) fn told_by(self, own: &Note) -> Note {
        let Note { name, client_urls, told, .. } = own.clone();
        let is_first = self.peer_urls.is_empty();
        let has_moved = !told.is_empty() && (is_first || !self.told.is_empty() && self.told != told);
        let peer_urls = if has_moved { vec![told.clone()] } else { self.peer_urls };
        Note { name, client_urls, told, peer_urls, ..self }
    }

    /// What these bytes say.
    ///
    /// # Errors
    /// They are none of this version.
    pub fn of(bytes: &[u8]) -> Result<Note, DecodeError> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(DecodeError::new(0, "unknown version"));
        }
        let flags = reader.u8()?;
        let text = |reader: &mut Reader<'_>| {
            let text = String::from_utf8(reader.bytes()?.to_vec());
            text.map_err(|_| reader.error("this is no text"))
        };
        let (name, told) = (text(&mut reader)?, text(&mut reader)?);
        let mut urls = || (0..reader.counted(4)?).map(|_| text(&mut reader)).collect::<Result<Vec<_>, _>>();
        Ok(Note {
            name,
            told,
            peer_urls: urls()?,
            client_urls: urls()?,
            is_to_vote: flags & 1 != 0,
            is_removed: flags & 2 != 0,
        })
    }
}

/// Host and port of a URL.
pub(crate) fn address(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/')
}

/// Waits until a member is gone for good.
pub(crate) async fn lose(roster: &Watch<Index, Roster>, member: NodeId) {
    let mut seen = roster.latest();
    while !seen.value.has_lost(member) {
        seen = match roster.reached(seen.version.next()).await {
            Ok(next) => next,
            // The server stops, which has nothing to do with the member.
            Err(_) => return pending().await,
        };
    }
}

/// Who takes part and what is noted of everybody who ever did, after some entry of the log.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    /// Who takes part.
    pub configuration: Configuration,
    /// The notes.
    pub members: Members,
}

/// A member as it is listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its id.
    pub id: NodeId,
    /// What is noted of it.
    pub note: Note,
    /// It receives the log and does not vote.
    pub is_learner: bool,
}

impl Roster {
    /// What is noted of a member, if anything that this version of the program understands.
    #[must_use]
    pub fn note(&self, member: NodeId) -> Option<Note> {
        self.members.get(member).and_then(|note| Note::of(note).ok())
    }

    /// Whether a member was there and is gone for good.
    #[must_use]
    pub fn has_lost(&self, member: NodeId) -> bool {
        !self.configuration.contains(member) && self.note(member).is_some_and(|note| note.is_removed)
    }

    /// All who take part, ascending. Of members that have not told of themselves yet `founders` may say something.
    #[must_use]
    pub fn list(&self, founders: &BTreeMap<NodeId, Note>) -> Vec<Listed> {
        let members = self.configuration.members().map(|id| Listed {
            id,
            note: self.note(id).or_else(|| founders.get(&id).cloned()).unwrap_or_default(),
            is_learner: !self.configuration.is_voter(id),
        });
        let mut members: Vec<_> = members.collect();
        members.sort_by_key(|member| member.id);
        members
    }

    /// An id that nobody has had.
    #[must_use]
    pub fn next_id(&self) -> NodeId {
        let noted = self.members.iter().map(|(member, _)| member);
        NodeId(noted.chain(self.configuration.members()).max().map_or(1, |last| last.0 + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note() -> Note {
        let urls = |port: &str| vec![format!("http://a:{port}"), format!("http://b:{port}")];
        let (peer_urls, client_urls) = (urls("2380"), urls("2379"));
        let (name, told) = ("n4".to_owned(), "http://a:2380".to_owned());
        Note { name, peer_urls, client_urls, told, is_to_vote: true, is_removed: false }
    }

    #[test]
    fn a_note_is_read_as_it_was_written_and_more_is_passed_over() {
        let mut bytes = note().to_bytes().to_vec();
        assert_eq!(Note::of(&bytes), Ok(note()));
        (0..bytes.len()).for_each(|length| assert!(Note::of(&bytes[..length]).is_err(), "cut to {length}"));
        bytes.extend_from_slice(b"of a later version");
        assert_eq!(Note::of(&bytes), Ok(note()));
        assert_eq!(address("https://a:2380/"), "a:2380");
    }

    /// A member may be started with old settings after an operator has said where it is now.
    #[test]
    fn what_an_operator_says_holds_until_the_member_is_told_otherwise() {
        let noted = |note: &Note| note.peer_urls.join(",");
        let own = |told: &str| Note { told: told.to_owned(), ..note() };
        let first = Note::default().told_by(&own("http://a:1"));
        assert_eq!(noted(&first), "http://a:1");
        let moved = Note { peer_urls: vec!["http://a:2".to_owned()], ..first };
        let restarted = moved.told_by(&own("http://a:1"));
        assert_eq!(noted(&restarted), "http://a:2");
        assert_eq!(noted(&restarted.told_by(&own("http://a:3"))), "http://a:3");
    }

    #[test]
    fn ids_are_never_given_again() {
        let mut roster =
            Roster { configuration: Configuration::of_voters([1, 2].map(NodeId)), ..Roster::default() };
        assert_eq!(roster.next_id(), NodeId(3));
        roster.members.set(NodeId(3), Note { is_removed: true, ..note() }.to_bytes());
        assert_eq!(roster.next_id(), NodeId(4));
        assert!(roster.has_lost(NodeId(3)) && !roster.has_lost(NodeId(4)));
        roster.configuration.learners.insert(NodeId(3));
        assert!(!roster.has_lost(NodeId(3)), "its removal is not committed yet");
        assert_eq!(roster.list(&BTreeMap::new()).len(), 3);
    }
}
