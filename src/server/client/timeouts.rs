//! How long the client waits for an answer.

use std::sync::OnceLock;
use std::time::Duration;

/// The default for a request. It is longer than a member's own timeout, so that the member's error arrives first.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// For connecting, including the TLS handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A process runs one command, whose limit holds for every cluster that it calls. A server never sets it.
static COMMAND_TIMEOUT: OnceLock<Duration> = OnceLock::new();

/// Applies `--command-timeout`. Only the first call has an effect.
pub(crate) fn set_command_timeout(limit: Duration) {
    COMMAND_TIMEOUT.get_or_init(|| limit);
}

/// The value of `--command-timeout`, for a request that has a default of its own.
pub(crate) fn command_timeout() -> Option<Duration> {
    COMMAND_TIMEOUT.get().copied()
}

/// How long an ordinary request may take.
pub(crate) fn request_timeout() -> Duration {
    command_timeout().unwrap_or(TIMEOUT)
}
