//! Matches a host with the subject alternative names of a certificate. As in Go, the Common Name does not count.

use std::net::IpAddr;

use tokio_rustls::rustls::pki_types::ServerName;

use super::Certificate;
use super::der::Element;
use super::extensions::{ALTERNATIVE_NAMES, DNS, IP, alternative_names};
use super::refusal::quoted;

/// How many of a certificate's hosts an error lists.
const LISTED_MAX: usize = 20;

impl Certificate<'_> {
    /// Whether the certificate is valid for this host.
    pub(crate) fn names_host(&self, host: &ServerName<'_>) -> bool {
        self.alternative_names().into_iter().any(|name| match (name.tag, host) {
            (DNS, ServerName::DnsName(host)) => matches_pattern(host.as_ref(), name.content),
            (IP, ServerName::IpAddress(host)) => {
                let host = IpAddr::from(*host).to_canonical();
                ip_address(name.content).is_some_and(|address| address.to_canonical() == host)
            }
            _ => false,
        })
    }

    /// The first hosts that the certificate names, as a message shows them.
    pub(crate) fn hosts(&self) -> Vec<String> {
        let hosts = self.alternative_names().into_iter().filter(|name| matches!(name.tag, DNS | IP));
        hosts.take(LISTED_MAX).map(describe).collect()
    }

    /// A malformed extension names no host.
    fn alternative_names(&self) -> Vec<Element<'_>> {
        let extensions = self.fields.extensions();
        let Some(names) = extensions.iter().find(|extension| extension.oid.as_bytes() == ALTERNATIVE_NAMES)
        else {
            return Vec::new();
        };
        alternative_names(names.value).unwrap_or_default()
    }
}

pub(super) fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => Some(octets.into()),
        Err(_) => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}

/// An alternative name that is an address or text, as a message shows it.
pub(super) fn describe(name: Element<'_>) -> String {
    match ip_address(name.content) {
        Some(address) if name.tag == IP => address.to_string(),
        _ => quoted(&String::from_utf8_lossy(name.content)),
    }
}

/// A wildcard is the whole first label of a pattern, and stands for exactly one label.
fn matches_pattern(host: &str, pattern: &[u8]) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    match (pattern.strip_prefix(b"*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent.as_bytes()),
        _ => pattern.eq_ignore_ascii_case(host.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::matches_pattern;

    #[test]
    fn a_wildcard_stands_for_one_whole_label() {
        for (host, pattern) in [("a.b.c", "*.b.c"), ("A.b.", "*.B"), ("a_1.b", "A_1.b"), ("a.", "a")] {
            assert!(matches_pattern(host, pattern.as_bytes()), "{host} {pattern}");
        }
        for pattern in ["*", "*.", "*.c", "a*.b.c", "a.*.c", "*.*.c", "*.a.b.c", "a.b.c.", "b.c", ""] {
            assert!(!matches_pattern("a.b.c", pattern.as_bytes()), "{pattern}");
        }
        assert!(!matches_pattern("a", b"*"));
    }
}
