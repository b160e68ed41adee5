//! What members say to each other before anything else: who they are, and which versions of the protocol they speak.
//!
//! ```text
//! greeting   magic "DKVPEERS"  lowest version u16  highest version u16  length u32  content
//! content    cluster u64  from u64  to u64  directory u64  generation u64  token u64  term u64  last index u64
//!            what follows u64: 0 packets, 1 pieces of snapshots
//! answer     verdict u8  version u16  length u16  text in UTF-8
//! place      length u16  text in UTF-8: where others find whoever has greeted and is welcome
//! ```
//!
//! A later version may add to the end of the content; an earlier one passes over what it does not know. The answer names the
//! version that both will speak, the highest that both know. So members of two versions of dkv that follow each other work
//! together, and one can be replaced after the other.

use std::ops::RangeInclusive;

use crate::codec::{DecodeError, Reader, Writer};
use crate::node::membership::admission::Held;
use crate::node::membership::member_file::Start;
use crate::node::transport::peers::Lane;
use crate::raft::{Index, NodeId, Term};

/// The versions of what members say to each other that this program speaks.
pub(crate) const VERSIONS: RangeInclusive<u16> = 2..=3;

/// From this version on a leader says how much it holds.
pub(crate) const LEADERS_TELL: u16 = 3;

const MAGIC: &[u8; 8] = b"DKVPEERS";

/// What stands before the content of a greeting.
pub(crate) const HEADER_BYTES: usize = 16;

/// What stands before the text of an answer.
pub(crate) const ANSWER_HEADER_BYTES: usize = 5;

/// Longer than the content of any version will be.
const CONTENT_BYTES_MAX: usize = 4096;

/// Who comes to whom, and with what.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Greeting {
    pub(crate) cluster: u64,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) start: Start,
    pub(crate) held: Held,
    pub(crate) lane: Lane,
}

/// What whoever is greeted answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// Go on, in this version.
    Welcome(u16),
    /// Nobody here talks to you, for this reason; that may change.
    NotHere(String),
    /// A member of another cluster is here.
    OtherCluster,
    /// You must not take part, for this reason, and that will not change.
    Stop(String),
    /// You do not take part any more.
    Removed,
}

/// What it means to an operator that a member of another cluster answers.
pub const OTHER_CLUSTER: &str =
    "a member of another cluster is there; all that found one have the same names and the same token";

impl Greeting {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let Greeting { cluster, from, to, start, held, lane } = self;
        let Start { directory, generation, token } = start;
        let Held { term, last } = held;
        let words = [cluster, from.0, to.0, directory, generation, token, term.0, last.0, lane as u64];
        let mut bytes = MAGIC.to_vec();
        bytes.put_u16(*VERSIONS.start());
        bytes.put_u16(*VERSIONS.end());
        bytes.put_count(words.len() * 8);
        words.into_iter().for_each(|word| bytes.put_u64(word));
        bytes
    }

    /// The versions that whoever greets speaks, and the length of what follows.
    pub(crate) fn header(bytes: &[u8; HEADER_BYTES]) -> Option<(RangeInclusive<u16>, usize)> {
        let mut reader = Reader::new(bytes.strip_prefix(MAGIC)?);
        let versions = reader.u16().ok()?..=reader.u16().ok()?;
        let length = reader.u32().ok()? as usize;
        (length <= CONTENT_BYTES_MAX && !versions.is_empty()).then_some((versions, length))
    }

    /// What follows the header.
    pub(crate) fn of(content: &[u8]) -> Result<Greeting, DecodeError> {
        let mut reader = Reader::new(content);
        let greeting = Greeting {
            cluster: reader.u64()?,
            from: NodeId(reader.u64()?),
            to: NodeId(reader.u64()?),
            start: Start { directory: reader.u64()?, generation: reader.u64()?, token: reader.u64()? },
            held: Held { term: Term(reader.u64()?), last: Index(reader.u64()?) },
            lane: if reader.u64()? == Lane::Pieces as u64 { Lane::Pieces } else { Lane::Packets },
        };
        let makes_sense = greeting.from != greeting.to && greeting.start.generation > 0;
        if makes_sense { Ok(greeting) } else { Err(reader.error("nobody greets like that")) }
    }
}

