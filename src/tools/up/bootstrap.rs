//! What makes the members of `dkv up` one cluster: how many they are, and a token of their own.
//!
//! Both are drawn when it is founded and kept beside the members, in `cluster.json`, with the ports at which clients find them. So the
//! same command goes on with the same cluster, and two clusters of this machine never take each other's members for their own.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::DEFAULT_TOKEN;
use crate::node::disk::{Directory, Disk, DiskFile};
use crate::node::founding::is_unused;
use crate::node::member::Record;

const FILE: &str = "cluster.json";

/// The members of a new cluster, unless somebody says otherwise.
const NODES: u16 = 3;

/// No more run on one machine.
pub(super) const NODES_MAX: u16 = 9;

/// What is kept of a cluster besides its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Founding {
    pub(super) nodes: u16,
    pub(super) token: String,
    /// They speak TLS.
    pub(super) tls: bool,
    /// The members' ports for clients. None in files of earlier versions.
    pub(super) ports: Vec<u16>,
    /// All members have run: who has no directory now has lost it.
    is_complete: bool,
}

impl Founding {
    /// What is kept here, or what a new cluster begins with.
    ///
    /// # Errors
    /// Another number of members is wanted than there is, or the file cannot be read, understood or written.
    pub(super) fn read_or_begin(
        data: &Directory,
        path: &Path,
        wanted: Option<u16>,
    ) -> Result<Founding, String> {
        let last = (1..=NODES_MAX).rev().find(|number| is_member(&path.join(format!("n{number}"))));
        let Some(last) = last else {
            if fs::read(path.join(FILE))
                .is_ok_and(|bytes| Founding::of(&bytes).is_some_and(|gone| gone.is_complete))
            {
                eprintln!("dkv: the cluster in {} has lost everything; a new one begins", path.display());
            }
            let token = getrandom::u64().map_err(|error| error.to_string())?;
            let nodes = wanted.unwrap_or(NODES);
            let founding = Founding {
                nodes,
                token: format!("{token:016x}"),
                tls: false,
                ports: Vec::new(),
                is_complete: false,
            };
            founding.write(data).map_err(|error| format!("{}: {error}", path.join(FILE).display()))?;
            return Ok(founding);
        };
        let found = match fs::read(path.join(FILE)) {
            Ok(bytes) => {
                let not_one = || format!("{}: it does not describe a cluster", path.join(FILE).display());
                Founding::of(&bytes).ok_or_else(not_one)?
            }
            // From before there was such a file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Founding {
                nodes: last,
                token: DEFAULT_TOKEN.to_owned(),
                tls: false,
                ports: Vec::new(),
                is_complete: true,
            },
            Err(error) => return Err(format!("{}: {error}", path.join(FILE).display())),
        };
        let nodes = found.nodes;
        if wanted.is_some_and(|wanted| wanted != nodes) {
            let (place, plural) = (path.display(), if nodes == 1 { "" } else { "s" });
            return Err(format!(
                "{place} holds a cluster of {nodes} member{plural}: leave out --nodes to go on with it, or begin another one with \
                 another --data. `dkv member add` prints how to run one more beside these"
            ));
        }
        Ok(found)
    }

    fn of(bytes: &[u8]) -> Option<Founding> {
        let object: Value = serde_json::from_slice(bytes).ok()?;
        let nodes =
            u16::try_from(object["nodes"].as_u64()?).ok().filter(|nodes| (1..=NODES_MAX).contains(nodes))?;
        let token = object["token"].as_str()?.to_owned();
        let (tls, is_complete) = (object["tls"].as_bool()?, object["complete"].as_bool()?);
        let ports = object["ports"].as_array().map_or(&[][..], Vec::as_slice).iter();
        let ports = ports.map(|port| u16::try_from(port.as_u64()?).ok()).collect::<Option<_>>()?;
        Some(Founding { nodes, token, tls, ports, is_complete })
    }

    /// Notes that all members have run.
    ///
    /// # Errors
    /// The file cannot be written, and is as it was.
    pub(super) fn is_complete(&mut self, data: &Directory) -> io::Result<()> {
        if std::mem::replace(&mut self.is_complete, true) { Ok(()) } else { self.write(data) }
    }

    /// Has the members speak TLS from now on.
    ///
    /// # Errors
    /// The file cannot be written, and is as it was.
    pub(super) fn speak_tls(&mut self, data: &Directory) -> io::Result<()> {
        if std::mem::replace(&mut self.tls, true) { Ok(()) } else { self.write(data) }
    }

    /// Keeps where the members are.
    ///
    /// # Errors
    /// The file cannot be written, and is as it was.
    pub(super) fn keep_ports(&mut self, data: &Directory, ports: Vec<u16>) -> io::Result<()> {
        if self.ports == ports {
            return Ok(());
        }
        self.ports = ports;
        self.write(data)
    }

    fn write(&self, data: &Directory) -> io::Result<()> {
        let Founding { nodes, token, tls, ports, is_complete } = self;
        let object =
            json!({ "nodes": nodes, "token": token, "tls": tls, "ports": ports, "complete": is_complete });
        let writing = format!("{FILE}-writing");
        let mut file = data.create(&writing)?;
        file.write_at(0, format!("{object}\n").as_bytes())?;
        file.sync()?;
        data.rename(&writing, FILE)?;
        data.sync_names()
    }

    /// As what a member with this directory begins: as a founder, or as one that joins those that are there.
    pub(super) fn state_of(&self, directory: &Path) -> &'static str {
        if self.is_complete && self.nodes > 1 && !is_member(directory) { "existing" } else { "new" }
    }
}

