//! The TLS settings of a port beyond its [`Files`], and the rustls configurations that both result in.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, ServerConfig};

use super::expiry::{Kind, Validity, track};
use super::files::{self, Stamp, certificates, revoked_serials, stamp};
use super::keys::{self, Identity};
use super::suites::Suites;
use super::verifier::{Incoming, Outgoing, Revoked};
use super::x509::{Authorities, Purpose};
use super::{AllowedNames, Configs, CredentialsError, Files, is_for_servers};

/// The PEM files of a certificate and of its private key.
#[derive(Clone, Debug)]
pub(crate) struct KeyPair {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

impl KeyPair {
    /// Reads both files.
    pub(crate) fn identity(self) -> Result<Identity, CredentialsError> {
        Presented::read(self, &mut Vec::new()).map(|presented| presented.identity)
    }

    fn invalid(self, source: rustls::Error) -> CredentialsError {
        CredentialsError::InvalidKeyPair { certificate: self.certificate, key: self.key, source }
    }
}

/// The default accepts every certificate from the trusted CAs, with every supported suite.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policy {
    pub(crate) suites: Suites,
    pub(crate) names: AllowedNames,
    pub(crate) revocation_list: Option<PathBuf>,
    /// The certificate and key for outgoing connections, if they have their own.
    pub(crate) client_pair: Option<KeyPair>,
    /// CAs that only outgoing connections trust.
    pub(crate) server_authorities: Option<PathBuf>,
    /// Whether outgoing connections accept every certificate.
    pub(crate) trusts_any_server: bool,
    /// Whether a client's certificate names its user, so that it needs no password.
    pub(crate) names_users: bool,
    /// Whether this end also connects to ports with the same settings, as a peer does.
    pub(crate) has_peers: bool,
}

/// The content of a [`KeyPair`]: what this end presents in a handshake.
struct Presented {
    identity: Identity,
    path: PathBuf,
    /// At least one certificate. This end's own comes first.
    chain: Vec<CertificateDer<'static>>,
    is_for_servers: bool,
    /// A hash of the private key.
    secret: [u8; 32],
}

impl Presented {
    /// Adds the dates of the certificates to `periods`.
    fn read(paths: KeyPair, periods: &mut Vec<Validity>) -> Result<Presented, CredentialsError> {
        let chain = certificates(&paths.certificate)?;
        let private_key = files::key(&paths.key)?;
        periods.extend(Validity::of(&paths.certificate, Kind::Certificate, &chain));
        let is_for_servers = is_for_servers(&chain[0]);
        let secret = Sha256::new_with_prefix("dkv secret").chain_update(private_key.secret_der()).finalize();
        let path = paths.certificate.clone();
        let identity = keys::identity(chain.clone(), &private_key).map_err(|source| paths.invalid(source))?;
        Ok(Presented { identity, path, chain, is_for_servers, secret: secret.into() })
    }

    /// A warning if peers that trust these CAs would refuse the certificate.
    fn check(&self, authorities: &Authorities, purpose: Purpose) -> Option<String> {
        let refusal = authorities.verify(&self.chain[0], &self.chain[1..], purpose, UnixTime::now()).err()?;
        // The peers may trust another CA file, and the dates have their own warning.
        if refusal.flaw.is_foreign() || refusal.is_out_of_date() {
            return None;
        }
        Some(format!(
            "{}: peers will refuse new connections, because {refusal}. {}",
            self.path.display(),
            refusal.remedy()
        ))
    }
}

/// The CAs in a file. Adds their dates to `periods`.
fn read_authorities(path: &Path, periods: &mut Vec<Validity>) -> Result<Authorities, CredentialsError> {
    let listed = certificates(path)?;
    periods.extend(Validity::of(path, Kind::Authority, &listed));
    let mut authorities = Authorities::default();
    for (number, authority) in (1..).zip(listed) {
        authorities.add(authority).map_err(|flaw| {
            let source = format!("certificate {number} {flaw}").into();
            CredentialsError::InvalidAuthority { path: path.to_owned(), source }
        })?;
    }
    Ok(authorities)
}

impl Policy {
    /// A value that changes when any of the files does.
    pub(super) fn stamps(&self, files: &Files) -> Vec<Stamp> {
        let mut paths = vec![&files.certificate, &files.key];
        if let Some(pair) = &self.client_pair {
            paths.extend([&pair.certificate, &pair.key]);
        }
        paths.extend(&files.authorities);
        paths.extend(&self.server_authorities);
        paths.extend(&self.revocation_list);
        paths.into_iter().map(|path| stamp(path)).collect()
    }

    /// Reads all files.
    pub(super) fn read(&self, files: &Files, protocols: &[&[u8]]) -> Result<Configs, CredentialsError> {
        let mut periods = Vec::new();
        let own_paths = KeyPair { certificate: files.certificate.clone(), key: files.key.clone() };
        let own = Presented::read(own_paths, &mut periods)?;
        let secret = own.secret;
        let serials = match &self.revocation_list {
            Some(path) => revoked_serials(path, &mut periods)?,
            None => BTreeSet::new(),
        };
        let revoked = Arc::new(Revoked(serials));

        let mut authorities = Authorities::default();
        let mut incoming = WebPkiClientVerifier::no_client_auth();
        if let Some(path) = &files.authorities {
            authorities = read_authorities(path, &mut periods)?;
            incoming = Arc::new(Incoming::new(authorities.clone(), Arc::clone(&revoked), self.names.clone()));
        }
        let server = self.server_config(Arc::clone(&own.identity), incoming, protocols);

        let as_server = own.check(&authorities, Purpose::Server);
        let outgoing = match &self.client_pair {
            Some(paths) => Presented::read(paths.clone(), &mut periods)?,
            None => own,
        };
        let warning =
            as_server.or_else(|| outgoing.check(&authorities, Purpose::Client)).filter(|_| self.has_peers);
        if let Some(path) = &self.server_authorities {
            authorities.extend(certificates(path)?);
        }
        let authorities = if self.trusts_any_server { None } else { Some(authorities) };
        let client =
            Outgoing { authorities, revoked }.into_config_with(&self.suites, Some(outgoing.identity));

        // Members have certificates of the same kind, so one that dials with a client-only certificate must admit such
        // certificates too. A list of allowed names keeps ordinary clients out by itself.
        let dials_as_client = self.client_pair.is_some() && !outgoing.is_for_servers;
        let admits_client_only = dials_as_client || self.names != AllowedNames::Any;
        Ok(Configs {
            server: Arc::new(server),
            client: Arc::new(client),
            secret,
            verifies_clients: files.authorities.is_some(),
            admits_client_only,
            warning,
            _periods: track(periods),
        })
    }

    fn server_config(
        &self,
        identity: Identity,
        verifier: Arc<dyn ClientCertVerifier>,
        protocols: &[&[u8]],
    ) -> ServerConfig {
        let verifies_clients = verifier.offer_client_auth();
        let mut server = ServerConfig::builder_with_provider(Arc::new(self.suites.provider()))
            .with_protocol_versions(&self.suites.versions())
            .expect("each of these versions has a suite")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(identity);
        server.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        // A resumed session checks no certificate, so one that has expired since would still pass.
        if verifies_clients {
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
        }
        server
    }
}
