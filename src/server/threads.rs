//! Starts the threads of a member, and stops the member if any of them panics.
//!
//! A member that has lost a thread or a task could still pass its probes while it applies nothing. A panic may also leave
//! shared state half changed. So every panic stops the member, even one in a task that serves a single request.
//! The only exception is a panic behind a [boundary](super::outside).
//!
//! Tokio catches the panic of a task, and libraries start tasks of their own. Only a panic hook sees all of them. The
//! hook finds the member through the [`Supervisor`] of the panicking thread, which each thread inherits from its parent.
//! Decision 0042 has the alternatives.

use std::cell::OnceCell;
use std::future::poll_fn;
use std::io;
use std::panic::{self, AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::task::Poll;
use std::thread::{self, Builder, JoinHandle};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::outside;

/// As much as a main thread has. Nested transactions need it.
const LARGE_STACK_BYTES: usize = 8 << 20;

/// How long a stopping member waits for the earlier hook, which may be printing a backtrace.
const PRINT_TIMEOUT: Duration = Duration::from_secs(2);

thread_local! {
    static OF_THREAD: OnceCell<Supervisor> = const { OnceCell::new() };
}

/// The supervisor of all threads that have no other.
static OF_PROCESS: OnceLock<Supervisor> = OnceLock::new();

/// The panic that has stopped a member.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}. This is a bug in dkv: restart the member, and report this message")]
pub(crate) struct Panic(String);

impl Panic {
    /// A panic on the member's first thread that the hook did not see.
    pub(crate) fn unseen() -> Panic {
        Panic("the member's thread panicked".to_owned())
    }

    fn of_this_thread(info: &PanicHookInfo<'_>) -> Panic {
        let thread = thread::current();
        let name = thread.name().unwrap_or("unnamed");
        let place = info.location().map(|place| format!(" at {place}")).unwrap_or_default();
        let message = info.payload_as_str().unwrap_or("no message");
        Panic(format!("thread '{name}' panicked{place}: {message}"))
    }
}

/// Collects the panics of one member's threads. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Supervisor(watch::Sender<Panics>);

#[derive(Default)]
struct Panics {
    /// Later panics are usually consequences of the first.
    first: Option<Panic>,
    /// How many panics the earlier hook is still printing.
    printing: usize,
}

impl Supervisor {
    /// Supervises this thread, and the threads that descend from it through [`spawn`] or [`inheritance`].
    pub(crate) fn of_this_thread() -> Supervisor {
        install_hook();
        OF_THREAD.with(|own| own.get_or_init(Supervisor::default).clone())
    }

    /// Supervises every thread, including those of libraries. The process must run only one member.
    pub(crate) fn of_process() -> Supervisor {
        install_hook();
        OF_PROCESS.get_or_init(Supervisor::default).clone()
    }

    /// Runs the member until it ends or something panics. A panic drops the member, which is as safe as a crash.
    pub(crate) async fn run<T>(&self, member: impl Future<Output = T>) -> Result<T, Panic> {
        let mut panics = self.0.subscribe();
        let outcome = tokio::select! {
            outcome = unless_it_panics(member) => outcome,
            _ = panics.wait_for(|panics| panics.first.is_some()) => None,
            never = keep_hook() => never,
        };
        drop(timeout(PRINT_TIMEOUT, panics.wait_for(|panics| panics.printing == 0)).await);
        // If the member has noticed the loss of a thread by itself, the panic is still the cause.
        let first = panics.borrow().first.clone();
        match first {
            Some(panic) => Err(panic),
            None => outcome.ok_or_else(Panic::unseen),
        }
    }
}

async fn unless_it_panics<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = Box::pin(future);
    poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
        Ok(poll) => poll.map(Some),
        Err(_) => Poll::Ready(None),
    })
    .await
}

/// Starts a thread under this thread's supervisor.
pub(crate) fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    start(Builder::new(), name, Box::new(body))
}

/// Like [`spawn`], for a thread that runs requests.
pub(crate) fn spawn_with_large_stack(
    name: &str,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    start(Builder::new().stack_size(LARGE_STACK_BYTES), name, Box::new(body))
}

fn start(builder: Builder, name: &str, body: Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>> {
    let inherit = inheritance();
    builder.name(name.to_owned()).spawn(move || {
        inherit();
        // The tests inject a panic through a subscriber to this event.
        tracing::trace!("the thread has started");
        body();
    })
}

/// Maps `items` on up to `count` threads under this thread's supervisor, and keeps their order.
pub(crate) fn try_map<I: Sync, O: Send>(
    items: &[I],
    count: usize,
    map: impl Fn(&I) -> io::Result<O> + Sync,
) -> io::Result<Vec<O>> {
    let inherit = inheritance();
    thread::scope(|scope| {
        let mut workers = Vec::new();
        for share in items.chunks(items.len().div_ceil(count).max(1)) {
            workers.push(Builder::new().spawn_scoped(scope, || {
                inherit();
                share.iter().map(&map).collect::<io::Result<Vec<O>>>()
            })?);
        }
        let mut mapped = Vec::new();
        for worker in workers {
            mapped.extend(worker.join().map_err(|_| io::Error::other("a thread has panicked"))??);
        }
        Ok(mapped)
    })
}

/// A function that puts the thread which calls it under this thread's supervisor.
pub(crate) fn inheritance() -> impl Fn() + Send + Sync + 'static {
    let parent = OF_THREAD.with(|own| own.get().cloned());
    move || {
        if let Some(supervisor) = parent.clone() {
            OF_THREAD.with(|own| drop(own.set(supervisor)));
        }
    }
}

/// Puts the hook in front of the current one, unless it is installed. The result closes when the hook is dropped.
fn install_hook() -> watch::Receiver<()> {
    static INSTALLED: Mutex<Option<watch::Receiver<()>>> = Mutex::new(None);
    let mut installed = INSTALLED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(hook) = installed.as_ref().filter(|hook| hook.has_changed().is_ok()) {
        return hook.clone();
    }
    let (alive, hook) = watch::channel(());
    let earlier = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let _alive = &alive;
        report(info, &earlier);
    }));
    installed.insert(hook).clone()
}

/// Installs the hook again whenever the program replaces it. The program's hook still gets every panic.
async fn keep_hook<N>() -> N {
    loop {
        install_hook().changed().await.ok();
    }
}

fn report(info: &PanicHookInfo<'_>, earlier: &dyn Fn(&PanicHookInfo<'_>)) {
    // The boundary logs such a panic. The earlier hook might end the process, or block the thread on a full pipe.
    if outside::claim(info) {
        return;
    }
    // A thread may panic while its thread-local values are being destroyed.
    let of_thread = OF_THREAD.try_with(|own| own.get().cloned()).ok().flatten();
    let Some(Supervisor(panics)) = of_thread.or_else(|| OF_PROCESS.get().cloned()) else {
        return earlier(info);
    };
    // The member hears of the panic first, because a full pipe can block the earlier hook for ever.
    panics.send_modify(|panics| {
        panics.first.get_or_insert_with(|| Panic::of_this_thread(info));
        panics.printing += 1;
    });
    earlier(info);
    panics.send_modify(|panics| panics.printing -= 1);
}
