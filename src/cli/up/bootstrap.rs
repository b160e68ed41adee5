//! `cluster.json`: the size, token and ports of a `dkv up` cluster, stored beside the members' directories.
//!
//! The file is written at bootstrap, so the same command restarts the same cluster. The token is random, so two clusters
//! on one machine never accept each other's members.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::{Error, Notice};
use crate::cli::output::json;
use crate::core::raft::NodeId;
use crate::core::shard::Map;
use crate::server::embed::config::DEFAULT_TOKEN;
use crate::server::node::disk::{Directory, Disk, DiskFile};
use crate::server::node::storage::contents::{Contents, contents};

const FILE: &str = "cluster.json";

/// The default size of a new cluster.
const DEFAULT_NODES: u16 = 3;

/// The largest cluster that runs on one machine.
pub(crate) const NODES_MAX: u16 = 9;

/// How many members one directory can have had, including spares and removed members.
pub(super) const NAMES_MAX: u16 = 99;

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settings {
    #[serde(deserialize_with = "cluster_size")]
    pub(super) nodes: u16,
    /// The number of data groups at bootstrap. An unsharded cluster lacks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) shards: Option<u16>,
    pub(super) token: String,
    pub(super) tls: bool,
    /// The members' client ports. Files of earlier versions lack them.
    #[serde(default)]
    pub(super) ports: Vec<u16>,
    /// Every member has run, so a member without a directory has lost its data.
    pub(super) complete: bool,
    /// How many members were ever added as spares. Their names follow those of the initial members.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) spares: u8,
    /// The names of the members that the cluster has removed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) removed: BTreeSet<String>,
    /// The peer ports use TLS, even if the client ports do not.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) peer_tls: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) quic: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn cluster_size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u16, D::Error> {
    match u16::deserialize(deserializer)? {
        nodes @ 1..=NODES_MAX => Ok(nodes),
        nodes => Err(D::Error::custom(format_args!("nodes is {nodes}, but must be from 1 to {NODES_MAX}"))),
    }
}

impl Settings {
    /// How many members the cluster has had.
    pub(super) fn names(&self) -> u16 {
        self.nodes + u16::from(self.spares)
    }

    pub(super) fn peers_use_tls(&self) -> bool {
        self.tls || self.peer_tls
    }

    /// The `--initial-cluster-state` of the member with this directory. A member that has lost its data must join.
    pub(super) fn initial_cluster_state(&self, directory: &Path) -> &'static str {
        if self.complete && self.nodes > 1 && !holds_member(directory) { "existing" } else { "new" }
    }
}

/// The settings and the locked directory that stores them.
pub(super) struct ClusterFile<'a> {
    directory: &'a Directory,
    path: PathBuf,
    settings: Settings,
}

impl<'a> ClusterFile<'a> {
    /// Reads the settings of the cluster in `data`, or bootstraps a new cluster if no member has data there.
    ///
    /// # Errors
    /// The cluster differs from `nodes` or `shards`, or the file cannot be read, parsed or written.
    pub(super) fn open(
        directory: &'a Directory,
        data: &Path,
        nodes: Option<u16>,
        shards: Option<u16>,
        notify: &dyn Fn(Notice<'_>),
    ) -> Result<ClusterFile<'a>, Error> {
        let path = data.join(FILE);
        let plain = |nodes, token, complete| Settings {
            nodes,
            shards: None,
            token,
            tls: false,
            ports: Vec::new(),
            complete,
            spares: 0,
            removed: BTreeSet::new(),
            peer_tls: false,
            quic: false,
        };
        // A file that does not describe a cluster is not ours to replace.
        let stored = read(&path)?;
        let last = (1..=stored.as_ref().map_or(0, Settings::names).max(NODES_MAX))
            .rev()
            .find(|number| holds_member(&data.join(format!("n{number}"))));
        let Some(last) = last else {
            if matches!(stored, Some(Settings { complete: true, .. })) {
                notify(Notice::ClusterReplaced { data });
            }
            let token = format!("{:016x}", getrandom::u64().map_err(Error::Random)?);
            let settings = Settings { shards, ..plain(nodes.unwrap_or(DEFAULT_NODES), token, false) };
            if let Some(shards) = shards {
                Map::new(shards, &Vec::from_iter((1..=settings.nodes.into()).map(NodeId)))?;
            }
            let file = ClusterFile { directory, path, settings };
            file.write().map_err(Error::io(&file.path))?;
            return Ok(file);
        };
        let settings = stored.unwrap_or_else(|| plain(last, DEFAULT_TOKEN.to_owned(), true));
        if nodes.is_some_and(|nodes| nodes != settings.nodes) {
            return Err(Error::WrongSize { path: data.to_owned(), nodes: settings.nodes });
        } else if shards.is_some() && shards != settings.shards {
            return Err(Error::WrongShards { path: data.to_owned(), shards: settings.shards });
        }
        Ok(ClusterFile { directory, path, settings })
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Changes the settings, and replaces the file atomically if they differ.
    pub(super) fn update(&mut self, change: impl FnOnce(&mut Settings)) -> Result<(), Error> {
        let before = self.settings.clone();
        change(&mut self.settings);
        if self.settings == before { Ok(()) } else { self.write().map_err(Error::io(&self.path)) }
    }

    fn write(&self) -> io::Result<()> {
        let temporary = format!("{FILE}-writing");
        let mut file = self.directory.create(&temporary)?;
        file.write_at(0, json::line(&self.settings).as_bytes())?;
        file.sync()?;
        self.directory.rename(&temporary, FILE)?;
        self.directory.sync_names()
    }
}

/// Reads the file, if it exists.
fn read(path: &Path) -> Result<Option<Settings>, Error> {
    match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|source| Error::InvalidClusterFile { path: path.to_owned(), source }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io(path)(error)),
    }
}

