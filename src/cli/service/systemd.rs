//! Reports to systemd: whether the start has succeeded, what the member is doing, and that its threads make progress.
//!
//! This has a thread of its own. The member's thread blocks while it loads the store, and a message may block too.
//! The deadline of a start is the unit's `TimeoutStartSec`, so the member never ends itself.

use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs, io, process};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::notify::Socket;
use super::observe::{self, Outlook};
use super::readiness::{Readiness, Start};
use crate::server::embed::{Replicas, Stage};
use crate::server::node::links::Links;
use crate::server::node::runtime;
use crate::server::threads;

/// How long a member tries to serve before it asks why it cannot.
const GRACE: Duration = Duration::from_secs(3);

/// The pause between two checks of a start, during the grace and after it.
const SHORT_PAUSE: Duration = Duration::from_millis(20);
const PAUSE: Duration = Duration::from_secs(1);

/// How much longer a start may take after its latest progress.
const EXTENSION: Duration = Duration::from_secs(90);

/// How long a catch-up earns extensions. A member that can never catch up is busy too.
const CATCH_UP_MAX: Duration = Duration::from_hours(1);

/// A process that uses this much in one pause is at work. One that only waits for peers uses far less.
const BUSY: Usage = Usage { cpu_micros: 100_000, blocks: 32 };

/// The file that marks a restart. The unit keeps its runtime directory over a restart, but not over a stop or a reboot.
const HAS_SERVED: &str = "has-served";

/// The member's end of the reporting thread.
pub(in crate::cli) struct Systemd(watch::Sender<Option<Replicas>>);

impl Systemd {
    /// Starts the thread, if systemd listens.
    pub(in crate::cli) fn connect(links: Links, stage: watch::Receiver<Stage>) -> io::Result<Systemd> {
        let (sender, replicas) = watch::channel(None);
        if let Some(socket) = Socket::of_unit() {
            let runtime = runtime::new()?;
            let reporter = Reporter { socket, links, stage, replicas, mark: restart_mark() };
            threads::spawn("systemd", move || runtime.block_on(reporter.run()))?;
        }
        Ok(Systemd(sender))
    }

    /// Records that the member has loaded its store.
    pub(in crate::cli) fn follow(&self, replicas: Replicas) {
        self.0.send_replace(Some(replicas));
    }
}

fn restart_mark() -> Option<PathBuf> {
    let directories = env::var_os("RUNTIME_DIRECTORY").filter(|list| !list.is_empty())?;
    Some(env::split_paths(&directories).next()?.join(HAS_SERVED))
}

/// The unit's `WatchdogSec`, if it applies to this process. See sd_watchdog_enabled(3).
fn watchdog_timeout() -> Option<Duration> {
    let is_own = env::var("WATCHDOG_PID").ok().is_none_or(|pid| pid == process::id().to_string());
    let micros: u64 = env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    (is_own && micros > 0).then(|| Duration::from_micros(micros))
}

/// What the process has used of the processors and of the disks.
#[derive(Clone, Copy, Default)]
struct Usage {
    cpu_micros: i64,
    /// Blocks of 512 bytes.
    blocks: nix::libc::c_long,
}

impl Usage {
    fn now() -> Usage {
        let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else { return Usage::default() };
        let cpu_micros = (usage.user_time() + usage.system_time()).num_microseconds();
        Usage { cpu_micros, blocks: usage.block_reads() + usage.block_writes() }
    }

    fn shows_work_since(self, earlier: Usage) -> bool {
        self.cpu_micros - earlier.cpu_micros >= BUSY.cpu_micros || self.blocks - earlier.blocks >= BUSY.blocks
    }
}

struct Reporter {
    socket: Socket,
    links: Links,
    stage: watch::Receiver<Stage>,
    /// Nothing until the member has loaded its store.
    replicas: watch::Receiver<Option<Replicas>>,
    mark: Option<PathBuf>,
}

impl Reporter {
    /// Runs until the process ends.
    async fn run(self) {
        let report = async {
            tokio::select! {
                () = self.await_success() => {}
                never = self.extend_deadline() => never,
            }
            let replicas = self.loaded().await;
            tokio::join!(self.mark_once_serving(&replicas), self.show_findings(&replicas));
        };
        tokio::join!(report, self.feed_watchdog());
    }

    async fn loaded(&self) -> Replicas {
        let mut replicas = self.replicas.clone();
        let loaded = replicas.wait_for(Option::is_some).await.ok().and_then(|loaded| loaded.clone());
        match loaded {
            Some(replicas) => replicas,
            None => pending().await,
        }
    }

