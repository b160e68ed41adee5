//! Chooses the view of the store that a read sees, and builds the reply to a range request.
//!
//! | read | sees | costs |
//! |---|---|---|
//! | linearizable (default) | every write acknowledged before it began | a round trip from the leader to a quorum |
//! | `serializable` | this member's state, which may be stale | no round trip |
//! | with a [minimum revision](LEAST_REVISION) | also at least that revision | a wait until this member has it |
//!
//! A client can read its own write from any member with a serializable read that names the write's revision.
//!
//! Left out: lease reads. They are correct only under bounded clock drift, which dkv's models do not cover.

use std::sync::Arc;

use http::HeaderMap;
use tonic::Status;

use super::budget::Share;
use super::kv::{self, Read};
use super::messages::{RangeRequest, ResponseHeader, SortTarget};
use super::reply::{Reply, Scan};
use super::{Api, errors};
use crate::kv::{KeyRange, KeyValue, Revision, View};
use crate::machine::{Meta, Tables, count_at, range_at};
use crate::node::SharedEngine;

/// The metadata that names the revision which a read has to see, in decimal digits.
pub const LEAST_REVISION: &str = "dkv-min-revision";

/// The revision that a request has to see; the first one, which every store has, if it names none.
pub(super) fn least_revision(headers: &HeaderMap) -> Result<Revision, Status> {
    let Some(value) = headers.get(LEAST_REVISION) else { return Ok(Revision::FIRST) };
    let number = value.to_str().ok().and_then(|digits| digits.parse().ok());
    let wrong = || {
        Status::invalid_argument(format!("invalid {LEAST_REVISION} {value:?}: expected a decimal revision"))
    };
    number.map(Revision).ok_or_else(wrong)
}

/// The revision that a read sees in `view`: the one it names if the history has it, or else the latest.
pub(super) fn readable(view: &SharedEngine, named: Option<Revision>) -> Result<Revision, Status> {
    let latest = view.position().revision;
    let Some(named) = named else { return Ok(latest) };
    Meta::of(view)?.check_read(named, latest)?;
    Ok(named)
}

/// How many keys, and how many bytes, the thread that serves all clients handles without a pause.
pub(super) const SHORT_KEYS: usize = 1024;
pub(super) const SHORT_BYTES: u64 = 256 << 10;

/// The memory for one key in a list. The list shares the key and the value with the store.
pub(super) const LISTED_KEY_BYTES: usize = size_of::<KeyValue>();

/// The result of one pass over a range, which ends as soon as the size of the reply is known.
#[derive(Default)]
struct Tally {
    /// All keys of the range.
    count: u64,
    /// The keys that passed the filter until the pass ended.
    passed: usize,
    /// The encoded length of those among them that are within the limit, in the store's order.
    length: usize,
}

impl Tally {
    fn of(
        view: &SharedEngine,
        Read { range, shape, .. }: &Read,
        revision: Revision,
    ) -> Result<Tally, Status> {
        let enough = match shape.order {
            _ if range.count_only => 0,
            None => shape.limit.saturating_add(1),
            Some(_) => shape.limit.saturating_mul(2),
        };
        let (mut tally, mut kvs) = (Tally::default(), range_at(view, &range.keys, revision));
        while tally.passed < enough {
            let Some(kv) = kvs.next().transpose()? else { return Ok(tally) };
            tally.count += 1;
            if shape.filter.passes(&kv) {
                tally.passed += 1;
                tally.length += if tally.passed <= shape.limit { shape.field.encoded_len(&kv) } else { 0 };
            }
        }
        Ok(Tally { count: count_at(view, &range.keys, revision)?, ..tally })
    }
}

/// Whether a read visits few keys. At an earlier revision a range may have to skip any number of them.
fn is_short(
    view: &SharedEngine,
    Read { range, shape, .. }: &Read,
    revision: Revision,
) -> Result<bool, Status> {
    Ok(match range.keys {
        KeyRange::One(_) => true,
        _ if revision < view.position().revision => false,
        _ if range.count_only || (shape.is_plain() && shape.limit <= SHORT_KEYS) => true,
        _ => view.count(&range.keys)? <= SHORT_KEYS as u64,
    })
}

/// The reply to a read. Keys in the store's order are encoded straight from the view. Any other order needs a list.
async fn reply(
    view: SharedEngine,
    read: Read,
    header: ResponseHeader,
    share: &Share,
) -> Result<Reply, Status> {
    let revision = readable(&view, read.revision)?;
    let is_short = is_short(&view, &read, revision)?;
    let counted = share.compute(is_short, move || Ok((Tally::of(&view, &read, revision)?, view, read)));
    let (tally, view, Read { range, shape, .. }) = counted.await?;
    let reply = kv::range_response(header, tally.passed > shape.limit, tally.count);
    let Some((target, _)) = shape.order.filter(|_| tally.passed > 1) else {
        let count = tally.passed.min(shape.limit);
        let scan = Scan { view, revision, keys: range.keys, filter: shape.filter, count };
        return Ok(reply.with_scan(shape.field, scan, tally.length));
    };
    // With a limit, the list is sorted and cut whenever it reaches twice the limit.
    let capacity = tally.passed;
    let reservation = share.reserve(capacity * LISTED_KEY_BYTES).await?;
    let sort = move || {
        let mut kvs = Vec::with_capacity(capacity);
        let candidates = if range.limit == 0 { usize::MAX } else { range.limit as usize };
        for kv in range_at(&view, &range.keys, revision).take(candidates) {
            let kv = kv?;
            if shape.filter.passes(&kv) {
                if kvs.len() == capacity {
                    shape.sort_and_limit(&mut kvs);
                }
                kvs.push(kv);
            }
        }
        shape.sort_and_limit(&mut kvs);
        Ok(reply.with_list(shape.field, kvs).with_reservation(reservation))
    };
    share.compute(is_short && target != SortTarget::Value, sort).await
}

impl Api {
    pub(super) async fn range(
        &self,
        request: RangeRequest,
        least: Result<Revision, Status>,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let read = Read::of(&request)?;
        let view = self.seen(request.serializable, least?).await?;
        let header = self.header(view.position().revision);
        reply(view, read, header, &share).await
    }

    /// The store that a read sees.
    pub(super) async fn seen(&self, is_serializable: bool, least: Revision) -> Result<SharedEngine, Status> {
        if !is_serializable {
            self.client.read().await.map_err(errors::failed)?;
        }
        self.client.view_after(least).await.ok_or_else(|| {
            let latest = self.client.view().position().revision.0;
            errors::behind(latest, least.0)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_a_number() {
        let of = |value: &'static str| {
            let headers = HeaderMap::from_iter([(
                LEAST_REVISION.parse().expect("it is a name"),
                value.parse().expect("it is text"),
            )]);
            least_revision(&headers).map_err(|status| status.code())
        };
        assert_eq!(least_revision(&HeaderMap::new()).expect("none is named"), Revision::FIRST);
        assert_eq!(of("17"), Ok(Revision(17)));
        for wrong in ["", "-1", "x", "99999999999999999999"] {
            assert_eq!(of(wrong), Err(tonic::Code::InvalidArgument), "{wrong:?}");
        }
    }
}
