//! How many client requests a member coordinates at once, and how long they wait. Each line is served in order.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::core::kv::{Compare, KeyRange, Target};
use crate::core::machine::{Op, Txn, for_each_op};
use crate::core::shard::GroupId;

/// The least that a request counts for.
const REQUEST_BYTES_MIN: usize = 32 << 10;

/// How many requests with a range of keys run at once. Each may hold many megabytes.
const RANGE_REQUESTS_MAX: usize = 32;

/// How many of them one connection may have.
const CONNECTION_RANGE_REQUESTS_MAX: usize = 8;

/// So many single values count as one range. A request for a few of them does not count.
const VALUES_PER_RANGE: usize = 64;
const UNCOUNTED_VALUES_MAX: usize = 4;

/// How many of this member's writes queue for the locks of one group, and how many reads. The others wait here, where they
/// need no log entries. So a read waits for only a few writes of each member.
const QUEUED_MAX: usize = 8;

/// The longest wait in a queue that moves.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(30);

pub(super) struct Limits {
    /// The size of all requests.
    request_bytes_max: usize,
    request_bytes: Arc<Semaphore>,
    values: Arc<Semaphore>,
    lines: Mutex<HashMap<GroupId, Arc<Line>>>,
}

/// One connection's part of the places for ranges.
pub(crate) struct RangePlaces(Arc<Semaphore>);

impl Default for RangePlaces {
    fn default() -> RangePlaces {
        RangePlaces(Semaphore::new(CONNECTION_RANGE_REQUESTS_MAX * VALUES_PER_RANGE).into())
    }
}

/// A request's part of the limits. It is kept until the request has ended and its reply has memory of its own.
pub(crate) struct Admission {
    _permits: [Option<OwnedSemaphorePermit>; 3],
}

/// The requests that have met a conflict in one group.
pub(super) struct Line {
    /// For writes, and for reads.
    places: [Arc<Semaphore>; 2],
    /// When one of them last succeeded, or saw its queue advance.
    moved_at: Mutex<Instant>,
}

fn range_bytes(keys: &KeyRange) -> usize {
    match keys {
        KeyRange::One(key) | KeyRange::From(key) => key.len(),
        KeyRange::Between(from, until) => from.len() + until.len(),
    }
}

fn compares_bytes(txn: &Txn) -> usize {
    let value_bytes = |target: &Target| if let Target::Value(value) = target { value.len() } else { 0 };
    txn.compares.iter().map(|Compare { keys, target, .. }| range_bytes(keys) + value_bytes(target)).sum()
}

/// The size of a request, and how many values it may fetch.
fn weigh(txn: &Txn) -> (usize, usize) {
    let mut bytes = compares_bytes(txn);
    let mut values = 0;
    let of_range = |keys: &KeyRange, returns: bool| {
        (range_bytes(keys), if matches!(keys, KeyRange::One(_)) { returns.into() } else { VALUES_PER_RANGE })
    };
    for_each_op(txn, &mut |op| {
        let (more_bytes, more_values) = match op {
            Op::Range(range, _) => of_range(&range.keys, true),
            Op::Delete(delete) => of_range(&delete.keys, delete.prev_kv),
            Op::Put(put) => (put.key.len() + put.value.len(), put.prev_kv.into()),
            Op::Txn(nested) => (compares_bytes(nested), 0),
        };
        bytes += more_bytes;
        values += more_values;
    });
    (bytes.max(REQUEST_BYTES_MIN), values.min(VALUES_PER_RANGE))
}

async fn acquire(semaphore: &Arc<Semaphore>, permits: usize) -> Option<OwnedSemaphorePermit> {
    Arc::clone(semaphore).acquire_many_owned(permits as u32).await.ok()
}

impl Limits {
    pub(super) fn new(request_bytes_max: usize) -> Limits {
        Limits {
            request_bytes_max,
            request_bytes: Semaphore::new(request_bytes_max).into(),
            values: Semaphore::new(RANGE_REQUESTS_MAX * VALUES_PER_RANGE).into(),
            lines: Mutex::default(),
        }
    }

    pub(super) async fn admit(&self, txn: &Txn, connection: &RangePlaces) -> Admission {
        let (bytes, values) = weigh(txn);
        let place =
            async |places| if values > UNCOUNTED_VALUES_MAX { acquire(places, values).await } else { None };
        // A request first waits among those of its own connection, so that few of them are ahead of another client's.
        let of_connection = place(&connection.0).await;
        let of_member = place(&self.values).await;
        let memory = acquire(&self.request_bytes, bytes.min(self.request_bytes_max)).await;
        Admission { _permits: [of_connection, of_member, memory] }
    }

    pub(super) fn line(&self, group: GroupId) -> Arc<Line> {
        let new = || {
            Arc::new(Line {
                places: [(); 2].map(|()| Semaphore::new(QUEUED_MAX).into()),
                moved_at: Instant::now().into(),
            })
        };
        Arc::clone(self.lines.lock().expect("no holder panics").entry(group).or_insert_with(new))
    }
}

impl Line {
    pub(super) async fn enter(&self, is_read: bool) -> Option<OwnedSemaphorePermit> {
        acquire(&self.places[usize::from(is_read)], 1).await
    }

    pub(super) fn note_progress(&self) {
        *self.moved_at.lock().expect("no holder panics") = Instant::now();
    }

    /// A request gives up when the line has stood still for the retry time.
    pub(super) fn deadline(&self, begun: Instant, retry_time: Duration) -> Instant {
        let moved_at = *self.moved_at.lock().expect("no holder panics");
        (moved_at + retry_time).min(begun + QUEUE_WAIT_MAX).max(begun + retry_time)
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::core::kv::{Put, Range};

    /// How many such requests a member takes at once.
    fn admitted(then: Vec<Op>) -> usize {
        let limits = Limits::new(256 << 20);
        let txn = Txn { compares: Vec::new(), then, otherwise: Vec::new() };
        let mut context = Context::from_waker(Waker::noop());
        let admit = || std::pin::pin!(limits.admit(&txn, &RangePlaces::default())).poll(&mut context);
        std::iter::repeat_with(admit).take_while(Poll::is_ready).collect::<Vec<_>>().len()
    }

    #[test]
    fn one_connection_gets_a_quarter_of_the_places_for_ranges() {
        let limits = Limits::new(256 << 20);
        let connection = RangePlaces::default();
        let then = vec![Op::Range(Range::new(KeyRange::all()), None)];
        let txn = Txn { compares: Vec::new(), then, otherwise: Vec::new() };
        let mut context = Context::from_waker(Waker::noop());
        let admit = || std::pin::pin!(limits.admit(&txn, &connection)).poll(&mut context);
        assert_eq!(std::iter::repeat_with(admit).take_while(Poll::is_ready).collect::<Vec<_>>().len(), 8);
    }

    #[test]
    fn requests_are_limited_by_number_size_and_what_they_return() {
        let get = |keys| Op::Range(Range::new(keys), None);
        assert_eq!(admitted(vec![get(KeyRange::One("k".into()))]), 8192);
        assert_eq!(admitted(vec![get(KeyRange::all())]), 32);
        assert_eq!(admitted(vec![get(KeyRange::One("k".into())); 128]), 32);
        assert_eq!(admitted(vec![Op::Put(Put::new("k", vec![0; (1 << 20) - 1]))]), 256);
    }
}
