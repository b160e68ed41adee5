//! Works out where a member listens, what it advertises, and which peers it starts with.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::config::Config;
use super::error::ConfigError;
use super::from_etcd::Unconverted;
use super::initial_cluster::{DEFAULT_PEER_ADDRESS, InitialClusterError, Url, alone, id, identity, members};
use super::join::{Applicant, Joining};
use super::ports::{CLIENT_ADDRESS, Ports, fill_port, is_local};
use super::restart::{OwnFlags, has_member};
use super::urls::{ClientUrl, check_own_entries, keep_first_peer_urls, own_entries};
use crate::core::shard::Map;
use crate::server::node::member::Identity;

/// The peer addresses of a member, and how it finds its cluster.
pub(super) struct Peers {
    /// At least one address.
    pub(super) listen: Vec<String>,
    /// The members that the settings name, including this one.
    pub(super) members: BTreeMap<String, Url>,
    /// The identity that follows from `members`. The data directory, or a cluster that is joined, overrides it.
    pub(super) identity: Identity,
    /// Whether `members` bootstrap a cluster.
    pub(super) bootstraps: bool,
    /// Whether the data directory had a member when the plan was made.
    pub(super) is_restart: bool,
    /// Whether this member's address is only a default or a free port.
    pub(super) lacks_address: bool,
    pub(super) joining: Option<Joining>,
    pub(super) warnings: Vec<String>,
}

impl Peers {
    pub(super) fn new(config: &Config, uses_tls: bool, ports: &mut Ports) -> Result<Peers, ConfigError> {
        let name = config.name();
        let listen = config.listen_peer_urls.iter().map(|url| Url::parse_peer_listener(url, uses_tls));
        let mut listen: Vec<Url> = listen.collect::<Result<_, _>>()?;
        listen.iter_mut().for_each(|url| ports.choose(&mut url.address));
        let unconverted = Unconverted::find(config);
        let is_restart = unconverted.is_some() || has_member(&config.directory());
        let mut list = config.initial_cluster.clone();
        // As in etcd, a default that is spelled out follows the name.
        if name != "default" && list == ["default=http://localhost:2380"] {
            list.clear();
        }
        let mut advertised = config.initial_advertise_peer_urls.clone();
        if !is_restart {
            check_own_entries(name, &list, &advertised, uses_tls)?;
        }
        let mut warnings = keep_first_peer_urls(name, &mut list, &mut advertised, uses_tls)?;
        let mut advertised = advertised.pop();
        let has_free_port = advertised.as_ref().is_some_and(|url| url.ends_with(":0"));
        if list.is_empty()
            && let Some(url) = &mut advertised
        {
            *url = with_port(Url::parse(url, uses_tls)?, listen.first(), ports).to_string();
        }

        let applicant = Applicant {
            name: config.name.as_deref(),
            directory: &config.directory(),
            advertise: advertised.as_deref(),
            listen: listen.first(),
            has_clients: !config.listen_client_urls.is_empty(),
            uses_tls,
        };
        let joining = config.join.plan(applicant, ports)?;
        let bootstraps = config.initial_cluster_state == "new" && joining.is_none() && !config.join.replace;
        let flags = OwnFlags {
            advertised: advertised.map(|url| Url::parse(&url, uses_tls)).transpose()?,
            listed: own_entries(name, &list, uses_tls)?.pop(),
            listen: &listen,
            uses_tls,
        };
        let mut lacks_address = false;
        let members = match &joining {
            Some(joining) => members(&alone(name, Some(&joining.own.to_string())), uses_tls, false)?,
            None if is_restart => {
                let own = flags.choose(config, unconverted, &mut warnings)?;
                lacks_address = own.is_none() || has_free_port;
                let own = own.unwrap_or(Url { address: DEFAULT_PEER_ADDRESS.to_owned(), uses_tls });
                members_at_restart(name, own, &list, &flags, &mut warnings)?
            }
            None if list.len() < 2 && config.join.replace => return Err(ConfigError::NothingToReplace),
            None if list.is_empty() && !bootstraps => return Err(ConfigError::NothingToJoin),
            None if bootstraps && config.join.spare => return Err(ConfigError::InitialSpare),
            None => {
                lacks_address = list.is_empty() && flags.advertised.is_none();
                members_at_first_start(name, list, flags, bootstraps, &mut warnings)?
            }
        };
        let identity = identity(name, &members, &config.initial_cluster_token, config.shards)?;

        let mut seen = BTreeSet::new();
        let mut listen = Vec::from_iter(listen.into_iter().map(|url| url.address));
        listen.retain(|address| seen.insert(address.clone()));
        if listen.is_empty() {
            listen.push(default_listener(config, &members, &mut warnings));
        }
        listen.iter().for_each(|address| ports.plan(address, "peers"));
        Ok(Peers { listen, members, identity, bootstraps, is_restart, lacks_address, joining, warnings })
    }

