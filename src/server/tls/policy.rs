//! The TLS settings of a port beyond its [`Files`], and the rustls configurations that both result in.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, ServerConfig};

use super::expiry::{Kind, Validity, track};
use super::files::{self, Stamp, certificates, revoked_serials, stamp};
use super::suites::Suites;
use super::verifier::{Incoming, Outgoing, Revoked};
use super::{AllowedNames, Configs, CredentialsError, Files, is_for_servers};

/// The PEM files of a certificate and of its private key.
#[derive(Clone, Debug)]
pub(crate) struct KeyPair {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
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
}

/// The content of a [`KeyPair`]: what this end presents in a handshake.
struct Presented {
    paths: KeyPair,
    /// At least one certificate. This end's own comes first.
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Presented {
    /// Adds the dates of the certificates to `periods`.
    fn read(paths: KeyPair, periods: &mut Vec<Validity>) -> Result<Presented, CredentialsError> {
        let chain = certificates(&paths.certificate)?;
        let key = files::key(&paths.key)?;
        periods.extend(Validity::of(&paths.certificate, Kind::Certificate, &chain));
        Ok(Presented { paths, chain, key })
    }

    fn invalid(&self, source: rustls::Error) -> CredentialsError {
        let KeyPair { certificate, key } = self.paths.clone();
        CredentialsError::InvalidKeyPair { certificate, key, source }
    }
}

fn invalid_authority(
    path: &Path,
    source: impl std::error::Error + Send + Sync + 'static,
) -> CredentialsError {
    CredentialsError::InvalidAuthority { path: path.to_owned(), source: source.into() }
}

/// The CAs in a file. Adds their dates to `periods`.
fn read_authorities(path: &Path, periods: &mut Vec<Validity>) -> Result<RootCertStore, CredentialsError> {
    let authorities = certificates(path)?;
    periods.extend(Validity::of(path, Kind::Authority, &authorities));
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority).map_err(|error| invalid_authority(path, error))?;
    }
    Ok(roots)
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

    /// Reads all files. The new configurations resume no earlier session, so a revoked certificate cannot return by one.
    pub(super) fn read(&self, files: &Files, protocols: &[&[u8]]) -> Result<Configs, CredentialsError> {
        let mut periods = Vec::new();
        let own_paths = KeyPair { certificate: files.certificate.clone(), key: files.key.clone() };
        let own = Presented::read(own_paths, &mut periods)?;
        let secret =
            Sha256::new_with_prefix("dkv secret").chain_update(own.key.secret_der()).finalize().into();
        let serials = match &self.revocation_list {
            Some(path) => revoked_serials(path, &mut periods)?,
            None => BTreeSet::new(),
        };
        let revoked = Arc::new(Revoked(serials));

        let mut roots = RootCertStore::empty();
        let mut incoming = WebPkiClientVerifier::no_client_auth();
        if let Some(path) = &files.authorities {
            roots = read_authorities(path, &mut periods)?;
            let provider = Arc::new(self.suites.provider());
            let builder = WebPkiClientVerifier::builder_with_provider(roots.clone().into(), provider);
            let chains = builder.build().map_err(|error| invalid_authority(path, error))?;
            incoming =
                Arc::new(Incoming { chains, revoked: Arc::clone(&revoked), names: self.names.clone() });
        }
        let server = self.server_config(&own, incoming, protocols).map_err(|error| own.invalid(error))?;

        let outgoing = match &self.client_pair {
            Some(paths) => Presented::read(paths.clone(), &mut periods)?,
            None => own,
        };
        if let Some(path) = &self.server_authorities {
            roots.add_parsable_certificates(certificates(path)?);
        }
        let client =
            self.client_config(&outgoing, roots, revoked).map_err(|error| outgoing.invalid(error))?;

        // Members have certificates of the same kind, so one that dials with a client-only certificate must admit such
        // certificates too. A list of allowed names keeps ordinary clients out by itself.
        let dials_as_client = self.client_pair.is_some() && !is_for_servers(&outgoing.chain[0]);
        let admits_client_only = dials_as_client || self.names != AllowedNames::Any;
        Ok(Configs {
            server: Arc::new(server),
            client: Arc::new(client),
            secret,
            verifies_clients: files.authorities.is_some(),
            admits_client_only,
            _periods: track(periods),
        })
    }

    fn server_config(
        &self,
        presented: &Presented,
        verifier: Arc<dyn ClientCertVerifier>,
        protocols: &[&[u8]],
    ) -> Result<ServerConfig, rustls::Error> {
        let mut server = ServerConfig::builder_with_provider(Arc::new(self.suites.provider()))
            .with_protocol_versions(&self.suites.versions())?
            .with_client_cert_verifier(verifier)
            .with_single_cert(presented.chain.clone(), presented.key.clone_key())?;
        server.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        Ok(server)
    }

    fn client_config(
        &self,
        presented: &Presented,
        roots: RootCertStore,
        revoked: Arc<Revoked>,
    ) -> Result<ClientConfig, rustls::Error> {
        let provider = Arc::new(self.suites.provider());
        let roots = if self.trusts_any_server { None } else { Some(Arc::new(roots)) };
        let verifier = Outgoing { roots, revoked, algorithms: provider.signature_verification_algorithms };
        ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&self.suites.versions())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_auth_cert(presented.chain.clone(), presented.key.clone_key())
    }
}
