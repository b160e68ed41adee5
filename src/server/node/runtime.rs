//! The single-threaded runtimes of a server, and the [`Relay`] that batches the wake-ups of each.
//! This is also where a server gets its ticks and random numbers.

use std::cell::OnceCell;
use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep_until};

use crate::server::handoff::{Relay, Wakeup, relay};
use crate::server::threads;

thread_local! {
    static RELAY: OnceCell<Relay> = const { OnceCell::new() };
}

/// A runtime with sockets and timers, for one thread. Its threads for blocking work get the caller's supervisor.
pub(crate) fn new() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().on_thread_start(threads::inheritance()).build()
}

/// Runs `work` on this thread, beside a relay. Then drops all other tasks.
pub(crate) fn run<T>(runtime: Runtime, work: impl Future<Output = T>) -> T {
    let (relay, task) = relay();
    RELAY.with(|own| drop(own.set(relay)));
    runtime.spawn(task);
    let outcome = runtime.block_on(work);
    // A name lookup or a write to standard output may still be blocked.
    runtime.shutdown_background();
    outcome
}

/// The thread on which a task runs.
#[derive(Clone)]
pub(super) struct Home(Option<Relay>);

impl Home {
    /// This thread. The threads of a program that embeds the server have no relay, and their tasks are woken one by one.
    pub(super) fn current() -> Home {
        Home(RELAY.with(|relay| relay.get().cloned()))
    }

    /// Turns the wake-up of a task on this thread into one that all its tasks share.
    pub(super) fn share(&self, wakeup: Wakeup) -> Wakeup {
        match &self.0 {
            Some(relay) => relay.pass(wakeup),
            None => wakeup,
        }
    }
}

/// Delivers a wake-up when the tasks that are ready on this thread have run.
pub(super) fn wake_soon(wakeup: Wakeup) {
    drop(Home::current().share(wakeup));
}

/// Sleeps until the next multiple of `interval`. Periodic tasks then share their wake-ups.
pub(super) async fn next_tick(interval: Duration) {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    let ticks = EPOCH.elapsed().as_nanos() / interval.as_nanos() + 1;
    sleep_until(*EPOCH + Duration::from_nanos_u128(ticks * interval.as_nanos())).await;
}

/// A random number from the operating system.
pub(crate) fn random() -> io::Result<u64> {
    getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
}
