//! A member's TLS flags, under etcd's names.

use std::io;
use std::path::{Path, PathBuf};

use clap::ArgAction::Set;
use clap::builder::BoolishValueParser;

use super::auto_tls;
use crate::server::client::{LinkTls, LinkTlsError};
use crate::server::node::durations::{Unit, time_in};
use crate::server::tls::expiry::Kind;
use crate::server::tls::suites::{Suites, SuitesError, Version, is_weak};
use crate::server::tls::{self, AllowedNames, Credentials, CredentialsError, Files, KeyPair, Policy};

/// The ALPN protocols of the client port, in order of preference.
const CLIENT_PROTOCOLS: &[&[u8]] = &[b"h2", b"http/1.1"];

pub(crate) const VALIDITY_YEARS_MAX: u32 = 100;

/// The client port, the peer port and the links to other clusters have separate flags.
#[derive(clap::Args, Debug, Clone)]
pub(crate) struct MemberTls {
    /// Certificate for the client port, in PEM; enables TLS there
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Private key of --cert-file
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// CA for client certificates; setting it makes them mandatory
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
    /// Let a client certificate name its user; needs --trusted-ca-file
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    client_cert_auth: bool,
    /// Certificate for the peer port, in PEM; enables TLS between members
    #[arg(long, value_name = "FILE")]
    peer_cert_file: Option<PathBuf>,
    /// Private key of --peer-cert-file
    #[arg(long, value_name = "FILE")]
    peer_key_file: Option<PathBuf>,
    /// CA for peer certificates; setting it makes them mandatory
    #[arg(long, value_name = "FILE")]
    peer_trusted_ca_file: Option<PathBuf>,
    /// Require peer certificates; --peer-trusted-ca-file implies this
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    peer_client_cert_auth: bool,
    /// Use a self-signed certificate on the client port, unless --cert-file is set
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    auto_tls: bool,
    /// Use self-signed certificates between members, unless --peer-cert-file is set; authenticates no peer
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    peer_auto_tls: bool,
    /// Validity of self-signed certificates, from 1 to 100 years
    #[arg(long, value_name = "YEARS", default_value_t = 1, value_parser = time_in::<u32>(Unit::YEARS, 1..=VALIDITY_YEARS_MAX))]
    self_signed_cert_validity: u32,
    /// Oldest TLS version: TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", default_value = "TLS1.2", value_parser = version)]
    tls_min_version: Version,
    /// Newest TLS version: TLS1.2 or TLS1.3
    #[arg(long, value_name = "VERSION", default_value = "TLS1.3", value_parser = version)]
    tls_max_version: Version,
    /// Offer only these cipher suites, by their IANA names
    #[arg(long, value_name = "SUITE,…", value_delimiter = ',')]
    cipher_suites: Vec<String>,
    /// Accept only client certificates that are valid for one of these hosts
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    client_cert_allowed_hostname: Vec<String>,
    /// Accept only peer certificates that are valid for one of these hosts
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    peer_cert_allowed_hostname: Vec<String>,
    /// Accept only peer certificates with one of these Common Names
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    peer_cert_allowed_cn: Vec<String>,
    /// Certificate to present at the client ports of other members, in place of --cert-file
    #[arg(long, value_name = "FILE")]
    client_cert_file: Option<PathBuf>,
    /// Private key of --client-cert-file
    #[arg(long, value_name = "FILE")]
    client_key_file: Option<PathBuf>,
    /// Certificate to present at the peer ports of other members, in place of --peer-cert-file
    #[arg(long, value_name = "FILE")]
    peer_client_cert_file: Option<PathBuf>,
    /// Private key of --peer-client-cert-file
    #[arg(long, value_name = "FILE")]
    peer_client_key_file: Option<PathBuf>,
    /// Revocation list for the client port, in PEM or DER
    #[arg(long, value_name = "FILE")]
    client_crl_file: Option<PathBuf>,
    /// Revocation list for peers, in PEM or DER
    #[arg(long, value_name = "FILE")]
    peer_crl_file: Option<PathBuf>,
    /// CA of the client ports of linked clusters; needed for links with https URLs
    #[arg(long, value_name = "FILE")]
    geo_trusted_ca_file: Option<PathBuf>,
    /// Client certificate to present to linked clusters, in PEM
    #[arg(long, value_name = "FILE")]
    geo_cert_file: Option<PathBuf>,
    /// Private key of --geo-cert-file
    #[arg(long, value_name = "FILE")]
    geo_key_file: Option<PathBuf>,
    /// CA of the client ports of the etcd to take over from; needed if that uses TLS
    #[arg(long, value_name = "FILE")]
    takeover_trusted_ca_file: Option<PathBuf>,
    /// Client certificate to present to that etcd, in PEM
    #[arg(long, value_name = "FILE")]
    takeover_cert_file: Option<PathBuf>,
    /// Private key of --takeover-cert-file
    #[arg(long, value_name = "FILE")]
    takeover_key_file: Option<PathBuf>,
}

