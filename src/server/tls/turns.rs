//! Interleaves TLS handshakes with the server's other tasks.
//!
//! A handshake takes about a millisecond of CPU. Thousands of them at once would delay the requests or the
//! heartbeats that share their thread. So every other ready task runs once
//! between two handshake steps. A handshake that waits for its client holds no turn.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::ready;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

type Turn = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>;

thread_local! {
    /// Each thread has its own turn, so the workers shake hands in parallel.
    static TURN: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

/// Does `work`, and waits for a turn before each step.
pub(super) async fn in_turns<W: Future>(work: W) -> W::Output {
    let mut work = pin!(work);
    let mut turn: Option<Turn> = None;
    poll_fn(|context| {
        let next = turn.get_or_insert_with(|| Box::pin(TURN.with(Arc::clone).acquire_owned()));
        let taken = ready!(next.as_mut().poll(context));
        turn = None;
        let outcome = work.as_mut().poll(context);
        // A new task runs after all tasks that are ready. It then passes the turn on.
        tokio::spawn(async move { drop(taken) });
        outcome
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::task::Poll;

    use super::*;

    #[tokio::test]
    async fn everything_else_goes_on_between_two_steps() {
        const STEPS: usize = 100;
        let order = Arc::new(Mutex::new(Vec::new()));
        let note = |what: char| {
            let order = Arc::clone(&order);
            move || order.lock().expect("nobody panics with it").push(what)
        };
        for _ in 0..STEPS {
            let step = note('s');
            tokio::spawn(in_turns(async move { step() }));
        }
        let other = note('o');
        let seen = Arc::clone(&order);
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