    /// Checks that the initial members of a new cluster can hold this many data groups.
    pub(super) fn check_shards(&self, groups: u16) -> Result<(), ConfigError> {
        let bootstraps = match &self.joining {
            Some(joining) => joining.bootstraps,
            None => self.bootstraps,
        };
        if self.is_restart || !bootstraps {
            return Ok(());
        }
        let count = match &self.joining {
            Some(joining) => joining.seeds.len(),
            None => self.members.len(),
        };
        Map::new(groups, &Vec::from_iter((0..count).map(id)))?;
        Ok(())
    }
}

/// The members in `list`, which must agree with the other flags.
fn members_at_first_start(
    name: &str,
    list: Vec<String>,
    flags: OwnFlags<'_>,
    bootstraps: bool,
    warnings: &mut Vec<String>,
) -> Result<BTreeMap<String, Url>, ConfigError> {
    let own = flags.advertised.as_ref().map(Url::to_string);
    let list = if list.is_empty() { alone(name, own.as_deref()) } else { list };
    let members = members(&list, flags.uses_tls, bootstraps)?;
    let (Some(advertised), Some(listed)) = (flags.advertised, flags.listed) else { return Ok(members) };
    if advertised == listed {
        return Ok(members);
    }
    let schemes_differ = advertised.uses_tls != listed.uses_tls;
    // etcd compares the addresses only for a new cluster, and after it has resolved them.
    let addresses_conflict = bootstraps && !may_resolve_alike(&advertised, &listed);
    if schemes_differ || addresses_conflict {
        return Err(ConfigError::PeerUrlMismatch { name: name.to_owned(), advertised, listed });
    }
    warnings.push(format!(
        "ignoring --initial-advertise-peer-urls {advertised}: --initial-cluster has {listed} for {name}"
    ));
    Ok(members)
}

/// Whether a host name may make two URLs equal. The name of a pod may not resolve until the pod runs.
fn may_resolve_alike(one: &Url, other: &Url) -> bool {
    let has_name = [one, other].iter().any(|url| url.address.parse::<SocketAddr>().is_err());
    has_name && one.address.rsplit(':').next() == other.address.rsplit(':').next()
}

/// Where a member listens for peers without `--listen-peer-urls`.
fn default_listener(config: &Config, members: &BTreeMap<String, Url>, warnings: &mut Vec<String>) -> String {
    let own = &members[config.name()].address;
    // etcd listens on loopback, so a sole member may advertise the address of a proxy or of a container's host.
    if config.stands_in_for_etcd && members.len() == 1 && !is_local(own) {
        warnings.push(format!(
            "{own} is not an address of this machine, so peers are served on {DEFAULT_PEER_ADDRESS}: set \
             --listen-peer-urls"
        ));
        return DEFAULT_PEER_ADDRESS.to_owned();
    }
    own.clone()
}

