//! Service manager integration for `dkv serve`: readiness notification and shutdown on a signal.
//!
//! A dedicated thread receives the signals. If the server does not stop in time, for example because a disk hangs,
//! that thread ends the process. This is as safe as a crash.

use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, io, process};

use tokio::io::AsyncReadExt;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::log::Logger;
use super::output::FAILED;
use crate::server::embed::Stop;
use crate::server::node::runtime;
use crate::server::threads;

/// How long a server may take to stop, in addition to the time for a leadership transfer and open requests.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the last log line may take when the process is ended by force.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(200);

/// The server's end of the signal thread. Dropping it ends the thread.
pub(super) struct Signals {
    stop: watch::Receiver<Option<Stop>>,
    is_serving: Arc<AtomicBool>,
}

impl Signals {
    /// Installs the signal handlers. After SIGTERM, a serving member goes on until `may_stop` completes, and then gets
    /// `grace` more time.
    pub(super) fn install(
        until_input_ends: bool,
        may_stop: impl Future<Output = ()> + Send + 'static,
        grace: Duration,
        logger: Logger,
    ) -> io::Result<Signals> {
        let runtime = runtime::new()?;
        let (mut terminate, mut interrupt) = {
            let _context = runtime.enter();
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?)
        };
        let (sender, stop) = watch::channel(None);
        let signals = Signals { stop, is_serving: Arc::default() };
        let is_serving = Arc::clone(&signals.is_serving);
        let receive = async move {
            let terminated = async {
                terminate.recv().await;
                if is_serving.load(Ordering::Relaxed) {
                    may_stop.await;
                }
            };
            let stop = tokio::select! {
                () = terminated => Stop::Graceful,
                _ = interrupt.recv() => Stop::Immediate,
                () = input_ends(), if until_input_ends => Stop::Immediate,
                () = sender.closed() => return,
            };
            sender.send_replace(Some(stop));
            let has_grace = stop == Stop::Graceful && is_serving.load(Ordering::Relaxed);
            let limit = STOP_TIMEOUT + if has_grace { grace } else { Duration::ZERO };
            if tokio::time::timeout(limit, sender.closed()).await.is_err() {
                tracing::error!(
                    "shutdown did not finish within {limit:?}; exiting now. Check for a \
                                 stalled disk"
                );
                logger.flush_within(LAST_LINE_TIMEOUT);
                process::exit(FAILED.into());
            }
        };
        threads::spawn("signals", move || {
            runtime.block_on(receive);
            // A read of standard input cannot be cancelled.
            runtime.shutdown_background();
        })?;
        Ok(signals)
    }

    /// Records that the member serves clients.
    pub(super) fn set_serving(&self) {
        self.is_serving.store(true, Ordering::Relaxed);
    }

    /// Waits until the server is asked to stop.
    pub(super) async fn received(&self) -> Stop {
        let mut stop = self.stop.clone();
        stop.wait_for(Option::is_some).await.ok().and_then(|stop| *stop).unwrap_or(Stop::Immediate)
    }
}

async fn input_ends() {
    let mut input = tokio::io::stdin();
    let mut bytes = [0; 64];
    while input.read(&mut bytes).await.is_ok_and(|count| count > 0) {}
}

/// Tells systemd that the member is ready, if the unit has `Type=notify`. See sd_notify(3). This may block.
pub(super) fn notify_ready() {
    let Some(path) = env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty()) else { return };
    let address = match path.as_encoded_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name),
        _ => SocketAddr::from_pathname(&path),
    };
    if let Err(error) = address.and_then(|to| UnixDatagram::unbound()?.send_to_addr(b"READY=1", &to)) {
        tracing::warn!("cannot report readiness to NOTIFY_SOCKET {}: {error}", path.display());
    }
}
