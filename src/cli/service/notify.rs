//! The socket on which systemd takes notifications. See sd_notify(3).

use std::cell::Cell;
use std::ffi::OsString;
use std::fmt::Display;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;
use std::{env, io};

use crate::cli::output::escape;

/// How long a message may wait for room in systemd's queue.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// The same for the last message, which must not delay the exit.
const LAST_SEND_TIMEOUT: Duration = Duration::from_millis(200);

/// systemd drops a message above 4 KiB, and a character has up to four bytes.
const STATUS_CHARACTERS_MAX: usize = 1000;

pub(super) struct Socket {
    path: OsString,
    timeout: Duration,
    is_failing: Cell<bool>,
}

impl Socket {
    /// The socket in the environment, if the unit has one.
    pub(super) fn of_unit() -> Option<Socket> {
        let path = env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty())?;
        Some(Socket { path, timeout: SEND_TIMEOUT, is_failing: Cell::new(false) })
    }

    /// Sends a message, which may block. Only the first of several failures is logged.
    pub(super) fn send(&self, message: &str) {
        let outcome = self.try_send(message);
        let was_failing = self.is_failing.replace(outcome.is_err());
        if let Err(error) = outcome
            && !was_failing
        {
            tracing::warn!("cannot report to NOTIFY_SOCKET {}: {error}", self.path.display());
        }
    }

    /// Sets the line that `systemctl status` shows.
    pub(super) fn set_status(&self, status: impl Display) {
        self.send(&format!("STATUS={:.STATUS_CHARACTERS_MAX$}", escape::line(status)));
    }

    fn try_send(&self, message: &str) -> io::Result<()> {
        let address = match self.path.as_encoded_bytes() {
            #[cfg(target_os = "linux")]
            [b'@', name @ ..] => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name),
            _ => SocketAddr::from_pathname(&self.path),
        }?;
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(self.timeout))?;
        socket.send_to_addr(message.as_bytes(), &address).map(drop)
    }
}

/// Leaves the cause of an exit in systemd's status line.
pub(in crate::cli) fn report_failure(cause: impl Display) {
    if let Some(socket) = Socket::of_unit() {
        Socket { timeout: LAST_SEND_TIMEOUT, ..socket }.set_status(cause);
    }
}
