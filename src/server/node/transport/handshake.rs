//! The handshake that opens a peer connection. It names the member, its data directory and its protocol versions.
//!
//! ```text
//! hello     magic "DKVPEERS"  lowest version u16  highest version u16  length u32  content
//! content   cluster u64  from u64  to u64  directory u64  generation u64  token u64  term u64  last index u64
//!           lane u64: 0 control, 1 bulk, 2 gossip (since version 5), 3 one request, 4 entries (both since version 7),
//!           5 a call back, 6 a sentinel (both since version 8)
//!           count u32  (member u64  directory u64)*: the peers that the sender has met; absent in release 0.1.0
//!           level u8: the highest feature level that the sender agrees to; since version 4
//!           holder, optional: from u64  five words as from directory on  peers met; since version 7
//! verdict   kind u8  version u16  length u16  UTF-8 text; in a refusal, the version is 1 if the refusal is proven
//! address   length u16  UTF-8 text: the advertised peer URL of the accepted member
//! ```
//!
//! A later version may append fields to the content, and an earlier one skips them. The verdict names the highest
//! version that both members know. Consecutive releases therefore work together during a rolling upgrade.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::peers::Lane;
use crate::core::codec::{DecodeError, Reader, Writer};
use crate::core::host::admission::{Claim, Incarnation, LogPosition};
use crate::core::machine::Level;
use crate::core::raft::{Index, NodeId, Term};
use crate::core::requests::handshakes::VERSIONS;
use crate::server::node::membership::admission::OTHER_CLUSTER;

/// From this version on, a leader sends its durable position.
pub(super) const POSITION_FRAMES_SINCE: u16 = 3;

/// From this version on, a member has the gossip lane.
pub(super) const GOSSIP_SINCE: u16 = 5;

/// From this version on, a member has the lane for entries.
pub(super) const ENTRIES_SINCE: u16 = 7;

/// From this version on, a member sends receipts, calls back, and keeps sentinels.
pub(super) const RECEIPTS_SINCE: u16 = 8;

/// How long a handshake may take.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

const MAGIC: &[u8; 8] = b"DKVPEERS";

/// The bytes before the content of a hello.
pub(super) const HEADER_BYTES: usize = 16;

/// The bytes before the text of a verdict.
pub(super) const VERDICT_HEADER_BYTES: usize = 5;

/// No version will have a longer content.
const CONTENT_BYTES_MAX: usize = 4096;

// The kinds of verdicts.
const UNAVAILABLE: u8 = 0;
const ACCEPTED: u8 = 1;
const REFUSED: u8 = 2;
const REMOVED: u8 = 3;
const OF_OTHER_CLUSTER: u8 = 4;

/// No version will have more kinds of verdicts.
const KINDS_MAX: u8 = 16;

/// A verdict's text is cut to this length.
const TEXT_BYTES_MAX: usize = 1000;

/// How release 0.1.0 begins to refuse a directory whose id it knows. No stranger knows that id, so it is a proof.
const OLDER_COPY: &str = "its directory is an older copy";

/// The first message of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) cluster: u64,
    pub(crate) to: NodeId,
    pub(crate) lane: Lane,
    pub(crate) claim: Claim,
    pub(crate) max_level: Level,
    /// In a data group, the claim of the sender's member in the meta group.
    pub(crate) holder: Option<Claim>,
}

/// The reply to a hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The connection goes on in this protocol version.
    Accepted(u16),
    /// The connection is not possible now, for this reason.
    Unavailable(String),
    /// The receiver belongs to another cluster.
    OtherCluster,
    /// The sender's directory is stale, for this reason.
    Refused { reason: String, is_proven: bool },
    /// The sender was removed from the cluster.
    Removed { is_proven: bool },
}

fn put_start(Claim { incarnation, position, .. }: &Claim, bytes: &mut Vec<u8>) {
    let Incarnation { directory, generation, token } = *incarnation;
    for word in [directory, generation, token, position.term.0, position.last.0] {
        bytes.put_u64(word);
    }
}

fn start(reader: &mut Reader<'_>) -> Result<(Incarnation, LogPosition), DecodeError> {
    let incarnation =
        Incarnation { directory: reader.u64()?, generation: reader.u64()?, token: reader.u64()? };
    if incarnation.generation == 0 {
        return Err(reader.error("invalid handshake: the generation is 0"));
    }
    Ok((incarnation, LogPosition { term: Term(reader.u64()?), last: Index(reader.u64()?) }))
}

