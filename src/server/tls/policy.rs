//! The TLS settings of a port beyond its [`Files`], and the rustls configurations that both result in.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{self, ALL_VERSIONS, ClientConfig, RootCertStore, ServerConfig};

use super::expiry::{Kind, Validity, track};
use super::files::{Stamp, certificates, key, revoked_serials, stamp};
use super::suites::Suites;
use super::verifier::{Incoming, Outgoing, Revoked};
use super::{AllowedNames, Configs, CredentialsError, Files, is_for_servers};

/// The default accepts every certificate from the trusted CAs, with every supported suite.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policy {
    pub(crate) suites: Suites,
    pub(crate) names: AllowedNames,
    pub(crate) revocation_list: Option<PathBuf>,
    /// The certificate and key for outgoing connections, if they have their own.
    pub(crate) client_pair: Option<(PathBuf, PathBuf)>,
    /// CAs that only outgoing connections trust.
    pub(crate) server_authorities: Option<PathBuf>,
    /// Whether outgoing connections accept every certificate.
    pub(crate) trusts_any_server: bool,
    /// Whether a client's certificate names its user, so that it needs no password.
    pub(crate) names_users: bool,
}

fn invalid_pair(certificate: &Path, key: &Path) -> impl Fn(rustls::Error) -> CredentialsError {
    |source| CredentialsError::InvalidKeyPair {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
        source,
    }
}

impl Policy {
    /// A value that changes when any of the files does.
    pub(super) fn stamps(&self, files: &Files) -> Vec<Stamp> {
        let outgoing = self.client_pair.iter().flat_map(|(certificate, key)| [certificate, key]);
        let optional =
            [&files.authorities, &self.server_authorities, &self.revocation_list].into_iter().flatten();
        [&files.certificate, &files.key]
            .into_iter()
            .chain(outgoing)
            .chain(optional)
            .map(|path| stamp(path))
            .collect()
    }

    /// Reads all files. The new configurations resume no earlier session, so a revoked certificate cannot return by one.
    pub(super) fn read(&self, files: &Files, protocols: &[&[u8]]) -> Result<Configs, CredentialsError> {
        let chain = certificates(&files.certificate)?;
        let own_key = key(&files.key)?;
        let secret =
            Sha256::new_with_prefix("dkv secret").chain_update(own_key.secret_der()).finalize().into();
        let mut periods = Validity::of(&files.certificate, Kind::Certificate, &chain);
        let revoked =
            self.revocation_list.as_deref().map(|path| revoked_serials(path, &mut periods)).transpose()?;
        let revoked = Arc::new(Revoked(revoked.unwrap_or_default()));
        let provider = Arc::new(self.suites.provider());
        let mut versions = ALL_VERSIONS.to_vec();
        versions.retain(|version| provider.cipher_suites.iter().any(|suite| suite.version() == *version));

        let mut roots = RootCertStore::empty();
        let mut incoming = WebPkiClientVerifier::no_client_auth();
        if let Some(path) = &files.authorities {
            let invalid = |source| CredentialsError::InvalidAuthority { path: path.clone(), source };
            let authorities = certificates(path)?;
            periods.extend(Validity::of(path, Kind::Authority, &authorities));
            for authority in authorities {
                roots.add(authority).map_err(|error| invalid(error.into()))?;
            }
            let chains =
                WebPkiClientVerifier::builder_with_provider(roots.clone().into(), Arc::clone(&provider));
            let chains = chains.build().map_err(|error| invalid(error.into()))?;
            incoming =
                Arc::new(Incoming { chains, revoked: Arc::clone(&revoked), names: self.names.clone() });
        }
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions)
            .and_then(|server| {
                server
                    .with_client_cert_verifier(incoming)
                    .with_single_cert(chain.clone(), own_key.clone_key())
            })
            .map_err(invalid_pair(&files.certificate, &files.key))?;
        server.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();

        let (chain, own_key, invalid) = match &self.client_pair {
            Some((chain, own_key)) => (certificates(chain)?, key(own_key)?, invalid_pair(chain, own_key)),
            None => (chain, own_key, invalid_pair(&files.certificate, &files.key)),
        };
        periods.extend(
            self.client_pair.iter().flat_map(|(path, _)| Validity::of(path, Kind::Certificate, &chain)),
        );
        let dials_as_client = self.client_pair.is_some() && !is_for_servers(&chain[0]);
        if let Some(path) = &self.server_authorities {
            roots.add_parsable_certificates(certificates(path)?);
        }
        let roots = (!self.trusts_any_server).then(|| Arc::new(roots));
        let outgoing =
            Arc::new(Outgoing { roots, revoked, algorithms: provider.signature_verification_algorithms });
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map(|client| client.dangerous().with_custom_certificate_verifier(outgoing))
            .and_then(|client| client.with_client_auth_cert(chain, own_key))
            .map_err(invalid)?;
        Ok(Configs {
            server: Arc::new(server),
            client: Arc::new(client),
            secret,
            verifies_clients: files.authorities.is_some(),
            admits_client_only: dials_as_client || self.names != AllowedNames::Any,
            _periods: track(periods),
        })
    }
}
