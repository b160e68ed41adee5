//! Says why a connection to a peer has failed, and decides which failures to log.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use quinn::{ConnectionError, rustls};

use crate::core::host::address::Address;
use crate::server::tls;

/// Members that start together, or restart, miss each other for this long without a warning.
const GRACE: Duration = Duration::from_secs(3);

/// How many different warnings one outage gets. A peer chooses some of their text.
const WARNINGS_MAX: usize = 16;

/// The cause of a failed connection to a peer port, and what to check.
pub(super) fn explain(error: &io::Error) -> String {
    if let Some(reason) = tls::explain(error).or_else(|| tls::explain(&quic_alert(error)?)) {
        return reason;
    }
    let reason = match error.kind() {
        ErrorKind::ConnectionRefused => {
            "connection refused: check that the member runs, and that this is its peer port"
        }
        ErrorKind::TimedOut => {
            "timed out: check that the member runs, and that no firewall blocks its peer port"
        }
        ErrorKind::ConnectionReset
        | ErrorKind::BrokenPipe
        | ErrorKind::InvalidData
        | ErrorKind::UnexpectedEof => {
            "it gave no answer: check that this is a peer address, not a client address, that both ends use peer \
             certificates from one CA with the usage serverAuth or neither does, and that it runs this release"
        }
        // QUIC says only "connection lost", and keeps the reason in the source.
        _ => return error.source().unwrap_or(error).to_string(),
    };
    reason.to_owned()
}

/// The TLS alert with which a peer has closed a QUIC connection. Its code is 0x100 plus the alert (RFC 9001 §4.8).
fn quic_alert(error: &io::Error) -> Option<rustls::Error> {
    let cause =
        error.get_ref()?.downcast_ref::<ConnectionError>().or_else(|| error.source()?.downcast_ref())?;
    let ConnectionError::ConnectionClosed(close) = cause else { return None };
    let alert = u8::try_from(u64::from(close.error_code).checked_sub(0x100)?).ok()?;
    Some(rustls::Error::AlertReceived(alert.into()))
}

/// The time during which a peer accepts no connection. Each address and cause gets one warning in it.
pub(super) struct Outage {
    begun: Instant,
    warnings: Vec<String>,
}

impl Outage {
    pub(super) fn begin() -> Outage {
        Outage { begun: Instant::now(), warnings: Vec::new() }
    }

    /// Whether a start or a restart of the peer no longer explains the outage.
    pub(super) fn is_lasting(&self) -> bool {
        self.begun.elapsed() >= GRACE
    }

    pub(super) fn was_logged(&self) -> bool {
        !self.warnings.is_empty()
    }

    /// The warning for a failure, unless it is known. A peer gives an empty reason for what deserves none.
    pub(super) fn warning(&mut self, address: &Address, reason: &str) -> Option<String> {
        let warning = format!("cannot connect to peer {address}: {reason}");
        if reason.is_empty() || self.warnings.len() == WARNINGS_MAX || self.warnings.contains(&warning) {
            return None;
        }
        self.warnings.push(warning.clone());
        Some(warning)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_that_alternate_or_keep_changing_do_not_flood_the_log() {
        let mut outage = Outage::begin();
        let addresses = ["a:1", "b:1"].map(Address::of);
        let attempts = addresses.iter().cycle().take(100);
        assert_eq!(attempts.filter_map(|address| outage.warning(address, "refused")).count(), 2);
        let changing = (0..100).filter_map(|reason| outage.warning(&addresses[0], &reason.to_string()));
        assert_eq!(changing.count(), WARNINGS_MAX - 2);
    }
}