/// The directories of the current members that exist in the data directory of a `dkv up` cluster.
pub(crate) fn kept_in(data: &Path) -> Vec<PathBuf> {
    let removed = read(&data.join(FILE)).ok().flatten().map(|settings| settings.removed).unwrap_or_default();
    let names = (1..=NAMES_MAX).map(|number| format!("n{number}")).filter(|name| !removed.contains(name));
    names.map(|name| data.join(name)).filter(|path| path.is_dir()).collect()
}

/// Whether a member has used this directory. A corrupt directory counts, so that its member can report the corruption.
pub(super) fn holds_member(directory: &Path) -> bool {
    let Ok(disk) = Directory::look_at(directory) else { return false };
    matches!(contents(&disk), Ok(Contents::Member | Contents::Unfinished(_)) | Err(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::node::member::{Identity, Record, Start};

    #[test]
    fn a_cluster_keeps_its_size_and_its_token() {
        let path = std::env::temp_dir().join(format!("dkv-bootstrap-{}", std::process::id()));
        let data = Directory::take(&path).expect("the directory is writable");
        let open = |nodes| ClusterFile::open(&data, &path, nodes, None, &|_| ());
        let settings = |nodes| open(nodes).expect("the file is valid").settings;
        assert_ne!(settings(Some(1)).token, settings(Some(1)).token, "no member has run yet");

        let mut file = open(Some(1)).expect("the directory is writable");
        let identity = Identity { cluster: 1, member: NodeId(1) };
        let member = path.join("n1");
        let start = Start { directory: 1, generation: 1, token: 1 };
        let record = Record { identity, start, others: [].into() };
        record.write(&Directory::take(&member).expect("it is writable")).expect("it is writable");
        assert_eq!(settings(None), file.settings);
        let refused = open(Some(3)).err().expect("the cluster has one member").to_string();
        assert!(refused.contains("holds a cluster of 1 member:"), "{refused}");
        file.update(|settings| settings.complete = true).expect("the directory is writable");
        assert_eq!(settings(Some(1)), file.settings);
        for invalid in ["{}", r#"{"complete":true,"nodes":0,"tls":false,"token":"t"}"#] {
            fs::write(path.join(FILE), invalid).expect("the directory is writable");
            assert!(matches!(open(None), Err(Error::InvalidClusterFile { .. })), "{invalid}");
        }
        fs::remove_file(path.join(FILE)).expect("the file exists");
        assert_eq!((settings(None).nodes, settings(None).token), (1, DEFAULT_TOKEN.to_owned()));
        fs::remove_dir_all(&path).expect("the directory exists");
    }

    #[test]
    fn the_file_has_the_keys_of_release_0_1_0() {
        let text = r#"{"complete":true,"nodes":3,"ports":[2379,2389,2399],"tls":false,"token":"00ff"}"#;
        let settings: Settings = serde_json::from_str(text).expect("the file is valid");
        assert_eq!(json::line(&settings).trim_end(), text);
        let older: Settings = serde_json::from_str(&text.replace(r#""ports":[2379,2389,2399],"#, ""))
            .expect("ports are optional");
        assert!(older.ports.is_empty());
    }
}