    /// Reports what the start waits for, and then its success.
    async fn await_success(&self) {
        let start = Start { is_restart: self.mark.as_ref().is_some_and(|mark| mark.exists()) };
        let mut shown = String::new();
        let mut last_readiness = Readiness::Pending;
        let mut was_loaded = false;
        let mut grace_end = Instant::now() + GRACE;
        loop {
            let replicas = self.replicas.borrow().clone();
            // The peers need a moment to find a member that has just loaded its store.
            if replicas.is_some() && !std::mem::replace(&mut was_loaded, true) {
                grace_end = Instant::now() + GRACE;
            }
            let groups = match &replicas {
                Some(replicas) => observe::groups(replicas).await,
                None => Vec::new(),
            };
            if was_loaded && groups.iter().all(|group| group.serves) {
                // The mark comes first, because the next restart may follow at once.
                self.leave_mark();
                break;
            }
            if Instant::now() < grace_end {
                sleep(SHORT_PAUSE).await;
                continue;
            }

            let stage = self.stage.borrow().clone();
            let Outlook { readiness, status } = match (&replicas, stage) {
                (Some(replicas), _) => observe::in_cluster(start, &self.links, replicas, &groups).await,
                (None, Stage::Seeds(seeds)) => observe::among_seeds(start, &self.links, seeds).await,
                (None, stage) => Outlook { readiness: Readiness::Pending, status: stage.to_string() },
            };
            if status != shown {
                self.socket.set_status(&status);
                if was_loaded && readiness == Readiness::Pending {
                    tracing::warn!("the start is not complete: {status}");
                }
                shown = status;
            }
            // One round may span a change of the network, and then take a running peer for a silent one.
            let previous = std::mem::replace(&mut last_readiness, readiness);
            if readiness != Readiness::Pending && readiness == previous {
                break;
            }
            sleep(PAUSE).await;
        }
        self.socket.send("READY=1");
    }

    /// Moves the deadline of the start while the member loads its store or catches up.
    async fn extend_deadline<N>(&self) -> N {
        let mut catch_up_end = Instant::now() + CATCH_UP_MAX;
        loop {
            let earlier = Usage::now();
            sleep(PAUSE).await;
            let has_work = match &*self.replicas.borrow() {
                Some(replicas) => replicas.first.role().knows_leader && Instant::now() < catch_up_end,
                None => {
                    catch_up_end = Instant::now() + CATCH_UP_MAX;
                    *self.stage.borrow() == Stage::Loading
                }
            };
            if has_work && Usage::now().shows_work_since(earlier) {
                self.socket.send(&format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()));
            }
        }
    }

    /// Keeps the member's verdict in the status line.
    async fn show_findings(&self, replicas: &Replicas) {
        let mut verdict = replicas.verdict.clone();
        loop {
            // The message may block, so it must not hold the verdict's lock.
            let summary = verdict.borrow_and_update().summary();
            self.socket.set_status(summary);
            if verdict.changed().await.is_err() {
                return;
            }
        }
    }

    /// A member that has started without a quorum serves only later.
    async fn mark_once_serving(&self, replicas: &Replicas) {
        while !observe::groups(replicas).await.iter().all(|group| group.serves) {
            sleep(PAUSE).await;
        }
        self.leave_mark();
    }

    fn leave_mark(&self) {
        if let Some(mark) = &self.mark
            && let Err(error) = fs::write(mark, "")
        {
            tracing::warn!(
                "cannot write {}, so a restart may report success too early: {error}",
                mark.display()
            );
        }
    }

    /// Signals life while no thread is stalled. A lost quorum does not count, because a restart would not help.
    async fn feed_watchdog(&self) {
        let Some(timeout) = watchdog_timeout() else { return };
        loop {
            sleep(timeout / 4).await;
            let replicas = self.replicas.borrow().clone();
            // A seed reports success before it has a store.
            let is_alive = match replicas {
                Some(replicas) => makes_progress(&replicas).await,
                None => true,
            };
            if is_alive {
                self.socket.send("WATCHDOG=1");
            }
        }
    }
}

async fn makes_progress(replicas: &Replicas) -> bool {
    // This waits for a turn of the event loop. A full queue fails at once, and shows only that the member is overloaded.
    replicas.first.status().await;
    let data_groups = replicas.shards.as_ref().map(|shards| shards.replicas()).unwrap_or_default();
    replicas.first.stalls().is_empty() && data_groups.values().all(|replica| replica.stalls().is_empty())
}
