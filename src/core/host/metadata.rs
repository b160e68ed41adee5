//! The replicated metadata of members: names, URLs, and whether a member was removed. [`Members`] stores the bytes.
//!
//! ```text
//! metadata   version u8 = 1  flags u8 (1 becomes a voter, 2 removed, 4 spare, 8 awaited)
//!            name  advertised URL  peer URLs: list  client URLs: list
//!            level u8, only above level 1 or before another field  region, empty if only the capacity needs it
//!            capacity, if the member has one: quota u64  keys of an entry u64  bytes of an entry u64
//!            fit, if the capacity has one: quota for puts u64  memory limit of the history u64
//!            pending quota u64, only after a fit, and only while the member joins
//! ```
//!
//! Each text is preceded by its length. The level is the highest feature level that the member agrees to. Release 0.1.0
//! skips it, the region and the spare flag, and drops them when it rewrites the metadata. The releases up to 0.1.2 do
//! the same with the capacity and the awaited flag, and release 0.1.3 with the fit and the pending quota.
//!
//! A *spare* is a learner that stands by to replace a dead voter.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::address::Address;
use crate::core::codec::kv::wire_fields;
use crate::core::codec::{DecodeError, Reader, Wire, Writer};
use crate::core::kv::Members;
use crate::core::machine::{EntryLimits, Level, Region};
use crate::core::raft::{Bytes, Configuration, NodeId};

const VERSION: u8 = 1;

const SPARE: u8 = 4;
const AWAITED: u8 = 8;

/// dkv counts its ids from 1, and stays far below this.
const COUNTED_IDS: u64 = 1 << 32;

/// The metadata of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Metadata {
    /// The member's name. Empty until the member has started.
    pub name: String,
    /// The URLs for peers.
    pub peer_urls: Vec<String>,
    /// The URLs for clients.
    pub client_urls: Vec<String>,
    /// The peer URL advertised at the last start. `member update` overrides it until the flag changes.
    pub told: String,
    /// The member was added as a voter, and requests its promotion once it has caught up.
    pub is_to_vote: bool,
    /// The member was removed. Its id is never used again.
    pub is_removed: bool,
}

impl Metadata {
    /// Encodes the metadata for the log.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let Metadata { name, peer_urls, client_urls, told, is_to_vote, is_removed } = self;
        let mut bytes = vec![VERSION, u8::from(*is_to_vote) | u8::from(*is_removed) << 1];
        bytes.put_bytes(name.as_bytes());
        bytes.put_bytes(told.as_bytes());
        for urls in [peer_urls, client_urls] {
            bytes.put_count(urls.len());
            for url in urls {
                bytes.put_bytes(url.as_bytes());
            }
        }
        bytes.into()
    }

    /// Encodes the metadata of an initial member that has not started, so that the feature level does not wait for it.
    pub(crate) fn to_awaited_bytes(&self) -> Bytes {
        self.to_bytes_with(&Advertised { is_awaited: true, ..Advertised::of(&[]) })
    }

    /// Encodes the metadata with what the member advertises.
    pub(super) fn to_bytes_with(&self, advertised: &Advertised) -> Bytes {
        let Advertised { level, is_spare, is_awaited, region, capacity, pending_quota_bytes } = advertised;
        let mut bytes = self.to_bytes().to_vec();
        if *is_spare {
            bytes[1] |= SPARE;
        }
        if *is_awaited {
            bytes[1] |= AWAITED;
        }
        // A field is left out unless it or a later one is set, so that the bytes equal those of earlier releases.
        if *level > Level::FIRST || region.is_some() || capacity.is_some() {
            bytes.push(level.number());
        }
        if region.is_some() || capacity.is_some() {
            bytes.put_bytes(region.as_ref().map_or("", Region::as_str).as_bytes());
        }
        if let Some(capacity) = capacity {
            capacity.write(&mut bytes);
        }
        if let Some(quota_bytes) = pending_quota_bytes {
            quota_bytes.encode(&mut bytes);
        }
        bytes.into()
    }

    /// This metadata, updated with the settings that the member has started with.
    pub(super) fn announced(self, own: &Metadata) -> Metadata {
        let Metadata { name, client_urls, told, .. } = own.clone();
        let is_first = self.peer_urls.is_empty();
        let uses_tls = |url: &str| url.starts_with("https://");
        let is_same =
            Address::of(&self.told) == Address::of(&told) && uses_tls(&self.told) == uses_tls(&told);
        // An operator may have set the peer URLs. They hold until the member advertises another URL than at its
        // previous start.
        let has_changed = !self.told.is_empty() && !is_same;
        let has_moved = !told.is_empty() && (is_first || has_changed);
        let peer_urls = if has_moved { vec![told.clone()] } else { self.peer_urls };
        Metadata { name, client_urls, told, peer_urls, ..self }
    }

    /// Decodes metadata.
    ///
    /// # Errors
    /// The bytes are malformed or have an unknown version.
    pub fn of(bytes: &[u8]) -> Result<Metadata, DecodeError> {
        Metadata::read(&mut Reader::new(bytes))
    }

    /// Reads the fields that release 0.1.0 knows.
    fn read(reader: &mut Reader<'_>) -> Result<Metadata, DecodeError> {
        if reader.u8()? != VERSION {
            return Err(DecodeError::new(0, "unknown version"));
        }
        let flags = reader.u8()?;
        let text = |reader: &mut Reader<'_>| {
            let text = String::from_utf8(reader.bytes()?.to_vec());
            text.map_err(|_| reader.error("the text is not UTF-8"))
        };
        let name = text(reader)?;
        let told = text(reader)?;
        let mut urls = || (0..reader.counted(4)?).map(|_| text(reader)).collect::<Result<Vec<_>, _>>();
        Ok(Metadata {
            name,
            told,
            peer_urls: urls()?,
            client_urls: urls()?,
            is_to_vote: flags & 1 != 0,
            is_removed: flags & 2 != 0,
        })
    }
}