/// The version to speak with somebody who speaks these.
pub(crate) fn common_version(theirs: &RangeInclusive<u16>) -> Result<u16, String> {
    let version = *theirs.end().min(VERSIONS.end());
    if version >= *theirs.start().max(VERSIONS.start()) {
        return Ok(version);
    }
    Err(format!(
        "it speaks versions {} to {} of the members' protocol, and this member {} to {}: go from one version of dkv to the \
         next, one member after the other",
        theirs.start(),
        theirs.end(),
        VERSIONS.start(),
        VERSIONS.end()
    ))
}

impl Answer {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let (verdict, version, text) = match self {
            Answer::NotHere(reason) => (0, 0, reason.as_str()),
            Answer::Welcome(version) => (1, *version, ""),
            Answer::Stop(reason) => (2, 0, reason.as_str()),
            Answer::Removed => (3, 0, ""),
            // Whoever does not know this one reads why nobody talks to him.
            Answer::OtherCluster => (4, 0, OTHER_CLUSTER),
        };
        let text = &text[..text.floor_char_boundary(1000)];
        let mut bytes = vec![verdict];
        bytes.put_u16(version);
        bytes.put_u16(text.len() as u16);
        bytes.extend_from_slice(text.as_bytes());
        bytes
    }

    /// The length of the text that follows.
    pub(crate) fn text_bytes(header: &[u8; ANSWER_HEADER_BYTES]) -> usize {
        usize::from(u16::from_le_bytes([header[3], header[4]]))
    }

    pub(crate) fn of(header: &[u8; ANSWER_HEADER_BYTES], text: &[u8]) -> Answer {
        let reason = String::from_utf8_lossy(text).into_owned();
        match header[0] {
            1 => Answer::Welcome(u16::from_le_bytes([header[1], header[2]])),
            2 => Answer::Stop(reason),
            3 => Answer::Removed,
            4 => Answer::OtherCluster,
            _ => Answer::NotHere(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn greeting() -> Greeting {
        let start = Start { directory: 4, generation: 5, token: 6 };
        let held = Held { term: Term(7), last: Index(8) };
        Greeting { cluster: 1, from: NodeId(2), to: NodeId(3), start, held, lane: Lane::Pieces }
    }

    #[test]
    fn a_greeting_is_read_as_it_was_written_and_more_is_passed_over() {
        let mut bytes = greeting().to_bytes();
        let (header, content) = bytes.split_first_chunk().expect("it has a header");
        assert_eq!(Greeting::header(header), Some((VERSIONS, content.len())));
        assert_eq!(Greeting::of(content), Ok(greeting()));
        assert!(Greeting::of(&content[1..]).is_err());
        bytes.extend_from_slice(b"of a later version");
        assert_eq!(Greeting::of(&bytes[HEADER_BYTES..]), Ok(greeting()));
        assert_eq!(Greeting::header(&[0xff; HEADER_BYTES]), None);
    }

    #[test]
    fn two_versions_speak_the_highest_that_both_know() {
        assert_eq!(common_version(&(1..=2)), Ok(2));
        assert_eq!(common_version(&(1..=9)), Ok(3));
        assert!(common_version(&(4..=9)).is_err_and(|reason| reason.contains("versions 4 to 9")));
    }

    #[test]
    fn an_answer_is_read_as_it_was_written() {
        let reasons = [Answer::NotHere("gone".to_owned()), Answer::Stop("ä".repeat(500))];
        for answer in reasons.into_iter().chain([Answer::Welcome(3), Answer::Removed]) {
            let bytes = answer.to_bytes();
            let (header, text) = bytes.split_first_chunk().expect("it has a header");
            assert_eq!(Answer::text_bytes(header), text.len());
            assert_eq!(Answer::of(header, text), answer);
        }
    }
}
