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
use crate::server::tls::{self, AllowedNames, Credentials, CredentialsError, Files, Policy};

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

/// Checks that the flags of one port are complete. Returns `None` if the port uses plain text.
fn files(
    prefix: &'static str,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    authorities: Option<PathBuf>,
    requires_certificate: bool,
) -> Result<Option<Files>, TlsFlagsError> {
    match (certificate, key) {
        (Some(certificate), Some(key)) if !requires_certificate || authorities.is_some() => {
            Ok(Some(Files { certificate, key, authorities }))
        }
        (Some(_), Some(_)) => Err(TlsFlagsError::MissingAuthority { prefix }),
        (None, None) if !requires_certificate && authorities.is_none() => Ok(None),
        (None, None) => {
            let flag = if requires_certificate { "client-cert-auth" } else { "trusted-ca-file" };
            Err(TlsFlagsError::MissingKeyPair { prefix, flag })
        }
        _ => Err(TlsFlagsError::IncompleteKeyPair { prefix }),
    }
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
    let parse = |host: &String| host.clone().try_into().map_err(|_| TlsFlagsError::InvalidHost(host.clone()));
    hosts.iter().map(parse).collect::<Result<_, _>>().map(AllowedNames::Hosts)
}

impl MemberTls {
    /// The peer certificate, if peers would refuse it when they dial this address.
    pub(crate) fn peer_certificate_without(&self, address: &str) -> Option<&Path> {
        let file = self.peer_cert_file.as_deref()?;
        let host = tls::host(address)?;
        let is_refused =
            !self.peer_auto_tls && !tls::names_host(tls::certificates(file).ok()?.first()?, &host);
        is_refused.then_some(file)
    }

    /// Checks how the flags combine, and puts self-signed certificates in the place of missing ones. Call this first.
    /// Returns warnings.
    pub(crate) fn prepare(
        &mut self,
        directory: &Path,
        client_urls: &[String],
        uses_quic: bool,
    ) -> Result<Vec<String>, TlsFlagsError> {
        let mut warnings = Vec::new();
        for (prefix, is_automatic, has_files) in [
            ("", &mut self.auto_tls, self.cert_file.is_some() || self.key_file.is_some()),
            ("peer-", &mut self.peer_auto_tls, self.peer_cert_file.is_some() || self.peer_key_file.is_some()),
        ] {
            if *is_automatic && has_files {
                *is_automatic = false;
                warnings.push(format!("--{prefix}cert-file takes the place of --{prefix}auto-tls"));
            }
        }
        self.check_combinations()?;
        if !self.suites()?.allow_quic() && uses_quic {
            return Err(TlsFlagsError::QuicNeedsTls13);
        }
        let issue = |name, urls| {
            auto_tls::ensure(directory, name, urls, self.self_signed_cert_validity)
                .map(|(certificate, key)| (Some(certificate), Some(key)))
                .map_err(|source| TlsFlagsError::SelfSigned { directory: directory.to_owned(), source })
        };
        if self.auto_tls {
            (self.cert_file, self.key_file) = issue("client", client_urls)?;
        }
        if self.peer_auto_tls {
            (self.peer_cert_file, self.peer_key_file) = issue("peer", &[])?;
        }
        warnings.extend(self.weaknesses());
        Ok(warnings)
    }

    /// Refuses a restriction that could not be enforced.
    fn check_combinations(&self) -> Result<(), TlsFlagsError> {
        let client_ca = ("trusted-ca-file", self.trusted_ca_file.is_some());
        let peer_ca = ("peer-trusted-ca-file", self.peer_trusted_ca_file.is_some());
        let peer_names = ("peer-cert-allowed-cn", !self.peer_cert_allowed_cn.is_empty());
        let peer_hosts = ("peer-cert-allowed-hostname", !self.peer_cert_allowed_hostname.is_empty());
        let automatic = ("peer-auto-tls", self.peer_auto_tls);
        let peer_auth = ("peer-client-cert-auth", self.peer_client_cert_auth);
        for (one, other) in [(peer_names, peer_hosts), (automatic, peer_ca), (automatic, peer_auth)] {
            if one.1 && other.1 {
                return Err(TlsFlagsError::Excludes(one.0, other.0));
            }
        }
        for ((flag, is_set), (needed, is_present)) in [
            (("client-cert-allowed-hostname", !self.client_cert_allowed_hostname.is_empty()), client_ca),
            (("client-crl-file", self.client_crl_file.is_some()), client_ca),
            (
                ("client-cert-file", self.client_cert_file.is_some()),
                ("cert-file", self.cert_file.is_some() || self.auto_tls),
            ),
            (peer_names, peer_ca),
            (peer_hosts, peer_ca),
            (("peer-crl-file", self.peer_crl_file.is_some()), peer_ca),
            (
                ("peer-client-cert-file", self.peer_client_cert_file.is_some()),
                ("peer-cert-file", self.peer_cert_file.is_some()),
            ),
        ] {
            if is_set && !is_present {
                return Err(TlsFlagsError::Needs(flag, needed));
            }
        }
        Ok(())
    }