/// What a member can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Capacity {
    /// The leader compacts the history to stay within this size.
    pub(crate) quota_bytes: u64,
    pub(crate) entry: EntryLimits,
    pub(crate) fit: Option<Fit>,
}

/// How a member's quota follows a memory limit that may have fallen.
///
/// A lower [`Capacity::quota_bytes`] would make any leader compact, even one of release 0.1.3. So a fall shows only here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Fit {
    /// Puts are refused at this size.
    pub(crate) quota_bytes: u64,
    /// The memory limit from which the limits on history follow. The member's next start continues with it.
    pub(crate) history_memory_bytes: u64,
}

wire_fields! {
    Fit<>, 16, { quota_bytes, history_memory_bytes };
}

impl Capacity {
    fn write(&self, bytes: &mut Vec<u8>) {
        self.quota_bytes.encode(bytes);
        self.entry.encode(bytes);
        if let Some(fit) = self.fit {
            fit.encode(bytes);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Capacity, DecodeError> {
        let quota_bytes = u64::decode(reader)?;
        let entry = EntryLimits::decode(reader)?;
        Ok(Capacity { quota_bytes, entry, fit: Fit::decode(reader).ok() })
    }
}

/// The part of the metadata that only the member's own announcement changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Advertised {
    pub(super) level: Level,
    pub(super) is_spare: bool,
    /// Another member has written the metadata of this initial member, which has advertised nothing yet.
    pub(super) is_awaited: bool,
    pub(super) region: Option<Region>,
    pub(super) capacity: Option<Capacity>,
    /// The quota of a member that has not joined yet. Its capacity then has a fit, and no quota.
    pub(super) pending_quota_bytes: Option<u64>,
}

impl Advertised {
    /// Reads encoded metadata. A field that is missing or malformed has its default.
    pub(super) fn of(bytes: &[u8]) -> Advertised {
        let is_spare = matches!(bytes, [VERSION, flags, ..] if flags & SPARE != 0);
        let is_awaited = matches!(bytes, [VERSION, flags, ..] if flags & AWAITED != 0);
        let mut reader = Reader::new(bytes);
        let Ok(level) = Metadata::read(&mut reader).and_then(|_| reader.u8()) else {
            return Advertised {
                level: Level::FIRST,
                is_spare,
                is_awaited,
                region: None,
                capacity: None,
                pending_quota_bytes: None,
            };
        };
        let region = Region::decode(&mut reader).ok();
        let capacity = Capacity::read(&mut reader).ok();
        let pending_quota_bytes = u64::decode(&mut reader).ok();
        Advertised { level: Level(level), is_spare, is_awaited, region, capacity, pending_quota_bytes }
    }
}

/// What a member can hold, according to its encoded metadata.
pub(crate) fn advertised_capacity(bytes: &[u8]) -> Option<Capacity> {
    Advertised::of(bytes).capacity
}

/// The highest feature level that a member agrees to, according to its encoded metadata. It may be above the latest
/// level of this build.
#[must_use]
pub fn advertised_level(bytes: &[u8]) -> Level {
    Advertised::of(bytes).level
}

/// Whether a member has written this encoded metadata itself. No other member knows its client URLs or its level, and an
/// embedded member may have no client URL.
#[must_use]
pub fn is_announcement(bytes: &[u8]) -> bool {
    advertised_level(bytes) > Level::FIRST || Metadata::of(bytes).is_ok_and(|it| !it.client_urls.is_empty())
}

/// Whether the metadata proves that a member has never announced itself. The lack of an [announcement](is_announcement)
/// is no proof, because an embedded member at level 1 announces only what the others know already.
pub(crate) fn is_newcomer(members: &Members, member: NodeId) -> bool {
    let Some(bytes) = members.get(member) else { return true };
    let is_only_added = || Metadata::of(bytes).is_ok_and(|it| it.name.is_empty() && it.told.is_empty());
    Advertised::of(bytes).is_awaited || (is_only_added() && !is_announcement(bytes))
}

/// The configuration and the metadata of all members, past ones included, after some log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Roster {
    /// The current members.
    pub configuration: Configuration,
    /// The encoded metadata.
    pub members: Members,
}

