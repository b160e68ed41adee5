//! Checks the other end of a handshake: its [chain](super::x509), its revocation and its names.
//!
//! The checks are part of the handshake, so they hold over TCP and QUIC alike.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ProtocolVersion,
    SignatureScheme,
};

use super::AllowedNames;
use super::keys::Identity;
use super::suites::Suites;
use super::x509::{self, Authorities, Certificate, Purpose};

/// The serial numbers of revoked certificates.
#[derive(Debug, Default)]
pub(super) struct Revoked(pub(super) BTreeSet<Vec<u8>>);

impl Revoked {
    fn check(&self, own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }
        // An unreadable certificate can be in no chain.
        for certificate in intermediates.iter().chain([own]).filter_map(|der| Certificate::parse(der).ok()) {
            if self.0.contains(&certificate.serial()) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }
}

/// Verifies the other end of incoming connections.
#[derive(Debug)]
pub(super) struct Incoming {
    authorities: Authorities,
    /// The subjects of the authorities. A client chooses its certificate by them.
    hints: Vec<DistinguishedName>,
    revoked: Arc<Revoked>,
    names: AllowedNames,
}

impl Incoming {
    pub(super) fn new(authorities: Authorities, revoked: Arc<Revoked>, names: AllowedNames) -> Incoming {
        let hints = authorities.subjects().cloned().map(DistinguishedName::from).collect();
        Incoming { authorities, hints, revoked, names }
    }
}

impl ClientCertVerifier for Incoming {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.authorities.verify(own, intermediates, Purpose::Client, now);
        verified.map_err(|refusal| refusal.into_error(now))?;
        self.revoked.check(own, intermediates)?;
        if !self.names.admit(own) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        x509::verify_handshake(ProtocolVersion::TLSv1_2, certificate, message, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        x509::verify_handshake(ProtocolVersion::TLSv1_3, certificate, message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        x509::SCHEMES.to_vec()
    }
}

/// Verifies the other end of outgoing connections.
#[derive(Debug)]
pub(crate) struct Outgoing {
    /// `None` accepts every certificate.
    pub(super) authorities: Option<Authorities>,
    pub(super) revoked: Arc<Revoked>,
}

impl Outgoing {
    pub(crate) fn trusting(authorities: Authorities) -> Outgoing {
        Outgoing { authorities: Some(authorities), revoked: Arc::default() }
    }

    /// For a connection that only looks at a server. It must carry no secret.
    pub(crate) fn trusting_any_server() -> Outgoing {
        Outgoing { authorities: None, revoked: Arc::default() }
    }

    /// The settings of a client with every supported suite.
    pub(crate) fn into_config(self, identity: Option<Identity>) -> ClientConfig {
        self.into_config_with(&Suites::default(), identity)
    }

    pub(super) fn into_config_with(self, suites: &Suites, identity: Option<Identity>) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(Arc::new(suites.provider()))
            .with_protocol_versions(&suites.versions())
            .expect("each of these versions has a suite")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self));
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(identity),
            None => builder.with_no_client_auth(),
        };
        // A resumed session checks no certificate, so one that has expired since would still pass.
        config.resumption = Resumption::disabled();
        config
    }
}

impl ServerCertVerifier for Outgoing {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(authorities) = &self.authorities {
            let verified = authorities.verify(own, intermediates, Purpose::Server, now);
            verified.map_err(|refusal| refusal.into_error(now))?;
            check_host(own, host)?;
        }
        self.revoked.check(own, intermediates)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        x509::verify_handshake(ProtocolVersion::TLSv1_2, certificate, message, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        x509::verify_handshake(ProtocolVersion::TLSv1_3, certificate, message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        x509::SCHEMES.to_vec()
    }
}

fn check_host(certificate: &[u8], host: &ServerName<'_>) -> Result<(), CertificateError> {
    let certificate = Certificate::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
    if certificate.names_host(host) {
        return Ok(());
    }
    Err(CertificateError::NotValidForNameContext {
        expected: host.to_owned(),
        presented: certificate.hosts(),
    })
}
