//! A member's TLS flags, under etcd's names.

use std::path::PathBuf;

use clap::ArgAction::Set;
use clap::builder::BoolishValueParser;

use crate::api::geo::{LinkTls, RemoteError};
use crate::tls::{Credentials, CredentialsError, Files};

/// The ALPN protocols of the client port, in order of preference.
const CLIENT_PROTOCOLS: &[&[u8]] = &[b"h2", b"http/1.1"];

/// The client port, the peer port and the links to other clusters have separate flags.
#[derive(clap::Args, Debug, Clone, Default)]
pub(super) struct MemberTls {
    /// Certificate for the client port, in PEM; enables TLS there
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Private key of --cert-file
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// CA for client certificates; setting it makes them mandatory
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
    /// Require client certificates; --trusted-ca-file implies this
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    client_cert_auth: bool,
    /// Certificate for the peer port, in PEM; enables TLS between members
    #[arg(long, value_name = "FILE")]
    peer_cert_file: Option<PathBuf>,
    /// Private key of --peer-cert-file
    #[arg(long, value_name = "FILE")]
    peer_key_file: Option<PathBuf>,
    /// CA for peer certificates
    #[arg(long, value_name = "FILE")]
    peer_trusted_ca_file: Option<PathBuf>,
    /// Require peer certificates; --peer-cert-file implies this
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    peer_client_cert_auth: bool,
    /// CA of the client ports of linked clusters; needed for links with https URLs
    #[arg(long, value_name = "FILE")]
    geo_trusted_ca_file: Option<PathBuf>,
    /// Client certificate to present to linked clusters, in PEM
    #[arg(long, value_name = "FILE")]
    geo_cert_file: Option<PathBuf>,
    /// Private key of --geo-cert-file
    #[arg(long, value_name = "FILE")]
    geo_key_file: Option<PathBuf>,
}

/// Why the TLS flags of a port are unusable. `prefix` is `peer-` for the peer port, `geo-` for links, and empty otherwise.
#[derive(Debug, thiserror::Error)]
pub(super) enum TlsFlagsError {
    #[error(
        "--{prefix}client-cert-auth needs --{prefix}trusted-ca-file, the CA of the certificates to accept"
    )]
    MissingAuthority { prefix: &'static str },
    #[error("TLS needs both --{prefix}cert-file and --{prefix}key-file")]
    IncompleteKeyPair { prefix: &'static str },
    #[error(transparent)]
    Load(#[from] CredentialsError),
    #[error("--geo-cert-file needs --geo-trusted-ca-file, the CA of the linked clusters")]
    MissingLinkAuthority,
    #[error(transparent)]
    Link(#[from] RemoteError),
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
        _ => Err(TlsFlagsError::IncompleteKeyPair { prefix }),
    }
}

impl MemberTls {
    /// This member's own certificates.
    pub(super) fn certificates(&self) -> impl Iterator<Item = &PathBuf> {
        self.cert_file.iter().chain(&self.peer_cert_file).chain(&self.geo_cert_file)
    }

    /// Whether clients on a TLS port need a certificate.
    pub(super) fn authenticates_clients(&self) -> bool {
        self.trusted_ca_file.is_some()
    }

    /// The credentials of the client port, if it uses TLS.
    pub(super) fn for_clients(&self) -> Result<Option<Credentials>, TlsFlagsError> {
        let MemberTls { cert_file, key_file, trusted_ca_file, client_cert_auth, .. } = self.clone();
        let files = files("", cert_file, key_file, trusted_ca_file, client_cert_auth)?;
        Ok(files.map(|files| Credentials::load(files, CLIENT_PROTOCOLS)).transpose()?)
    }

    /// The files for links to other clusters, if any are set.
    pub(super) fn for_links(&self) -> Result<Option<LinkTls>, TlsFlagsError> {
        let MemberTls { geo_trusted_ca_file, geo_cert_file, geo_key_file, .. } = self.clone();
        let identity =
            files("geo-", geo_cert_file, geo_key_file, None, false)?.map(|it| (it.certificate, it.key));
        let Some(authorities) = geo_trusted_ca_file else {
            return identity.map_or(Ok(None), |_| Err(TlsFlagsError::MissingLinkAuthority));
        };
        let tls = LinkTls { authorities, identity };
        tls.check()?;
        Ok(Some(tls))
    }

    /// The credentials of the peer port, if it uses TLS.
    pub(super) fn for_members(&self) -> Result<Option<Credentials>, TlsFlagsError> {
        let MemberTls { peer_cert_file, peer_key_file, peer_trusted_ca_file, peer_client_cert_auth, .. } =
            self.clone();
        let requires_certificate = peer_client_cert_auth || peer_cert_file.is_some();
        let files =
            files("peer-", peer_cert_file, peer_key_file, peer_trusted_ca_file, requires_certificate)?;
        Ok(files.map(|files| Credentials::load(files, &[])).transpose()?)
    }
}
