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

fn read(path: &Path) -> Result<String, EndpointError> {
    crate::tls::read_pem(path).map_err(|source| EndpointError::Read { path: path.to_owned(), source })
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
        let config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(authorities)?));
        Ok(Some(match (&self.cert, &self.client_key) {
            (Some(certificate), Some(key)) => {
                config.identity(Identity::from_pem(read(certificate)?, read(key)?))
            }
            _ => config,
        }))
    }
}
