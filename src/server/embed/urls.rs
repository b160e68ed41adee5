//! The forms of etcd's URLs beyond one host and port: Unix sockets for clients, and several peer URLs for a member.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use super::initial_cluster::{InitialClusterError, Url};
use crate::server::tls::Credentials;

/// An address for clients.
#[derive(Clone)]
pub(super) struct ClientUrl {
    /// A host and a port, or the path of a socket.
    pub(super) address: String,
    pub(super) is_unix: bool,
    pub(super) uses_tls: bool,
    /// Whether the address is listed both with and without TLS.
    is_mixed: bool,
}

impl ClientUrl {
    /// `uses_tls` applies to the addresses without a scheme.
    pub(super) fn parse_all(texts: &[String], uses_tls: bool) -> Result<Vec<ClientUrl>, InitialClusterError> {
        texts.iter().map(|text| ClientUrl::parse(text, uses_tls)).collect()
    }

    fn parse(text: &str, uses_tls: bool) -> Result<ClientUrl, InitialClusterError> {
        if let Some((scheme, path)) = socket_path(text) {
            let uses_tls = scheme == "unixs";
            return Ok(ClientUrl { address: path.to_owned(), is_unix: true, is_mixed: false, uses_tls });
        }
        let Url { address, uses_tls } = Url::parse(text, uses_tls)?;
        Ok(ClientUrl { address, is_unix: false, is_mixed: false, uses_tls })
    }

    /// Keeps one URL for each address. As in etcd, an address that is listed with both schemes serves both.
    pub(super) fn merge(urls: Vec<ClientUrl>) -> Vec<ClientUrl> {
        let mut merged: Vec<ClientUrl> = Vec::new();
        for url in urls {
            match merged.iter_mut().find(|first| first.address == url.address && first.is_unix == url.is_unix)
            {
                Some(first) => first.is_mixed |= first.uses_tls != url.uses_tls,
                None => merged.push(url),
            }
        }
        merged
    }

    /// The credentials for a listener on this address, if it serves TLS.
    pub(super) fn credentials(&self, member: Option<&Credentials>) -> Option<Arc<Credentials>> {
        let serves_tls = self.uses_tls || self.is_mixed;
        if !serves_tls {
            return None;
        }
        Some(Arc::new(member?.for_port(self.is_mixed)))
    }

    pub(super) fn is_wildcard(&self) -> bool {
        !self.is_unix && crate::server::node::Address::of(&self.address).is_wildcard()
    }

    /// The URL without a leading `http://`.
    pub(super) fn short(&self) -> String {
        if self.uses_tls || self.is_unix { self.to_string() } else { self.address.clone() }
    }
}

/// The scheme and the path in `unix://PATH`, or in `unix:PATH` as etcd 3.7 allows it.
fn socket_path(text: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = text.split_once(':')?;
    let path = rest.strip_prefix("//").unwrap_or(rest);
    if !matches!(scheme, "unix" | "unixs") || path.is_empty() {
        return None;
    }
    // `unix:2379` is a host and a port.
    if rest.parse::<u16>().is_ok() {
        return None;
    }
    Some((scheme, path))
}

impl fmt::Display for ClientUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_unix { "unix" } else { "http" };
        write!(f, "{scheme}{}://{}", if self.uses_tls { "s" } else { "" }, self.address)
    }
}

/// The URLs that `cluster` lists for one member.
pub(super) fn own_entries(
    name: &str,
    cluster: &[String],
    uses_tls: bool,
) -> Result<Vec<Url>, InitialClusterError> {
    let urls = cluster.iter().filter_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
    urls.map(|url| Url::parse(url, uses_tls)).collect()
}

/// As in etcd, a member with several entries must advertise them all. Otherwise two members may have the same name.
pub(super) fn check_own_entries(
    name: &str,
    cluster: &[String],
    advertised: &[String],
    uses_tls: bool,
) -> Result<(), InitialClusterError> {
    let own = own_entries(name, cluster, uses_tls)?;
    let urls = Url::parse_all(advertised, uses_tls)?;
    if own.len() > 1 && !own.iter().all(|url| urls.contains(url)) {
        return Err(InitialClusterError::DuplicateName(name.to_owned()));
    }
    Ok(())
}

/// Keeps the first peer URL of each member in `cluster`, and the matching one in `advertised`. Returns a notice for each
/// other URL.
pub(super) fn keep_first_peer_urls(
    name: &str,
    cluster: &mut Vec<String>,
    advertised: &mut Vec<String>,
    uses_tls: bool,
) -> Result<Vec<String>, InitialClusterError> {
    let own = own_entries(name, cluster, uses_tls)?;
    let urls = Url::parse_all(advertised, uses_tls)?;
    if let Some(position) = urls.iter().position(|url| Some(url) == own.first()) {
        advertised.swap(0, position);
    }
    let mut unused = Vec::from_iter(advertised.iter().skip(1).map(|url| format!("{name}={url}")));
    advertised.truncate(1);
    let mut names = BTreeSet::new();
    for entry in std::mem::take(cluster) {
        // Members that have not started yet have no name, so two entries without one are two members.
        let is_repeated = match entry.split_once('=') {
            Some(("", _)) | None => false,
            Some((name, _)) => !names.insert(name.to_owned()),
        };
        if is_repeated {
            unused.push(entry);
        } else {
            cluster.push(entry);
        }
    }
    Ok(unused
        .iter()
        .map(|entry| format!("ignoring {entry}: peers connect to a member's first URL"))
        .collect())
}
