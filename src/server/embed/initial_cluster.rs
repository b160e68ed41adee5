//! Parses `--initial-cluster`, and derives the member ids and the cluster id from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::core::raft::NodeId;
use crate::server::node::Address;
use crate::server::node::member::Identity;
use crate::server::node::transport::token::derived_id;

pub(super) const DEFAULT_PEER_ADDRESS: &str = "127.0.0.1:2380";

/// Why an address, a name or a list of members is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InitialClusterError {
    #[error("{0:?} is not an address such as 127.0.0.1:2379")]
    InvalidAddress(String),
    #[error("{0:?} is a list, but a member has only one peer address: pass the first one")]
    SeveralAddresses(String),
    #[error(
        "{0}: only clients can use Unix sockets: give members a TCP address such as http://127.0.0.1:2380"
    )]
    UnixPeer(String),
    #[error("{0:?} is not NAME=ADDRESS")]
    InvalidEntry(String),
    #[error("{0:?} is not a valid member name: use only letters, digits, '-', '_' and '.'")]
    InvalidName(String),
    #[error("{0:?} has no name, and each member of a new cluster needs one")]
    MissingName(String),
    #[error("{name} is at {url}, but {}", if url.uses_tls { "--peer-cert-file is not set" } else { "this member has a peer certificate, so peers use TLS" })]
    SchemeMismatch { name: String, url: Url },
    #[error("--listen-peer-urls {0} needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file")]
    MissingPeerCertificate(Url),
    #[error("there are two members named {0:?}: list each member once, with its one peer address")]
    DuplicateName(String),
    #[error("{first} and {second} cannot both be at {url}")]
    DuplicateAddress { first: String, second: String, url: Url },
    #[error("--initial-cluster has no member named {0:?}: it must list all members, including this one")]
    NotListed(String),
}

/// An address, and whether it uses TLS.
#[derive(Clone, Debug)]
pub(crate) struct Url {
    /// A host and a port.
    pub(crate) address: String,
    pub(crate) uses_tls: bool,
}

impl Url {
    /// Parses an address. `uses_tls` applies if the address has no scheme.
    pub(crate) fn parse(text: &str, uses_tls: bool) -> Result<Url, InitialClusterError> {
        if text.contains(',') {
            return Err(InitialClusterError::SeveralAddresses(text.to_owned()));
        }
        let scheme = text.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        let uses_tls = match scheme.as_deref() {
            None => uses_tls,
            Some("http") => false,
            Some("https") => true,
            Some("unix" | "unixs") if !text.ends_with("://") => {
                return Err(InitialClusterError::UnixPeer(text.to_owned()));
            }
            Some(_) => return Err(InitialClusterError::InvalidAddress(text.to_owned())),
        };
        let address = Address::of(&host_and_port(text));
        if !address.is_complete() {
            return Err(InitialClusterError::InvalidAddress(text.to_owned()));
        }
        Ok(Url { address: address.to_string(), uses_tls })
    }

    /// Parses `--listen-peer-urls`. A member must not serve plain text where it was asked for TLS.
    pub(crate) fn parse_peer_listener(text: &str, has_certificate: bool) -> Result<Url, InitialClusterError> {
        let url = Url::parse(text, has_certificate)?;
        if url.uses_tls && !has_certificate {
            return Err(InitialClusterError::MissingPeerCertificate(url));
        }
        Ok(url)
    }

    pub(crate) fn parsed(&self) -> Address {
        Address::of(&self.address)
    }

    pub(crate) fn parse_all(texts: &[String], uses_tls: bool) -> Result<Vec<Url>, InitialClusterError> {
        texts.iter().map(|text| Url::parse(text, uses_tls)).collect()
    }
}

/// The host and the port of a URL, as the resolver takes them. etcd accepts a user, a query and a fragment, and uses none.
fn host_and_port(url: &str) -> String {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let rest = rest.split_once(['?', '#']).map_or(rest, |(rest, _)| rest);
    let rest = rest.rsplit_once('@').map_or(rest, |(_, rest)| rest);
    match rest.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        // A template may put any host in brackets, so that it serves both families.
        Some((host, port)) if !host.contains(':') => format!("{host}{port}"),
        _ => rest.to_owned(),
    }
}

impl PartialEq for Url {
    fn eq(&self, other: &Url) -> bool {
        self.parsed() == other.parsed() && self.uses_tls == other.uses_tls
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http{}://{}", if self.uses_tls { "s" } else { "" }, self.address)
    }
}

/// Parses `NAME=ADDRESS` entries. For an existing cluster, `etcdctl member add` lists members that have not
/// started yet without a name; their addresses serve as their names.
pub(crate) fn members(
    list: &[String],
    peers_use_tls: bool,
    is_new_cluster: bool,
) -> Result<BTreeMap<String, Url>, InitialClusterError> {
    let mut members: BTreeMap<String, Url> = BTreeMap::new();
    for member in list {
        let (name, url) =
            member.split_once('=').ok_or_else(|| InitialClusterError::InvalidEntry(member.clone()))?;
        let url = Url::parse(url, peers_use_tls)?;
        let name = match name {
            "" if is_new_cluster => {
                return Err(InitialClusterError::MissingName(member.clone()));
            }
            "" => &url.address,
            name => name,
        };
        if url.uses_tls != peers_use_tls {
            return Err(InitialClusterError::SchemeMismatch { name: name.to_owned(), url });
        }
        if members.contains_key(name) {
            return Err(InitialClusterError::DuplicateName(name.to_owned()));
        }
        if let Some((other, _)) = members.iter().find(|(_, other)| other.parsed() == url.parsed()) {
            return Err(InitialClusterError::DuplicateAddress {
                first: other.clone(),
                second: name.to_owned(),
                url,
            });
        }
        members.insert(name.to_owned(), url);
    }
    Ok(members)
}

/// The default `--initial-cluster`: this member alone.
pub(crate) fn alone(name: &str, address: Option<&str>) -> Vec<String> {
    vec![format!("{name}={}", address.unwrap_or(DEFAULT_PEER_ADDRESS))]
}

/// Checks that a name can appear in `--initial-cluster` and in the name of a directory.
pub(crate) fn check_name(name: &str) -> Result<(), InitialClusterError> {
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c)) {
        return Err(InitialClusterError::InvalidName(name.to_owned()));
    }
    Ok(())
}

/// Ids follow the order of the names. They start at 1, because clients read 0 as "no member".
pub(crate) fn id(position: usize) -> NodeId {
    NodeId(position as u64 + 1)
}

/// The ids of these members.
pub(crate) fn ids<A>(members: &BTreeMap<String, A>) -> BTreeSet<NodeId> {
    (0..members.len()).map(id).collect()
}

/// The cluster id and the member id of `name`. Neither depends on the addresses.
pub(crate) fn identity<A>(
    name: &str,
    members: &BTreeMap<String, A>,
    token: &str,
    groups: Option<u16>,
) -> Result<Identity, InitialClusterError> {
    let number = members.keys().position(|member| member == name);
    let number = number.ok_or_else(|| InitialClusterError::NotListed(name.to_owned()))?;
    Ok(Identity { cluster: derived_id(token, groups, &Vec::from_iter(members.keys())), member: id(number) })
}