/// This member at `own`, and the others in `list`. Their addresses are only hints, so a stale list does no harm.
fn members_at_restart(
    name: &str,
    own: Url,
    list: &[String],
    flags: &OwnFlags<'_>,
    warnings: &mut Vec<String>,
) -> Result<BTreeMap<String, Url>, InitialClusterError> {
    // A member must not serve plain text where it was asked for TLS.
    let mut urls = flags.advertised.iter().chain(&flags.listed).chain(Some(&own));
    if let Some(url) = urls.find(|url| url.uses_tls && !flags.uses_tls) {
        return Err(InitialClusterError::SchemeMismatch { name: name.to_owned(), url: url.clone() });
    }
    let mut members = members(list, flags.uses_tls, false).unwrap_or_else(|error| {
        warnings.push(format!("ignoring --initial-cluster, which a restart does not need: {error}"));
        BTreeMap::new()
    });
    members.insert(name.to_owned(), own);
    Ok(members)
}

/// Replaces port 0 in an advertised URL with the port of the listener, or with a free port if there is no listener.
fn with_port(mut url: Url, listen: Option<&Url>, ports: &mut Ports) -> Url {
    match listen {
        Some(listen) => fill_port(&mut url.address, &listen.address),
        None => ports.choose(&mut url.address),
    }
    url
}

/// The addresses at which a member serves clients and probes.
pub(super) struct Clients {
    /// At least one address.
    pub(super) listen: Vec<ClientUrl>,
    pub(super) http: Vec<ClientUrl>,
    pub(super) metrics: Vec<ClientUrl>,
    pub(super) advertised: Vec<ClientUrl>,
    pub(super) warnings: Vec<String>,
}

impl Clients {
    pub(super) fn new(
        config: &Config,
        peers: &Peers,
        has_certificate: bool,
        ports: &mut Ports,
    ) -> Result<Clients, ConfigError> {
        let chosen = peers.joining.as_ref().and_then(|joining| joining.clients.clone());
        let default = vec![chosen.unwrap_or_else(|| CLIENT_ADDRESS.to_string())];
        let listen = if config.listen_client_urls.is_empty() { &default } else { &config.listen_client_urls };
        let mut listen = ClientUrl::parse_all(listen, has_certificate)?;
        let mut http = ClientUrl::parse_all(&config.listen_client_http_urls, has_certificate)?;
        let mut metrics = ClientUrl::parse_all(&config.listen_metrics_urls, false)?;
        for url in listen.iter_mut().chain(&mut http).chain(&mut metrics) {
            if url.uses_tls && !has_certificate {
                return Err(ConfigError::MissingCertificate(url.to_string()));
            }
            if !url.is_unix {
                ports.choose(&mut url.address);
            }
        }
        let mut advertised = match &config.advertise_client_urls[..] {
            [] => listen.clone(),
            urls => ClientUrl::parse_all(urls, has_certificate)?,
        };
        for url in advertised.iter_mut().filter(|url| !url.is_unix) {
            fill_port(&mut url.address, &listen[0].address);
        }
        let warnings = client_warnings(config, &[&listen[..], &http].concat(), &advertised);
        let [listen, http, metrics] = [listen, http, metrics].map(ClientUrl::merge);
        for (urls, purpose) in [(&listen, "clients"), (&http, "HTTP clients"), (&metrics, "metrics")] {
            urls.iter().for_each(|url| ports.plan(&url.address, purpose));
        }
        Ok(Clients { listen, http, metrics, advertised, warnings })
    }
}

fn client_warnings(config: &Config, listen: &[ClientUrl], advertised: &[ClientUrl]) -> Vec<String> {
    let name = config.name();
    let mut warnings = Vec::new();
    for url in advertised.iter().filter(|url| url.is_wildcard()) {
        warnings.push(format!(
            "{name} advertises the wildcard address {url}, which clients on other machines cannot use: set \
             --advertise-client-urls"
        ));
    }
    if config.credentials.authenticates_clients() {
        for url in listen.iter().filter(|url| !url.uses_tls) {
            warnings.push(format!(
                "{url} serves clients in plain text and without client certificates: use https:// to \
                 require them"
            ));
        }
    }
    warnings
}