/// Why the TLS flags of a port are unusable. `prefix` is that of the flags, such as `peer-`. The client port has none.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsFlagsError {
    #[error(
        "--{prefix}client-cert-auth needs --{prefix}trusted-ca-file, the CA of the certificates to accept"
    )]
    MissingAuthority { prefix: &'static str },
    #[error("--{prefix}{flag} needs TLS: set --{prefix}cert-file and --{prefix}key-file")]
    MissingKeyPair { prefix: &'static str, flag: &'static str },
    #[error("TLS needs both --{prefix}cert-file and --{prefix}key-file")]
    IncompleteKeyPair { prefix: &'static str },
    #[error(transparent)]
    Load(#[from] CredentialsError),
    #[error(transparent)]
    Suites(#[from] SuitesError),
    #[error("--{0} has no effect without --{1}: set both or neither")]
    Needs(&'static str, &'static str),
    #[error("--{0} and --{1} exclude each other: omit one")]
    Excludes(&'static str, &'static str),
    #[error(
        "the allowed hostname {0:?} is invalid: give a DNS name or an IP address, without a port or a wildcard"
    )]
    InvalidHost(String),
    #[error(
        "--peer-transport quic needs TLS 1.3 with TLS_AES_128_GCM_SHA256: change --tls-max-version or \
         --cipher-suites, or use tcp"
    )]
    QuicNeedsTls13,
    #[error("{}: cannot store a self-signed certificate: {source}", directory.display())]
    SelfSigned { directory: PathBuf, source: io::Error },
    #[error("--{prefix}cert-file needs --{prefix}trusted-ca-file, the CA of the other cluster")]
    MissingLinkAuthority { prefix: &'static str },
    #[error(transparent)]
    Link(#[from] LinkTlsError),
}

/// Checks that a certificate and its key are both set, or neither.
fn key_pair(
    prefix: &'static str,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
) -> Result<Option<KeyPair>, TlsFlagsError> {
    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some(KeyPair { certificate, key })),
        (None, None) => Ok(None),
        _ => Err(TlsFlagsError::IncompleteKeyPair { prefix }),
    }
}

/// Checks that the flags of one port are complete. Returns `None` if the port uses plain text.
fn files(
    prefix: &'static str,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    authorities: Option<PathBuf>,
    requires_certificate: bool,
) -> Result<Option<Files>, TlsFlagsError> {
    let Some(KeyPair { certificate, key }) = key_pair(prefix, certificate, key)? else {
        // A port in plain text checks no certificates, so it would serve the callers that these flags must keep out.
        if requires_certificate {
            return Err(TlsFlagsError::MissingKeyPair { prefix, flag: "client-cert-auth" });
        }
        if authorities.is_some() {
            return Err(TlsFlagsError::MissingKeyPair { prefix, flag: "trusted-ca-file" });
        }
        return Ok(None);
    };
    if requires_certificate && authorities.is_none() {
        return Err(TlsFlagsError::MissingAuthority { prefix });
    }
    Ok(Some(Files { certificate, key, authorities }))
}

fn version(text: &str) -> Result<Version, &'static str> {
    match text {
        "TLS1.2" => Ok(Version::Tls12),
        "TLS1.3" => Ok(Version::Tls13),
        _ => Err("expected TLS1.2 or TLS1.3"),
    }
}