fn put_met(claim: &Claim, bytes: &mut Vec<u8>) {
    bytes.put_count(claim.met.len());
    for (member, directory) in &claim.met {
        bytes.put_u64(member.0);
        bytes.put_u64(*directory);
    }
}

fn met(reader: &mut Reader<'_>) -> Result<BTreeMap<NodeId, u64>, DecodeError> {
    let mut met = BTreeMap::new();
    for _ in 0..reader.counted(16)? {
        let member = NodeId(reader.u64()?);
        let directory = reader.u64()?;
        met.insert(member, directory);
    }
    Ok(met)
}

fn holder(reader: &mut Reader<'_>) -> Result<Claim, DecodeError> {
    let from = NodeId(reader.u64()?);
    let (incarnation, position) = start(reader)?;
    Ok(Claim { from, incarnation, position, met: met(reader)? })
}

impl Hello {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u16(*VERSIONS.start());
        bytes.put_u16(*VERSIONS.end());
        bytes.put_bytes(&self.content());
        bytes
    }

    pub(super) fn content(&self) -> Vec<u8> {
        let Hello { cluster, to, lane, claim, max_level, holder } = self;
        let mut bytes = Vec::new();
        for word in [*cluster, claim.from.0, to.0] {
            bytes.put_u64(word);
        }
        put_start(claim, &mut bytes);
        bytes.put_u64(*lane as u64);
        put_met(claim, &mut bytes);
        bytes.put_u8(max_level.number());
        bytes.put_bool(holder.is_some());
        if let Some(holder) = holder {
            bytes.put_u64(holder.from.0);
            put_start(holder, &mut bytes);
            put_met(holder, &mut bytes);
        }
        bytes
    }

    /// The sender's versions and the length of the content, if this is the header of a hello.
    pub(super) fn header(bytes: &[u8; HEADER_BYTES]) -> Option<(RangeInclusive<u16>, usize)> {
        let mut reader = Reader::new(bytes.strip_prefix(MAGIC)?);
        let versions = reader.u16().ok()?..=reader.u16().ok()?;
        let length = reader.u32().ok()? as usize;
        if length > CONTENT_BYTES_MAX || versions.is_empty() {
            return None;
        }
        Some((versions, length))
    }

    pub(super) fn decode(content: &[u8]) -> Result<Hello, DecodeError> {
        let mut reader = Reader::new(content);
        let cluster = reader.u64()?;
        let from = NodeId(reader.u64()?);
        let to = NodeId(reader.u64()?);
        if from == to {
            return Err(reader.error("invalid handshake: the sender is the receiver"));
        }
        let (incarnation, position) = start(&mut reader)?;
        let lane = match reader.u64()? {
            1 => Lane::Bulk,
            2 => Lane::Gossip,
            3 => Lane::Request,
            4 => Lane::Entries,
            5 => Lane::CallBack,
            6 => Lane::Sentinel,
            _ => Lane::Control,
        };
        // An earlier version ends before one of these fields.
        let met = if reader.remaining() > 0 { met(&mut reader)? } else { BTreeMap::new() };
        let max_level = reader.u8().map_or(Level::FIRST, Level);
        let holder = if reader.remaining() > 0 { reader.option(holder)? } else { None };
        Ok(Hello { cluster, to, lane, claim: Claim { from, incarnation, position, met }, max_level, holder })
    }
}

impl Verdict {
    /// The peer speaks only these protocol versions, and this build speaks none of them.
    pub(super) fn no_common_version(theirs: &RangeInclusive<u16>) -> Verdict {
        Verdict::Unavailable(format!(
            "the peer supports protocol versions {} to {}, but this member supports {} to {}: upgrade one release at a \
             time",
            theirs.start(),
            theirs.end(),
            VERSIONS.start(),
            VERSIONS.end()
        ))
    }

