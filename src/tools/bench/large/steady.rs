//! An open loop: sends requests at a fixed rate, whether or not earlier ones are answered.
//!
//! So the longest latency is the longest pause of service.

use std::pin::pin;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, interval};
use tonic::Status;

use crate::tools::bench::Error;
use crate::tools::bench::load::{Measurement, Samples};

/// No request is sent while this many are unanswered.
const UNANSWERED_MAX: usize = 1000;

/// Sends `rate` requests per second while `work` runs.
pub(super) async fn during<T, F>(
    rate: u32,
    mut send: impl FnMut() -> F,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<(T, Measurement), Error>
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    let (mut requests, mut samples) = (JoinSet::new(), Samples::default());
    let mut record = |result| match result {
        Ok(latency) => samples.push(latency),
        Err(Error::Status(status)) => samples.failures.push(status),
        Err(error) => samples.failures.push(Status::unknown(error.to_string())),
    };
    let (start, mut ticks, mut work) = (Instant::now(), interval(Duration::from_secs(1) / rate), pin!(work));
    let output = loop {
        tokio::select! {
            output = &mut work => break output?,
            due = ticks.tick(), if requests.len() < UNANSWERED_MAX => {
                let request = send();
                requests.spawn(async move { request.await.map(|()| due.elapsed()) });
            }
            Some(result) = requests.join_next() => record(result.expect("a request does not panic")),
        }
    };
    requests.join_all().await.into_iter().for_each(record);
    Ok((output, Measurement::new(start.elapsed().as_secs_f64(), samples)))
}
