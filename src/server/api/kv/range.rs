//! Builds the reply to a range request from a view of the store.

use std::sync::Arc;

use tonic::Status;

use super::translate::{Read, range_response};
use crate::core::kv::{KeyRange, KeyValue, RangeOutcome, Revision, View};
use crate::core::machine::{Tables, count_at, index_at};
use crate::server::api::backend::readable;
use crate::server::api::errors;
use crate::server::api::grpc::budget::{PIECE_BYTES, Share};
use crate::server::api::grpc::reply::{Reply, Scan};
use crate::server::api::grpc::walk::{Walk, kv_bytes};
use crate::server::api::limits::{LISTED_KEY_BYTES, REPLY_BYTES_MAX, SHORT_KEYS};
use crate::server::node::SharedEngine;
use crate::server::proto::{ResponseHeader, SortTarget};

/// The result of one pass over a range, which ends as soon as the size of the reply is known.
#[derive(Clone, Copy, Default)]
struct Tally {
    /// All keys of the range.
    count: u64,
    /// The keys that passed the filter until the pass ended.
    passed: usize,
    /// The encoded length of those among them that are within the limit, in the store's order.
    length: usize,
    /// The bytes that the keys which passed will copy from a store on disk, in all and for the largest.
    copied: usize,
    largest: usize,
}

impl Tally {
    fn of(
        view: &Walk<'_>,
        Read { range, shape, .. }: &Read,
        revision: Revision,
        list_bytes_max: usize,
    ) -> Result<Tally, Status> {
        let enough = match shape.order {
            _ if range.count_only => 0,
            None => shape.limit.saturating_add(1),
            Some(_) => shape.limit.saturating_mul(2),
        };
        let mut tally = Tally::default();
        let mut kvs = index_at(view, &range.keys, revision);
        while tally.passed < enough {
            let Some((key, row)) = kvs.next().transpose()? else { return Ok(tally) };
            tally.count += 1;
            if !shape.filter.passes_row(&row) {
                continue;
            }
            tally.passed += 1;
            tally.length +=
                if tally.passed <= shape.limit { shape.field.encoded_len_of(&key, &row) } else { 0 };
            if view.is_on_disk() {
                let bytes = key.len() + if shape.needs_values() { row.value_bytes() } else { 0 };
                tally.copied += bytes;
                tally.largest = tally.largest.max(bytes);
                // The rest of the range may take seconds to read.
                if shape.order.is_some() && tally.list_bytes() > list_bytes_max {
                    return Err(errors::list_too_large(list_bytes_max));
                } else if tally.length > REPLY_BYTES_MAX {
                    return Err(errors::reply_too_large(tally.length));
                }
            }
        }
        Ok(Tally { count: count_at(view, &range.keys, revision)?, ..tally })
    }

    /// The memory for a list of the keys that passed.
    fn list_bytes(&self) -> usize {
        self.passed * LISTED_KEY_BYTES + self.copied
    }
}

/// The keys of a sorted range. With a limit, the list is sorted and cut whenever it reaches `capacity`.
fn sorted(
    view: &Walk<'_>,
    Read { range, shape, .. }: &Read,
    revision: Revision,
    capacity: usize,
    list_bytes_max: usize,
) -> Result<Vec<KeyValue>, Status> {
    let mut kvs = Vec::with_capacity(capacity);
    let mut bytes = 0;
    let candidates = if range.limit == 0 { usize::MAX } else { range.limit as usize };
    for found in index_at(view, &range.keys, revision).take(candidates) {
        let (key, row) = found?;
        if !shape.filter.passes_row(&row) {
            continue;
        }
        let kv = row.key_value(key, view, shape.needs_values())?;
        if kvs.len() == capacity {
            shape.sort_and_limit(&mut kvs);
            bytes = kvs.iter().map(kv_bytes).sum();
        }
        bytes += kv_bytes(&kv);
        if view.is_on_disk() && capacity * LISTED_KEY_BYTES + bytes > list_bytes_max {
            return Err(errors::list_too_large(list_bytes_max));
        }
        kvs.push(kv);
    }
    shape.sort_and_limit(&mut kvs);
    Ok(kvs)
}

/// The reply to a read. Keys in the store's order are encoded straight from the view. Any other order needs a list.
pub(super) async fn reply(
    view: SharedEngine,
    read: Read,
    header: ResponseHeader,
    share: &Share,
) -> Result<Reply, Status> {
    let revision = readable(&view, read.revision)?;
    let shape = read.shape;
    let list_bytes_max = share.limits().connection_reserved_bytes();
    let counted = read.clone();
    let tally =
        share.walk(&view, true, move |view| Tally::of(view, &counted, revision, list_bytes_max)).await?;
    let reply = move || range_response(header.clone(), tally.passed > shape.limit, tally.count);
    let Some((target, _)) = shape.order.filter(|_| tally.passed > 1) else {
        // A scan holds one value while its client reads it.
        let count = tally.passed.min(shape.limit);
        let reservation = share.reserve(tally.largest).await?;
        let scan = Scan { view, revision, keys: read.range.keys, filter: shape.filter, count };
        return Ok(reply().with_scan(shape.field, scan, tally.length).with_reservation(reservation));
    };
    let capacity = tally.passed;
    let list_bytes = if view.is_on_disk() && capacity == shape.limit.saturating_mul(2) {
        // The tally has ended early, and the later keys may have any size.
        (capacity * (LISTED_KEY_BYTES + share.limits().record_bytes)).min(list_bytes_max)
    } else {
        tally.list_bytes()
    };
    let reservation = share.reserve(list_bytes).await?;
    let may_be_short = target != SortTarget::Value && tally.count <= SHORT_KEYS as u64;
    let list = move |view: &Walk<'_>| {
        Ok(reply().with_list(shape.field, sorted(view, &read, revision, capacity, list_bytes_max)?))
    };
    Ok(share.walk(&view, may_be_short, list).await?.with_reservation(reservation))
}

/// Reads the latest value of a single key with one lookup. Returns `None` for other reads, and for a value from disk
/// that needs a reservation.
pub(super) async fn read_small_key(
    view: &Arc<SharedEngine>,
    read: &Read,
    share: &Share,
) -> Result<Option<RangeOutcome>, Status> {
    let (KeyRange::One(key), None, false) = (&read.range.keys, read.revision, read.range.count_only) else {
        return Ok(None);
    };
    let outcome = |kvs: Vec<KeyValue>| RangeOutcome { count: kvs.len() as u64, more: false, kvs };
    if !view.is_on_disk() {
        return Ok(Some(outcome(Vec::from_iter(view.get(key)?))));
    }
    let view = Arc::clone(view);
    let key = key.clone();
    let has_value = read.shape.needs_values();
    let look_up = move || match view.index_get(&key)? {
        None => Ok(Some(outcome(Vec::new()))),
        Some((key, row)) if key.len() + row.value_bytes() > PIECE_BYTES => Ok(None),
        Some((key, row)) => Ok(Some(outcome(vec![row.key_value(key, &*view, has_value)?]))),
    };
    Box::pin(share.read(look_up)).await?
}