fn allowed_hosts(hosts: &[String]) -> Result<AllowedNames, TlsFlagsError> {
    if hosts.is_empty() {
        return Ok(AllowedNames::Any);
    }
    let mut names = Vec::new();
    for host in hosts {
        let name = host.clone().try_into().map_err(|_| TlsFlagsError::InvalidHost(host.clone()))?;
        names.push(name);
    }
    Ok(AllowedNames::Hosts(names))
}

impl MemberTls {
    /// The peer certificate, if peers would refuse it when they dial this address.
    pub(crate) fn peer_certificate_without(&self, address: &str) -> Option<&Path> {
        // Members with self-signed certificates accept every certificate, whatever host it names.
        if self.peer_auto_tls {
            return None;
        }
        let file = self.peer_cert_file.as_deref()?;
        let host = tls::host(address)?;
        let chain = tls::certificates(file).ok()?;
        if tls::names_host(chain.first()?, &host) { None } else { Some(file) }
    }

    /// Checks how the flags combine, and puts self-signed certificates in the place of missing ones. Call this first.
    /// Returns warnings.
    pub(crate) fn prepare(
        &mut self,
        directory: &Path,
        client_urls: &[String],
        uses_quic: bool,
    ) -> Result<Vec<String>, TlsFlagsError> {
        let mut warnings = self.prefer_files_to_auto_tls();
        self.check_exclusions()?;
        self.check_client_port()?;
        self.check_peer_port()?;
        let suites = self.suites()?;
        if uses_quic && !suites.allow_quic() {
            return Err(TlsFlagsError::QuicNeedsTls13);
        }

        if self.auto_tls {
            let pair = self.self_signed(directory, "client", client_urls)?;
            self.cert_file = Some(pair.certificate);
            self.key_file = Some(pair.key);
        }
        if self.peer_auto_tls {
            let pair = self.self_signed(directory, "peer", &[])?;
            self.peer_cert_file = Some(pair.certificate);
            self.peer_key_file = Some(pair.key);
        }
        warnings.extend(self.weaknesses(&suites));
        Ok(warnings)
    }

    /// Turns self-signed certificates off for each port that has files of its own. Returns warnings.
    fn prefer_files_to_auto_tls(&mut self) -> Vec<String> {
        let mut warnings = Vec::new();
        let has_client_files = self.cert_file.is_some() || self.key_file.is_some();
        if self.auto_tls && has_client_files {
            self.auto_tls = false;
            warnings.push("--cert-file takes the place of --auto-tls".to_owned());
        }
        let has_peer_files = self.peer_cert_file.is_some() || self.peer_key_file.is_some();
        if self.peer_auto_tls && has_peer_files {
            self.peer_auto_tls = false;
            warnings.push("--peer-cert-file takes the place of --peer-auto-tls".to_owned());
        }
        warnings
    }

    /// Refuses flags that contradict each other.
    fn check_exclusions(&self) -> Result<(), TlsFlagsError> {
        if !self.peer_cert_allowed_cn.is_empty() && !self.peer_cert_allowed_hostname.is_empty() {
            return Err(TlsFlagsError::Excludes("peer-cert-allowed-cn", "peer-cert-allowed-hostname"));
        }
        // No CA has signed a self-signed certificate, so members that verify their peers would refuse each other.
        if self.peer_auto_tls && self.peer_trusted_ca_file.is_some() {
            return Err(TlsFlagsError::Excludes("peer-auto-tls", "peer-trusted-ca-file"));
        }
        if self.peer_auto_tls && self.peer_client_cert_auth {
            return Err(TlsFlagsError::Excludes("peer-auto-tls", "peer-client-cert-auth"));
        }
        Ok(())
    }

