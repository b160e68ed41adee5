//! Confines a panic in the client of an outside service to that client's job.
//!
//! A library may panic at an odd answer. If that stopped the member, the next leader would take over the job, get the
//! same answer and stop too. So such a client runs behind a [`Boundary`], which turns its panic into an error.
//!
//! # Invariants
//!
//! * Code behind a boundary touches neither the store nor the log, and holds no lock that they use. It returns plain
//!   values, and its caller proposes them. The `tidy` test lists the files that may create a boundary.
//! * A panic may leave the client's own state half changed, or its locks poisoned. So a boundary that has seen a panic
//!   runs nothing more. Its calls fail, its tasks end, and the job connects again behind a new one.
//! * The client's values are dropped behind the boundary, because a destructor may panic at a poisoned lock.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, Location, PanicHookInfo, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tonic::{Status, Streaming};

/// The least time between two log lines about the panics of one service's clients. A job may repeat within milliseconds.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How much of a panic's message is kept. It may quote the answer.
const MESSAGE_CHARS_MAX: usize = 240;

thread_local! {
    /// The boundary behind which this thread runs at present.
    static CURRENT: RefCell<Option<Boundary>> = const { RefCell::new(None) };
}

/// The first panic behind a boundary.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Panicked(String);

impl From<Panicked> for io::Error {
    fn from(panic: Panicked) -> io::Error {
        io::Error::other(panic)
    }
}

impl From<Panicked> for Status {
    /// A status with a source stands for a lost connection, after which the outcome of a write is unknown.
    fn from(panic: Panicked) -> Status {
        let mut status = Status::unavailable(panic.to_string());
        status.set_source(Arc::new(panic));
        status
    }
}

/// Surrounds everything that shares the state of one connection or one request. Clones share the panic.
#[derive(Clone)]
pub(crate) struct Boundary {
    service: &'static str,
    panic: watch::Sender<Option<Panicked>>,
}

impl Boundary {
    /// `service` completes the words "the client of".
    pub(crate) fn new(service: &'static str) -> Boundary {
        Boundary { service, panic: watch::Sender::new(None) }
    }

    /// Runs `work`, unless something has panicked behind this boundary.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> Result<T, Panicked> {
        let earlier = self.panic.borrow().clone();
        match earlier {
            Some(panic) => Err(panic),
            None => self.enter(work),
        }
    }

    /// Runs `work` until it ends, or until anything panics behind this boundary.
    pub(crate) fn call<F: Future>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<F::Output, Panicked>> + use<F> {
        // The future is confined at once, because it may be dropped before its first poll.
        let mut work = self.confine(Box::pin(work));
        let mut panics = self.panic.subscribe();
        let polled = poll_fn(move |context| {
            let (boundary, work) = work.parts();
            match boundary.run(|| work.as_mut().poll(context)) {
                Ok(poll) => poll.map(Ok),
                Err(panic) => Poll::Ready(Err(panic)),
            }
        });
        async move {
            // A task that has panicked may never wake this one.
            tokio::select! {
                biased;
                outcome = polled => outcome,
                Ok(panic) = panics.wait_for(Option::is_some) => {
                    Err(panic.clone().expect("the condition needs a panic"))
                }
            }
        }
    }

    /// Opens a stream of responses, which then stays behind this boundary.
    pub(crate) async fn open<T>(
        &self,
        opening: impl Future<Output = Result<Streaming<T>, Status>>,
    ) -> Result<Responses<T>, Status> {
        let stream = self.call(opening).await??;
        Ok(Responses(self.confine(stream)))
    }

    fn confine<T>(&self, value: T) -> Confined<T> {
        Confined { boundary: self.clone(), value: Some(value) }
    }

    fn enter<T>(&self, work: impl FnOnce() -> T) -> Result<T, Panicked> {
        let outer = replace_current(Some(self.clone()));
        let outcome = catch_unwind(AssertUnwindSafe(work));
        replace_current(outer);
        outcome.map_err(|payload| {
            // The member's hook has recorded the panic with its place. A command has no such hook.
            let message = payload.downcast_ref::<String>().map(String::as_str);
            let panic = self.record(None, message.or_else(|| payload.downcast_ref().copied()));
            self.log(&panic);
            panic
        })
    }

    /// Returns the first panic. Later ones are its consequences.
    fn record(&self, place: Option<&Location<'_>>, message: Option<&str>) -> Panicked {
        let place = place.map(|place| format!(" at {place}")).unwrap_or_default();
        let printable = message.unwrap_or("no message").chars().filter(|one| !one.is_control());
        let message = String::from_iter(printable.take(MESSAGE_CHARS_MAX));
        let mut panic = Panicked(format!("the client of {} panicked{place}: {message}", self.service));
        self.panic.send_modify(|first| panic = first.get_or_insert_with(|| panic.clone()).clone());
        panic
    }

    fn log(&self, panic: &Panicked) {
        static LOGGED: Mutex<BTreeMap<&str, Instant>> = Mutex::new(BTreeMap::new());
        let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.get(self.service).is_some_and(|last| last.elapsed() < LOG_INTERVAL) {
            return;
        }
        logged.insert(self.service, Instant::now());
        drop(logged);
        tracing::error!("{panic}. Only its job has failed. This is a bug in dkv: report this message");
    }
}

/// tonic and hyper start the tasks of a connection through this, if it is the executor of their endpoint.
impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Boundary {
    fn execute(&self, task: F) {
        tokio::spawn(self.call(task));
    }
}

/// Puts a task behind the boundary of the code that starts it, if that has one.
pub(crate) fn inherit<F: Future>(task: F) -> impl Future<Output = ()> {
    let task = match current() {
        Some(boundary) => Ok(boundary.call(task)),
        None => Err(task),
    };
    async move {
        match task {
            Ok(confined) => drop(confined.await),
            Err(plain) => drop(plain.await),
        }
    }
}

/// For the panic hook: records a panic behind a boundary, and returns whether it is one.
pub(super) fn claim(info: &PanicHookInfo<'_>) -> bool {
    let Some(boundary) = current() else { return false };
    boundary.record(info.location(), info.payload_as_str());
    true
}

// A thread may panic or drop a client while its thread-local values are being destroyed.
fn current() -> Option<Boundary> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

fn replace_current(boundary: Option<Boundary>) -> Option<Boundary> {
    CURRENT.try_with(|current| current.replace(boundary)).ok().flatten()
}

/// A value that is dropped behind its boundary.
struct Confined<T> {
    boundary: Boundary,
    value: Option<T>,
}

impl<T> Confined<T> {
    fn parts(&mut self) -> (&Boundary, &mut T) {
        (&self.boundary, self.value.as_mut().expect("only the destructor takes the value"))
    }
}

impl<T> Drop for Confined<T> {
    fn drop(&mut self) {
        let value = self.value.take();
        drop(self.boundary.enter(|| drop(value)));
    }
}

/// A stream of gRPC responses behind a boundary.
pub(crate) struct Responses<T>(Confined<Streaming<T>>);

impl<T> Responses<T> {
    /// The next response, or `None` at the end. It may be cancelled.
    pub(crate) async fn message(&mut self) -> Result<Option<T>, Status> {
        // One buffer can hold a million empty responses, and this thread may also run the event loop.
        consume_budget().await;
        let (boundary, stream) = self.0.parts();
        boundary.call(stream.message()).await?
    }
}
