//! A member's TLS flags, under etcd's names.

use std::path::PathBuf;

use clap::ArgAction::Set;

use crate::tls::{Credentials, Files};

/// What is spoken with clients, the better one first.
const CLIENTS: &[&[u8]] = &[b"h2", b"http/1.1"];

/// A member's. Each of the two ports has its own.
#[derive(clap::Args, Debug, Clone, Default)]
pub(super) struct OfMember {
    /// The certificate that clients see, in PEM; with it the port for clients speaks TLS
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// The key of that
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Whose certificates clients must have; with it none is served without
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
    /// Clients must have a certificate; needs --trusted-ca-file, which says the same
    #[arg(long, value_name = "BOOL", action = Set, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    client_cert_auth: bool,
    /// The certificate that other members see, in PEM; with it members speak TLS with each other
    #[arg(long, value_name = "FILE")]
    peer_cert_file: Option<PathBuf>,
    /// The key of that
    #[arg(long, value_name = "FILE")]
    peer_key_file: Option<PathBuf>,
    /// Whose certificates members must have
    #[arg(long, value_name = "FILE")]
    peer_trusted_ca_file: Option<PathBuf>,
    /// Members must have a certificate, which they always must if they speak TLS
    #[arg(long, value_name = "BOOL", action = Set, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    peer_client_cert_auth: bool,
}

/// Files of which one needs the other.
fn files(
    prefix: &str,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    authorities: Option<PathBuf>,
    asks: bool,
) -> Result<Option<Files>, String> {
    match (certificate, key) {
        (Some(certificate), Some(key)) if !asks || authorities.is_some() => {
            Ok(Some(Files { certificate, key, authorities }))
        }
        (Some(_), Some(_)) => Err(format!(
            "--{prefix}client-cert-auth needs --{prefix}trusted-ca-file, which says whose certificates"
        )),
        (None, None) if !asks && authorities.is_none() => Ok(None),
        _ => Err(format!(
            "--{prefix}cert-file and --{prefix}key-file belong together, and the others need them"
        )),
    }
}

impl OfMember {
    /// The certificates that are shown to others.
    pub(super) fn shown(&self) -> impl Iterator<Item = &PathBuf> {
        self.cert_file.iter().chain(&self.peer_cert_file)
    }

    /// What the port for clients needs, if it speaks TLS.
    pub(super) fn for_clients(&self) -> Result<Option<Credentials>, String> {
        let OfMember { cert_file, key_file, trusted_ca_file, client_cert_auth, .. } = self.clone();
        let files = files("", cert_file, key_file, trusted_ca_file, client_cert_auth)?;
        files.map(|files| Credentials::read(files, CLIENTS)).transpose()
    }

    /// What members need to speak TLS with each other, if they do.
    pub(super) fn for_members(&self) -> Result<Option<Credentials>, String> {
        let OfMember { peer_cert_file, peer_key_file, peer_trusted_ca_file, peer_client_cert_auth, .. } =
            self.clone();
        let asks = peer_client_cert_auth || peer_cert_file.is_some();
        let files = files("peer-", peer_cert_file, peer_key_file, peer_trusted_ca_file, asks)?;
        files.map(|files| Credentials::read(files, &[])).transpose()
    }
}
