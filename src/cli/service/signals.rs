//! Stops `dkv serve` on a signal.
//!
//! A dedicated thread receives the signals. If the server does not stop in time, for example because a disk hangs,
//! that thread ends the process. This is as safe as a crash.

use std::io::{self, IsTerminal};
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::cli::log::Logger;
use crate::cli::output::FAILED;
use crate::server::embed::Stop;
use crate::server::node::runtime;
use crate::server::threads;

/// How long a server may take to stop, in addition to the time for a leadership transfer and open requests.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the last log line may take when the process is ended by force.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(200);

/// The server's end of the signal thread. Dropping it ends the thread.
pub(in crate::cli) struct Signals {
    stop: watch::Receiver<Option<Stop>>,
    is_serving: Arc<AtomicBool>,
}

impl Signals {
    /// Installs the signal handlers. After SIGTERM, a serving member goes on until `may_stop` completes, and then gets
    /// `grace` more time.
    pub(in crate::cli) fn install(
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
        // In a terminal, SIGHUP means that the window has closed, and it ends the process as usual.
        if !io::stderr().is_terminal() {
            let _context = runtime.enter();
            runtime.spawn(ignore_hangups(signal(SignalKind::hangup())?));
        }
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
    pub(in crate::cli) fn set_serving(&self) {
        self.is_serving.store(true, Ordering::Relaxed);
    }

    /// Waits until the server is asked to stop.
    pub(in crate::cli) async fn received(&self) -> Stop {
        let mut stop = self.stop.clone();
        stop.wait_for(Option::is_some).await.ok().and_then(|stop| *stop).unwrap_or(Stop::Immediate)
    }
}

/// Operators and logrotate send SIGHUP for a reload. systemd takes an exit by it for a clean one, and restarts nothing.
async fn ignore_hangups(mut hangups: Signal) {
    while hangups.recv().await.is_some() {
        tracing::warn!("ignoring SIGHUP: certificates are reloaded without it, and settings need a restart");
    }
}

async fn input_ends() {
    let mut input = tokio::io::stdin();
    let mut bytes = [0; 64];
    while input.read(&mut bytes).await.is_ok_and(|count| count > 0) {}
}
