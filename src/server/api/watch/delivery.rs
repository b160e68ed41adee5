//! Hands the batches of one stream to HTTP/2, and returns their credit to the hub.

use std::mem::take;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use prost::bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use super::backlog::Backlog;
use super::encode::{Deferred, Part};
use super::hub::{Batch, CREDIT_BYTES, Subscription};
use crate::server::api::errors;
use crate::server::api::grpc::long_reads::LongRead;
use crate::server::api::grpc::reply::Reply;
use crate::server::api::grpc::sender::READ_TIMEOUT;
use crate::server::api::grpc::stream::Writer;
use crate::server::api::grpc::throttle::count_events;

/// A stream returns credit in amounts of at least this size, so that small messages do not wake the hub.
const CREDIT_STEP_BYTES: usize = CREDIT_BYTES / 4;

/// A stream must send [`STALL_BYTES`] in each such period in which the backlog was full.
const STALL_PERIOD: Duration = Duration::from_secs(1);
const STALL_BYTES: u64 = 1 << 20;

pub(super) struct Delivery<'a> {
    batches: mpsc::UnboundedReceiver<Result<Batch, Status>>,
    /// The batches that have left the channel and wait for their turn, joined.
    waiting: Option<Batch>,
    /// The error that follows them.
    end: Option<Status>,
    /// Counts the views of the batches, once the stream has had to wait with one.
    read: Option<LongRead>,
    writer: &'a Writer,
    backlog: &'a Backlog,
}

impl<'a> Delivery<'a> {
    pub(super) fn new(
        batches: mpsc::UnboundedReceiver<Result<Batch, Status>>,
        writer: &'a Writer,
        backlog: &'a Backlog,
    ) -> Delivery<'a> {
        Delivery { batches, waiting: None, end: None, read: None, writer, backlog }
    }

    /// Sends batches until the stream fails.
    pub(super) async fn run(mut self, subscription: &Subscription) -> Result<(), Status> {
        let mut credit = 0;
        loop {
            let mut batch = self.next().await?;
            batch.denial.iter().for_each(|error| self.writer.trace.report_denial(&(*error).into()));
            self.send(&mut batch).await?;
            if !self.waiting.as_ref().is_some_and(Batch::holds_view) {
                self.read = None;
            }
            credit += batch.cost;
            if credit >= CREDIT_STEP_BYTES {
                subscription.add_credit(take(&mut credit));
            }
        }
    }

    /// Waits for batches, and returns all that have arrived as one.
    async fn next(&mut self) -> Result<Batch, Status> {
        loop {
            self.collect();
            if let Some(batch) = self.waiting.take() {
                return Ok(batch);
            }
            if let Some(status) = self.end.take() {
                return Err(status);
            }
            let first = self.batches.recv().await.ok_or_else(errors::stopped)??;
            self.waiting = Some(first);
        }
    }

    /// Empties the channel.
    fn collect(&mut self) {
        while let Ok(next) = self.batches.try_recv() {
            match (next, &mut self.waiting) {
                (Ok(next), Some(waiting)) => waiting.append(next),
                (Ok(next), None) => self.waiting = Some(next),
                (Err(status), _) => self.end = Some(status),
            }
        }
    }

    async fn send(&mut self, batch: &mut Batch) -> Result<(), Status> {
        let writer = self.writer;
        let holds_view = batch.holds_view();
        if let Some(excess) = count_events(&writer.trace)? {
            // A stream that waits for its rate keeps as much from others as one whose client does not read.
            self.unless_stalled(Box::pin(excess.wait_and_count(&writer.trace)), holds_view).await?;
        }
        let mut encoded = Reply::with_capacity(batch.parts.len());
        for part in take(&mut batch.parts) {
            match part {
                Part::Encoded(bytes) => encoded.push_encoded(bytes),
                Part::Series(series) => encoded.push_series(series),
                Part::Deferred(events) => {
                    // All earlier bytes leave first, so that the stream has only one of these fragments in memory.
                    self.unless_stalled(writer.send_unfinished(encoded), holds_view).await?;
                    encoded = Reply::encoded(Box::pin(read(events, writer)).await?);
                }
            }
        }
        self.unless_stalled(writer.send_and_flush(encoded, batch.messages), holds_view).await
    }

    /// Counts the stream as a long read, and returns whether the member has ended that.
    fn keeps_too_much(&mut self) -> bool {
        let share = self.writer.share();
        let read = self.read.get_or_insert_with(|| share.long_read(share.budget().latest(u64::MAX)));
        read.check().is_err()
    }

    /// Waits for the client to read. Gives the stream up if it does not, and keeps what others need. `holds_view` says
    /// whether the batch that is being sent has deferred events.
    async fn unless_stalled(
        &mut self,
        sending: impl Future<Output = Result<(), Status>>,
        holds_view: bool,
    ) -> Result<(), Status> {
        let mut sending = pin!(sending);
        let mut silence = Duration::ZERO;
        loop {
            let before = self.writer.sent_bytes();
            let was_backlog_full = self.backlog.observe();
            if let Ok(outcome) = timeout(STALL_PERIOD, &mut sending).await {
                return outcome;
            }
            let sent_bytes = self.writer.sent_bytes().saturating_sub(before);
            silence = if sent_bytes == 0 { silence + STALL_PERIOD } else { Duration::ZERO };

            self.collect();
            let fills_backlog = was_backlog_full() && sent_bytes < STALL_BYTES;
            // A view keeps the space of all values that are replaced meanwhile, even if its batch only waits.
            let has_view = holds_view || self.waiting.as_ref().is_some_and(Batch::holds_view);
            let keeps_space = has_view && (silence >= READ_TIMEOUT || self.keeps_too_much());
            // A deferred fragment has reserved its memory, and another request waits for some.
            let keeps_reservation = holds_view && sent_bytes == 0 && self.writer.share().is_contended();
            if fills_backlog || keeps_space || keeps_reservation {
                let status = errors::watch_unread();
                self.writer.abort(status.clone());
                return Err(status);
            }
        }
    }
}

/// Encodes deferred events on another thread. Their memory stays reserved until they are sent.
async fn read(events: Arc<Deferred>, writer: &Writer) -> Result<Bytes, Status> {
    let reservation = writer.share().reserve(events.length).await?;
    let bytes = writer.share().read(move || events.encode()).await??;
    Ok(match reservation {
        Some(reservation) => reservation.attach(bytes),
        None => bytes.into(),
    })
}