    /// Refuses a flag of the client port that would have no effect.
    fn check_client_port(&self) -> Result<(), TlsFlagsError> {
        // A port without a CA asks for no certificate, so it cannot enforce a restriction on certificates.
        let has_authority = self.trusted_ca_file.is_some();
        if !self.client_cert_allowed_hostname.is_empty() && !has_authority {
            return Err(TlsFlagsError::Needs("client-cert-allowed-hostname", "trusted-ca-file"));
        }
        if self.client_crl_file.is_some() && !has_authority {
            return Err(TlsFlagsError::Needs("client-crl-file", "trusted-ca-file"));
        }
        let uses_tls = self.cert_file.is_some() || self.auto_tls;
        if self.client_cert_file.is_some() && !uses_tls {
            return Err(TlsFlagsError::Needs("client-cert-file", "cert-file"));
        }
        Ok(())
    }

    /// The same for the peer port.
    fn check_peer_port(&self) -> Result<(), TlsFlagsError> {
        let has_authority = self.peer_trusted_ca_file.is_some();
        if !self.peer_cert_allowed_cn.is_empty() && !has_authority {
            return Err(TlsFlagsError::Needs("peer-cert-allowed-cn", "peer-trusted-ca-file"));
        }
        if !self.peer_cert_allowed_hostname.is_empty() && !has_authority {
            return Err(TlsFlagsError::Needs("peer-cert-allowed-hostname", "peer-trusted-ca-file"));
        }
        if self.peer_crl_file.is_some() && !has_authority {
            return Err(TlsFlagsError::Needs("peer-crl-file", "peer-trusted-ca-file"));
        }
        if self.peer_client_cert_file.is_some() && self.peer_cert_file.is_none() {
            return Err(TlsFlagsError::Needs("peer-client-cert-file", "peer-cert-file"));
        }
        Ok(())
    }

    fn self_signed(&self, directory: &Path, name: &str, urls: &[String]) -> Result<KeyPair, TlsFlagsError> {
        auto_tls::ensure(directory, name, urls, self.self_signed_cert_validity)
            .map_err(|source| TlsFlagsError::SelfSigned { directory: directory.to_owned(), source })
    }