/// An item of the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The member's id.
    pub id: NodeId,
    /// The member's name and URLs.
    pub note: Metadata,
    /// Whether the member is a learner, which receives the log but does not vote.
    pub is_learner: bool,
}

impl Roster {
    /// The metadata of a member, if it has any that this build can decode.
    #[must_use]
    pub fn note(&self, member: NodeId) -> Option<Metadata> {
        self.members.get(member).and_then(|note| Metadata::of(note).ok())
    }

    /// Whether a member is a spare: a learner that may take the place of a dead voter.
    #[must_use]
    pub fn is_spare(&self, member: NodeId) -> bool {
        self.configuration.learners.contains(&member)
            && self.members.get(member).is_some_and(|note| Advertised::of(note).is_spare)
    }

    /// Whether a member has certainly never announced itself.
    pub(crate) fn is_newcomer(&self, member: NodeId) -> bool {
        is_newcomer(&self.members, member)
    }

    /// The quota of a member that has not [joined](super::joining) yet, and so binds no other member.
    pub(crate) fn pending_quota_bytes(&self, member: NodeId) -> Option<u64> {
        Advertised::of(self.members.get(member)?).pending_quota_bytes
    }

    /// The region that a member named at its latest start.
    #[must_use]
    pub fn region(&self, member: NodeId) -> Option<String> {
        Advertised::of(self.members.get(member)?).region.map(|region| region.as_str().into())
    }

    /// Whether a member was removed. The metadata marks a member before the change, and also if the change then fails.
    ///
    /// The log does not name the initial members. A member that joins therefore has no configuration while it applies
    /// the first entries, and cannot tell.
    #[must_use]
    pub fn has_lost(&self, member: NodeId) -> bool {
        !self.configuration.voters.is_empty()
            && !self.configuration.contains(member)
            && self.note(member).is_some_and(|note| note.is_removed)
    }

    /// The current members, by id. `founders` describes initial members that have not announced themselves yet.
    #[must_use]
    pub fn list(&self, founders: &BTreeMap<NodeId, Metadata>) -> Vec<Listed> {
        let members = self.configuration.members().map(|id| Listed {
            id,
            note: self.note(id).or_else(|| founders.get(&id).cloned()).unwrap_or_default(),
            is_learner: !self.configuration.is_voter(id),
        });
        let mut members: Vec<_> = members.collect();
        members.sort_by_key(|member| member.id);
        members
    }

