//! Waiting in an asynchronous test. This is separate from `wait`, which the models' tests compile without tokio.

use tokio::time::{Instant, sleep, timeout};

use super::wait::{Attempt, OFTEN, TIMEOUT};

/// Like [`eventually`](super::eventually), for an asynchronous attempt. [`TIMEOUT`] also ends an attempt that hangs.
pub(crate) async fn eventually_async<A: Attempt>(
    goal: &str,
    mut attempt: impl AsyncFnMut() -> A,
) -> A::Value {
    let started = Instant::now();
    let mut last_error = "the first attempt hangs".to_owned();
    let attempts = async {
        loop {
            match attempt().await.into_result() {
                Ok(value) => return value,
                Err(error) => last_error = error,
            }
            sleep((started.elapsed() / 10).clamp(OFTEN, 4 * OFTEN)).await;
        }
    };
    let waited = timeout(TIMEOUT, attempts).await;
    waited.unwrap_or_else(|_| panic!("timed out waiting for {goal}: {last_error}"))
}