    /// Where the flags do less than an operator may expect.
    fn weaknesses(&self, suites: &Suites) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.peer_auto_tls {
            warnings.push(String::from(
                "--peer-auto-tls encrypts peer traffic but authenticates no peer: `dkv cert` issues \
                 certificates that do",
            ));
        }
        if self.lacks_peer_authority() {
            warnings.push(String::from(
                "the peer port authenticates no peer, and this member connects only to peers with a \
                 certificate from one of the system's CAs: set --peer-trusted-ca-file",
            ));
        }
        let allows_any = self.peer_cert_allowed_cn.is_empty() && self.peer_cert_allowed_hostname.is_empty();
        if allows_any && self.dials_peers_as_client() {
            warnings.push(String::from(
                "--peer-client-cert-file is for clients only, so every client certificate from the peer CA \
                 is accepted as a peer: set --peer-cert-allowed-cn",
            ));
        }
        if self.geo_trusted_ca_file.is_some() && suites.is_restricted() {
            warnings.push(String::from(
                "TLS versions and cipher suites do not restrict outgoing links: set them at the linked \
                 clusters too",
            ));
        }
        for name in self.cipher_suites.iter().filter(|name| is_weak(name)) {
            warnings.push(format!("the cipher suite {name:?} stays off: it lacks forward secrecy or AEAD"));
        }
        warnings
    }

    /// Whether `--peer-client-cert-file` is a certificate for clients only.
    fn dials_peers_as_client(&self) -> bool {
        let Some(path) = &self.peer_client_cert_file else { return false };
        // `for_members` reads the file again, and reports it if it is unreadable.
        let Ok(chain) = tls::certificates(path) else { return false };
        !tls::is_for_servers(&chain[0])
    }

    fn lacks_peer_authority(&self) -> bool {
        self.peer_cert_file.is_some() && self.peer_trusted_ca_file.is_none() && !self.peer_auto_tls
    }

    fn suites(&self) -> Result<Suites, SuitesError> {
        Suites::select(self.tls_min_version, self.tls_max_version, &self.cipher_suites)
    }

    /// The certificate files of links.
    pub(crate) fn link_files(&self) -> Vec<(PathBuf, Kind)> {
        let files = [(&self.geo_cert_file, Kind::Certificate), (&self.geo_trusted_ca_file, Kind::Authority)];
        files.into_iter().filter_map(|(file, kind)| Some((file.clone()?, kind))).collect()
    }

    /// Whether clients on a TLS port need a certificate.
    pub(crate) fn authenticates_clients(&self) -> bool {
        self.trusted_ca_file.is_some()
    }

    /// The credentials of the client port, if it uses TLS.
    pub(crate) fn for_clients(&self) -> Result<Option<Credentials>, TlsFlagsError> {
        let MemberTls { cert_file, key_file, trusted_ca_file, client_cert_auth, .. } = self.clone();
        let client_pair = key_pair("client-", self.client_cert_file.clone(), self.client_key_file.clone())?;
        let policy = Policy {
            suites: self.suites()?,
            names: allowed_hosts(&self.client_cert_allowed_hostname)?,
            revocation_list: self.client_crl_file.clone(),
            client_pair,
            server_authorities: None,
            trusts_any_server: false,
            names_users: client_cert_auth,
            has_peers: false,
        };
        let Some(files) = files("", cert_file, key_file, trusted_ca_file, client_cert_auth)? else {
            return Ok(None);
        };
        Ok(Some(Credentials::load_with(files, policy, CLIENT_PROTOCOLS)?))
    }

    /// The files for links to other clusters, if any are set.
    pub(crate) fn for_links(&self) -> Result<Option<LinkTls>, TlsFlagsError> {
        let MemberTls { geo_trusted_ca_file, geo_cert_file, geo_key_file, .. } = self.clone();
        link_tls("geo-", geo_trusted_ca_file, geo_cert_file, geo_key_file)
    }

    /// The files for the etcd of a takeover, if any are set.
    pub(crate) fn for_takeover(&self) -> Result<Option<LinkTls>, TlsFlagsError> {
        let MemberTls { takeover_trusted_ca_file, takeover_cert_file, takeover_key_file, .. } = self.clone();
        link_tls("takeover-", takeover_trusted_ca_file, takeover_cert_file, takeover_key_file)
    }

    /// The credentials of the peer port, if it uses TLS.
    pub(crate) fn for_members(&self) -> Result<Option<Credentials>, TlsFlagsError> {
        let MemberTls { peer_cert_file, peer_key_file, peer_trusted_ca_file, peer_client_cert_auth, .. } =
            self.clone();
        let certificate = self.peer_client_cert_file.clone();
        let key = self.peer_client_key_file.clone();
        let client_pair = key_pair("peer-client-", certificate, key)?;
        let server_authorities = if self.lacks_peer_authority() { tls::system_authorities() } else { None };
        let policy = Policy {
            suites: self.suites()?,
            names: self.allowed_peer_names()?,
            revocation_list: self.peer_crl_file.clone(),
            client_pair,
            names_users: false,
            has_peers: true,
            server_authorities,
            trusts_any_server: self.peer_auto_tls,
        };
        let files =
            files("peer-", peer_cert_file, peer_key_file, peer_trusted_ca_file, peer_client_cert_auth)?;
        let Some(files) = files else { return Ok(None) };
        Ok(Some(Credentials::load_with(files, policy, &[])?))
    }

    fn allowed_peer_names(&self) -> Result<AllowedNames, TlsFlagsError> {
        if self.peer_cert_allowed_cn.is_empty() {
            return allowed_hosts(&self.peer_cert_allowed_hostname);
        }
        assert!(self.peer_cert_allowed_hostname.is_empty(), "`prepare` refuses both lists together");
        Ok(AllowedNames::Common(self.peer_cert_allowed_cn.clone()))
    }
}

/// Checks the files with which a member connects to another cluster.
fn link_tls(
    prefix: &'static str,
    authorities: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
) -> Result<Option<LinkTls>, TlsFlagsError> {
    let pair = key_pair(prefix, certificate, key)?;
    if pair.is_some() && authorities.is_none() {
        return Err(TlsFlagsError::MissingLinkAuthority { prefix });
    }
    let Some(authorities) = authorities else { return Ok(None) };
    let identity = pair.map(|pair| (pair.certificate, pair.key));
    let tls = LinkTls { prefix, authorities, identity };
    tls.check()?;
    Ok(Some(tls))
}