    /// An id that no member has had.
    #[must_use]
    pub fn next_id(&self) -> NodeId {
        // Metadata is never deleted, so it covers the removed members too.
        let noted = self.members.iter().map(|(member, _)| member);
        let used = BTreeSet::from_iter(noted.chain(self.configuration.members()));
        // The ids that come from etcd are hashes. A program that reads JSON numbers as floats could not tell one from its
        // successor, so the count leaves them out.
        let last = used.range(..NodeId(COUNTED_IDS)).next_back().map_or(0, |last| last.0);
        (last + 1..).map(NodeId).find(|id| !used.contains(id)).expect("most ids are unused")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note() -> Metadata {
        let urls = |port: &str| vec![format!("http://a:{port}"), format!("http://b:{port}")];
        let peer_urls = urls("2380");
        let client_urls = urls("2379");
        let name = "n4".to_owned();
        let told = "http://a:2380".to_owned();
        Metadata { name, peer_urls, client_urls, told, is_to_vote: true, is_removed: false }
    }

    #[test]
    fn metadata_round_trips_and_extra_fields_are_skipped() {
        let mut bytes = note().to_bytes().to_vec();
        assert_eq!(Metadata::of(&bytes), Ok(note()));
        (0..bytes.len())
            .for_each(|length| assert!(Metadata::of(&bytes[..length]).is_err(), "cut to {length}"));
        bytes.extend_from_slice(b"of a later version");
        assert_eq!(Metadata::of(&bytes), Ok(note()));
    }

    #[test]
    fn what_a_member_advertises_round_trips() {
        let capacity = Capacity { quota_bytes: 1, entry: EntryLimits::new(2, 3), fit: None };
        let fitted = Capacity { fit: Some(Fit { quota_bytes: 4, history_memory_bytes: 5 }), ..capacity };
        for region in [None, "west".parse().ok()] {
            for (capacity, pending_quota_bytes) in
                [(None, None), (Some(capacity), None), (Some(fitted), None), (Some(fitted), Some(6))]
            {
                let advertised = Advertised {
                    level: Level::LATEST,
                    is_spare: true,
                    is_awaited: true,
                    region: region.clone(),
                    capacity,
                    pending_quota_bytes,
                };
                let bytes = note().to_bytes_with(&advertised);
                assert_eq!((Metadata::of(&bytes), Advertised::of(&bytes)), (Ok(note()), advertised));
            }
        }
    }

    /// A member may be started with old settings after an operator has said where it is now.
    #[test]
    fn an_updated_url_holds_until_the_flag_changes() {
        let noted = |note: &Metadata| note.peer_urls.join(",");
        let own = |told: &str| Metadata { told: told.to_owned(), ..note() };
        let first = Metadata::default().announced(&own("http://a:1"));
        assert_eq!(noted(&first), "http://a:1");
        let moved = Metadata { peer_urls: vec!["http://a:2".to_owned()], ..first };
        let restarted = moved.announced(&own("http://a:1"));
        assert_eq!(noted(&restarted), "http://a:2");
        assert_eq!(noted(&restarted.clone().announced(&own("http://A:01"))), "http://a:2");
        assert_eq!(noted(&restarted.clone().announced(&own("https://a:1"))), "https://a:1");
        assert_eq!(noted(&restarted.announced(&own("http://a:3"))), "http://a:3");
    }

    #[test]
    fn ids_are_never_reused() {
        let mut roster =
            Roster { configuration: Configuration::of_voters([1, 2].map(NodeId)), ..Roster::default() };
        assert_eq!(roster.next_id(), NodeId(3));
        roster.members.set(NodeId(3), Metadata { is_removed: true, ..note() }.to_bytes());
        assert_eq!(roster.next_id(), NodeId(4));
        assert!(roster.has_lost(NodeId(3)) && !roster.has_lost(NodeId(4)));
        roster.configuration.learners.insert(NodeId(3));
        assert!(!roster.has_lost(NodeId(3)), "its removal is not committed yet");
        assert_eq!(roster.list(&BTreeMap::new()).len(), 3);
        roster.configuration.learners.insert(NodeId(u64::MAX));
        assert_eq!(roster.next_id(), NodeId(4), "an id from etcd does not count");
    }
}
