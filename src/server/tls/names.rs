//! The names in a certificate.

use std::sync::Arc;

use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};

use super::x509::Certificate;

/// The Common Name of a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientName(pub(crate) Arc<str>);

impl ClientName {
    /// Returns `None` if the subject has no Common Name. Of several, the last one counts, as in etcd.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<ClientName> {
        let name = Certificate::parse(certificate).ok()?.common_name()?;
        (!name.is_empty()).then(|| ClientName(name.into()))
    }
}

/// The names of which the certificate of an incoming connection needs one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum AllowedNames {
    #[default]
    Any,
    Common(Vec<String>),
    /// Host names and IP addresses, which are matched with the subject alternative names.
    Hosts(Vec<ServerName<'static>>),
}

impl AllowedNames {
    pub(crate) fn admit(&self, certificate: &CertificateDer<'_>) -> bool {
        match self {
            AllowedNames::Any => true,
            AllowedNames::Common(names) => {
                let Some(ClientName(found)) = ClientName::of(certificate) else { return false };
                names.iter().any(|name| **name == *found)
            }
            AllowedNames::Hosts(hosts) => hosts.iter().any(|host| names_host(certificate, host)),
        }
    }
}

/// Whether a certificate is valid for this host.
pub(crate) fn names_host(certificate: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
    Certificate::parse(certificate).is_ok_and(|parsed| parsed.names_host(host))
}
