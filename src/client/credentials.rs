//! A client's TLS flags, under `etcdctl`'s names.

use std::path::PathBuf;

use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// A client's.
#[derive(clap::Args, Debug, Clone, Default)]
pub(crate) struct OfClient {
    /// Whose certificates members have, in PEM; with it TLS is spoken with them
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// The certificate to show them
    #[arg(long = "cert", value_name = "FILE", requires_all = ["shown_key", "cacert"])]
    shown: Option<PathBuf>,
    /// The key of that
    #[arg(long = "key", value_name = "FILE", requires = "shown")]
    shown_key: Option<PathBuf>,
}

fn read(path: &PathBuf) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

impl OfClient {
    /// What may be wrong if a member ends a connection without a word: that it asked for a certificate is found out too late to be
    /// told.
    pub(crate) fn hint(&self) -> &str {
        let shows_none = self.cacert.is_some() && self.shown.is_none();
        if shows_none { "; perhaps a certificate is asked for: --cert and --key" } else { "" }
    }

    /// What TLS needs to know, if it is to be spoken.
    pub(crate) fn config(&self) -> Result<Option<ClientTlsConfig>, String> {
        let Some(authorities) = &self.cacert else { return Ok(None) };
        let config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(authorities)?));
        Ok(Some(match (&self.shown, &self.shown_key) {
            (Some(certificate), Some(key)) => {
                config.identity(Identity::from_pem(read(certificate)?, read(key)?))
            }
            _ => config,
        }))
    }
}
