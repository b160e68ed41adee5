//! An open loop: sends requests at a fixed rate, whether or not earlier ones are answered.
//!
//! A latency counts from the time at which the request was due. So the longest latency is the longest pause
//! of service.

use std::pin::pin;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::Error;
use super::load::{Measurement, Samples};

/// No request is sent while this many are unanswered.
const UNANSWERED_MAX: usize = 1000;

/// Yields each due time when it has come. A thread keeps the time, because tokio's timers round up to a millisecond.
fn schedule(rate: u32) -> mpsc::Receiver<Instant> {
    let (sender, receiver) = mpsc::channel(UNANSWERED_MAX);
    thread::spawn(move || {
        let mut due = Instant::now();
        while sender.blocking_send(due).is_ok() {
            due += Duration::from_secs(1) / rate;
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
    });
    receiver
}

/// Sends `rate` requests per second while `work` runs.
pub(super) async fn during<T, F>(
    rate: u32,
    mut send: impl FnMut() -> F,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<(T, Measurement), Error>
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    let mut requests = JoinSet::new();
    let mut samples = Samples::default();
    let mut record = |result: Result<Duration, Error>| match result {
        Ok(latency) => samples.push(latency),
        Err(error) => samples.failures.push(error.into()),
    };
    let start = Instant::now();
    let mut ticks = schedule(rate);
    let mut work = pin!(work);
    let output = loop {
        tokio::select! {
            output = &mut work => break output?,
            Some(due) = ticks.recv(), if requests.len() < UNANSWERED_MAX => {
                let request = send();
                requests.spawn(async move { request.await.map(|()| due.elapsed()) });
            }
            Some(result) = requests.join_next() => record(result.expect("a request does not panic")),
        }
    };
    requests.join_all().await.into_iter().for_each(record);
    Ok((output, Measurement::new(start.elapsed().as_secs_f64(), samples)))
}
