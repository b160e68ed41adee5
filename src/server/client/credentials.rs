//! A client's TLS flags, under `etcdctl`'s names.

use std::path::{Path, PathBuf};

use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use super::EndpointError;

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

/// Reads a file that must have this label. tonic would accept a CA file without certificates, and trust no server.
fn read(path: &Path, label: &str, expected: &'static str) -> Result<String, EndpointError> {
    let path = path.to_owned();
    let found = match crate::server::tls::read_pem(&path) {
        Err(source) => return Err(EndpointError::Read { path, source }),
        Ok(text) if text.contains(label) => return Ok(text),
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

    /// Whether TLS is used without a client certificate. In TLS 1.3 a server that requires one rejects the
    /// client only after the handshake, so the client may see nothing but a closed connection.
    pub(crate) fn may_need_certificate(&self) -> bool {
        self.cacert.is_some() && self.cert.is_none()
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.cert.is_some()
    }

    /// The TLS configuration, or `None` for plain text.
    pub(crate) fn config(&self) -> Result<Option<ClientTlsConfig>, EndpointError> {
        let Some(authorities) = &self.cacert else { return Ok(None) };
        let authorities = read(authorities, CERTIFICATE, "the CA's certificate")?;
        let config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(authorities));
        Ok(Some(match (&self.cert, &self.client_key) {
            (Some(certificate), Some(key)) => {
                let certificate = read(certificate, CERTIFICATE, "the client's certificate")?;
                let key = read(key, KEY, "the client's private key")?;
                config.identity(Identity::from_pem(certificate, key))
            }
            _ => config,
        }))
    }
}
