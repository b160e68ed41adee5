//! Writes numbered keys, and measures how long it takes to list them in pages, as Kubernetes does.

use prost::Message;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::cluster::{Cluster, MEMBERS};
use super::side_by_side::{self, SideBySide};
use super::{Error, Setup, dataset, join, request};
use crate::api::messages::{PutRequest, RangeRequest, Request, RequestOp, ResponseHeader, TxnRequest};
use crate::client::prefix_end;

/// The prefix of all keys.
pub(super) const PREFIX: &[u8] = b"bench/";

/// The number of concurrent writers.
const WRITERS: u32 = 16;

/// The transactions that fill a store have this many puts, if they fit into [`TXN_BYTES`].
const TXN_PUTS: u32 = 100;
const TXN_BYTES: u32 = 1 << 20;

/// The number of keys that change between the listed revision and the listing.
const CHANGED_KEYS: u32 = 1000;

/// Stands for any message whose content is not needed. Decoding it allocates nothing.
#[derive(Message)]
pub(super) struct Skipped {}

/// A `RangeResponse` whose keys are only counted.
#[derive(Message)]
struct Page {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<Skipped>,
    #[prost(uint64, tag = "4")]
    count: u64,
}

/// Keys sort like their numbers.
pub(super) fn key(number: u32) -> Vec<u8> {
    dataset::key(number.into())
}

/// Puts the first `keys` keys through all members, `per_revision` of them in each transaction.
pub(super) async fn put(
    cluster: &Cluster,
    keys: u32,
    per_revision: u32,
    value_bytes: u32,
) -> Result<(), Error> {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let channel = cluster.connect(writer as usize % usize::from(MEMBERS)).await?;
        let put = move |number| {
            let put = PutRequest {
                key: key(number),
                value: vec![b'v'; value_bytes as usize],
                ..Default::default()
            };
            RequestOp { request: Some(Request::Put(put)) }
        };
        writers.spawn(async move {
            for first in (writer * per_revision..keys).step_by((WRITERS * per_revision) as usize) {
                let success = (first..keys.min(first + per_revision)).map(put).collect();
                let txn = TxnRequest { success, ..TxnRequest::default() };
                request::<_, Skipped>(&channel, "/etcdserverpb.KV/Txn", txn).await?;
            }
            Ok(())
        });
    }
    join(writers).await
}

/// The keys to list.
#[derive(Clone, Copy)]
pub(crate) struct List {
    pub(crate) keys: u32,
    pub(crate) page_keys: u32,
    pub(crate) value_bytes: u32,
}

#[derive(Serialize)]
pub(crate) struct Listing {
    pages: u32,
    pub(crate) seconds: f64,
    pub(crate) keys_per_second: f64,
}

/// Fills the store, and lists it at a revision that later puts have made a past one. Checks each page's size and count.
pub(crate) async fn list(setup: Setup<'_>, load: List) -> Result<SideBySide<Listing>, Error> {
    let List { keys, page_keys, value_bytes } = load;
    side_by_side::run(setup, async |cluster| {
        put(cluster, keys, (TXN_BYTES / value_bytes.max(1)).clamp(1, TXN_PUTS), value_bytes).await?;
        let channel = cluster.connect(0).await?;
        let read = async |range| request::<_, Page>(&channel, "/etcdserverpb.KV/Range", range).await;
        let filled = read(RangeRequest { key: key(0), ..RangeRequest::default() }).await?;
        let revision = filled.header.unwrap_or_default().revision;
        put(cluster, keys.min(CHANGED_KEYS), 1, value_bytes).await?;

        let start = Instant::now();
        for first in (0..keys).step_by(page_keys as usize) {
            let (key, range_end, limit) = (key(first), prefix_end(PREFIX), page_keys.into());
            let page =
                read(RangeRequest { key, range_end, limit, revision, ..RangeRequest::default() }).await?;
            let remaining = u64::from(keys - first);
            for (what, expected, actual) in [
                ("remaining keys", remaining, page.count),
                ("keys in a page", remaining.min(page_keys.into()), page.kvs.len() as u64),
            ] {
                if actual != expected {
                    return Err(Error::Count { what, expected, actual });
                }
            }
        }
        let seconds = start.elapsed().as_secs_f64();
        Ok(Listing { pages: keys.div_ceil(page_keys), seconds, keys_per_second: f64::from(keys) / seconds })
    })
    .await
}
