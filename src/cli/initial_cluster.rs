//! Parses `--initial-cluster`, and derives the member ids and the cluster id from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use sha2::{Digest, Sha256};

use crate::node::member::Identity;
use crate::raft::NodeId;

/// Where somebody listens, and what is spoken there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    /// A host and a port.
    pub(super) address: String,
    pub(super) speaks_tls: bool,
}

impl Url {
    /// An address with or without the scheme that etcd's flags have. Without one it has TLS if `speaks_tls`.
    pub(super) fn of(text: &str, speaks_tls: bool) -> Result<Url, String> {
        let (scheme, rest) =
            text.split_once("://").map_or((None, text), |(scheme, rest)| (Some(scheme), rest));
        let bare = rest.trim_end_matches('/');
        let port = bare.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port);
        let speaks_tls = match scheme {
            None => Some(speaks_tls),
            Some("http") => Some(false),
            Some("https") => Some(true),
            Some(_) => None,
        };
        match (port.map(str::parse::<u16>), speaks_tls) {
            (Some(Ok(_)), Some(speaks_tls)) => Ok(Url { address: bare.to_owned(), speaks_tls }),
            _ => Err(format!("{text:?} is no address such as 127.0.0.1:2379")),
        }
    }

    pub(super) fn all(texts: &[String], speaks_tls: bool) -> Result<Vec<Url>, String> {
        texts.iter().map(|text| Url::of(text, speaks_tls)).collect()
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http{}://{}", if self.speaks_tls { "s" } else { "" }, self.address)
    }
}

/// Members by name, in its order: the first is member 1. Where they do not found a cluster, `etcdctl member add` lists some without a
/// name, which have not started yet: those go by their addresses.
pub(super) fn members(
    list: &[String],
    speak_tls: bool,
    are_founders: bool,
) -> Result<BTreeMap<String, Url>, String> {
    let mut members: BTreeMap<String, Url> = BTreeMap::new();
    for member in list {
        let (name, url) = member.split_once('=').ok_or_else(|| format!("{member:?} is not NAME=ADDRESS"))?;
        let url = Url::of(url, speak_tls)?;
        let name = match name {
            "" if are_founders => {
                return Err(format!("{member:?} has no name, and who founds a cluster needs one"));
            }
            "" => &url.address,
            name => name,
        };
        if url.speaks_tls != speak_tls {
            let reason = if speak_tls { "is given, so that members speak TLS" } else { "is not given" };
            return Err(format!("{name} is at {url}, but --peer-cert-file {reason}"));
        }
        if members.contains_key(name) {
            return Err(format!("there are two members named {name:?}"));
        }
        if let Some((other, _)) = members.iter().find(|(_, other)| other.address == url.address) {
            return Err(format!("{other} and {name} cannot both be at {url}"));
        }
        members.insert(name.to_owned(), url);
    }
    Ok(members)
}

/// What --initial-cluster is for a member that founds a cluster by itself, and is found there by those that join later.
pub(super) fn alone(name: &str, address: Option<&str>) -> Vec<String> {
    vec![format!("{name}={}", address.unwrap_or("127.0.0.1:2380"))]
}

/// Whether a new member can have this name: it stands in --initial-cluster, and in the name of its directory.
///
/// # Errors
/// It cannot, and why.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c)) {
        return Err(format!(
            "{name:?} is no name for --initial-cluster: it has letters, digits, and of signs - _ ."
        ));
    }
    Ok(())
}

/// The id of a cluster: the same for all who were told of the same members, wherever these are.
fn cluster_id<'a>(token: &str, names: impl Iterator<Item = &'a String>) -> u64 {
    let mut hash = Sha256::new_with_prefix(token);
    for name in names {
        hash.update([0]);
        hash.update(name);
    }
    let digest = hash.finalize();
    u64::from_be_bytes(std::array::from_fn(|at| digest[at])).max(1)
}

/// Ids are positions, from 1: clients take 0 for nobody.
pub(super) fn id(position: usize) -> NodeId {
    NodeId(position as u64 + 1)
}

/// The ids of these members.
pub(super) fn ids<A>(members: &BTreeMap<String, A>) -> BTreeSet<NodeId> {
    (0..members.len()).map(id).collect()
}

/// Who the member of this name is, in a cluster of these.
pub(super) fn identity<A>(
    name: &str,
    members: &BTreeMap<String, A>,
    token: &str,
) -> Result<Identity, String> {
    let number = members.keys().position(|member| member == name);
    let number = number.ok_or_else(|| {
        format!("--initial-cluster has no member named {name:?}: it lists all members, whenever one starts")
    })?;
    Ok(Identity { cluster: cluster_id(token, members.keys()), member: id(number) })
}
