//! Interleaves TLS handshakes with the server's other tasks.
//!
//! A handshake takes about a millisecond of CPU on the event loop's thread. Thousands of clients that
//! reconnect at once would delay heartbeats and cause an election. So every other ready task runs once
//! between two handshake steps. A handshake that waits for its client holds no turn.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::ready;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

type Turn = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>;

/// Who is next. Clones are the same order.
#[derive(Clone, Debug)]
pub(super) struct Turns(Arc<Semaphore>);

impl Default for Turns {
    fn default() -> Turns {
        Turns(Arc::new(Semaphore::new(1)))
    }
}

impl Turns {
    /// Does this, and waits for a turn before each step.
    pub(super) async fn take<W: Future>(&self, work: W) -> W::Output {
        let mut work = pin!(work);
        let mut turn: Option<Turn> = None;
        poll_fn(|context| {
            let next = turn.get_or_insert_with(|| Box::pin(Arc::clone(&self.0).acquire_owned()));
            let taken = ready!(next.as_mut().poll(context));
            turn = None;
            let outcome = work.as_mut().poll(context);
            // A task that begins now runs after all that are ready, and then somebody else has his turn.
            tokio::spawn(async move { drop(taken) });
            outcome
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::task::Poll;

    use super::*;

    #[tokio::test]
    async fn everything_else_goes_on_between_two_steps() {
        const STEPS: usize = 100;
        let (turns, order) = (Turns::default(), Arc::new(Mutex::new(Vec::new())));
        let note = |what: char| {
            let order = Arc::clone(&order);
            move || order.lock().expect("nobody panics with it").push(what)
        };
        for _ in 0..STEPS {
            let (turns, step) = (turns.clone(), note('s'));
            tokio::spawn(async move { turns.take(async { step() }).await });
        }
        let (other, seen) = (note('o'), Arc::clone(&order));
        let others = tokio::spawn(poll_fn(move |context| {
            other();
            context.waker().wake_by_ref();
            let done =
                seen.lock().expect("nobody panics with it").iter().filter(|what| **what == 's').count();
            if done == STEPS { Poll::Ready(()) } else { Poll::Pending }
        }));
        others.await.expect("it does not panic");
        let order: String = order.lock().expect("nobody panics with it").iter().collect();
        assert!(!order.contains("ss"), "{order}");
    }
}