/// The directories of the members that are kept here, if any are.
pub(crate) fn kept_in(data: &Path) -> Vec<PathBuf> {
    let places = (1..=NODES_MAX).map(|number| data.join(format!("n{number}")));
    places.filter(|place| place.is_dir()).collect()
}

/// Whether somebody has taken part with this directory, or could tell why not.
fn is_member(directory: &Path) -> bool {
    let Ok(disk) = Directory::look_at(directory) else { return false };
    match Record::read(&disk) {
        Ok(None) => false,
        Ok(Some(_)) => !is_unused(&disk).unwrap_or_default(),
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::member::{Identity, Start};
    use crate::raft::NodeId;

    #[test]
    fn a_cluster_keeps_its_size_and_its_token() {
        let path = std::env::temp_dir().join(format!("dkv-founding-{}", std::process::id()));
        let data = Directory::take(&path).expect("there is room");
        let read = |wanted| Founding::read_or_begin(&data, &path, wanted);
        let first = read(Some(1)).expect("it can be written");
        assert_ne!(read(Some(1)).expect("it can be written").token, first.token, "nobody has taken part");

        let mut begun = read(Some(1)).expect("it can be written");
        let (identity, member) = (Identity { cluster: 1, member: NodeId(1) }, path.join("n1"));
        let start = Start { directory: 1, generation: 1, token: 1 };
        let record = Record { identity, start, others: [].into() };
        record.write(&Directory::take(&member).expect("there is room")).expect("there is room");
        assert_eq!(read(None), Ok(begun.clone()));
        let refused = read(Some(3)).expect_err("it has one member");
        assert!(refused.contains("holds a cluster of 1 member:"), "{refused}");
        begun.is_complete(&data).expect("it can be written");
        assert_eq!(read(Some(1)), Ok(begun));
        fs::write(path.join(FILE), "{}").expect("there is room");
        assert!(read(None).is_err(), "nobody knows which cluster it is");
        fs::remove_file(path.join(FILE)).expect("it is there");
        assert_eq!(read(None).map(|found| (found.nodes, found.token)), Ok((1, DEFAULT_TOKEN.to_owned())));
        fs::remove_dir_all(&path).expect("it is there");
    }
}