    /// Where the flags do less than an operator may expect.
    fn weaknesses(&self) -> impl Iterator<Item = String> {
        let chain = self.peer_client_cert_file.as_deref().and_then(|path| tls::certificates(path).ok());
        let allows_any = self.peer_cert_allowed_cn.is_empty() && self.peer_cert_allowed_hostname.is_empty();
        let warnings = [
            self.peer_auto_tls.then_some(
                "--peer-auto-tls encrypts peer traffic but authenticates no peer: `dkv cert` issues certificates that do",
            ),
            self.lacks_peer_authority().then_some(
                "the peer port authenticates no peer, and this member connects only to peers with a certificate from \
                 one of the system's CAs: set --peer-trusted-ca-file",
            ),
            (allows_any && chain.is_some_and(|chain| !tls::is_for_servers(&chain[0]))).then_some(
                "--peer-client-cert-file is for clients only, so every client certificate from the peer CA is \
                 accepted as a peer: set --peer-cert-allowed-cn",
            ),
            (self.geo_trusted_ca_file.is_some() && self.suites().is_ok_and(|suites| suites.is_restricted())).then_some(
                "TLS versions and cipher suites do not restrict outgoing links: set them at the linked clusters too",
            ),
        ];
        let weak = self.cipher_suites.iter().filter(|name| is_weak(name));
        let weak =
            weak.map(|name| format!("the cipher suite {name:?} stays off: it lacks forward secrecy or AEAD"));
        warnings.into_iter().flatten().map(str::to_owned).chain(weak)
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
        let outgoing =
            files("client-", self.client_cert_file.clone(), self.client_key_file.clone(), None, false)?;
        let policy = Policy {
            suites: self.suites()?,
            names: allowed_hosts(&self.client_cert_allowed_hostname)?,
            revocation_list: self.client_crl_file.clone(),
            client_pair: outgoing.map(|pair| (pair.certificate, pair.key)),
            server_authorities: None,
            trusts_any_server: false,
            names_users: client_cert_auth,
        };
        let files = files("", cert_file, key_file, trusted_ca_file, client_cert_auth)?;
        Ok(files.map(|files| Credentials::load_with(files, policy, CLIENT_PROTOCOLS)).transpose()?)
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
        let outgoing = files("peer-client-", certificate, key, None, false)?;
        let policy = Policy {
            suites: self.suites()?,
            names: match &self.peer_cert_allowed_cn[..] {
                [] => allowed_hosts(&self.peer_cert_allowed_hostname)?,
                names => AllowedNames::Common(names.to_vec()),
            },
            revocation_list: self.peer_crl_file.clone(),
            client_pair: outgoing.map(|pair| (pair.certificate, pair.key)),
            names_users: false,
            server_authorities: self.lacks_peer_authority().then(tls::system_authorities).flatten(),
            trusts_any_server: self.peer_auto_tls,
        };
        let files =
            files("peer-", peer_cert_file, peer_key_file, peer_trusted_ca_file, peer_client_cert_auth)?;
        Ok(files.map(|files| Credentials::load_with(files, policy, &[])).transpose()?)
    }
}

/// Checks the files with which a member connects to another cluster.
fn link_tls(
    prefix: &'static str,
    authorities: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
) -> Result<Option<LinkTls>, TlsFlagsError> {
    let identity = files(prefix, certificate, key, None, false)?.map(|it| (it.certificate, it.key));
    let Some(authorities) = authorities else {
        return identity.map_or(Ok(None), |_| Err(TlsFlagsError::MissingLinkAuthority { prefix }));
    };
    let tls = LinkTls { prefix, authorities, identity };
    tls.check()?;
    Ok(Some(tls))
}
