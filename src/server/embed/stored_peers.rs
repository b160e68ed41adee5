//! The peer addresses that a data directory remembers, so that a restart needs no `--initial-*` flag.
//!
//! The replicated metadata is not enough. A member listens before it reads its log, and the log of a new or restored
//! cluster has no address until a quorum has met.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::initial_cluster::{Url, id};
use crate::core::kv::View;
use crate::core::raft::NodeId;
use crate::server::node::disk::{Directory, create_for_owner, sync_parent};
use crate::server::node::member::Identity;
use crate::server::node::metadata::Metadata;
use crate::server::node::server::Settings;
use crate::server::node::storage::bootstrap::read_survivor;
use crate::server::node::storage::files::in_file;
use crate::server::node::storage::layout::{PEERS, PEERS_WRITING};

/// The content of the file, which is JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredPeers {
    cluster: u64,
    /// The peer URL that this member advertised at its latest start, or was restored with.
    pub(super) url: String,
    /// The members that it began with, by id.
    members: BTreeMap<u64, Peer>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Peer {
    name: String,
    url: String,
}

/// The file's other key: the XXH3 of the JSON of [`StoredPeers`]. Release 0.1.3 omits and ignores it.
#[derive(Deserialize)]
struct Checked {
    checksum: Option<u64>,
}

impl StoredPeers {
    /// The addresses of a member that has started with these settings.
    pub(super) fn of(settings: &Settings) -> StoredPeers {
        let members = settings.members.iter().filter_map(|(id, member)| {
            Some((id.0, Peer { name: member.name.clone(), url: member.peer_urls.first()?.clone() }))
        });
        StoredPeers {
            cluster: settings.identity.cluster,
            url: settings.note.told.clone(),
            members: members.collect(),
        }
    }

    /// The addresses of a member that is restored with this `--initial-cluster`.
    pub(crate) fn restored(identity: Identity, members: &BTreeMap<String, Url>) -> StoredPeers {
        let members = members.iter().enumerate().map(|(position, (name, url))| {
            // A restore sees no TLS flags. Without a scheme, those of the first start decide.
            let url = if url.uses_tls { url.to_string() } else { url.address.clone() };
            (id(position).0, Peer { name: name.clone(), url })
        });
        let members = BTreeMap::from_iter(members);
        StoredPeers { cluster: identity.cluster, url: members[&identity.member.0].url.clone(), members }
    }

    /// Reads the file. One that is damaged counts as missing, because the flags or the log can replace it.
    pub(super) fn read(directory: &Path) -> Option<StoredPeers> {
        let path = directory.join(PEERS);
        match fs::read(&path).and_then(|bytes| StoredPeers::decode(&bytes)) {
            Ok(peers) => Some(peers),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!("ignoring {}: {error}", path.display());
                None
            }
        }
    }

    fn decode(bytes: &[u8]) -> io::Result<StoredPeers> {
        let peers: StoredPeers = serde_json::from_slice(bytes)?;
        let Checked { checksum } = serde_json::from_slice(bytes)?;
        if checksum.is_some() && checksum != Some(peers.checksum()?) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the checksum does not match"));
        }
        Ok(peers)
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        let mut object = serde_json::to_value(self)?;
        object["checksum"] = self.checksum()?.into();
        Ok(serde_json::to_vec(&object)?)
    }

    fn checksum(&self) -> io::Result<u64> {
        Ok(xxh3_64(&serde_json::to_vec(self)?))
    }

    /// Durably replaces the file, unless it has this content.
    pub(crate) fn write(&self, directory: &Path) -> io::Result<()> {
        let path = directory.join(PEERS);
        let bytes = self.encode()?;
        if fs::read(&path).is_ok_and(|found| found == bytes) {
            return Ok(());
        }
        let writing = directory.join(PEERS_WRITING);
        let replace = || {
            let mut file = create_for_owner(&writing)?;
            let written = file.write_all(&bytes).and_then(|()| file.sync_all());
            written.inspect_err(|_| drop(fs::remove_file(&writing)))?;
            fs::rename(&writing, &path)?;
            sync_parent(&path)
        };
        replace().map_err(in_file(Path::new(PEERS)))
    }

    /// The members, unless a recovery has since left their cluster.
    pub(super) fn members_of(self, cluster: u64) -> Option<BTreeMap<NodeId, Metadata>> {
        let members = self.members.into_iter().map(|(id, Peer { name, url })| {
            (NodeId(id), Metadata { name, peer_urls: vec![url.clone()], told: url, ..Metadata::default() })
        });
        (self.cluster == cluster).then(|| members.collect())
    }
}

/// A member's own peer URL according to its log, for a directory that lacks the file. This costs as much as a start.
/// The start itself reports a directory that cannot be read.
pub(super) fn logged_url(directory: &Path) -> Option<String> {
    let survivor = read_survivor(&Directory::look_at(directory).ok()?).ok()?;
    let own = Metadata::of(survivor.state.members().get(survivor.identity.member)?).ok()?;
    // Advertising any other URL than `told` would undo a `member update`.
    [own.told].into_iter().chain(own.peer_urls).find(|url| !url.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_gives_no_other_address() {
        let peer = Peer { name: "a".to_owned(), url: "10.0.0.1:2380".to_owned() };
        let peers = StoredPeers { cluster: u64::MAX, url: peer.url.clone(), members: [(1, peer)].into() };
        let bytes = peers.encode().expect("it is JSON");
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(StoredPeers::decode(&damaged).ok().is_none_or(|found| found == peers), "byte {at}");
        }
        for intact in [bytes, serde_json::to_vec(&peers).expect("it is JSON")] {
            assert_eq!(StoredPeers::decode(&intact).expect("it is intact"), peers);
        }
    }
}