    /// The protocol version is too old for a cluster at `level`.
    pub(super) fn outdated(level: Level) -> Verdict {
        Verdict::Unavailable(format!(
            "the cluster is at feature level {level}, and one end of this connection runs a release that cannot read it: \
             upgrade that member"
        ))
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let (kind, version, text) = match self {
            Verdict::Unavailable(reason) => (UNAVAILABLE, 0, reason.as_str()),
            Verdict::Accepted(version) => (ACCEPTED, *version, ""),
            Verdict::Refused { reason, is_proven } => (REFUSED, u16::from(*is_proven), reason.as_str()),
            Verdict::Removed { is_proven } => (REMOVED, u16::from(*is_proven), ""),
            // A build that does not know a kind treats it as `Unavailable` and shows the text.
            Verdict::OtherCluster => (OF_OTHER_CLUSTER, 0, OTHER_CLUSTER),
        };
        let text = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
        let mut bytes = vec![kind];
        bytes.put_u16(version);
        bytes.put_u16(text.len() as u16);
        bytes.extend_from_slice(text.as_bytes());
        bytes
    }

    /// Whether a member may have sent this header. Other services answer with text or a TLS record.
    pub(super) fn is_header(header: &[u8; VERDICT_HEADER_BYTES]) -> bool {
        header[0] < KINDS_MAX
    }

    /// Whether a member may have sent this text. The settings of HTTP/2 read as a header, followed by stream id 0.
    pub(super) fn is_text(text: &[u8]) -> bool {
        text != [0; 4]
    }

    /// The length of the text that follows a header.
    pub(super) fn text_bytes(header: &[u8; VERDICT_HEADER_BYTES]) -> usize {
        usize::from(u16::from_le_bytes([header[3], header[4]]))
    }

    pub(super) fn decode(header: &[u8; VERDICT_HEADER_BYTES], text: &[u8]) -> Verdict {
        let reason = String::from_utf8_lossy(text).into_owned();
        let version = u16::from_le_bytes([header[1], header[2]]);
        // A refusal names no version, and uses that field for its proof.
        let is_proven = version == 1;
        match header[0] {
            ACCEPTED => Verdict::Accepted(version),
            REFUSED => Verdict::Refused { is_proven: is_proven || reason.starts_with(OLDER_COPY), reason },
            REMOVED => Verdict::Removed { is_proven },
            OF_OTHER_CLUSTER => Verdict::OtherCluster,
            _ => Verdict::Unavailable(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        let incarnation = Incarnation { directory: 4, generation: 5, token: 6 };
        let position = LogPosition { term: Term(7), last: Index(8) };
        let claim = Claim { from: NodeId(2), incarnation, position, met: [(NodeId(3), 9)].into() };
        let holder = Some(Claim { from: NodeId(5), ..claim.clone() });
        Hello { cluster: 1, to: NodeId(3), lane: Lane::Bulk, claim, max_level: Level::LATEST, holder }
    }

    #[test]
    fn a_hello_round_trips_and_extra_fields_are_skipped() {
        let mut bytes = hello().to_bytes();
        let (header, content) = bytes.split_first_chunk().expect("it has a header");
        assert_eq!(Hello::header(header), Some((VERSIONS, content.len())));
        assert_eq!(Hello::decode(content), Ok(hello()));
        assert!(Hello::decode(&content[..content.len() - 2]).is_err());
        let old = Hello::decode(&content[..72]).map(|old| (old.claim.met.len(), old.max_level));
        assert_eq!(old, Ok((0, Level::FIRST)), "as 0.1.0 sends it");
        bytes.extend_from_slice(b"of a later version");
        assert_eq!(Hello::decode(&bytes[HEADER_BYTES..]), Ok(hello()));
        assert_eq!(Hello::header(&[0xff; HEADER_BYTES]), None);
    }

    #[test]
    fn a_verdict_round_trips() {
        let reasons = [
            Verdict::Unavailable("gone".to_owned()),
            Verdict::Refused { reason: "ä".repeat(500), is_proven: false },
        ];
        for verdict in reasons.into_iter().chain([Verdict::Accepted(3), Verdict::Removed { is_proven: true }])
        {
            let bytes = verdict.to_bytes();
            let (header, text) = bytes.split_first_chunk().expect("it has a header");
            assert!(Verdict::is_header(header) && Verdict::is_text(text));
            assert_eq!(Verdict::text_bytes(header), text.len());
            assert_eq!(Verdict::decode(header, text), verdict);
        }
    }
}
