//! Fills a member in transactions of many puts. Each time the data has doubled, kills the member and restarts it.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::cost::Work;
use super::pods::{PREFIX, key};
use super::update::Revisions;
use super::{Bench, Event, POLL, Phase, Report};
use crate::lab::bench::{Error, SILENCE_MAX, request};
use crate::server::client::prefix_range;
use crate::server::proto::{
    PutRequest, RangeRequest, RangeResponse, Request, RequestOp, TxnRequest, TxnResponse, method,
};
use crate::sim::cluster::random::Random;

/// The number of transactions in flight.
const WINDOW: usize = 8;

/// A transaction has this many puts, if they fit into [`TXN_BYTES`].
const TXN_PUTS: u64 = 16;
const TXN_BYTES: u64 = 512 << 10;

/// A point of the growth curve.
#[derive(Serialize)]
pub(crate) struct Point {
    pub(crate) data_bytes: u64,
    pub(crate) disk_bytes: u64,
    /// The rate since the previous point.
    pub(crate) fill_bytes_per_second: f64,
    /// The transactions since the previous point that the member was too busy for, and that were sent again.
    pub(crate) retries: u64,
    pub(crate) peak_memory_bytes: u64,
    /// The time from the start of the process after SIGKILL to the first linearizable read.
    pub(crate) restart_s: Option<f64>,
}

/// The positions of the keys in one transaction.
type Batch = Range<u64>;

/// Transactions that wait or are in flight.
#[derive(Default)]
struct Pipeline {
    waiting: VecDeque<Batch>,
    sent: JoinSet<(Batch, Result<TxnResponse, Error>)>,
    /// The number of keys that the member has acknowledged.
    written: u64,
    retries: u64,
    revisions: Revisions,
}

impl Bench<'_> {
    /// Sets `revisions` to those of the keys. The time of the work excludes the restarts.
    pub(super) async fn fill(&self, report: &mut Report, revisions: &mut Revisions) -> Result<Work, Error> {
        let member = &self.members[0];
        let pair_bytes = self.dataset.pair_bytes();
        let batch_keys = (TXN_BYTES / pair_bytes).clamp(1, TXN_PUTS);
        let mut pipeline = Pipeline::default();
        let mut time = Duration::ZERO;
        let mut goal = self.settings.first_bytes.div_ceil(pair_bytes).max(1);
        while pipeline.written < self.dataset.keys {
            let first = pipeline.written;
            let end = goal.min(self.dataset.keys);
            let start = Instant::now();
            let batches = (first..end).step_by(batch_keys as usize);
            pipeline.waiting.extend(batches.map(|first| first..end.min(first + batch_keys)));
            let restarts = self.settings.has(Phase::Restart);
            self.write(&mut pipeline, if restarts { WINDOW - 1 } else { 0 }).await?;
            time += start.elapsed();
            let rate = ((pipeline.written - first) * pair_bytes) as f64 / start.elapsed().as_secs_f64();
            let restart_s = if restarts { Some(self.restart(&mut pipeline).await?) } else { None };
            self.check_count(end).await?;
            let point = Point {
                data_bytes: end * pair_bytes,
                disk_bytes: member.disk_bytes(),
                fill_bytes_per_second: rate,
                retries: std::mem::take(&mut pipeline.retries),
                peak_memory_bytes: member.check().await?,
                restart_s,
            };
            self.notify(Event::Point(&point));
            report.growth.push(point);
            goal *= 2;
        }
        *revisions = pipeline.revisions;
        Ok(Work { operations: self.dataset.keys, time })
    }

    /// Sends all waiting transactions. Returns after an acknowledgement that leaves at most `left` in flight.
    async fn write(&self, pipeline: &mut Pipeline, left: usize) -> Result<(), Error> {
        let mut acknowledged_at = Instant::now();
        loop {
            while pipeline.sent.len() < WINDOW
                && let Some(batch) = pipeline.waiting.pop_front()
            {
                let channel = self.members[0].channel.clone();
                let txn = self.transaction(batch.clone());
                pipeline.sent.spawn(async move { (batch, request(&channel, method::kv::TXN, txn).await) });
            }
            let Some(answer) = pipeline.sent.join_next().await else { return Ok(()) };
            match answer.expect("a request does not panic") {
                (batch, Ok(response)) => {
                    pipeline.revisions.record_fill(batch.start, response);
                    pipeline.written = pipeline.written + batch.end - batch.start;
                    acknowledged_at = Instant::now();
                    let mib = |keys: u64| (keys * self.dataset.pair_bytes()) >> 20;
                    let done = mib(pipeline.written);
                    let all = mib(self.dataset.keys);
                    self.progress.show(format_args!("filling: {done} of {all} MiB"));
                    if pipeline.waiting.is_empty() && pipeline.sent.len() <= left {
                        return Ok(());
                    }
                }
                (batch, Err(Error::Status(status)))
                    if status.code() == Code::Unavailable && acknowledged_at.elapsed() < SILENCE_MAX =>
                {
                    pipeline.retries += 1;
                    pipeline.waiting.push_front(batch);
                    sleep(POLL).await;
                }
                (_, Err(error)) => return Err(error),
            }
        }
    }

    fn transaction(&self, batch: Batch) -> TxnRequest {
        let mut random = Random::new(batch.start);
        let put = |position| {
            let key = key(self.dataset.number_at(position));
            let value = self.dataset.value(&mut random);
            RequestOp { request: Some(Request::Put(PutRequest { key, value, ..PutRequest::default() })) }
        };
        TxnRequest { success: batch.map(put).collect(), ..TxnRequest::default() }
    }

    /// Kills the member while transactions are in flight, and returns the seconds that its restart takes. Then sends
    /// those again that were not acknowledged.
    async fn restart(&self, pipeline: &mut Pipeline) -> Result<f64, Error> {
        let member = &self.members[0];
        member.check().await?;
        member.kill().await;
        for (batch, result) in std::mem::take(&mut pipeline.sent).join_all().await {
            match result {
                Ok(response) => {
                    pipeline.revisions.record_fill(batch.start, response);
                    pipeline.written += batch.end - batch.start;
                }
                Err(_) => pipeline.waiting.push_back(batch),
            }
        }
        let seconds = self.start_again().await?.as_secs_f64();
        self.write(pipeline, 0).await.map(|()| seconds)
    }

    /// Starts the first member, and returns the time until its first linearizable read.
    pub(super) async fn start_again(&self) -> Result<Duration, Error> {
        self.progress.show(format_args!("restarting"));
        let start = Instant::now();
        self.members[0].start().await?;
        self.members[0].wait_for_read(self.settings).await?;
        Ok(start.elapsed())
    }

    /// Fails unless the first member has this many keys.
    pub(super) async fn check_count(&self, expected: u64) -> Result<(), Error> {
        let (key, range_end) = prefix_range(PREFIX);
        let range = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let count = self.long_call("counting the keys", &self.members[0], method::kv::RANGE, range);
        let RangeResponse { count, .. } = count.await?;
        let actual = count.cast_unsigned();
        if actual == expected { Ok(()) } else { Err(Error::Count { what: "keys", expected, actual }) }
    }
}
