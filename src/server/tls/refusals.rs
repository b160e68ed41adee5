//! Logs refused connections, such as failed TLS handshakes, with the cause and the remedy.
//!
//! Each cause is logged at most once per [`INTERVAL`] and port, so a client that retries cannot flood the log or hide
//! another cause.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

use super::error::describe;
use super::x509::{Flaw, RENEW, Refusal};

const INTERVAL: Duration = Duration::from_secs(10);

/// The two ends of an incoming connection.
#[derive(Clone, Copy)]
pub(crate) struct Ends {
    pub(crate) remote: SocketAddr,
    port: u16,
}

impl Ends {
    /// Returns `None` if the connection has already ended.
    pub(crate) fn of(stream: &TcpStream) -> Option<Ends> {
        Some(Ends::new(stream.peer_addr().ok()?, stream.local_addr().ok()?.port()))
    }

    /// The ends of a connection from `remote` to a local port.
    pub(crate) fn new(remote: SocketAddr, port: u16) -> Ends {
        Ends { remote: SocketAddr::new(remote.ip().to_canonical(), remote.port()), port }
    }
}

/// For each port and remedy: when it was last logged, and how many refusals were not logged since.
struct Limiter(BTreeMap<(u16, &'static str), (Instant, u64)>);

impl Limiter {
    /// Returns how many refusals went unlogged before this one, or `None` if this one must not be logged either.
    fn admit(&mut self, port: u16, remedy: &'static str, now: Instant) -> Option<u64> {
        let key = (port, remedy);
        if let Some((logged, skipped)) = self.0.get_mut(&key)
            && now.duration_since(*logged) < INTERVAL
        {
            *skipped += 1;
            return None;
        }
        Some(self.0.insert(key, (now, 0)).map_or(0, |(_, skipped)| skipped))
    }
}

/// Logs a refused connection, unless one with the same remedy was logged recently.
pub(crate) fn log(ends: Option<Ends>, cause: &dyn std::fmt::Display, remedy: &'static str) {
    if ends.is_some()
        && let Some((remote, more)) = admit_line(ends, remedy)
    {
        tracing::warn!("rejected connection from {remote}: {cause}. {remedy}{more}");
    }
}

/// Returns `None` if a line with this remedy was logged recently. Otherwise it returns the words for the other end, and
/// those for the lines that were left out.
pub(crate) fn admit_line(ends: Option<Ends>, remedy: &'static str) -> Option<(String, String)> {
    static LIMITER: Mutex<Limiter> = Mutex::new(Limiter(BTreeMap::new()));
    let port = ends.map_or(0, |ends| ends.port);
    let skipped = LIMITER.lock().expect("the lock is not poisoned").admit(port, remedy, Instant::now())?;
    let remote = ends.map_or("a local client".to_owned(), |ends| format!("{} on port {port}", ends.remote));
    let more =
        if skipped == 0 { String::new() } else { format!(" ({skipped} more since the last such line)") };
    Some((remote, more))
}

/// Logs a connection that uses plain text on a TLS port.
pub(crate) fn log_plain_text(ends: Option<Ends>) {
    log(
        ends,
        &"the remote end uses plain text, not TLS",
        "Configure the other end for TLS, with an https:// address",
    );
}

/// Logs a failed handshake.
pub(super) fn log_handshake(ends: Option<Ends>, error: &Error) {
    log(ends, &format_args!("TLS handshake failed: {}", describe(error)), remedy(error));
}

/// What the operator can do about a failed handshake of an incoming connection.
fn remedy(error: &Error) -> &'static str {
    use CertificateError::{BadSignature, ExpiredContext, NotValidYetContext, UnknownIssuer};
    if let Some(refusal) = Refusal::behind(error) {
        return refusal.remedy();
    }
    match error {
        Error::NoCertificatesPresented => {
            "Give the other end a certificate from the trusted CA. Clients often withhold a certificate from another CA"
        }
        Error::InvalidCertificate(UnknownIssuer | BadSignature) => Flaw::UnknownIssuer.remedy(),
        Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }) => RENEW,
        Error::InvalidCertificate(CertificateError::Revoked) => {
            "The certificate is in the revocation list: give the other end a new one"
        }
        Error::InvalidCertificate(CertificateError::NotValidForName) => {
            "The certificate has no allowed name: see --peer-cert-allowed-cn, --peer-cert-allowed-hostname and \
             --client-cert-allowed-hostname"
        }
        Error::InvalidCertificate(_) => Flaw::Malformed.remedy(),
        Error::PeerIncompatible(PeerIncompatible::NoSignatureSchemesInCommon) => {
            "The other end does not support the kind of this member's key: give this member an RSA or a P-256 key"
        }
        Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            "The other end may have an unsupported key such as P-224: use an RSA, P-256, P-384, P-521 or Ed25519 key"
        }
        Error::AlertReceived(_) => {
            "The other end refused this member's certificate: check that it trusts the CA, and that the certificate is \
             valid and names the address"
        }
        _ => {
            "The other end must offer TLS 1.2 or 1.3 with ECDHE on X25519, P-256 or P-384, and AES-GCM or ChaCha20. \
              See also --tls-min-version, --tls-max-version and --cipher-suites"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_and_port_has_its_own_limit() {
        let mut limiter = Limiter(BTreeMap::new());
        let start = Instant::now();
        assert_eq!(limiter.admit(1, "a", start), Some(0));
        assert_eq!(limiter.admit(1, "a", start), None);
        assert_eq!(limiter.admit(1, "a", start + INTERVAL / 2), None);
        assert_eq!(limiter.admit(1, "b", start), Some(0));
        assert_eq!(limiter.admit(2, "a", start), Some(0));
        assert_eq!(limiter.admit(1, "a", start + INTERVAL), Some(2));
        assert_eq!(limiter.admit(1, "a", start + 2 * INTERVAL), Some(0));
    }
}
