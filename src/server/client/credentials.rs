//! A client's TLS flags, under `etcdctl`'s names.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use super::EndpointError;
use super::dialer::HTTP2;
use super::error::WRONG_PORT;
use crate::server::tls::x509::{Authorities, Purpose};
use crate::server::tls::{self, Identity, KeyPair, Outgoing};

#[derive(clap::Args, Debug, Clone, Default)]
pub(crate) struct ClientTls {
    /// CA of the members' certificates, in PEM; enables TLS [env: DKV_CACERT]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate, in PEM [env: DKV_CERT]
    #[arg(long, value_name = "FILE", requires_all = ["client_key", "cacert"])]
    cert: Option<PathBuf>,
    /// Private key of the client certificate [env: DKV_KEY]
    #[arg(long = "key", value_name = "FILE", requires = "cert")]
    client_key: Option<PathBuf>,
}

/// The ends of the labels in a PEM file.
const CERTIFICATE: &str = "CERTIFICATE-----";
const KEY: &str = "PRIVATE KEY-----";

/// Checks that a file has this label, to name the mistake if two flags are swapped.
fn check_content(path: &Path, label: &str, expected: &'static str) -> Result<(), EndpointError> {
    let path = path.to_owned();
    let found = match tls::read_pem(&path) {
        Err(source) => return Err(EndpointError::Read { path, source }),
        Ok(text) if text.contains(label) => return Ok(()),
        Ok(text) if text.contains(KEY) => "a private key",
        Ok(text) if text.contains(CERTIFICATE) => "a certificate",
        Ok(_) => "neither a certificate nor a key",
    };
    Err(EndpointError::WrongFile { path, found, expected })
}

impl ClientTls {
    /// The settings of a client with a certificate.
    pub(crate) fn new([authority, certificate, key]: [PathBuf; 3]) -> ClientTls {
        ClientTls::of(Some(authority), Some(certificate), Some(key))
    }

    /// The settings from flags with other names.
    pub(crate) fn of(
        cacert: Option<PathBuf>,
        cert: Option<PathBuf>,
        client_key: Option<PathBuf>,
    ) -> ClientTls {
        ClientTls { cacert, cert, client_key }
    }

    /// Why a server may have closed the connection, as an addition to that error. In TLS 1.3 a server rejects the client
    /// only after the handshake, so the client may see nothing but a closed connection.
    pub(crate) fn closing_hint(&self) -> Option<String> {
        let authorities = self.authorities().ok()??;
        let Some(path) = &self.cert else {
            let hint = "the server may require a client certificate: pass --cert and --key";
            return Some(format!("{hint}; if this persists, {WRONG_PORT}"));
        };
        // Most clusters have one CA for both ends.
        let chain = tls::certificates(path).ok()?;
        let refusal = authorities.verify(&chain[0], &chain[1..], Purpose::Client, UnixTime::now()).err()?;
        Some(format!(
            "the server may refuse the client certificate, because by --cacert {refusal}. {}",
            refusal.remedy()
        ))
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.cert.is_some()
    }

    /// The file of `--cert`.
    pub(crate) fn certificate_file(&self) -> Option<&Path> {
        self.cert.as_deref()
    }

    /// The file of `--cacert`.
    pub(crate) fn authority_file(&self) -> Option<&Path> {
        self.cacert.as_deref()
    }

    /// The CAs to trust, or `None` for plain text.
    pub(crate) fn authorities(&self) -> Result<Option<Authorities>, EndpointError> {
        let Some(path) = &self.cacert else { return Ok(None) };
        check_content(path, CERTIFICATE, "the CA's certificate")?;
        let listed: Vec<CertificateDer<'static>> = tls::certificates(path)?;
        Ok(Some(Authorities::of(listed)))
    }

    /// The client's certificate and key, if it has them.
    pub(crate) fn identity(&self) -> Result<Option<Identity>, EndpointError> {
        let (Some(certificate), Some(key)) = (self.cert.clone(), self.client_key.clone()) else {
            return Ok(None);
        };
        check_content(&certificate, CERTIFICATE, "the client's certificate")?;
        check_content(&key, KEY, "the client's private key")?;
        Ok(Some(KeyPair { certificate, key }.identity()?))
    }

    /// The TLS configuration for gRPC, or `None` for plain text.
    pub(crate) fn config(&self) -> Result<Option<Arc<ClientConfig>>, EndpointError> {
        let Some(authorities) = self.authorities()? else { return Ok(None) };
        let mut config = Outgoing::trusting(authorities).into_config(self.identity()?);
        config.alpn_protocols = vec![HTTP2.to_vec()];
        Ok(Some(Arc::new(config)))
    }
}
