//! The only way to let a fixed time pass. A test that waits for an event uses [`eventually`](super::eventually).

use std::time::Duration;

/// Why a test lets a fixed time pass.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// The delay sets the rate of a load, or of expensive polls.
    Pacing,
    /// The delay is the injected fault, or its length.
    Fault,
    /// The test is about this time: a TTL ends in it, or nothing may happen in it.
    Subject,
}

/// Blocks the thread for `duration`. The purpose is for the reader.
pub(crate) fn delay(_: Purpose, duration: Duration) {
    std::thread::sleep(duration);
}

/// Like [`delay`], in an asynchronous test.
pub(crate) async fn delay_async(_: Purpose, duration: Duration) {
    tokio::time::sleep(duration).await;
}
